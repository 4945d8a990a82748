//! Where nodes are, when satellites can be reached, and how far nodes are from one another.

use orbweave_core::{RoundTrip, sky};
use orbweave_model::{NodeId, Wall};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Places, orbits and passes, by what nodes say of themselves.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Sky {
    /// The time that it is told for, in milliseconds since 1970.
    pub at_ms: u64,
    /// Nodes on the ground.
    pub sites: Vec<SiteView>,
    /// Nodes around the Earth.
    pub orbits: Vec<OrbitView>,
    /// When satellites can be reached: the passes that are open and those of the next hours, in their order.
    pub passes: Vec<PassView>,
    /// Nodes for which there was no room.
    #[serde(default)]
    pub left_out: usize,
}

impl Sky {
    /// Converts the positions and passes that the core computed for `now`.
    #[doc(hidden)]
    pub fn of(now: Wall, sky::Sky { sites, orbits, passes, left_out }: sky::Sky) -> Self {
        Self {
            at_ms: now.0,
            sites: sites.into_iter().map(site).collect(),
            orbits: orbits.into_iter().map(orbit).collect(),
            passes: passes.into_iter().map(pass).collect(),
            left_out,
        }
    }

    /// Takes in what another zone tells of its own.
    pub fn add(&mut self, other: Sky) {
        self.sites.extend(other.sites);
        self.orbits.extend(other.orbits);
        self.passes.extend(other.passes);
        self.passes.sort_by_key(|pass| (pass.begins_ms, pass.node));
        self.left_out = self.left_out.saturating_add(other.left_out);
    }
}

/// A place on the ground.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct SiteView {
    /// The node.
    pub node: NodeId,
    /// Degrees north.
    pub latitude: f64,
    /// Degrees east.
    pub longitude: f64,
    /// It reaches satellites from here on above its horizon, in degrees.
    pub min_elevation: f64,
}

/// Where a satellite is, for a little more than one turn.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct OrbitView {
    /// The node.
    pub node: NodeId,
    /// Once around the Earth.
    pub period_ms: u64,
    /// When it is at the first point.
    pub begins_ms: u64,
    /// From one point to the next.
    pub step_ms: u64,
    /// Kilometres from the centre of the Earth, fixed to it: towards latitude and longitude 0, towards
    /// longitude 90, and towards the north pole.
    pub points: Vec<[i32; 3]>,
}

/// A time in which a node on scheduled links can be reached.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct PassView {
    /// The node.
    pub node: NodeId,
    /// By whom; by any node, if nobody is named.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub station: Option<NodeId>,
    /// From here,
    pub begins_ms: u64,
    /// to here.
    pub ends_ms: u64,
    /// How high above the station's horizon it stands halfway, in degrees, where that is computed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub elevation: Option<f64>,
}

/// The way between two nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct LinkView {
    /// Its ends.
    pub between: (NodeId, NodeId),
    /// The round trip.
    pub rtt_us: u64,
    /// Whether the answering node measured it; otherwise it is an estimate.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub measured: bool,
}

impl LinkView {
    /// Converts a round-trip time from the core.
    #[doc(hidden)]
    pub fn of(trip: RoundTrip) -> Self {
        Self {
            between: trip.between,
            rtt_us: u64::try_from(trip.takes.as_micros()).unwrap_or(u64::MAX),
            measured: trip.is_measured,
        }
    }
}

fn site(site: sky::Site) -> SiteView {
    SiteView {
        node: site.node,
        latitude: site.latitude_deg,
        longitude: site.longitude_deg,
        min_elevation: site.min_elevation_deg,
    }
}

fn orbit(orbit: sky::Orbit) -> OrbitView {
    OrbitView {
        node: orbit.node,
        period_ms: millis(orbit.period),
        begins_ms: orbit.begins.0,
        step_ms: millis(orbit.step),
        points: orbit.points.iter().map(|p| [p.x, p.y, p.z].map(|km| km.round() as i32)).collect(),
    }
}

fn pass(pass: sky::Pass) -> PassView {
    PassView {
        node: pass.node,
        station: pass.station,
        begins_ms: pass.begins.0,
        ends_ms: pass.ends.0,
        // A tenth of a degree is more than anybody needs.
        elevation: pass.elevation_deg.map(|degrees| (degrees * 10.0).round() / 10.0),
    }
}

fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}
