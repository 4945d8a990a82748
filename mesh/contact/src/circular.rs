//! Circular orbits with the secular drift caused by the Earth's oblateness (J2).

use crate::{Vec3, earth};
use orbweave_model::Wall;
use std::f64::consts::TAU;
use std::time::Duration;

/// The Earth's gravitational parameter, in km³/s² (WGS-84).
const EARTH_MU_KM3_PER_S2: f64 = 398_600.441_8;
/// The second zonal harmonic of the Earth's gravity field (WGS-84), which describes the Earth's oblateness.
const EARTH_J2_HARMONIC: f64 = 0.001_082_629_989_05;

/// A circular orbit at constant altitude. J2 is the only perturbation: it determines the precession of the
/// plane and the satellite's angular rate.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct CircularOrbit {
    epoch: Wall,
    radius_km: f64,
    sin_inclination: f64,
    cos_inclination: f64,
    ascending_node_rad: f64,
    ascending_node_rate_rad_per_s: f64,
    argument_of_latitude_rad: f64,
    argument_of_latitude_rate_rad_per_s: f64,
}

impl CircularOrbit {
    /// Creates an orbit from the right ascension of its ascending node and the argument of latitude (the
    /// satellite's angle from that node) at the epoch, both in radians. [`crate::Walker`] validates the
    /// arguments.
    pub(crate) fn new(epoch: Wall, altitude_km: f64, inclination_deg: f64, node: f64, latitude: f64) -> Self {
        let radius_km = earth::EARTH_EQUATORIAL_RADIUS_KM + altitude_km;
        let inclination = inclination_deg.to_radians();
        let (sin, cos) = (libm::sin(inclination), libm::cos(inclination));
        let motion = (EARTH_MU_KM3_PER_S2 / (radius_km * radius_km * radius_km)).sqrt();
        let ratio = earth::EARTH_EQUATORIAL_RADIUS_KM / radius_km;
        let j2 = 1.5 * EARTH_J2_HARMONIC * ratio * ratio;
        Self {
            epoch,
            radius_km,
            sin_inclination: sin,
            cos_inclination: cos,
            ascending_node_rad: node,
            ascending_node_rate_rad_per_s: -motion * j2 * cos,
            argument_of_latitude_rad: latitude,
            // Combines the drifts of the mean anomaly and the perigee, which form a single angle in a
            // circular orbit.
            argument_of_latitude_rate_rad_per_s: motion * (1.0 + j2 * (3.0 - 4.0 * sin * sin)),
        }
    }

    /// Returns the reference time of the orbital elements.
    pub(crate) fn epoch(&self) -> Wall {
        self.epoch
    }

    /// Returns the nodal period: the time between two northward equator crossings.
    pub(crate) fn period(&self) -> Duration {
        Duration::try_from_secs_f64(TAU / self.argument_of_latitude_rate_rad_per_s).unwrap_or(Duration::MAX)
    }

    /// Returns the satellite's position in the inertial frame.
    pub(crate) fn inertial_position(&self, wall: Wall) -> Vec3 {
        let seconds = (wall.0 as f64 - self.epoch.0 as f64) / 1_000.0;
        let node = self.ascending_node_rad + self.ascending_node_rate_rad_per_s * seconds;
        let latitude = self.argument_of_latitude_rad + self.argument_of_latitude_rate_rad_per_s * seconds;
        let (sin_u, cos_u) = (libm::sin(latitude), libm::cos(latitude));
        let (sin_n, cos_n) = (libm::sin(node), libm::cos(node));
        Vec3 {
            x: self.radius_km * (cos_n * cos_u - sin_n * sin_u * self.cos_inclination),
            y: self.radius_km * (sin_n * cos_u + cos_n * sin_u * self.cos_inclination),
            z: self.radius_km * sin_u * self.sin_inclination,
        }
    }
}
