//! Where a slot could go: each candidate is judged, then scored by small terms
//! of which each explains itself.

use crate::policy::{OVER_NODES, Policy, SPREADS_MAX, Spread};
use crate::verdict::Verdict;
use orbweave_model::{Labels, NodeId, Resources, Selector, Word};
use std::collections::BTreeMap;
use std::ops::Deref;

/// Candidates that a placer scores at most, drawn at random from those that fit:
/// with sixteen the best of them is among the best tenth of all with 81 %. Where a slot shall
/// be near something all are scored: of distances the best tenth is not good enough.
pub const SCORED_MAX: usize = 16;

/// How far a node is from something, in microseconds of round trip.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RoundTrip {
    /// Nothing is known of it here: the node is asked, and knows.
    #[default]
    Unknown,
    /// There is no way.
    NoWay,
    /// An end of the way measured it.
    Measured(u32),
    /// By [coordinates](crate::coordinate). It counts as a measured one does, and refuses
    /// nothing: it may be wrong.
    Estimated(u32),
}

/// What a slot asks of its place.
#[derive(Debug, Clone, Copy)]
pub struct Need<'a> {
    /// The workload, for ties.
    pub workload: &'a str,
    /// The slot, for ties.
    pub slot: u32,
    /// Conditions over the node's labels.
    pub requires: &'a Selector,
    /// What one replica takes.
    pub resources: Resources,
    /// Wishes and rules beyond these.
    pub policy: &'a Policy,
    /// Interfaces that the component asks of its host.
    pub imports: &'a [String],
}

/// What the placer knows of one node; it may be stale.
#[derive(Debug, Clone)]
pub struct Candidate<'a> {
    /// The node.
    pub node: NodeId,
    /// It stands by for this workload: the component is there, compiled.
    pub ready: bool,
    /// Its labels.
    pub labels: &'a Labels,
    /// What it had free when it last said so.
    pub free: Resources,
    /// Slots of this workload that it holds.
    pub held: u32,
    /// Those of them that end. Rules count them until they have, wishes do not.
    pub ending: u32,
    /// Slots of any workload that it holds.
    pub load: u32,
    /// Round-trip time to it, where measured.
    pub rtt_us: Option<u32>,
    /// How far it is from what the policy wants to be near, in that order.
    pub near_us: Vec<RoundTrip>,
    /// Interfaces that it grants no guest.
    pub denies: &'a [String],
    /// A workload that it holds and that must not share a node with this one.
    pub conflict: Option<String>,
    /// Why else it is passed over: it refused or failed this workload a moment ago, say.
    pub hindrance: Option<Verdict>,
}

impl<'a> Candidate<'a> {
    /// A node with these labels and this much free, of which nothing else is known.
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

/// One choice: a slot, and all nodes that could take it.
#[derive(Debug)]
pub struct Choice<'a> {
    pub(crate) need: Need<'a>,
    pub(crate) candidates: &'a [Candidate<'a>],
    /// For each label of the policy's `spread`.
    pub(crate) domains: Vec<Domains<'a>>,
}

/// How many are at one place, and how many of them end.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Replicas {
    pub held: u32,
    ending: u32,
}

impl Replicas {
    /// Those on one node.
    pub fn on(candidate: &Candidate) -> Self {
        Self { held: candidate.held, ending: candidate.ending }
    }

    /// Those that will still be there.
    pub fn stay(&self) -> u32 {
        self.held.saturating_sub(self.ending)
    }
}

/// Where replicas are, by the values of one label, or by nodes.
#[derive(Debug)]
pub(crate) struct Domains<'a> {
    /// The label; none over nodes.
    label: Option<Word<&'a str>>,
    /// Of each value that has any.
    replicas: BTreeMap<Word<&'a str>, Replicas>,
    /// At the value that has fewest, of those where more could be; 0 where no rule asks.
    pub fewest: u32,
}

impl<'a> Domains<'a> {
    /// Counts anew for each choice: with 10,000 replicas and a rule over a label that adds up to
    /// seconds.
    fn of(spread: &'a Spread, need: &Need<'a>, candidates: &'a [Candidate<'a>]) -> Self {
        let label = (spread.over != OVER_NODES).then(|| Word::new(spread.over.as_str()));
        let mut domains = Self { label, replicas: BTreeMap::new(), fewest: 0 };
        if let Some(label) = label {
            for candidate in candidates.iter().filter(|candidate| candidate.held > 0) {
                if let Some(value) = candidate.labels.value(label) {
                    let at = domains.replicas.entry(value.borrow()).or_default();
                    at.held = at.held.saturating_add(candidate.held);
                    at.ending = at.ending.saturating_add(candidate.ending);
                }
            }
        }
        if spread.max_skew.is_some() {
            let open = candidates.iter().filter(|candidate| is_open(need, candidate));
            domains.fewest = open.filter_map(|c| Some(domains.at(c)?.held)).min().unwrap_or(0);
        }
        domains
    }

    /// The replicas at a candidate's value. `None` where it does not have the label.
    fn at(&self, candidate: &Candidate) -> Option<Replicas> {
        let Some(label) = self.label else { return Some(Replicas::on(candidate)) };
        let value = candidate.labels.value(label)?;
        Some(self.replicas.get(&value.borrow()).copied().unwrap_or_default())
    }
}

/// Whether a slot could be there: where nothing may run, nothing holds the others back.
fn is_open(need: &Need, candidate: &Candidate) -> bool {
    let is_out = match candidate.hindrance {
        Some(Verdict::Cordoned | Verdict::Leaving | Verdict::Gone) => true,
        // Who cannot be asked counts with what it holds.
        Some(Verdict::Dark(_)) => candidate.held == 0,
        _ => false,
    };
    !is_out && need.requires.matches(candidate.labels)
}

/// A candidate as the terms see it.
#[derive(Debug)]
pub(crate) struct Place<'c> {
    candidate: &'c Candidate<'c>,
    /// The replicas at its value of each label to spread over, in the policy's order; `None`
    /// where it does not have the label. Looked up once for all terms.
    pub here: [Option<Replicas>; SPREADS_MAX],
}

impl<'c> Deref for Place<'c> {
    type Target = Candidate<'c>;

    fn deref(&self) -> &Candidate<'c> {
        self.candidate
    }
}

impl<'a> Choice<'a> {
    /// Among these candidates. Where replicas are is taken from what they hold, so that
    /// nodes which cannot take the slot belong among them too.
    pub fn new(need: Need<'a>, candidates: &'a [Candidate<'a>]) -> Self {
        let domains = need.policy.spread.iter().map(|spread| Domains::of(spread, &need, candidates));
        Self { need, candidates, domains: domains.collect() }
    }

    pub(crate) fn place<'c>(&self, candidate: &'c Candidate<'c>) -> Place<'c> {
        let mut here = [None; SPREADS_MAX];
        for (here, domains) in here.iter_mut().zip(&self.domains) {
            *here = domains.at(candidate);
        }
        Place { candidate, here }
    }
}
