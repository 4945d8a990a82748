//! Plots one run as an SVG timeline of events, membership views, replicas, traffic and recovery times.
//!
//! The plot is recorded from outside the nodes, like a checker, and the same seed produces the same bytes.
//!
//! ```
//! use orbweave_simnet::{FaultOptions, Schedule, plot};
//!
//! let faults = FaultOptions { faults_s: 60, ..FaultOptions::default() };
//! let story = plot::story(Schedule::draw(3, 5, &faults), 3);
//! assert!(story.report.converged && story.svg.starts_with("<svg"));
//! ```

mod axis;
mod marks;
mod panels;
mod recording;
mod style;
mod time_to_result;

#[doc(hidden)]
pub use time_to_result::render_time_to_result;

use crate::run::{Report, Run};
use crate::schedule::Schedule;
use recording::{RunRecorder, RunRecording};
use std::cell::RefCell;
use std::rc::Rc;

/// The report and the plot of a run.
#[derive(Debug)]
pub struct Story {
    /// The run's report.
    pub report: Report,
    /// The plot, as an SVG document.
    pub svg: String,
}

/// Runs a schedule and plots the run.
pub fn story(schedule: Schedule, seed: u64) -> Story {
    execute_and_plot(Run::of(schedule, seed))
}

/// Executes a run and plots it.
#[doc(hidden)]
pub fn execute_and_plot(run: Run) -> Story {
    let recording = Rc::new(RefCell::new(RunRecording::default()));
    let run = run.add_checker(Box::new(RunRecorder(recording.clone())));
    let schedule = run.schedule().clone();
    let report = run.execute();
    let svg = panels::render_svg(&schedule, &report, &recording.borrow());
    Story { report, svg }
}
