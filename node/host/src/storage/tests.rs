//! Power-loss tests: the store runs on a simulated disk that can lose unsynced writes.

use super::{Storage, StorageError};
use orbweave_core::Restored;
use orbweave_core::io::Write;
use redb::StorageBackend;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

/// Number of stores to test. With the power cuts per store below, this gives 1,000 cuts in total.
const STORES: u64 = 200;
const CUTS_PER_STORE: u64 = 5;
/// Maximum number of write batches between two power cuts.
const BATCHES_MAX: u64 = 12;
/// Size of a sector, the unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;

/// A seeded pseudo-random number generator (SplitMix64).
struct SplitMix64(u64);

impl SplitMix64 {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    fn below(&mut self, n: u64) -> u64 {
        self.next() % n
    }

    fn bytes(&mut self, len: u64) -> Vec<u8> {
        (0..len).map(|_| self.next() as u8).collect()
    }
}

/// A disk operation that has not been synced yet.
#[derive(Debug, Clone)]
enum UnsyncedOp {
    Write { offset: usize, bytes: Vec<u8> },
    SetLength(usize),
}

impl UnsyncedOp {
    fn apply(&self, image: &mut Vec<u8>) {
        match self {
            Self::SetLength(len) => image.resize(*len, 0),
            Self::Write { offset: at, bytes } => {
                let end = at + bytes.len();
                if image.len() < end {
                    image.resize(end, 0);
                }
                image[*at..end].copy_from_slice(bytes);
            }
        }
    }

    /// Returns a torn version of this write, truncated to a random number of leading sectors.
    fn torn(&self, rng: &mut SplitMix64) -> Self {
        match self {
            Self::SetLength(len) => Self::SetLength(*len),
            Self::Write { offset: at, bytes } => {
                let sectors = bytes.len().div_ceil(SECTOR_BYTES) as u64;
                let written_bytes = rng.below(sectors + 1) as usize * SECTOR_BYTES;
                Self::Write { offset: *at, bytes: bytes[..written_bytes.min(bytes.len())].to_vec() }
            }
        }
    }
}

/// A simulated disk: its durable contents, the contents visible to reads, and the number of operations until
/// the power fails.
#[derive(Debug, Default)]
struct Disk {
    synced: Vec<u8>,
    visible: Vec<u8>,
    unsynced: Vec<UnsyncedOp>,
    operations_until_cut: u64,
}

impl Disk {
    fn apply_unsynced(&mut self, operation: UnsyncedOp) -> io::Result<()> {
        self.count_operation()?;
        operation.apply(&mut self.visible);
        self.unsynced.push(operation);
        Ok(())
    }

    fn count_operation(&mut self) -> io::Result<()> {
        self.operations_until_cut = self.operations_until_cut.checked_sub(1).ok_or_else(power_off_error)?;
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        self.count_operation()?;
        for change in std::mem::take(&mut self.unsynced) {
            change.apply(&mut self.synced);
        }
        Ok(())
    }

    /// Simulates a power cut, which keeps a random part of the unsynced changes.
    fn cut_power(&mut self, rng: &mut SplitMix64) {
        let changes = std::mem::take(&mut self.unsynced);
        let mut image = std::mem::take(&mut self.synced);
        match rng.below(4) {
            // Lose all changes.
            0 => {}
            // Keep a prefix of the changes, and tear the last one.
            1 => {
                let intact_count = rng.below(changes.len() as u64 + 1) as usize;
                changes.iter().take(intact_count).for_each(|change| change.apply(&mut image));
                if let Some(last) = changes.get(intact_count) {
                    last.torn(rng).apply(&mut image);
                }
            }
            // Keep a random subset of the changes, each intact.
            2 => {
                for change in &changes {
                    if rng.below(2) == 0 {
                        change.apply(&mut image);
                    }
                }
            }
            // Keep a random subset of the changes, some of them torn.
            _ => {
                for change in &changes {
                    match rng.below(3) {
                        0 => change.apply(&mut image),
                        1 => change.torn(rng).apply(&mut image),
                        _ => {}
                    }
                }
            }
        }
        self.visible.clone_from(&image);
        self.synced = image;
        self.operations_until_cut = 0;
    }
}

