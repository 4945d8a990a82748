//! Generates operator commands: deploys, updates, deletions, revocations, cordons and quotas.

use super::ScheduleGenerator;
use crate::dice::Dice;
use crate::schedule::{Action, Deploy, RolloutLine, ServiceLine, Timed};
use orbweave_model::Namespace;
use orbweave_scheduler::policy::{Near, Policy, Preference, Spread, Target};
use orbweave_scheduler::quota::Bounds;
use std::collections::BTreeSet;
use std::time::Duration;

/// Limit on the share of nodes that are out of service: at most one in this many nodes is cordoned or
/// drained.
const CORDONED_AT_MOST_ONE_IN: usize = 5;
/// Maximum number of nodes whose key is revoked.
const REVOKED_NODES_MAX: u32 = 2;

impl ScheduleGenerator<'_> {
    /// Adds operator commands at random times in the fault phase.
    pub(super) fn add_operator_commands(&mut self, dice: &mut Dice) {
        let o = self.options;
        let mean = Duration::from_millis(o.change_every_ms);
        let mut known: Vec<Deploy> = Vec::new();
        let (mut nodes_revoked, mut publisher_revoked) = (0, false);
        let mut out_of_service = BTreeSet::new();
        // The first workload is deployed before the first fault.
        let mut at = o.quiet_s * 500;
        while at < o.faults_s * 1_000 && o.workloads > 0 {
            let weights = [
                o.deploy,
                if known.is_empty() { 0 } else { o.delete },
                if nodes_revoked < REVOKED_NODES_MAX && !known.is_empty() { o.revoke_node } else { 0 },
                if publisher_revoked || known.is_empty() { 0 } else { o.revoke_publisher },
                if known.is_empty() { 0 } else { o.cordon },
                if known.is_empty() { 0 } else { o.quota },
            ];
            let mut remaining = dice.below(weights.iter().map(|w| u64::from(*w)).sum());
            let which = weights.iter().position(|w| match remaining.checked_sub(u64::from(*w)) {
                Some(rest) => {
                    remaining = rest;
                    false
                }
                None => true,
            });
            let node = self.hosts[dice.below(self.initial_host_count as u64) as usize].name.clone();
            let action = match which {
                Some(0) => {
                    let deploy = self.random_deploy(dice, &mut known, node, publisher_revoked);
                    Some(Action::Deploy(Box::new(deploy)))
                }
                Some(1) => {
                    let workload = dice.pick(&known).map(|d| d.workload.clone());
                    workload.map(|workload| Action::Delete { workload, node })
                }
                Some(2) => {
                    nodes_revoked += 1;
                    let victim = self.hosts[dice.below(self.initial_host_count as u64) as usize].name.clone();
                    (victim != node).then_some(Action::RevokeNode { node: victim, at: node })
                }
                Some(3) => {
                    publisher_revoked = true;
                    Some(Action::RevokePublisher { at: node })
                }
                Some(4) => {
                    let which = self.hosts[dice.below(self.initial_host_count as u64) as usize].name.clone();
                    let service = [ServiceLine::Drained, ServiceLine::Drained, ServiceLine::Cordoned];
                    let service = if out_of_service.remove(&which) {
                        Some(ServiceLine::Open)
                    } else if out_of_service.len() * CORDONED_AT_MOST_ONE_IN < self.initial_host_count {
                        out_of_service.insert(which.clone());
                        dice.pick(&service).copied()
                    } else {
                        None
                    };
                    service.map(|service| Action::Cordon { node: which, service, at: node })
                }
                Some(5) => Some(random_quota_action(dice, node)),
                _ => None,
            };
            if let Some(action) = action {
                self.events.push(Timed { at_ms: at, action, part_of: None });
            }
            at += dice.exponential(mean).as_millis() as u64 + 1;
        }
    }

    /// Returns a random deploy command, which either creates a workload or updates one of the `known`
    /// workloads, including deleted ones.
    fn random_deploy(&self, dice: &mut Dice, known: &mut Vec<Deploy>, node: String, revoked: bool) -> Deploy {
        let o = self.options;
        let which = dice.below(u64::from(o.workloads)) as usize;
        let replicas = dice.between(1, u64::from(o.replicas).max(1)) as u32;
        let others: Vec<String> =
            known.iter().enumerate().filter(|(i, _)| *i != which).map(|(_, d)| d.workload.clone()).collect();
        let Some(existing) = known.get_mut(which) else {
            let new = Deploy {
                requires: random_label_requirement(dice),
                bytes: dice.between(o.component_bytes.0, o.component_bytes.1) >> dice.below(8),
                second_publisher: !revoked && dice.chance(250_000),
                policy: random_policy(dice, &others),
                rollout: random_rollout(dice),
                namespace: random_namespace(dice),
                ..Deploy::new(format!("app-{}", known.len()), node, replicas)
            };
            known.push(new.clone());
            return new;
        };
        existing.node = node;
        match dice.below(6) {
            0 => existing.replicas = replicas,
            1 => existing.requires = random_label_requirement(dice),
            2 => existing.release += 1,
            3 => existing.policy = random_policy(dice, &others),
            4 => existing.cpu_milli = if existing.cpu_milli == 100 { 200 } else { 100 },
            _ => existing.variable += 1,
        }
        // A revision that never starts needs a working revision to roll back to.
        existing.bad = existing.rollout.is_some() && !existing.second_publisher && dice.chance(300_000);
        existing.variable += u64::from(existing.bad);
        existing.clone()
    }
}

