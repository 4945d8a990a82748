//! Applies a schedule's actions to the cluster.

use super::ActiveRun;
use crate::adversary;
use crate::cluster::outputs::START_FAILURE_ENV_VAR;
use crate::cluster::record_reader::record_precedence;
use crate::disk::Disk;
use crate::schedule::{Action, Deploy, Kind, ServiceLine, Timed, WeatherLine};
use crate::world::BEGIN;
use orbweave_core::cordon::Cordon;
use orbweave_core::exclusive::Exclusive;
use orbweave_core::interface::Input;
use orbweave_core::job::ticket::JobSpec;
use orbweave_core::lineage::ChangeIntent;
use orbweave_core::quota::Quota;
use orbweave_core::workload::{Revision, Rollout, WorkloadOptions};
use orbweave_core::{Node, WorkloadSpec};
use orbweave_model::{Namespace, NodeId, Wall, WorkloadName};
use orbweave_scheduler::quota::Bounds;
use orbweave_state::record::RecordId;
use orbweave_trust::Release;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A log of the commands that the simulated operators have issued and of the hosts that they have removed.
#[derive(Debug, Default)]
pub(super) struct OperatorLog {
    /// Last submitted specification of each workload.
    pub workload_specs: BTreeMap<String, WorkloadSpec>,
    /// Options submitted with each workload's specification.
    pub workload_options: BTreeMap<String, WorkloadOptions>,
    /// The most recent revision of each workload that does not fail at startup.
    pub last_good_revisions: BTreeMap<String, Revision>,
    /// Hosts that are permanently lost.
    pub lost_hosts: BTreeSet<usize>,
    /// Hosts whose key has been revoked.
    pub revoked_hosts: BTreeSet<usize>,
    /// Hosts that left gracefully, each with the incarnation that left.
    pub graceful_leaves: BTreeSet<(usize, u32)>,
    /// The host indices of crashed gateways. The key is the host name that the `LoseGateways` action used to
    /// identify the zone.
    pub crashed_gateways: BTreeMap<String, Vec<usize>>,
    /// Generation of the latest cordon record for each host.
    pub cordon_generations: BTreeMap<usize, u64>,
    /// Generation of the latest quota record for each namespace.
    pub quota_generations: BTreeMap<Namespace, u64>,
    /// Submitted jobs, by name.
    pub jobs: BTreeMap<String, JobSpec>,
    /// Time of each workload's last submission.
    pub submission_time_by_workload: BTreeMap<String, Wall>,
    /// Host and command ID of the latest submission of each record.
    pub host_and_command_by_record: BTreeMap<RecordId, (usize, u64)>,
}

impl ActiveRun {
    /// Applies a scheduled event's action, and counts the fault in the run's coverage statistics.
    pub fn apply_event(&mut self, event: &Timed) {
        self.cluster.disturb();
        let took_effect = self.perform_action(&event.action);
        let counts = match event.part_of {
            // Counted when a crash actually loses non-durable writes, whichever event slowed the disk.
            Some(Kind::LostWrites) => false,
            // A full disk counts only if it rejected a write before it was freed.
            Some(Kind::FullDisk) => matches!(event.action, Action::FreeDisk(_)),
            _ => true,
        };
        if let Some(kind) = event.part_of.filter(|_| took_effect && counts) {
            self.metrics.borrow_mut().record_fault(kind);
        }
    }

    pub(super) fn find_host(&self, name: &str) -> Option<usize> {
        self.cluster.host_named(name)
    }

    pub(super) fn find_hosts(&self, names: &[String]) -> Vec<usize> {
        names.iter().filter_map(|name| self.find_host(name)).collect()
    }

