//! The state that all connections to a database share.

use crate::driver::Driver;
use crate::engine::{Fault, Worker};
use crate::protocol::Limits;
use orbweave_sql::sqlite::Error;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use tokio::sync::Semaphore;

/// Number of reading transactions that run concurrently. Others wait.
pub(crate) const READERS_MAX: usize = 16;
/// Number of threads for writing: one for the writer, and the others for statements that are slow to stop.
const WRITERS_MAX: usize = 4;

pub(crate) struct Shared {
    pub driver: Arc<Driver>,
    pub directory: PathBuf,
    pub limits: Limits,
    pub is_read_only: bool,
    pub readers: Arc<Semaphore>,
    pub writers: Arc<Semaphore>,
    pub idle_workers: Mutex<Vec<Worker>>,
}

impl Shared {
    pub fn new(driver: Arc<Driver>, directory: PathBuf, limits: Limits, is_read_only: bool) -> Self {
        let [readers, writers] = [READERS_MAX, WRITERS_MAX].map(|count| Arc::new(Semaphore::new(count)));
        Self { driver, directory, limits, is_read_only, readers, writers, idle_workers: Mutex::default() }
    }

    pub fn full(&self) -> Fault {
        let kib = self.limits.database_bytes >> 10;
        Fault::Fatal(Error::Full(format!(
            "the database is limited to {kib} KiB; delete rows, or raise its size"
        )))
    }
}
