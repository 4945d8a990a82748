//! The services that run on this node.

use arc_swap::ArcSwap;
use orbweave_core::ServingReport;
use orbweave_ingress::{LocalReplica, Traffic};
use orbweave_model::{InstanceId, WorkloadName};
use orbweave_telemetry::{ReplicaTelemetry, Telemetry};
use orbweave_wasm::Service;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The registry of replicas that run on this node, keyed by workload and slot. Clones share the registry.
#[derive(Clone)]
pub struct LocalReplicaRegistry(Arc<RegistryState>);

type ReplicasBySlot = BTreeMap<(WorkloadName, u32), (InstanceId, Arc<LocalReplica>)>;

struct RegistryState {
    replicas_by_slot: ArcSwap<ReplicasBySlot>,
    round_robin_counter: AtomicU64,
    traffic: Arc<Traffic>,
}

impl LocalReplicaRegistry {
    /// Creates an empty registry, which reports each new replica to `traffic`.
    pub fn new(traffic: Arc<Traffic>) -> Self {
        Self(Arc::new(RegistryState {
            replicas_by_slot: ArcSwap::default(),
            round_robin_counter: AtomicU64::new(0),
            traffic,
        }))
    }

    /// Returns this node's request statistics and load balancer.
    pub fn traffic(&self) -> &Arc<Traffic> {
        &self.0.traffic
    }

    pub fn telemetry(&self) -> &Arc<Telemetry> {
        self.0.traffic.telemetry()
    }

    /// Returns the outcomes of each replica that has handled requests since the previous call.
    pub fn take_serving_reports(&self) -> Vec<ServingReport> {
        let report = |(instance, replica): &(InstanceId, Arc<LocalReplica>)| {
            let (successes, failures, error) = replica.telemetry.take_outcomes();
            (successes > 0 || failures > 0).then_some(ServingReport {
                instance: *instance,
                successes,
                failures,
                error,
            })
        };
        self.0.replicas_by_slot.load().values().filter_map(report).collect()
    }

    /// Returns a replica of the workload that runs on this node. If there are several, selects them in
    /// round-robin order.
    pub fn select_local_replica(&self, workload: &WorkloadName) -> Option<Arc<LocalReplica>> {
        let services = self.0.replicas_by_slot.load();
        let first = (workload.clone(), 0);
        let mut matching = services.range(first..).take_while(|((name, _), _)| name == workload);
        let count = matching.clone().count() as u64;
        if count < 2 {
            return matching.next().map(|(_, (_, service))| service.clone());
        }
        let index = self.0.round_robin_counter.fetch_add(1, Ordering::Relaxed) % count;
        matching.nth(index as usize).map(|(_, (_, service))| service.clone())
    }

    /// Returns the functions that a workload exports, if it runs on this node.
    pub fn exported_functions(&self, workload: &WorkloadName) -> Vec<String> {
        let service = self.select_local_replica(workload);
        service
            .iter()
            .flat_map(|replica| &replica.service.exports().functions)
            .map(ToString::to_string)
            .collect()
    }

    /// Returns the workloads of which a replica on this node has fallen back from reuse to fresh instances.
    pub fn workloads_with_failed_reuse(&self) -> BTreeSet<WorkloadName> {
        let services = self.0.replicas_by_slot.load();
        let failed = services.iter().filter(|(_, (_, replica))| replica.service.has_reuse_failed());
        failed.map(|((workload, _), _)| workload.clone()).collect()
    }

    /// Registers a replica that has started on this node, so that it receives calls.
    pub fn register_replica(
        &self,
        workload: WorkloadName,
        slot: u32,
        instance: InstanceId,
        service: Service,
    ) {
        self.traffic().service_started(&workload);
        let telemetry = ReplicaTelemetry::new(self.telemetry().workload(workload.as_str()));
        let replica = Arc::new(LocalReplica { service, telemetry });
        self.0.replicas_by_slot.rcu(|services| {
            let mut services = BTreeMap::clone(services);
            services.insert((workload.clone(), slot), (instance, Arc::clone(&replica)));
            services
        });
    }

    /// Unregisters a replica, so that it receives no more calls.
    pub fn unregister_replica(&self, instance: InstanceId) {
        self.0.replicas_by_slot.rcu(|services| {
            let mut services = BTreeMap::clone(services);
            services.retain(|_, (id, _)| *id != instance);
            services
        });
    }

    /// Unregisters all replicas.
    pub fn unregister_all_replicas(&self) {
        self.0.replicas_by_slot.store(Arc::default());
    }

    /// Returns the handle for calling a specific replica, or `None` if that replica is not running on this
    /// node.
    pub fn find_replica(
        &self,
        workload: &WorkloadName,
        slot: u32,
        instance: InstanceId,
    ) -> Option<Arc<LocalReplica>> {
        let services = self.0.replicas_by_slot.load();
        let (running, service) = services.get(&(workload.clone(), slot))?;
        (*running == instance).then(|| service.clone())
    }
}
