//! A linked component that is ready to handle the node's calls.

mod call;
mod completion;
mod direct_call;
mod entry;
pub(crate) mod http;
mod message;
pub(crate) mod program;

use crate::compile::loaded::{Loaded, MachineCode};
use crate::component::exports::{ExportTable, Exports, FunctionId};
use crate::config::InstanceLimits;
use crate::cpu::offload::CallThreadPolicy;
use crate::error::CallError;
use crate::files::{PackedAssets, ReplicaFiles};
use crate::instance::admission::CallQueue;
use crate::instance::memory::ServiceMemory;
use crate::instance::pool::InstancePool;
use crate::instance::shared::{RuntimeResources, ServiceState};
use crate::instance::state::InstanceState;
use crate::providers::Providers;
use crate::providers::data::Data;
use crate::providers::messaging::Messaging;
use crate::stdio::log::{LogChunkSink, LogSink, ServiceLog};
use entry::{HttpHandler, ProgramEntryPoint};
use message::MessageHandler;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::{Notify, Semaphore};
use wasmtime::component::InstancePre;

/// A started component. Clones are handles to the same service.
#[derive(Clone)]
pub struct Service {
    pub(crate) state: Arc<ServiceState>,
    entry_points: Arc<EntryPoints>,
    _pool_guard: Arc<ClosePoolOnDrop>,
    _code: Arc<MachineCode>,
}

/// Drops a service's idle instances together with its last handle. They refer to the service's state, and
/// would keep it alive.
struct ClosePoolOnDrop(Arc<ServiceState>);

impl Drop for ClosePoolOnDrop {
    fn drop(&mut self) {
        self.0.instance_pool.close();
    }
}

/// The standard interfaces that the component exports.
struct EntryPoints {
    http_handler: Option<HttpHandler>,
    program_entry_point: Option<ProgramEntryPoint>,
    message_handler: Option<MessageHandler>,
}

/// The environment and bindings that the host provides to a service's guests.
pub(crate) struct ServiceInputs {
    pub permits_per_instance: u32,
    pub env: Vec<(String, String)>,
    pub log_sink: LogSink,
    pub slot_store: Option<Arc<dyn Data>>,
    pub messaging: Option<Arc<dyn Messaging>>,
    pub providers: Providers,
    pub assets: Option<PackedAssets>,
}

impl Service {
    /// Returns the maximum duration of a call, regardless of the caller's timeout.
    pub fn call_time(&self) -> Duration {
        self.state.limits.call_time
    }

    pub(crate) fn new(
        runtime: Arc<RuntimeResources>,
        loaded: &Loaded,
        pre: InstancePre<InstanceState>,
        table: ExportTable,
        limits: InstanceLimits,
        ServiceInputs {
            permits_per_instance,
            env,
            log_sink: logs,
            slot_store: data,
            messaging,
            providers,
            assets,
        }: ServiceInputs,
    ) -> wasmtime::Result<Self> {
        let (proxy, command) =
            (HttpHandler::from_exports(&pre, &table)?, ProgramEntryPoint::from_exports(&pre, &table)?);
        let message_handler = MessageHandler::from_exports(&pre, &table)?;
        let call_permits = Semaphore::new(usize::try_from(limits.concurrent).unwrap_or(usize::MAX));
        let logs = Arc::new(ServiceLog::new(logs));
        let (outstanding, share) = (AtomicU32::new(0), Arc::default());
        // A component with concurrent tasks needs its store's event loop from the start.
        let imports = pre.component().component_type().imports(pre.engine()).len();
        let imports_nothing = imports == 0 && !loaded.component_summary.needs_concurrency;
        let shared = ServiceState {
            memory: ServiceMemory::new(Arc::clone(&runtime.memory), limits.memory_bytes),
            runtime_resources: runtime,
            permits_per_instance,
            release_name: loaded.release_name.clone(),
            instance_pre: pre,
            instance_pool: InstancePool::new(),
            export_table: table,
            limits,
            env,
            logs,
            slot_store: data,
            compare_and_swap_lock: Arc::default(),
            messaging,
            providers,
            files: ReplicaFiles::new(assets),
            call_permits,
            queue: CallQueue::default(),
            outstanding_call_count: outstanding,
            cpu_usage: share,
            call_thread_policy: CallThreadPolicy::default(),
            has_no_imports: imports_nothing,
            stop_signal: Notify::new(),
        };
        let entry_points =
            Arc::new(EntryPoints { http_handler: proxy, program_entry_point: command, message_handler });
        let state = Arc::new(shared);
        Ok(Self {
            _pool_guard: Arc::new(ClosePoolOnDrop(Arc::clone(&state))),
            state,
            entry_points,
            _code: Arc::clone(&loaded.code),
        })
    }

    /// Unpacks the component's assets, if its guests may read them. If this method is not called, the first
    /// guest that accesses the assets waits for unpacking, and fails if the node lacks disk space.
    pub async fn unpack(&self) -> Result<(), String> {
        let ServiceState { files, providers, .. } = &*self.state;
        let Some(provided) = &providers.files else { return Ok(()) };
        files
            .unpack_assets(&**provided)
            .await
            .map(drop)
            .map_err(|e| format!("cannot unpack the component's files: {e}"))
    }

    /// Returns the name of the component's release.
    pub fn name(&self) -> &str {
        &self.state.release_name
    }

    /// Sends all further guest output to `chunks`, byte for byte, instead of the line sink that the service
    /// was started with. Only the first call has an effect.
    pub fn log_to(&self, chunks: LogChunkSink) {
        self.state.logs.set_chunk_sink(chunks);
    }

    /// Stops accepting calls and aborts those in progress. A waiting guest stops immediately; a running guest
    /// stops at the end of its time slice, one to two milliseconds later. If this method is not called, calls
    /// in progress continue even after all other handles to the service are dropped.
    pub fn end(&self) {
        self.state.call_permits.close();
        self.state.stop_signal.notify_waiters();
        self.state.instance_pool.close();
    }

    /// Returns the number of instances that are waiting to be reused.
    #[doc(hidden)]
    pub fn idle_instances(&self) -> usize {
        self.state.instance_pool.idle_count()
    }

    /// Returns whether every call gets a fresh instance although the workload requests reuse, because the
    /// component does not survive reuse.
    #[doc(hidden)]
    pub fn has_reuse_failed(&self) -> bool {
        self.state.has_reuse_failed()
    }

    /// Returns the component's exports.
    pub fn exports(&self) -> &Exports {
        &self.state.export_table.exports
    }

    /// Returns the number of calls that are running or waiting for a permit.
    pub fn outstanding(&self) -> u32 {
        self.state.outstanding_call_count.load(Relaxed)
    }

    /// Looks up a function by name: `package:ns/iface.func` with or without the interface version,
    /// `iface.func`, or `func`. The name must be unambiguous.
    pub fn resolve(&self, function: &str) -> Result<FunctionId, CallError> {
        self.state.export_table.resolve_function(function)
    }
}
