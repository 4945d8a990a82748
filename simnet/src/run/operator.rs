//! The simulated operator of a scenario with a `[data]` table. The operator deploys workloads, and drains,
//! wipes, destroys and revokes machines.

use super::ActiveRun;
use crate::check;
use crate::cluster::data::{CONTAINER_NAME, STORE_NAME};
use crate::host::Host;
use crate::schedule::{DataAction, DataKind, ServiceLine};
use orbweave_core::copies::drain::Verdict;
use orbweave_core::cordon::Service;
use orbweave_core::durability::{TARGET_COPY_COUNT, VoterChangeObstacle, VoterChangeRequest};
use orbweave_core::exclusive::{Exclusive, LEASE};
use orbweave_core::interface::Input;
use orbweave_core::lineage::new_data_id;
use orbweave_core::object::CONTAINER_BYTES_MAX;
use orbweave_core::register::StoreVoters;
use orbweave_model::uses::{ContainerUse, MESH, StoreUse, Uses};
use orbweave_model::{NodeId, WorkloadName};
use orbweave_state::record::{RecordId, RecordKind};
use std::time::Duration;

/// Interval at which the simulated operator checks whether a pending action can be performed.
pub(super) const PENDING_ACTION_POLL_INTERVAL: Duration = Duration::from_millis(100);
pub(super) const EXCLUSIVE_LEASE_MS: u64 = 5_000;

impl ActiveRun {
    /// Performs an operator action from the `[data]` table now, or as soon as its precondition holds.
    pub(super) fn perform_or_queue_operator_action(&mut self, action: &DataAction) {
        if let DataAction::Retire { node, at } = action {
            self.cluster.disturb();
            self.submit_cordon(node, ServiceLine::Drained, at);
        }
        self.pending_operator_actions.push(action.clone());
        self.poll_pending_operator_actions();
    }

    pub(super) fn poll_pending_operator_actions(&mut self) {
        if self.last_disk_fault.is_some() && self.is_last_disk_fault_repaired() {
            self.last_disk_fault = None;
        }
        for action in std::mem::take(&mut self.pending_operator_actions) {
            match self.try_perform_operator_action(&action) {
                Some(name) => {
                    self.cluster.disturb();
                    self.cluster.storage_clients.iter_mut().for_each(|data| data.increment_counter(name));
                }
                None => self.pending_operator_actions.push(action),
            }
        }
    }

    /// Ends the fault phase for stored data: cancels pending operator actions other than deploys and drains,
    /// and starts reading all data back.
    pub(super) fn end_storage_fault_phase(&mut self) {
        self.pending_operator_actions.retain(|action| {
            matches!(action, DataAction::Retire { .. } | DataAction::Deploy { .. } | DataAction::Settle(_))
        });
        self.cluster.storage_clients.iter_mut().for_each(|data| data.begin_audit());
        let host_count = self.cluster.up().count();
        self.cluster.database_clients.iter_mut().for_each(|clients| clients.begin_audit(host_count));
    }

    /// Repeats the deploy commands that were rejected because of outdated voters, which match neither the
    /// last accepted deploy nor the current voters. A repeated command succeeds because it reads the current
    /// voters. Also repeats the last command for a workload that has concurrent changes.
    pub(super) fn repeat_rejected_deploys(&mut self) {
        let refused = check::refused(&self.cluster, &self.operator_log.host_and_command_by_record);
        for name in self.cluster.storage_test_workloads().cloned().collect::<Vec<_>>() {
            let last =
                self.operator_log.host_and_command_by_record.iter().find(|(id, _)| id.key == name.as_str());
            let reports = |(_, host): &(usize, &Host)| {
                host.up().is_some_and(|node| node.conflicts().contains_key(&name))
            };
            let rejecting =
                last.filter(|(_, submission)| refused.contains(submission)).map(|(_, (host, _))| *host);
            let Some(host) = self.cluster.up().find(reports).map(|(i, _)| i).or(rejecting) else { continue };
            let Some(spec) = self.operator_log.workload_specs.get(name.as_str()) else { continue };
            let across_zones = self
                .operator_log
                .workload_options
                .get(name.as_str())
                .and_then(|options| options.spread_voters_across_zones);
            let kind = match (&spec.exclusive, across_zones) {
                (Some(_), _) => DataKind::Exclusive,
                (None, Some(true)) => DataKind::StoresAcrossZones,
                (None, _) => DataKind::Stores,
            };
            let (replicas, at) = (spec.replicas, self.cluster.hosts[host].name.clone());
            let is_deleted = spec.deleted;
            if self.deploy_stateful_workload(&name, kind, replicas, &at) && is_deleted {
                self.cluster.run(PENDING_ACTION_POLL_INTERVAL);
                self.delete_workload(name.as_str(), &at);
            }
        }
    }

