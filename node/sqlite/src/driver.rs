//! Connects the protocol's machine to a store, a clock and the cache.

use crate::cache::Cache;
use crate::pacing::PacedStore;
use crate::protocol::{
    Base, BlobId, CHUNK_BYTES, CHUNK_PAGES, Checkpoint, Commit, Failure, Machine, Output, PAGE_BYTES, Page,
    Step, StoreError, Sweep, Ticket, Version,
};
use crate::store::{BULK_TIMEOUT, Store, perform};
use crate::sync::lock;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout_at};

/// Number of chunks in one operation of the store.
pub(crate) const CHUNKS_PER_REQUEST: usize = 64;

pub(crate) struct Driver {
    pub store: Arc<dyn Store>,
    pub runtime: Handle,
    cache: Cache,
    started: Instant,
    last_ticket: AtomicU64,
    state: Mutex<State>,
    /// The machine's base, which is readable while the machine is busy.
    base: Mutex<Arc<Base>>,
    timer_changed: Arc<Notify>,
}

struct State {
    machine: Machine,
    callers: BTreeMap<Ticket, oneshot::Sender<Result<Version, Failure>>>,
    timer: Option<Duration>,
}

/// The right to write, or the request for it. Dropping it ends the transaction.
pub(crate) struct Grant {
    driver: Arc<Driver>,
    ticket: Ticket,
    is_submitted: bool,
}

impl Driver {
    pub fn start(machine: Machine, store: Arc<dyn Store>, cache: Cache) -> Arc<Self> {
        let driver = Arc::new(Self {
            store: Arc::new(PacedStore::new(store)),
            runtime: Handle::current(),
            cache,
            started: Instant::now(),
            last_ticket: AtomicU64::new(0),
            base: Mutex::new(machine.image().base.clone()),
            state: Mutex::new(State { machine, callers: BTreeMap::new(), timer: None }),
            timer_changed: Arc::default(),
        });
        driver.runtime.spawn(run_timers(Arc::downgrade(&driver), driver.timer_changed.clone()));
        driver
    }

    /// Returns a version with every commit that finished before this call.
    pub async fn read(self: &Arc<Self>) -> Result<Version, Failure> {
        let ticket = self.ticket();
        self.call(ticket, |machine, _| machine.read(ticket)).await
    }

    pub async fn begin(self: &Arc<Self>, is_exclusive: bool) -> Result<(Grant, Version), Failure> {
        let grant = Grant { driver: self.clone(), ticket: self.ticket(), is_submitted: false };
        let version = self.call(grant.ticket, |machine, _| machine.begin(grant.ticket, is_exclusive)).await?;
        Ok((grant, version))
    }

    pub fn request_sweep(self: &Arc<Self>) {
        self.drive(|state, _| state.machine.request_sweep());
    }

    /// Reads a page of a version. It blocks, also to fetch the chunk.
    pub fn read_page(
        &self,
        version: &Version,
        number: u32,
        page: &mut Page,
        deadline: Instant,
    ) -> Result<(), Failure> {
        let current_chunk = || version.chunk_of(number, &lock(&self.base));
        loop {
            let Some(id) = current_chunk() else { break page.fill(0) };
            if self.cache.read(id, number, page) {
                break;
            }
            match self.runtime.block_on(self.fetch_chunks(&[id], Some(deadline))) {
                Ok(chunks) => {
                    self.cache.write(id, number / CHUNK_PAGES, &chunks[0]);
                    let start = (number % CHUNK_PAGES) as usize * PAGE_BYTES;
                    break page.copy_from_slice(&chunks[0][start..start + PAGE_BYTES]);
                }
                Err(Failure::Missing(_)) if current_chunk() != Some(id) => {}
                Err(failure) => return Err(failure),
            }
        }
        version.patch(number, page);
        Ok(())
    }

