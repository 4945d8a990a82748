//! The state that instances share: per service, and per runtime.

use super::admission::CallQueue;
use super::memory::{NodeMemory, ServiceMemory};
use super::pool::{InstancePool, InstancePools};
use super::state::InstanceState;
use crate::component::exports::ExportTable;
use crate::config::InstanceLimits;
use crate::cpu::fair::{CpuUsage, FairThreadPool};
use crate::cpu::offload::CallThreadPolicy;
use crate::cpu::ticker::EpochTicker;
use crate::error::CallError;
use crate::files::ReplicaFiles;
use crate::providers::Providers;
use crate::providers::data::Data;
use crate::providers::messaging::Messaging;
use crate::providers::reuse::ReuseSettings;
use crate::stdio::log::ServiceLog;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, RwLock, Semaphore};
use wasmtime::Engine;
use wasmtime::component::InstancePre;

/// The resources that all services of a runtime share.
pub(crate) struct RuntimeResources {
    pub(crate) instance_permits: Semaphore,
    pub(crate) instance_pools: InstancePools,
    pub(crate) memory: Arc<NodeMemory>,
    pub(crate) socket_permits: Arc<Semaphore>,
    pub(crate) guest_thread_pool: FairThreadPool,
    pub(crate) epoch_ticker: EpochTicker,
}

/// State shared by all calls of one service.
pub(crate) struct ServiceState {
    pub(crate) runtime_resources: Arc<RuntimeResources>,
    /// The number of the runtime's permits that one instance takes.
    pub(crate) permits_per_instance: u32,
    pub(crate) release_name: String,
    pub(crate) instance_pre: InstancePre<InstanceState>,
    pub(crate) instance_pool: InstancePool,
    pub(crate) export_table: ExportTable,
    pub(crate) limits: InstanceLimits,
    pub(crate) env: Vec<(String, String)>,
    pub(crate) logs: Arc<ServiceLog>,
    pub(crate) slot_store: Option<Arc<dyn Data>>,
    /// A lock that is held exclusively during a compare-and-swap on `slot_store`.
    pub(crate) compare_and_swap_lock: Arc<RwLock<()>>,
    pub(crate) messaging: Option<Arc<dyn Messaging>>,
    pub(crate) providers: Providers,
    pub(crate) files: ReplicaFiles,
    pub(crate) call_permits: Semaphore,
    pub(crate) queue: CallQueue,
    pub(crate) memory: Arc<ServiceMemory>,
    pub(crate) outstanding_call_count: AtomicU32,
    pub(crate) cpu_usage: Arc<CpuUsage>,
    pub(crate) call_thread_policy: CallThreadPolicy,
    /// Whether the component has no imports. Its calls then have no side effects, and can be discarded and
    /// repeated.
    pub(crate) has_no_imports: bool,
    /// Notified when calls in progress must stop, after `call_permits` has been closed.
    pub(crate) stop_signal: Notify,
}

impl ServiceState {
    /// Waits until the service is [stopped](crate::Service::end).
    pub(crate) async fn wait_for_stop(&self) {
        let notified = self.stop_signal.notified();
        if !self.call_permits.is_closed() {
            notified.await;
        }
    }

    /// Returns the error for a guest that was dropped before it completed.
    pub(crate) fn aborted_guest_error(&self) -> CallError {
        if self.call_permits.is_closed() { CallError::replica_stopped() } else { CallError::DeadlineExceeded }
    }

    /// Returns the current settings for instance reuse, or `None` if the next call gets a fresh instance.
    pub(crate) fn reuse_settings(&self) -> Option<ReuseSettings> {
        self.providers.reuse.as_ref()?.current().filter(|_| !self.instance_pool.survival.has_fallen_back())
    }

    /// Returns whether the next call starts on the caller's thread, rather than on the fair pool.
    pub(crate) fn should_start_on_caller_thread(&self) -> bool {
        self.call_thread_policy.should_start_on_caller_thread() && !self.has_backlog_of_heavy_calls()
    }

    /// Returns whether the service reuses instances, and has more heavy calls than the node has cores.
    pub(crate) fn has_backlog_of_heavy_calls(&self) -> bool {
        self.call_thread_policy.are_calls_heavy()
            && self.outstanding_call_count.load(Relaxed) as usize
                > self.runtime_resources.guest_thread_pool.thread_count()
            && self.reuse_settings().is_some()
    }

    /// Returns whether the memory for another call is there, and drops idle instances if they occupy it.
    pub(crate) fn make_room_for_call(&self) -> bool {
        while !self.memory.has_free_room() {
            if !self.runtime_resources.instance_pools.evict_oldest() {
                return self.runtime_resources.memory.note_shortage_unless(self.memory.has_reserved_room());
            }
        }
        true
    }

    pub(crate) fn engine(&self) -> &Engine {
        self.instance_pre.engine()
    }

    /// Returns the deadline of a call with the timeout `within`, capped by the service's `call_time`.
    pub(crate) fn call_deadline(&self, within: Duration) -> Instant {
        let now = Instant::now();
        now.checked_add(within.min(self.limits.call_time)).unwrap_or(now)
    }

    /// Writes a guest's failure to the service's log, because the caller may be on another node.
    pub(crate) fn log_failure(&self, error: &CallError) {
        if !error.nothing_ran() {
            self.logs.log_host_message(format!("a call failed: {error}"));
        }
    }
}
