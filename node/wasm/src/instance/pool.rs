//! The idle instances that a service keeps for reuse.
//!
//! An idle instance occupies a slot of wasmtime's pool, and so holds one of the runtime's instance permits. A
//! call that finds no permit evicts idle instances of any service, and no instance becomes idle while a call
//! waits for a permit.

use super::lease::GuestInstance;
use super::shared::{RuntimeResources, ServiceState};
use super::survival::ReuseSurvival;
use crate::providers::reuse::ReuseSettings;
use std::collections::VecDeque;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, MutexGuard, Once, PoisonError, Weak};
use std::time::{Duration, Instant};

/// Maximum interval between checks for idle instances that have expired or have outdated settings.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The idle instances of one service. Instances are always dropped outside the lock, because that takes
/// system calls.
pub(crate) struct InstancePool {
    state: Mutex<PoolState>,
    registration: Once,
    pub(super) survival: ReuseSurvival,
}

#[derive(Default)]
struct PoolState {
    /// Ordered by the time at which they became idle. Calls take the newest, so that a surplus expires even
    /// under constant load.
    idle: VecDeque<IdleInstance>,
    has_expiry_task: bool,
    is_closed: bool,
}

/// An instance between two calls.
pub(super) struct IdleInstance {
    pub guest: GuestInstance,
    pub settings: ReuseSettings,
    pub since: Instant,
    /// Declared after `guest`, so that it is dropped later.
    pub _slot: SlotPermit,
}

/// What an idle instance occupies: one of the runtime's instance permits, and memory. Must outlive its store.
pub(super) struct SlotPermit {
    runtime: Arc<RuntimeResources>,
    permit_count: u32,
    memory_bytes: u64,
}

impl SlotPermit {
    pub(super) fn new(service: &ServiceState, memory_bytes: u64) -> Self {
        let runtime = Arc::clone(&service.runtime_resources);
        runtime.memory.add_idle(memory_bytes);
        Self { runtime, permit_count: service.permits_per_instance, memory_bytes }
    }
}

impl Drop for SlotPermit {
    fn drop(&mut self) {
        self.runtime.memory.remove_idle(self.memory_bytes);
        self.runtime.instance_permits.add_permits(self.permit_count as usize);
    }
}

/// Drops idle instances while guests exceed the node's memory. Does so in a task, because the caller is a guest.
pub(super) fn evict_if_memory_is_exceeded(runtime: &Arc<RuntimeResources>) {
    if runtime.memory.is_exceeded()
        && let Ok(tasks) = tokio::runtime::Handle::try_current()
    {
        let runtime = Arc::clone(runtime);
        tasks.spawn(
            async move { while runtime.memory.is_exceeded() && runtime.instance_pools.evict_oldest() {} },
        );
    }
}

impl InstancePool {
    pub(crate) fn new() -> Self {
        Self { state: Mutex::default(), registration: Once::new(), survival: ReuseSurvival::default() }
    }

    /// Takes the most recently used instance that was created with `settings`.
    pub(super) fn take(&self, settings: &ReuseSettings) -> Option<GuestInstance> {
        loop {
            let idle = self.lock().idle.pop_back()?;
            if idle.settings == *settings {
                return Some(idle.guest);
            }
        }
    }

    /// Keeps an instance for a later call, or drops it if the pool is closed or another call needs its slot.
    /// If the pool is full, its oldest instance is dropped. Must be called within a tokio runtime.
    pub(super) fn put(&self, service: &Arc<ServiceState>, instance: IdleInstance) {
        let pools = &service.runtime_resources.instance_pools;
        self.registration.call_once(|| pools.register(service));
        let mut state = self.lock();
        // Read under the lock: either this sees the waiting call, or that call's search sees the instance.
        if state.is_closed || pools.waiting_call_count.load(SeqCst) > 0 {
            drop(state);
            return;
        }
        let is_full = state.idle.len() >= instance.settings.limits.instances_max as usize;
        state.idle.push_back(instance);
        let surplus = if is_full { state.idle.pop_front() } else { None };
        let needs_expiry_task = !std::mem::replace(&mut state.has_expiry_task, true);
        drop(state);
        drop(surplus);
        if needs_expiry_task {
            tokio::spawn(release_expired_instances(Arc::downgrade(service)));
        }
    }