    /// Repeats drain commands that were lost because the only machine with their record was destroyed. A real
    /// operator would also repeat them, because `drain --wait` fails in this case.
    pub(super) fn repeat_lost_drains(&mut self) {
        let Some((entry, node)) = self.cluster.up().find_map(|(i, host)| Some((i, host.up()?))) else {
            return;
        };
        let lost = self.operator_log.host_and_command_by_record.iter().filter(|(id, (host, _))| {
            id.kind == RecordKind::CORDON
                && self.operator_log.lost_hosts.contains(host)
                && node.records().all(|held| held.id() != *id)
        });
        let record =
            |(_, (host, command)): (_, &(usize, u64))| self.cluster.hosts[*host].submission(*command);
        for record in lost.filter_map(record).map(<[u8]>::to_vec).collect::<Vec<_>>() {
            self.submit_and_log(entry, record);
        }
    }

    /// Names new voters for each store whose zone has run out of nodes. The mesh does not move it by itself.
    pub(super) fn move_data_out_of_exhausted_zones(&mut self) {
        for name in self.cluster.storage_test_workloads().cloned().collect::<Vec<_>>() {
            let is_open = |host: &&Host| {
                host.up().is_some_and(|node| {
                    node.service(host.id) == Service::Open && !node.authority().is_revoked(&host.id.into())
                })
            };
            let open = || self.cluster.hosts.iter().filter(is_open);
            let reports = open().filter_map(|host| Some((host, host.up()?.voter_group_report(&name)?)));
            let Some((at, report)) =
                reports.min_by_key(|(host, report)| report.voters.iter().all(|voter| voter.node != host.id))
            else {
                continue;
            };
            let at_home = open().filter(|host| report.home.zones.contains(&host.options.zone)).count();
            if report.obstacle != Some(VoterChangeObstacle::NoSpareNode)
                || report.home.zones.is_empty()
                || at_home >= report.voters.len()
            {
                continue;
            }
            let mut hosts: Vec<&Host> = open().collect();
            hosts.sort_by_key(|host| report.voters.iter().all(|voter| voter.node != host.id));
            let voters = hosts.iter().take(TARGET_COPY_COUNT).map(|host| host.name.clone()).collect();
            let order = DataAction::Order { workload: name.to_string(), voters, at: at.name.clone() };
            self.perform_or_queue_operator_action(&order);
        }
    }

    /// Checks that the operator has no pending action.
    pub(super) fn check_no_pending_action(&self) -> Result<(), String> {
        let Some(action) = self.pending_operator_actions.first() else { return Ok(()) };
        let verdict = match action {
            DataAction::Retire { node, at } => self
                .find_host(node)
                .zip(self.host_for_operator_command(at))
                .and_then(|(i, entry)| self.cluster.assess_drain(entry, i)),
            _ => None,
        };
        Err(format!("the operator is still waiting to perform {action:?}; verdict on the drain: {verdict:?}"))
    }

