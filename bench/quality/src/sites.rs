//! Sites with nodes, and the measured round-trip times between them.

const AWS: &str = include_str!("../data/aws-regions.tsv");
const GOOGLE: &str = include_str!("../data/gcp-regions.tsv");
const PLANETLAB: &str = include_str!("../../../simnet/data/planetlab-300.tsv");

pub struct Sites {
    pub name: &'static str,
    /// Number of nodes at each site.
    pub nodes_each: usize,
    /// Lower triangle of the round-trip matrix, in milliseconds. Each row ends with the time within that
    /// site.
    round_trips: Vec<Vec<f64>>,
}

/// Returns all latency matrices, each with about as many nodes as a zone has.
pub fn all() -> [Sites; 3] {
    [
        Sites::new("19 regions of AWS", 16, AWS),
        Sites::new("20 regions of Google Cloud", 15, GOOGLE),
        Sites::new("300 hosts of PlanetLab", 1, PLANETLAB),
    ]
}

impl Sites {
    fn new(name: &'static str, nodes_each: usize, matrix: &str) -> Self {
        let number = |text: &str| -> f64 {
            text.parse().unwrap_or_else(|_| panic!("{name}: {text:?} is no round trip"))
        };
        let lines = matrix.lines().filter(|line| !line.starts_with('#'));
        let round_trips = lines.map(|line| line.split('\t').map(number).collect()).collect();
        Self { name, nodes_each, round_trips }
    }

    pub fn count(&self) -> usize {
        self.round_trips.len()
    }

    pub fn nodes(&self) -> usize {
        self.count() * self.nodes_each
    }

    pub fn site_of(&self, node: usize) -> usize {
        node / self.nodes_each
    }

    pub fn round_trip_ms(&self, one: usize, other: usize) -> f64 {
        self.round_trips[one.max(other)][one.min(other)]
    }
}
