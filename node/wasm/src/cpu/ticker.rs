//! The epoch ticker: one thread per runtime that advances the epochs of all its engines, and sleeps while no
//! guest is running.

use crate::limit;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use wasmtime::{Engine, EngineWeak};

/// Number of consecutive ticks without a running guest after which the ticker thread parks. The delay exists
/// because waking the thread costs a system call, which a busy node should not pay on every request.
const IDLE_TICKS_BEFORE_PARKING: u32 = 200;

/// A background thread that advances wasmtime's epoch while any guest is running.
pub(crate) struct EpochTicker {
    ticker_state: Arc<TickerState>,
    thread: Option<JoinHandle<()>>,
}

struct TickerState {
    engines: Mutex<Vec<EngineWeak>>,
    running_guest_count: AtomicUsize,
    is_parked: AtomicBool,
    is_stopping: AtomicBool,
}

impl EpochTicker {
    pub(crate) fn start(engine: &Engine) -> std::io::Result<Self> {
        let shared = Arc::new(TickerState {
            engines: Mutex::new(vec![engine.weak()]),
            running_guest_count: AtomicUsize::new(0),
            is_parked: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
        });
        let thread = thread::Builder::new().name("orbweave-epoch".into()).spawn({
            let shared = Arc::clone(&shared);
            move || {
                let mut idle_ticks = 0;
                while !shared.is_stopping.load(SeqCst) {
                    thread::sleep(limit::EPOCH_STEP);
                    shared.advance_epochs();
                    idle_ticks =
                        if shared.running_guest_count.load(SeqCst) == 0 { idle_ticks + 1 } else { 0 };
                    if idle_ticks >= IDLE_TICKS_BEFORE_PARKING {
                        shared.park_while_idle();
                        idle_ticks = 0;
                    }
                }
            }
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
        if self.ticker_state.is_parked.load(SeqCst) {
            self.wake();
        }
    }

    /// Records that a guest exited.
    pub(crate) fn record_guest_exit(&self) {
        self.ticker_state.running_guest_count.fetch_sub(1, SeqCst);
    }

    fn wake(&self) {
        self.ticker_state.is_parked.store(false, SeqCst);
        if let Some(thread) = &self.thread {
            thread.thread().unpark();
        }
    }
}

impl TickerState {
    fn advance_epochs(&self) {
        let engines = self.engines.lock().unwrap_or_else(PoisonError::into_inner);
        for engine in engines.iter().filter_map(EngineWeak::upgrade) {
            engine.increment_epoch();
        }
    }

    /// Parks the thread until a guest starts. No wake-up is lost: `is_parked` is set before
    /// `running_guest_count` is read again, and a starting guest increments `running_guest_count` before it
    /// reads `is_parked`.
    fn park_while_idle(&self) {
        self.is_parked.store(true, SeqCst);
        while self.is_parked.load(SeqCst)
            && self.running_guest_count.load(SeqCst) == 0
            && !self.is_stopping.load(SeqCst)
        {
            thread::park();
        }
        self.is_parked.store(false, SeqCst);
    }
}

impl Drop for EpochTicker {
    fn drop(&mut self) {
        self.ticker_state.is_stopping.store(true, SeqCst);
        self.wake();
        if let Some(thread) = self.thread.take() {
            // This cannot be a self-join, because the ticker thread holds no reference to the runtime.
            let _ = thread.join();
        }
    }
}
