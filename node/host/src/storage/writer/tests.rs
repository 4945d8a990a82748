//! Disks that refuse for a while.

use super::*;
use crate::storage::place::StoreFile;
use redb::StorageBackend;
use redb::backends::InMemoryBackend;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

/// A disk that takes writes or does not; clones are the same one.
#[derive(Debug, Clone)]
struct Moody {
    bytes: Arc<InMemoryBackend>,
    full: Arc<AtomicBool>,
    stalled: Arc<AtomicBool>,
}

impl Moody {
    fn new() -> Self {
        Self { bytes: Arc::new(InMemoryBackend::new()), full: Arc::default(), stalled: Arc::default() }
    }

    fn fill(&self, full: bool) {
        self.full.store(full, Ordering::SeqCst);
    }

    fn check(&self) -> io::Result<()> {
        if self.full.load(Ordering::SeqCst) { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn start(&self) -> (Writer, watch::Receiver<Progress>) {
        Writer::spawn(Storage::open_on(self.clone()).unwrap().0, self.clone())
    }
}

impl StorageBackend for Moody {
    fn len(&self) -> io::Result<u64> {
        self.bytes.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.bytes.read(offset, out)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.check()?;
        self.bytes.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        while self.stalled.load(Ordering::SeqCst) {
            std::thread::sleep(Duration::from_millis(1));
        }
        self.check()
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.check()?;
        self.bytes.write(offset, data)
    }
}

impl Place for Moody {
    fn open(&mut self) -> Result<Option<Storage>, StorageError> {
        Ok(Some(Storage::open_on(self.clone())?.0))
    }

    fn lacks(&self, _: bool) -> Option<String> {
        None
    }
}

fn put(n: u64) -> Vec<Write> {
    vec![Write::PutRecord { key: vec![1], value: n.to_be_bytes().to_vec() }]
}

async fn is(reports: &mut watch::Receiver<Progress>, what: impl Fn(&Progress) -> bool) -> Progress {
    let reached = timeout(Duration::from_secs(20), reports.wait_for(what)).await;
    reached.expect("in time").expect("the writer lives").clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_full_disk_refused_is_durable_once_there_is_room() {
    let disk = Moody::new();
    let (writer, mut reports) = disk.start();
    writer.write(BatchId(1), put(1));
    is(&mut reports, |progress| progress.durable == BatchId(1)).await;
    disk.fill(true);
    for n in 2..5_000 {
        // Far more than any queue has places: nobody waits.
        writer.write(BatchId(n), put(n));
    }
    let refused = is(&mut reports, |p| p.refusal.as_ref().is_some_and(|r| r.attempts > 1)).await;
    assert_eq!(refused.durable, BatchId(1), "nothing is acknowledged that was not written");
    disk.fill(false);
    let back = is(&mut reports, |progress| progress.durable == BatchId(4_999)).await;
    assert_eq!(back.refusal, None);
    writer.write(BatchId(5_000), put(5_000));
    writer.finish().await;
    let (_, restored) = Storage::open_on(disk).unwrap();
    assert_eq!(restored.records, [5_000_u64.to_be_bytes()]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_writer_that_shall_end_does_not_wait_for_a_full_disk() {
    let disk = Moody::new();
    let (writer, _reports) = disk.start();
    disk.fill(true);
    writer.write(BatchId(1), put(1));
    timeout(Duration::from_secs(20), writer.finish()).await.expect("it ends");
}

#[test]
fn only_the_same_file_is_opened_anew() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state.redb");
    let (storage, _) = Storage::open(&path).unwrap();
    let mut place = StoreFile::at(&path).unwrap();
    storage.commit(&put(1)).unwrap();
    drop(storage);
    let storage = place.open().unwrap().expect("it is there");
    storage.commit(&put(2)).unwrap();
    drop(storage);

    let away = folder.path().join("away");
    std::fs::rename(&path, &away).unwrap();
    assert!(place.open().unwrap().is_none(), "it is gone");
    drop(Storage::open(&path).unwrap());
    assert!(place.open().unwrap().is_none(), "another one has its name");
    std::fs::rename(&away, &path).unwrap();
    assert!(place.open().unwrap().is_some());
    assert_eq!(Storage::open(&path).unwrap().1.records, [2_u64.to_be_bytes()]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_queue_behind_a_slow_disk_is_reported_until_it_is_written() {
    let disk = Moody::new();
    let (writer, mut reports) = disk.start();
    disk.stalled.store(true, Ordering::SeqCst);
    // The first transaction takes the whole queue, at an unknown moment.
    for n in 1..=2 {
        let value = vec![0; if n == 1 { 1 } else { QUEUED_BYTES_MAX as usize }];
        writer.write(BatchId(n), vec![Write::PutRecord { key: vec![1], value }]);
        while n == 1 && writer.queue.lock().0.last().is_some() {
            tokio::task::yield_now().await;
        }
    }
    let refusal = is(&mut reports, |progress| progress.refusal.is_some()).await.refusal.unwrap();
    writer.write(BatchId(3), put(3));
    disk.stalled.store(false, Ordering::SeqCst);
    assert!(refusal.why.contains("queued"), "{}", refusal.why);
    is(&mut reports, |progress| progress.durable == BatchId(3) && progress.refusal.is_none()).await;
}
