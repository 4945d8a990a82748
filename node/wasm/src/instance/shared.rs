//! The state that instances share: per service, and per runtime.

use super::state::State;
use crate::component::exports::ExportTable;
use crate::config::InstanceLimits;
use crate::cpu::fair::{CpuUsage, FairPool};
use crate::cpu::offload::DispatchPolicy;
use crate::cpu::ticker::Ticker;
use crate::error::CallError;
use crate::files::ReplicaFiles;
use crate::providers::Providers;
use crate::providers::data::Data;
use crate::providers::messaging::Messaging;
use crate::stdio::log::Logs;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, RwLock, Semaphore};
use wasmtime::Engine;
use wasmtime::component::InstancePre;

/// The resources that all services of a runtime share.
pub(crate) struct RuntimeResources {
    pub(crate) instance_permits: Semaphore,
    pub(crate) socket_permits: Arc<Semaphore>,
    pub(crate) fair_pool: FairPool,
    pub(crate) ticker: Ticker,
}

/// State shared by all calls of one service.
pub(crate) struct Shared {
    pub(crate) runtime: Arc<RuntimeResources>,
    pub(crate) name: String,
    pub(crate) pre: InstancePre<State>,
    pub(crate) export_table: ExportTable,
    pub(crate) limits: InstanceLimits,
    pub(crate) env: Vec<(String, String)>,
    pub(crate) logs: Arc<Logs>,
    pub(crate) data: Option<Arc<dyn Data>>,
    /// Locked exclusively during a compare-and-swap on `data`.
    pub(crate) swap_lock: Arc<RwLock<()>>,
    pub(crate) messaging: Option<Arc<dyn Messaging>>,
    pub(crate) providers: Providers,
    pub(crate) files: ReplicaFiles,
    pub(crate) call_permits: Semaphore,
    pub(crate) outstanding: AtomicU32,
    pub(crate) share: Arc<CpuUsage>,
    pub(crate) dispatch_policy: DispatchPolicy,
    /// Whether the component has no imports. Its calls then have no side effects, and can be discarded and
    /// repeated.
    pub(crate) imports_nothing: bool,
    /// Notified when calls in progress must stop, after `call_permits` has been closed.
    pub(crate) stop_signal: Notify,
}

impl Shared {
    /// Waits until the service is [ended](crate::Service::end).
    pub(crate) async fn wait_for_stop(&self) {
        let notified = self.stop_signal.notified();
        if !self.call_permits.is_closed() {
            notified.await;
        }
    }

    /// Returns the error for a guest that was dropped before it completed.
    pub(crate) fn abort_error(&self) -> CallError {
        if self.call_permits.is_closed() { CallError::replica_stopped() } else { CallError::DeadlineExceeded }
    }

    pub(crate) fn engine(&self) -> &Engine {
        self.pre.engine()
    }

    /// Returns the deadline of a call with the timeout `within`, capped by the service's `call_time`.
    pub(crate) fn deadline(&self, within: Duration) -> Instant {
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
