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
    pub location: Location,
}

/// The location of a node.
#[derive(Debug, Clone, Copy)]
pub enum Location {
    /// A position on the ground, in degrees north and east.
    Ground(f64, f64),
    /// An orbit, as a two-line element set (TLE).
    Orbit(&'static str, &'static str),
}

/// The tier of cloud nodes.
pub const CLOUD: &str = "cloud";
/// The tier of ground stations.
pub const GROUND: &str = "ground";
/// The tier of edge sites, which are close to the users of the alerts.
pub const EDGE: &str = "edge";
/// The tier of satellites.
pub const SATELLITE: &str = "satellite";

const fn on_land(name: &'static str, tier: &'static str, north: f64, east: f64) -> Member {
    Member { name, tier, location: Location::Ground(north, east) }
}

const fn in_orbit(name: &'static str, line1: &'static str, line2: &'static str) -> Member {
    Member { name, tier: SATELLITE, location: Location::Orbit(line1, line2) }
}

/// All nodes of the demo. The first creates the mesh, and no fault is injected into it.
pub const MEMBERS: [Member; 13] = [
    on_land("frankfurt", CLOUD, 50.11, 8.68),
    on_land("oregon", CLOUD, 45.60, -121.18),
    on_land("singapore", CLOUD, 1.35, 103.82),
    on_land("svalbard", GROUND, 78.23, 15.39),
    on_land("troll", GROUND, -72.01, 2.53),
    on_land("awarua", GROUND, -46.53, 168.38),
    on_land("nassau", EDGE, 25.05, -77.35),
    on_land("rotterdam", EDGE, 51.95, 4.14),
    in_orbit(
        "flock-4v-20",
        "1 46612U 20061BJ  22113.53630479  .00007559  00000+0  36173-3 0  9992",
        "2 46612  97.4052 186.0593 0005838 332.8728  27.2201 15.19238396 84550",
    ),
    in_orbit(
        "flock-4s-11",
        "1 47462U 21006BB  22113.45412361  .00005979  00000+0  34142-3 0  9993",
        "2 47462  97.4452 172.7527 0009754 125.3328 234.8816 15.13050035 68881",
    ),
    in_orbit(
        "flock-4s-34",
        "1 47477U 21006BS  22113.81593148  .00009875  00000+0  53259-3 0  9991",
        "2 47477  97.4497 173.8871 0009003 117.7513 242.4634 15.14931299 68972",
    ),
    in_orbit(
        "flock-4x-19",
        "1 51046U 22002BQ  22113.81955419  .00005847  00000+0  32577-3 0  9993",
        "2 51046  97.4916 181.8444 0008207 254.1143 105.9185 15.13958889 15159",
    ),
    in_orbit(
        "flock-4s-40",
        "1 47499U 21006CQ  22113.43681093  .00012757  00000+0  68689-3 0  9996",
        "2 47499  97.4527 173.9197 0012244 110.6333 249.6213 15.14894884 68931",
    ),
];

/// Returns the indices in [`MEMBERS`] of the nodes of a tier.
pub fn tier_indices(tier: &str) -> impl Iterator<Item = usize> {
    MEMBERS.iter().enumerate().filter(move |(_, member)| member.tier == tier).map(|(i, _)| i)
}
