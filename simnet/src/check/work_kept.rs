//! Checks that an honest host releases a running slot only for a valid reason.
//!
//! A malicious member may claim any slot, and its claim may win under `reconcile`. Results that must be
//! correct despite a malicious host need several hosts (see SECURITY.md). This checker verifies that such a
//! member can do no more than that. The valid reasons for releasing a slot are:
//!
//! - the host is leaving, or its key was revoked;
//! - an operator deleted the workload, scaled it below the slot, or required labels that the host lacks; or
//!   the release lost its trust;
//! - the workload runs on every node, and this host has another replica or is drained;
//! - the work is exclusive, the slot should yield, and another live node has claimed it (that node cannot
//!   start until this one stops);
//! - the host's disk has another holder's signed claim on the same slot, in the running phase, that holder is
//!   not considered down, and the claim wins: either only the host's own replica should yield, or the
//!   workload's rule prefers the other claim;
//! - a recognized leader reports that another zone runs the slot, and that zone wins by the same rule.
//!
//! A malicious member therefore amounts to one conflicting claim per slot: it cannot claim on behalf of
//! others, or stop a slot that it does not claim to run. The same rules make the loser of a conflict wait for
//! the winner, and keep the winner running.

use super::knowledge::RecordScope;
use super::yielding::HostView;
use crate::cluster::Cluster;
use crate::hooks::{Checker, Observed};
use orbweave_core::WorkloadSpec;
use orbweave_core::claim::{Claim, ClaimRange};
use orbweave_core::cordon::Service;
use orbweave_core::interface::Output;
use orbweave_core::io::Write;
use orbweave_model::{NodeId, Wall};
use orbweave_scheduler::rivals::{Phase, Reconcile};
use orbweave_state::record::RecordKind;
use orbweave_trust::{Release, RollbackGuard};
use std::collections::BTreeSet;

/// Checks that a running slot is released only for a valid reason. See the [module](self).
#[derive(Debug, Default)]
pub struct WorkKept {
    /// Slots that the node released while handling its current input, each with its previous claim and
    /// whether that claim requested its move. The release replaces the request with that for another slot.
    released_slots: Vec<(String, u32, ClaimRange, bool)>,
    leaving_hosts: BTreeSet<usize>,
}

