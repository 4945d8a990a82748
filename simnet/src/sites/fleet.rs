//! The hosts and workloads of a run with sites.

use super::{Checked, fail};
use crate::cluster::Cluster;
use crate::dice::Dice;
use crate::link::{LinkModel, Sites};
use crate::{Faults, HostOptions};
use orbweave_core::durability::StoreError;
use orbweave_core::exclusive::{Exclusive, LEASE};
use orbweave_core::interface::Input;
use orbweave_core::io::CommandId;
use orbweave_core::lineage::{ChangeIntent, new_data_id};
use orbweave_core::register::{STORE_BYTES_MAX, StoreOperation, StoreOutcome, StoreRequest, StoreVoters};
use orbweave_core::workload::WorkloadOptions;
use orbweave_core::{MirrorReport, WorkloadSpec};
use orbweave_model::uses::{MESH, PerSite, SITE_LABEL, SharedStoreName, StoreUse, Uses, workload_at_site};
use orbweave_model::{Label, Selector, WorkloadName};
use orbweave_trust::Certificate;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(super) const CLOUD: &str = "cloud";
pub(super) const FACTORY: &str = "factory";
pub(super) const SHIP: &str = "ship";
pub(super) const STORE: &str = "default";
pub(super) const MIRROR: &str = "default@mirror";
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) type Response = Result<StoreOutcome, StoreError>;

pub(super) struct Fleet {
    pub cluster: Cluster,
    /// The hosts that have joined, and are not lost for good.
    pub in_service: BTreeSet<usize>,
    pub prices: WorkloadName,
    pub till: WorkloadName,
}

pub(super) fn selector(text: &str) -> Selector {
    text.parse().expect("the conditions are valid")
}

fn store(url: String) -> StoreUse {
    let mut store = StoreUse::default();
    store.bytes_max = (url == MESH).then_some(STORE_BYTES_MAX);
    store.url = Some(url);
    store
}

impl Fleet {
    /// Draws a fleet. Its last two hosts have not joined: a ship of another zone, and a spare machine for the first.
    pub fn draw(seed: u64, dice: &mut Dice) -> Self {
        let zones = [[CLOUD; 3].as_slice(), &[FACTORY; 3], &[SHIP, "ferry", SHIP]].concat();
        let faults = if dice.below(4) == 0 { Faults::rough() } else { Faults::default() };
        Self::new(&zones, zones.len() - 2, seed, faults)
    }

    /// Creates hosts in the given zones, and starts the first `started` of them.
    pub fn new(zones: &[&str], started: usize, seed: u64, faults: Faults) -> Self {
        let options = |(i, zone): (usize, &&str)| {
            let labels = [(SITE_LABEL, *zone), ("tier", if *zone == CLOUD { CLOUD } else { "site" })];
            let labels = labels
                .iter()
                .map(|(key, value)| Label { key: (*key).into(), value: (*value).into() })
                .collect();
            HostOptions {
                name: Some(format!("{zone}-{i}")),
                zone: (*zone).into(),
                labels,
                ..HostOptions::default()
            }
        };
        let hosts = zones.iter().enumerate().map(options).collect();
        let site = zones
            .iter()
            .map(|zone| zones.iter().position(|first| first == zone).unwrap_or(0) as u32)
            .collect();
        let topology = Sites { site, inside: LinkModel::lan().into(), between: LinkModel::wan().into() };
        // The other checkers expect that an operator has signed each workload.
        let mut cluster = Cluster::across(topology, hosts, seed, faults).with_checkers(Vec::new());
        (cluster.store_responses, cluster.admitting_zone) = (Some(BTreeMap::new()), Some(CLOUD.into()));
        (0..started).for_each(|i| cluster.join(i));
        let prices: SharedStoreName = "shared:prices".parse().expect("the name is valid");
        let till = "till".parse().expect("the name is valid");
        Self { cluster, in_service: (0..started).collect(), prices: prices.owner_workload().clone(), till }
    }

    /// Starts a new machine with a fresh certificate, and gives it the addresses of its zone and of the cloud.
    pub fn join(&mut self, i: usize) {
        let (cluster, key) = (&self.cluster, self.cluster.world.admission_key());
        let authority = cluster.up().find_map(|(_, host)| host.up()).expect("a host is up").authority();
        let (host, lifetime) = (&cluster.hosts[i], Some(Duration::from_secs(90 * 86_400)));
        let draft =
            Certificate::draft(authority, host.id, &host.name, key.public(), cluster.wall(), lifetime, 1);
        self.cluster.hosts[i].certificate = draft.expect("the certificate is within the limits").issue(&key);
        self.cluster.join(i);
        self.cluster.introduce(i, 0);
        self.in_service.insert(i);
    }

    pub fn zone_of(&self, i: usize) -> &str {
        &self.cluster.hosts[i].options.zone
    }

    pub fn hosts_of(&self, zone: &str) -> Vec<usize> {
        self.in_service.iter().copied().filter(|i| self.zone_of(*i) == zone).collect()
    }

    pub fn up_in(&self, zone: &str) -> Vec<usize> {
        self.hosts_of(zone).into_iter().filter(|i| self.cluster.hosts[*i].is_up()).collect()
    }

