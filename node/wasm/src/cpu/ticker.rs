//! The epoch ticker: one thread per runtime that advances the epochs of all its engines, and sleeps while no
//! guest is running.

use crate::limit;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use wasmtime::{Engine, EngineWeak};

/// Number of ticks without a guest before the thread parks. Waking it costs a system call, which a busy node
/// should not pay on every request.
const IDLE_TICKS_BEFORE_SLEEP: u32 = 200;

/// Counts running guests, and advances the epoch while there are any.
pub(crate) struct Ticker {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

struct Shared {
    engines: Mutex<Vec<EngineWeak>>,
    guests: AtomicUsize,
    asleep: AtomicBool,
    stop: AtomicBool,
}

impl Ticker {
    pub(crate) fn start(engine: &Engine) -> std::io::Result<Self> {
        let shared = Arc::new(Shared {
            engines: Mutex::new(vec![engine.weak()]),
            guests: AtomicUsize::new(0),
            asleep: AtomicBool::new(false),
            stop: AtomicBool::new(false),
        });
        let thread = thread::Builder::new().name("orbweave-epoch".into()).spawn({
            let shared = Arc::clone(&shared);
            move || {
                let mut idle_ticks = 0;
                while !shared.stop.load(SeqCst) {
                    thread::sleep(limit::EPOCH_STEP);
                    shared.tick();
                    idle_ticks = if shared.guests.load(SeqCst) == 0 { idle_ticks + 1 } else { 0 };
                    if idle_ticks >= IDLE_TICKS_BEFORE_SLEEP {
                        shared.park_while_idle();
                        idle_ticks = 0;
                    }
                }
            }
        })?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Registers another engine whose epoch the ticker advances.
    pub(crate) fn add_engine(&self, engine: &Engine) {
        self.shared.engines.lock().unwrap_or_else(PoisonError::into_inner).push(engine.weak());
    }

    /// Records that a guest started. The epoch advances until it exits.
    pub(crate) fn guest_started(&self) {
        self.shared.guests.fetch_add(1, SeqCst);
        if self.shared.asleep.load(SeqCst) {
            self.wake();
        }
    }

    /// Records that a guest exited.
    pub(crate) fn guest_exited(&self) {
        self.shared.guests.fetch_sub(1, SeqCst);
    }

    fn wake(&self) {
        self.shared.asleep.store(false, SeqCst);
        if let Some(thread) = &self.thread {
            thread.thread().unpark();
        }
    }
}

impl Shared {
    fn tick(&self) {
        let engines = self.engines.lock().unwrap_or_else(PoisonError::into_inner);
        for engine in engines.iter().filter_map(EngineWeak::upgrade) {
            engine.increment_epoch();
        }
    }

    /// Parks the thread until a guest starts. No wake-up is lost: `asleep` is set before `guests` is read
    /// again, and a starting guest increments `guests` before it reads `asleep`.
    fn park_while_idle(&self) {
        self.asleep.store(true, SeqCst);
        while self.asleep.load(SeqCst) && self.guests.load(SeqCst) == 0 && !self.stop.load(SeqCst) {
            thread::park();
        }
        self.asleep.store(false, SeqCst);
    }
}

impl Drop for Ticker {
    fn drop(&mut self) {
        self.shared.stop.store(true, SeqCst);
        self.wake();
        if let Some(thread) = self.thread.take() {
            // This cannot be a self-join, because the ticker thread holds no reference to the runtime.
            let _ = thread.join();
        }
    }
}
