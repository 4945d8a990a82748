//! Admin API types for node positions, satellite passes, and round-trip times between nodes.

use orbweave_core::{RoundTrip, sky};
use orbweave_model::{NodeId, Wall};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The positions of ground nodes, and the orbits and passes of satellites. They are computed from the data
/// that nodes publish about themselves.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Sky {
    /// The time for which the positions and passes were computed, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The positions of the nodes on the ground.
    pub sites: Vec<SiteView>,
    /// The orbits of the nodes that are satellites.
    pub orbits: Vec<OrbitView>,
    /// The current passes and those of the next few hours, in chronological order.
    pub passes: Vec<PassView>,
    /// Number of nodes that are omitted from `sites` and `orbits` because of size limits.
    #[serde(default)]
    pub left_out: usize,
}

impl Sky {
    /// Converts the ground positions, orbits and satellite passes that the core computed for `now` into their
    /// admin API form.
    #[doc(hidden)]
    pub fn from_core(now: Wall, sky::Sky { sites, orbits, passes, left_out }: sky::Sky) -> Self {
        Self {
            at_ms: now.0,
            sites: sites.into_iter().map(to_site_view).collect(),
            orbits: orbits.into_iter().map(to_orbit_view).collect(),
            passes: passes.into_iter().map(to_pass_view).collect(),
            left_out,
        }
    }

    /// Adds the sites, orbits and passes that another zone reported.
    pub fn add(&mut self, other: Sky) {
        self.sites.extend(other.sites);
        self.orbits.extend(other.orbits);
        self.passes.extend(other.passes);
        self.passes.sort_by_key(|pass| (pass.begins_ms, pass.node));
        self.left_out = self.left_out.saturating_add(other.left_out);
    }
}

/// The position of a node on the ground.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct SiteView {
    /// The id of the node at this site.
    pub node: NodeId,
    /// Latitude in degrees north.
    pub latitude: f64,
    /// Longitude in degrees east.
    pub longitude: f64,
    /// Minimum elevation above the horizon at which the site can reach a satellite, in degrees.
    pub min_elevation: f64,
}

/// A satellite's track over slightly more than one orbit.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct OrbitView {
    /// The id of the satellite's node.
    pub node: NodeId,
    /// The orbital period in milliseconds.
    pub period_ms: u64,
    /// The time of the first position in `points`, in milliseconds since the Unix epoch.
    pub begins_ms: u64,
    /// The time between consecutive points, in milliseconds.
    pub step_ms: u64,
    /// Positions in Earth-centred, Earth-fixed coordinates, in kilometres. The axes point to latitude and
    /// longitude 0, to longitude 90, and to the north pole.
    pub points: Vec<[i32; 3]>,
}

/// A period in which a node on scheduled links can be reached.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct PassView {
    /// The id of the node that is reachable during the pass.
    pub node: NodeId,
    /// The ground station that can reach the node. `None` if any node can.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub station: Option<NodeId>,
    /// The start of the pass, in milliseconds since the Unix epoch.
    pub begins_ms: u64,
    /// The end of the pass, in milliseconds since the Unix epoch.
    pub ends_ms: u64,
    /// The satellite's elevation above the station's horizon at mid-pass, in degrees, if it was computed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub elevation: Option<f64>,
}

/// The round-trip time between two nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct LinkView {
    /// The two nodes between which the round-trip time applies.
    pub between: (NodeId, NodeId),
    /// The round-trip time in microseconds.
    pub rtt_us: u64,
    /// Whether the responding node measured the round-trip time. If false, the time is an estimate.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub measured: bool,
}

impl LinkView {
    /// Converts a round-trip time reported by the core into its admin API form.
    #[doc(hidden)]
    pub fn from_round_trip(trip: RoundTrip) -> Self {
        Self {
            between: trip.between,
            rtt_us: u64::try_from(trip.takes.as_micros()).unwrap_or(u64::MAX),
            measured: trip.is_measured,
        }
    }
}

fn to_site_view(site: sky::Site) -> SiteView {
    SiteView {
        node: site.node,
        latitude: site.latitude_deg,
        longitude: site.longitude_deg,
        min_elevation: site.min_elevation_deg,
    }
}

fn to_orbit_view(orbit: sky::Orbit) -> OrbitView {
    OrbitView {
        node: orbit.node,
        period_ms: duration_to_millis(orbit.period),
        begins_ms: orbit.begins.0,
        step_ms: duration_to_millis(orbit.step),
        points: orbit.points.iter().map(|p| [p.x, p.y, p.z].map(|km| km.round() as i32)).collect(),
    }
}

fn to_pass_view(pass: sky::Pass) -> PassView {
    PassView {
        node: pass.node,
        station: pass.station,
        begins_ms: pass.begins.0,
        ends_ms: pass.ends.0,
        // A precision of a tenth of a degree is sufficient.
        elevation: pass.elevation_deg.map(|degrees| (degrees * 10.0).round() / 10.0),
    }
}

fn duration_to_millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}
