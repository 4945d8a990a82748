//! Types for choosing the node for a slot. Candidate nodes are filtered and then scored by placement terms,
//! each of which can explain its result.

use crate::policy::{OVER_NODES, Policy, SPREADS_MAX, Spread};
use crate::verdict::Verdict;
use orbweave_model::{Labels, NodeId, Resources, Selector, Word};
use std::collections::BTreeMap;
use std::ops::Deref;

/// Maximum number of candidate nodes that are scored for one slot. They are sampled at random from the
/// eligible nodes. With 16 samples, the best sample is in the top tenth of all candidates with a probability
/// of 81 %.
///
/// The limit does not apply if the policy has `near` targets, because proximity requires a better result than
/// the top tenth.
pub const SCORED_MAX: usize = 16;

/// The round-trip time from a node to a target, in microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RoundTrip {
    /// The round-trip time is not known to the placer. The candidate checks it when it receives the offer.
    #[default]
    Unknown,
    /// There is no path to the target.
    NoWay,
    /// The round-trip time was measured by the node or the target.
    Measured(u32),
    /// The round-trip time was estimated from [coordinates](crate::coordinate). An estimate is scored like a
    /// measurement, but never rejects a candidate because it may be wrong.
    Estimated(u32),
}

/// The requirements of a slot for the node that runs it.
#[derive(Debug, Clone, Copy)]
pub struct Need<'a> {
    /// The workload's name, used to break ties.
    pub workload: &'a str,
    /// The slot number, used to break ties.
    pub slot: u32,
    /// The selector that the node's labels must match.
    pub requires: &'a Selector,
    /// The resources that one replica needs.
    pub resources: Resources,
    /// Additional placement preferences and constraints.
    pub policy: &'a Policy,
    /// The interfaces that the component imports from its host.
    pub imports: &'a [String],
}

/// The placer's view of one node, which may be stale.
#[derive(Debug, Clone)]
pub struct Candidate<'a> {
    /// The node's ID.
    pub node: NodeId,
    /// Whether the node is a standby for this workload, with the component already compiled.
    pub ready: bool,
    /// The node's labels.
    pub labels: &'a Labels,
    /// The free resources that the node last reported.
    pub free: Resources,
    /// Number of this workload's slots that the node holds.
    pub held: u32,
    /// Number of this workload's replicas on the node that are terminating; they are included in `held`. Hard
    /// constraints count these replicas until they have stopped; scoring does not.
    pub ending: u32,
    /// Number of slots that the node holds, across all workloads.
    pub load: u32,
    /// Round-trip time to the node in microseconds, if measured.
    pub rtt_us: Option<u32>,
    /// Round-trip time from the node to each of the policy's `near` targets, in the same order.
    pub near_us: Vec<RoundTrip>,
    /// The interfaces that the node denies to all guests.
    pub denies: &'a [String],
    /// A workload on the node that must not share a node with this workload.
    pub conflict: Option<String>,
    /// The reason why the node must be skipped, if the other fields do not show it. For example, the node
    /// recently refused this workload, or the workload failed there.
    pub hindrance: Option<Verdict>,
}

impl<'a> Candidate<'a> {
    /// Creates a candidate with the given labels and free resources, and defaults for everything else.
    pub fn new(node: NodeId, labels: &'a Labels, free: Resources) -> Self {
        Self {
            node,
            ready: false,
            labels,
            free,
            held: 0,
            ending: 0,
            load: 0,
            rtt_us: None,
            near_us: Vec::new(),
            denies: &[],
            conflict: None,
            hindrance: None,
        }
    }
}

/// One placement decision: a slot and its candidate nodes.
#[derive(Debug)]
pub struct Choice<'a> {
    pub(crate) need: Need<'a>,
    pub(crate) candidates: &'a [Candidate<'a>],
    /// Replica counts for each entry of the policy's `spread`.
    pub(crate) spread_domains: Vec<SpreadDomains<'a>>,
}

/// The number of replicas on a node or in a spread domain, and how many of them are terminating.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ReplicaCount {
    pub total: u32,
    terminating: u32,
}

impl ReplicaCount {
    /// Returns the replica count of one node.
    pub fn on_node(candidate: &Candidate) -> Self {
        Self { total: candidate.held, terminating: candidate.ending }
    }

    /// Returns the number of replicas that are not terminating.
    pub fn non_terminating_count(&self) -> u32 {
        self.total.saturating_sub(self.terminating)
    }
}

