//! Generates a small mesh whose machines are added, retired, lost and revoked during faults.

use super::{ScheduleGenerator, choose_fault_kinds, rng_stream};
use crate::dice::Dice;
use crate::schedule::{
    Action, DATABASE_WORKLOAD, DataAction, DataKind, DiskFault, FaultOptions, Hosts, Kind, Medium, Net,
    Scenario, Schedule, StaleCommand, StorageTestPlan, Timed, TimedOperatorAction,
};
use orbweave_core::durability::TARGET_COPY_COUNT;
use std::time::Duration;

/// Possible layouts, as the number of machines in each zone.
const ZONE_LAYOUTS: [&[u32]; 10] =
    [&[3], &[3], &[4], &[5], &[6], &[1, 1, 1], &[2, 1, 1], &[2, 2], &[2, 2, 2], &[3, 2, 1]];
/// Range of the mean time between two actions of the simulated operator, in milliseconds.
const ACTION_INTERVAL_RANGE_MS: (u64, u64) = (10_000, 40_000);
/// Maximum time, in milliseconds, between the request to remove a machine and the joining of its replacement.
/// The replacement may join earlier or later than the request.
const REPLACEMENT_JOIN_OFFSET_MAX_MS: u64 = 30_000;
/// Time for which faults can still affect a machine after its removal was requested.
const FAULT_WINDOW_AFTER_REMOVAL_MS: u64 = 30_000;
const INITIAL_DEPLOY_AT_MS: u64 = 8_000;
/// Clients of keys and objects are slower in runs with a database, which gets most of the time.
const BESIDE_DATABASE_OPERATION_EVERY_MS: u64 = 2_000;
const EXCLUSIVE_WORKLOAD_NAME: &str = "counter";

/// Generator of the simulated operator's actions, such as deploys and machine replacements.
struct OperatorPlanGenerator {
    rng: Dice,
    hosts: Vec<Hosts>,
    /// For each host, its start time and the time at which its removal is requested, in milliseconds.
    host_start_and_removal_times_ms: Vec<(u64, u64)>,
    workloads: Vec<(&'static str, DataKind)>,
    /// The scheduled events that start hosts and delete workloads.
    events: Vec<Timed>,
    operator_actions: Vec<TimedOperatorAction>,
    end_ms: u64,
}

impl Scenario {
    /// Generates a scenario with a `[data]` table. The seed determines the number of nodes.
    pub fn generate_with_stored_data(seed: u64, options: &FaultOptions) -> Self {
        Self::generate_with_main_workload(seed, options, "accounts")
    }

    /// Generates such a scenario in which every host also uses an SQLite database.
    #[doc(hidden)]
    pub fn generate_with_database(seed: u64, options: &FaultOptions) -> Self {
        let mut scenario = Self::generate_with_main_workload(seed, options, DATABASE_WORKLOAD);
        scenario
            .data
            .iter_mut()
            .for_each(|plan| plan.operation_every_ms = BESIDE_DATABASE_OPERATION_EVERY_MS);
        scenario
    }

