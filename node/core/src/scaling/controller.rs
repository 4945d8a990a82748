//! Decides from the load of one workload how many replicas a zone needs.
//!
//! Replicas are added when the load has been above the target in several samples in a row. They are removed when the
//! remaining ones would have stayed well below the target for the whole of `downAfter`. The gap between the two
//! thresholds keeps a steady load from changing the count.

use crate::peer_message::ReplicaLoad;
use orbweave_model::Mono;
use orbweave_model::uses::Autoscale;
use std::collections::VecDeque;
use std::time::Duration;

/// Number of consecutive samples that must call for more replicas.
const SAMPLES_TO_SCALE_UP: usize = 3;
/// The shares of the target above which replicas are added, and below which the load must stay after a removal.
const UP_PERCENT: u64 = 110;
const DOWN_PERCENT: u64 = 85;
/// One step at most doubles the running replicas, or adds this many.
const STEP_MIN: u32 = 4;
/// Time for which the throughput of overloaded replicas is remembered.
const CAPACITY_TTL: Duration = Duration::from_secs(3_600);

/// The load of a workload in one zone.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sample {
    pub load: ReplicaLoad,
    pub running_replicas: u32,
    /// The running replicas, and the extra ones that are yet to run.
    pub planned_replicas: u32,
}

#[derive(Debug)]
pub(super) struct Controller {
    started_at: Mono,
    /// The replicas that each of the latest samples needed, while all of them needed more than were planned.
    shortages: VecDeque<u32>,
    /// The highest need since each time, in decreasing order.
    peaks: VecDeque<(Mono, u32)>,
    /// The most requests per minute that a replica has served recently, and when.
    best_rate: (u64, Mono),
    /// When the replicas were last overloaded. From then on, `best_rate` counts as their capacity.
    ///
    /// A service that is limited by the CPU uses little of its `concurrency` until it is overloaded. Without this,
    /// it would lose a replica that it needs after each `downAfter`.
    overloaded_at: Option<Mono>,
}

fn replicas_for(load: u64, percent_each: u64) -> u32 {
    u32::try_from(load.div_ceil(percent_each.max(1))).unwrap_or(u32::MAX)
}

impl Controller {
    pub fn new(now: Mono) -> Self {
        Self {
            started_at: now,
            shortages: VecDeque::new(),
            peaks: VecDeque::new(),
            best_rate: (0, now),
            overloaded_at: None,
        }
    }

    /// Takes a sample, and returns the number of replicas that the zone should have.
    pub fn decide(&mut self, now: Mono, settings: Autoscale, sample: Sample) -> u32 {
        let Sample { load, running_replicas: running, planned_replicas: planned } = sample;
        let (percent, target) = (u64::from(load.percent), u64::from(settings.target_load_percent.min(100)));
        if replicas_for(percent * 100, target * UP_PERCENT) > planned
            || (load.shed_per_minute > 0 && percent > target * u64::from(planned))
        {
            self.shortages.truncate(SAMPLES_TO_SCALE_UP - 1);
            self.shortages.push_front(replicas_for(percent, target));
        } else {
            self.shortages.clear();
        }
        let is_sustained = self.shortages.len() == SAMPLES_TO_SCALE_UP;
        let rate = u64::from(load.served_per_minute.div_ceil(running.max(1)));
        if rate >= self.best_rate.0 || now.since(self.best_rate.1) > CAPACITY_TTL {
            self.overloaded_at.take_if(|_| rate < self.best_rate.0);
            self.best_rate = (rate, now);
        }
        if is_sustained && percent >= 100 * u64::from(running) {
            self.overloaded_at = Some(now);
        }
        let peak = self.record_need(now, settings, load);
        if let Some(needed) = self.shortages.iter().copied().min().filter(|_| is_sustained) {
            self.shortages.clear();
            return needed.min(running.saturating_add(running.max(STEP_MIN))).max(planned);
        }
        let has_full_window = now.since(self.started_at) >= Duration::from_millis(settings.down_after_ms);
        if has_full_window { peak.min(planned) } else { planned }
    }

