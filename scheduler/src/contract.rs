//! A workload's behaviour during a network partition: how long an unreachable holder keeps its slots, how it
//! is replaced, and how long a holder that has lost contact with the majority keeps running.
//! `docs/operate/PARTITIONS.md` describes each situation.

use minicbor::{Decode, Encode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Maximum value of `lost_after_ms` and `stop_after_ms`.
pub const CONTRACT_TIME_MAX: Duration = Duration::from_secs(30 * 24 * 3_600);

/// A workload's partition contract, which specifies how replicas are treated when their node is unreachable.
///
/// The default suits replicated work: the replicas of a node that is declared down are replaced immediately,
/// and an isolated node keeps running its replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Encode, Decode, Serialize, Deserialize, JsonSchema)]
#[cbor(map)]
#[serde(default, rename_all = "camelCase")]
pub struct Contract {
    /// How long an unreachable node keeps its slots after it was last considered present, in milliseconds.
    #[n(0)]
    pub lost_after_ms: u64,
    /// How long a node may be cut off from the majority of the mesh before it stops its replicas, in
    /// milliseconds. They stay stopped until the node reaches the majority again.
    #[n(1)]
    pub stop_after_ms: Option<u64>,
    /// The policy for replacing the replicas of an unreachable node.
    #[n(2)]
    pub replace: Replace,
}

/// The policy for replacing the replicas of an unreachable node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Encode, Decode, Serialize, Deserialize, JsonSchema)]
#[cbor(index_only)]
#[serde(rename_all = "kebab-case")]
pub enum Replace {
    /// Replace the replicas once their node is lost, but not while it is out of contact as scheduled.
    #[n(0)]
    #[default]
    Lost,
    /// Never replace the replicas: their slots wait for the node to return.
    #[n(1)]
    Never,
    /// Run a temporary replica (a surrogate) on another node, even while the original node is out of contact
    /// as scheduled. The surrogate gives the slot back when that node returns.
    #[n(2)]
    Surrogate,
}

/// The reason why the node that holds a slot is unreachable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Absence {
    /// The holder has scheduled links, and has been between contacts for this long.
    Dark(Duration),
    /// The holder has been considered down for this long.
    Lost(Duration),
    /// The holder is no longer a member: its record expired, or its key was revoked.
    Forgotten,
}

impl Contract {
    /// Returns whether an absent holder still keeps its slots.
    pub fn keeps(&self, absence: Absence) -> bool {
        let is_within_grace = |absent_for: Duration| absent_for < self.lost_after();
        match absence {
            Absence::Dark(absent_for) => self.replace != Replace::Surrogate || is_within_grace(absent_for),
            Absence::Lost(absent_for) => self.replace == Replace::Never || is_within_grace(absent_for),
            Absence::Forgotten => false,
        }
    }

    /// Returns whether the contract reserves a lost node's slots at all: the node either keeps them for some
    /// time, or gets them back when it returns.
    pub fn waits_at_all(&self) -> bool {
        self.replace == Replace::Surrogate || self.keeps(Absence::Lost(Duration::ZERO))
    }

    /// Returns how long a holder that is considered down keeps its slots, unless it is never replaced.
    pub fn lost_after(&self) -> Duration {
        Duration::from_millis(self.lost_after_ms)
    }

    /// Returns how long a holder keeps running while it is cut off from the majority of the mesh.
    pub fn stop_after(&self) -> Option<Duration> {
        self.stop_after_ms.map(Duration::from_millis)
    }

    /// Validates the contract's durations. If a duration exceeds [`CONTRACT_TIME_MAX`], returns a description
    /// of the limit and its value in milliseconds. Returns `None` if the contract is valid.
    pub fn beyond(&self) -> Option<(&'static str, u64)> {
        let max = CONTRACT_TIME_MAX.as_millis() as u64;
        let longest = self.lost_after_ms.max(self.stop_after_ms.unwrap_or(0));
        (longest > max).then_some(("milliseconds in a partition contract", max))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    /// Covers the rows of `docs/operate/PARTITIONS.md` about holders that other nodes cannot reach.
    #[test]
    fn absent_holder_keeps_its_slots_according_to_the_contract() {
        let contract = |replace, minutes: u64| Contract {
            lost_after_ms: minutes * 60_000,
            replace,
            ..Contract::default()
        };
        let absences = [
            Absence::Dark(MINUTE),
            Absence::Dark(9 * MINUTE),
            Absence::Lost(MINUTE),
            Absence::Lost(9 * MINUTE),
        ];
        for (contract, keeps) in [
            (contract(Replace::Lost, 0), [true, true, false, false]),
            (contract(Replace::Lost, 5), [true, true, true, false]),
            (contract(Replace::Never, 0), [true, true, true, true]),
            (contract(Replace::Surrogate, 0), [false, false, false, false]),
            (contract(Replace::Surrogate, 5), [true, false, true, false]),
        ] {
            assert_eq!(absences.map(|absence| contract.keeps(absence)), keeps, "{contract:?}");
            assert!(!contract.keeps(Absence::Forgotten), "{contract:?}");
        }
    }
}
