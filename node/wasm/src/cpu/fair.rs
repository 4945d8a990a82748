//! Low-priority thread pool for long-running guests, with fair sharing among services.
//!
//! A guest moves here after using up its first time slice, and subsequent calls to its service start here.
//! Among the services with a runnable guest, the one that has used the least time runs next, one slice at a
//! time. A service with a hundred busy calls therefore gets one share, not a hundred. A service that was idle
//! restarts at the lowest usage among the others, so it cannot accumulate credit.
//!
//! A service's own calls take turns. If it reuses instances, a call that has started goes first for a while:
//! otherwise every queued call would start, and would need an instance of its own.
//!
//! Rejected alternatives: yielding on tokio's own threads gives a looping guest the same priority as a short
//! call, and running all calls on a pool costs two thread switches per call.

use std::collections::{BTreeMap, VecDeque};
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
const WORKER_NICENESS: i32 = 10;
/// The running time up to which a started call precedes the other calls of a service that reuses instances. It
/// covers the first call of an interpreter's instance.
const STARTED_CALL_PRECEDENCE_NS: u64 = 25_000_000;

/// A low-priority thread pool that shares CPU time equally among services. Dropping the pool stops its
/// threads and drops their guests.
pub(crate) struct FairThreadPool {
    pool_state: Arc<PoolState>,
}

/// The time that one service has used on the guest thread pool, and its guests that are ready to run.
#[derive(Default)]
pub(crate) struct CpuUsage {
    used_ns: AtomicU64,
    /// One task for each of the service's turns in the run queue. Locked only while the run queue is.
    ready_tasks: Mutex<VecDeque<Arc<GuestTask>>>,
    prefers_started_calls: AtomicBool,
}

impl CpuUsage {
    /// Sets whether short calls that have started run before the service's other calls.
    pub(crate) fn set_prefers_started_calls(&self, prefers: bool) {
        self.prefers_started_calls.store(prefers, SeqCst);
    }
}

struct PoolState {
    queue: Mutex<RunQueue>,
    queue_changed: Condvar,
}

#[derive(Default)]
struct RunQueue {
    turns: BTreeMap<(u64, u64), Arc<CpuUsage>>,
    last_enqueue_sequence: u64,
    cpu_usage_floor_ns: u64,
    is_stopping: bool,
}

const TASK_IDLE: u8 = 0;
const TASK_QUEUED: u8 = 1;
const TASK_RUNNING: u8 = 2;
const TASK_WOKEN_WHILE_RUNNING: u8 = 3;

type GuestFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

struct GuestTask {
    future: Mutex<Option<GuestFuture>>,
    state: AtomicU8,
    is_cancelled: AtomicBool,
    used_ns: AtomicU64,
    service_cpu_usage: Arc<CpuUsage>,
    tokio_runtime: tokio::runtime::Handle,
    pool: Arc<PoolState>,
}

/// A handle to a guest that runs on the pool. Dropping it cancels the guest.
pub(crate) struct GuestTaskHandle<T> {
    result_receiver: oneshot::Receiver<T>,
    task: Arc<GuestTask>,
}