    /// Notes how many replicas must stay for this load, and returns the highest such number within `downAfter`.
    fn record_need(&mut self, now: Mono, settings: Autoscale, load: ReplicaLoad) -> u32 {
        self.overloaded_at.take_if(|at| now.since(*at) > CAPACITY_TTL);
        let offered = u64::from(load.served_per_minute) + u64::from(load.shed_per_minute);
        let by_throughput =
            self.overloaded_at.and_then(|_| (offered * 100).checked_div(self.best_rate.0)).unwrap_or(0);
        let target = u64::from(settings.target_load_percent.min(100));
        let need = replicas_for(by_throughput.max(load.percent.into()) * 100, target * DOWN_PERCENT);
        let window = Duration::from_millis(settings.down_after_ms);
        self.peaks.retain(|(at, peak)| *peak > need && now.since(*at) < window);
        self.peaks.push_back((now, need));
        self.peaks.front().map_or(need, |(_, peak)| *peak)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SETTINGS: Autoscale =
        Autoscale { replicas_max: 100, target_load_percent: 70, down_after_ms: 60_000 };

    /// Returns the replica counts that follow each other over `seconds`. `load` gets the second and the count.
    fn counts(seconds: u64, load: impl Fn(u64, u32) -> ReplicaLoad) -> Vec<(u64, u32)> {
        let (mut controller, mut counts, mut count) = (Controller::new(Mono(0)), Vec::new(), 1);
        for second in (5..=seconds).step_by(5) {
            let sample =
                Sample { load: load(second, count), running_replicas: count, planned_replicas: count };
            let next = controller.decide(Mono(0) + Duration::from_secs(second), SETTINGS, sample).max(1);
            counts.extend((std::mem::replace(&mut count, next) != next).then_some((second, next)));
        }
        counts
    }

    fn percent(percent: u32) -> ReplicaLoad {
        ReplicaLoad { percent, ..ReplicaLoad::default() }
    }

    #[test]
    fn sustained_load_adds_replicas_in_bounded_steps_and_they_go_after_the_delay() {
        let load = |second, _| percent(if second <= 100 { 1_000 } else { 100 });
        assert_eq!(counts(600, load), [(15, 5), (30, 10), (45, 15), (160, 2)]);
    }

    #[test]
    fn short_bursts_add_nothing() {
        assert_eq!(counts(600, |second, _| percent(if second % 15 == 0 { 50 } else { 900 })), []);
    }

    #[test]
    fn no_steady_or_slightly_varying_load_oscillates() {
        for base in (10..2_000).step_by(7) {
            let counts = counts(1_200, |second, _| percent(base + base / 5 * u32::from(second % 400 < 200)));
            let rises = counts.windows(2).map(|pair| pair[1].1 > pair[0].1);
            assert!(rises.is_sorted_by_key(|is_rise| !is_rise), "{base}: a rise follows a fall: {counts:?}");
        }
    }

    #[test]
    fn replicas_that_a_stalled_backend_has_caused_go_after_its_recovery() {
        let load = |second, replicas: u32| match second {
            100..200 => ReplicaLoad { percent: 300 * replicas, served_per_minute: 10, shed_per_minute: 990 },
            _ => ReplicaLoad { percent: 5, served_per_minute: 1_000, shed_per_minute: 0 },
        };
        assert_eq!(counts(600, load).last(), Some(&(255, 2)));
    }

    #[test]
    fn a_service_that_is_limited_by_the_cpu_keeps_the_replicas_that_it_needs() {
        let load = |second, replicas: u32| {
            let (offered, capacity) = (if second <= 1_800 { 1_500 } else { 100 }, 1_000 * replicas);
            let served_per_minute = offered.min(capacity);
            let percent = if offered > capacity { 150 * replicas } else { 3 };
            ReplicaLoad { percent, served_per_minute, shed_per_minute: offered - served_per_minute }
        };
        assert_eq!(counts(2_400, load), [(15, 3), (1_860, 1)]);
    }
}