    /// Returns the contents of numbered chunks, from the cache if possible. It blocks.
    pub fn read_chunks(
        &self,
        chunks: &[(u32, Option<BlobId>)],
        deadline: Option<Instant>,
    ) -> Result<Vec<Vec<u8>>, Failure> {
        let mut contents = vec![vec![0; CHUNK_BYTES]; chunks.len()];
        let (mut missing, mut ids) = (Vec::new(), Vec::new());
        for ((chunk, id), content) in chunks.iter().zip(&mut contents) {
            let Some(id) = *id else { continue };
            let mut pages = (chunk * CHUNK_PAGES..).zip(content.as_chunks_mut().0);
            if !pages.all(|(number, page)| self.cache.read(id, number, page)) {
                missing.push(content);
                ids.push(id);
            }
        }
        if !ids.is_empty() {
            let fetched = self.runtime.block_on(self.fetch_chunks(&ids, deadline))?;
            missing.into_iter().zip(fetched).for_each(|(content, fetched)| *content = fetched);
        }
        Ok(contents)
    }

    /// Stores blobs. Repeating that is harmless, because each key only ever has one value.
    pub async fn write_blobs(&self, writes: &[(String, Option<Vec<u8>>)]) -> Result<(), Failure> {
        for batch in writes.chunks(2 * CHUNKS_PER_REQUEST) {
            with_retries(|| self.store.set(batch.to_vec(), BULK_TIMEOUT)).await?;
        }
        Ok(())
    }

    async fn fetch_chunks(&self, ids: &[BlobId], deadline: Option<Instant>) -> Result<Vec<Vec<u8>>, Failure> {
        let fetch = with_retries(|| self.store.get(ids.iter().map(|id| id.key()).collect(), BULK_TIMEOUT));
        let timed_out =
            |_| Failure::Store(StoreError::NotApplied("the store did not respond in time".to_owned()));
        let values = match deadline {
            Some(deadline) => timeout_at(deadline, fetch).await.map_err(timed_out)??,
            None => fetch.await?,
        };
        ids.iter().enumerate().map(|(at, id)| id.chunk(values.get(at).and_then(Option::as_deref))).collect()
    }

    fn ticket(&self) -> Ticket {
        Ticket(self.last_ticket.fetch_add(1, Ordering::Relaxed))
    }

    async fn call(
        self: &Arc<Self>,
        ticket: Ticket,
        input: impl FnOnce(&mut Machine, Duration),
    ) -> Result<Version, Failure> {
        let (sender, receiver) = oneshot::channel();
        self.drive(|state, now| {
            state.callers.insert(ticket, sender);
            input(&mut state.machine, now);
        });
        let stopped =
            |_| Err(Failure::Store(StoreError::Indeterminate("the database was closed".to_owned())));
        receiver.await.unwrap_or_else(stopped)
    }

    /// Gives the machine an input, and starts all work that results.
    fn drive(self: &Arc<Self>, input: impl FnOnce(&mut State, Duration)) {
        let mut outputs = Vec::new();
        let mut replies = Vec::new();
        {
            let state = &mut *lock(&self.state);
            let now = self.started.elapsed();
            input(state, now);
            while let Some(output) = state.machine.poll(now) {
                match output {
                    Output::Reply(ticket, result) => {
                        replies.extend(state.callers.remove(&ticket).zip(Some(result)))
                    }
                    other => outputs.push(other),
                }
            }
            lock(&self.base).clone_from(&state.machine.image().base);
            if let Some(due) = state.machine.next_due().filter(|due| state.timer.is_none_or(|set| *due < set))
            {
                state.timer = Some(due);
                self.timer_changed.notify_one();
            }
        }
        outputs.into_iter().for_each(|output| self.start_work(output));
        replies.into_iter().for_each(|(caller, result)| drop(caller.send(result)));
    }

    fn start_work(self: &Arc<Self>, output: Output) {
        let (driver, store) = (Arc::downgrade(self), self.store.clone());
        match output {
            Output::Store(lane, request) => drop(self.runtime.spawn(async move {
                let response = perform(&*store, request).await;
                if let Some(driver) = driver.upgrade() {
                    driver.drive(|state, now| state.machine.handle_response(now, lane, response));
                }
            })),
            Output::Compact(step) => drop(self.runtime.spawn(self.clone().compact(step))),
            Output::Sweep(sweep) => drop(self.runtime.spawn(async move {
                if let Err(error) = delete_strays(&*store, &sweep).await {
                    tracing::debug!(%error, "cannot delete the unused keys of a database");
                    driver.upgrade().inspect(Self::request_sweep);
                }
            })),
            Output::Reply(..) => {}
        }
    }

