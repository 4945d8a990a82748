//! Low-priority thread pool for long-running guests, with fair sharing among services.
//!
//! A guest moves here after using up its first time slice, and some calls [start here](super::offload).
//! Among the services with a runnable guest, the one that has used the least time runs next, one slice at a
//! time. A service with a hundred busy calls therefore gets one share, not a hundred. A service that was idle
//! restarts at the lowest usage among the others, so it cannot accumulate credit.
//!
//! A service's own calls take turns. If it reuses instances, a call that has started goes first for a while:
//! otherwise every queued call would start, and would need an instance of its own.
//!
//! Rejected alternatives: yielding on tokio's own threads gives a looping guest the same priority as a short
//! call, and running all calls on a pool costs two thread switches per call.

mod results;

use super::recent::RecentDurations;
use crate::limit;
use results::{Delivery, HeldResults};
use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll, Wake, Waker};
use std::thread;
use std::time::{Duration, Instant};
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
    /// The length of `ready_tasks`, for readers that do not hold the run queue.
    ready_count: AtomicUsize,
    prefers_started_calls: AtomicBool,
    call_costs: Mutex<RecentDurations>,
}

/// A service's competition for the pool's threads.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CpuBacklog {
    /// Number of the service's calls that are waiting for a thread.
    pub(crate) ready_calls: u32,
    pub(crate) threads: u32,
    /// Number of services that have such calls.
    pub(crate) busy_services: u32,
    /// The time for which a typical call of the service occupies a thread.
    pub(crate) call_cost: Duration,
}

impl CpuUsage {
    /// Returns whether any of the service's calls is waiting for a thread.
    pub(crate) fn has_backlog(&self) -> bool {
        self.ready_count.load(SeqCst) > 0
    }

    /// Sets whether short calls that have started run before the service's other calls.
    pub(crate) fn set_prefers_started_calls(&self, prefers: bool) {
        self.prefers_started_calls.store(prefers, SeqCst);
    }
}

struct PoolState {
    queue: Mutex<RunQueue>,
    queue_changed: Condvar,
    thread_count: usize,
    busy_service_count: AtomicUsize,
}

#[derive(Default)]
struct RunQueue {
    turns: BTreeMap<(u64, u64), Arc<CpuUsage>>,
    last_enqueue_sequence: u64,
    cpu_usage_floor_ns: u64,
    /// Number of idle threads. Notifying is a system call even if no thread waits.
    waiting_thread_count: usize,
    is_stopping: bool,
}

impl RunQueue {
    /// Returns the number of a service's tasks that are ready to run, or 0 if the next turn goes to another
    /// service or to a long call.
    fn backlog_if_next(&self, service: &Weak<CpuUsage>) -> usize {
        let next = self.turns.values().next().filter(|next| Arc::as_ptr(next) == service.as_ptr());
        let Some(tasks) = next.map(|service| lock(&service.ready_tasks)) else { return 0 };
        let is_short = |task: &Arc<GuestTask>| task.used_ns.load(SeqCst) < STARTED_CALL_PRECEDENCE_NS;
        if tasks.front().is_some_and(is_short) { tasks.len() } else { 0 }
    }
}

const TASK_IDLE: u8 = 0;
const TASK_QUEUED: u8 = 1;
const TASK_RUNNING: u8 = 2;
const TASK_WOKEN_WHILE_RUNNING: u8 = 3;

type GuestFuture = Pin<Box<dyn Future<Output = Delivery> + Send>>;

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
    /// Never polled, so that sending the result wakes no thread.
    result_receiver: oneshot::Receiver<T>,
    delivered: oneshot::Receiver<()>,
    task: Arc<GuestTask>,
    has_finished: bool,
}

