//! Turns visibility samples into contact windows with precise edges.

use crate::light::{DelayRange, LIGHT_KM_S};
use orbweave_model::Wall;

/// Precision of a computed contact window, in milliseconds: each edge lies at most this far inside the true
/// window.
pub const EDGE_MS: u64 = 500;
/// Margin added to a contact window's range of signal delays, in microseconds. It covers the interpolation
/// error between visibility samples.
const DELAY_MARGIN_US: f64 = 1.0;

/// A time span in which two nodes have line of sight, with the range of signal delays during it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Window {
    /// Time at which the window opens.
    pub begins: Wall,
    /// Time at which the window closes.
    pub ends: Wall,
    /// Bounds on the one-way delay of any signal sent during the window.
    pub delay: DelayRange,
}

/// Builds the contact windows of one pair of endpoints from visibility samples in time order, and returns
/// each window when it closes.
#[derive(Debug, Clone, Default)]
pub(crate) struct WindowTracker(Option<OpenContactWindow>);

#[derive(Debug, Clone)]
struct OpenContactWindow {
    start_ms: u64,
    /// The second most recent visibility sample, as a time in milliseconds and a squared range.
    second_to_last_sample: Option<(u64, f64)>,
    last_visibility_sample: (u64, f64),
    min_range_squared: f64,
    max_range_squared: f64,
}

impl WindowTracker {
    /// Returns whether a contact window is open, meaning that the two endpoints could see each other at the
    /// last sample.
    pub(crate) fn is_open(&self) -> bool {
        self.0.is_some()
    }

    /// Processes the visibility sample at time `at`, and returns the contact window if it has just closed.
    /// `range` is the distance between the two endpoints, or `None` if they cannot see each other. `previous`
    /// is the time of the preceding sample, and `range_at` computes the range at any time since the window
    /// opened, or since `previous` if that is earlier.
    pub(crate) fn process_sample(
        &mut self,
        previous: Option<u64>,
        at: u64,
        range: Option<f64>,
        mut range_at: impl FnMut(Wall) -> Option<f64>,
    ) -> Option<Window> {
        match (&mut self.0, range) {
            (None, None) => None,
            (None, Some(range)) => {
                let edge = match previous {
                    Some(hidden_at) => bisect_window_edge(hidden_at, (at, range), &mut range_at),
                    None => (at, range),
                };
                let mut open = OpenContactWindow::new(edge);
                open.add_sample((at, range), &mut range_at);
                self.0 = Some(open);
                None
            }
            (Some(open), Some(range)) => {
                open.add_sample((at, range), &mut range_at);
                None
            }
            (Some(open), None) => {
                let visible = (open.last_visibility_sample.0, open.last_visibility_sample.1.sqrt());
                let edge = bisect_window_edge(at, visible, &mut range_at);
                open.add_sample(edge, &mut range_at);
                self.close()
            }
        }
    }

    /// Closes the open window, if any, at its last visible sample.
    pub(crate) fn close(&mut self) -> Option<Window> {
        let open = self.0.take()?;
        let us = |range2: f64| range2.max(0.0).sqrt() / LIGHT_KM_S * 1e6;
        let delay = DelayRange {
            min_us: (us(open.min_range_squared) - DELAY_MARGIN_US).floor() as u64,
            max_us: (us(open.max_range_squared) + DELAY_MARGIN_US).ceil() as u64,
        };
        (open.start_ms < open.last_visibility_sample.0).then_some(Window {
            begins: Wall(open.start_ms),
            ends: Wall(open.last_visibility_sample.0),
            delay,
        })
    }
}

impl OpenContactWindow {
    fn new((at, range): (u64, f64)) -> Self {
        let range2 = range * range;
        Self {
            start_ms: at,
            second_to_last_sample: None,
            last_visibility_sample: (at, range2),
            min_range_squared: range2,
            max_range_squared: range2,
        }
    }

    fn add_sample(&mut self, sample: (u64, f64), range_at: &mut impl FnMut(Wall) -> Option<f64>) {
        let (last, at) = (self.last_visibility_sample.0, sample.0);
        // A parabola needs three samples, and a short window may have only two.
        if self.second_to_last_sample.is_none() && at > last + EDGE_MS {
            let middle = last.midpoint(at);
            if let Some(range) = range_at(Wall(middle)) {
                self.push_sample((middle, range), range_at);
            }
        }
        self.push_sample(sample, range_at);
    }

