//! The state that all connections to a database share.

use crate::capacity::{Capacity, Charge, Share, Threads};
use crate::driver::Driver;
use crate::engine::{Fault, Worker};
use crate::protocol::Limits;
use orbweave_sql::sqlite::Error;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use tokio::sync::Semaphore;

/// Number of reading statements that run concurrently. Others wait.
pub(crate) const READERS_MAX: usize = 16;
/// Number of threads for writing: one for the writer, and the others for statements that are slow to stop.
const WRITERS_MAX: usize = 4;
/// Number of reading transactions that are open. Others wait.
const SNAPSHOTS_MAX: usize = 256;

pub(crate) struct Shared {
    pub driver: Arc<Driver>,
    pub directory: PathBuf,
    pub limits: Limits,
    pub is_read_only: bool,
    pub readers: Threads,
    pub writers: Threads,
    pub snapshots: Arc<Semaphore>,
    pub working_memory: Arc<Share>,
    pub idle_memory: Arc<Share>,
    pub idle_workers: Mutex<Vec<(Worker, Charge)>>,
}

impl Shared {
    pub fn new(
        driver: Arc<Driver>,
        directory: PathBuf,
        limits: Limits,
        is_read_only: bool,
        capacity: &Capacity,
    ) -> Self {
        Self {
            driver,
            directory,
            limits,
            is_read_only,
            readers: Threads::new(capacity, READERS_MAX),
            writers: Threads::new(capacity, WRITERS_MAX),
            snapshots: Arc::new(Semaphore::new(SNAPSHOTS_MAX)),
            working_memory: Share::new(&capacity.working),
            idle_memory: Share::new(&capacity.idle),
            idle_workers: Mutex::default(),
        }
    }

    pub fn full(&self) -> Fault {
        let kib = self.limits.database_bytes >> 10;
        Fault::Fatal(Error::Full(format!(
            "the database is limited to {kib} KiB; delete rows, or raise its size"
        )))
    }
}
