//! Admission control for calls. A call needs one permit from its service and one from the runtime's instance
//! pool.

use super::memory::CallMemory;
use super::pool::SlotPermit;
use super::shared::ServiceState;
use super::shedding::{Load, LoadShedder};
use super::state::InstanceState;
use crate::error::CallError;
use crate::limit;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::{Semaphore, SemaphorePermit, TryAcquireError};

/// Interval at which the first call that waits for the CPU or for memory checks the load again.
const LOAD_CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// The queue of a service's requests and calls.
#[derive(Default)]
pub(crate) struct CallQueue {
    shedder: Mutex<LoadShedder>,
    waiting_count: AtomicU32,
    running_count: AtomicU32,
    /// Held by the first of the calls that wait for the CPU or for memory.
    turn: tokio::sync::Mutex<()>,
}

impl CallQueue {
    pub(crate) fn shedder(&self) -> MutexGuard<'_, LoadShedder> {
        self.shedder.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Guard that counts a call as outstanding while it is waiting or running.
pub(crate) struct OutstandingCallGuard {
    service: Arc<ServiceState>,
}

/// A permit to run one instance. Must outlive the instance's store.
pub(crate) struct InstancePermit {
    outstanding_call: OutstandingCallGuard,
    /// When the service's permit was acquired. A health check has none.
    held_since: Option<Instant>,
    /// Whether the runtime's permit is still held, and has not passed to an idle instance.
    has_slot: bool,
    memory: Arc<CallMemory>,
}

impl OutstandingCallGuard {
    /// Registers a call as outstanding, or returns `NoCapacity` if too many calls are already waiting.
    pub(crate) fn new(service: &Arc<ServiceState>) -> Result<Self, CallError> {
        let before = service.outstanding_call_count.fetch_add(1, Relaxed);
        let this = Self { service: Arc::clone(service) };
        let max_outstanding = service.limits.concurrent.saturating_add(limit::WAITING_MAX);
        if before >= max_outstanding { Err(CallError::NoCapacity) } else { Ok(this) }
    }

    /// Waits for an instance permit for a program, whose memory placement has reserved. Returns `NoCapacity` if
    /// the deadline passes first.
    pub(crate) async fn acquire_permit(self, deadline: Instant) -> Result<InstancePermit, CallError> {
        self.acquire_permit_when(|_| true, deadline).await.inspect(|permit| permit.memory.settle())
    }

    /// Like [`Self::acquire_permit`], but also waits for memory.
    pub(crate) async fn acquire_message_permit(self, deadline: Instant) -> Result<InstancePermit, CallError> {
        self.acquire_permit_when(ServiceState::make_room_for_call, deadline).await
    }

    async fn acquire_permit_when(
        self,
        may_start: fn(&ServiceState) -> bool,
        deadline: Instant,
    ) -> Result<InstancePermit, CallError> {
        let service = &self.service;
        let service_permit = acquire_before_deadline((&service.call_permits, 1), service, deadline).await?;
        while !may_start(service) {
            if Instant::now() >= deadline || service.call_permits.is_closed() {
                return Err(CallError::NoCapacity);
            }
            tokio::time::sleep(LOAD_CHECK_INTERVAL).await;
        }
        acquire_slot(service, || deadline).await?;
        service_permit.forget();
        Ok(self.into_permit(Some(Instant::now())))
    }

    fn into_permit(self, held_since: Option<Instant>) -> InstancePermit {
        self.service.runtime_resources.epoch_ticker.record_guest_start();
        self.service.queue.running_count.fetch_add(1, Relaxed);
        let memory = self.service.memory.start_call();
        InstancePermit { outstanding_call: self, held_since, has_slot: true, memory }
    }
}

/// Admits a health check beside the service's other calls, regardless of its `concurrency`.
pub(crate) async fn admit_health_check(
    service: &Arc<ServiceState>,
    deadline: Instant,
) -> Result<InstancePermit, CallError> {
    if service.call_permits.is_closed() {
        return Err(CallError::NoCapacity);
    }
    service.outstanding_call_count.fetch_add(1, Relaxed);
    let outstanding_call = OutstandingCallGuard { service: Arc::clone(service) };
    acquire_slot(service, || deadline).await?;
    Ok(outstanding_call.into_permit(None))
}

/// A request or function call, from its arrival until its response. The service's [`LoadShedder`] learns from it
/// when it is dropped.
pub(crate) struct PendingCall<'a> {
    service: &'a Arc<ServiceState>,
    arrived_at: Instant,
    timeout: Duration,
    has_queued: bool,
    started_at: Option<Instant>,
    memory: Option<Arc<CallMemory>>,
    /// `None` if the caller has left.
    has_succeeded: Option<bool>,
}