    /// Performs an action and returns whether it had any effect.
    fn perform_action(&mut self, action: &Action) -> bool {
        match action {
            Action::Crash(nodes) => self.for_each_host(nodes, |stage, i| {
                let on = stage.cluster.hosts[i].node.is_some();
                if stage.cluster.lose_power(i) {
                    stage.metrics.borrow_mut().record_fault(Kind::LostWrites);
                }
                on
            }),
            Action::Start(nodes) => self.for_each_host(nodes, |stage, i| stage.start_host(i)),
            Action::Freeze(nodes) => self.for_each_host(nodes, |stage, i| {
                let up = stage.cluster.hosts[i].is_up();
                if up {
                    stage.cluster.freeze(i);
                }
                up
            }),
            Action::Thaw(nodes) => self.for_each_host(nodes, |stage, i| {
                let frozen = stage.cluster.hosts[i].frozen;
                if frozen {
                    stage.cluster.thaw(i);
                }
                frozen
            }),
            Action::LoseGateways(node) => self.crash_gateways(node),
            Action::ReturnGateways(node) => self.restart_gateways(node),
            Action::Replace { node, by } => self.replace_host(node, by),
            Action::Clone { node, on } => self.clone_host(node, on),
            Action::Cut { from, to } => self.for_each_pair(from, to, |stage, a, b| stage.cluster.cut(a, b)),
            Action::Mend { from, to } => self.for_each_pair(from, to, |stage, a, b| stage.cluster.mend(a, b)),
            Action::Split(side) => {
                self.for_each_pair_across_partition(side, |stage, a, b| stage.cluster.cut(a, b))
            }
            Action::Join(side) => {
                let hosts = self.find_hosts(side).into_iter().collect();
                self.metrics.borrow_mut().start_reconvergence_measurement(&self.cluster, hosts);
                self.for_each_pair_across_partition(side, |stage, a, b| stage.cluster.mend(a, b))
            }
            Action::MendAll => {
                self.cluster.heal();
                true
            }
            Action::Weather(weather) => {
                self.cluster.set_weather((*weather).into());
                *weather != WeatherLine::default()
            }
            Action::Admit { adversary, node, seed } => self.start_adversary(adversary, node, *seed),
            Action::Topics(line) => {
                self.set_topics(line);
                true
            }
            Action::Stores(line) => {
                self.add_shared_store(line);
                true
            }
            Action::Deploy(deploy) => self.deploy(deploy),
            Action::Publish(line) => self.publish_messages(line),
            Action::RunJob { job, node, tasks, lot, stewards, from } => {
                let (stewards, entry) = (self.find_hosts(stewards), self.host_for_operator_command(node));
                let mut spec = self.cluster.job(*tasks, *lot, &stewards);
                let source = from.as_ref().and_then(|from| self.operator_log.jobs.get_key_value(from));
                spec.source = source.and_then(|(name, source)| self.cluster.source(name, source));
                self.operator_log.jobs.insert(job.clone(), spec.clone());
                entry.map(|i| self.cluster.submit_job(i, job, &spec)).is_some()
            }
            Action::ChangeVoters { workload, node, voters } => self.change_voters(workload, node, voters),
            Action::Delete { workload, node } => self.delete_workload(workload, node),
            Action::RevokeNode { node, at } => self.revoke_node(node, at),
            Action::Cordon { node, service, at } => self.submit_cordon(node, *service, at),
            Action::Quota { namespace, bounds, at } => self.submit_quota(namespace, *bounds, at),
            Action::RevokePublisher { at } => {
                let key = self.cluster.world.second_publisher_key();
                self.submit_revocation(at, key)
            }
            Action::Leave(node)
            | Action::FillDisk(node)
            | Action::FreeDisk(node)
            | Action::BackUp(node)
            | Action::RestoreBackup(node)
            | Action::DeleteStore(node)
            | Action::ForgetTime(node)
            | Action::Break(node)
            | Action::Repair(node)
            | Action::SlowDisk { node, .. }
            | Action::JumpClock { node, .. }
            | Action::FailInstances { node, .. } => match self.find_host(node) {
                Some(i) => self.perform_action_on_host(action, i),
                None => false,
            },
        }
    }

