//! Tests of damaged database files.

use super::*;
use crate::storage::checked_file::scrub;
use crate::storage::file_format::PAGE_BYTES;
use crate::storage::location::DatabaseFile;
use crate::storage::{Progress, Writer};
use orbweave_core::io::BatchId;
use orbweave_core::{Restored, STORE_ENTRIES};
use orbweave_model::Hash;
use std::time::Duration;

fn random(seed: u64, below: usize) -> usize {
    usize::from_le_bytes(*Hash::of(&seed.to_le_bytes()).0.first_chunk().unwrap()) % below
}

fn value_of(index: u64) -> Vec<u8> {
    format!("value {index};")
        .repeat(1 + random(index, if index.is_multiple_of(50) { 900 } else { 20 }))
        .into_bytes()
}

fn writes() -> Vec<Write> {
    let write = |index: u64| {
        let (key, value) = (format!("{STORE_ENTRIES}{index}").into_bytes(), value_of(index));
        match index % 4 {
            0 => Write::PutRecord { key, value },
            1 => Write::PutRelease { key, value },
            2 => Write::PutEntry { key, value },
            _ => Write::PutEntry { key: key[1..].to_vec(), value },
        }
    };
    (1..=600).map(write).chain([Write::PutSelf { value: value_of(0) }]).collect()
}

fn values(Restored { records, releases, entries, own }: Restored) -> Vec<Vec<u8>> {
    let mut values: Vec<_> = [records, releases, entries, Vec::from_iter(own)].concat();
    values.sort();
    values
}

fn filled(path: &Path) -> Storage {
    let (storage, _) = Storage::open(path).unwrap();
    writes().chunks(12).for_each(|writes| storage.commit(writes).unwrap());
    storage.commit([]).unwrap();
    storage
}

fn flip_bit_in(path: &Path, text: &[u8]) {
    let (bytes, mut file) = (fs::read(path).unwrap(), open_for_writing(path).unwrap());
    for at in memchr::memmem::find_iter(&bytes, text) {
        io::Seek::seek(&mut file, io::SeekFrom::Start(at as u64)).unwrap();
        io::Write::write_all(&mut file, &[bytes[at] ^ 1]).unwrap();
    }
}

#[test]
fn a_damaged_file_yields_no_wrong_value_and_admits_every_loss() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state.redb");
    let storage = filled(&path);
    let crashed = fs::read(&path).unwrap();
    drop(storage);
    let (closed, all) = (fs::read(&path).unwrap(), values(Storage::open(&path).unwrap().1));
    let Write::PutEntry { value: marker, .. } = Node::damage_marker() else { unreachable!() };
    let (mut lossy, mut lossless) = (0, 0);
    for seed in 0..300 {
        let mut image = if seed % 2 == 0 { closed.clone() } else { crashed.clone() };
        let used: Vec<usize> = (0..image.len()).step_by(64).filter(|at| image[*at] != 0).collect();
        let at = used[random(seed, used.len())] + random(seed + 1_000, 64);
        match seed / 2 % 5 {
            0 => image[random(seed, 320)] ^= 1 << random(seed + 2_000, 8),
            1 => image.truncate(at.max(4_096)),
            2 => image[at.max(512) / 512 * 512..][..512].fill(0),
            _ => image[at] ^= 1 << random(seed + 2_000, 8),
        }
        fs::write(&path, image).unwrap();
        let _ = fs::remove_file(corrupt_copy_path(&path));
        let mut found = values(Storage::open(&path).unwrap_or_else(|error| panic!("seed {seed}: {error}")).1);
        let admits_loss = found.extract_if(.., |value| *value == marker).count() == 1;
        assert!(found.iter().all(|value| all.binary_search(value).is_ok()), "seed {seed}: a wrong value");
        assert!(admits_loss || found == all, "seed {seed}: a silent loss");
        let is_reported = corrupt_copy_path(&path).exists();
        assert!(is_reported || !admits_loss, "seed {seed}");
        lossy += usize::from(admits_loss && found.len() > all.len() * 9 / 10);
        lossless += usize::from(is_reported && !admits_loss);
    }
    assert!(lossy > 30 && lossless > 10, "{lossy} kept most rows, and {lossless} all");
}

