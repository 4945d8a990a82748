//! Generates a partially connected network, with relay crashes and address changes.

use super::rng_stream;
use crate::dice::Dice;
use crate::schedule::{ConnectivityPlan, FaultOptions, Medium, PathAction, PathEvent, Scenario, Schedule};
use std::time::Duration;

/// Maximum number of host groups in a chain topology, in which each group reaches only its neighbours. At
/// this length, the two ends are five relays apart.
const CHAIN_TOPOLOGY_LENGTH_MAX: u64 = 7;
/// Mean time between two relay crashes or address changes.
const MEAN_PATH_FAULT_INTERVAL: Duration = Duration::from_secs(50);

impl Scenario {
    /// Generates a scenario with a `[paths]` table. In every topology, the link graph is connected while all
    /// hosts are up.
    pub fn generate_with_paths(seed: u64, nodes: u32, options: &FaultOptions) -> Self {
        let options = without_unrelated_faults(options);
        let mut schedule = Schedule::draw_with_messages(seed, nodes, &options);
        let mut dice = Dice::new(seed).child(rng_stream::PATHS_RNG_STREAM);
        if dice.chance(500_000) {
            (schedule.links.between, schedule.links.between_ms) = (Medium::Wan, dice.between(5, 60));
        }
        let mut plan = ConnectivityPlan::default();
        let mut zones: Vec<&str> = schedule.hosts.iter().map(|host| host.zone.as_str()).collect();
        zones.sort_unstable();
        zones.dedup();
        for zone in zones {
            let hosts = schedule.hosts.iter().filter(|host| host.zone == zone);
            let mut names: Vec<String> = hosts.map(|host| host.name.clone()).collect();
            dice.shuffle(&mut names);
            restrict_connectivity(&mut dice, &names, &mut plan);
        }
        let names = schedule.host_names();
        if dice.chance(400_000) {
            plan.no_relay = names.iter().filter(|_| dice.chance(300_000)).cloned().collect();
        }
        plan.events = generate_path_faults(&mut dice, &names, &options);
        Self { schedule, paths: Some(plan), data: None }
    }
}

/// Returns a copy of `options` that enables only process and link faults. Runs with a `[paths]` table check
/// for surplus replicas, and other faults would cause or hide such replicas.
fn without_unrelated_faults(options: &FaultOptions) -> FaultOptions {
    FaultOptions {
        // Make faults rarer: the checker should apply to most of a run, but pauses after each real partition.
        every_ms: (options.every_ms.0 * 4, options.every_ms.1 * 4),
        lost_writes: 0,
        lost_disk: 0,
        slow_disk: 0,
        full_disk: 0,
        clock_jump: 0,
        epoch: 0,
        swizzle: 0,
        partition: options.partition.min(1),
        site_cut: options.site_cut.min(1),
        weather: 0,
        stranger: 0,
        liar: 0,
        previous_version: false,
        revoke_node: 0,
        ..options.clone()
    }
}

/// Adds random connectivity restrictions within one zone.
fn restrict_connectivity(dice: &mut Dice, names: &[String], plan: &mut ConnectivityPlan) {
    let count = names.len() as u64;
    if count < 3 {
        return;
    }
    match dice.below(5) {
        // A few public hosts, the rest behind NAT.
        0 | 1 => {
            let public = dice.between(1, (count / 2).clamp(2, 4)) as usize;
            for name in &names[public..] {
                let nat = if dice.chance(700_000) { &mut plan.symmetric_nat } else { &mut plan.cone_nat };
                nat.push(name.clone());
            }
        }
        // Unreachable pairs. Neighbours in `names` always reach each other.
        2 => {
            for _ in 0..dice.between(1, count * 2) {
                let one = dice.below(count - 2);
                let other = dice.between(one + 2, count - 1);
                plan.apart.push((vec![names[one as usize].clone()], vec![names[other as usize].clone()]));
            }
        }
        // A chain of groups: each reaches only the groups next to it.
        3 => {
            let length = dice.between(3, CHAIN_TOPOLOGY_LENGTH_MAX.min(count)) as usize;
            let group = |k: usize| names.iter().skip(k).step_by(length).cloned();
            for k in 0..length - 2 {
                plan.apart.push((group(k).collect(), (k + 2..length).flat_map(group).collect()));
            }
        }
        // Two groups, joined by one or two members.
        _ => {
            let bridges = dice.between(1, (count - 2).min(2)) as usize;
            let (one, other) =
                names[bridges..].split_at(dice.between(1, count - bridges as u64 - 1) as usize);
            plan.apart.push((one.to_vec(), other.to_vec()));
        }
    }
}

fn generate_path_faults(dice: &mut Dice, names: &[String], options: &FaultOptions) -> Vec<PathEvent> {
    let (mut events, mut at_ms, end_ms) = (Vec::new(), options.quiet_s * 1_000, options.faults_s * 1_000);
    loop {
        at_ms += dice.exponential(MEAN_PATH_FAULT_INTERVAL).as_millis() as u64 + 1;
        let Some(name) = dice.pick(names).filter(|_| at_ms < end_ms) else { return events };
        let action = if dice.chance(400_000) {
            PathAction::CrashRelay { back_after_ms: dice.between(500, 40_000).min(end_ms - at_ms) }
        } else {
            PathAction::ChangeAddress(name.clone())
        };
        events.push(PathEvent { at_ms, action });
    }
}
