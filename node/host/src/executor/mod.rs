//! The executor: fetches components, checks, compiles and starts them, and holds
//! the services that run here.

pub mod compiling;
mod data;
mod health;
pub mod jobs;
pub mod leases;
mod links;
pub mod messaging;
pub mod reclaim;

pub use compiling::CompileOptions;

use crate::clock::wall_now;
use crate::disk::room_for;
use crate::inbox::ActorHandle;
use crate::ingress::{IngressHandle, Services};
use crate::journal::Journal;
use crate::secrets::{self, SecretsHandle};
use data::SlotData;
use leases::Running;
use messaging::Messages;
use orbweave_api::log::LogEntry;
use orbweave_api::types;
use orbweave_core::io::Start;
use orbweave_core::{ExecutorEvent, Input};
use orbweave_model::uses::Uses;
use orbweave_model::{Hash, InstanceId, NodeId};
use orbweave_net::Net;
use orbweave_providers::NodeProviders;
use orbweave_trust::Release;
use orbweave_wasm::{
    Data, HostBindings, InstanceLimits, Loaded, LogChunkSink, LogStream, Providers, Runtime, Service,
};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::task::AbortHandle;

/// Memory of an instance whose manifest names none.
const MEMORY_DEFAULT_BYTES: u64 = 128 << 20;

/// A fetch is given up after this, and a second more for each so many bytes.
const FETCH_TIME: Duration = Duration::from_secs(60);
const FETCH_BYTES_PER_S_MIN: u64 = 64 * 1024;
/// Calls under way are waited for so long when the node stops.
const FINISH: Duration = Duration::from_secs(10);

/// The parts of the node that replicas use.
#[derive(Clone)]
pub struct ReplicaContext {
    pub actor: ActorHandle,
    pub net: Net,
    pub providers: NodeProviders,
    pub secrets: SecretsHandle,
    pub services: Services,
    /// Carries calls to other workloads.
    pub ingress: IngressHandle,
    pub logs: Arc<Journal>,
    /// The directory of the blob store.
    pub blob_dir: PathBuf,
}

/// Starts and stops what the node decided to run.
pub struct Executor {
    runtime: Arc<Runtime>,
    handle: ReplicaContext,
    starting: BTreeMap<InstanceId, (AbortHandle, Arc<AtomicBool>)>,
    exclusive: Running,
    messages: Messages,
}

/// What an instance is given beside its own.
type Given = (Running, Messages, Providers, Arc<Uses>);

impl Executor {
    /// Nothing runs yet.
    pub fn new(
        runtime: Arc<Runtime>,
        handle: ReplicaContext,
        (exclusive, messages): (Running, Messages),
    ) -> Self {
        Self { runtime, handle, starting: BTreeMap::new(), exclusive, messages }
    }

    /// Brings a component here, unless it is.
    pub fn fetch(&self, hash: Hash, size: u64, providers: Vec<NodeId>) {
        let handle = self.handle.clone();
        tokio::spawn(async move {
            let outcome = bring(&handle, hash, size, &providers).await;
            handle.actor.input(Input::Blob { hash, outcome }).await;
        });
    }

    /// Compiles a component that is here; what comes of it is in the cache.
    pub fn prepare(&self, release: Release) {
        let (runtime, handle) = (Arc::clone(&self.runtime), self.handle.clone());
        tokio::spawn(async move {
            // A failure shows when it is started in earnest, with its reason.
            if let Err(why) = load(&runtime, &handle.net, &release).await {
                tracing::warn!(%why, "a component could not be compiled ahead");
            }
        });
    }

    /// Runs a component that is here, which may use this.
    pub fn start(&mut self, start: Start, uses: Arc<Uses>) {
        self.starting.retain(|_, (task, _)| !task.is_finished());
        let instance = start.instance;
        let (runtime, handle) = (Arc::clone(&self.runtime), self.handle.clone());
        let running = self.exclusive.clone();
        // Now, and not once it is compiled: by then a later record may have granted something else.
        let providers = handle.providers.grant(start.workload.as_str(), &uses);
        let given = (running.clone(), self.messages.clone(), providers, uses);
        let stopped = Arc::new(AtomicBool::new(false));
        let stop = Arc::clone(&stopped);
        let task = tokio::spawn(async move {
            let (workload, path) = (start.workload.clone(), start.health.clone());
            let reason = match run(&runtime, &handle, start, &stopped, &given).await {
                Ok(service) => {
                    report(&handle, instance, ExecutorEvent::Running).await;
                    let Some(path) = path else { return };
                    let reason = health::until_it_fails(&service, &workload, &path).await;
                    handle.services.remove_service(instance);
                    reason
                }
                Err(reason) => reason,
            };
            running.end(instance);
            report(&handle, instance, ExecutorEvent::Failed { reason }).await;
        });
        self.starting.insert(instance, (task.abort_handle(), stop));
    }

    /// Ends an instance. Calls under way finish on their own, but those of exclusive work: another
    /// node may run it from now on.
    pub fn stop(&mut self, instance: InstanceId) {
        if let Some((task, stop)) = self.starting.remove(&instance) {
            stop.store(true, Ordering::SeqCst);
            task.abort();
        }
        self.handle.services.remove_service(instance);
        self.exclusive.end(instance);
    }

    /// Ends all, once calls under way are answered or had their time.
    pub async fn finish(&mut self) {
        self.stop_all();
        let _ = tokio::time::timeout(FINISH, self.runtime.finish()).await;
    }