impl FairThreadPool {
    pub(crate) fn start(threads: usize) -> std::io::Result<Self> {
        let shared = Arc::new(PoolState {
            queue: Mutex::default(),
            queue_changed: Condvar::new(),
            thread_count: threads,
            busy_service_count: AtomicUsize::new(0),
        });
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

    pub(crate) fn thread_count(&self) -> usize {
        self.pool_state.thread_count
    }

    pub(crate) fn backlog(&self, usage: &CpuUsage) -> CpuBacklog {
        CpuBacklog {
            ready_calls: usage.ready_count.load(SeqCst) as u32,
            threads: self.thread_count() as u32,
            busy_services: self.pool_state.busy_service_count.load(SeqCst) as u32,
            call_cost: lock(&usage.call_costs).typical(),
        }
    }

    /// Continues running a guest on the pool. Must be called within a tokio runtime, which keeps driving the
    /// guest's timers and streams.
    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        usage: &Arc<CpuUsage>,
        guest: Pin<Box<dyn Future<Output = T> + Send>>,
    ) -> GuestTaskHandle<T> {
        let ((sender, result), (delivery, delivered)) = (oneshot::channel(), oneshot::channel());
        let task = Arc::new(GuestTask {
            future: Mutex::new(Some(Box::pin(async move {
                let _ = sender.send(guest.await);
                delivery
            }))),
            state: AtomicU8::new(TASK_IDLE),
            is_cancelled: AtomicBool::new(false),
            used_ns: AtomicU64::new(0),
            service_cpu_usage: Arc::clone(usage),
            tokio_runtime: tokio::runtime::Handle::current(),
            pool: Arc::clone(&self.pool_state),
        });
        GuestTask::schedule(&task);
        GuestTaskHandle { result_receiver: result, delivered, task, has_finished: false }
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

/// Decides when a worker yields, so that a thread that woke up meanwhile can run. With lazy preemption that thread
/// would otherwise wait for the next scheduler tick, which would interrupt a guest in the middle of its slice.
#[derive(Default)]
struct YieldTimer {
    running_time: Duration,
}

impl YieldTimer {
    /// On a busy machine a yield costs milliseconds. So short turns count as one slice: those of a guest that
    /// often waits for a stream, and the calls of a batch whose results are held.
    fn is_due(&mut self, turn: Duration, has_finished: bool, holds_results: bool) -> bool {
        self.running_time += turn;
        let slice = match (holds_results, has_finished) {
            (true, _) => 2 * limit::EPOCH_STEP,
            (false, false) => limit::EPOCH_STEP / 2,
            (false, true) => Duration::ZERO,
        };
        let is_due = self.running_time >= slice;
        if is_due {
            self.running_time = Duration::ZERO;
        }
        is_due
    }
}

impl PoolState {
    fn run_worker(&self) {
        let (mut results, mut last_service) = (HeldResults::default(), Weak::new());
        let mut yields = YieldTimer::default();
        loop {
            let task = {
                let mut queue = self.deliver_due_results(&mut results, &last_service);
                loop {
                    if queue.is_stopping {
                        return;
                    }
                    if let Some(((used, _), service)) = queue.turns.pop_first() {
                        let Some(task) = lock(&service.ready_tasks).pop_front() else { continue };
                        if service.ready_count.fetch_sub(1, SeqCst) == 1 {
                            self.busy_service_count.fetch_sub(1, SeqCst);
                        }
                        queue.cpu_usage_floor_ns = queue.cpu_usage_floor_ns.max(used);
                        break task;
                    }
                    queue.waiting_thread_count += 1;
                    queue = self.queue_changed.wait(queue).unwrap_or_else(PoisonError::into_inner);
                    queue.waiting_thread_count -= 1;
                }
            };
            last_service = Arc::downgrade(&task.service_cpu_usage);
            let started = Instant::now();
            let delivery = GuestTask::run_time_slice(&task);
            let has_finished = delivery.is_some();
            if let Some(delivery) = delivery {
                results.push(Instant::now(), delivery);
                drop(self.deliver_due_results(&mut results, &last_service));
            }
            if yields.is_due(started.elapsed(), has_finished, !results.is_empty()) {
                thread::yield_now();
            }
        }
    }

    /// Delivers a service's results if they are due, and returns the locked queue. If results remain, that
    /// service has the next turn.
    fn deliver_due_results(
        &self,
        results: &mut HeldResults,
        service: &Weak<CpuUsage>,
    ) -> MutexGuard<'_, RunQueue> {
        let queue = lock(&self.queue);
        if !results.are_due(Instant::now(), queue.backlog_if_next(service) / self.thread_count) {
            return queue;
        }
        drop(queue);
        results.deliver();
        lock(&self.queue)
    }
}

impl GuestTask {
    fn schedule(task: &Arc<GuestTask>) {
        let before = task.state.fetch_update(SeqCst, SeqCst, |state| match state {
            TASK_IDLE => Some(TASK_QUEUED),
            TASK_RUNNING => Some(TASK_WOKEN_WHILE_RUNNING),
            _ => None,
        });
        if before == Ok(TASK_IDLE) && Self::enqueue(task) {
            task.pool.queue_changed.notify_one();
        }
    }

