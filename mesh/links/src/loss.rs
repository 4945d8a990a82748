//! Packet loss models: independent and bursty.

use serde::{Deserialize, Serialize};

/// The packet loss model of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Loss {
    /// Rate of independent packet loss, in parts per million.
    pub independent_ppm: u32,
    /// Optional model of bursty loss.
    pub burst: Option<Burst>,
}

/// A Gilbert–Elliott model of bursty loss (Gilbert 1960, Elliott 1963). The link is in a good or a bad state,
/// and may switch state at each packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Burst {
    /// Probability per packet of switching from the good to the bad state, in parts per million.
    #[serde(alias = "enter_ppm")]
    pub enter_ppm: u32,
    /// Probability per packet of switching from the bad to the good state, in parts per million.
    #[serde(alias = "leave_ppm")]
    pub leave_ppm: u32,
    /// Loss rate in the bad state, in parts per million.
    #[serde(alias = "loss_ppm")]
    pub loss_ppm: u32,
}

impl Loss {
    /// No packet loss.
    pub const NONE: Self = Self { independent_ppm: 0, burst: None };

    /// Creates a model that loses packets independently, at `ppm` parts per million.
    pub const fn independent(ppm: u32) -> Self {
        Self { independent_ppm: ppm, burst: None }
    }
}

impl Burst {
    /// Returns a model in which a burst starts at one packet in a thousand, lasts ten packets on average, and
    /// loses 90 % of them.
    pub const fn short() -> Self {
        Self { enter_ppm: 1_000, leave_ppm: 100_000, loss_ppm: 900_000 }
    }
}