    pub fn sites(&self) -> Vec<String> {
        let zones: BTreeSet<&str> = self.in_service.iter().map(|i| self.zone_of(*i)).collect();
        zones.into_iter().filter(|zone| *zone != CLOUD).map(str::to_owned).collect()
    }

    pub fn till_of(&self, zone: &str) -> WorkloadName {
        workload_at_site(&self.till, zone)
    }

    /// Deploys the cloud's store of prices and the template of the tills.
    pub fn deploy(&mut self, replicas: u32) -> [u64; 2] {
        let requires = selector("tier=cloud");
        let voters = self.cluster.hosts[0]
            .up()
            .map(|node| node.choose_voters_by_labels(&self.prices, false, &requires));
        let voters = Exclusive {
            voters: voters.unwrap_or_default(),
            lease_ms: LEASE.0.as_millis() as u64,
            next: None,
        };
        let (mut options, mut uses) = (WorkloadOptions::default(), Uses::default());
        uses.stores.insert(STORE.into(), store(MESH.into()));
        (options.uses, options.stores) = (
            Some(uses.clone()),
            Some(StoreVoters { since: new_data_id(self.cluster.wall(), None, &voters), voters }),
        );
        let spec =
            WorkloadSpec { requires, namespace: Some(Default::default()), ..WorkloadSpec::deletion(1) };
        let prices = self.cluster.submit_change(0, &self.prices, (&spec, &options), ChangeIntent::default());
        uses.stores.insert("prices".into(), store("mirror:prices".into()));
        (uses.mirror_to, uses.per_site) =
            (Some("tier=cloud".into()), Some(PerSite { replicas, ..PerSite::default() }));
        (options.uses, options.stores) = (Some(uses), None);
        let spec = WorkloadSpec {
            requires: selector(&format!("tier=site,{SITE_LABEL}")),
            ..self.cluster.spec("till", 0)
        };
        [prices, self.cluster.submit_change(0, &self.till, (&spec, &options), ChangeIntent::default())]
    }

    /// Sends a request to a store through host `i`, and returns its ID.
    pub fn send(
        &mut self,
        i: usize,
        (workload, store): (&WorkloadName, &str),
        operation: StoreOperation,
    ) -> u64 {
        self.cluster.last_command_id += 1;
        let request = StoreRequest {
            workload: workload.clone(),
            store: store.into(),
            operation,
            within: REQUEST_TIMEOUT,
        };
        let id = self.cluster.last_command_id;
        self.cluster.send_input(i, Input::Store { id: CommandId(id), request: Box::new(request) });
        id
    }

    pub fn take_response(&mut self, id: u64) -> Option<Response> {
        self.cluster.store_responses.as_mut()?.remove(&id)
    }

    /// Returns host `i`'s own mirror of the data that a workload uses, if it is complete.
    pub fn own_mirror(&self, i: usize, name: &WorkloadName) -> Option<MirrorReport> {
        let node = self.cluster.hosts[i].up()?;
        let is_own =
            |of: &MirrorReport| of.node == node.id() && of.workload == *name && of.is_of_current_data;
        node.mirror_reports().into_iter().find(is_own).filter(|of| of.as_of.is_some())
    }

    /// Checks that no node takes a host outside a site for a voter of that site, or runs another site's replica.
    pub fn check_homes(&self) -> Checked {
        for (i, host) in self.cluster.up() {
            for (zone, name) in self
                .sites()
                .iter()
                .map(|zone| (&**zone, self.till_of(zone)))
                .chain([(CLOUD, self.prices.clone())])
            {
                let voters =
                    host.up().and_then(|node| node.store_voters(&name)).into_iter().flat_map(Exclusive::all);
                let mut hosts = voters.filter_map(|voter| self.cluster.host_of(&voter));
                if let Some(stray) = hosts.find(|voter| self.zone_of(*voter) != zone) {
                    return fail("home", format!("{} is a voter of {name}", self.cluster.hosts[stray].name));
                }
            }
            if let Some(other) =
                host.instances.values().find(|of| of.workload != self.till_of(self.zone_of(i)))
            {
                return fail("home", format!("{} runs {}", host.name, other.workload));
            }
        }
        Ok(())
    }

    /// Describes each node's mirrors and stores, followed by the last events.
    pub fn describe(&self) -> String {
        let mut text = String::new();
        for (host, node) in self.cluster.hosts.iter().filter_map(|host| Some((host, host.up()?))) {
            for of in node.mirror_reports().iter().filter(|of| of.node == host.id) {
                let age = of.as_of.map(|at| self.cluster.wall().0.saturating_sub(at.0));
                text += &format!(
                    "{}: mirror of {}@{}, {} keys, age {age:?}\n",
                    host.name, of.workload, of.data_id.0, of.key_count
                );
            }
            for group in node.voter_group_reports() {
                let voters: Vec<String> =
                    group.voters.iter().map(|of| format!("{} {:?}", of.name, of.state)).collect();
                text += &format!("{}: voters of {}: {}\n", host.name, group.workload, voters.join(", "));
            }
        }
        text + &self.cluster.story(3_000)
    }
}
