//! Tests of damaged database files.

use super::*;
use crate::storage::checked_file::scrub;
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
