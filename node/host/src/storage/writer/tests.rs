//! Tests of the writer on disks that temporarily reject writes.

use super::*;
use crate::storage::StorageError;
use crate::storage::location::DatabaseFile;
use redb::StorageBackend;
use redb::backends::InMemoryBackend;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

/// An in-memory disk that can be made full or stalled. Clones share the same state.
#[derive(Debug, Clone)]
struct FlakyDisk {
    bytes: Arc<InMemoryBackend>,
    full: Arc<AtomicBool>,
    stalled: Arc<AtomicBool>,
}

impl FlakyDisk {
    fn new() -> Self {
        Self { bytes: Arc::new(InMemoryBackend::new()), full: Arc::default(), stalled: Arc::default() }
    }

    fn set_full(&self, full: bool) {
        self.full.store(full, Ordering::SeqCst);
    }

    fn check_not_full(&self) -> io::Result<()> {
        if self.full.load(Ordering::SeqCst) { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn spawn_writer(&self) -> (Writer, watch::Receiver<Progress>) {
        Writer::spawn(Storage::open_on(self.clone()).unwrap().0, self.clone())
    }
}

impl StorageBackend for FlakyDisk {
    fn len(&self) -> io::Result<u64> {
        self.bytes.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.bytes.read(offset, out)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.check_not_full()?;
        self.bytes.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        while self.stalled.load(Ordering::SeqCst) {
            std::thread::sleep(Duration::from_millis(1));
        }
        self.check_not_full()
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.check_not_full()?;
        self.bytes.write(offset, data)
    }
}

impl DatabaseLocation for FlakyDisk {
    fn reopen(&mut self) -> Result<Option<Storage>, StorageError> {
        Ok(Some(Storage::open_on(self.clone())?.0))
    }

    fn low_space_reason(&self, _: bool) -> Option<String> {
        None
    }
}

fn put(n: u64) -> Vec<Write> {
    vec![Write::PutRecord { key: vec![1], value: n.to_be_bytes().to_vec() }]
}

async fn wait_for_progress(
    progress_rx: &mut watch::Receiver<Progress>,
    condition: impl Fn(&Progress) -> bool,
) -> Progress {
    let reached = timeout(Duration::from_secs(20), progress_rx.wait_for(condition)).await;
    reached.expect("timed out waiting for progress").expect("the writer task should be running").clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_rejected_by_a_full_disk_become_durable_once_space_is_free() {
    let disk = FlakyDisk::new();
    let (writer, mut progress_rx) = disk.spawn_writer();
    writer.write(BatchId(1), put(1));
    wait_for_progress(&mut progress_rx, |progress| progress.durable == BatchId(1)).await;
    disk.set_full(true);
    for n in 2..5_000 {
        // Far more batches than a bounded queue would hold: `write` must not block.
        writer.write(BatchId(n), put(n));
    }
    let refused =
        wait_for_progress(&mut progress_rx, |p| p.refusal.as_ref().is_some_and(|r| r.attempts > 1)).await;
    assert_eq!(refused.durable, BatchId(1), "unwritten batches must not be acknowledged");
    disk.set_full(false);
    let recovered = wait_for_progress(&mut progress_rx, |progress| progress.durable == BatchId(4_999)).await;
    assert_eq!(recovered.refusal, None);
    writer.write(BatchId(5_000), put(5_000));
    writer.finish().await;
    let (_, restored) = Storage::open_on(disk).unwrap();
    assert_eq!(restored.records, [5_000_u64.to_be_bytes()]);
}

#[tokio::test(flavor = "multi_thread")]
async fn finish_does_not_wait_for_a_full_disk() {
    let disk = FlakyDisk::new();
    let (writer, _reports) = disk.spawn_writer();
    disk.set_full(true);
    writer.write(BatchId(1), put(1));
    timeout(Duration::from_secs(20), writer.finish()).await.expect("the writer should finish");
}

#[test]
fn only_the_original_file_is_reopened() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state.redb");
    let (storage, _) = Storage::open(&path).unwrap();
    let mut location = DatabaseFile::open_at(&path).unwrap();
    storage.commit(&put(1)).unwrap();
    drop(storage);
    let storage = location.reopen().unwrap().expect("the file should exist");
    storage.commit(&put(2)).unwrap();
    drop(storage);

    let moved = dir.path().join("away");
    std::fs::rename(&path, &moved).unwrap();
    assert!(location.reopen().unwrap().is_none(), "the file is missing");
    drop(Storage::open(&path).unwrap());
    assert!(location.reopen().unwrap().is_none(), "another file has the same name");
    std::fs::rename(&moved, &path).unwrap();
    assert!(location.reopen().unwrap().is_some());
    assert_eq!(Storage::open(&path).unwrap().1.records, [2_u64.to_be_bytes()]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_queue_behind_a_slow_disk_is_reported_until_it_is_written() {
    let disk = FlakyDisk::new();
    let (writer, mut progress_rx) = disk.spawn_writer();
    disk.stalled.store(true, Ordering::SeqCst);
    // The first transaction takes the whole queue, at an unknown moment.
    for n in 1..=2 {
        let value = vec![0; if n == 1 { 1 } else { *QUEUED_BYTES_MAX as usize }];
        writer.write(BatchId(n), vec![Write::PutRecord { key: vec![1], value }]);
        while n == 1 && writer.queue.lock().0.last_batch().is_some() {
            tokio::task::yield_now().await;
        }
    }
    let refusal =
        wait_for_progress(&mut progress_rx, |progress| progress.refusal.is_some()).await.refusal.unwrap();
    writer.write(BatchId(3), put(3));
    disk.stalled.store(false, Ordering::SeqCst);
    assert!(refusal.why.contains("queued"), "{}", refusal.why);
    wait_for_progress(&mut progress_rx, |progress| {
        progress.durable == BatchId(3) && progress.refusal.is_none()
    })
    .await;
}
