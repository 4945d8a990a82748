//! What a workload promises for the time in which the mesh is in pieces: how long a holder
//! that nobody hears keeps its slots, who stands in for it, and how long a holder goes on
//! that hears most others no more. `docs/PARTITIONS.md` tells what follows in each situation.

use minicbor::{Decode, Encode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The longest that may be said of either time.
pub const CONTRACT_TIME_MAX: Duration = Duration::from_secs(30 * 24 * 3_600);

/// A workload's own partition contract. The default is that of replicated work: who is held
/// for dead is replaced at once, and nobody stops because it is cut off.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Encode, Decode, Serialize, Deserialize, JsonSchema)]
#[cbor(map)]
#[serde(default, rename_all = "camelCase")]
pub struct Contract {
    /// A holder keeps its slots for so long after it was last counted as there, in milliseconds.
    #[n(0)]
    pub lost_after_ms: u64,
    /// A holder that has been without most of the mesh for so long ends what it runs, until it
    /// sees most of it again; in milliseconds.
    #[n(1)]
    pub stop_after_ms: Option<u64>,
    /// Who takes slots of a holder that is away.
    #[n(2)]
    pub replace: Replace,
}

/// When a holder that is away is replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Encode, Decode, Serialize, Deserialize, JsonSchema)]
#[cbor(index_only)]
#[serde(rename_all = "kebab-case")]
pub enum Replace {
    /// Once it is lost, and not while it is out of reach as planned.
    #[n(0)]
    #[default]
    Lost,
    /// Not at all: its slots wait for it.
    #[n(1)]
    Never,
    /// By one that stands in also while it is out of reach as planned, and gives the slot back.
    #[n(2)]
    Surrogate,
}

/// How a holder is away.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Absence {
    /// On scheduled links, and out of everybody's reach for so long, as planned.
    Dark(Duration),
    /// Held for dead for so long.
    Lost(Duration),
    /// Nobody knows it any more: its record expired, or its key was revoked.
    Forgotten,
}

impl Contract {
    /// Whether a holder that is away keeps its slots for now.
    pub fn keeps(&self, absence: Absence) -> bool {
        let waits = |away: Duration| away < self.lost_after();
        match absence {
            Absence::Dark(away) => self.replace != Replace::Surrogate || waits(away),
            Absence::Lost(away) => self.replace == Replace::Never || waits(away),
            Absence::Forgotten => false,
        }
    }

    /// Whether a holder that goes keeps its slots for any time, or gets them back.
    pub fn waits_at_all(&self) -> bool {
        self.replace == Replace::Surrogate || self.keeps(Absence::Lost(Duration::ZERO))
    }

    /// How long a holder that is held for dead keeps its slots, where they do not wait for ever.
    pub fn lost_after(&self) -> Duration {
        Duration::from_millis(self.lost_after_ms)
    }

    /// How long a holder goes on without most of the mesh.
    pub fn stop_after(&self) -> Option<Duration> {
        self.stop_after_ms.map(Duration::from_millis)
    }

    /// What is beyond its bound: what it is, and the most that is allowed, in milliseconds.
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

    /// The rows of `docs/PARTITIONS.md` that are about holders which others miss.
    #[test]
    fn a_holder_that_is_away_keeps_its_slots_as_the_contract_says() {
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
