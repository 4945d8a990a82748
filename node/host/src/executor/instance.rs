//! Starts one instance of a replica.

use super::data::SlotStoreHandle;
use super::leases::ExclusiveInstances;
use super::messaging::Messages;
use super::{ReplicaContext, health, links, load_component, logs, migrations, report_event};
use crate::policy::StartCheck;
use crate::secrets;
use futures::FutureExt;
use orbweave_core::ExecutorEvent;
use orbweave_core::io::Start;
use orbweave_ingress::Restart;
use orbweave_model::uses::Uses;
use orbweave_telemetry::GuestExporter;
use orbweave_wasm::{Data, HostBindings, InstanceLimits, Loaded, LogChunkSink, Providers, Runtime, Service};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Semaphore;

/// Limits the components that starting instances hold in memory, as when a node restarts thousands.
static LOAD_PERMITS: Semaphore = Semaphore::const_new(256);

/// Memory limit of an instance whose manifest specifies none.
const INSTANCE_MEMORY_DEFAULT_BYTES: u64 = 128 << 20;

/// Everything from which an instance's service is created.
pub(super) struct InstancePlan {
    pub runtime: Arc<Runtime>,
    pub context: Arc<ReplicaContext>,
    pub messaging: Messages,
    pub providers: Providers,
    pub uses: Arc<Uses>,
    pub start: Start,
    pub is_program: bool,
}

impl InstancePlan {
    /// Loads the component and starts an instance of it. The component is verified against its release, and its
    /// imports are checked against the workload's grants.
    pub async fn start(
        self: Arc<Self>,
        check: StartCheck,
        stopped: &AtomicBool,
        exclusive: &ExclusiveInstances,
    ) -> Result<Service, String> {
        let Self { context, start, .. } = &*self;
        let permit = LOAD_PERMITS.acquire().await;
        let loaded = load_component(&self.runtime, &context.net, &start.release).await?;
        drop(permit);
        context.policies.check_start(check, &context.net, &start.release).await?;
        let compiled = ExecutorEvent::Compiled { cached: loaded.from_cache(), took: loaded.compile_time() };
        report_event(context, start.instance, compiled).await;

        let pins = secrets::acquire_replica_secrets(&context.secrets, &self.uses).await?;
        let log_sink = logs::create_log_sink(context, start, pins);
        let service = self.create_service(&loaded, Arc::clone(&log_sink)).await?;
        Box::pin(migrations::apply(&self)).await?;
        if start.exclusive {
            let to_end = service.clone();
            if !exclusive.insert(start.instance, move || to_end.end()) {
                return Err(
                    "the replica did not start, because its lease (its time-limited permission to run) had \
                     already expired"
                        .to_owned(),
                );
            }
            // As below: a concurrent stop either saw the inserted instance, or its flag is visible here.
            if stopped.load(Ordering::SeqCst) {
                exclusive.stop(start.instance);
                return Err("the replica was stopped while it was starting".to_owned());
            }
        }
        if let Some(path) = &start.health {
            health::check(&service, &start.workload, path).await?;
        }
        let is_always_loaded = self.is_program || start.exclusive || start.health.is_some();
        let restart = (!is_always_loaded).then(|| Arc::clone(&self).into_restart(log_sink));
        let workload = start.workload.clone();
        context.local_replicas.register_replica(
            workload,
            start.slot,
            start.instance,
            service.clone(),
            restart,
        );
        // An abort cannot take effect between the last await and this point. A concurrent stop either saw the
        // service, or its flag is visible here.
        if stopped.load(Ordering::SeqCst) {
            context.local_replicas.unregister_replica(start.instance);
            exclusive.stop(start.instance);
        }
        Ok(service)
    }

    fn into_restart(self: Arc<Self>, log_sink: LogChunkSink) -> Restart {
        Box::new(move || Arc::clone(&self).restart(Arc::clone(&log_sink)).boxed())
    }

    async fn restart(self: Arc<Self>, log_sink: LogChunkSink) -> Option<Service> {
        let reason = match load_component(&self.runtime, &self.context.net, &self.start.release).await {
            Ok(loaded) => match self.create_service(&loaded, log_sink).await {
                Ok(service) => return Some(service),
                Err(reason) => reason,
            },
            Err(reason) => reason,
        };
        self.context.local_replicas.unregister_replica(self.start.instance);
        report_event(&self.context, self.start.instance, ExecutorEvent::Failed { reason }).await;
        None
    }

    async fn create_service(&self, loaded: &Loaded, log_sink: LogChunkSink) -> Result<Service, String> {
        let Self { context, start, uses, .. } = self;
        let limits = InstanceLimits {
            memory_bytes: if start.memory_bytes == 0 {
                INSTANCE_MEMORY_DEFAULT_BYTES
            } else {
                start.memory_bytes
            },
            call_time: if start.call_time.is_zero() { Duration::from_secs(30) } else { start.call_time },
            concurrent: start.concurrency.clamp(1, orbweave_wasm::limit::INSTANCES_MAX),
        };
        // Only exclusive work has slot data, because other replicas may also be running on another node.
        let data = start.exclusive.then(|| {
            let (inbox, workload) = (context.actor.inbox().clone(), start.workload.clone());
            Arc::new(SlotStoreHandle { inbox, workload, slot: start.slot }) as Arc<dyn Data>
        });
        let mut links = links::create_links(&context.ingress, &start.workload, &start.links);
        links.extend(context.providers.plugin_links(start.workload.as_str(), uses));
        let telemetry = context.local_replicas.telemetry().workload(start.workload.as_str());
        for link in &mut links {
            link.answer = telemetry.observe(&link.import, Arc::clone(&link.answer));
        }
        let mut bindings = HostBindings::default();
        (bindings.links, bindings.data) = (&links, data);
        // The node authorizes topics for each message, because the permissions can change while the instance runs.
        bindings.messaging = Some(self.messaging.for_instance(start));
        bindings.providers = self.providers.clone();
        bindings.stubs_unknown_imports = uses.stubs_unknown_imports == Some(true);
        telemetry.observe_bindings(&mut bindings);
        let write_line = logs::create_line_writer(context, start);
        bindings.providers.otel = Some(Arc::new(GuestExporter::new(telemetry, self.is_program, write_line)));
        let service = self
            .runtime
            .start_with(loaded, limits, start.env.clone(), Arc::new(|_| {}), bindings)
            .map_err(|e| e.to_string())?;
        service.unpack().await?;
        // Capture output byte for byte. No guest code runs before the first call.
        service.log_to(log_sink);
        Ok(service)
    }
}