impl FairThreadPool {
    pub(crate) fn start(threads: usize) -> std::io::Result<Self> {
        let shared = Arc::new(PoolState { queue: Mutex::default(), queue_changed: Condvar::new() });
        let pool = Self { pool_state: Arc::clone(&shared) };
        for n in 0..threads {
            let shared = Arc::clone(&shared);
            thread::Builder::new().name(format!("orbweave-guest-{n}")).spawn(move || {
                orbweave_platform::lower_thread_priority(WORKER_NICENESS);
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
    ) -> GuestTaskHandle<T> {
        let (sender, result) = oneshot::channel();
        let task = Arc::new(GuestTask {
            future: Mutex::new(Some(Box::pin(async move {
                let _ = sender.send(guest.await);
            }))),
            state: AtomicU8::new(TASK_IDLE),
            is_cancelled: AtomicBool::new(false),
            used_ns: AtomicU64::new(0),
            service_cpu_usage: Arc::clone(usage),
            tokio_runtime: tokio::runtime::Handle::current(),
            pool: Arc::clone(&self.pool_state),
        });
        GuestTask::schedule(&task);
        GuestTaskHandle { result_receiver: result, task }
    }
}

impl Drop for FairThreadPool {
    fn drop(&mut self) {
        let queued: Vec<_> = {
            let mut queue = lock(&self.pool_state.queue);
            queue.is_stopping = true;
            let services = std::mem::take(&mut queue.turns).into_values();
            services.filter_map(|service| lock(&service.ready_tasks).pop_front()).collect()
        };
        self.pool_state.queue_changed.notify_all();
        drop(queued);
    }
}

impl PoolState {
    fn run_worker(&self) {
        loop {
            let task = {
                let mut queue = lock(&self.queue);
                loop {
                    if queue.is_stopping {
                        return;
                    }
                    if let Some(((used, _), service)) = queue.turns.pop_first() {
                        let Some(task) = lock(&service.ready_tasks).pop_front() else { continue };
                        queue.cpu_usage_floor_ns = queue.cpu_usage_floor_ns.max(used);
                        break task;
                    }
                    queue = self.queue_changed.wait(queue).unwrap_or_else(PoisonError::into_inner);
                }
            };
            GuestTask::run_time_slice(&task);
            // Yield so that a thread that woke up meanwhile can run. With lazy preemption it would otherwise
            // wait for the next scheduler tick, which would interrupt a guest in the middle of its slice.
            thread::yield_now();
        }
    }
}

impl GuestTask {
    fn schedule(task: &Arc<GuestTask>) {
        let before = task.state.fetch_update(SeqCst, SeqCst, |state| match state {
            TASK_IDLE => Some(TASK_QUEUED),
            TASK_RUNNING => Some(TASK_WOKEN_WHILE_RUNNING),
            _ => None,
        });
        if before == Ok(TASK_IDLE) {
            Self::enqueue(task);
        }
    }

    fn enqueue(task: &Arc<GuestTask>) {
        let mut queue = lock(&task.pool.queue);
        if queue.is_stopping {
            return;
        }
        let used = task
            .service_cpu_usage
            .used_ns
            .fetch_max(queue.cpu_usage_floor_ns, SeqCst)
            .max(queue.cpu_usage_floor_ns);
        queue.last_enqueue_sequence += 1;
        let arrival = queue.last_enqueue_sequence;
        let service = &task.service_cpu_usage;
        queue.turns.insert((used, arrival), Arc::clone(service));
        if service.prefers_started_calls.load(SeqCst)
            && (1..STARTED_CALL_PRECEDENCE_NS).contains(&task.used_ns.load(SeqCst))
        {
            lock(&service.ready_tasks).push_front(Arc::clone(task));
        } else {
            lock(&service.ready_tasks).push_back(Arc::clone(task));
        }
        drop(queue);
        task.pool.queue_changed.notify_one();
    }

    fn run_time_slice(task: &Arc<GuestTask>) {
        task.state.store(TASK_RUNNING, SeqCst);
        let started = Instant::now();
        let finished = {
            let mut work = lock(&task.future);
            let polled = work.as_mut().map(|work| {
                let _tokio = task.tokio_runtime.enter();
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
        task.service_cpu_usage.used_ns.fetch_add(used, SeqCst);
        task.used_ns.fetch_add(used, SeqCst);
        if finished {
            return;
        }
        if task.is_cancelled.load(SeqCst) {
            task.drop_future_unless_running();
            return;
        }
        if task.state.compare_exchange(TASK_RUNNING, TASK_IDLE, SeqCst, SeqCst).is_err() {
            task.state.store(TASK_QUEUED, SeqCst);
            Self::enqueue(task);
        }
    }

    /// Drops the guest's future unless it is currently running. A running future is dropped later:
    /// `run_time_slice` holds the lock, and checks `is_cancelled` after the time slice.
    fn drop_future_unless_running(&self) {
        if let Ok(mut work) = self.future.try_lock() {
            let _tokio = self.tokio_runtime.enter();
            drop(work.take());
        }
    }
}

impl Wake for GuestTask {
    fn wake(self: Arc<Self>) {
        GuestTask::schedule(&self);
    }
}

impl<T> Future for GuestTaskHandle<T> {
    /// The guest's result, or `None` if the pool was dropped before the guest finished.
    type Output = Option<T>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T>> {
        Pin::new(&mut self.result_receiver).poll(cx).map(Result::ok)
    }
}

impl<T> Drop for GuestTaskHandle<T> {
    fn drop(&mut self) {
        self.task.is_cancelled.store(true, SeqCst);
        self.task.drop_future_unless_running();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests;