impl Checker for WorkKept {
    fn name(&self) -> &'static str {
        "work-kept"
    }

    fn observe(&mut self, cluster: &Cluster, host: usize, event: &Observed<'_>) -> Result<(), String> {
        match event {
            Observed::Leaving => drop(self.leaving_hosts.insert(host)),
            Observed::Started => drop(self.leaving_hosts.remove(&host)),
            Observed::Output(Output::Persist { writes, .. }) => {
                self.record_released_slots(cluster, host, writes)
            }
            Observed::Settled if !self.released_slots.is_empty() => {
                for (name, slot, claim, was_moving) in std::mem::take(&mut self.released_slots) {
                    if !cluster.is_controlled(host) && !self.leaving_hosts.contains(&host) {
                        self.check_slot_release(cluster, host, &name, (slot, &claim), was_moving)?;
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}

impl WorkKept {
    /// Records the running slots that a host releases, by comparing each new claim with its previous one.
    fn record_released_slots(&mut self, cluster: &Cluster, host: usize, writes: &[Write]) {
        let mut last: Option<(String, Claim)> = None;
        for write in writes {
            if let Write::PutRecord { value, .. } = write
                && let Some(record) = cluster.read(value)
                && record.id().kind == RecordKind::CLAIM
                && cluster.is_author(host, &record)
                && let Ok(claim) = Claim::decode(record.body())
            {
                let name = record.id().key.clone();
                let before = match last.take() {
                    Some((workload, claim)) if workload == name => claim,
                    _ => cluster.latest_own_claim(host, &name).unwrap_or_default(),
                };
                let me = cluster.hosts[host].id;
                let fields = cluster.claim_fields_on_host(host, RecordScope::DurableAndPending, &name, me);
                let was_moving = |slot| fields.move_request.is_some_and(|request| request.covers(slot));
                for range in before.ranges.iter().filter(|range| range.phase == Phase::Running) {
                    let lost = |slot: &u32| claim.at(*slot).is_none_or(|now| now.phase == Phase::Draining);
                    let lost = (range.slots.start..range.slots.end).filter(lost);
                    self.released_slots
                        .extend(lost.map(|slot| (name.clone(), slot, *range, was_moving(slot))));
                }
                last = Some((name, claim));
            }
        }
    }

    fn check_slot_release(
        &self,
        cluster: &Cluster,
        host: usize,
        name: &str,
        (slot, mine): (u32, &ClaimRange),
        was_moving: bool,
    ) -> Result<(), String> {
        let has_reason =
            |scope, moves| has_reason_to_release(cluster, host, scope, name, (slot, mine), moves);
        let any = |scope| has_reason(scope, false) || (was_moving && has_reason(scope, true));
        let receives_own_records =
            cluster.other_host_with_same_key(host).is_some() || cluster.hosts[host].disk.is_rolled_back();
        if any(RecordScope::DurableAndPending)
            || any(RecordScope::Durable)
            || (receives_own_records && any(RecordScope::PendingFromClone))
            || is_deleted_until_a_submission_is_durable(cluster, host, name)
        {
            return Ok(());
        }
        Err(format!("the node released its running slot {name}/{slot} (epoch {}) for no reason", mine.epoch))
    }
}

/// Returns whether a peer's deletion is in effect while the host writes a later generation. The host never writes
/// that deletion, because it would replace the later version on disk.
fn is_deleted_until_a_submission_is_durable(cluster: &Cluster, host: usize, name: &str) -> bool {
    let generation = |scope| {
        let authority = cluster.authority_on_host(host, scope)?;
        Some(cluster.effective_spec_on_host(host, scope, name, &authority)?.generation)
    };
    let body =
        cluster.hosts[host].node.as_ref().zip(name.parse().ok()).and_then(|(node, name)| node.spec_of(&name));
    body.and_then(|body| WorkloadSpec::decode(&body).ok()).is_some_and(|spec| {
        spec.deleted
            && generation(RecordScope::Durable) < Some(spec.generation)
            && generation(RecordScope::Durable) < generation(RecordScope::DurableAndPending)
    })
}

/// Returns whether a host's records justify releasing a slot that it runs.
fn has_reason_to_release(
    cluster: &Cluster,
    host: usize,
    record_set: RecordScope,
    name: &str,
    (slot, mine): (u32, &ClaimRange),
    requests_move: bool,
) -> bool {
    let me = cluster.hosts[host].id;
    let Some(authority) = cluster.authority_on_host(host, record_set) else { return true };
    if authority.is_revoked(&me.into()) {
        return true;
    }
    let Some(spec) = cluster.effective_spec_on_host(host, record_set, name, &authority) else { return true };
    let labels = &cluster.hosts[host].options.labels;
    if spec.deleted || slot >= spec.replicas || !spec.requires.matches(labels) {
        return true;
    }
    let now: Wall = cluster.corrected_wall_time(host);
    let guard = RollbackGuard::new();
    // Running replicas keep running when their release expires.
    if Release::verify_for_resume(&spec.release, &authority, &guard, now, &*cluster.signature_cache).is_err()
    {
        return true;
    }
    let rule = spec.reconcile.unwrap_or_default();
    let view = HostView { cluster, host_index: host, record_scope: record_set, authority: &authority };
    let yields = requests_move || view.should_yield(name, slot, me, &spec);
    if spec.is_on_each_node() {
        let own = cluster.latest_own_claim(host, name).unwrap_or_default();
        let has_another = own.ranges.iter().any(|r| r.slots.start < slot && r.phase != Phase::Draining);
        if has_another || cluster.cordon_state_on_host(host, record_set, me, &authority) == Service::Drained {
            return true;
        }
    }
    let waits = |(holder, claim): &(NodeId, Claim)| {
        let counts = cluster.hosts[host].node.as_ref().is_some_and(|node| node.counts(*holder));
        *holder != me && counts && claim.at(slot).is_some_and(|range| range.phase != Phase::Draining)
    };
    if yields
        && spec.exclusive.is_some()
        && cluster.peer_claims_on_host(host, RecordScope::DurableAndPending, name).iter().any(waits)
    {
        return true;
    }
    let wins = |(holder, claim): &(NodeId, Claim)| {
        let running = claim.at(slot).filter(|range| range.phase == Phase::Running);
        let trusted = !authority.is_revoked(&(*holder).into());
        // A claim by a node that is down never wins.
        let counts = cluster.hosts[host].node.as_ref().is_some_and(|node| node.counts(*holder));
        let comes_before = |theirs| match (yields, view.should_yield(name, slot, *holder, &spec)) {
            (true, false) => true,
            (false, true) => false,
            _ => claim_wins(rule, (*holder, theirs), (me, mine)),
        };
        trusted && counts && running.is_some_and(comes_before)
    };
    cluster.peer_claims_on_host(host, RecordScope::DurableAndPending, name).iter().any(wins)
        || runs_in_another_zone(cluster, host, record_set, name, slot, rule)
}

/// Returns whether a slot runs in another zone with a winning claim: the leader of that zone reports the slot
/// as running, and its claim beats the claim of the host's zone.
fn runs_in_another_zone(
    cluster: &Cluster,
    host: usize,
    record_set: RecordScope,
    name: &str,
    slot: u32,
    rule: Reconcile,
) -> bool {
    let followed = cluster.hosts[host].node.as_ref().and_then(|node| node.followed_leader());
    let all = cluster.assignments_on_host(host, record_set, name);
    let mine = all.iter().find(|(leader, _)| Some(*leader) == followed);
    let kept = mine.filter(|(_, assignment)| assignment.keeps(slot));
    let kept = kept.and_then(|(leader, assignment)| Some((*leader, assignment.claim.at(slot)?)));
    let elsewhere =
        all.iter().filter(|(leader, assignment)| Some(*leader) != followed && assignment.keeps(slot));
    elsewhere.filter_map(|(leader, assignment)| Some((*leader, assignment.claim.at(slot)?))).any(
        |(leader, theirs)| {
            let wins = |mine| claim_wins(rule, (leader, theirs), mine);
            theirs.phase == Phase::Running && kept.is_none_or(wins)
        },
    )
}

/// Returns whether the claim `one` wins a slot over `other`, by the rules in SCHEDULING.md.
fn claim_wins(rule: Reconcile, one: (NodeId, &ClaimRange), other: (NodeId, &ClaimRange)) -> bool {
    let ((a, one), (b, other)) = (one, other);
    match rule {
        Reconcile::KeepNewest => (one.epoch, one.score, a) > (other.epoch, other.score, b),
        Reconcile::KeepOriginal => {
            one.epoch < other.epoch || (one.epoch == other.epoch && (one.score, a) > (other.score, b))
        }
        Reconcile::BestScore => (one.score, one.epoch, a) > (other.score, other.epoch, b),
    }
}
