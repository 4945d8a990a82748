//! Topologies, which assign a model to each link: by class, from a round-trip matrix, or individually.

use crate::LinkModel;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

/// The properties of one direction of a link: a shared model, plus an extra delay for its distance.
#[derive(Debug, Clone)]
pub struct Route {
    /// The link model, which may be shared with other links.
    pub model: Arc<LinkModel>,
    /// Delay added to the model's delay.
    pub extra: Duration,
}

/// A network topology, which assigns a [`Route`] to each direction of each link. The emulator queries it once
/// for each direction that is used.
pub trait Topology: Debug + Send {
    /// Returns the route from endpoint `from` to endpoint `to`.
    fn route(&self, from: u32, to: u32) -> Route;
}

impl Topology for Box<dyn Topology> {
    fn route(&self, from: u32, to: u32) -> Route {
        (**self).route(from, to)
    }
}

/// A topology in which all links have the same model.
#[derive(Debug, Clone)]
pub struct Uniform(Arc<LinkModel>);

impl Uniform {
    /// Creates a topology that uses `model` for all links.
    pub fn new(model: LinkModel) -> Self {
        Self(Arc::new(model))
    }
}

impl Topology for Uniform {
    fn route(&self, _: u32, _: u32) -> Route {
        Route { model: self.0.clone(), extra: Duration::ZERO }
    }
}

/// A topology of sites, with one model for links within a site and another for links between sites.
#[derive(Debug, Clone)]
pub struct Sites {
    /// Site index of each endpoint.
    pub site: Vec<u32>,
    /// Model for links within a site.
    pub inside: Arc<LinkModel>,
    /// Model for links between sites.
    pub between: Arc<LinkModel>,
}

impl Topology for Sites {
    fn route(&self, from: u32, to: u32) -> Route {
        let site = |end: u32| self.site.get(end as usize);
        let model = if site(from) == site(to) { &self.inside } else { &self.between };
        Route { model: model.clone(), extra: Duration::ZERO }
    }
}

/// A topology of sites with measured round-trip times. The matrix need not be symmetric: the delay of each
/// direction is half of its own entry.
#[derive(Debug, Clone)]
pub struct RoundTrips {
    /// Site index of each endpoint.
    pub site: Vec<u32>,
    /// Number of sites.
    pub sites: usize,
    /// Row-major matrix of round-trip times in microseconds. The row is the source and the column is the
    /// destination.
    pub round_trip_us: Vec<u32>,
    /// Model for links within a site.
    pub inside: Arc<LinkModel>,
    /// Model for links between sites. Its delay is added to the delay from the matrix.
    pub between: Arc<LinkModel>,
}

impl Topology for RoundTrips {
    fn route(&self, from: u32, to: u32) -> Route {
        let site = |end: u32| self.site.get(end as usize).map_or(0, |s| *s as usize);
        let (a, b) = (site(from), site(to));
        if a == b {
            return Route { model: self.inside.clone(), extra: Duration::ZERO };
        }
        let round_trip = self.round_trip_us.get(a * self.sites + b).copied().unwrap_or(0);
        Route { model: self.between.clone(), extra: Duration::from_micros(u64::from(round_trip) / 2) }
    }
}

/// A topology that overrides individual links of a base topology.
#[derive(Debug)]
pub struct OneByOne {
    /// Base topology, used for all links without an override.
    pub other: Box<dyn Topology>,
    /// Overrides, by source and destination endpoint.
    pub links: BTreeMap<(u32, u32), Route>,
}

impl Topology for OneByOne {
    fn route(&self, from: u32, to: u32) -> Route {
        self.links.get(&(from, to)).cloned().unwrap_or_else(|| self.other.route(from, to))
    }
}
