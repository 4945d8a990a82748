//! Metric values in a form that both Prometheus and OTLP are encoded from.

use crate::histogram::Histogram;

/// Label names and values. Prometheus gets `_` in place of each `.` in a name.
pub type Labels = Vec<(&'static str, String)>;

/// A set of metrics at one point in time.
#[derive(Debug, Default)]
pub struct Metrics(pub Vec<Metric>);

#[derive(Debug)]
pub struct Metric {
    /// The name in Prometheus, without `_total`.
    pub name: &'static str,
    pub help: &'static str,
    pub samples: Samples,
}

#[derive(Debug)]
pub enum Samples {
    Gauge(Vec<(Labels, f64)>),
    Counter(Vec<(Labels, f64)>),
    Histogram(Vec<(Labels, Histogram)>),
}

impl Metrics {
    pub fn unlabelled_gauge(&mut self, name: &'static str, help: &'static str, value: f64) {
        self.gauge(name, help, [(Labels::new(), value)]);
    }

    pub fn gauge(
        &mut self,
        name: &'static str,
        help: &'static str,
        samples: impl IntoIterator<Item = (Labels, f64)>,
    ) {
        self.0.push(Metric { name, help, samples: Samples::Gauge(samples.into_iter().collect()) });
    }

    pub fn counter(
        &mut self,
        name: &'static str,
        help: &'static str,
        samples: impl IntoIterator<Item = (Labels, f64)>,
    ) {
        self.0.push(Metric { name, help, samples: Samples::Counter(samples.into_iter().collect()) });
    }
}
