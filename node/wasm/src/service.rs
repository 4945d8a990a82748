//! One component, linked and ready: what the node hands its calls to.

mod call;
mod completion;
mod direct_call;
mod entry;
pub(crate) mod http;
mod message;
pub(crate) mod program;

use crate::compile::loaded::Loaded;
use crate::component::exports::{Exports, FunctionId, Table};
use crate::config::InstanceLimits;
use crate::cpu::offload::Patience;
use crate::error::CallError;
use crate::files::{Packed, ReplicaFiles};
use crate::instance::shared::{RuntimeResources, Shared};
use crate::instance::state::State;
use crate::providers::Providers;
use crate::providers::data::Data;
use crate::providers::messaging::Messaging;
use crate::stdio::log::{LogChunkSink, LogSink, Logs};
use entry::{Command, Handler};
use message::MessageHandler;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::{Notify, Semaphore};
use wasmtime::component::InstancePre;

/// A started component. Clones are handles of the same service.
#[derive(Clone)]
pub struct Service {
    pub(crate) shared: Arc<Shared>,
    entry_points: Arc<EntryPoints>,
}

/// The standard interfaces that the component exports.
struct EntryPoints {
    proxy: Option<Handler>,
    command: Option<Command>,
    message_handler: Option<MessageHandler>,
}

/// What its host gives a service's guests.
pub(crate) struct Given {
    pub env: Vec<(String, String)>,
    pub logs: LogSink,
    pub data: Option<Arc<dyn Data>>,
    pub messaging: Option<Arc<dyn Messaging>>,
    pub providers: Providers,
    pub assets: Option<Packed>,
}

impl Service {
    /// No call takes longer, whatever its caller allows.
    pub fn call_time(&self) -> Duration {
        self.shared.limits.call_time
    }

    pub(crate) fn new(
        runtime: Arc<RuntimeResources>,
        loaded: &Loaded,
        pre: InstancePre<State>,
        table: Table,
        limits: InstanceLimits,
        Given { env, logs, data, messaging, providers, assets }: Given,
    ) -> wasmtime::Result<Self> {
        let (proxy, command) = (Handler::of(&pre, &table)?, Command::of(&pre, &table)?);
        let message_handler = MessageHandler::of(&pre, &table)?;
        let turns = Semaphore::new(usize::try_from(limits.concurrent).unwrap_or(usize::MAX));
        let logs = Arc::new(Logs::new(logs));
        let (outstanding, share) = (AtomicU32::new(0), Arc::default());
        // One with tasks of its own needs the event loop of its store from the start.
        let imports = pre.component().component_type().imports(pre.engine()).len();
        let imports_nothing = imports == 0 && !loaded.outline.concurrent;
        let shared = Shared {
            runtime,
            name: loaded.name.clone(),
            pre,
            table,
            limits,
            env,
            logs,
            data,
            swaps: Arc::default(),
            messaging,
            providers,
            files: ReplicaFiles::new(assets),
            turns,
            outstanding,
            share,
            patience: Patience::default(),
            imports_nothing,
            ended: Notify::new(),
        };
        let entry_points = Arc::new(EntryPoints { proxy, command, message_handler });
        Ok(Self { shared: Arc::new(shared), entry_points })
    }

    /// Unpacks the files that came with it, if its guests may read them. Otherwise the first guest waits that looks for
    /// them, and fails where the node has no room.
    pub async fn unpack(&self) -> Result<(), String> {
        let Shared { files, providers, .. } = &*self.shared;
        let Some(provided) = &providers.files else { return Ok(()) };
        files.unpacked(&**provided).await.map(drop).map_err(|e| format!("its files cannot be unpacked: {e}"))
    }

    /// The name of its release.
    pub fn name(&self) -> &str {
        &self.shared.name
    }

    /// From now on its guests' log goes here, byte for byte, and no more to the sink for lines that
    /// it was started with. The first such sink stays.
    pub fn log_to(&self, chunks: LogChunkSink) {
        self.shared.logs.write_to(chunks);
    }

    /// Takes no more calls, and ends those under way: a guest that waits at once, one that
    /// computes at the end of its slice, one to two milliseconds later. Without this, calls
    /// under way go on when the last handle but theirs is dropped.
    pub fn end(&self) {
        self.shared.turns.close();
        self.shared.ended.notify_waiters();
    }

    /// What it offers.
    pub fn exports(&self) -> &Exports {
        &self.shared.table.exports
    }

    /// Calls that run or wait for their turn.
    pub fn outstanding(&self) -> u32 {
        self.shared.outstanding.load(Relaxed)
    }

    /// Finds a function: `package:ns/iface.func`, with or without the interface's
    /// version, `iface.func` or `func`, as long as it is the only one of that name.
    pub fn resolve(&self, function: &str) -> Result<FunctionId, CallError> {
        self.shared.table.resolve(function)
    }
}
