//! Satellites and their positions.

use crate::sgp4::PropagatorError;
use crate::{CircularOrbit, Elements, Moment, Propagator, Vec3};
use orbweave_model::Wall;
use std::time::Duration;
use thiserror::Error;

/// A named satellite with an orbit from which its position can be computed.
#[derive(Debug, Clone, PartialEq)]
pub struct Satellite {
    name: String,
    orbit: Orbit,
}

#[derive(Debug, Clone, PartialEq)]
enum Orbit {
    Sgp4(Box<Propagator>),
    Circular(CircularOrbit),
}

impl Satellite {
    /// Creates a satellite whose position is propagated from `elements` with SGP4.
    pub fn from_elements(elements: &Elements) -> Result<Self, OrbitError> {
        let name = elements.name.clone();
        match Propagator::new(elements) {
            Ok(propagator) => Ok(Self { name, orbit: Orbit::Sgp4(Box::new(propagator)) }),
            Err(why) => Err(OrbitError { satellite: name, why }),
        }
    }

    /// Creates a satellite on a circular orbit.
    pub(crate) fn from_circular_orbit(name: impl Into<String>, orbit: CircularOrbit) -> Self {
        Self { name: name.into(), orbit: Orbit::Circular(orbit) }
    }

    /// Returns the satellite's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the epoch of the orbital elements. SGP4's error grows by one to three kilometres per day from
    /// this time.
    pub fn epoch(&self) -> Wall {
        match &self.orbit {
            Orbit::Sgp4(propagator) => propagator.epoch(),
            Orbit::Circular(orbit) => orbit.epoch(),
        }
    }

    /// Returns the orbital period at the epoch.
    pub fn period(&self) -> Duration {
        match &self.orbit {
            Orbit::Sgp4(propagator) => propagator.period(),
            Orbit::Circular(orbit) => orbit.period(),
        }
    }

    /// Returns the position in the Earth-fixed frame. Fails if the satellite has decayed or its elements are
    /// too old.
    pub fn position(&self, moment: &Moment) -> Result<Vec3, OrbitError> {
        self.inertial(moment.wall()).map(|p| moment.to_earth_fixed(p))
    }

    /// Returns the position in the inertial frame (true equator, mean equinox).
    pub fn inertial(&self, wall: Wall) -> Result<Vec3, OrbitError> {
        match &self.orbit {
            Orbit::Circular(orbit) => Ok(orbit.inertial_position(wall)),
            Orbit::Sgp4(propagator) => {
                propagator.inertial(wall).map_err(|why| OrbitError { satellite: self.name.clone(), why })
            }
        }
    }

    /// Returns the position in the Earth-fixed frame, or `None` if it cannot be computed. Unlike
    /// [`Self::position`], this does not allocate an error, so it suits tight loops.
    pub fn whereabouts(&self, moment: &Moment) -> Option<Vec3> {
        let inertial = match &self.orbit {
            Orbit::Circular(orbit) => orbit.inertial_position(moment.wall()),
            Orbit::Sgp4(propagator) => propagator.inertial(moment.wall()).ok()?,
        };
        Some(moment.to_earth_fixed(inertial))
    }
}

/// An error from computing a satellite's orbit.
#[derive(Debug, Clone, PartialEq, Error)]
#[error("satellite {satellite:?}: {why}")]
pub struct OrbitError {
    /// Name of the satellite.
    pub satellite: String,
    /// The underlying propagation error.
    #[source]
    pub why: PropagatorError,
}