const RECORD_COUNT: usize = 400;

/// The contents of a database file after a commit, and the records in it.
struct Image {
    bytes: Vec<u8>,
    records: BTreeMap<usize, Vec<u8>>,
}

/// Overwrites records and appends to the log, so that pages are reused by other tables. Returns the file after each
/// commit, and then the closed file.
fn history(path: &Path) -> Vec<Image> {
    let (storage, _) = Storage::open(path).unwrap();
    let (mut records, mut images) = (BTreeMap::new(), Vec::new());
    for round in 0..24 {
        let changed =
            (0..RECORD_COUNT).filter(|index| round == 0 || random(round * 1_000 + *index as u64, 100) == 0);
        let mut writes = Vec::new();
        for index in changed {
            let value = format!("record {index} of round {round};").repeat(10).into_bytes();
            records.insert(index, value.clone());
            writes.push(Write::PutRecord { key: index.to_be_bytes().to_vec(), value: value.clone() });
            writes.push(Write::PutEntry { key: format!("{STORE_ENTRIES}{index}").into_bytes(), value });
        }
        storage.commit(&writes).unwrap();
        images.push(Image { bytes: fs::read(path).unwrap(), records: records.clone() });
    }
    drop(storage);
    images.push(Image { bytes: fs::read(path).unwrap(), records });
    images
}

fn page(bytes: &[u8], index: usize) -> Option<&[u8]> {
    bytes.chunks(PAGE_BYTES).nth(index)
}

fn is_branch(bytes: &[u8], index: usize) -> bool {
    page(bytes, index).is_some_and(|page| page.starts_with(&[2, 0]))
}

fn with_page_from(bytes: &[u8], other: &[u8], index: usize) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    bytes[index * PAGE_BYTES..][..PAGE_BYTES].copy_from_slice(page(other, index).unwrap_or(&[0; PAGE_BYTES]));
    bytes
}

/// Opens a file with these contents. Returns its records, and whether it admits a loss.
fn salvaged_records(path: &Path, bytes: &[u8]) -> (Vec<Vec<u8>>, bool) {
    fs::write(path, bytes).unwrap();
    let Restored { records, entries, .. } = Storage::open(path).unwrap().1;
    let Write::PutEntry { value: marker, .. } = Node::damage_marker() else { unreachable!() };
    (records, entries.contains(&marker))
}

/// Flips a bit in every copy of a record.
fn damage_record(bytes: &mut [u8], record: &[u8]) {
    for at in Vec::from_iter(memchr::memmem::find_iter(bytes, record)) {
        bytes[at] ^= 1;
    }
}

#[test]
fn an_old_branch_that_a_lost_write_left_yields_no_rows() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state.redb");
    let images = history(&path);
    let (last, mut losses) = (images.last().unwrap(), 0);
    for index in 1..last.bytes.len() / PAGE_BYTES {
        let mut old_pages = Vec::from_iter(images.iter().filter(|old| is_branch(&old.bytes, index)));
        old_pages.dedup_by_key(|old| page(&old.bytes, index));
        for old in old_pages.into_iter().filter(|_| is_branch(&last.bytes, index)) {
            let (found, admits_loss) =
                salvaged_records(&path, &with_page_from(&last.bytes, &old.bytes, index));
            assert!(found.iter().all(|record| last.records.values().any(|r| r == record)), "page {index}");
            assert!(admits_loss || found.len() == RECORD_COUNT, "page {index}");
            losses += usize::from(admits_loss);
        }
    }
    assert!(losses > 0);
}

#[test]
fn damage_after_a_torn_commit_loses_only_the_damaged_rows() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state.redb");
    let images = history(&path);
    for (round, [before, after]) in images[..images.len() - 1].array_windows().enumerate().skip(8) {
        let mut torn = after.bytes.clone();
        for index in (1..torn.len() / PAGE_BYTES)
            .filter(|index| page(&before.bytes, *index) != page(&after.bytes, *index))
        {
            if random((round * 1_000 + index) as u64, 2) == 0 {
                torn = with_page_from(&torn, &before.bytes, index);
            }
        }
        let unchanged = before.records.iter().find(|(index, record)| after.records[index] == **record);
        damage_record(&mut torn, unchanged.unwrap().1);
        let (found, admits_loss) = salvaged_records(&path, &torn);
        let is_from = |image: &Image| found.iter().all(|record| image.records.values().any(|r| r == record));
        assert!(admits_loss && (is_from(before) || is_from(after)), "round {round}: a wrong record");
        assert!(found.len() > RECORD_COUNT * 9 / 10, "round {round}: {} records are left", found.len());
    }
}