/// Returns the `tenant` namespace with a probability of 50 %, and otherwise `None`. Generated runs sometimes
/// set a quota on that namespace.
fn random_namespace(dice: &mut Dice) -> Option<Namespace> {
    let tenant = "tenant".parse().ok();
    tenant.filter(|_| dice.chance(500_000))
}

/// Returns a random quota action. It either removes a namespace's quota, or limits the namespace's replicas
/// or CPU, often to less than the workloads need.
fn random_quota_action(dice: &mut Dice, at: String) -> Action {
    let bounds = match dice.below(4) {
        0 => Bounds::default(),
        1 => Bounds { cpu_milli: Some(dice.between(0, 1_200)), ..Bounds::default() },
        _ => Bounds { instances: Some(dice.between(0, 12)), ..Bounds::default() },
    };
    let namespace = random_namespace(dice).unwrap_or_default();
    Action::Quota { namespace, bounds, at }
}

fn random_label_requirement(dice: &mut Dice) -> String {
    match dice.below(6) {
        0 => "tier=edge".to_owned(),
        1 => "tier!=edge".to_owned(),
        _ => String::new(),
    }
}

/// Returns random rollout settings with a probability of 50 %, and otherwise `None`.
fn random_rollout(dice: &mut Dice) -> Option<RolloutLine> {
    let line = RolloutLine { at_a_time: dice.between(1, 2) as u32, settle_ms: dice.between(500, 8_000) };
    dice.chance(500_000).then_some(line)
}

/// Returns a random placement policy, which is often empty.
fn random_policy(dice: &mut Dice, others: &[String]) -> Policy {
    let mut policy = Policy::default();
    match dice.below(8) {
        0 if dice.chance(500_000) => policy = Policy::on_each_node(),
        0 => policy.spread.push(Spread { over: "node".into(), at_most: Some(1), max_skew: None }),
        1 => {
            let (at_most, max_skew) = (Some(dice.between(1, 3) as u32), None);
            policy.spread.push(Spread { over: "tier".into(), at_most, max_skew });
        }
        2 => policy.spread.push(Spread { over: "tier".into(), at_most: None, max_skew: Some(1) }),
        3 => {
            let other = dice.pick(others).and_then(|other| other.parse().ok());
            policy.apart_from.extend(other);
        }
        4 => {
            let wants = if dice.chance(500_000) { "tier=edge" } else { "tier!=edge" };
            let wants = wants.parse().unwrap_or_default();
            policy.prefers.push(Preference { wants, weight: dice.between(1, 100) as u32 });
            let to = dice.pick(others).and_then(|other| other.parse().ok());
            policy.near.extend(to.map(|to| Near { to: Target::Workload(to), within_ms: None }));
        }
        _ => {}
    }
    policy
}
