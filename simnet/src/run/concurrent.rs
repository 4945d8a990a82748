//! Operator commands that know only what their node knows, and the decision between their results.

use super::ActiveRun;
use super::operator::{EXCLUSIVE_LEASE_MS, mesh_storage_declaration};
use crate::schedule::{DataKind, StaleCommand};
use orbweave_core::WorkloadSpec;
use orbweave_core::durability::TARGET_COPY_COUNT;
use orbweave_core::exclusive::{Exclusive, LEASE};
use orbweave_core::lineage::{ChangeIntent, new_data_id};
use orbweave_core::register::StoreVoters;
use orbweave_core::workload::WorkloadOptions;
use orbweave_model::{NodeId, WorkloadName};
use orbweave_state::membership::MemberState;

impl ActiveRun {
    /// Returns a workload's current version on host `i`, as the admin API does.
    fn version_on_host(&self, i: usize, name: &WorkloadName) -> Option<(WorkloadSpec, WorkloadOptions)> {
        let body = self.cluster.hosts[i].up()?.spec_of(name)?;
        Some((WorkloadSpec::decode(&body).ok()?, WorkloadOptions::decode_lenient(&body)))
    }

    /// Submits a command as the CLI would on host `i`. Returns `None` if the command fails there.
    pub(super) fn submit_stale_command(
        &mut self,
        i: usize,
        name: &WorkloadName,
        command: StaleCommand,
    ) -> Option<()> {
        // A revoked machine is outside the mesh, even if it is cut off and does not know that yet.
        let node = self.cluster.hosts[i].up().filter(|_| !self.operator_log.revoked_hosts.contains(&i))?;
        let current = self.version_on_host(i, name);
        let generation = current.as_ref().map_or(1, |(spec, _)| spec.generation + 1);
        let first = |voters: Vec<NodeId>, lease_ms| Exclusive { voters, lease_ms, next: None };
        let (spec, options) = match (command, current) {
            (StaleCommand::Scale, Some((spec, options))) if !spec.deleted => {
                (WorkloadSpec { replicas: spec.replicas % 3 + 1, ..spec }, options)
            }
            (StaleCommand::Delete, Some((spec, before))) => {
                let mut options = WorkloadOptions::default();
                options.stores = before.stores;
                (WorkloadSpec { exclusive: spec.exclusive, ..WorkloadSpec::deletion(generation) }, options)
            }
            (StaleCommand::Scale | StaleCommand::Delete, _) => return None,
            (StaleCommand::DeployStateless | StaleCommand::Deploy(_), current) => {
                let (before, mut options) =
                    current.map(|(spec, options)| (spec.exclusive, options)).unwrap_or_default();
                let mut spec = self.cluster.spec(name.as_str(), 1);
                if command == StaleCommand::Deploy(DataKind::Exclusive) {
                    let alive =
                        node.members().into_iter().filter(|member| member.state == MemberState::Alive);
                    let mut voters: Vec<NodeId> = alive.map(|member| member.node).collect();
                    voters.truncate(if voters.len() < TARGET_COPY_COUNT { 1 } else { TARGET_COPY_COUNT });
                    spec.exclusive = before.or_else(|| Some(first(voters, EXCLUSIVE_LEASE_MS)));
                } else if let StaleCommand::Deploy(kind) = command {
                    let voters = node.choose_voters_by_labels(
                        name,
                        kind == DataKind::StoresAcrossZones,
                        &Default::default(),
                    );
                    let voters =
                        first(Some(voters).filter(|all| !all.is_empty())?, LEASE.0.as_millis() as u64);
                    let since = new_data_id(self.cluster.wall(), None, &voters);
                    options.stores.get_or_insert(StoreVoters { voters, since });
                    options.uses = Some(mesh_storage_declaration());
                }
                (spec, options)
            }
        };
        self.cluster.storage_clients.as_mut()?.contested_workloads.entry(name.clone()).or_default();
        self.cluster.submit_change(
            i,
            name,
            (&WorkloadSpec { generation, ..spec }, &options),
            ChangeIntent::default(),
        );
        Some(())
    }

    /// Once all nodes agree on a workload, has the clients read back its data, whether in use or set aside. Then
    /// deletes the workload and all its data, one step per call. Returns whether nothing is left.
    pub(super) fn try_to_settle(&mut self, name: &WorkloadName) -> bool {
        let (hosts, log) = (&self.cluster.hosts, &self.operator_log);
        let exists =
            |i: &usize| hosts[*i].life > 0 && !log.lost_hosts.contains(i) && !log.revoked_hosts.contains(i);
        let all: Vec<usize> = (0..hosts.len()).filter(exists).collect();
        let view = |i: &usize| {
            let node = hosts[*i].up().filter(|_| hosts[*i].disk.pending() == 0)?;
            let set_aside: Vec<_> = node.set_aside_data_of(name).iter().map(|data| data.created_at).collect();
            Some((node.spec_of(name), node.conflicts().get(name).map_or(0, Vec::len), set_aside))
        };
        let Some((&entry, Some(agreed))) = all.first().map(|entry| (entry, view(entry))) else {
            return false;
        };
        if all.iter().any(|i| view(i).as_ref() != Some(&agreed)) {
            return false;
        }
        let ((_, conflicts, set_aside), current) = (agreed, self.version_on_host(entry, name));
        let Some(data) = self.cluster.storage_clients.as_mut() else { return true };
        if !data.contested_workloads.get_mut(name).is_none_or(|written| written.audit()) {
            return false;
        }
        let Some((spec, before)) = current else { return true };
        if conflicts == 0 && set_aside.is_empty() && before.drops_stores == Some(true) {
            return true;
        }
        data.increment_counter(if conflicts > 0 { "conflicts-resolved" } else { "data-deletions" });
        let mut options = WorkloadOptions::default();
        (options.stores, options.drops_stores) = (before.stores, Some(true));
        let spec = WorkloadSpec { exclusive: spec.exclusive, ..WorkloadSpec::deletion(spec.generation + 1) };
        let intent = ChangeIntent { discards: set_aside.first().copied(), ..ChangeIntent::default() };
        self.cluster.submit_change(entry, name, (&spec, &options), intent);
        false
    }
}