#[test]
fn damage_after_a_crash_keeps_a_complete_last_commit() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state.redb");
    let storage = filled(&path);
    storage.commit(&[Write::DropRecord { key: format!("{STORE_ENTRIES}96").into_bytes() }]).unwrap();
    let mut crashed = fs::read(&path).unwrap();
    drop(storage);
    damage_record(&mut crashed, b"value 9;");
    let (found, admits_loss) = salvaged_records(&path, &crashed);
    assert!(admits_loss && found.contains(&value_of(92)) && !found.contains(&value_of(96)));
}

#[test]
fn a_torn_commit_that_adds_rows_does_not_lose_the_own_state() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state.redb");
    let storage = filled(&path);
    let added = (0..5).map(|key| Write::PutRecord { key: vec![key], value: vec![key] });
    storage.commit(&Vec::from_iter(added.chain([Write::PutSelf { value: b"unwritten".to_vec() }]))).unwrap();
    let mut torn = fs::read(&path).unwrap();
    drop(storage);
    damage_record(&mut torn, b"unwritten");
    damage_record(&mut torn, b"value 9;");
    fs::write(&path, torn).unwrap();
    assert_eq!(Storage::open(&path).unwrap().1.own, Some(value_of(0)));
}

#[test]
fn a_flipped_bit_in_a_branch_loses_no_row() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state.redb");
    let (last, mut repairs) = (history(&path).pop().unwrap(), 0);
    for index in (1..last.bytes.len() / PAGE_BYTES).filter(|index| is_branch(&last.bytes, *index)) {
        // The kind of page, the number of keys, and the checksum of a child.
        for at in [0, 2, 30] {
            let mut bytes = last.bytes.clone();
            bytes[index * PAGE_BYTES + at] ^= 4;
            let (found, admits_loss) = salvaged_records(&path, &bytes);
            assert!(!admits_loss && found.iter().eq(last.records.values()), "page {index}, byte {at}");
            repairs += usize::from(fs::remove_file(corrupt_copy_path(&path)).is_ok());
        }
    }
    assert!(repairs > 0);
}

#[test]
fn an_open_file_is_neither_verified_nor_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state.redb");
    let storage = filled(&path);
    flip_bit_in(&path, b"value 8;");
    assert!(is_file_in_use(&path) && Storage::open(&path).is_err() && !corrupt_copy_path(&path).exists());
    drop(storage);
    assert_eq!((is_file_in_use(&path), verify_file(&path).unwrap()), (false, FileCondition::Damaged));
}

#[tokio::test]
async fn damage_to_an_open_file_is_repaired_from_memory() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state.redb");
    drop(filled(&path));
    let (storage, restored) = Storage::open(&path).unwrap();
    let checksums = Arc::downgrade(storage.checksums.as_ref().unwrap());
    scrub(&checksums, Duration::ZERO);
    assert!(!checksums.upgrade().unwrap().is_damaged());
    flip_bit_in(&path, b"value 8;");
    scrub(&checksums, Duration::ZERO);

    let (writer, mut progress) = Writer::spawn(storage, DatabaseFile::open_at(&path).unwrap());
    writer.write(BatchId(1), vec![Write::PutRecord { key: vec![1], value: b"~".to_vec() }]);
    while !writer.take_full_state_request() {
        progress.changed().await.unwrap();
    }
    assert_eq!(progress.borrow().durable, BatchId(0), "nothing is written to a damaged file");
    writer.expect_full_state_in(BatchId(2), Vec::new());
    writer.write(BatchId(2), writes());
    progress.wait_for(|Progress { durable, .. }| *durable == BatchId(2)).await.unwrap();
    writer.finish().await;
    assert_eq!(values(Storage::open(&path).unwrap().1), [values(restored), vec![b"~".to_vec()]].concat());
    assert!(corrupt_copy_path(&path).exists());
}
