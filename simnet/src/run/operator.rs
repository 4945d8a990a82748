//! The operator of a `[data]` table: deploys, drains and wipes machines, and loses them.

use super::Stage;
use crate::check;
use crate::cluster::data::{CONTAINER, STORE};
use crate::disk::Disk;
use crate::schedule::{DataAction, DataKind, ServiceLine};
use orbweave_core::cordon::Service;
use orbweave_core::durability::{COPIES, VoterOrder};
use orbweave_core::exclusive::{Exclusive, LEASE};
use orbweave_core::object::CONTAINER_BYTES_MAX;
use orbweave_core::register::StoreVoters;
use orbweave_core::{Input, Node};
use orbweave_model::uses::{ContainerUse, MESH, StoreUse, Uses};
use orbweave_model::{NodeId, WorkloadName};
use orbweave_state::record::RecordKind;
use std::time::Duration;

/// How often the operator checks whether a pending action can be taken.
pub(super) const POLL: Duration = Duration::from_millis(100);
const EXCLUSIVE_LEASE_MS: u64 = 5_000;

impl Stage {
    /// Takes an action now, or as soon as its condition holds.
    pub(super) fn begin_data_action(&mut self, action: &DataAction) {
        if let DataAction::Retire { node, at } = action {
            self.cluster.disturb();
            self.cordon(node, ServiceLine::Drained, at);
        }
        self.pending.push(action.clone());
        self.poll_data_actions();
    }

    pub(super) fn poll_data_actions(&mut self) {
        for action in std::mem::take(&mut self.pending) {
            match self.try_data_action(&action) {
                Some(name) => {
                    self.cluster.disturb();
                    self.cluster.data.iter_mut().for_each(|data| data.count(name));
                }
                None => self.pending.push(action),
            }
        }
    }

    /// The faults are over. Deploys and drains still complete.
    pub(super) fn heal_data(&mut self) {
        self.pending.retain(|action| matches!(action, DataAction::Retire { .. } | DataAction::Deploy { .. }));
        self.cluster.data.iter_mut().for_each(|data| data.begin_audit());
    }

    /// A deploy is refused if its voters are neither those of the last accepted one nor the current ones. The
    /// operator runs the command again, which reads the current voters.
    pub(super) fn redeploy_refused(&mut self) {
        let refused = check::refused(&self.cluster, &self.ledger.words);
        for name in self.cluster.data_workloads().cloned().collect::<Vec<_>>() {
            let last = self.ledger.words.iter().find(|(id, _)| id.key == name.as_str());
            let Some((_, (host, _))) = last.filter(|(_, word)| refused.contains(word)) else { continue };
            let Some(spec) = self.ledger.workloads.get(name.as_str()) else { continue };
            let across_zones =
                self.ledger.options.get(name.as_str()).and_then(|options| options.across_zones);
            let kind = match (&spec.exclusive, across_zones) {
                (Some(_), _) => DataKind::Exclusive,
                (None, Some(true)) => DataKind::StoresAcrossZones,
                (None, _) => DataKind::Stores,
            };
            let (replicas, at) = (spec.replicas, self.cluster.hosts[*host].name.clone());
            self.deploy_data(&name, kind, replicas, &at);
        }
    }

    /// A drain that was started on a machine which has been destroyed since may be known to no other. Its
    /// `drain --wait` has failed, so the operator runs it again.
    pub(super) fn repeat_lost_drains(&mut self) {
        let Some((entry, node)) = self.cluster.up().find_map(|(i, host)| Some((i, host.up()?))) else {
            return;
        };
        let lost = self.ledger.words.iter().filter(|(id, (host, _))| {
            id.kind == RecordKind::CORDON
                && self.ledger.gone.contains(host)
                && node.records().all(|held| held.id() != *id)
        });
        let record =
            |(_, (host, command)): (_, &(usize, u64))| self.cluster.hosts[*host].submission(*command);
        for record in lost.filter_map(record).map(<[u8]>::to_vec).collect::<Vec<_>>() {
            self.say(entry, record);
        }
    }

    /// Whether the operator is done.
    pub(super) fn has_no_pending_action(&self) -> Result<(), String> {
        let Some(action) = self.pending.first() else { return Ok(()) };
        let risks = match action {
            DataAction::Retire { node, at } => self.host(node).zip(self.entry(at)).and_then(|(i, entry)| {
                Some(self.cluster.hosts[entry].up()?.risks_of_stopping(self.cluster.hosts[i].id))
            }),
            _ => None,
        };
        Err(format!("the operator still waits for {action:?}: {risks:?}"))
    }

