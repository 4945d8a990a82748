//! The executor: fetches, verifies, compiles and starts components, and holds the services that run on this
//! node.

mod bridge;
pub mod compiling;
mod data;
mod fetching;
mod health;
mod instance;
pub mod jobs;
pub mod leases;
mod links;
mod logs;
pub mod messaging;
mod migrations;
mod program;
pub mod reclaim;
mod static_files;

pub use compiling::CompileOptions;

use crate::inbox::ActorHandle;
use crate::ingress::{IngressHandle, LocalReplicaRegistry};
use crate::journal::GuestLogBuffer;
use crate::policy::{Policies, StartCheck};
use crate::secrets::SecretsHandle;
use fetching::fetch_component;
use instance::InstancePlan;
use leases::ExclusiveInstances;
use messaging::Messages;
use orbweave_core::ExecutorEvent;
use orbweave_core::interface::Input;
use orbweave_core::io::Start;
use orbweave_input::manifest::program::take_arguments;
use orbweave_model::uses::Uses;
use orbweave_model::{Hash, InstanceId, NodeId, WorkloadName};
use orbweave_net::Net;
use orbweave_providers::NodeProviders;
use orbweave_trust::{Component, Release};
use orbweave_wasm::{Loaded, Runtime};
use program::ProgramSlots;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::task::AbortHandle;

/// Maximum time to wait for calls in progress when the node stops.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// Handles to the subsystems of the node that running replicas use.
#[derive(Clone)]
pub struct ReplicaContext {
    pub actor: ActorHandle,
    pub net: Net,
    pub policies: Policies,
    pub providers: NodeProviders,
    pub secrets: SecretsHandle,
    pub local_replicas: LocalReplicaRegistry,
    /// The ingress, through which replicas call other workloads.
    pub ingress: IngressHandle,
    pub logs: Arc<GuestLogBuffer>,
    pub databases: orbweave_data::Databases,
    pub uplink: Arc<crate::peers::uplink::Uplink>,
    /// The directory of the blob store.
    pub blob_dir: PathBuf,
}

/// The executor of replicas, which starts and stops their instances as the node's core directs.
pub struct Executor {
    runtime: Arc<Runtime>,
    context: Arc<ReplicaContext>,
    instance_tasks: BTreeMap<InstanceId, (AbortHandle, Arc<AtomicBool>)>,
    exclusive_instances: ExclusiveInstances,
    guest_messaging: Messages,
    program_slots: ProgramSlots,
}

impl Executor {
    /// Creates an executor with no running instances.
    pub fn new(
        runtime: Arc<Runtime>,
        handle: ReplicaContext,
        (exclusive, messages): (ExclusiveInstances, Messages),
    ) -> Self {
        Self {
            runtime,
            context: Arc::new(handle),
            instance_tasks: BTreeMap::new(),
            exclusive_instances: exclusive,
            guest_messaging: messages,
            program_slots: ProgramSlots::default(),
        }
    }

    /// Fetches a component unless it is already stored locally.
    pub fn fetch_component_in_background(&self, hash: Hash, size: u64, providers: Vec<NodeId>) {
        let handle = self.context.clone();
        tokio::spawn(async move {
            let context = &*handle;
            let download = |providers: Vec<NodeId>| async move {
                fetch_component(context, hash, size, &providers).await
            };
            let outcome =
                handle.uplink.within_budget((&handle.net, &handle.actor), hash, providers, download).await;
            handle.actor.send_input(Input::Blob { hash, outcome }).await;
        });
    }

    /// Compiles a locally stored component in advance, and caches the result.
    pub fn precompile_component(&self, release: Release) {
        let (runtime, handle) = (Arc::clone(&self.runtime), self.context.clone());
        tokio::spawn(async move {
            // A failure is reported with its reason when the component is actually started.
            if let Err(why) = load_component(&runtime, &handle.net, &release).await {
                tracing::warn!(%why, "cannot precompile a component");
            }
        });
    }

