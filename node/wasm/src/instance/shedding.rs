//! Decides which requests and calls wait for an instance, and which are refused. Time is an argument.
//!
//! A queue that starts its calls just before their deadline does all the work and completes none. So a call
//! waits only as long as it could still finish, and is refused immediately if the queue is longer than that.
//! A service that is limited by the CPU starts fewer calls than its `concurrency`, because calls that share the
//! cores all finish late.

use crate::cpu::fair::CpuBacklog;
use crate::cpu::recent::RecentDurations;
use std::time::{Duration, Instant};

/// Calls that share the cores may take one in this many parts of their timeout. The rest covers the queue,
/// and calls that are longer than usual.
const CPU_SHARING_DIVISOR: u32 = 4;
/// Number of queued calls whose callers must leave in a row before their timeout is assumed for all calls.
const ABANDONED_CALLS_MIN: u32 = 8;
/// Time over which they must leave, so that one client that exits with many calls does not count.
const ABANDONMENT_PERIOD_MIN: Duration = Duration::from_secs(1);
/// Time for which the callers' timeout is assumed.
const CALLER_TIMEOUT_TTL: Duration = Duration::from_secs(60);
/// Time without a refused call after which the overload, and that assumption, have ended.
const OVERLOAD_END_DELAY: Duration = Duration::from_secs(3);

/// What a service has learned from its recent calls.
#[derive(Debug, Default)]
pub(crate) struct LoadShedder {
    /// The time for which calls held a permit.
    hold_times: RecentDurations,
    /// The time from the start of a guest to its result, or to the head of its response.
    response_times: RecentDurations,
    last_response_at: Option<Instant>,
    last_refusal_at: Option<Instant>,
    abandoned: Option<AbandonedCalls>,
    /// A timeout that callers apply without stating it, and when it was observed.
    caller_timeout: Option<(Duration, Instant)>,
}

/// The queued calls whose callers have left since a queued call last got its response.
#[derive(Debug)]
struct AbandonedCalls {
    since: Instant,
    count: u32,
    longest_wait: Duration,
}

/// A service's current load and limits.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Load {
    pub(crate) waiting_calls: u32,
    pub(crate) running_calls: u32,
    pub(crate) concurrency: u32,
    pub(crate) call_time: Duration,
    pub(crate) cpu: CpuBacklog,
}

impl LoadShedder {
    /// Returns how long a call may wait, so that it can still respond within `timeout`.
    pub(crate) fn queue_time_max(&self, now: Instant, timeout: Duration) -> Duration {
        let timeout = self.effective_timeout(now, timeout);
        // The slow calls may be uploads or long polls, among short ones.
        timeout.saturating_sub(self.response_times.typical() * 5 / 4 + timeout / 16).max(timeout / 8)
    }

    /// Returns whether a new call would wait longer than it may.
    pub(crate) fn is_queue_too_long(&self, now: Instant, timeout: Duration, load: &Load) -> bool {
        // Streams make the estimate too long for the short calls between them, so a short queue is always tried.
        let is_short = load.waiting_calls < load.concurrency;
        let mut time_per_call =
            if is_short { Duration::ZERO } else { self.hold_times.typical() / load.concurrency.max(1) };
        if self.is_cpu_saturated(now, timeout, load) {
            time_per_call = time_per_call.max(time_with_share_of_cpu(load.cpu.call_cost, &load.cpu));
        }
        time_per_call.saturating_mul(load.waiting_calls) > self.queue_time_max(now, timeout) / 8 * 7
    }

    /// Returns whether a call must wait although it has a permit, because it would slow the running calls.
    pub(crate) fn is_cpu_saturated(&self, now: Instant, timeout: Duration, load: &Load) -> bool {
        let cpu = &load.cpu;
        let takes_too_long = |cost: Duration, limit: Duration| {
            let calls = cpu.ready_calls.saturating_add(cpu.threads);
            time_with_share_of_cpu(cost, cpu).saturating_mul(calls) > limit / CPU_SHARING_DIVISOR
        };
        // A stream does most of its work after the head of its response, where only `call_time` applies.
        let cost_of_response = cpu.call_cost.min(self.response_times.typical());
        // Every service may run a call per thread, even while one of them waits for a neighbour's time slice.
        cpu.ready_calls > 0
            && load.running_calls >= cpu.threads
            && (takes_too_long(cost_of_response, self.effective_timeout(now, timeout))
                || takes_too_long(cpu.call_cost, load.call_time))
    }

    pub(crate) fn has_responded_since(&self, time: Instant) -> bool {
        self.last_response_at.is_some_and(|at| at >= time)
    }

    pub(crate) fn record_refusal(&mut self, now: Instant) {
        self.last_refusal_at = Some(now);
    }

    pub(crate) fn record_hold_time(&mut self, duration: Duration) {
        self.hold_times.record(duration);
    }

    /// Records how long a guest ran until it responded, failed or was cancelled.
    pub(crate) fn record_response_time(&mut self, duration: Duration) {
        self.response_times.record(duration);
    }

    /// Records that a caller got a response.
    pub(crate) fn record_response(&mut self, now: Instant, has_queued: bool) {
        self.last_response_at = Some(now);
        if has_queued {
            self.abandoned = None;
        }
    }

    /// Records that the caller of a queued call left after `waited`, before or after the call had started.
    pub(crate) fn record_abandoned_call(&mut self, now: Instant, waited: Duration) {
        self.abandoned.take_if(|calls| now.duration_since(calls.since) > CALLER_TIMEOUT_TTL);
        let calls =
            self.abandoned.get_or_insert(AbandonedCalls { since: now, count: 0, longest_wait: waited });
        calls.count = calls.count.saturating_add(1);
        calls.longest_wait = calls.longest_wait.max(waited);
        if calls.count >= ABANDONED_CALLS_MIN && now.duration_since(calls.since) >= ABANDONMENT_PERIOD_MIN {
            self.caller_timeout = Some((calls.longest_wait, now));
            self.abandoned = None;
        }
    }

    fn effective_timeout(&self, now: Instant, timeout: Duration) -> Duration {
        let Some((observed, at)) = self.caller_timeout else { return timeout };
        let is_overloaded = now < self.last_refusal_at.unwrap_or(at).max(at) + OVERLOAD_END_DELAY;
        if is_overloaded && now < at + CALLER_TIMEOUT_TTL { observed.min(timeout) } else { timeout }
    }
}

/// Returns the time in which the service's share of the threads does `work`.
fn time_with_share_of_cpu(work: Duration, cpu: &CpuBacklog) -> Duration {
    work.saturating_mul(cpu.busy_services.max(1)) / cpu.threads.max(1)
}

#[cfg(test)]
mod tests;
