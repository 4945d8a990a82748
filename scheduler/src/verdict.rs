//! The result of checking whether a node can take a slot. Candidates send it in response to an offer, and it
//! is shown to users.

use minicbor::{Decode, Encode};
use orbweave_model::Wall;
use orbweave_model::uses::PluginInterface;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Whether a node can take a slot and, if not, the reason. If a node of an older version receives a reason
/// that it does not recognize, it ignores the response and tries the next candidate.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Verdict {
    /// The node can take the slot.
    #[n(0)]
    Fits,
    /// The node's labels do not satisfy a required condition. Contains the text of the condition.
    #[n(1)]
    Label(#[n(0)] String),
    /// Not enough CPU: the required and free amounts, in thousandths of a core.
    #[n(2)]
    Cpu(#[n(0)] u32, #[n(1)] u32),
    /// Not enough memory: the required and free amounts, in bytes.
    #[n(3)]
    Memory(#[n(0)] u64, #[n(1)] u64),
    /// The node has no capacity for another replica.
    #[n(4)]
    Instances,
    /// The workload failed on the node, which is backing off.
    #[n(5)]
    BackingOff,
    /// The placer's view is stale: the node holds more replicas of this workload than the placer expected.
    #[n(6)]
    StaleView,
    /// The node has not received this generation of the workload yet.
    #[n(7)]
    Unknown,
    /// The release failed the node's own verification.
    #[n(8)]
    Release(#[n(0)] String),
    /// The node is leaving or draining.
    #[n(9)]
    Leaving,
    /// Not enough accelerator capacity: the required and free amounts, in thousandths of an accelerator.
    #[n(10)]
    Accelerator(#[n(0)] u32, #[n(1)] u32),
    /// The node denies the named interface to all guests.
    #[n(11)]
    Capability(#[n(0)] String),
    /// The node holds the named workload, which must not share a node with the workload being placed.
    #[n(12)]
    Apart(#[n(0)] String),
    /// The node's spread domain has reached its replica limit: label key, label value, limit.
    #[n(13)]
    Crowded(#[n(0)] String, #[n(1)] String, #[n(2)] u32),
    /// The node's spread domain would exceed the maximum skew: label key, label value, maximum skew.
    #[n(14)]
    Skewed(#[n(0)] String, #[n(1)] String, #[n(2)] u32),
    /// The node lacks the label over which replicas are spread.
    #[n(15)]
    NoDomain(#[n(0)] String),
    /// The node is too far from a `near` target: the target, the round-trip time in microseconds if known,
    /// and the limit in milliseconds.
    #[n(16)]
    TooFar(#[n(0)] String, #[n(1)] Option<u32>, #[n(2)] u32),
    /// The placer has no link to the node.
    #[n(17)]
    Unreachable,
    /// The node is on scheduled links and currently unreachable. Contains the start of the next contact, if
    /// known, in milliseconds since the Unix epoch.
    #[n(18)]
    Dark(#[n(0)] Option<u64>),
    /// The node is not alive.
    #[n(19)]
    Gone,
    /// An operator has cordoned the node.
    #[n(20)]
    Cordoned,
    /// The quota of the named namespace is too small for the slot.
    #[n(21)]
    Quota(#[n(0)] String),
    /// Not enough power budget: the required and free amounts, in milliwatts.
    #[n(22)]
    Power(#[n(0)] u32, #[n(1)] u32),
    /// The node reaches too few members of its zone to start a workload that must stop during a partition.
    #[n(23)]
    CutOff,
    /// The node is still stopping an earlier replica that it ran in this slot.
    #[n(24)]
    Draining,
}

/// A reason why nodes cannot take a slot, and the number of nodes that it applies to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reason {
    /// The reason why the nodes cannot take the slot. For a resource shortage, this is the verdict of the
    /// node with the smallest shortfall.
    pub verdict: Verdict,
    /// Number of nodes that the reason applies to.
    pub nodes: usize,
}

impl Reason {
    /// Groups the verdicts of many nodes by reason, most frequent first.
    pub fn of<'a>(verdicts: impl IntoIterator<Item = &'a Verdict>) -> Vec<Reason> {
        let mut reasons: Vec<Reason> = Vec::new();
        for verdict in verdicts {
            match reasons.iter_mut().find(|reason| reason.verdict.has_same_reason(verdict)) {
                Some(reason) => {
                    reason.nodes += 1;
                    if verdict.missing_amount() < reason.verdict.missing_amount() {
                        reason.verdict = verdict.clone();
                    }
                }
                None => reasons.push(Reason { verdict: verdict.clone(), nodes: 1 }),
            }
        }
        reasons.sort_by_key(|reason| std::cmp::Reverse(reason.nodes));
        reasons
    }
}

impl Verdict {
    /// Returns whether two verdicts have the same reason, ignoring node-specific amounts.
    fn has_same_reason(&self, other: &Verdict) -> bool {
        use Verdict::*;
        match (self, other) {
            (Cpu(..), Cpu(..)) | (Memory(..), Memory(..)) => true,
            (Accelerator(..), Accelerator(..)) | (Power(..), Power(..)) => true,
            (TooFar(a, ..), TooFar(b, ..)) => a == b,
            (Dark(_), Dark(_)) => true,
            _ => self == other,
        }
    }

    /// Returns the amount by which the node misses the requirement, such as missing memory, for comparison
    /// with verdicts of the same kind.
    fn missing_amount(&self) -> u64 {
        match self {
            Verdict::Cpu(need, free) | Verdict::Accelerator(need, free) | Verdict::Power(need, free) => {
                u64::from(need.saturating_sub(*free))
            }
            Verdict::Memory(need, free) => need.saturating_sub(*free),
            Verdict::TooFar(_, rtt, _) => rtt.map_or(u64::MAX, u64::from),
            Verdict::Dark(until) => until.unwrap_or(u64::MAX),
            _ => 0,
        }
    }
}

fn format_as_ms(us: u32) -> String {
    match us {
        0..100_000 => format!("{}.{}", us / 1_000, us % 1_000 / 100),
        _ => (us / 1_000).to_string(),
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Verdict::Fits => f.write_str("fits"),
            Verdict::Label(term) => match PluginInterface::name_in_label(term) {
                Some(interface) => write!(f, "has no plugin for {interface}, which `up --plugin` declares"),
                None => write!(f, "its labels do not satisfy `{term}`"),
            },
            Verdict::Cpu(need, free) => write!(f, "needs {need}m of cpu, {free}m are free"),
            Verdict::Memory(need, free) => {
                write!(f, "needs {} MiB of memory, {} MiB are free", need >> 20, free >> 20)
            }
            Verdict::Instances => f.write_str("has no capacity for another replica"),
            Verdict::BackingOff => f.write_str("is backing off after a failure of this workload"),
            Verdict::StaleView => {
                f.write_str("holds more replicas of this workload than the placer expected")
            }
            Verdict::Unknown => f.write_str("has not received this generation yet"),
            Verdict::Release(reason) => write!(f, "refuses the release: {reason}"),
            Verdict::Leaving => f.write_str("is leaving"),
            Verdict::Accelerator(_, 0) => f.write_str("has no accelerator free"),
            Verdict::Accelerator(need, free) => {
                write!(f, "needs {need}m of an accelerator, {free}m are free")
            }
            Verdict::Power(need, free) => write!(f, "needs {need} mW of power, {free} mW are free"),
            Verdict::Capability(import) => write!(f, "denies guests access to `{import}`"),
            Verdict::Apart(workload) => {
                write!(f, "holds {workload}, which must not share a node with this workload")
            }
            Verdict::Crowded(over, value, 1) => {
                write!(f, "{over}={value} has reached its limit of 1 replica")
            }
            Verdict::Crowded(over, value, limit) => {
                write!(f, "{over}={value} has reached its limit of {limit} replicas")
            }
            Verdict::Skewed(over, value, skew) => {
                write!(f, "{over}={value} would exceed the maximum skew of {skew} relative to another {over}")
            }
            Verdict::NoDomain(over) => write!(f, "has no label `{over}`, over which replicas are spread"),
            Verdict::TooFar(target, Some(rtt), limit) => {
                write!(f, "is {} ms from {target}, but the limit is {limit} ms", format_as_ms(*rtt))
            }
            Verdict::TooFar(target, None, _) => write!(f, "has no path to {target}"),
            Verdict::Unreachable => f.write_str("has no link to the placer"),
            Verdict::Cordoned => f.write_str("is cordoned and accepts no new work"),
            Verdict::Quota(namespace) => {
                write!(f, "reports that the quota of namespace {namespace} is exhausted")
            }
            Verdict::Gone => f.write_str("is not alive"),
            Verdict::CutOff => {
                f.write_str("cannot reach a majority of its zone, which this workload requires")
            }
            Verdict::Draining => f.write_str("is still stopping an earlier instance of this replica"),
            Verdict::Dark(None) => f.write_str("is unreachable, with no known upcoming contact"),
            Verdict::Dark(Some(until)) => write!(f, "is unreachable until {} UTC", Wall(*until)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_are_counted_and_report_the_smallest_shortfall() {
        let verdicts = [
            Verdict::Cpu(4_000, 500),
            Verdict::Label("tier=edge".into()),
            Verdict::Cpu(4_000, 3_000),
            Verdict::Label("tier=edge".into()),
            Verdict::Label("tier=edge".into()),
            Verdict::Label("site=x".into()),
        ];
        let reasons = Reason::of(&verdicts);
        let reason = |verdict: &Verdict, nodes| Reason { verdict: verdict.clone(), nodes };
        assert_eq!(reasons, [reason(&verdicts[1], 3), reason(&verdicts[2], 2), reason(&verdicts[5], 1)]);
    }

    #[test]
    fn dark_verdict_shows_the_next_contact() {
        let until = Verdict::Dark(Some(1_764_120_034_567));
        assert_eq!(until.to_string(), "is unreachable until 2025-11-26 01:20:34 UTC");
    }
}