    /// Starts an instance of a locally stored component, with access to the resources in `uses`.
    pub fn start(&mut self, mut start: Start, uses: Arc<Uses>, check: StartCheck) {
        self.instance_tasks.retain(|_, (task, _)| !task.is_finished());
        let instance = start.instance;
        let slot = (&start.workload, start.slot);
        let program = take_arguments(&mut start.env).map(|arguments| {
            arguments.map(|arguments| self.program_slots.create_instance(slot, instance, arguments))
        });
        let (handle, running) = (Arc::clone(&self.context), self.exclusive_instances.clone());
        let (workload, path) = (start.workload.clone(), start.health.clone());
        let plan = Arc::new(InstancePlan {
            runtime: Arc::clone(&self.runtime),
            context: Arc::clone(&handle),
            messaging: self.guest_messaging.clone(),
            // Grant before compiling, because a later record may have changed the grants by the time compilation
            // ends.
            providers: handle.providers.grant(workload.as_str(), &uses),
            is_program: matches!(program, Ok(Some(_))),
            uses,
            start,
        });
        let stopped = Arc::new(AtomicBool::new(false));
        let stop = Arc::clone(&stopped);
        let task = tokio::spawn(async move {
            let report_running = || report_event(&handle, instance, ExecutorEvent::Running);
            if let Some(component) = Box::pin(static_files::find_component(&plan)).await {
                return match Box::pin(static_files::start(&plan, component, check, &stopped)).await {
                    Ok(()) => report_running().await,
                    Err(reason) => report_event(&handle, instance, ExecutorEvent::Failed { reason }).await,
                };
            }
            if plan.uses.mqtt.is_some() {
                let reason = Box::pin(bridge::run(&plan, check, &stopped, &running)).await;
                running.stop(instance);
                return report_event(&handle, instance, ExecutorEvent::Failed { reason }).await;
            }
            let reason = match (Box::pin(plan.start(check, &stopped, &running)).await, program) {
                (Ok(service), Ok(Some(program))) => {
                    program.run(&service, &handle.providers, report_running()).await
                }
                (Ok(service), Ok(None)) => {
                    report_running().await;
                    let Some(path) = path else { return };
                    health::monitor_until_failure(&service, &workload, &path).await
                }
                (Err(reason), _) | (_, Err(reason)) => reason,
            };
            handle.local_replicas.unregister_replica(instance);
            running.stop(instance);
            report_event(&handle, instance, ExecutorEvent::Failed { reason }).await;
        });
        self.instance_tasks.insert(instance, (task.abort_handle(), stop));
    }

    /// Stops an instance. A program stops immediately. Calls in progress run to completion, except those of
    /// exclusive work, which are aborted because another node may start running that work immediately.
    /// Returns the workload, if the instance was serving.
    pub fn stop(&mut self, instance: InstanceId) -> Option<WorkloadName> {
        if let Some((task, stop)) = self.instance_tasks.remove(&instance) {
            stop.store(true, Ordering::SeqCst);
            task.abort();
        }
        let workload = self.context.local_replicas.unregister_replica(instance);
        self.exclusive_instances.stop(instance);
        workload
    }

    /// Stops all instances, and waits until calls in progress complete or time out.
    pub async fn shut_down(&mut self) {
        self.stop_all();
        let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, self.runtime.finish()).await;
    }

    fn stop_all(&mut self) {
        // The instances' leases are not monitored after this point.
        for (_, (task, stop)) in std::mem::take(&mut self.instance_tasks) {
            stop.store(true, Ordering::SeqCst);
            task.abort();
        }
        self.exclusive_instances.stop_all();
        self.context.local_replicas.unregister_all_replicas();
    }
}

async fn report_event(handle: &ReplicaContext, instance: InstanceId, event: ExecutorEvent) {
    handle.actor.send_input(Input::Executor { instance, event }).await;
}

/// Loads a component from the blob store and compiles it. Verifies the component's bytes against the release,
/// and any cached compiled code against its MAC.
pub async fn load_component(runtime: &Runtime, net: &Net, release: &Release) -> Result<Loaded, String> {
    let component = read_component(net, release).await?;
    runtime.load(&component).await.map_err(|e| compiling::format_load_error(&e))
}

async fn read_component(net: &Net, release: &Release) -> Result<Component, String> {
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
    checked.map_err(|e| e.to_string())
}
