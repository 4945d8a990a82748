//! File syntax for link models and network impairments, used in simulator scenarios and in the `--links` file
//! of real nodes.

use crate::{Burst, Class, Contacts, LinkModel, Loss, Weather};
use orbweave_model::Mono;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Maximum configurable delay, jitter or reordering delay of a link, in milliseconds.
const DELAY_MAX_MS: u64 = 3_600_000;
const PPM_MAX: u32 = 1_000_000;

/// The result of validating a link configuration. An error contains the name of the invalid field and the
/// reason.
pub type Checked = Result<(), (&'static str, String)>;

/// The configuration of one link or a group of links. Unset fields keep the values that would otherwise
/// apply.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct LinkLine {
    /// Node names that select the links to configure: the links between every pair of these nodes, in both
    /// directions. A single name selects all links of that node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub between: Vec<String>,
    /// Names of the sending nodes whose outgoing links are configured, in that direction only. Empty means
    /// any sender.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub from: Vec<String>,
    /// Names of the receiving nodes whose incoming links are configured, in that direction only. Empty means
    /// any receiver.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub to: Vec<String>,
    /// Preset that provides the defaults for the other fields.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub class: Option<Class>,
    /// One-way propagation delay, in milliseconds. For a satellite link, it is added to the light time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay_ms: Option<u64>,
    /// Mean additional random delay, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub jitter_ms: Option<u64>,
    /// Bandwidth, in bits per second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bits_per_s: Option<u64>,
    /// Capacity of the send queue, in bytes. Packets that do not fit are dropped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue_bytes: Option<u64>,
    /// Rate of independent packet loss, in parts per million.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub loss_ppm: Option<u32>,
    /// Model of bursty packet loss.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub burst: Option<Burst>,
    /// Rate of packet duplication, in parts per million.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub duplicate_ppm: Option<u32>,
    /// Rate of packet reordering, in parts per million.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reorder_ppm: Option<u32>,
    /// Maximum extra delay of a reordered packet, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reorder_ms: Option<u64>,
    /// Windows in which the link is open, in milliseconds since the start. By default, it is always open.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub contacts: Option<Vec<ContactLine>>,
    /// Period with which the link's contact windows repeat, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub every_ms: Option<u64>,
}

/// A contact window in a configuration file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct ContactLine {
    /// Start of the window, in milliseconds since the start of the run.
    pub from_ms: u64,
    /// End of the window, in milliseconds since the start of the run.
    pub to_ms: u64,
}

impl LinkLine {
    /// Checks that all values are in range and consistent.
    pub fn check(&self) -> Checked {
        let burst = self.burst.unwrap_or(Burst { enter_ppm: 0, leave_ppm: 0, loss_ppm: 0 });
        let ppm = [
            ("loss-ppm", self.loss_ppm),
            ("duplicate-ppm", self.duplicate_ppm),
            ("reorder-ppm", self.reorder_ppm),
            ("burst", Some(burst.enter_ppm.max(burst.leave_ppm).max(burst.loss_ppm))),
        ];
        let ms =
            [("delay-ms", self.delay_ms), ("jitter-ms", self.jitter_ms), ("reorder-ms", self.reorder_ms)];
        if let Some((field, Some(ppm))) = ppm.into_iter().find(|(_, ppm)| *ppm > Some(PPM_MAX)) {
            return Err((field, format!("{ppm} ppm exceeds the maximum of one million")));
        }
        if let Some((field, Some(ms))) = ms.into_iter().find(|(_, ms)| *ms > Some(DELAY_MAX_MS)) {
            return Err((field, format!("{ms} ms exceeds the maximum of {DELAY_MAX_MS}")));
        }
        if self.bits_per_s == Some(0) {
            return Err((
                "bits-per-s",
                "must not be zero; to block all traffic, write contacts = []".to_owned(),
            ));
        }
        if let Some(wrong) = self.contacts.iter().flatten().find(|contact| contact.from_ms >= contact.to_ms) {
            let reason =
                format!("the contact from {} to {} ms must end after it begins", wrong.from_ms, wrong.to_ms);
            return Err(("contacts", reason));
        }
        match (self.every_ms, &self.contacts) {
            (Some(0), _) => Err(("every-ms", "must be at least 1 ms".to_owned())),
            (Some(_), None) => Err(("every-ms", "there are no contacts to repeat".to_owned())),
            _ => Ok(()),
        }
    }