    fn generate_with_main_workload(seed: u64, options: &FaultOptions, workload: &'static str) -> Self {
        let (dice, options) = (Dice::new(seed), without_unrelated_faults(options));
        let mut operator =
            OperatorPlanGenerator::new(dice.child(rng_stream::DATA_RNG_STREAM), options.faults_s * 1_000);
        operator.generate_plan(options.quiet_s * 1_000, workload);
        let mut events = generate_faults(&dice, &operator, &options);
        let OperatorPlanGenerator {
            rng: mut dice, hosts, events: joins, operator_actions: mut actions, ..
        } = operator;
        events.extend(joins);
        events.sort_by_key(|event| event.at_ms);
        actions.sort_by_key(|event| event.at_ms);
        let mut links = Net { gossip: !options.gossip_off || dice.chance(800_000), ..Net::default() };
        if dice.chance(500_000) {
            (links.between, links.between_ms) = (Medium::Wan, dice.between(5, 60));
        }
        let data = StorageTestPlan {
            replace_after_ms: dice.between(5_000, 60_000),
            events: actions,
            ..StorageTestPlan::default()
        };
        let schedule = Schedule {
            name: format!("seed-{seed}"),
            seed: Some(seed),
            faults_s: options.faults_s,
            converge_within_s: None,
            calm_s: None,
            links,
            sky: None,
            hosts,
            events,
            repeats: Vec::new(),
            kills: None,
            measured: None,
            watched: true,
            healed: true,
            random: None,
            expectations: Vec::new(),
        };
        Self { schedule, paths: None, data: Some(data) }
    }
}

/// Returns a copy of `options` that disables the faults irrelevant to stored data. The ordinary disk loss is
/// disabled, because a disk may be destroyed only once its data has three copies. Attacks are disabled,
/// because voters are trusted.
fn without_unrelated_faults(options: &FaultOptions) -> FaultOptions {
    FaultOptions {
        lost_disk: 0,
        clock_jump: 0,
        epoch: 0,
        gateways_lost: 0,
        refusal: 0,
        stranger: 0,
        liar: 0,
        lasts_ms: (options.lasts_ms.0, options.lasts_ms.1.min(45_000).max(options.lasts_ms.0)),
        ..options.clone()
    }
}

/// Generates random faults. Each fault affects only machines that are part of the mesh at that time.
/// Partitions and crashes are always enabled.
fn generate_faults(dice: &Dice, operator: &OperatorPlanGenerator, options: &FaultOptions) -> Vec<Timed> {
    let mut enabled = choose_fault_kinds(&mut dice.child(rng_stream::HOSTS_RNG_STREAM), options);
    enabled.extend([Kind::Crash, Kind::Partition]);
    let weighted = Kind::EVENTS.into_iter().filter(|kind| enabled.contains(kind));
    // Capped, since weights come from a file.
    let weighted: Vec<Kind> = weighted
        .flat_map(|kind| std::iter::repeat_n(kind, options.weight(kind).min(1_000) as usize))
        .collect();
    let mut draw =
        ScheduleGenerator::new(dice.child(rng_stream::FAULTS_RNG_STREAM), Vec::new(), enabled, options);
    let mean = Duration::from_millis(draw.rng.between(options.every_ms.0, options.every_ms.1));
    let mut at = options.quiet_s * 1_000;
    loop {
        at += draw.rng.exponential(mean).as_millis() as u64 + 1;
        let Some(kind) = draw.rng.pick(&weighted).copied().filter(|_| at < operator.end_ms) else {
            return draw.into_events();
        };
        let present = operator.hosts.iter().zip(&operator.host_start_and_removal_times_ms);
        let present = present.filter(|(_, (from, to))| {
            (*from..to.saturating_add(FAULT_WINDOW_AFTER_REMOVAL_MS)).contains(&at)
        });
        draw.hosts = present.map(|(host, _)| host.clone()).collect();
        if !draw.hosts.is_empty() {
            draw.add_fault(kind, at);
        }
    }
}

impl OperatorPlanGenerator {
    fn new(dice: Dice, end_ms: u64) -> Self {
        let (hosts, service, workloads) = (Vec::new(), Vec::new(), Vec::new());
        Self {
            rng: dice,
            hosts,
            host_start_and_removal_times_ms: service,
            workloads,
            events: Vec::new(),
            operator_actions: Vec::new(),
            end_ms,
        }
    }

    fn generate_plan(&mut self, quiet_ms: u64, main_workload: &'static str) {
        let layout = self.rng.pick(&ZONE_LAYOUTS).copied().unwrap_or_default();
        let grows = self.rng.chance(400_000);
        let mut at = quiet_ms;
        for (site, count) in (0..).zip(layout) {
            for _ in 0..*count {
                let is_late = grows && !self.hosts.is_empty();
                at += if is_late { self.rng.between(500, 20_000) } else { 0 };
                self.add_machine(site, if is_late { at } else { 0 });
            }
        }
        let grown_at_ms = self
            .host_start_and_removal_times_ms
            .get(TARGET_COPY_COUNT - 1)
            .filter(|_| grows)
            .map(|times| times.0);
        self.workloads.push((main_workload, DataKind::Stores));
        for other in [("photos", DataKind::StoresAcrossZones), (EXCLUSIVE_WORKLOAD_NAME, DataKind::Exclusive)]
        {
            self.workloads.extend(self.rng.chance(500_000).then_some(other));
        }
        for (workload, kind) in self.workloads.clone() {
            self.add_deploy_action(INITIAL_DEPLOY_AT_MS, (workload, kind), self.hosts[0].name.clone());
        }
        let mean =
            Duration::from_millis(self.rng.between(ACTION_INTERVAL_RANGE_MS.0, ACTION_INTERVAL_RANGE_MS.1));
        loop {
            at += self.rng.exponential(mean).as_millis() as u64 + 1;
            if at >= self.end_ms {
                break;
            }
            self.add_random_action(at);
        }
        self.add_disk_faults(quiet_ms, grown_at_ms);
        for workload in ["orders", "tills"] {
            if self.rng.chance(400_000) {
                self.add_concurrent_changes(workload, quiet_ms);
            }
        }
        // Exclusive work stays in its zone, so it needs three nodes there in the end.
        if self.workloads.iter().any(|(name, _)| *name == EXCLUSIVE_WORKLOAD_NAME) {
            for _ in layout[0] as usize..TARGET_COPY_COUNT {
                self.add_machine(0, self.end_ms);
            }
        }
    }

