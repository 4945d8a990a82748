//! The `partition` section of a manifest, which specifies a workload's behaviour during a network partition.

use super::field;
use super::quantity::{QuantityError, Span};
use orbweave_core::exclusive::{Exclusive, LEASE};
use orbweave_scheduler::contract::{self, CONTRACT_TIME_MAX, Contract};
use orbweave_scheduler::rivals;
use schemars::JsonSchema;
use serde::Deserialize;
use serde::de::{Deserializer, Error};
use std::time::Duration;

/// Minimum value of the manifest's `partition.lostAfter` delay. A shorter delay would have no effect, because
/// detecting that a node has failed or returned takes seconds.
const LOST_AFTER_DELAY_MIN: Duration = Duration::from_secs(1);
/// Minimum value of the manifest's `partition.stopAfter` delay, so that a brief link failure does not stop
/// replicas.
const STOP_AFTER_DELAY_MIN: Duration = Duration::from_secs(30);

/// Default duration of a lease for exclusive work.
const LEASE_DURATION_DEFAULT: Duration = Duration::from_secs(10);

/// The behaviour of a workload's replicas during a network partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Partition {
    /// The workload class, which determines the defaults of the other fields.
    pub class: Class,
    /// How long to wait before replacing the replicas of a node that was declared dead. By default there is
    /// no delay.
    #[serde(deserialize_with = "deserialize_lost_after")]
    #[schemars(with = "Option<String>", regex(pattern = field::DURATION_PATTERN))]
    pub lost_after: Option<Span>,
    /// How long a replica keeps running while its node can reach at most half of the nodes in its zone. By
    /// default there is no limit.
    #[serde(deserialize_with = "deserialize_stop_after")]
    #[schemars(with = "Option<String>", regex(pattern = field::DURATION_PATTERN))]
    pub stop_after: Option<Span>,
    /// The policy for replacing the replicas of an unreachable node on other nodes.
    pub replace: Option<Replace>,
    /// The policy that selects the replica to keep if two hold the same slot after a partition heals.
    pub reconcile: Option<Reconcile>,
    /// The duration of each lease that the voters grant to a replica's node. Only for `class: exclusive`.
    #[serde(deserialize_with = "deserialize_lease_duration")]
    #[schemars(with = "Option<String>", regex(pattern = field::DURATION_PATTERN))]
    pub lease: Option<Span>,
    /// Allows `links` although linked workloads do not check that a calling replica still holds its lease.
    /// Only for `class: exclusive`, where it is required if the workload has `links`.
    pub unfenced: bool,
}

/// The class of a workload, which determines how it behaves during a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(inline)]
pub enum Class {
    /// Each side of a partition may run the replicas that it needs. Defaults to `replace: lost` and
    /// `reconcile: keep-newest`.
    #[default]
    Replicated,
    /// Each replica stays on its node. Defaults to `replace: never` and `reconcile: keep-original`.
    Pinned,
    /// Each replica runs on at most one node at a time.
    Exclusive,
}

/// The policy for replacing the replicas of an unreachable node on other nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(inline)]
pub enum Replace {
    /// Replace the replicas once their node is lost, but not while the node is between scheduled contacts.
    Lost,
    /// Never replace the replicas: wait for their node to return.
    Never,
    /// Run temporary replacements until the node returns, even if it is only between scheduled contacts.
    Surrogate,
}

/// The policy that selects the replica to keep if two hold the same slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(inline)]
pub enum Reconcile {
    /// Keep the replica that was placed last.
    KeepNewest,
    /// Keep the replica that was placed first.
    KeepOriginal,
    /// Keep the replica whose node had the better placement score when the replica was placed.
    BestScore,
}

fn deserialize_bounded_duration<'de, D: Deserializer<'de>>(
    d: D,
    min: Duration,
) -> Result<Option<Span>, D::Error> {
    let text = Option::<String>::deserialize(d)?;
    let read = |text: String| -> Result<Span, QuantityError> {
        text.parse::<Span>()?.bounded(min, CONTRACT_TIME_MAX)
    };
    text.map(|text| read(text).map_err(D::Error::custom)).transpose()
}

fn deserialize_lost_after<'de, D: Deserializer<'de>>(d: D) -> Result<Option<Span>, D::Error> {
    deserialize_bounded_duration(d, LOST_AFTER_DELAY_MIN)
}

