//! The state that instances share: per service, and per runtime.

use super::state::State;
use crate::component::exports::Table;
use crate::config::InstanceLimits;
use crate::cpu::fair::{FairPool, Share};
use crate::cpu::offload::Patience;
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
    pub(crate) instances: Semaphore,
    pub(crate) sockets: Arc<Semaphore>,
    pub(crate) fair: FairPool,
    pub(crate) ticker: Ticker,
}

/// What all calls of one service share.
pub(crate) struct Shared {
    pub(crate) runtime: Arc<RuntimeResources>,
    pub(crate) name: String,
    pub(crate) pre: InstancePre<State>,
    pub(crate) table: Table,
    pub(crate) limits: InstanceLimits,
    pub(crate) env: Vec<(String, String)>,
    pub(crate) logs: Arc<Logs>,
    pub(crate) data: Option<Arc<dyn Data>>,
    /// Held alone while a value of `data` is compared and swapped.
    pub(crate) swaps: Arc<RwLock<()>>,
    pub(crate) messaging: Option<Arc<dyn Messaging>>,
    pub(crate) providers: Providers,
    pub(crate) files: ReplicaFiles,
    pub(crate) turns: Semaphore,
    pub(crate) outstanding: AtomicU32,
    pub(crate) share: Arc<Share>,
    pub(crate) patience: Patience,
    /// Then a call has no effect, and may be thrown away and made again.
    pub(crate) imports_nothing: bool,
    /// Told when calls under way shall end, after `turns` was closed.
    pub(crate) ended: Notify,
}

impl Shared {
    /// Waits until the service is [ended](crate::Service::end).
    pub(crate) async fn end(&self) {
        let told = self.ended.notified();
        if !self.turns.is_closed() {
            told.await;
        }
    }

    /// Why a guest was dropped before its answer.
    pub(crate) fn why_dropped(&self) -> CallError {
        if self.turns.is_closed() { CallError::replica_ended() } else { CallError::DeadlineExceeded }
    }

    pub(crate) fn engine(&self) -> &Engine {
        self.pre.engine()
    }

    /// When a call that may take `within` must be over.
    pub(crate) fn deadline(&self, within: Duration) -> Instant {
        let now = Instant::now();
        now.checked_add(within.min(self.limits.call_time)).unwrap_or(now)
    }

    /// Tells the service's log why a guest ended badly: its caller may be far away.
    pub(crate) fn note(&self, error: &CallError) {
        if !error.nothing_ran() {
            self.logs.host(format!("a call ended: {error}"));
        }
    }
}
