//! The epoch ticker: one thread per runtime that advances the epochs of all its engines.
//!
//! Each tick interrupts a core, which slows down its guest. So the ticker runs at full speed only while
//! guests request that. Otherwise it ticks slowly, or not at all if no guest is running.

use crate::limit;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use wasmtime::{Engine, EngineWeak};

/// Number of fast ticks that follow a request for them. The delay exists because waking the thread costs a
/// system call, which a busy node should not pay on every request.
const FAST_TICKS_PER_REQUEST: u32 = 200;
/// The interval between ticks while no guest requests fast ones.
pub(crate) const SLOW_TICK_INTERVAL: Duration = Duration::from_millis(5);

/// A background thread that advances wasmtime's epoch while any guest is running.
pub(crate) struct EpochTicker {
    ticker_state: Arc<TickerState>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct TickerState {
    engines: Mutex<Vec<EngineWeak>>,
    running_guest_count: AtomicUsize,
    are_fast_ticks_requested: AtomicBool,
    is_slow: AtomicBool,
    is_parked: AtomicBool,
    is_stopping: AtomicBool,
}

impl EpochTicker {
    pub(crate) fn start(engine: &Engine) -> std::io::Result<Self> {
        Self::start_with_slow_interval(engine, SLOW_TICK_INTERVAL)
    }

    fn start_with_slow_interval(engine: &Engine, interval: Duration) -> std::io::Result<Self> {
        let shared = Arc::new(TickerState { engines: Mutex::new(vec![engine.weak()]), ..Default::default() });
        let thread = thread::Builder::new().name("orbweave-epoch".into()).spawn({
            let shared = Arc::clone(&shared);
            move || shared.run(interval)
        })?;
        Ok(Self { ticker_state: shared, thread: Some(thread) })
    }

    /// Registers another engine whose epoch the ticker advances.
    pub(crate) fn add_engine(&self, engine: &Engine) {
        self.ticker_state.engines.lock().unwrap_or_else(PoisonError::into_inner).push(engine.weak());
    }

    /// Records that a guest started. The epoch advances until it exits.
    pub(crate) fn record_guest_start(&self) {
        self.ticker_state.running_guest_count.fetch_add(1, SeqCst);
        self.wake_if(&self.ticker_state.is_parked);
    }

    /// Records that a guest exited.
    pub(crate) fn record_guest_exit(&self) {
        self.ticker_state.running_guest_count.fetch_sub(1, SeqCst);
    }

    /// Makes the next ticks follow at intervals of [`limit::EPOCH_STEP`]. Call this before each time slice
    /// that must be short.
    pub(crate) fn request_fast_ticks(&self) {
        // Written once per tick, so that steady traffic does not contend for it.
        if !self.ticker_state.are_fast_ticks_requested.load(SeqCst) {
            self.ticker_state.are_fast_ticks_requested.store(true, SeqCst);
            self.wake_if(&self.ticker_state.is_slow);
        }
    }

    fn wake_if(&self, flag: &AtomicBool) {
        if let Some(thread) = self.thread.as_ref().filter(|_| flag.load(SeqCst)) {
            thread.thread().unpark();
        }
    }
}

impl TickerState {
    fn run(&self, slow_interval: Duration) {
        let mut fast_ticks_left = 0;
        while !self.is_stopping.load(SeqCst) {
            if fast_ticks_left == 0 {
                self.wait_for_slow_tick(slow_interval);
            }
            if self.are_fast_ticks_requested.swap(false, SeqCst) {
                fast_ticks_left = FAST_TICKS_PER_REQUEST;
            }
            if fast_ticks_left > 0 {
                fast_ticks_left -= 1;
                thread::sleep(limit::EPOCH_STEP);
            }
            self.advance_epochs();
        }
    }

    fn advance_epochs(&self) {
        let engines = self.engines.lock().unwrap_or_else(PoisonError::into_inner);
        for engine in engines.iter().filter_map(EngineWeak::upgrade) {
            engine.increment_epoch();
        }
    }

    /// Waits for a running guest and then for `interval`, unless fast ticks are requested. No
    /// wake-up is lost: this sets each flag before it reads the condition, and other threads change the
    /// condition before they read the flag.
    fn wait_for_slow_tick(&self, interval: Duration) {
        let must_wait = || !self.are_fast_ticks_requested.load(SeqCst) && !self.is_stopping.load(SeqCst);
        self.is_slow.store(true, SeqCst);
        self.is_parked.store(true, SeqCst);
        while must_wait() && self.running_guest_count.load(SeqCst) == 0 {
            thread::park();
        }
        self.is_parked.store(false, SeqCst);
        if must_wait() {
            thread::park_timeout(interval);
        }
        self.is_slow.store(false, SeqCst);
    }
}

impl Drop for EpochTicker {
    fn drop(&mut self) {
        self.ticker_state.is_stopping.store(true, SeqCst);
        self.wake_if(&self.ticker_state.is_slow);
        if let Some(thread) = self.thread.take() {
            // This cannot be a self-join, because the ticker thread holds no reference to the runtime.
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests;
