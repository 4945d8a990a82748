//! Checks that a new revision reaches only a few slots at a time, and none after it has failed.
//!
//! Each instance start is checked against the host's records. The new revision may start only if no claim
//! reports it as failed, and fewer than `max_unavailable` other slots are unavailable. A slot counts as
//! unavailable if it is vacant, or if it precedes the starting slot and the new revision has not settled
//! there, unless its holder reports that the revision keeps failing on it. The limit is lifted once the new
//! revision has settled in `max_unavailable` slots. The previous revision
//! must not start in a slot where the new one has settled, unless the new one failed.

use super::knowledge::RecordScope;
use crate::cluster::Cluster;
use crate::hooks::{Checker, Observed};
use orbweave_core::WorkloadSpec;
use orbweave_core::allotment::Allotment;
use orbweave_core::claim::{Claim, ClaimRange};
use orbweave_core::interface::Output;
use orbweave_core::io::{Start, Write};
use orbweave_core::rollout::mark_of;
use orbweave_model::NodeId;
use orbweave_scheduler::rivals::Phase;
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::{Release, RollbackGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Checks that rollouts are gradual and stop after a failure. See the [module](self).
#[derive(Debug, Default)]
pub struct Rollouts {
    unchecked_instance_starts: Vec<Start>,
    /// The revision that has settled (run for the rollout's settle time) in each slot since its host last
    /// started, by host, workload and slot. The checker tracks it because a new claim on the slot may not
    /// report the revision yet, although the host still uses it.
    settled_revision_by_slot: BTreeMap<(usize, String, u32), u64>,
    /// The revisions that other holders reported as settled in a slot while a host was preparing it, with the
    /// same key. The host remembers such a report even if it is replaced before the host's own claim repeats it.
    inherited_revisions_by_slot: BTreeMap<(usize, String, u32), BTreeSet<SettledReport>>,
}

/// A settled revision, and the kind of record that reported it: a claim, or another zone's assignment.
type SettledReport = (u64, RecordKind);

impl Checker for Rollouts {
    fn name(&self) -> &'static str {
        "rollouts"
    }

    fn observe(&mut self, cluster: &Cluster, host: usize, event: &Observed<'_>) -> Result<(), String> {
        match event {
            Observed::Output(Output::Start(start)) if !cluster.is_controlled(host) => {
                self.unchecked_instance_starts.push(Start::clone(start));
            }
            Observed::Durable { records, .. } => self.record_settled_revisions(cluster, host, records),
            Observed::Output(Output::Persist { writes, .. }) => {
                self.record_inherited_revisions(cluster, host, writes)
            }
            Observed::Started => {
                self.settled_revision_by_slot.retain(|(holder, ..), _| *holder != host);
                self.inherited_revisions_by_slot.retain(|(holder, ..), _| *holder != host);
            }
            Observed::Settled if !self.unchecked_instance_starts.is_empty() => {
                for start in std::mem::take(&mut self.unchecked_instance_starts) {
                    let slot = (host, start.workload.as_str().to_owned(), start.slot);
                    let mut settled_here =
                        self.inherited_revisions_by_slot.get(&slot).cloned().unwrap_or_default();
                    let own = self.settled_revision_by_slot.get(&slot);
                    settled_here.extend(own.map(|mark| (*mark, RecordKind::CLAIM)));
                    let judge =
                        |record_set| check_started_revision(cluster, host, &start, record_set, &settled_here);
                    if let (Err(why), Err(_)) =
                        (judge(RecordScope::DurableAndPending), judge(RecordScope::Durable))
                    {
                        let (name, slot) = (&start.workload, start.slot);
                        return Err(format!("{name}/{slot} was started, but {why}"));
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}

impl Rollouts {
    fn record_inherited_revisions(&mut self, cluster: &Cluster, host: usize, writes: &[Write]) {
        for write in writes {
            let Write::PutRecord { value, .. } = write else { continue };
            let Some(record) = cluster.read(value) else { continue };
            let (Some(claim), name) = (claim_in(&record), &record.id().key) else { continue };
            if !cluster.is_author(host, &record) {
                if claim.ranges.iter().any(|range| range.settled.is_some()) {
                    let own = cluster.latest_own_claim(host, name).unwrap_or_default();
                    self.inherit((host, name), &own, (&claim, record.id().kind));
                }
            } else if record.id().kind == RecordKind::CLAIM {
                self.inherited_revisions_by_slot.retain(|(holder, workload, slot), _| {
                    (*holder, workload) != (host, name) || claim.at(*slot).is_some()
                });
                if claim.ranges.iter().all(|range| range.phase != Phase::Preparing) {
                    continue;
                }
                // This includes the assignments of leaders that are down, which count again once they return.
                for kind in [RecordKind::CLAIM, RecordKind::ALLOTMENT] {
                    for bytes in
                        cluster.records_on_host(host, RecordScope::DurableAndPending, kind, Some(name))
                    {
                        let other = cluster.read(bytes).filter(|other| !cluster.is_author(host, other));
                        if let Some(report) = other.and_then(|other| claim_in(&other)) {
                            self.inherit((host, name), &claim, (&report, kind));
                        }
                    }
                }
            }
        }
    }

    /// Remembers the revisions that have settled, according to `report`, in the slots that `own` prepares.
    fn inherit(&mut self, (host, name): (usize, &str), own: &Claim, (report, kind): (&Claim, RecordKind)) {
        let preparing = own.ranges.iter().filter(|range| range.phase == Phase::Preparing);
        for slot in preparing.flat_map(|range| range.slots.start..range.slots.end) {
            let Some(mark) = report.at(slot).and_then(|range| range.settled) else { continue };
            let reports = self.inherited_revisions_by_slot.entry((host, name.to_owned(), slot)).or_default();
            reports.insert((mark, kind));
        }
    }

    fn record_settled_revisions(&mut self, cluster: &Cluster, host: usize, records: &[Arc<[u8]>]) {
        let own = records.iter().filter_map(|bytes| cluster.read(bytes)).filter(|record| {
            record.id().kind == RecordKind::CLAIM && record.id().author == cluster.hosts[host].id.into()
        });
        for record in own {
            let Ok(claim) = Claim::decode(record.body()) else { continue };
            let name = &record.id().key;
            // For slots that it has released, the host has only other nodes' claims.
            self.settled_revision_by_slot.retain(|(holder, workload, slot), _| {
                (*holder, workload) != (host, name) || claim.at(*slot).is_some()
            });
            for range in &claim.ranges {
                for slot in range.slots.start..range.slots.end {
                    let slot = (host, name.clone(), slot);
                    self.settled_revision_by_slot.extend(range.settled.map(|mark| (slot, mark)));
                }
            }
        }
    }
}

/// Returns the slots in a node's claim or in a zone's assignment.
fn claim_in(record: &Record) -> Option<Claim> {
    match record.id().kind {
        RecordKind::CLAIM => Claim::decode(record.body()).ok(),
        RecordKind::ALLOTMENT => Allotment::decode(record.body()).ok().map(|allotment| allotment.claim),
        _ => None,
    }
}

fn check_started_revision(
    cluster: &Cluster,
    host: usize,
    start: &Start,
    record_set: RecordScope,
    settled_here: &BTreeSet<SettledReport>,
) -> Result<(), String> {
    let (name, slot) = (start.workload.as_str(), start.slot);
    let Some(authority) = cluster.authority_on_host(host, record_set) else { return Ok(()) };
    let Some(spec) = cluster.effective_spec_on_host(host, record_set, name, &authority) else {
        return Ok(());
    };
    let Some(rollout) = &spec.rollout else { return Ok(()) };
    let Some(is_new) = is_new_revision(&spec, start) else { return Ok(()) };
    let (mark, now) = (mark_of(&spec), cluster.corrected_wall_time(host));
    let is_valid = |release: &[u8]| {
        let guard = RollbackGuard::new();
        Release::verify_for_resume(release, &authority, &guard, now, &*cluster.signature_cache).is_ok()
    };
    // If either revision's release is invalid, the host has no choice of revision.
    if !rollout.previous.as_ref().is_some_and(|previous| is_valid(&previous.release))
        || !is_valid(&spec.release)
    {
        return Ok(());
    }
    let all = all_claims_on_host(cluster, host, record_set, name);
    let elsewhere = cluster.remote_assignments_on_host(host, record_set, name);
    // For a workload that runs on every node, other zones have separate slots and no slot is vacant.
    let on_each_node = spec.is_on_each_node();
    let shared = || elsewhere.iter().filter(|_| !on_each_node).map(|(_, allotment)| &allotment.claim);
    let node = cluster.hosts[host].node.as_ref();
    let live: Vec<&Claim> = all
        .iter()
        .filter(|(holder, _)| node.is_some_and(|node| node.counts(*holder)))
        .map(|(_, claim)| claim)
        .chain(shared())
        .collect();
    let runs = |range: &ClaimRange| range.phase == Phase::Running;
    // A host acts on its own failures before they are durable.
    let own = cluster.latest_own_claim(host, name);
    let all_claims =
        all.iter().map(|(_, claim)| claim).chain(elsewhere.iter().map(|(_, a)| &a.claim)).chain(&own);
    let failed = all_claims.flat_map(|claim| &claim.ranges).any(|range| range.failed == Some(mark));
    let settled =
        |slot: u32| live.iter().filter_map(|c| c.at(slot)).any(|r| runs(r) && r.settled == Some(mark));
    let unsettled =
        |slot: u32| live.iter().filter_map(|c| c.at(slot)).any(|r| runs(r) && r.settled != Some(mark));
    let claims = all.iter().map(|(_, claim)| claim);
    let claims = claims.chain(shared());
    let had_settled = claims.filter_map(|claim| claim.at(slot)).any(|range| range.settled == Some(mark));
    if !is_new {
        return if had_settled && !unsettled(slot) && !failed {
            Err("it runs the previous revision, although the new revision had settled in that slot".into())
        } else {
            Ok(())
        };
    }
    if failed {
        return Err("its revision was rolled back after a failure".into());
    }
    let max_unavailable = rollout.max_unavailable as usize;
    let had_settled = had_settled
        || settled_here.contains(&(mark, RecordKind::CLAIM))
        || (!on_each_node && settled_here.contains(&(mark, RecordKind::ALLOTMENT)));
    // Separate slots in other zones also count as evidence that the revision works.
    let remote_settled =
        elsewhere.iter().filter(|_| on_each_node).flat_map(|(_, allotment)| &allotment.claim.ranges);
    let remote_settled = remote_settled.filter(|range| runs(range) && range.settled == Some(mark));
    let remote_settled: usize = remote_settled.map(|range| range.slots.len() as usize).sum();
    if had_settled
        || remote_settled + (0..spec.replicas).filter(|slot| settled(*slot)).count() >= max_unavailable
    {
        return Ok(());
    }
    let others = || (0..spec.replicas).filter(|other| *other != slot);
    let vacant = |slot: &u32| !on_each_node && live.iter().all(|claim| claim.at(*slot).is_none());
    let vacancies = others().filter(vacant).count().min(max_unavailable - 1);
    let blocks = |(holder, _): &&(NodeId, Claim)| {
        let fields = cluster.claim_fields_on_host(host, record_set, name, *holder);
        node.is_some_and(|node| node.counts(*holder))
            && fields.failing_revision != Some(mark)
            && !(on_each_node && fields.lacks_capacity == Some(true))
    };
    let blocking: Vec<&Claim> = all.iter().filter(blocks).map(|(_, claim)| claim).chain(shared()).collect();
    let failing_elsewhere: Vec<_> = (elsewhere.iter().filter(|_| !on_each_node))
        .filter_map(|(leader, _)| cluster.failing_slots_on_host((host, record_set), (name, mark), *leader))
        .collect();
    let held = |slot: u32| {
        blocking.iter().any(|claim| claim.at(slot).is_some())
            && !failing_elsewhere.iter().any(|slots| slots.contains(slot))
    };
    let open = others().filter(|other| *other < slot && held(*other) && !settled(*other)).count();
    if vacancies + open < max_unavailable {
        return Ok(());
    }
    Err(format!(
        "the slot was updated before its turn: {vacancies} slots are vacant and {open} are not settled, and \
         max_unavailable is {max_unavailable}"
    ))
}

/// Returns whether `start` runs the workload's new revision rather than the previous one. Returns `None` if
/// the two revisions are identical, or if `start` runs neither.
pub(super) fn is_new_revision(spec: &WorkloadSpec, start: &Start) -> Option<bool> {
    let previous = spec.rollout.as_ref()?.previous.as_ref()?;
    let matches_revision = |release: &[u8], env: &std::collections::BTreeMap<String, String>| {
        let env: Vec<(String, String)> = env.iter().map(|(k, v)| (k.clone(), v.clone())).collect();
        start.release.bytes() == release && start.env == env
    };
    if previous.run_key() == spec.run_key() {
        return None;
    }
    match (matches_revision(&spec.release, &spec.env), matches_revision(&previous.release, &previous.env)) {
        (true, false) => Some(true),
        (false, true) => Some(false),
        _ => None,
    }
}

/// Returns all claims on a workload in a host's records. The host's own claim is included only in its durable
/// version, because the node acts on that version.
fn all_claims_on_host(
    cluster: &Cluster,
    host: usize,
    record_set: RecordScope,
    name: &str,
) -> Vec<(NodeId, Claim)> {
    let mut claims = cluster.peer_claims_on_host(host, record_set, name);
    let own = cluster.durable_claim(host, name);
    claims.extend(own.map(|claim| (cluster.hosts[host].id, claim)));
    claims
}
