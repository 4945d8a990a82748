//! Ground stations and the visibility of satellites from them.

use crate::{Geodetic, Vec3};
use thiserror::Error;

/// A ground station: an antenna at a fixed location.
#[derive(Debug, Clone, PartialEq)]
pub struct GroundStation {
    name: String,
    position: Vec3,
    local_vertical: Vec3,
    min_elevation_sine: f64,
}

/// A satellite's elevation and range as seen from a ground station.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Look {
    /// Angle above the horizon, in degrees.
    pub elevation_deg: f64,
    /// Distance from the station, in kilometres.
    pub range_km: f64,
}

impl GroundStation {
    /// Creates a station at a geodetic position (WGS-84). It can reach satellites that are at least
    /// `min_elevation_deg` above its horizon.
    pub fn new(
        name: impl Into<String>,
        latitude_deg: f64,
        longitude_deg: f64,
        altitude_m: f64,
        min_elevation_deg: f64,
    ) -> Result<Self, StationError> {
        let name = name.into();
        let check_range = |parameter, value: f64, from: f64, to: f64| {
            if value >= from && value <= to {
                Ok(())
            } else {
                Err(StationError {
                    station_name: name.clone(),
                    parameter,
                    invalid_value: value,
                    min: from,
                    max: to,
                })
            }
        };
        check_range("latitude in degrees", latitude_deg, -90.0, 90.0)?;
        check_range("longitude in degrees", longitude_deg, -180.0, 360.0)?;
        check_range("altitude in metres", altitude_m, -500.0, 9_000.0)?;
        check_range("minimum elevation in degrees", min_elevation_deg, 0.0, 89.0)?;
        let place = Geodetic { latitude_deg, longitude_deg, altitude_m };
        Ok(Self {
            position: place.position(),
            local_vertical: place.up(),
            min_elevation_sine: libm::sin(min_elevation_deg.to_radians()),
            name,
        })
    }

    /// Returns the station's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the station's position in the Earth-fixed frame.
    pub fn position(&self) -> Vec3 {
        self.position
    }

    /// Returns the elevation and range of a satellite, given its Earth-fixed position.
    pub fn look(&self, satellite: Vec3) -> Look {
        let (height, range_km) = self.height_and_range(satellite);
        // At the zenith, rounding can push the sine slightly above 1.
        let sine = (height / range_km).clamp(-1.0, 1.0);
        Look { elevation_deg: libm::asin(sine).to_degrees(), range_km }
    }

    /// Returns the range in kilometres if the satellite is at or above the minimum elevation.
    pub fn range_if_seen(&self, satellite: Vec3) -> Option<f64> {
        // Most satellites are below the horizon. Rule them out with three multiplications, before taking a
        // square root.
        let height = (satellite - self.position).dot(self.local_vertical);
        if height < 0.0 {
            return None;
        }
        let range = (satellite - self.position).norm();
        (height >= self.min_elevation_sine * range).then_some(range)
    }

    /// Returns an integer key for ranking satellites by elevation: the sine of the elevation, in billionths.
    /// Returns `None` if the satellite is not visible.
    pub(crate) fn elevation_rank(&self, satellite: Vec3) -> Option<i64> {
        let range = self.range_if_seen(satellite)?;
        let (height, _) = self.height_and_range(satellite);
        Some((height / range * 1e9) as i64)
    }

    /// Returns a satellite's height above the horizon plane and its range, in kilometres.
    fn height_and_range(&self, satellite: Vec3) -> (f64, f64) {
        let line = satellite - self.position;
        (line.dot(self.local_vertical), line.norm())
    }
}

/// An error for a ground station parameter that is out of range.
#[derive(Debug, Clone, PartialEq, Error)]
#[error("ground station {station_name:?}: {parameter} is {invalid_value}; give a number from {min} to {max}")]
pub struct StationError {
    station_name: String,
    parameter: &'static str,
    invalid_value: f64,
    min: f64,
    max: f64,
}
