//! Walker constellations: evenly spaced orbital planes, each with evenly spaced satellites.
//!
//! The orbits are exact circles with J2 drift, rather than SGP4 over synthetic elements, because a shell is
//! an idealized design with station-keeping. The grid therefore keeps its shape for a whole scenario, and the
//! altitude is exactly as configured (with SGP4's mean elements it would differ by kilometres, and
//! oscillate). Computing a position also takes a quarter of the time.

use crate::{CircularOrbit, Satellite};
use orbweave_model::Wall;
use std::f64::consts::{PI, TAU};
use thiserror::Error;

/// Maximum number of satellites in one shell of a constellation (a set of orbits with the same altitude and
/// inclination).
pub const SHELL_MAX: usize = 100_000;

/// The way a shell's orbital planes are distributed around the equator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WalkerKind {
    /// The planes span 360 degrees (Starlink). Every plane has two neighbours.
    Delta,
    /// The planes span 180 degrees (Iridium, OneWeb). At the seam between the first and the last plane,
    /// satellites move in opposite directions.
    Star,
}

/// A constellation shell in Walker notation *i*: *t*/*p*/*f*.
#[derive(Debug, Clone, PartialEq)]
pub struct Walker {
    /// Prefix of the satellites' names.
    pub name: String,
    /// Distribution of the orbital planes.
    pub kind: WalkerKind,
    /// Inclination *i*, from 0 to 180 degrees.
    pub inclination_deg: f64,
    /// Altitude above the equatorial radius, in kilometres.
    pub altitude_km: f64,
    /// Number of orbital planes, *p*.
    pub planes: u32,
    /// Number of satellites in each plane, *t* / *p*.
    pub satellites_per_plane: u32,
    /// Phasing factor *f*, less than the number of planes. Each plane's satellites are *f* / *t* of a
    /// revolution ahead of those in the previous plane.
    pub phasing: u32,
    /// Time at which the first satellite crosses the equator at right ascension zero.
    pub epoch: Wall,
}

impl Walker {
    /// Returns all satellites, plane by plane. Each has the index `plane * satellites_per_plane + slot` and
    /// the name `name-plane-slot`.
    pub fn satellites(&self) -> Result<Vec<Satellite>, WalkerError> {
        self.validate()?;
        let (planes, slots) = (self.planes, self.satellites_per_plane);
        Ok((0..planes)
            .flat_map(|plane| (0..slots).map(move |slot| (plane, slot)))
            .map(|(plane, slot)| self.build_satellite(plane, slot))
            .collect())
    }

    /// Returns the satellite at a zero-based plane and slot.
    pub fn satellite(&self, plane: u32, slot: u32) -> Result<Satellite, WalkerError> {
        self.validate()?;
        let invalid = |parameter, value: u32, expected| {
            Err(WalkerError {
                shell_name: self.name.clone(),
                parameter,
                invalid_value: value.to_string(),
                expected_range: expected,
            })
        };
        if plane >= self.planes {
            return invalid("plane of a satellite", plane, "less than the number of planes");
        }
        if slot >= self.satellites_per_plane {
            return invalid("slot of a satellite", slot, "less than the number of satellites per plane");
        }
        Ok(self.build_satellite(plane, slot))
    }

    fn build_satellite(&self, plane: u32, slot: u32) -> Satellite {
        let (planes, slots) = (f64::from(self.planes), f64::from(self.satellites_per_plane));
        let spread = match self.kind {
            WalkerKind::Delta => TAU,
            WalkerKind::Star => PI,
        };
        let node = spread * f64::from(plane) / planes;
        let latitude = TAU * f64::from(slot) / slots
            + TAU * f64::from(self.phasing) * f64::from(plane) / (planes * slots);
        let orbit = CircularOrbit::new(self.epoch, self.altitude_km, self.inclination_deg, node, latitude);
        Satellite::from_circular_orbit(format!("{}-{plane:02}-{slot:02}", self.name), orbit)
    }

    pub(crate) fn validate(&self) -> Result<(), WalkerError> {
        let invalid = |parameter, value: String, expected| {
            Err(WalkerError {
                shell_name: self.name.clone(),
                parameter,
                invalid_value: value,
                expected_range: expected,
            })
        };
        let total = u64::from(self.planes) * u64::from(self.satellites_per_plane);
        if total == 0 || total > SHELL_MAX as u64 {
            return invalid("number of satellites", total.to_string(), "from 1 to 100000");
        }
        if self.phasing >= self.planes {
            return invalid("phasing", self.phasing.to_string(), "less than the number of planes");
        }
        if !(self.inclination_deg >= 0.0 && self.inclination_deg <= 180.0) {
            return invalid("inclination in degrees", self.inclination_deg.to_string(), "from 0 to 180");
        }
        if !(self.altitude_km >= 120.0 && self.altitude_km <= 50_000.0) {
            return invalid("altitude in kilometres", self.altitude_km.to_string(), "from 120 to 50000");
        }
        Ok(())
    }
}

/// An error for an invalid shell parameter or satellite index.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("shell {shell_name:?}: {parameter} is {invalid_value}; give a number {expected_range}")]
pub struct WalkerError {
    shell_name: String,
    parameter: &'static str,
    invalid_value: String,
    expected_range: &'static str,
}
