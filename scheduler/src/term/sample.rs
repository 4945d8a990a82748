//! Test fixtures for the terms: slot requirements and candidate nodes.

use crate::candidate::{Candidate, Choice, Need};
use crate::policy::Policy;
use crate::verdict::Verdict;
use orbweave_model::{Label, Labels, NodeId, Resources, Selector};

pub const FREE: Resources = Resources {
    cpu_milli: 1_000,
    memory_bytes: 512 << 20,
    instances: 10,
    accelerator_milli: 0,
    power_milliwatt: None,
};
pub const SMALL: Resources = Resources {
    cpu_milli: 100,
    memory_bytes: 64 << 20,
    instances: 1,
    accelerator_milli: 0,
    power_milliwatt: None,
};

/// The fields of a `Need` that tests vary.
#[derive(Default)]
pub struct Sample {
    pub requires: Selector,
    pub resources: Option<Resources>,
    pub policy: Policy,
    pub imports: Vec<String>,
}

impl Sample {
    pub fn need(&self) -> Need<'_> {
        Need {
            workload: "w",
            slot: 0,
            requires: &self.requires,
            resources: self.resources.unwrap_or(SMALL),
            policy: &self.policy,
            imports: &self.imports,
        }
    }

    /// Returns the verdict for each candidate.
    pub fn judge(&self, candidates: &[Candidate]) -> Vec<Verdict> {
        let choice = Choice::new(self.need(), candidates);
        candidates.iter().map(|c| choice.judge(c)).collect()
    }

    /// Returns one term's contribution to each candidate's score.
    pub fn shares(&self, term: &str, candidates: &[Candidate]) -> Vec<i64> {
        let choice = Choice::new(self.need(), candidates);
        let term_share = |candidate| {
            choice.shares(candidate).iter().find(|share| share.name == term).map_or(0, |share| share.value)
        };
        candidates.iter().map(term_share).collect()
    }
}

pub fn labels(text: &[&str]) -> Labels {
    text.iter().map(|label| label.parse::<Label>().unwrap()).collect()
}

pub fn candidate(node: u8, labels: &Labels) -> Candidate<'_> {
    Candidate { rtt_us: Some(1_000), ..Candidate::new(NodeId([node; 32]), labels, FREE) }
}