    fn push_sample(&mut self, (at, range): (u64, f64), range_at: &mut impl FnMut(Wall) -> Option<f64>) {
        if at <= self.last_visibility_sample.0 {
            return;
        }
        let next = (at, range * range);
        self.update_min_max_distance(next.1);
        if let Some((extremum_at, extremum)) = self
            .second_to_last_sample
            .and_then(|before| parabola_extremum(before, self.last_visibility_sample, next))
        {
            // In a close approach, a small error in the squared range is a large one in the range.
            if extremum <= self.min_range_squared
                && let Some(nearest) = range_at(extremum_at)
            {
                self.update_min_max_distance(nearest * nearest);
            }
            self.update_min_max_distance(extremum);
        }
        self.second_to_last_sample = Some(self.last_visibility_sample);
        self.last_visibility_sample = next;
    }

    fn update_min_max_distance(&mut self, range2: f64) {
        self.min_range_squared = self.min_range_squared.min(range2);
        self.max_range_squared = self.max_range_squared.max(range2);
    }
}

/// Finds the gaps in the line of sight of two satellites that begin and end between two samples.
#[derive(Debug, Clone, Default)]
pub(crate) struct GapFinder {
    /// The two most recent samples, oldest first, each as a time in milliseconds and a clearance.
    samples: [Option<(u64, f64)>; 2],
}

impl GapFinder {
    /// Processes the clearance at time `at`. If the line of sight is clear at this sample and the previous one
    /// but blocked between them, returns a time at which it is blocked.
    pub(crate) fn process_sample(
        &mut self,
        at: u64,
        clearance: Option<f64>,
        clearance_at: impl Fn(Wall) -> Option<f64>,
    ) -> Option<u64> {
        let [before, last] = self.samples;
        let next = clearance.map(|clearance| (at, clearance));
        self.samples = [last, next];
        let (last, next) = last.zip(next).filter(|(last, next)| last.1 >= 0.0 && next.1 >= 0.0)?;
        let curvature = if let Some(before) = before {
            curvature(before, last, next)
        } else {
            let middle = last.0.midpoint(at);
            curvature(last, (middle, clearance_at(Wall(middle))?), next)
        };
        // Between two samples, a parabola falls below them by at most a quarter of this.
        let step = (at - last.0) as f64;
        let dip_max = curvature * step * step;
        if last.1.min(next.1) < dip_max { bisect_gap(last.0, at, clearance_at) } else { None }
    }
}

/// Bisects on the slope of the clearance, towards its minimum between two times at which the line is clear.
/// Returns a time at which the line is blocked, if there is one.
fn bisect_gap(mut from: u64, mut to: u64, clearance_at: impl Fn(Wall) -> Option<f64>) -> Option<u64> {
    while from < to {
        let middle = from.midpoint(to);
        if clearance_at(Wall(middle))? < clearance_at(Wall(middle + 1))? {
            to = middle;
        } else {
            from = middle + 1;
        }
    }
    (clearance_at(Wall(from))? < 0.0).then_some(from)
}

/// Returns the quadratic coefficient of the parabola through three samples.
fn curvature(a: (u64, f64), b: (u64, f64), c: (u64, f64)) -> f64 {
    let slope_ab = (b.1 - a.1) / (b.0 - a.0) as f64;
    let slope_bc = (c.1 - b.1) / (c.0 - b.0) as f64;
    (slope_bc - slope_ab) / (c.0 - a.0) as f64
}

/// Returns the time and the extreme value of the parabola through three samples, if it lies between them. The
/// squared range is smooth, so at ranges of hundreds of kilometres the parabola is accurate to metres.
fn parabola_extremum(a: (u64, f64), b: (u64, f64), c: (u64, f64)) -> Option<(Wall, f64)> {
    let (tb, tc) = ((b.0 - a.0) as f64, (c.0 - a.0) as f64);
    let slope_ab = (b.1 - a.1) / tb;
    let curvature = curvature(a, b, c);
    let vertex = 0.5 * tb - 0.5 * slope_ab / curvature;
    // With zero curvature, `vertex` is infinite or NaN and fails the range check.
    let value = a.1 + slope_ab * vertex + curvature * vertex * (vertex - tb);
    (vertex > 0.0 && vertex < tc).then(|| (Wall(a.0 + vertex as u64), value))
}

/// Bisects between a hidden and a visible time to find the edge of a window, to within `EDGE_MS`. Returns the
/// visible sample nearest to the edge.
fn bisect_window_edge(
    mut hidden_at: u64,
    mut visible: (u64, f64),
    range_at: &mut impl FnMut(Wall) -> Option<f64>,
) -> (u64, f64) {
    while hidden_at.abs_diff(visible.0) > EDGE_MS {
        let middle = hidden_at.midpoint(visible.0);
        match range_at(Wall(middle)) {
            Some(range) => visible = (middle, range),
            None => hidden_at = middle,
        }
    }
    visible
}
