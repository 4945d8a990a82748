//! The +Grid topology: each satellite links to the next and the previous satellite in its plane, and to one
//! satellite in each adjacent plane.

use crate::{OrbitError, Satellite, Vec3, Walker, WalkerError, WalkerKind};
use orbweave_model::Wall;
use std::collections::BTreeSet;

const MICRODEGREES_PER_DEGREE: f64 = 1e6;
const FULL_CIRCLE_MICRODEG: i64 = 360_000_000;

impl Walker {
    /// Returns the inter-satellite links of the "+Grid" topology as pairs of satellite indices, with the
    /// smaller index first. Each satellite links to the satellite nearest in phase in the next orbital plane.
    /// A Walker star has no links between its first and last planes.
    pub fn grid(&self) -> Result<Vec<(usize, usize)>, WalkerError> {
        self.validate()?;
        let (planes, slots) = (self.planes as usize, self.satellites_per_plane as usize);
        let phasing = self.phasing as usize;
        let number = |plane: usize, slot: usize| plane * slots + slot % slots;
        // If the next plane is more than half a slot ahead, its previous slot is the nearest in phase.
        let behind = usize::from(2 * phasing > planes);
        let mut links = BTreeSet::new();
        for plane in 0..planes {
            for slot in 0..slots {
                let this = number(plane, slot);
                insert_link(&mut links, this, number(plane, slot + 1));
                let across = slot + slots - behind;
                if plane + 1 < planes {
                    insert_link(&mut links, this, number(plane + 1, across));
                } else if self.kind == WalkerKind::Delta {
                    // After the last plane, the phases have shifted by `phasing` whole slots.
                    insert_link(&mut links, this, number(0, across + phasing));
                }
            }
        }
        Ok(links.into_iter().collect())
    }
}

/// An orbital plane: satellites that share one orbit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plane {
    /// Right ascension of the ascending node of the plane's first satellite, in microdegrees.
    pub node_microdeg: i64,
    /// The satellites in this plane, as pairs of satellite index and angle from the ascending node (in
    /// microdegrees), sorted by angle.
    pub members: Vec<(usize, i64)>,
}

/// Groups the satellites of one shell into orbital planes. Satellites are sorted by the right ascension of
/// their ascending node at time `at`, and a gap of more than `gap_deg` starts a new plane. Starlink's 72
/// planes are 5 degrees apart and scatter by tenths of a degree, so 2 is a good gap. Satellites at other
/// inclinations or altitudes drift through these planes, so group them in a separate call.
pub fn planes(satellites: &[Satellite], at: Wall, gap_deg: f64) -> Result<Vec<Plane>, OrbitError> {
    let mut sorted = Vec::with_capacity(satellites.len());
    for (i, satellite) in satellites.iter().enumerate() {
        let (node, latitude) = orbit_angles(satellite, at)?;
        sorted.push((node, latitude, i));
    }
    sorted.sort_unstable();
    let gap = (gap_deg * MICRODEGREES_PER_DEGREE) as i64;
    let starts_plane = |k: usize| {
        let before = (k + sorted.len() - 1) % sorted.len().max(1);
        match (sorted.get(k), sorted.get(before)) {
            (Some(this), Some(last)) => (this.0 - last.0).rem_euclid(FULL_CIRCLE_MICRODEG) > gap,
            _ => false,
        }
    };
    // A plane may straddle zero degrees, so start at a plane boundary.
    let first = (0..sorted.len()).find(|&k| starts_plane(k)).unwrap_or(0);
    let mut planes: Vec<Plane> = Vec::new();
    for k in (first..sorted.len()).chain(0..first) {
        let Some(&(node, latitude, satellite)) = sorted.get(k) else { continue };
        if planes.is_empty() || starts_plane(k) {
            planes.push(Plane { node_microdeg: node, members: Vec::new() });
        }
        if let Some(plane) = planes.last_mut() {
            plane.members.push((satellite, latitude));
        }
    }
    for plane in &mut planes {
        plane.members.sort_unstable_by_key(|&(satellite, latitude)| (latitude, satellite));
    }
    Ok(planes)
}

/// Returns the inter-satellite links of the "+Grid" topology for `planes`. The satellites of each plane form
/// a ring, and the satellites nearest in phase in adjacent planes are linked. A satellite has at most one
/// link to each adjacent plane, and so at most four in total.
pub fn planes_grid(planes: &[Plane], kind: WalkerKind) -> Vec<(usize, usize)> {
    let mut links = BTreeSet::new();
    for plane in planes {
        let next = plane.members.iter().cycle().skip(1);
        for (&(a, _), &(b, _)) in plane.members.iter().zip(next) {
            insert_link(&mut links, a, b);
        }
    }
    for pair in planes.windows(2) {
        if let [a, b] = pair {
            link_nearest_satellites(&mut links, a, b);
        }
    }
    if let ([first, _, .., last], WalkerKind::Delta) = (planes, kind) {
        link_nearest_satellites(&mut links, last, first);
    }
    links.into_iter().collect()
}

fn link_nearest_satellites(links: &mut BTreeSet<(usize, usize)>, a: &Plane, b: &Plane) {
    let mut pairs: Vec<_> = a
        .members
        .iter()
        .flat_map(|&(i, phase)| {
            b.members.iter().map(move |&(j, other)| {
                let ahead = (phase - other).rem_euclid(FULL_CIRCLE_MICRODEG);
                (ahead.min(FULL_CIRCLE_MICRODEG - ahead), i, j)
            })
        })
        .collect();
    pairs.sort_unstable();
    let mut linked = BTreeSet::new();
    for (_, i, j) in pairs {
        if !linked.contains(&i) && !linked.contains(&j) {
            linked.extend([i, j]);
            insert_link(links, i, j);
        }
    }
}

fn insert_link(links: &mut BTreeSet<(usize, usize)>, a: usize, b: usize) {
    if a != b {
        links.insert((a.min(b), a.max(b)));
    }
}

/// Returns the right ascension of the ascending node and the satellite's angle from that node, in
/// microdegrees.
fn orbit_angles(satellite: &Satellite, at: Wall) -> Result<(i64, i64), OrbitError> {
    let here = satellite.inertial(at)?;
    let soon = satellite.inertial(Wall(at.0.saturating_add(1_000)))?;
    let normal = here.cross(soon);
    // The ascending node lies on the line where the orbital plane intersects the equator.
    let node = Vec3 { x: -normal.y, y: normal.x, z: 0.0 };
    let ahead = normal.cross(node);
    let latitude = libm::atan2(here.dot(ahead) / ahead.norm(), here.dot(node) / node.norm());
    let microdeg = |radians: f64| {
        ((radians.to_degrees() * MICRODEGREES_PER_DEGREE) as i64).rem_euclid(FULL_CIRCLE_MICRODEG)
    };
    Ok((microdeg(libm::atan2(node.y, node.x)), microdeg(latitude)))
}