    /// Attempts an operator action. Returns the name of the report counter for the action, or `None` if its
    /// precondition does not hold yet.
    fn try_perform_operator_action(&mut self, action: &DataAction) -> Option<&'static str> {
        match action {
            DataAction::Deploy { workload, kind, replicas, at } => self
                .deploy_stateful_workload(&workload.parse().ok()?, *kind, *replicas, at)
                .then_some("deploys"),
            DataAction::Retire { node, at } => {
                let i = self.find_host(node)?;
                if !self.operator_log.cordon_generations.contains_key(&i) {
                    // No host was up to receive the command.
                    self.submit_cordon(node, ServiceLine::Drained, at);
                }
                let entry = self.host_for_operator_command(at)?;
                let queried = self.cluster.hosts[entry].up()?;
                // An operator waits for the response to a command before wiping the machine that has it.
                let awaits_response =
                    self.operator_log.host_and_command_by_record.values().any(|(host, command)| {
                        *host == i
                            && self.cluster.hosts[i].is_up()
                            && !self.cluster.hosts[i].replies.contains_key(command)
                    });
                // A verdict from before a revocation would count the revoked node's copy.
                let misses_revocation = self.operator_log.revoked_hosts.iter().any(|revoked| {
                    !queried.authority().is_revoked(&self.cluster.hosts[*revoked].key.public())
                });
                if awaits_response
                    || misses_revocation
                    || self.has_contested_data()
                    || !self
                        .cluster
                        .storage_test_workloads()
                        .all(|name| queried.current_voters(name).is_some())
                {
                    return None;
                }
                let verdict = self.cluster.assess_drain(entry, i)?;
                if !verdict.blockers.is_empty() {
                    self.follow_drain_advice(&verdict, at);
                    return None;
                }
                if self.cluster.hosts[i].is_up() {
                    self.cluster.send_input(i, Input::Leave);
                }
                self.destroy_host(i);
                self.repeat_unfinished_joins();
                Some("retired")
            }
            DataAction::DamageDisk { node, fault } => self.try_disk_fault(self.find_host(node)?, *fault),
            DataAction::Stale { workload, command, at } => {
                let submitted =
                    self.submit_stale_command(self.find_host(at)?, &workload.parse().ok()?, *command);
                Some(submitted.map_or("stale-commands-failed", |()| "stale-commands"))
            }
            DataAction::Settle(workload) => {
                let name = workload.parse().ok()?;
                self.try_to_settle(&name).then_some(())?;
                self.cluster.storage_clients.as_mut()?.contested_workloads.remove(&name);
                Some("settled")
            }
            DataAction::Lose(node) => {
                let i = self.find_host(node).filter(|i| self.is_safe_to_destroy(*i))?;
                self.destroy_host(i);
                Some("lost")
            }
            DataAction::Revoke { node, at } => {
                let may_lose = self.find_host(node).is_some_and(|i| self.is_safe_to_destroy(i));
                (may_lose && self.revoke_node(node, at)).then_some("revoked")
            }
            DataAction::Order { workload, voters, at } => {
                let (entry, name) = (self.host_for_operator_command(at)?, workload.parse().ok()?);
                let after = self.cluster.hosts[entry].up()?.current_voters(&name)?.change();
                let voters = self.find_hosts(voters).into_iter().map(|i| self.cluster.hosts[i].id).collect();
                let record = self.cluster.world.sign_voter_change_request(
                    &name,
                    &VoterChangeRequest { replaced_voter_set: after, voters },
                    self.cluster.wall(),
                );
                self.cluster.submit_record(entry, record);
                Some("orders")
            }
        }
    }

    /// Drains the destroyed machines that a verdict waits for, as it advises.
    fn follow_drain_advice(&mut self, verdict: &Verdict, at: &str) {
        for lost in self.operator_log.lost_hosts.clone() {
            let name = self.cluster.hosts[lost].name.clone();
            let is_advised = verdict
                .blockers
                .iter()
                .any(|blocker| blocker.text.contains(&format!("`orbweave drain {name}`")));
            if is_advised && !self.operator_log.cordon_generations.contains_key(&lost) {
                self.submit_cordon(&name, ServiceLine::Drained, at);
            }
        }
    }

    /// Permanently removes a host and wipes its disk.
    fn destroy_host(&mut self, i: usize) {
        self.cluster.destroy(i);
        self.operator_log.lost_hosts.insert(i);
    }

    /// Gives new addresses to each host that knows no other node yet. A real operator would issue a new ticket,
    /// because the old one may name only a machine that was removed.
    fn repeat_unfinished_joins(&mut self) {
        let is_alone = |(_, host): &(usize, &Host)| {
            let describes_peer = |id: &RecordId| {
                [RecordKind::NODE, RecordKind::SUMMARY].contains(&id.kind) && id.author != host.id.into()
            };
            host.up().is_some_and(|node| !node.records().any(|record| describes_peer(record.id())))
        };
        let alone: Vec<usize> = self.cluster.up().filter(is_alone).map(|(i, _)| i).collect();
        alone.into_iter().for_each(|i| self.cluster.discover(i));
    }

    /// Returns whether host `i` can be destroyed without losing data. This requires that all data that could
    /// be on the host has three copies on the voters' disks. The voters must also have received all earlier
    /// revocations: they could otherwise replace the host with one whose revocation is still to arrive.
    pub(super) fn is_safe_to_destroy(&self, i: usize) -> bool {
        let (cluster, ledger) = (&self.cluster, &self.operator_log);
        let is_safe = |name: &WorkloadName| {
            let Ok(voters) = cluster.voter_hosts_if_converged(name) else { return false };
            let is_exclusive =
                cluster.storage_clients.as_ref().is_some_and(|data| data.exclusive_workloads.contains(name));
            let is_elsewhere =
                |voter: &usize| cluster.hosts[*voter].options.zone != cluster.hosts[i].options.zone;
            let exists =
                |voter: &usize| !ledger.lost_hosts.contains(voter) && !ledger.revoked_hosts.contains(voter);
            let is_known = |revoked: &usize| {
                let key = cluster.hosts[*revoked].key.public();
                let mut running = voters.iter().filter_map(|voter| cluster.hosts[*voter].up());
                running.any(|node| node.authority().is_revoked(&key))
            };
            (is_exclusive && voters.iter().all(is_elsewhere))
                || (voters.len() >= TARGET_COPY_COUNT
                    && voters.iter().all(exists)
                    && ledger.revoked_hosts.iter().all(is_known))
        };
        self.last_disk_fault.is_none()
            && !self.has_contested_data()
            && cluster.storage_test_workloads().all(is_safe)
    }

    /// Returns whether data may have to be set aside. It is not moved, so no disk is destroyed until it is exported.
    fn has_contested_data(&self) -> bool {
        self.cluster.storage_clients.as_ref().is_some_and(|data| !data.contested_workloads.is_empty())
    }

    /// Deploys a workload with stored data. Returns `false` if no host can receive the command.
    fn deploy_stateful_workload(
        &mut self,
        name: &WorkloadName,
        kind: DataKind,
        replicas: u32,
        at: &str,
    ) -> bool {
        let Some((entry, node)) =
            self.host_for_operator_command(at).and_then(|i| Some((i, self.cluster.hosts[i].up()?)))
        else {
            return false;
        };
        let options = self.operator_log.workload_options.entry(name.to_string()).or_default();
        let deployed =
            self.operator_log.workload_specs.get(name.as_str()).and_then(|spec| spec.exclusive.as_ref());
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
            voters.truncate(if voters.len() < TARGET_COPY_COUNT { 1 } else { TARGET_COPY_COUNT });
            spec.exclusive = Some(known.unwrap_or_else(|| first(voters, EXCLUSIVE_LEASE_MS)));
            self.cluster
                .storage_clients
                .iter_mut()
                .for_each(|data| data.exclusive_workloads.extend([name.clone()]));
        } else {
            let across_zones = kind == DataKind::StoresAcrossZones;
            let voters = known.unwrap_or_else(|| {
                first(node.choose_initial_voters(name, across_zones), LEASE.0.as_millis() as u64)
            });
            let since = options
                .stores
                .as_ref()
                .map_or(new_data_id(self.cluster.wall(), None, &voters), |stores| stores.since);
            let mut uses = mesh_storage_declaration();
            self.cluster.declare_database(name, &mut uses);
            (options.uses, options.stores) = (Some(uses), Some(StoreVoters { voters, since }));
            options.spread_voters_across_zones = across_zones.then_some(true);
            if let Some(data) = &mut self.cluster.storage_clients {
                data.written_by_workload.entry(name.clone()).or_default();
            }
        }
        self.submit_workload(name.as_str(), spec, at)
    }
}

/// Returns a declaration of one store and one container, both with the `mesh` provider.
pub(super) fn mesh_storage_declaration() -> Uses {
    let (mut uses, mut store, mut container) =
        (Uses::default(), StoreUse::default(), ContainerUse::default());
    (store.url, container.mesh) = (Some(MESH.to_owned()), Some(CONTAINER_BYTES_MAX));
    uses.stores.insert(STORE_NAME.to_owned(), store);
    uses.containers.insert(CONTAINER_NAME.to_owned(), container);
    uses
}
