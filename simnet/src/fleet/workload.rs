//! Generates the jobs of an experiment.

use crate::cluster::contact_setup::JobShape;
use crate::dice::Dice;
use orbweave_model::Mono;
use std::time::Duration;

/// Longest time from a job's submission to its deadline.
pub(super) const ALLOWED_TIME_MAX: Duration = Duration::from_secs(ALLOWED_S_MIN << ALLOWED_DOUBLINGS);
const ALLOWED_S_MIN: u64 = 15 * 60;
const ALLOWED_DOUBLINGS: u64 = 4;

/// A job with one task.
#[derive(Debug, Clone)]
pub(super) struct Job {
    pub name: String,
    pub submitted_at: Mono,
    /// The station to which the job is submitted.
    pub origin: usize,
    /// The kind of payload that the job's satellite must carry.
    pub payload: usize,
    pub shape: JobShape,
    /// Time from the submission to the deadline.
    pub allowed_time: Duration,
}

/// Returns a number from `least` to `least << doublings`. Each doubling is equally likely.
fn spread(dice: &mut Dice, least: u64, doublings: u64) -> u64 {
    let from = least << dice.below(doublings);
    dice.between(from, 2 * from)
}

/// Draws a component of 0.25 to 4 MB, an input of 0.125 to 32 MB, a running time of 15 s to 16 minutes, and
/// an output of 0.125 to 128 MB.
pub(super) fn draw_shape(dice: &mut Dice) -> JobShape {
    JobShape {
        component_bytes: spread(dice, 250_000, 4),
        input_bytes: spread(dice, 125_000, 8),
        running_time: Duration::from_millis(spread(dice, 15_000, 6)),
        output_bytes: spread(dice, 125_000, 10),
    }
}

/// Draws `count` jobs with uniformly distributed submission times in `span`, in order of submission.
pub(super) fn draw_jobs(
    mut dice: Dice,
    count: usize,
    span: (Duration, Duration),
    (stations, payloads): (usize, usize),
) -> Vec<Job> {
    let mut times: Vec<Duration> = (0..count).map(|_| dice.duration(span)).collect();
    times.sort_unstable();
    let job = |(k, time): (usize, Duration)| Job {
        name: format!("job-{k}"),
        submitted_at: Mono(0) + time,
        origin: dice.below(stations as u64) as usize,
        payload: dice.below(payloads as u64) as usize,
        shape: draw_shape(&mut dice),
        allowed_time: Duration::from_secs(spread(&mut dice, ALLOWED_S_MIN, ALLOWED_DOUBLINGS)),
    };
    times.into_iter().enumerate().map(job).collect()
}