/// Replica counts per spread domain: per value of one label, or per node.
#[derive(Debug)]
pub(crate) struct SpreadDomains<'a> {
    /// The label's key, or `None` when spreading over nodes.
    label_key: Option<Word<&'a str>>,
    /// Replica count for each label value that has replicas.
    replicas_by_value: BTreeMap<Word<&'a str>, ReplicaCount>,
    /// The lowest replica count among the spread domains that could take a replica, or 0 if the spread rule
    /// has no `max_skew`.
    pub lowest_domain_replicas: u32,
}

impl<'a> SpreadDomains<'a> {
    /// Counts the replicas in each domain of a spread rule. Counting is repeated for each placement decision,
    /// so placing 10,000 replicas with a constraint on a label takes seconds in total.
    fn count_replicas(spread: &'a Spread, need: &Need<'a>, candidates: &'a [Candidate<'a>]) -> Self {
        let label = (spread.over != OVER_NODES).then(|| Word::new(spread.over.as_str()));
        let mut domains =
            Self { label_key: label, replicas_by_value: BTreeMap::new(), lowest_domain_replicas: 0 };
        if let Some(label) = label {
            for candidate in candidates.iter().filter(|candidate| candidate.held > 0) {
                if let Some(value) = candidate.labels.value(label) {
                    let count = domains.replicas_by_value.entry(value.borrow()).or_default();
                    count.total = count.total.saturating_add(candidate.held);
                    count.terminating = count.terminating.saturating_add(candidate.ending);
                }
            }
        }
        if spread.max_skew.is_some() {
            let eligible = candidates.iter().filter(|candidate| counts_for_skew(need, candidate));
            domains.lowest_domain_replicas =
                eligible.filter_map(|c| Some(domains.replicas_in_domain_of(c)?.total)).min().unwrap_or(0);
        }
        domains
    }

    /// Returns the replica count of the candidate's domain, or `None` if the candidate lacks the label.
    fn replicas_in_domain_of(&self, candidate: &Candidate) -> Option<ReplicaCount> {
        let Some(label) = self.label_key else { return Some(ReplicaCount::on_node(candidate)) };
        let value = candidate.labels.value(label)?;
        Some(self.replicas_by_value.get(&value.borrow()).copied().unwrap_or_default())
    }
}

/// Returns whether the candidate's spread domain is included when the skew is computed. Nodes that may not
/// run the workload are excluded, so that their empty domain does not block the other domains.
fn counts_for_skew(need: &Need, candidate: &Candidate) -> bool {
    let is_excluded = match candidate.hindrance {
        Some(Verdict::Cordoned | Verdict::Leaving | Verdict::Gone) => true,
        // A dark node counts only if it holds replicas.
        Some(Verdict::Dark(_)) => candidate.held == 0,
        _ => false,
    };
    !is_excluded && need.requires.matches(candidate.labels)
}

/// A candidate node together with the replica counts of its spread domains. This is the input to the
/// placement rules (terms).
#[derive(Debug)]
pub(crate) struct CandidateContext<'c> {
    candidate: &'c Candidate<'c>,
    /// Replica count of the candidate's spread domain for each spread label, in the policy's order. An entry
    /// is `None` if the candidate lacks the label. The counts are looked up once and shared by all placement
    /// rules.
    pub domain_replicas: [Option<ReplicaCount>; SPREADS_MAX],
}

impl<'c> Deref for CandidateContext<'c> {
    type Target = Candidate<'c>;

    fn deref(&self) -> &Candidate<'c> {
        self.candidate
    }
}

impl<'a> Choice<'a> {
    /// Prepares a decision among `candidates`. Replica counts are derived from the candidates, so they must
    /// include nodes that hold replicas but cannot take the slot.
    pub fn new(need: Need<'a>, candidates: &'a [Candidate<'a>]) -> Self {
        let domains =
            need.policy.spread.iter().map(|spread| SpreadDomains::count_replicas(spread, &need, candidates));
        Self { need, candidates, spread_domains: domains.collect() }
    }

    pub(crate) fn context_for<'c>(&self, candidate: &'c Candidate<'c>) -> CandidateContext<'c> {
        let mut domain_replicas = [None; SPREADS_MAX];
        for (domain_replicas, domains) in domain_replicas.iter_mut().zip(&self.spread_domains) {
            *domain_replicas = domains.replicas_in_domain_of(candidate);
        }
        CandidateContext { candidate, domain_replicas }
    }
}
