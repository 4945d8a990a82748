//! Admission control for calls. A call needs one permit from its service and one from the runtime's instance
//! pool.

use super::pool::SlotPermit;
use super::shared::ServiceState;
use crate::error::CallError;
use crate::limit;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;
use tokio::sync::{Semaphore, SemaphorePermit, TryAcquireError};

/// Guard that counts a call as outstanding while it is waiting or running.
pub(crate) struct OutstandingCallGuard {
    service: Arc<ServiceState>,
}

/// A permit to run one instance. Must outlive the instance's store.
pub(crate) struct InstancePermit {
    outstanding_call: OutstandingCallGuard,
    /// Whether the runtime's permit is still held, and has not passed to an idle instance.
    has_slot: bool,
}

impl OutstandingCallGuard {
    /// Registers a call as outstanding, or returns `NoCapacity` if too many calls are already waiting.
    pub(crate) fn new(service: &Arc<ServiceState>) -> Result<Self, CallError> {
        let before = service.outstanding_call_count.fetch_add(1, Relaxed);
        let this = Self { service: Arc::clone(service) };
        let max_outstanding = service.limits.concurrent.saturating_add(limit::WAITING_MAX);
        if before >= max_outstanding { Err(CallError::NoCapacity) } else { Ok(this) }
    }

    /// Waits for an instance permit. Returns `NoCapacity` if the deadline passes first.
    pub(crate) async fn acquire_permit(self, deadline: Instant) -> Result<InstancePermit, CallError> {
        let service = &self.service;
        let service_permit = acquire_before_deadline(&service.call_permits, service, deadline).await?;
        let pool_permit = match service.runtime_resources.instance_permits.try_acquire() {
            Ok(permit) => permit,
            Err(_) => evict_or_wait(service, deadline).await?,
        };
        // Forget the permits only once both are held, so that a caller cancelled while waiting leaks neither.
        service_permit.forget();
        pool_permit.forget();
        service.runtime_resources.epoch_ticker.record_guest_start();
        Ok(InstancePermit { outstanding_call: self, has_slot: true })
    }
}

impl InstancePermit {
    /// Takes the runtime's permit, for an instance that outlives its call. Call this at most once.
    pub(super) fn take_slot(&mut self) -> SlotPermit {
        self.has_slot = false;
        SlotPermit(Arc::clone(&self.outstanding_call.service.runtime_resources))
    }
}

/// Acquires one of the runtime's permits from an idle instance or, if there is none, from a call that ends.
async fn evict_or_wait(service: &ServiceState, deadline: Instant) -> Result<SemaphorePermit<'_>, CallError> {
    let runtime = &service.runtime_resources;
    let _waiting = runtime.instance_pools.register_waiting_call();
    while runtime.instance_pools.evict_oldest() {
        if let Ok(permit) = runtime.instance_permits.try_acquire() {
            return Ok(permit);
        }
    }
    acquire_before_deadline(&runtime.instance_permits, service, deadline).await
}

async fn acquire_before_deadline<'a>(
    semaphore: &'a Semaphore,
    service: &ServiceState,
    deadline: Instant,
) -> Result<SemaphorePermit<'a>, CallError> {
    match semaphore.try_acquire() {
        Ok(permit) => return Ok(permit),
        Err(TryAcquireError::Closed) => return Err(CallError::NoCapacity),
        Err(TryAcquireError::NoPermits) => {}
    }
    let _queued = service.providers.usage.enqueue();
    match tokio::time::timeout_at(deadline.into(), semaphore.acquire()).await {
        Ok(Ok(permit)) => Ok(permit),
        Ok(Err(_)) | Err(_) => Err(CallError::NoCapacity),
    }
}

impl Drop for InstancePermit {
    fn drop(&mut self) {
        let service = &self.outstanding_call.service;
        service.runtime_resources.epoch_ticker.record_guest_exit();
        if self.has_slot {
            service.runtime_resources.instance_permits.add_permits(1);
        }
        service.call_permits.add_permits(1);
    }
}

impl Drop for OutstandingCallGuard {
    fn drop(&mut self) {
        self.service.outstanding_call_count.fetch_sub(1, Relaxed);
    }
}