    /// Returns the hosts that are in service at a time, in random order.
    fn serving_hosts(&mut self, at_ms: u64) -> Vec<usize> {
        let times = self.host_start_and_removal_times_ms.iter().enumerate();
        let mut serving: Vec<usize> =
            times.filter(|(_, (from, to))| (*from..*to).contains(&at_ms)).map(|(i, _)| i).collect();
        self.rng.shuffle(&mut serving);
        serving
    }

    fn add_action(&mut self, at_ms: u64, action: DataAction) {
        self.operator_actions.push(TimedOperatorAction { at_ms: at_ms.min(self.end_ms), action });
    }

    /// Adds faults of single disks. `grown_at_ms` is the time by which the first machines have joined.
    fn add_disk_faults(&mut self, quiet_ms: u64, grown_at_ms: Option<u64>) {
        use DiskFault::{FlipValues, LosePages, Rewrite, RollBack, Wipe, WipeWhileOneLags};
        let times = (quiet_ms.min(self.end_ms), self.end_ms);
        let damage = |this: &mut Self, at_ms, i: usize, fault| {
            this.add_action(at_ms, DataAction::DamageDisk { node: this.hosts[i].name.clone(), fault });
        };
        if let Some(at_ms) = grown_at_ms.filter(|_| self.rng.chance(800_000)) {
            let victim = self.rng.below(TARGET_COPY_COUNT as u64) as usize;
            damage(self, at_ms, victim, WipeWhileOneLags);
        }
        for _ in 0..self.rng.below(4) {
            let at_ms = self.rng.between(times.0, times.1);
            let fault = self
                .rng
                .pick(&[Wipe, WipeWhileOneLags, RollBack, RollBack, LosePages, FlipValues, Rewrite])
                .copied();
            if let Some((fault, victim)) = fault.zip(self.serving_hosts(at_ms).pop()) {
                damage(self, at_ms, victim, fault);
            }
        }
        // Wipes in turn. The exclusive work is stopped, so that no write hides that a copy is missing.
        let exclusive = (EXCLUSIVE_WORKLOAD_NAME, DataKind::Exclusive);
        if self.workloads.contains(&exclusive) && self.rng.chance(400_000) {
            let at_ms = self.rng.between(times.0, times.0.midpoint(times.1));
            let mut victims = self.serving_hosts(at_ms);
            victims.retain(|i| self.hosts[*i].site == 0);
            let Some(entry) = victims.first().map(|i| self.hosts[*i].name.clone()) else { return };
            let action = Action::Delete { workload: EXCLUSIVE_WORKLOAD_NAME.into(), node: entry.clone() };
            self.events.push(Timed { at_ms, action, part_of: None });
            self.add_deploy_action(at_ms + 90_000, exclusive, entry);
            victims.into_iter().for_each(|victim| damage(self, at_ms + 1_000, victim, Wipe));
        }
    }

