//! The services that run on this node.

use arc_swap::ArcSwap;
use orbweave_ingress::Traffic;
use orbweave_model::{InstanceId, WorkloadName};
use orbweave_wasm::Service;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The registry of replicas that run on this node, keyed by workload and slot. Clones share the registry.
#[derive(Clone)]
pub struct LocalServices(Arc<Inner>);

struct Inner {
    services: ArcSwap<BTreeMap<(WorkloadName, u32), (InstanceId, Service)>>,
    round_robin_counter: AtomicU64,
    traffic: Arc<Traffic>,
}

impl LocalServices {
    /// Creates an empty registry, which reports each new replica to `traffic`.
    pub fn new(traffic: Arc<Traffic>) -> Self {
        Self(Arc::new(Inner {
            services: ArcSwap::default(),
            round_robin_counter: AtomicU64::new(0),
            traffic,
        }))
    }

    /// Returns this node's request statistics and load balancer.
    pub fn traffic(&self) -> &Arc<Traffic> {
        &self.0.traffic
    }

    /// Returns a local service of this workload, in round-robin order if there are several.
    pub fn local_service(&self, workload: &WorkloadName) -> Option<Service> {
        let services = self.0.services.load();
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
        let service = self.local_service(workload);
        service.iter().flat_map(|service| &service.exports().functions).map(ToString::to_string).collect()
    }

    /// Registers a running service.
    pub fn add_service(&self, workload: WorkloadName, slot: u32, instance: InstanceId, service: Service) {
        self.traffic().service_started(&workload);
        self.0.services.rcu(|services| {
            let mut services = BTreeMap::clone(services);
            services.insert((workload.clone(), slot), (instance, service.clone()));
            services
        });
    }

    /// Removes a service, so that it receives no more calls.
    pub fn remove_service(&self, instance: InstanceId) {
        self.0.services.rcu(|services| {
            let mut services = BTreeMap::clone(services);
            services.retain(|_, (id, _)| *id != instance);
            services
        });
    }

    /// Removes all services.
    pub fn remove_all_services(&self) {
        self.0.services.store(Arc::default());
    }

    /// Returns the service of the given instance, if it is running.
    pub fn service(&self, workload: &WorkloadName, slot: u32, instance: InstanceId) -> Option<Service> {
        let services = self.0.services.load();
        let (running, service) = services.get(&(workload.clone(), slot))?;
        (*running == instance).then(|| service.clone())
    }
}