    /// Returns whether a thread is waiting for a task.
    fn enqueue(task: &Arc<GuestTask>) -> bool {
        let mut queue = lock(&task.pool.queue);
        if queue.is_stopping {
            return false;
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
        if service.ready_count.fetch_add(1, SeqCst) == 0 {
            task.pool.busy_service_count.fetch_add(1, SeqCst);
        }
        if service.prefers_started_calls.load(SeqCst)
            && (1..STARTED_CALL_PRECEDENCE_NS).contains(&task.used_ns.load(SeqCst))
        {
            lock(&service.ready_tasks).push_front(Arc::clone(task));
        } else {
            lock(&service.ready_tasks).push_back(Arc::clone(task));
        }
        queue.waiting_thread_count > 0
    }

    /// Returns the result of the guest if it has finished.
    fn run_time_slice(task: &Arc<GuestTask>) -> Option<Delivery> {
        task.state.store(TASK_RUNNING, SeqCst);
        let started = Instant::now();
        let polled = {
            let mut work = lock(&task.future);
            let polled = work.as_mut().map(|work| {
                let _tokio = task.tokio_runtime.enter();
                let waker = Waker::from(Arc::clone(task));
                work.as_mut().poll(&mut Context::from_waker(&waker))
            });
            if matches!(polled, Some(Poll::Ready(_))) {
                *work = None;
            }
            polled
        };
        let used = u64::try_from(started.elapsed().as_nanos()).unwrap_or(u64::MAX);
        task.service_cpu_usage.used_ns.fetch_add(used, SeqCst);
        task.used_ns.fetch_add(used, SeqCst);
        if let Poll::Ready(delivery) = polled? {
            return Some(delivery);
        }
        if task.is_cancelled.load(SeqCst) {
            task.drop_future_unless_running();
        } else if task.state.compare_exchange(TASK_RUNNING, TASK_IDLE, SeqCst, SeqCst).is_err() {
            task.state.store(TASK_QUEUED, SeqCst);
            // This thread takes the next turn. Waking another would move the guest to a core with cold caches.
            Self::enqueue(task);
        }
        None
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
        let delivered = Pin::new(&mut self.delivered).poll(cx);
        match self.result_receiver.try_recv() {
            Ok(result) => {
                self.has_finished = true;
                Poll::Ready(Some(result))
            }
            Err(_) => delivered.map(|_| None),
        }
    }
}

impl<T> Drop for GuestTaskHandle<T> {
    fn drop(&mut self) {
        // An aborted call would have cost more. If all calls time out, the estimate thus grows until some finish.
        let used = Duration::from_nanos(self.task.used_ns.load(SeqCst));
        lock(&self.task.service_cpu_usage.call_costs).record(if self.has_finished { used } else { 2 * used });
        self.task.is_cancelled.store(true, SeqCst);
        self.task.drop_future_unless_running();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests;
