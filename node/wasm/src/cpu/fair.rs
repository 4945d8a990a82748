//! Low-priority thread pool for long-running guests, with fair sharing among services.
//!
//! A guest moves here after using up its first time slice, and subsequent calls to its service start here.
//! Among the services with a runnable guest, the one that has used the least time runs next, one slice at a
//! time. A service with a hundred busy calls therefore gets one share, not a hundred. A service that was idle
//! restarts at the lowest usage among the others, so it cannot accumulate credit.
//!
//! Rejected alternatives: yielding on tokio's own threads gives a looping guest the same priority as a short
//! call, and running all calls on a pool costs two thread switches per call.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::thread;
use std::time::Instant;
use tokio::sync::oneshot;

/// Niceness of the pool's threads. Gives them about a tenth of the scheduling weight of a thread at niceness
/// 0.
const NICE: i32 = 10;

/// The fair thread pool. Dropping it stops its threads and drops their guests.
pub(crate) struct FairPool {
    shared: Arc<Shared>,
}

/// The time that one service has used on the pool, in nanoseconds.
#[derive(Default)]
pub(crate) struct CpuUsage {
    used_ns: AtomicU64,
}

struct Shared {
    queue: Mutex<Queue>,
    changed: Condvar,
}

#[derive(Default)]
struct Queue {
    ready: BTreeMap<(u64, u64), Arc<Task>>,
    enqueue_count: u64,
    min_used_ns: u64,
    stop: bool,
}

const IDLE: u8 = 0;
const QUEUED: u8 = 1;
const RUNNING: u8 = 2;
const WOKEN: u8 = 3;

type Work = Pin<Box<dyn Future<Output = ()> + Send>>;

struct Task {
    work: Mutex<Option<Work>>,
    state: AtomicU8,
    cancelled: AtomicBool,
    usage: Arc<CpuUsage>,
    tokio: tokio::runtime::Handle,
    pool: Arc<Shared>,
}

/// A handle to a guest that runs on the pool. Dropping it cancels the guest.
pub(crate) struct GuestHandle<T> {
    result: oneshot::Receiver<T>,
    task: Arc<Task>,
}

impl FairPool {
    pub(crate) fn start(threads: usize) -> std::io::Result<Self> {
        let shared = Arc::new(Shared { queue: Mutex::default(), changed: Condvar::new() });
        let pool = Self { shared: Arc::clone(&shared) };
        for n in 0..threads {
            let shared = Arc::clone(&shared);
            thread::Builder::new().name(format!("orbweave-guest-{n}")).spawn(move || {
                // On Linux, this affects only the calling thread. If it is not permitted, keep the current
                // priority.
                let _ = rustix::process::nice(NICE);
                shared.run_worker();
            })?;
        }
        Ok(pool)
    }

    /// Continues running a guest on the pool. Must be called within a tokio runtime, which keeps driving the
    /// guest's timers and streams.
    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        usage: &Arc<CpuUsage>,
        guest: Pin<Box<dyn Future<Output = T> + Send>>,
    ) -> GuestHandle<T> {
        let (sender, result) = oneshot::channel();
        let task = Arc::new(Task {
            work: Mutex::new(Some(Box::pin(async move {
                let _ = sender.send(guest.await);
            }))),
            state: AtomicU8::new(IDLE),
            cancelled: AtomicBool::new(false),
            usage: Arc::clone(usage),
            tokio: tokio::runtime::Handle::current(),
            pool: Arc::clone(&self.shared),
        });
        Task::schedule(&task);
        GuestHandle { result, task }
    }
}

impl Drop for FairPool {
    fn drop(&mut self) {
        let queued = {
            let mut queue = lock(&self.shared.queue);
            queue.stop = true;
            std::mem::take(&mut queue.ready)
        };
        self.shared.changed.notify_all();
        drop(queued);
    }
}

impl Shared {
    fn run_worker(&self) {
        loop {
            let task = {
                let mut queue = lock(&self.queue);
                loop {
                    if queue.stop {
                        return;
                    }
                    if let Some(((used, _), task)) = queue.ready.pop_first() {
                        queue.min_used_ns = queue.min_used_ns.max(used);
                        break task;
                    }
                    queue = self.changed.wait(queue).unwrap_or_else(PoisonError::into_inner);
                }
            };
            Task::run_slice(&task);
            // Yield so that a thread that woke up meanwhile can run. With lazy preemption it would otherwise
            // wait for the next scheduler tick, which would interrupt a guest in the middle of its slice.
            thread::yield_now();
        }
    }
}

impl Task {
    fn schedule(task: &Arc<Task>) {
        let before = task.state.fetch_update(SeqCst, SeqCst, |state| match state {
            IDLE => Some(QUEUED),
            RUNNING => Some(WOKEN),
            _ => None,
        });
        if before == Ok(IDLE) {
            Self::enqueue(task);
        }
    }

    fn enqueue(task: &Arc<Task>) {
        let mut queue = lock(&task.pool.queue);
        if queue.stop {
            return;
        }
        let used = task.usage.used_ns.fetch_max(queue.min_used_ns, SeqCst).max(queue.min_used_ns);
        queue.enqueue_count += 1;
        let arrival = queue.enqueue_count;
        queue.ready.insert((used, arrival), Arc::clone(task));
        drop(queue);
        task.pool.changed.notify_one();
    }

    fn run_slice(task: &Arc<Task>) {
        task.state.store(RUNNING, SeqCst);
        let started = Instant::now();
        let finished = {
            let mut work = lock(&task.work);
            let polled = work.as_mut().map(|work| {
                let _tokio = task.tokio.enter();
                let waker = Waker::from(Arc::clone(task));
                work.as_mut().poll(&mut Context::from_waker(&waker))
            });
            let finished = !matches!(polled, Some(Poll::Pending));
            if finished {
                *work = None;
            }
            finished
        };
        let used = u64::try_from(started.elapsed().as_nanos()).unwrap_or(u64::MAX);
        task.usage.used_ns.fetch_add(used, SeqCst);
        if finished {
            return;
        }
        if task.cancelled.load(SeqCst) {
            task.discard();
            return;
        }
        if task.state.compare_exchange(RUNNING, IDLE, SeqCst, SeqCst).is_err() {
            task.state.store(QUEUED, SeqCst);
            Self::enqueue(task);
        }
    }

    /// Drops the guest unless it is currently running. In that case `run_slice` holds the lock, and checks
    /// `cancelled` after the slice.
    fn discard(&self) {
        if let Ok(mut work) = self.work.try_lock() {
            let _tokio = self.tokio.enter();
            drop(work.take());
        }
    }
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        Task::schedule(&self);
    }
}

impl<T> Future for GuestHandle<T> {
    /// `None` if the pool was dropped before the guest finished.
    type Output = Option<T>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T>> {
        Pin::new(&mut self.result).poll(cx).map(Result::ok)
    }
}

impl<T> Drop for GuestHandle<T> {
    fn drop(&mut self) {
        self.task.cancelled.store(true, SeqCst);
        self.task.discard();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests;