    fn perform_action_on_host(&mut self, action: &Action, i: usize) -> bool {
        let (time, now_ms) = (self.cluster.time, BEGIN.0 + self.now_ms());
        let host = &mut self.cluster.hosts[i];
        match action {
            Action::Leave(_) if host.is_up() => {
                self.operator_log.graceful_leaves.insert((i, host.life));
                self.cluster.send_input(i, Input::Stop);
            }
            // These faults have no effect on a host that is off.
            Action::FillDisk(_) | Action::Break(_) | Action::JumpClock { .. } if host.node.is_none() => {
                return false;
            }
            Action::BackUp(_) => host.backup = Some(host.disk.backup()),
            Action::RestoreBackup(_) | Action::DeleteStore(_) if host.node.is_some() || host.life == 0 => {
                return false;
            }
            Action::RestoreBackup(_) => match host.backup.take() {
                Some(backup) => host.disk = backup,
                None => return false,
            },
            Action::DeleteStore(_) => host.disk = Disk::default(),
            // The clock of a machine that has never run was set during its installation.
            Action::ForgetTime(_) if host.life == 0 => return false,
            Action::SlowDisk { ms: 1.., .. } if host.node.is_none() => return false,
            Action::FillDisk(_) => host.disk_full = true,
            Action::FreeDisk(_) => {
                host.disk_full = false;
                return host.disk.refuses();
            }
            Action::SlowDisk { ms: 0, .. } => host.slow_disk = None,
            Action::SlowDisk { ms, .. } => host.slow_disk = Some(Duration::from_millis(*ms)),
            Action::Break(_) => host.options.broken = true,
            Action::Repair(_) => host.options.broken = false,
            Action::JumpClock { ms, .. } => {
                let wall_time = host.now(time).wall;
                host.options.clock.step_wall_clock(*ms, wall_time);
                host.clock_set_at = time;
            }
            Action::ForgetTime(_) => {
                host.options.clock.skew_ms = i64::try_from(now_ms).map_or(i64::MIN, |ms| -ms);
            }
            Action::FailInstances { workload, .. } => {
                let any = host.instances.values().any(|instance| instance.running);
                self.cluster.fail_instances(i, workload.as_deref());
                return any;
            }
            _ => return false,
        }
        true
    }

    fn for_each_host(&mut self, nodes: &[String], act: impl Fn(&mut Self, usize) -> bool) -> bool {
        let mut any = false;
        for i in self.find_hosts(nodes) {
            any |= act(self, i);
        }
        any
    }

    fn for_each_pair(
        &mut self,
        from: &[String],
        to: &[String],
        act: impl Fn(&mut Self, usize, usize),
    ) -> bool {
        let mut any = false;
        for a in self.find_hosts(from) {
            for b in self.find_hosts(to) {
                if a != b {
                    act(self, a, b);
                    any = true;
                }
            }
        }
        any
    }

    fn for_each_pair_across_partition(
        &mut self,
        side: &[String],
        act: impl Fn(&mut Self, usize, usize),
    ) -> bool {
        let side: BTreeSet<usize> = self.find_hosts(side).into_iter().collect();
        let mut any = false;
        for a in 0..self.cluster.hosts.len() {
            for b in 0..self.cluster.hosts.len() {
                if side.contains(&a) != side.contains(&b) {
                    act(self, a, b);
                    any = true;
                }
            }
        }
        any
    }

    /// Starts a host unless it is running, lost or revoked. Returns whether it was started.
    pub fn start_host(&mut self, i: usize) -> bool {
        let can_start = self.cluster.hosts[i].node.is_none()
            && !self.operator_log.lost_hosts.contains(&i)
            && !self.operator_log.revoked_hosts.contains(&i);
        if can_start {
            self.cluster.boot(i);
        }
        can_start
    }

    fn crash_gateways(&mut self, node: &str) -> bool {
        let Some(i) = self.find_host(node) else { return false };
        let (island, zone) = (self.cluster.island_by_host[i], self.cluster.hosts[i].options.zone.clone());
        let entry = self.cluster.on_land_of(island, &zone).find_map(|(_, host)| host.up());
        let own = entry.and_then(|node| node.zones().into_iter().find(|zone| zone.own));
        let gateways = own.map(|own| own.gateways).unwrap_or_default();
        let lost: Vec<usize> = gateways.iter().filter_map(|id| self.cluster.host_of(id)).collect();
        lost.iter().for_each(|i| self.cluster.kill(*i));
        let any = !lost.is_empty();
        self.operator_log.crashed_gateways.entry(node.to_owned()).or_default().extend(lost);
        any
    }

