//! Signal propagation: light-time delay, and blocking of the line of sight by the Earth.

use crate::Vec3;
use crate::earth::EARTH_EQUATORIAL_RADIUS_KM;

/// Speed of light in vacuum, in km/s.
pub const LIGHT_KM_S: f64 = 299_792.458;
/// Minimum altitude, in kilometres, at which a laser link between satellites may pass over the Earth.
pub const ATMOSPHERE_KM: f64 = 80.0;

/// Returns the one-way light time for a range, rounded to the nearest microsecond.
pub fn delay_us(range_km: f64) -> u64 {
    // The cast saturates and converts NaN to zero.
    (range_km / LIGHT_KM_S * 1e6 + 0.5).floor() as u64
}

/// The shortest and the longest one-way signal delay during a contact window, in microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DelayRange {
    /// Minimum one-way signal delay, in microseconds.
    pub min_us: u64,
    /// Maximum one-way signal delay, in microseconds.
    pub max_us: u64,
}

impl DelayRange {
    /// Creates a range for a constant delay.
    pub fn constant(us: u64) -> Self {
        Self { min_us: us, max_us: us }
    }
}

/// Returns whether the line between two satellites clears the Earth and its atmosphere. The Earth is modelled
/// as a sphere with the equatorial radius, so links near the poles open slightly late.
pub fn line_of_sight(a: Vec3, b: Vec3) -> bool {
    clearance(a, b) >= 0.0
}

/// Returns how well the line between two satellites clears the atmosphere, as a difference of squared
/// distances from the Earth's centre. It is negative if the line is blocked, and changes smoothly.
pub(crate) fn clearance(a: Vec3, b: Vec3) -> f64 {
    let line = b - a;
    let length2 = line.dot(line);
    if length2 == 0.0 {
        return f64::INFINITY;
    }
    // Position on the segment (from 0 to 1) that is closest to the Earth's centre.
    let along = (-a.dot(line) / length2).clamp(0.0, 1.0);
    let closest = Vec3 { x: a.x + along * line.x, y: a.y + along * line.y, z: a.z + along * line.z };
    let radius = EARTH_EQUATORIAL_RADIUS_KM + ATMOSPHERE_KM;
    closest.dot(closest) - radius * radius
}