    /// Returns whether this link configuration entry selects specific nodes, rather than all links.
    pub fn names_nodes(&self) -> bool {
        !(self.between.is_empty() && self.from.is_empty() && self.to.is_empty())
    }

    /// Returns whether this entry applies to one direction of a link. `matches_ends` returns whether a name
    /// matches the sender, and whether it matches the receiver.
    pub(crate) fn applies_to(&self, matches_ends: impl Fn(&str) -> (bool, bool)) -> bool {
        let any = |names: &[String], which: fn((bool, bool)) -> bool| {
            names.iter().any(|name| which(matches_ends(name)))
        };
        let (from, to) = (
            any(&self.between, |matches_ends| matches_ends.0),
            any(&self.between, |matches_ends| matches_ends.1),
        );
        match &*self.between {
            [] => {
                self.names_nodes()
                    && (self.from.is_empty() || any(&self.from, |matches_ends| matches_ends.0))
                    && (self.to.is_empty() || any(&self.to, |matches_ends| matches_ends.1))
            }
            [_] => from || to,
            _ => from && to,
        }
    }

    /// Builds the link model, taking unset fields from `fallback`. A satellite link keeps its light time, and
    /// keeps its contacts unless this entry specifies others.
    pub fn model(&self, fallback: &LinkModel, start: Mono) -> LinkModel {
        let base = match self.class {
            None => fallback.clone(),
            Some(class) => LinkModel {
                delay_at: fallback.delay_at.clone(),
                contacts: fallback.contacts.clone(),
                ..LinkModel::of(class)
            },
        };
        let ms = |ms: Option<u64>, fallback| ms.map_or(fallback, Duration::from_millis);
        let loss = Loss {
            independent_ppm: self.loss_ppm.unwrap_or(base.loss.independent_ppm),
            // An explicit loss rate is the total loss, so it disables the inherited burst loss.
            burst: self.burst.or(base.loss.burst.filter(|_| self.loss_ppm.is_none())),
        };
        let model = LinkModel {
            delay: ms(self.delay_ms, base.delay),
            jitter: ms(self.jitter_ms, base.jitter),
            bits_per_s: self.bits_per_s.or(base.bits_per_s),
            queue_bytes: self.queue_bytes.unwrap_or(base.queue_bytes),
            loss,
            duplicate_ppm: self.duplicate_ppm.unwrap_or(base.duplicate_ppm),
            reorder_ppm: self.reorder_ppm.unwrap_or(base.reorder_ppm),
            reorder_by: ms(self.reorder_ms, base.reorder_by),
            ..base
        };
        let Some(contacts) = &self.contacts else { return model };
        let at = |ms| start + Duration::from_millis(ms);
        let contacts = Contacts::new(contacts.iter().map(|c| (at(c.from_ms), at(c.to_ms))).collect());
        model.contacts(match self.every_ms {
            Some(ms) => contacts.every(Duration::from_millis(ms)),
            None => contacts,
        })
    }
}

/// The packet loss, duplication and reordering that apply to all emulated links, as written in a
/// configuration file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct WeatherLine {
    /// Rate of packet loss, in parts per million.
    pub loss_ppm: u32,
    /// Rate of datagram duplication, in parts per million.
    pub duplicate_ppm: u32,
    /// Rate of datagram reordering, in parts per million.
    pub reorder_ppm: u32,
    /// Maximum extra delay of a reordered datagram, in milliseconds.
    pub reorder_ms: u64,
}

impl WeatherLine {
    /// Checks that all values are in range.
    pub fn check(&self) -> Checked {
        let parts = [
            ("loss-ppm", self.loss_ppm),
            ("duplicate-ppm", self.duplicate_ppm),
            ("reorder-ppm", self.reorder_ppm),
        ];
        match parts.into_iter().find(|(_, ppm)| *ppm > PPM_MAX) {
            Some((field, ppm)) => Err((field, format!("{ppm} ppm exceeds the maximum of one million"))),
            None if self.reorder_ms > DELAY_MAX_MS => {
                Err(("reorder-ms", format!("{} ms exceeds the maximum of {DELAY_MAX_MS}", self.reorder_ms)))
            }
            None => Ok(()),
        }
    }
}

impl From<WeatherLine> for Weather {
    fn from(line: WeatherLine) -> Self {
        let WeatherLine { loss_ppm, duplicate_ppm, reorder_ppm, reorder_ms } = line;
        Self { loss_ppm, duplicate_ppm, reorder_ppm, reorder_by: Duration::from_millis(reorder_ms) }
    }
}