fn power_off_error() -> io::Error {
    io::Error::other("the power is off")
}

/// A shared handle to a simulated disk that can lose power.
#[derive(Debug, Clone, Default)]
struct PowerLossDisk(Arc<Mutex<Disk>>);

impl PowerLossDisk {
    fn lock(&self) -> MutexGuard<'_, Disk> {
        self.0.lock().unwrap()
    }

    fn power_on_for(&self, operations: u64) {
        self.lock().operations_until_cut = operations;
    }
}

impl StorageBackend for PowerLossDisk {
    fn len(&self) -> io::Result<u64> {
        Ok(self.lock().visible.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let disk = self.lock();
        let at = offset as usize;
        let bytes = disk.visible.get(at..at + out.len()).ok_or(io::ErrorKind::UnexpectedEof)?;
        out.copy_from_slice(bytes);
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.lock().apply_unsynced(UnsyncedOp::SetLength(len as usize))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.lock().sync()
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.lock().apply_unsynced(UnsyncedOp::Write { offset: offset as usize, bytes: data.to_vec() })
    }
}

/// The expected contents of a store.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct ExpectedContents {
    records: BTreeMap<Vec<u8>, Vec<u8>>,
    own_state: Option<Vec<u8>>,
    releases: BTreeMap<Vec<u8>, Vec<u8>>,
    entries: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl ExpectedContents {
    fn with_batch(&self, batch: &[Write]) -> Self {
        let mut next = self.clone();
        for write in batch {
            match write {
                Write::PutRecord { key, value } => {
                    next.records.insert(key.clone(), value.clone());
                }
                Write::DropRecord { key } => {
                    next.records.remove(key);
                }
                Write::PutSelf { value } => next.own_state = Some(value.clone()),
                Write::PutRelease { key, value } => {
                    next.releases.insert(key.clone(), value.clone());
                }
                Write::PutEntry { key, value } => {
                    next.entries.insert(key.clone(), value.clone());
                }
                Write::DropEntry { key } => {
                    next.entries.remove(key);
                }
            }
        }
        next
    }

    fn matches(&self, restored: &Restored) -> bool {
        self.own_state == restored.own
            && self.records.values().eq(&restored.records)
            && self.releases.values().eq(&restored.releases)
            && self.entries.values().eq(&restored.entries)
    }
}

fn random_batch(rng: &mut SplitMix64) -> Vec<Write> {
    let writes = 1 + rng.below(8);
    (0..writes)
        .map(|_| {
            // Use few keys, so that many writes overwrite or remove an existing value.
            let key = vec![b'k', rng.below(40) as u8];
            let log_key = [orbweave_core::STORE_ENTRIES.as_bytes(), &[key[1] % 8]].concat();
            match rng.below(14) {
                10 => Write::DropEntry { key: log_key },
                11.. => Write::PutEntry { key: log_key, value: rng.bytes(600) },
                0 => Write::PutSelf { value: rng.bytes(40) },
                1 | 2 => Write::DropRecord { key },
                3 => Write::PutRelease { key, value: rng.bytes(60) },
                4 => Write::PutEntry { key, value: rng.bytes(60) },
                5 if key[1] % 2 == 0 => Write::DropEntry { key },
                _ => {
                    let max_len = if rng.below(8) == 0 { 20_000 } else { 600 };
                    let len = 1 + rng.below(max_len);
                    Write::PutRecord { key, value: rng.bytes(len) }
                }
            }
        })
        .collect()
}

/// Commits up to `BATCHES_MAX` batches, or until the power fails. Returns the acknowledged contents and, if a
/// commit was interrupted, the contents that it would have produced.
fn commit_until_cut(
    storage: &Storage,
    rng: &mut SplitMix64,
    mut acknowledged: ExpectedContents,
) -> (ExpectedContents, Option<ExpectedContents>) {
    for _ in 0..BATCHES_MAX {
        let batch = random_batch(rng);
        let next = acknowledged.with_batch(&batch);
        match storage.commit(&batch) {
            Ok(()) => acknowledged = next,
            Err(_) => return (acknowledged, Some(next)),
        }
    }
    (acknowledged, None)
}

#[test]
fn acknowledged_writes_survive_a_thousand_power_cuts() {
    let mut interrupted_commits = 0;
    for seed in 0..STORES {
        let mut rng = SplitMix64(seed);
        let disk = PowerLossDisk::default();
        // Create the store without a power cut: a partly created store has acknowledged nothing.
        disk.power_on_for(u64::MAX);
        drop(Storage::open_on(disk.clone()).unwrap());
        let mut acknowledged = ExpectedContents::default();
        let mut cuts = 0;
        while cuts < CUTS_PER_STORE {
            disk.power_on_for(rng.below(250));
            let mut in_flight = None;
            // The power may fail while the store is still recovering from the previous cut.
            if let Ok((storage, restored)) = Storage::open_on(disk.clone()) {
                assert!(
                    acknowledged.matches(&restored),
                    "seed {seed}, cut {cuts}: the contents changed since the store was last opened"
                );
                (acknowledged, in_flight) = commit_until_cut(&storage, &mut rng, acknowledged);
                disk.lock().cut_power(&mut rng);
            } else {
                disk.lock().cut_power(&mut rng);
            }
            cuts += 1;
            interrupted_commits += u32::from(in_flight.is_some());

            disk.power_on_for(u64::MAX);
            let opened = Storage::open_on(disk.clone());
            let (storage, restored) = opened.unwrap_or_else(|e| panic!("seed {seed}, cut {cuts}: {e}"));
            let completed = in_flight.filter(|next| next.matches(&restored));
            assert!(
                completed.is_some() || acknowledged.matches(&restored),
                "seed {seed}, cut {cuts}: an acknowledged write is missing, or a batch is only partly \
                 written"
            );
            acknowledged = completed.unwrap_or(acknowledged);
            // Skip the clean shutdown, so that the next round starts from the synced state.
            disk.lock().cut_power(&mut rng);
            drop(storage);
        }
    }
    assert!(interrupted_commits > 300, "only {interrupted_commits} of the cuts hit a commit");
}

#[test]
fn a_commit_that_fails_is_not_acknowledged_and_later_ones_may_succeed_after_reopening() {
    let disk = PowerLossDisk::default();
    disk.power_on_for(u64::MAX);
    let (storage, _) = Storage::open_on(disk.clone()).unwrap();
    let put = |n: u8| vec![Write::PutRecord { key: vec![n], value: vec![n; 10] }];
    storage.commit(&put(1)).unwrap();
    disk.power_on_for(1);
    let error = storage.commit(&put(2)).unwrap_err();
    assert!(matches!(error, StorageError::Redb(_)) && error.to_string().contains("power"), "{error}");
    drop(storage);
    disk.lock().cut_power(&mut SplitMix64(1));
    disk.power_on_for(u64::MAX);
    let (storage, restored) = Storage::open_on(disk).unwrap();
    assert!(restored.records.contains(&vec![1; 10]));
    storage.commit(&put(3)).unwrap();
}

#[test]
fn many_deletions_are_atomic_but_reach_the_tree_in_steps() {
    use redb::{ReadableDatabase, ReadableTableMetadata};
    let dir = tempfile::tempdir().unwrap();
    let (storage, _) = Storage::open(&dir.path().join("store.redb")).unwrap();
    let key = |number: u32| format!("store kv/default@1 {number:04}").into_bytes();
    let put = |number| Write::PutEntry { key: key(number), value: vec![7; 100] };
    let state = || {
        let snapshot = storage.database().begin_read().unwrap();
        let keys = super::log::iter_entries(&snapshot).unwrap().map(|entry| entry.unwrap().0);
        (
            keys.collect::<Vec<_>>(),
            snapshot.open_table(super::KEY_VALUE_ENTRIES_TABLE).unwrap().len().unwrap(),
        )
    };
    storage.commit(&(0..400).map(put).collect::<Vec<_>>()).unwrap();
    storage
        .commit(&(0..400).map(|number| Write::DropEntry { key: key(number) }).collect::<Vec<_>>())
        .unwrap();
    assert_eq!(state(), (vec![], 392));
    // The key is written again while its deletion is still in the log.
    for _ in 0..50 {
        storage.commit(&[put(399)]).unwrap();
        assert_eq!(state().0, [key(399)]);
    }
    assert_eq!(state().1, 1);
}