impl<'a> PendingCall<'a> {
    pub(crate) fn new(service: &'a Arc<ServiceState>, deadline: Instant) -> Self {
        let arrived_at = Instant::now();
        let timeout = deadline.saturating_duration_since(arrived_at);
        Self {
            service,
            arrived_at,
            timeout,
            has_queued: false,
            started_at: None,
            memory: None,
            has_succeeded: None,
        }
    }

    /// Waits for an instance permit. Returns `NoCapacity` as soon as the call could no longer finish in time.
    pub(crate) async fn admit(&mut self) -> Result<InstancePermit, CallError> {
        let admitted = self.acquire_permits().await;
        self.memory = admitted.as_ref().ok().map(|permit| Arc::clone(&permit.memory));
        self.has_succeeded = admitted.is_err().then_some(false);
        admitted
    }

    /// Records that the caller gets a response or an error.
    pub(crate) fn finish<T>(mut self, result: Result<T, CallError>) -> Result<T, CallError> {
        self.has_succeeded = Some(result.is_ok());
        result
    }

    async fn acquire_permits(&mut self) -> Result<InstancePermit, CallError> {
        let service = self.service;
        let outstanding_call = OutstandingCallGuard::new(service)?;
        let (service_permit, held_since) = match service.call_permits.try_acquire() {
            Ok(permit) if self.has_resources() => (permit, self.arrived_at),
            // Boxed, so that calls that start immediately do not pay for copying this future.
            permit => Box::pin(self.wait_in_queue(permit.ok())).await?,
        };
        let has_waited_for_slot = acquire_slot(service, || self.latest_start()).await?;
        // Forget the permit only once both are held, so that a caller cancelled while waiting leaks neither.
        service_permit.forget();
        self.started_at =
            Some(if self.has_queued || has_waited_for_slot { Instant::now() } else { held_since });
        Ok(outstanding_call.into_permit(Some(held_since)))
    }

    /// Waits for the service's permit, and then for the CPU and memory. Returns the permit, and when it was acquired.
    async fn wait_in_queue(
        &mut self,
        permit: Option<SemaphorePermit<'a>>,
    ) -> Result<(SemaphorePermit<'a>, Instant), CallError> {
        let (service, load) = (self.service, self.load());
        if service.queue.shedder().is_queue_too_long(self.arrived_at, self.timeout, &load) {
            return Err(CallError::NoCapacity);
        }
        self.has_queued = true;
        let _waiting = (WaitingCall::new(&service.queue), service.providers.usage.enqueue());
        let waiting = async {
            let permit = match permit {
                Some(permit) => permit,
                None => service.call_permits.acquire().await.ok()?,
            };
            let held_since = Instant::now();
            let _turn = service.queue.turn.lock().await;
            while !self.has_resources() {
                tokio::time::sleep(LOAD_CHECK_INTERVAL).await;
            }
            Some((permit, held_since))
        };
        let admitted = tokio::time::timeout_at(self.latest_start().into(), waiting).await.ok().flatten();
        // The estimates may have changed meanwhile.
        let may_start = Instant::now() <= self.latest_start() && !service.call_permits.is_closed();
        admitted.filter(|_| may_start).ok_or(CallError::NoCapacity)
    }

    fn latest_start(&self) -> Instant {
        self.arrived_at + self.service.queue.shedder().queue_time_max(Instant::now(), self.timeout)
    }

    fn has_resources(&self) -> bool {
        !self.is_cpu_saturated() && self.service.make_room_for_call()
    }

    fn is_cpu_saturated(&self) -> bool {
        self.service.cpu_usage.has_backlog() && {
            let load = self.load();
            self.service.queue.shedder().is_cpu_saturated(Instant::now(), self.timeout, &load)
        }
    }

    fn load(&self) -> Load {
        let service = self.service;
        Load {
            waiting_calls: service.queue.waiting_count.load(Relaxed),
            running_calls: service.queue.running_count.load(Relaxed),
            concurrency: service.limits.concurrent,
            call_time: service.limits.call_time,
            cpu: service.runtime_resources.guest_thread_pool.backlog(&service.cpu_usage),
        }
    }
}

