//! Compaction of real files while writes continue.

use super::*;
use crate::storage::location::{DatabaseFile, DatabaseLocation};
use orbweave_core::STORE_ENTRIES;
use orbweave_core::io::{BatchId, Write};
use std::collections::BTreeMap;

const VALUE_BYTES: usize = 60_000;

/// A database, and the entries that it must contain.
struct Fixture {
    directory: tempfile::TempDir,
    storage: Option<Storage>,
    store_file: DatabaseFile,
    expected: BTreeMap<Vec<u8>, Vec<u8>>,
}

fn key(number: u32) -> Vec<u8> {
    format!("{STORE_ENTRIES}{number:05}").into_bytes()
}

impl Fixture {
    /// Creates a database with 48 MB of entries, of which nine tenths are deleted.
    fn mostly_deleted() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("state.redb");
        let storage = Some(Storage::open(&path).unwrap().0);
        let mut fixture = Self {
            directory,
            storage,
            store_file: DatabaseFile::open_at(&path).unwrap(),
            expected: BTreeMap::new(),
        };
        let others = [
            Write::PutSelf { value: vec![1] },
            Write::PutRecord { key: vec![1], value: vec![2] },
            Write::PutRelease { key: vec![1], value: vec![3] },
        ];
        let puts = (0..800).map(|n| Write::PutEntry { key: key(n), value: vec![n as u8; VALUE_BYTES] });
        fixture.commit(puts.chain(others).collect());
        fixture.commit((0..720).map(|n| Write::DropEntry { key: key(n) }).collect());
        // This deletion stays in the log.
        fixture.commit(vec![Write::DropEntry { key: key(720) }]);
        fixture
    }

    fn path(&self) -> PathBuf {
        self.directory.path().join("state.redb")
    }

    fn commit(&mut self, writes: Vec<Write>) -> PendingWrites {
        self.storage.as_ref().unwrap().commit(&writes).unwrap();
        for write in &writes {
            match write {
                Write::PutEntry { key, value } => drop(self.expected.insert(key.clone(), value.clone())),
                Write::DropEntry { key } => drop(self.expected.remove(key)),
                _ => {}
            }
        }
        let mut committed = PendingWrites::default();
        committed.add_batch(BatchId(1), writes);
        committed
    }

    /// Commits a write and a deletion, and advances the compaction as the writer does.
    fn step(&mut self, number: u32) {
        let put = Write::PutEntry { key: key(1_000 + number), value: number.to_be_bytes().to_vec() };
        let committed = self.commit(vec![put, Write::DropEntry { key: key(721 + number % 40) }]);
        self.storage = self.store_file.compact(self.storage.take().unwrap(), committed);
    }

    /// Checks the contents that a node would find if it were killed now.
    fn assert_survives_a_kill(&self) {
        let image = self.directory.path().join("image");
        std::fs::copy(self.path(), &image).unwrap();
        let (_, restored) = Storage::open(&image).unwrap();
        assert!(self.expected.values().eq(&restored.entries));
        assert_eq!(
            (restored.own, restored.records, restored.releases),
            (Some(vec![1]), vec![vec![2]], vec![vec![3]])
        );
    }

    fn is_small(&self) -> bool {
        self.path().metadata().unwrap().blocks() * 512 < 12 << 20
    }
}

#[test]
fn writes_during_a_compaction_reach_the_new_file() {
    let mut fixture = Fixture::mostly_deleted();
    assert!(!fixture.is_small());
    fixture.step(0);
    fixture.step(1);
    fixture.assert_survives_a_kill();
    let mut number = 2;
    while fixture.store_file.is_compacting() {
        fixture.step(number);
        number += 1;
    }
    assert!(fixture.is_small() && !compacted_copy_path(&fixture.path()).exists());
    fixture.assert_survives_a_kill();

    // A reopen after a failed write recognises the new file.
    fixture.storage = None;
    fixture.storage = fixture.store_file.reopen().unwrap();
    fixture.step(number);
    fixture.assert_survives_a_kill();
}

#[test]
fn a_copy_that_cannot_be_written_leaves_the_database_in_use() {
    let mut fixture = Fixture::mostly_deleted();
    std::fs::create_dir(compacted_copy_path(&fixture.path())).unwrap();
    for number in 0.. {
        fixture.step(number);
        if !fixture.store_file.is_compacting() {
            break;
        }
    }
    assert!(!fixture.is_small());
    fixture.assert_survives_a_kill();
}

#[test]
fn a_failed_write_cancels_the_compaction_and_a_start_removes_a_leftover_copy() {
    let mut fixture = Fixture::mostly_deleted();
    fixture.step(0);
    fixture.storage = None;
    fixture.storage = fixture.store_file.reopen().unwrap();
    let copy = compacted_copy_path(&fixture.path());
    assert!(!fixture.store_file.is_compacting() && !copy.exists());
    fixture.assert_survives_a_kill();

    std::fs::write(&copy, "half a copy").unwrap();
    DatabaseFile::open_at(&fixture.path()).unwrap();
    assert!(!copy.exists());
}

#[test]
fn compaction_in_place_also_frees_the_entries_that_the_log_deleted() {
    let mut fixture = Fixture::mostly_deleted();
    fixture.commit((760..800).map(|n| Write::DropEntry { key: key(n) }).collect());
    fixture.storage.as_mut().unwrap().compact_in_place().unwrap();
    assert!(fixture.path().metadata().unwrap().len() < 4 << 20);
    fixture.assert_survives_a_kill();
}