    fn stop_all(&mut self) {
        // Nobody watches their leases any more.
        for (_, (task, stop)) in std::mem::take(&mut self.starting) {
            stop.store(true, Ordering::SeqCst);
            task.abort();
        }
        self.exclusive.end_all();
        self.handle.services.remove_all_services();
    }
}

async fn bring(handle: &ReplicaContext, hash: Hash, size: u64, providers: &[NodeId]) -> Result<(), String> {
    if let Ok(true) = handle.net.has_blob(hash).await {
        return Ok(());
    }
    room_for(&handle.blob_dir, size)?;
    // What arrived is kept, so a slow fetch goes on from there next time.
    let patience = FETCH_TIME + Duration::from_secs(size / FETCH_BYTES_PER_S_MIN);
    match tokio::time::timeout(patience, handle.net.fetch_blob(hash, size, providers)).await {
        Ok(fetched) => fetched.map_err(|e| e.to_string()),
        Err(_) => Err(format!("it was not here after {} s", patience.as_secs())),
    }
}

async fn report(handle: &ReplicaContext, instance: InstanceId, event: ExecutorEvent) {
    handle.actor.input(Input::Executor { instance, event }).await;
}

/// The bytes are checked against the release, the compiled code against its MAC.
pub async fn load(runtime: &Runtime, net: &Net, release: &Release) -> Result<Loaded, String> {
    let hash = release.statement().blake3;
    let bytes = net.blob(hash).await.map_err(|e| format!("cannot read component {}: {e}", hash.short()))?;
    let bytes = bytes.ok_or_else(|| {
        format!(
            "component {} is missing or damaged on this node's disk; it will be fetched again",
            hash.short()
        )
    })?;
    let release = release.clone();
    let checked = tokio::task::spawn_blocking(move || release.check_component(&bytes[..]))
        .await
        .map_err(|e| e.to_string())?;
    let component = checked.map_err(|e| e.to_string())?;
    runtime.load(&component).await.map_err(|e| compiling::explained(&e))
}

/// Every step checks for itself; the imports are checked against what is granted.
async fn run(
    runtime: &Arc<Runtime>,
    handle: &ReplicaContext,
    start: Start,
    stopped: &AtomicBool,
    (exclusive, messages, providers, uses): &Given,
) -> Result<Service, String> {
    let loaded = load(runtime, &handle.net, &start.release).await?;
    let compiled = ExecutorEvent::Compiled { cached: loaded.from_cache(), took: loaded.compile_time() };
    report(handle, start.instance, compiled).await;

    let limits = InstanceLimits {
        memory_bytes: if start.memory_bytes == 0 { MEMORY_DEFAULT_BYTES } else { start.memory_bytes },
        call_time: if start.call_time.is_zero() { Duration::from_secs(30) } else { start.call_time },
        concurrent: start.concurrency.clamp(1, orbweave_wasm::limit::INSTANCES_MAX),
    };
    // Whoever may run elsewhere at the same time has no data of its own.
    let data = start.exclusive.then(|| {
        let (inbox, workload) = (handle.actor.inbox().clone(), start.workload.clone());
        Arc::new(SlotData { inbox, workload, slot: start.slot }) as Arc<dyn Data>
    });
    let links = links::of(&handle.ingress, &start.links);
    let mut bindings = HostBindings::default();
    (bindings.links, bindings.data) = (&links, data);
    // Which topics it may use, the node says message by message: that changes while it runs.
    bindings.messaging = Some(messages.of(&start.workload));
    bindings.providers = providers.clone();
    let pins = secrets::for_replica(&handle.secrets, uses).await?;
    let service = runtime
        .start_with(&loaded, limits, start.env.clone(), Arc::new(|_| {}), bindings)
        .map_err(|e| e.to_string())?;
    service.unpack().await?;
    // Byte for byte. Nothing of it runs before it is called.
    service.log_to(log_sink(handle, &start, pins));
    if start.exclusive {
        let ends = service.clone();
        if !exclusive.insert(start.instance, move || ends.end()) {
            return Err("its lease was over before it ran".to_owned());
        }
        // As below: whoever stopped it either saw it, or is seen now.
        if stopped.load(Ordering::SeqCst) {
            exclusive.end(start.instance);
            return Err("it was stopped".to_owned());
        }
    }
    if let Some(path) = &start.health {
        health::check(&service, &start.workload, path).await?;
    }
    handle.services.add_service(start.workload, start.slot, start.instance, service.clone());
    // An abort cannot reach between the last await and here: whoever stopped it
    // either saw the service, or is seen now.
    if stopped.load(Ordering::SeqCst) {
        handle.services.remove_service(start.instance);
        exclusive.end(start.instance);
    }
    Ok(service)
}

/// It lives as long as the service, and so keeps the secrets that it hides.
fn log_sink(handle: &ReplicaContext, start: &Start, pins: impl Send + Sync + 'static) -> LogChunkSink {
    let (handle, workload, instance) = (handle.clone(), start.workload.clone(), start.instance);
    Arc::new(move |mut chunk| {
        let _pins = &pins;
        let secrets = handle.providers.readable_secrets(workload.as_str());
        chunk.bytes = handle.secrets.keyring.hide(secrets.iter(), chunk.bytes);
        let line = types::LogLine {
            at_ms: wall_now().0,
            node: handle.actor.id(),
            workload: workload.clone(),
            instance,
            stream: match chunk.stream {
                LogStream::Stdout => types::LogStream::Stdout,
                LogStream::Stderr => types::LogStream::Stderr,
                LogStream::Host => types::LogStream::Host,
            },
            text: chunk.text(),
        };
        handle.logs.push(LogEntry::new(line, &chunk.bytes, chunk.line, chunk.continues));
    })
}
