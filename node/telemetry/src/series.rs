//! Histograms by label values, with a limit on their number.

use crate::histogram::Histogram;
use std::time::Duration;

/// Maximum number of series of one metric and workload, besides the one for all further label values.
pub(crate) const SERIES_MAX: usize = 64;
/// The label value that replaces unknown or excess ones, as in OpenTelemetry's conventions.
pub(crate) const OTHER: &str = "_OTHER";

/// The series of a metric with `N` labels. Most have very few, so they are searched in order.
#[derive(Clone, Default)]
pub(crate) struct Series<const N: usize>(Vec<([Box<str>; N], Histogram)>);

impl<const N: usize> Series<N> {
    pub fn record(&mut self, labels: [&str; N], duration: Duration) {
        let is_full = self.0.len() >= SERIES_MAX && labels != [OTHER; N];
        match self.0.iter_mut().find(|(known, _)| known.iter().map(|value| &**value).eq(labels)) {
            Some((_, histogram)) => histogram.record(duration),
            None if is_full => self.record([OTHER; N], duration),
            None => {
                self.0.push((labels.map(Box::from), Histogram::default()));
                self.record(labels, duration);
            }
        }
    }

    /// Returns each histogram with its labels. Labels with an empty value are left out.
    pub fn labelled(&self, names: [&'static str; N]) -> Vec<(Vec<(&'static str, String)>, Histogram)> {
        let label = |values: &[Box<str>; N]| {
            let pairs = names.into_iter().zip(values.iter().map(|value| value.to_string()));
            pairs.filter(|(_, value)| !value.is_empty()).collect()
        };
        self.0.iter().map(|(values, histogram)| (label(values), histogram.clone())).collect()
    }
}
