//! Measures the real time that nodes spend processing. The measurement does not affect the simulation.

use std::rc::Rc;

/// A function that returns real time in seconds.
pub type WallClock = Rc<dyn Fn() -> f64>;

/// A timer that accumulates the real time that nodes spend processing their inputs.
#[derive(Default)]
pub(crate) struct ProcessingTimer {
    clock: Option<WallClock>,
    /// The only host whose node is measured, or `None` for all hosts.
    pub only_host: Option<usize>,
    total_seconds: f64,
}

impl ProcessingTimer {
    /// Creates a timer that measures with `clock`.
    pub fn with_clock(clock: WallClock) -> Self {
        Self { clock: Some(clock), only_host: None, total_seconds: 0.0 }
    }

    /// Calls `decide` on behalf of a host and adds its duration to the total.
    pub fn measure(&mut self, host: usize, decide: impl FnOnce()) {
        let is_measured = self.only_host.is_none_or(|only| only == host);
        let Some(clock) = self.clock.as_ref().filter(|_| is_measured) else { return decide() };
        let start = clock();
        decide();
        self.total_seconds += clock() - start;
    }

    /// Returns the total measured time in seconds, or 0 if there is no clock.
    pub fn total_seconds(&self) -> f64 {
        self.total_seconds
    }
}