    /// Returns the action's name in the report, or None if it has to wait.
    fn try_data_action(&mut self, action: &DataAction) -> Option<&'static str> {
        match action {
            DataAction::Deploy { workload, kind, replicas, at } => {
                self.deploy_data(&workload.parse().ok()?, *kind, *replicas, at).then_some("deploys")
            }
            DataAction::Retire { node, at } => {
                let i = self.host(node)?;
                if !self.ledger.cordons.contains_key(&i) {
                    // No host was up to receive the command.
                    self.cordon(node, ServiceLine::Drained, at);
                }
                let entry = self.entry(at)?;
                let (id, asked) = (self.cluster.hosts[i].id, self.cluster.hosts[entry].up()?);
                let knows_all =
                    self.cluster.data_workloads().all(|name| asked.current_voters(name).is_some());
                // The queried node may be out of date, so the command also asks the drained one.
                let drained = self.cluster.hosts[i].up().filter(|_| self.cluster.can_transfer(entry, i));
                let objects = |node: &Node| {
                    node.service(id) != Service::Drained || !node.risks_of_stopping(id).is_empty()
                };
                if !knows_all || objects(asked) || drained.is_some_and(objects) {
                    return None;
                }
                if self.cluster.hosts[i].is_up() {
                    self.cluster.feed(i, Input::Leave);
                }
                self.destroy(i);
                Some("retired")
            }
            DataAction::Lose(node) => {
                let i = self.host(node).filter(|i| self.may_lose(*i))?;
                self.destroy(i);
                Some("lost")
            }
            DataAction::Revoke { node, at } => {
                let may_lose = self.host(node).is_some_and(|i| self.may_lose(i));
                (may_lose && self.revoke_node(node, at)).then_some("revoked")
            }
            DataAction::Order { workload, voters, at } => {
                let (entry, name) = (self.entry(at)?, workload.parse().ok()?);
                let after = self.cluster.hosts[entry].up()?.current_voters(&name)?.change();
                let voters = self.hosts(voters).into_iter().map(|i| self.cluster.hosts[i].id).collect();
                let record =
                    self.cluster.world.voter_order(&name, &VoterOrder { after, voters }, self.cluster.wall());
                self.cluster.submit_record(entry, record);
                Some("orders")
            }
        }
    }

    /// A host never comes back, and its disk is wiped.
    fn destroy(&mut self, i: usize) {
        self.cluster.kill(i);
        self.ledger.gone.insert(i);
        let host = &mut self.cluster.hosts[i];
        host.disk = Disk::default();
        host.blobs.clear();
    }

    /// Whether all data that may come to a host has three copies, by the disks of its voters.
    fn may_lose(&self, i: usize) -> bool {
        let (cluster, ledger) = (&self.cluster, &self.ledger);
        let is_safe = |name: &WorkloadName| {
            let Ok(voters) = cluster.settled_voters(name) else { return false };
            let is_exclusive = cluster.data.as_ref().is_some_and(|data| data.exclusive.contains(name));
            let is_elsewhere =
                |voter: &usize| cluster.hosts[*voter].options.zone != cluster.hosts[i].options.zone;
            let exists = |voter: &usize| !ledger.gone.contains(voter) && !ledger.revoked.contains(voter);
            (is_exclusive && voters.iter().all(is_elsewhere))
                || (voters.len() >= COPIES && voters.iter().all(exists))
        };
        cluster.data_workloads().all(is_safe)
    }

    /// Returns false if no host can receive the command.
    fn deploy_data(&mut self, name: &WorkloadName, kind: DataKind, replicas: u32, at: &str) -> bool {
        let Some((entry, node)) = self.entry(at).and_then(|i| Some((i, self.cluster.hosts[i].up()?))) else {
            return false;
        };
        let options = self.ledger.options.entry(name.to_string()).or_default();
        let deployed = self.ledger.workloads.get(name.as_str()).and_then(|spec| spec.exclusive.as_ref());
        let deployed = deployed.or(options.stores.as_ref().map(|stores| &stores.voters));
        // A deploy starts from the specification that its host has.
        let known = match (deployed, node.current_voters(name)) {
            (Some(deployed), Some(current)) if current.change() >= deployed.change() => Some(current.clone()),
            (Some(_), _) => return false,
            (None, _) => None,
        };
        let first = |voters: Vec<NodeId>, lease_ms| Exclusive { voters, lease_ms, next: None };
        let mut spec = self.cluster.spec(name.as_str(), replicas);
        if kind == DataKind::Exclusive {
            let zone = self.cluster.on_land_of(0, &self.cluster.hosts[entry].options.zone);
            let mut voters: Vec<NodeId> = zone.map(|(_, host)| host.id).collect();
            voters.truncate(if voters.len() < COPIES { 1 } else { COPIES });
            spec.exclusive = Some(known.unwrap_or_else(|| first(voters, EXCLUSIVE_LEASE_MS)));
            self.cluster.data.iter_mut().for_each(|data| data.exclusive.extend([name.clone()]));
        } else {
            let across_zones = kind == DataKind::StoresAcrossZones;
            let voters = known
                .unwrap_or_else(|| first(node.first_voters(name, across_zones), LEASE.0.as_millis() as u64));
            let since = options.stores.as_ref().map_or(self.cluster.wall(), |stores| stores.since);
            (options.uses, options.stores) = (Some(uses()), Some(StoreVoters { voters, since }));
            options.across_zones = across_zones.then_some(true);
            if let Some(data) = &mut self.cluster.data {
                data.stores.entry(name.clone()).or_default();
            }
        }
        self.hand_in(name.as_str(), spec, at)
    }
}

/// One store and one container in the mesh.
fn uses() -> Uses {
    let (mut uses, mut store, mut container) =
        (Uses::default(), StoreUse::default(), ContainerUse::default());
    (store.url, container.mesh) = (Some(MESH.to_owned()), Some(CONTAINER_BYTES_MAX));
    uses.stores.insert(STORE.to_owned(), store);
    uses.containers.insert(CONTAINER.to_owned(), container);
    uses
}