impl Drop for PendingCall<'_> {
    fn drop(&mut self) {
        self.memory.iter().for_each(|memory| memory.settle());
        let (now, mut shedder) = (Instant::now(), self.service.queue.shedder());
        if let Some(started_at) = self.started_at {
            shedder.record_response_time(now - started_at);
        }
        match self.has_succeeded {
            Some(true) => shedder.record_response(now, self.has_queued),
            Some(false) if self.started_at.is_none() => shedder.record_refusal(now),
            None if self.has_queued => shedder.record_abandoned_call(now, now - self.arrived_at),
            _ => {}
        }
    }
}

/// Guard that counts a call as waiting.
struct WaitingCall<'a>(&'a CallQueue);

impl<'a> WaitingCall<'a> {
    fn new(queue: &'a CallQueue) -> Self {
        queue.waiting_count.fetch_add(1, Relaxed);
        Self(queue)
    }
}

impl Drop for WaitingCall<'_> {
    fn drop(&mut self) {
        self.0.waiting_count.fetch_sub(1, Relaxed);
    }
}

impl InstancePermit {
    /// Counts an instance's memory for this call. A health check must run even if the node's memory is used up.
    pub(crate) fn attach(&self, instance: &mut InstanceState) {
        instance.set_call_memory(Arc::clone(&self.memory), self.held_since.is_none());
    }

    /// Takes the runtime's permit, for an instance that outlives its call. Call this at most once.
    pub(super) fn take_slot(&mut self, memory_bytes: u64) -> SlotPermit {
        self.has_slot = false;
        SlotPermit::new(&self.outstanding_call.service, memory_bytes)
    }
}

/// Takes one of the runtime's permits, which the caller must pass to an [`InstancePermit`] without waiting again.
/// Returns whether none was free.
async fn acquire_slot(service: &ServiceState, deadline: impl FnOnce() -> Instant) -> Result<bool, CallError> {
    let (permit, has_waited) =
        match service.runtime_resources.instance_permits.try_acquire_many(service.permits_per_instance) {
            Ok(permit) => (permit, false),
            Err(_) => (evict_or_wait(service, deadline()).await?, true),
        };
    permit.forget();
    Ok(has_waited)
}

/// Acquires one of the runtime's permits from an idle instance or, if there is none, from a call that ends.
async fn evict_or_wait(service: &ServiceState, deadline: Instant) -> Result<SemaphorePermit<'_>, CallError> {
    let runtime = &service.runtime_resources;
    let _waiting = runtime.instance_pools.register_waiting_call();
    while runtime.instance_pools.evict_oldest() {
        if let Ok(permit) = runtime.instance_permits.try_acquire_many(service.permits_per_instance) {
            return Ok(permit);
        }
    }
    acquire_before_deadline((&runtime.instance_permits, service.permits_per_instance), service, deadline)
        .await
}

async fn acquire_before_deadline<'a>(
    (semaphore, count): (&'a Semaphore, u32),
    service: &ServiceState,
    deadline: Instant,
) -> Result<SemaphorePermit<'a>, CallError> {
    match semaphore.try_acquire_many(count) {
        Ok(permit) => return Ok(permit),
        Err(TryAcquireError::Closed) => return Err(CallError::NoCapacity),
        Err(TryAcquireError::NoPermits) => {}
    }
    let _queued = service.providers.usage.enqueue();
    match tokio::time::timeout_at(deadline.into(), semaphore.acquire_many(count)).await {
        Ok(Ok(permit)) => Ok(permit),
        Ok(Err(_)) | Err(_) => Err(CallError::NoCapacity),
    }
}

impl Drop for InstancePermit {
    fn drop(&mut self) {
        let service = &self.outstanding_call.service;
        service.runtime_resources.epoch_ticker.record_guest_exit();
        service.queue.running_count.fetch_sub(1, Relaxed);
        self.memory.settle();
        if self.has_slot {
            service.runtime_resources.instance_permits.add_permits(service.permits_per_instance as usize);
        }
        if let Some(held_since) = self.held_since {
            service.queue.shedder().record_hold_time(held_since.elapsed());
            service.call_permits.add_permits(1);
        }
    }
}

impl Drop for OutstandingCallGuard {
    fn drop(&mut self) {
        self.service.outstanding_call_count.fetch_sub(1, Relaxed);
    }
}