fn deserialize_lease_duration<'de, D: Deserializer<'de>>(d: D) -> Result<Option<Span>, D::Error> {
    let text = Option::<String>::deserialize(d)?;
    let read =
        |text: String| -> Result<Span, QuantityError> { text.parse::<Span>()?.bounded(LEASE.0, LEASE.1) };
    text.map(|text| read(text).map_err(D::Error::custom)).transpose()
}

fn deserialize_stop_after<'de, D: Deserializer<'de>>(d: D) -> Result<Option<Span>, D::Error> {
    deserialize_bounded_duration(d, STOP_AFTER_DELAY_MIN)
}

/// Deserializes a [`Partition`] and rejects conflicting fields.
pub(super) fn deserialize_partition_settings<'de, D: Deserializer<'de>>(d: D) -> Result<Partition, D::Error> {
    let partition = Partition::deserialize(d)?;
    let Partition { class, lost_after, stop_after, replace, reconcile, lease, unfenced } = partition;
    let replaces = partition.effective_replacement_policy();
    let is_exclusive = class == Class::Exclusive;
    let has_rules = lost_after.is_some() || stop_after.is_some() || replace.is_some() || reconcile.is_some();
    let message = if is_exclusive && has_rules {
        "with `class: exclusive`, the lease determines the behaviour: remove `lostAfter`, `stopAfter`, \
         `replace` and `reconcile`"
    } else if !is_exclusive && (lease.is_some() || unfenced) {
        "`lease` and `unfenced` require `class: exclusive`"
    } else if class == Class::Pinned && replace.is_some_and(|replace| replace != Replace::Never) {
        "with `class: pinned`, replicas are never replaced: remove `replace` or `class`"
    } else if replaces == Replace::Never && lost_after.is_some() {
        "`lostAfter` has no effect if replicas are never replaced: remove `lostAfter`"
    } else if replaces == Replace::Surrogate && reconcile.is_some_and(|r| r != Reconcile::KeepOriginal) {
        "a surrogate always returns the slot to the original replica: remove `reconcile`"
    } else {
        return Ok(partition);
    };
    Err(D::Error::custom(message))
}

impl Partition {
    /// Returns whether the workload's writes must be fenced. The target of a fenced write checks that the
    /// writing replica still holds its lease. Only the replica's own slot store supports this check.
    pub fn is_fenced(&self) -> bool {
        self.class == Class::Exclusive && !self.unfenced
    }

    fn effective_replacement_policy(&self) -> Replace {
        self.replace.unwrap_or(match self.class {
            Class::Replicated | Class::Exclusive => Replace::Lost,
            Class::Pinned => Replace::Never,
        })
    }

    /// Returns the policy for conflicting claims on a slot, or `None` for the default.
    pub(super) fn conflict_policy(&self) -> Option<rivals::Reconcile> {
        let given = self.reconcile.map(|reconcile| match reconcile {
            Reconcile::KeepNewest => rivals::Reconcile::KeepNewest,
            Reconcile::KeepOriginal => rivals::Reconcile::KeepOriginal,
            Reconcile::BestScore => rivals::Reconcile::BestScore,
        });
        let keeps_original = self.effective_replacement_policy() != Replace::Lost;
        given.or(keeps_original.then_some(rivals::Reconcile::KeepOriginal))
    }

    /// Returns the settings for exclusive work, if the class is `exclusive`. The voters are left empty for
    /// the mesh to choose.
    pub(super) fn exclusive_settings(&self) -> Option<Exclusive> {
        let lease_ms = self.lease.unwrap_or(Span(LEASE_DURATION_DEFAULT)).millis();
        (self.class == Class::Exclusive).then_some(Exclusive { voters: Vec::new(), lease_ms, next: None })
    }

    /// Converts the section into the partition policy that is stored in the workload's record. Returns `None`
    /// if the policy equals the default.
    pub(super) fn to_partition_policy(self) -> Option<Contract> {
        let contract = Contract {
            lost_after_ms: self.lost_after.map_or(0, Span::millis),
            stop_after_ms: self.stop_after.map(Span::millis),
            replace: match self.effective_replacement_policy() {
                Replace::Lost => contract::Replace::Lost,
                Replace::Never => contract::Replace::Never,
                Replace::Surrogate => contract::Replace::Surrogate,
            },
        };
        (contract != Contract::default()).then_some(contract)
    }
}
