//! The last hour of one workload on one node. Time is an argument.

use crate::health::{WINDOW_SECONDS, Window, Windows};
use crate::histogram::Histogram;
use minicbor::{Decode, Encode};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// The period over which current rates are averaged. It is part of the wire format.
pub const LIVE_SECONDS: u64 = 5;
const HISTORY_MINUTES: u64 = 60;
/// Maximum number of callers that are kept for a workload.
const CALLERS_MAX: usize = 256;

/// The latencies of some requests, and how many of them failed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Tally {
    #[n(0)]
    pub latency: Histogram,
    #[n(1)]
    pub failures: u64,
}

impl Tally {
    pub(crate) fn record(&mut self, duration: Duration, has_failed: bool) {
        self.latency.record(duration);
        self.failures += u64::from(has_failed);
    }

    fn add(&mut self, other: &Self) {
        self.latency.add(&other.latency);
        self.failures = self.failures.saturating_add(other.failures);
    }
}

/// A node's report on one workload, or the sum of such reports. The first four fields cover [`LIVE_SECONDS`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct WorkloadReport {
    /// The requests that entered the mesh at this node.
    #[n(0)]
    pub received: Tally,
    /// The requests that this node's replicas handled.
    #[n(1)]
    pub handled: Tally,
    #[n(2)]
    pub cpu_us: u64,
    #[n(3)]
    pub memory_bytes: u64,
    #[n(4)]
    pub health: Windows,
    /// The received requests, by minutes since the Unix epoch.
    #[n(5)]
    pub minutes: BTreeMap<u64, Tally>,
    /// The workloads that called this one in the last hour, each with the kind of call.
    #[n(6)]
    pub callers: BTreeSet<(String, String)>,
    #[n(7)]
    pub waiting_messages: u64,
}

impl WorkloadReport {
    /// Adds a report, which may come from another node.
    pub fn add(&mut self, other: &Self, current_minute: u64) {
        self.add_load(other);
        self.health.iter_mut().zip(&other.health).for_each(|(window, more)| window.add(more));
        for (minute, tally) in
            other.minutes.range(current_minute.saturating_sub(HISTORY_MINUTES)..=current_minute)
        {
            self.minutes.entry(*minute).or_default().add(tally);
        }
        let capacity = CALLERS_MAX.saturating_sub(self.callers.len());
        self.callers.extend(other.callers.iter().take(capacity).cloned());
        self.waiting_messages = self.waiting_messages.saturating_add(other.waiting_messages);
    }

    /// Adds only the current traffic and resource use of a report.
    pub fn add_load(&mut self, other: &Self) {
        self.received.add(&other.received);
        self.handled.add(&other.handled);
        self.cpu_us = self.cpu_us.saturating_add(other.cpu_us);
        self.memory_bytes = self.memory_bytes.saturating_add(other.memory_bytes);
    }
}

/// The activity of about one second.
#[derive(Default)]
pub(crate) struct Interval {
    pub received: Tally,
    pub handled: Tally,
    pub outcomes: Window,
    pub cpu_time: Duration,
    pub memory_bytes: u64,
}

#[derive(Default)]
pub(crate) struct Recent {
    pub current: Interval,
    /// The monotonic time at which the last interval ended.
    now_s: u64,
    live: VecDeque<(u64, Interval)>,
    outcomes: VecDeque<(u64, Window)>,
    minutes: BTreeMap<u64, Tally>,
    /// The name, the kind of call and the time of the last call of each caller.
    callers: Vec<(String, &'static str, u64)>,
}

impl Recent {
    pub fn end_interval(&mut self, now_s: u64, minute: u64) {
        self.now_s = now_s;
        let mut interval = std::mem::take(&mut self.current);
        if interval.outcomes.requests > 0 {
            self.outcomes.push_back((now_s, std::mem::take(&mut interval.outcomes)));
            self.minutes.entry(minute).or_default().add(&interval.received);
        }
        let Interval { received, handled, cpu_time, memory_bytes, .. } = &interval;
        if [received, handled] != [&Tally::default(); 2] || !cpu_time.is_zero() || *memory_bytes > 0 {
            self.live.push_back((now_s, interval));
        }
        self.live.retain(|(at, _)| at + LIVE_SECONDS > now_s);
        if self.live.is_empty() {
            self.live.shrink_to_fit();
        }
        self.outcomes.retain(|(at, _)| at + WINDOW_SECONDS[WINDOW_SECONDS.len() - 1] > now_s);
        self.minutes.retain(|at, _| at.abs_diff(minute) <= HISTORY_MINUTES);
        self.callers.retain(|(.., at)| at + 60 * HISTORY_MINUTES > now_s);
    }

    /// Starts the time of a workload that is first seen at `now_s`.
    pub fn starting_at(now_s: u64) -> Self {
        Self { now_s, ..Self::default() }
    }

    pub fn record_caller(&mut self, caller: &str, kind: &'static str) {
        if let Some((.., at)) =
            self.callers.iter_mut().find(|(name, known, _)| name == caller && *known == kind)
        {
            *at = self.now_s;
        } else if self.callers.len() < CALLERS_MAX {
            self.callers.push((caller.to_owned(), kind, self.now_s));
        }
    }

    pub fn reset_health(&mut self) {
        self.outcomes.clear();
    }

    /// Includes the current interval, so that a command sees the requests that were sent just before it.
    pub fn health(&self) -> Windows {
        let (mut window, mut newest_first) =
            (self.current.outcomes.clone(), self.outcomes.iter().rev().peekable());
        let all = [&self.current.outcomes].into_iter().chain(newest_first.clone().map(|(_, of)| of));
        let successes: u64 = all.take_while(|of| of.failures == 0).map(|of| of.requests).sum();
        WINDOW_SECONDS.map(|seconds| {
            while let Some((_, outcomes)) = newest_first.next_if(|(at, _)| at + seconds > self.now_s) {
                window.add(outcomes);
            }
            window.later_successes = (window.failures > 0 && successes > 0).then_some(successes);
            window.clone()
        })
    }

    pub fn memory_bytes(&self) -> u64 {
        self.live.iter().map(|(_, interval)| interval.memory_bytes).max().unwrap_or(0)
    }

    pub fn report(&self, with_history: bool) -> WorkloadReport {
        let mut report = WorkloadReport {
            memory_bytes: self.memory_bytes(),
            health: self.health(),
            minutes: if with_history { self.minutes.clone() } else { BTreeMap::new() },
            callers: self.callers.iter().map(|(name, kind, _)| (name.clone(), (*kind).to_owned())).collect(),
            ..WorkloadReport::default()
        };
        for (_, interval) in &self.live {
            report.received.add(&interval.received);
            report.handled.add(&interval.handled);
            report.cpu_us += interval.cpu_time.as_micros() as u64;
        }
        report
    }
}
