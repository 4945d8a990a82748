//! The nodes of the demo and their real locations: clouds, ground stations, edge sites and satellites.
//!
//! The satellites are Planet's Doves, which photograph the Earth from polar orbits of 94 minutes. Their
//! orbital elements are from the public catalogue of 23 April 2022, as archived by StarryNet
//! (<https://github.com/SpaceNetLab/StarryNet>, MIT).

/// A node of the demo.
#[derive(Debug, Clone, Copy)]
pub struct Member {
    /// The node's name.
    pub name: &'static str,
    /// The node's role, which is also its `tier` label.
    pub tier: &'static str,
    /// The node's location.
    pub place: Place,
}

/// The location of a node.
#[derive(Debug, Clone, Copy)]
pub enum Place {
    /// A position on the ground, in degrees north and east.
    Ground(f64, f64),
    /// An orbit, as a two-line element set (TLE).
    Orbit(&'static str, &'static str),
}

/// The tier of cloud nodes.
pub const CLOUD_TIER: &str = "cloud";
/// The tier of ground stations.
pub const GROUND_TIER: &str = "ground";
/// The tier of edge sites, which are close to the users of the alerts.
pub const EDGE_TIER: &str = "edge";
/// The tier of satellites.
pub const SATELLITE_TIER: &str = "satellite";

const fn ground_member(name: &'static str, tier: &'static str, north: f64, east: f64) -> Member {
    Member { name, tier, place: Place::Ground(north, east) }
}

const fn satellite_member(name: &'static str, line1: &'static str, line2: &'static str) -> Member {
    Member { name, tier: SATELLITE_TIER, place: Place::Orbit(line1, line2) }
}

/// The number of nodes. Types use this instead of `MEMBERS.len()`, which is a query cycle in optimised builds.
pub const MEMBER_COUNT: usize = 13;

/// All nodes of the demo. The first node creates the mesh, and no fault is injected into that node.
pub const MEMBERS: [Member; MEMBER_COUNT] = [
    ground_member("frankfurt", CLOUD_TIER, 50.11, 8.68),
    ground_member("oregon", CLOUD_TIER, 45.60, -121.18),
    ground_member("singapore", CLOUD_TIER, 1.35, 103.82),
    ground_member("svalbard", GROUND_TIER, 78.23, 15.39),
    ground_member("troll", GROUND_TIER, -72.01, 2.53),
    ground_member("awarua", GROUND_TIER, -46.53, 168.38),
    ground_member("nassau", EDGE_TIER, 25.05, -77.35),
    ground_member("rotterdam", EDGE_TIER, 51.95, 4.14),
    satellite_member(
        "flock-4v-20",
        "1 46612U 20061BJ  22113.53630479  .00007559  00000+0  36173-3 0  9992",
        "2 46612  97.4052 186.0593 0005838 332.8728  27.2201 15.19238396 84550",
    ),
    satellite_member(
        "flock-4s-11",
        "1 47462U 21006BB  22113.45412361  .00005979  00000+0  34142-3 0  9993",
        "2 47462  97.4452 172.7527 0009754 125.3328 234.8816 15.13050035 68881",
    ),
    satellite_member(
        "flock-4s-34",
        "1 47477U 21006BS  22113.81593148  .00009875  00000+0  53259-3 0  9991",
        "2 47477  97.4497 173.8871 0009003 117.7513 242.4634 15.14931299 68972",
    ),
    satellite_member(
        "flock-4x-19",
        "1 51046U 22002BQ  22113.81955419  .00005847  00000+0  32577-3 0  9993",
        "2 51046  97.4916 181.8444 0008207 254.1143 105.9185 15.13958889 15159",
    ),
    satellite_member(
        "flock-4s-40",
        "1 47499U 21006CQ  22113.43681093  .00012757  00000+0  68689-3 0  9996",
        "2 47499  97.4527 173.9197 0012244 110.6333 249.6213 15.14894884 68931",
    ),
];

/// Returns the indices in [`MEMBERS`] of the nodes of a tier.
pub fn member_indices_in_tier(tier: &str) -> impl Iterator<Item = usize> {
    MEMBERS.iter().enumerate().filter(move |(_, member)| member.tier == tier).map(|(i, _)| i)
}
