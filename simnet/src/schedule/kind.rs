//! The kinds of fault, for which a series of random runs (a swarm) reports its coverage.

use serde::{Deserialize, Serialize};

/// A kind of fault. See [`FaultOptions`](super::FaultOptions) for descriptions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[allow(missing_docs, reason = "the variants are documented in `FaultOptions`")]
pub enum Kind {
    Crash,
    LostWrites,
    LostDisk,
    LostStore,
    OldBackup,
    Clone,
    SlowDisk,
    FullDisk,
    ClockJump,
    ClockAhead,
    Epoch,
    Freeze,
    Leave,
    Flap,
    OneWay,
    Partition,
    Swizzle,
    SiteCut,
    SitePower,
    GatewaysLost,
    Weather,
    Refusal,
    InstanceFails,
    Stranger,
    Liar,
    Drift,
    GossipOff,
    PreviousVersion,
    OldCertificates,
    Zones,
}

impl Kind {
    /// Kinds of fault that occur at specific times in a run.
    pub const EVENTS: [Self; 25] = [
        Self::Crash,
        Self::LostWrites,
        Self::LostDisk,
        Self::LostStore,
        Self::OldBackup,
        Self::Clone,
        Self::SlowDisk,
        Self::FullDisk,
        Self::ClockJump,
        Self::ClockAhead,
        Self::Epoch,
        Self::Freeze,
        Self::Leave,
        Self::Flap,
        Self::OneWay,
        Self::Partition,
        Self::Swizzle,
        Self::SiteCut,
        Self::SitePower,
        Self::GatewaysLost,
        Self::Weather,
        Self::Refusal,
        Self::InstanceFails,
        Self::Stranger,
        Self::Liar,
    ];
    /// Kinds of fault that apply to a whole run.
    pub const LASTING: [Self; 5] =
        [Self::Drift, Self::GossipOff, Self::PreviousVersion, Self::OldCertificates, Self::Zones];

    /// Returns the name used in files and reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Crash => "crash",
            Self::LostWrites => "lost-writes",
            Self::LostDisk => "lost-disk",
            Self::LostStore => "lost-store",
            Self::OldBackup => "old-backup",
            Self::Clone => "clone",
            Self::SlowDisk => "slow-disk",
            Self::FullDisk => "full-disk",
            Self::ClockJump => "clock-jump",
            Self::ClockAhead => "clock-ahead",
            Self::Epoch => "epoch",
            Self::Freeze => "freeze",
            Self::Leave => "leave",
            Self::Flap => "flap",
            Self::OneWay => "one-way",
            Self::Partition => "partition",
            Self::Swizzle => "swizzle",
            Self::SiteCut => "site-cut",
            Self::SitePower => "site-power",
            Self::GatewaysLost => "gateways-lost",
            Self::Weather => "weather",
            Self::Refusal => "refusal",
            Self::InstanceFails => "instance-fails",
            Self::Stranger => "stranger",
            Self::Liar => "liar",
            Self::Drift => "drift",
            Self::GossipOff => "gossip-off",
            Self::PreviousVersion => "previous-version",
            Self::OldCertificates => "old-certificates",
            Self::Zones => "zones",
        }
    }
}