    /// Adds a partition, and commands for one workload on both of its sides.
    fn add_concurrent_changes(&mut self, workload: &str, quiet_ms: u64) {
        use StaleCommand::{Delete, Deploy, DeployStateless, Scale};
        const COMMAND_WINDOW_MS: u64 = 20_000;
        let split_ms = self.rng.between(quiet_ms.min(self.end_ms), self.end_ms);
        let hosts: Vec<String> =
            self.serving_hosts(split_ms).into_iter().map(|i| self.hosts[i].name.clone()).collect();
        let join_ms = split_ms + COMMAND_WINDOW_MS + self.rng.between(5_000, 20_000);
        if hosts.len() < 2 || join_ms >= self.end_ms {
            return;
        }
        // Both sides can have a majority if nodes join only one of them.
        let mut starts = self.host_start_and_removal_times_ms.iter().map(|(start, _)| *start);
        let is_growing =
            starts.any(|start| start > 0 && (split_ms.saturating_sub(60_000)..join_ms).contains(&start));
        let kind =
            if !is_growing && self.rng.chance(600_000) { DataKind::Exclusive } else { DataKind::Stores };
        let (small, large) = hosts.split_at(self.rng.between(1, hosts.len() as u64 / 2) as usize);
        let stale =
            |command, at: &String| DataAction::Stale { workload: workload.into(), command, at: at.clone() };
        let earlier = [None, None, Some(Deploy(kind)), (kind == DataKind::Stores).then_some(DeployStateless)];
        let earlier = self.rng.pick(&earlier).copied().flatten();
        earlier
            .into_iter()
            .for_each(|command| self.add_action(split_ms.saturating_sub(10_000), stale(command, &large[0])));
        for side in [large, small] {
            let commands = if earlier.is_some() {
                &[Deploy(kind), Deploy(kind), Scale, Delete][..]
            } else {
                &[Deploy(kind)]
            };
            for _ in 0..self.rng.between(1, 2) {
                let (at_ms, command) =
                    (split_ms + 1 + self.rng.below(COMMAND_WINDOW_MS), self.rng.pick(commands).copied());
                self.add_action(at_ms, stale(command.unwrap_or(Scale), &side[0]));
            }
        }
        let partition = [(split_ms, Action::Split(small.to_vec())), (join_ms, Action::Join(small.to_vec()))];
        self.events.extend(partition.map(|(at_ms, action)| Timed { at_ms, action, part_of: None }));
        self.add_action(join_ms, DataAction::Settle(workload.into()));
    }

    /// Adds a machine to a zone.
    fn add_machine(&mut self, site: u32, at_ms: u64) {
        let (name, at_ms) = (format!("node-{}", self.hosts.len()), at_ms.min(self.end_ms));
        let host = Hosts { site, zone: format!("zone-{site}"), spare: at_ms > 0, ..Hosts::one(&name) };
        if host.spare {
            self.events.push(Timed { at_ms, action: Action::Start(vec![name]), part_of: None });
        }
        self.hosts.push(host);
        self.host_start_and_removal_times_ms.push((at_ms, u64::MAX));
    }

    fn add_deploy_action(&mut self, at_ms: u64, (workload, kind): (&str, DataKind), at: String) {
        let replicas = self.rng.between(1, 3) as u32;
        let action = DataAction::Deploy { workload: workload.into(), kind, replicas, at };
        self.add_action(at_ms, action);
    }

    fn add_random_action(&mut self, at_ms: u64) {
        let serving = self.serving_hosts(at_ms);
        let ([victim, entry, ..], Some(&(workload, kind))) = (&serving[..], self.rng.pick(&self.workloads))
        else {
            return;
        };
        let (node, at) = (self.hosts[*victim].name.clone(), self.hosts[*entry].name.clone());
        let removal = match self.rng.below(16) {
            0..5 => DataAction::Retire { node, at },
            5..9 => DataAction::Lose(node),
            9..11 => DataAction::Revoke { node, at },
            11..14 => {
                let may_vote = |host: &&Hosts| kind != DataKind::Exclusive || host.site == 0;
                let eligible = serving.iter().map(|i| &self.hosts[*i]).filter(may_vote);
                let mut voters: Vec<String> = eligible.map(|host| host.name.clone()).collect();
                voters.truncate(if voters.len() >= 5 && self.rng.chance(200_000) {
                    5
                } else {
                    TARGET_COPY_COUNT
                });
                if voters.len() >= TARGET_COPY_COUNT {
                    let action = DataAction::Order { workload: workload.into(), voters, at };
                    self.operator_actions.push(TimedOperatorAction { at_ms, action });
                }
                return;
            }
            14 => return self.add_deploy_action(at_ms, (workload, kind), at),
            _ => {
                // A deleted workload's data is kept, and migrates like any other data.
                let action = Action::Delete { workload: workload.into(), node };
                self.events.push(Timed { at_ms, action, part_of: None });
                let again = at_ms + self.rng.between(5_000, 60_000);
                return self.add_deploy_action(again, (workload, kind), at);
            }
        };
        self.operator_actions.push(TimedOperatorAction { at_ms, action: removal });
        self.host_start_and_removal_times_ms[*victim].1 = at_ms;
        let joins = (at_ms + self.rng.below(2 * REPLACEMENT_JOIN_OFFSET_MAX_MS))
            .saturating_sub(REPLACEMENT_JOIN_OFFSET_MAX_MS);
        self.add_machine(self.hosts[*victim].site, joins.max(INITIAL_DEPLOY_AT_MS));
    }
}
