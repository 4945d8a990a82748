//! The Earth's shape (WGS-84) and rotation (Greenwich mean sidereal time).

use crate::Vec3;
use orbweave_model::Wall;
use std::f64::consts::TAU;

/// The Earth's equatorial radius (WGS-84), in kilometres.
pub(crate) const EARTH_EQUATORIAL_RADIUS_KM: f64 = 6_378.137;
const EARTH_FLATTENING: f64 = 1.0 / 298.257_223_563;
/// J2000, 1 January 2000 at noon, in milliseconds since the Unix epoch.
const J2000_UNIX_MS: f64 = 946_728_000_000.0;
const JULIAN_CENTURY_MS: f64 = 36_525.0 * 86_400_000.0;

/// A point in time together with the Earth's orientation, which is computed once and shared by all
/// satellites.
///
/// UT1 is approximated by UTC, and polar motion is ignored. The error is below 0.9 s of rotation (420 m at
/// the equator), which is less than SGP4's own error after one day.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Moment {
    wall_time: Wall,
    sidereal_angle_rad: f64,
    sin_sidereal_angle: f64,
    cos_sidereal_angle: f64,
}

impl Moment {
    /// Computes the Earth's orientation at a wall time.
    pub fn at(wall: Wall) -> Self {
        let sidereal = sidereal_angle(wall);
        Self {
            wall_time: wall,
            sidereal_angle_rad: sidereal,
            sin_sidereal_angle: libm::sin(sidereal),
            cos_sidereal_angle: libm::cos(sidereal),
        }
    }

    /// Returns the wall-clock time of this moment.
    pub fn wall(&self) -> Wall {
        self.wall_time
    }

    /// Returns Greenwich mean sidereal time as an angle in radians, from 0 to 2π.
    pub fn sidereal(&self) -> f64 {
        self.sidereal_angle_rad
    }

    /// Converts a position from SGP4's inertial frame (true equator, mean equinox) to the Earth-fixed frame.
    pub fn to_earth_fixed(&self, inertial: Vec3) -> Vec3 {
        Vec3 {
            x: self.cos_sidereal_angle * inertial.x + self.sin_sidereal_angle * inertial.y,
            y: self.cos_sidereal_angle * inertial.y - self.sin_sidereal_angle * inertial.x,
            z: inertial.z,
        }
    }
}

/// Returns Greenwich mean sidereal time in radians, by the IAU 1982 model (Vallado, "Fundamentals of
/// Astrodynamics and Applications", eq. 3-47).
fn sidereal_angle(wall: Wall) -> f64 {
    let centuries = (wall.0 as f64 - J2000_UNIX_MS) / JULIAN_CENTURY_MS;
    let seconds = 67_310.548_41
        + centuries * (3_164_400_184.812_866 + centuries * (0.093_104 - centuries * 0.000_006_2));
    let angle = (seconds % 86_400.0) / 86_400.0 * TAU;
    if angle < 0.0 { angle + TAU } else { angle }
}

/// Geodetic coordinates of a point on or above the WGS-84 ellipsoid.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Geodetic {
    /// Latitude in degrees; north is positive.
    pub latitude_deg: f64,
    /// Longitude in degrees; east is positive.
    pub longitude_deg: f64,
    /// Height above the ellipsoid, in metres.
    pub altitude_m: f64,
}

impl Geodetic {
    /// Returns the position in the Earth-fixed frame.
    pub fn position(&self) -> Vec3 {
        let up = self.up();
        let e2 = EARTH_FLATTENING * (2.0 - EARTH_FLATTENING);
        let normal = EARTH_EQUATORIAL_RADIUS_KM / (1.0 - e2 * up.z * up.z).sqrt();
        let altitude = self.altitude_m / 1_000.0;
        Vec3 {
            x: (normal + altitude) * up.x,
            y: (normal + altitude) * up.y,
            z: (normal * (1.0 - e2) + altitude) * up.z,
        }
    }

    /// Returns the local vertical: the unit normal of the ellipsoid.
    pub fn up(&self) -> Vec3 {
        let (latitude, longitude) = (self.latitude_deg.to_radians(), self.longitude_deg.to_radians());
        let cos = libm::cos(latitude);
        Vec3 { x: cos * libm::cos(longitude), y: cos * libm::sin(longitude), z: libm::sin(latitude) }
    }
}