    fn restart_gateways(&mut self, node: &str) -> bool {
        let lost = self.operator_log.crashed_gateways.remove(node).unwrap_or_default();
        lost.into_iter().map(|i| self.start_host(i)).fold(false, |any, started| any | started)
    }

    fn replace_host(&mut self, node: &str, by: &str) -> bool {
        let (Some(old), Some(new)) = (self.find_host(node), self.find_host(by)) else { return false };
        self.cluster.kill(old);
        self.operator_log.lost_hosts.insert(old);
        self.start_host(new)
    }

    fn clone_host(&mut self, node: &str, on: &str) -> bool {
        let (Some(original), Some(clone)) = (self.find_host(node), self.find_host(on)) else { return false };
        let is_lost = self.operator_log.lost_hosts.contains(&original)
            || self.operator_log.revoked_hosts.contains(&original);
        let started = !is_lost && self.cluster.clone_to(original, clone);
        if started {
            // Once stopped, the clone is never restarted.
            self.operator_log.lost_hosts.insert(clone);
        }
        started
    }

    fn start_adversary(&mut self, adversary: &str, node: &str, seed: u64) -> bool {
        let Some(i) = self.find_host(node).filter(|i| self.cluster.hosts[*i].is_up()) else { return false };
        let Some(adversary) = adversary::by_name(adversary, seed, i) else { return false };
        self.cluster.add_adversary(adversary);
        true
    }

    /// Returns the host that receives an operator's command: the host named `node` if it is usable, or else
    /// the next usable host of the same mesh (island).
    pub(super) fn host_for_operator_command(&self, node: &str) -> Option<usize> {
        let first = self.find_host(node)?;
        let island = &self.cluster.hosts_by_island[self.cluster.island_by_host[first]];
        let from = island.partition_point(|i| *i < first);
        let is_usable = |i: &usize| {
            self.cluster.hosts[*i].is_up()
                && !self.operator_log.revoked_hosts.contains(i)
                && !self.cluster.is_controlled(*i)
        };
        island[from..].iter().chain(&island[..from]).copied().find(is_usable)
    }

    fn deploy(&mut self, deploy: &Deploy) -> bool {
        let world = &self.cluster.world;
        let mut spec = world.spec(&deploy.workload, deploy.replicas);
        let sequence = deploy.release;
        spec.release = world.release_of(&deploy.workload, sequence, deploy.bytes, deploy.second_publisher);
        spec.requires = deploy.requires.parse().unwrap_or_default();
        spec.need.cpu_milli = deploy.cpu_milli;
        spec.need.power_milliwatt = deploy.power_milliwatt;
        spec.namespace = deploy.namespace.clone();
        (spec.reconcile, spec.partition) = (deploy.reconcile, deploy.partition);
        spec.exclusive = deploy.exclusive.as_ref().map(|line| Exclusive {
            voters: self.find_hosts(&line.voters).into_iter().map(|i| self.cluster.hosts[i].id).collect(),
            lease_ms: line.lease_ms,
            next: None,
        });
        spec.policy = (!deploy.policy.is_empty()).then(|| deploy.policy.clone());
        if deploy.variable > 0 {
            spec.env.insert("VARIABLE".into(), deploy.variable.to_string());
        }
        let bad = deploy.bad && self.operator_log.last_good_revisions.contains_key(&deploy.workload);
        if bad {
            spec.env.insert(START_FAILURE_ENV_VAR.into(), "yes".into());
        }
        spec.rollout = deploy.rollout.map(|line| Rollout {
            max_unavailable: line.at_a_time,
            settle_ms: line.settle_ms,
            paused: false,
            previous: self.operator_log.last_good_revisions.get(&deploy.workload).cloned(),
            attempt: None,
            proven: None,
        });
        let revision = spec.revision();
        let submitted = self.submit_workload(&deploy.workload, spec, &deploy.node);
        if submitted && !bad {
            let generation =
                self.operator_log.workload_specs.get(&deploy.workload).map_or(0, |spec| spec.generation);
            let revision = Revision { generation, ..revision };
            self.operator_log.last_good_revisions.insert(deploy.workload.clone(), revision);
        }
        submitted
    }