    /// Drops the idle instances, and keeps no further ones.
    pub(crate) fn close(&self) {
        self.lock().is_closed = true;
        self.clear();
    }

    pub(crate) fn idle_count(&self) -> usize {
        self.lock().idle.len()
    }

    fn clear(&self) {
        let idle = std::mem::take(&mut self.lock().idle);
        drop(idle);
    }

    /// Drops the instances that have been idle for too long, or whose settings are not `current`. Returns the
    /// time until the next check, or `None` if no instance is left.
    fn release_expired(&self, current: Option<ReuseSettings>) -> Option<Duration> {
        let now = Instant::now();
        let time_left = |idle: &IdleInstance| {
            let idle_time = now.saturating_duration_since(idle.since);
            Duration::from_millis(idle.settings.limits.idle_ms).saturating_sub(idle_time)
        };
        let mut state = self.lock();
        let (kept, expired): (VecDeque<_>, VecDeque<_>) = std::mem::take(&mut state.idle)
            .into_iter()
            .partition(|idle| Some(idle.settings) == current && !time_left(idle).is_zero());
        let next_check = kept.front().map(|oldest| time_left(oldest).min(EXPIRY_CHECK_INTERVAL));
        (state.idle, state.has_expiry_task) = (kept, next_check.is_some());
        drop(state);
        drop(expired);
        next_check
    }

    fn lock(&self) -> MutexGuard<'_, PoolState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Releases a service's expired instances until it has no idle instance left.
async fn release_expired_instances(service: Weak<ServiceState>) {
    let check = |service: Arc<ServiceState>| service.instance_pool.release_expired(service.reuse_settings());
    while let Some(delay) = service.upgrade().and_then(check) {
        tokio::time::sleep(delay).await;
    }
}

/// The pools of all services of a runtime that have kept an instance.
#[derive(Default)]
pub(crate) struct InstancePools {
    services: Mutex<Vec<Weak<ServiceState>>>,
    waiting_call_count: AtomicUsize,
}

/// A guard that prevents instances from becoming idle while a call waits for an instance permit.
pub(super) struct WaitingCallGuard<'a>(&'a InstancePools);

impl InstancePools {
    /// Drops the idle instances of all services.
    pub(crate) fn evict_all(&self) {
        self.services().iter().for_each(|service| service.instance_pool.clear());
    }

    /// Drops the instance that has been idle for the longest time. Returns `false` if there is none.
    pub(super) fn evict_oldest(&self) -> bool {
        let services = self.services();
        let pools = services.iter().map(|service| &service.instance_pool);
        let oldest = pools.filter_map(|pool| Some((pool.lock().idle.front()?.since, pool)));
        let Some((_, pool)) = oldest.min_by_key(|(since, _)| *since) else { return false };
        let evicted = pool.lock().idle.pop_front();
        drop(evicted);
        true
    }

    pub(super) fn register_waiting_call(&self) -> WaitingCallGuard<'_> {
        self.waiting_call_count.fetch_add(1, SeqCst);
        WaitingCallGuard(self)
    }

    fn register(&self, service: &Arc<ServiceState>) {
        let mut services = self.services.lock().unwrap_or_else(PoisonError::into_inner);
        services.retain(|service| service.strong_count() > 0);
        services.push(Arc::downgrade(service));
    }

    fn services(&self) -> Vec<Arc<ServiceState>> {
        let services = self.services.lock().unwrap_or_else(PoisonError::into_inner);
        services.iter().filter_map(Weak::upgrade).collect()
    }
}

impl Drop for WaitingCallGuard<'_> {
    fn drop(&mut self) {
        self.0.waiting_call_count.fetch_sub(1, SeqCst);
    }
}
