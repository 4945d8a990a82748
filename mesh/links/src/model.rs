//! Models of a link's delay, bandwidth, loss and availability.

use crate::{Burst, Contacts, DelayAt, Loss};
use orbweave_model::Mono;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// The class of a network link: LAN, WAN or satellite. Traffic is counted separately for each class, and each
/// class has its own budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Class {
    /// A link within one site.
    Lan,
    /// A link between sites.
    Wan,
    /// A link to, from or between satellites.
    Orbit,
}

/// A model of the delay, bandwidth, loss and availability of one direction of a link. Most links in a
/// simulation share a model.
#[derive(Debug, Clone)]
pub struct LinkModel {
    /// Link class, which determines the traffic budget that its bytes count against.
    pub class: Class,
    /// Fixed one-way propagation delay.
    pub delay: Duration,
    /// Time-varying delay that is added to `delay`, such as the light time between satellites.
    pub delay_at: Option<Arc<dyn DelayAt>>,
    /// Mean of an additional, exponentially distributed delay, which is capped at 6.9 times the mean.
    pub jitter: Duration,
    /// Bandwidth in bits per second, or `None` for no limit.
    pub bits_per_s: Option<u64>,
    /// Capacity of the send queue, in bytes. When the queue is full, new datagrams are dropped and stream
    /// messages wait.
    pub queue_bytes: u64,
    /// Packet loss model.
    pub loss: Loss,
    /// Rate of datagram duplication, in parts per million.
    pub duplicate_ppm: u32,
    /// Rate of datagram reordering, in parts per million. A reordered datagram is delayed by up to
    /// `reorder_by`.
    pub reorder_ppm: u32,
    /// Maximum extra delay of a reordered datagram.
    pub reorder_by: Duration,
    /// Windows in which the link is open, or `None` if it is always open.
    pub contacts: Option<Arc<Contacts>>,
}

/// Temporary network impairments that apply to all links, in addition to their models.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Weather {
    /// Rate of packet loss, in parts per million.
    pub loss_ppm: u32,
    /// Rate of datagram duplication, in parts per million.
    pub duplicate_ppm: u32,
    /// Rate of datagram reordering, in parts per million. A reordered datagram is delayed by up to
    /// `reorder_by`.
    pub reorder_ppm: u32,
    /// Maximum extra delay of a reordered datagram.
    pub reorder_by: Duration,
}

impl LinkModel {
    /// Returns the default model for a link class.
    pub fn of(class: Class) -> Self {
        match class {
            Class::Lan => Self::lan(),
            Class::Wan => Self::wan(),
            Class::Orbit => Self::orbit(),
        }
    }

    /// Returns a model of a switched gigabit LAN.
    pub fn lan() -> Self {
        Self {
            class: Class::Lan,
            delay: Duration::from_micros(150),
            delay_at: None,
            jitter: Duration::from_micros(100),
            bits_per_s: Some(1_000_000_000),
            queue_bytes: 1 << 20,
            loss: Loss::NONE,
            duplicate_ppm: 0,
            reorder_ppm: 0,
            reorder_by: Duration::ZERO,
            contacts: None,
        }
    }

    /// Returns a model of the public internet between two sites on one continent. Override the delay if it is
    /// known.
    pub fn wan() -> Self {
        Self {
            class: Class::Wan,
            delay: Duration::from_millis(20),
            jitter: Duration::from_millis(2),
            bits_per_s: Some(100_000_000),
            loss: Loss::independent(1_000),
            ..Self::lan()
        }
    }

    /// Returns a model of a satellite link. It has no fixed delay, because the delay should be derived from
    /// the orbit.
    pub fn orbit() -> Self {
        Self {
            class: Class::Orbit,
            delay: Duration::ZERO,
            jitter: Duration::from_millis(3),
            bits_per_s: Some(20_000_000),
            queue_bytes: 256 << 10,
            loss: Loss { independent_ppm: 2_000, burst: Some(Burst::short()) },
            ..Self::lan()
        }
    }

    /// Sets the fixed propagation delay.
    pub fn delay(self, delay: Duration) -> Self {
        Self { delay, ..self }
    }

    /// Sets a time-varying delay, which is added to the fixed delay.
    pub fn delay_at(self, delay: impl DelayAt + 'static) -> Self {
        Self { delay_at: Some(Arc::new(delay)), ..self }
    }

    /// Sets the mean jitter.
    pub fn jitter(self, jitter: Duration) -> Self {
        Self { jitter, ..self }
    }

    /// Sets the bandwidth.
    pub fn bits_per_s(self, bits_per_s: u64) -> Self {
        Self { bits_per_s: Some(bits_per_s), ..self }
    }

    /// Sets the packet loss model.
    pub fn loss(self, loss: Loss) -> Self {
        Self { loss, ..self }
    }

    /// Restricts the link to the given contact windows.
    pub fn contacts(self, contacts: Contacts) -> Self {
        Self { contacts: Some(Arc::new(contacts)), ..self }
    }

    pub(crate) fn propagation_delay(&self, at: Mono) -> Duration {
        self.delay_at.as_ref().map_or(self.delay, |table| self.delay + table.delay_at(at))
    }

    /// Returns whether the link is open at time `at`.
    pub fn is_open(&self, at: Mono) -> bool {
        self.contacts.as_ref().is_none_or(|contacts| contacts.is_open(at))
    }

    /// Returns the end of the current contact, or `None` if the link is closed or never closes.
    pub fn closes(&self, at: Mono) -> Option<Mono> {
        self.contacts.as_ref().and_then(|contacts| contacts.closes(at))
    }

    /// Returns the next time at which the link is open: `at` if it is open already, or the maximum time if no
    /// contact remains.
    pub fn opens(&self, at: Mono) -> Mono {
        self.contacts.as_ref().map_or(at, |contacts| contacts.opens(at))
    }
}
