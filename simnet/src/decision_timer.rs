//! Measures the real time that nodes spend processing. The measurement does not affect the simulation.

use std::rc::Rc;

/// A function that returns real time in seconds.
pub type WallClock = Rc<dyn Fn() -> f64>;

/// A timer that accumulates the real time that nodes spend processing their inputs.
#[derive(Default)]
pub(crate) struct ProcessingTimer {
    clock: Option<WallClock>,
    total_seconds: f64,
}

impl ProcessingTimer {
    /// Creates a timer that measures with `clock`.
    pub fn with_clock(clock: WallClock) -> Self {
        Self { clock: Some(clock), total_seconds: 0.0 }
    }

    /// Calls `decide` and adds its duration to the total.
    pub fn measure(&mut self, decide: impl FnOnce()) {
        let Some(clock) = &self.clock else { return decide() };
        let start = clock();
        decide();
        self.total_seconds += clock() - start;
    }

    /// Returns the total measured time in seconds, or 0 if there is no clock.
    pub fn total_seconds(&self) -> f64 {
        self.total_seconds
    }
}