    async fn compact(self: Arc<Self>, step: Step) {
        let (ticket, sources, mut contents) = (self.ticket(), step.sources(), Vec::new());
        let result = self.store_step(step, &mut contents).await;
        if let Err(error) = &result {
            tracing::debug!(%error, "cannot compact the log of a database");
        }
        let base = result.as_ref().ok().map(|checkpoint| checkpoint.base.clone());
        let published = self.call(ticket, |machine, now| machine.handle_step(now, ticket, result)).await;
        let (Ok(_), Some(base)) = (published, base) else { return };
        self.runtime.clone().spawn_blocking(move || {
            for ((chunk, _), content) in sources.into_iter().zip(contents) {
                base.chunk(chunk).inspect(|id| self.cache.write(*id, chunk, &content));
            }
        });
    }

    async fn store_step(
        self: &Arc<Self>,
        step: Step,
        contents: &mut Vec<Vec<u8>>,
    ) -> Result<Checkpoint, Failure> {
        let driver = self.clone();
        let (writes, checkpoint);
        ((writes, checkpoint), *contents) = blocking(move || {
            let mut contents = driver.read_chunks(&step.sources(), None)?;
            Ok::<_, Failure>((step.build(&mut contents), contents))
        })
        .await??;
        self.write_blobs(&writes).await.map(|()| checkpoint)
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.timer_changed.notify_one();
    }
}

impl Grant {
    /// Waits until a quorum has the version on which the transaction started.
    pub async fn confirm(&self) -> Result<(), Failure> {
        self.driver.call(self.ticket, |machine, _| machine.confirm(self.ticket)).await.map(drop)
    }

    pub async fn commit(mut self, commit: Commit) -> Result<(), Failure> {
        self.is_submitted = true;
        self.driver.call(self.ticket, |machine, _| machine.commit(self.ticket, commit)).await.map(drop)
    }
}

impl Drop for Grant {
    fn drop(&mut self) {
        if !self.is_submitted {
            self.driver.drive(|state, _| {
                state.callers.remove(&self.ticket);
                state.machine.end(self.ticket);
            });
        }
    }
}

/// Runs work that blocks, and that commits nothing by itself.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    let result = tokio::task::spawn_blocking(work).await;
    result.map_err(|error| {
        Failure::Store(StoreError::NotApplied(format!("the database's thread stopped: {error}")))
    })
}

async fn with_retries<T>(attempt: impl Fn() -> crate::store::Reply<T>) -> Result<T, Failure> {
    for delay_ms in [10, 50] {
        match attempt().await {
            Ok(value) => return Ok(value),
            Err(_) => tokio::time::sleep(Duration::from_millis(delay_ms)).await,
        }
    }
    attempt().await.map_err(Failure::before_commit)
}

async fn run_timers(driver: Weak<Driver>, changed: Arc<Notify>) {
    loop {
        let Some(due) =
            driver.upgrade().map(|driver| lock(&driver.state).timer.map(|due| driver.started + due))
        else {
            return;
        };
        let Some(due) = due else {
            changed.notified().await;
            continue;
        };
        if timeout_at(due, changed.notified()).await.is_err() {
            driver.upgrade().inspect(|driver| driver.drive(|state, _| state.timer = None));
        }
    }
}

async fn delete_strays(store: &dyn Store, sweep: &Sweep) -> Result<(), StoreError> {
    let mut after = None;
    loop {
        let (mut keys, next) = store.list(after, BULK_TIMEOUT).await?;
        keys.retain(|key| sweep.is_garbage(key));
        for batch in keys.chunks(256) {
            store.set(batch.iter().map(|key| (key.clone(), None)).collect(), BULK_TIMEOUT).await?;
        }
        let Some(next) = next else { return Ok(()) };
        after = Some(next);
    }
}