    /// Submits the next generation of a workload. Returns `false` if no host can receive it.
    pub fn submit_workload(&mut self, workload: &str, mut spec: WorkloadSpec, node: &str) -> bool {
        let Some(i) = self.host_for_operator_command(node) else { return false };
        let previous = self.operator_log.workload_specs.get(workload);
        spec.generation = previous.map_or(0, |previous| previous.generation) + 1;
        let now = self.cluster.wall();
        spec.grow_from(
            previous.zip(self.operator_log.submission_time_by_workload.get(workload).copied()),
            now,
        );
        self.operator_log.submission_time_by_workload.insert(workload.to_owned(), now);
        spec.origin = Some(self.cluster.hosts[i].id);
        let options = self.operator_log.workload_options.get(workload).cloned().unwrap_or_default();
        let command = match self.name_with_lineage(workload) {
            Some(name) => self.cluster.submit_change(i, &name, (&spec, &options), ChangeIntent::default()),
            None => self.cluster.submit_with(i, workload, &spec, &options),
        };
        self.log_submission(i, command);
        self.operator_log.workload_specs.insert(workload.to_owned(), spec);
        true
    }

    /// Returns a workload's name if its versions have lineages. Only runs with a `[data]` table resolve conflicts,
    /// so the others submit as earlier releases do.
    fn name_with_lineage(&self, workload: &str) -> Option<WorkloadName> {
        self.cluster.storage_test_workloads().find(|name| name.as_str() == workload).cloned()
    }

    fn change_voters(&mut self, workload: &str, node: &str, voters: &[String]) -> bool {
        let known = self.operator_log.workload_specs.get(workload).filter(|spec| !spec.deleted).cloned();
        let Some((known, i)) = known.zip(self.host_for_operator_command(node)) else { return false };
        let Ok(name) = workload.parse::<WorkloadName>() else { return false };
        let voters: Vec<NodeId> =
            self.find_hosts(voters).into_iter().map(|i| self.cluster.hosts[i].id).collect();
        if known.exclusive.is_none() {
            return self.change_store_voters(&name, (known, i), voters, node);
        }
        let Some(next) = known.exclusive.as_ref().map(|exclusive| exclusive.followed_by(voters)) else {
            return false;
        };
        // A change that the node would reject must not be recorded as the desired state.
        let is_accepted = |node: &Node| {
            node.exclusive(&name) == known.exclusive.as_ref() && node.may_be_lent_by(&name, &next).is_ok()
        };
        let is_accepted = self.cluster.hosts[i].up().is_some_and(is_accepted);
        is_accepted && self.submit_workload(workload, WorkloadSpec { exclusive: Some(next), ..known }, node)
    }

    /// Changes the voters of a workload's shared store.
    fn change_store_voters(
        &mut self,
        name: &WorkloadName,
        (known, i): (WorkloadSpec, usize),
        voters: Vec<NodeId>,
        node: &str,
    ) -> bool {
        let stores = self
            .operator_log
            .workload_options
            .get_mut(name.as_str())
            .and_then(|options| options.stores.as_mut());
        let Some(stores) = stores else { return false };
        let next = stores.voters.followed_by(voters);
        let is_accepted = |node: &Node| {
            node.store_voters(name) == Some(&stores.voters) && node.may_be_lent_by(name, &next).is_ok()
        };
        if !self.cluster.hosts[i].up().is_some_and(is_accepted) {
            return false;
        }
        stores.voters = next;
        self.submit_workload(name.as_str(), known, node)
    }

    pub(super) fn delete_workload(&mut self, workload: &str, node: &str) -> bool {
        let known = self.operator_log.workload_specs.get(workload).filter(|spec| !spec.deleted);
        let Some((known, i)) = known.zip(self.host_for_operator_command(node)) else { return false };
        // `orbweave delete` reads the voters from its node, and fails if that node does not know the workload.
        if self
            .name_with_lineage(workload)
            .is_some_and(|name| self.cluster.hosts[i].up().is_none_or(|node| node.spec_of(&name).is_none()))
        {
            return false;
        }
        let deletion = WorkloadSpec::deletion(known.generation + 1);
        let spec = WorkloadSpec { exclusive: known.exclusive.clone(), ..deletion };
        let mut options = WorkloadOptions::default();
        options.stores =
            self.operator_log.workload_options.get(workload).and_then(|options| options.stores.clone());
        let command = match self.name_with_lineage(workload) {
            Some(name) => self.cluster.submit_change(i, &name, (&spec, &options), ChangeIntent::default()),
            None => self.cluster.submit_record(
                i,
                self.cluster.world.record_with(workload, &spec, &options, self.cluster.wall()),
            ),
        };
        self.log_submission(i, command);
        self.operator_log.workload_specs.insert(workload.to_owned(), spec);
        true
    }

    pub(super) fn submit_cordon(&mut self, node: &str, service: ServiceLine, at: &str) -> bool {
        let (Some(target), Some(i)) = (self.find_host(node), self.host_for_operator_command(at)) else {
            return false;
        };
        let generation = self.operator_log.cordon_generations.entry(target).or_default();
        *generation += 1;
        let cordon = Cordon { generation: *generation, service: service.into() };
        let id = self.cluster.hosts[target].id;
        let record = self.cluster.world.cordon(id, &cordon, self.cluster.wall());
        self.submit_and_log(i, record);
        true
    }

    fn submit_quota(&mut self, namespace: &Namespace, bounds: Bounds, at: &str) -> bool {
        let Some(i) = self.host_for_operator_command(at) else { return false };
        let generation = self.operator_log.quota_generations.entry(namespace.clone()).or_default();
        *generation += 1;
        let quota = Quota { generation: *generation, bounds };
        let record = self.cluster.world.quota(namespace, &quota, self.cluster.wall());
        self.submit_and_log(i, record);
        true
    }

    pub(super) fn revoke_node(&mut self, node: &str, at: &str) -> bool {
        let Some(victim) = self.find_host(node) else { return false };
        if self.host_for_operator_command(at).is_none_or(|entry| entry == victim) {
            return false;
        }
        self.operator_log.revoked_hosts.insert(victim);
        let key = self.cluster.hosts[victim].key.public();
        self.submit_revocation(at, key)
    }

    fn submit_revocation(&mut self, at: &str, key: orbweave_model::PublicKey) -> bool {
        let Some(i) = self.host_for_operator_command(at) else { return false };
        let record = self.cluster.world.revocation(key, self.cluster.wall());
        self.submit_and_log(i, record);
        true
    }

    /// Submits a record to host `i` and logs the submission.
    pub fn submit_and_log(&mut self, i: usize, record: Vec<u8>) {
        let command = self.cluster.submit_record(i, record);
        self.log_submission(i, command);
    }

    fn log_submission(&mut self, i: usize, command: u64) {
        let read = |(i, command): (usize, u64)| {
            self.cluster.hosts[i].submission(command).and_then(|bytes| self.cluster.read(bytes))
        };
        let Some(record) = read((i, command)) else { return };
        // Of two records from the same millisecond, nodes keep the one that sorts higher, which may be the
        // earlier one.
        let previous = self.operator_log.host_and_command_by_record.get(record.id()).copied().and_then(read);
        if previous.is_none_or(|previous| record_precedence(&record) >= record_precedence(&previous)) {
            self.operator_log.host_and_command_by_record.insert(record.id().clone(), (i, command));
        }
    }

    /// Returns whether host `i` has the workload's component and could serve it to peers.
    pub fn has_component(&self, i: usize, spec: &WorkloadSpec) -> bool {
        let release = Release::read(&spec.release, &*self.cluster.signature_cache);
        release.is_ok_and(|release| self.cluster.hosts[i].stored_blobs.contains(&release.blake3))
    }
}
