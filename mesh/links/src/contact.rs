//! Contact schedules and time-varying delays for links.

use orbweave_model::Mono;
use std::fmt::Debug;
use std::time::Duration;

/// The time windows in which a link is open.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Contacts {
    windows: Vec<(Mono, Mono)>,
    /// Period in nanoseconds after which the windows repeat, or `None` if they do not repeat.
    period_ns: Option<u64>,
}

impl Contacts {
    /// Creates a schedule from `(start, end)` pairs in any order. Overlapping windows are merged.
    pub fn new(mut windows: Vec<(Mono, Mono)>) -> Self {
        windows.retain(|(start, end)| start < end);
        windows.sort_unstable();
        let mut merged: Vec<(Mono, Mono)> = Vec::with_capacity(windows.len());
        for (start, end) in windows {
            match merged.last_mut() {
                Some(last) if start <= last.1 => last.1 = last.1.max(end),
                _ => merged.push((start, end)),
            }
        }
        Self { windows: merged, period_ns: None }
    }

    /// Repeats the schedule with the given period, both forwards and backwards in time.
    pub fn every(self, period: Duration) -> Self {
        let period = u64::try_from(period.as_nanos()).unwrap_or(u64::MAX).max(1);
        let within = |(start, end): (Mono, Mono)| {
            let length = (end.0 - start.0).min(period);
            let start = start.0 % period;
            let rest = (start + length).saturating_sub(period);
            [(Mono(start), Mono(start + length - rest)), (Mono(0), Mono(rest))]
        };
        let windows = self.windows.into_iter().flat_map(within).collect();
        Self { period_ns: Some(period), ..Self::new(windows) }
    }

    /// Returns whether the link is open at time `at`.
    pub fn is_open(&self, at: Mono) -> bool {
        self.opens(at) == at
    }

    /// Returns the start of the next contact, or `at` if the link is open. Returns the maximum time if no
    /// contact remains.
    pub fn opens(&self, at: Mono) -> Mono {
        let (period_start, offset) = self.period_start_and_offset(at);
        let next = self.windows.partition_point(|(_, end)| *end <= offset);
        let first = self.windows.first().zip(self.period_ns);
        match (self.windows.get(next), first) {
            (Some((start, _)), _) => Mono(period_start.saturating_add(offset.max(*start).0)),
            (None, Some(((start, _), period))) => {
                Mono(period_start.saturating_add(period).saturating_add(start.0))
            }
            (None, None) => Mono(u64::MAX),
        }
    }

    /// Returns the end of the current contact, or `None` if the link is closed or stays open forever.
    pub fn closes(&self, at: Mono) -> Option<Mono> {
        let (period_start, offset) = self.period_start_and_offset(at);
        let next = self.windows.partition_point(|(_, end)| *end <= offset);
        let (_, end) = self.windows.get(next).filter(|(start, _)| *start <= offset)?;
        // A contact that reaches the end of a period continues into the next one.
        let carry_over = match (self.period_ns, self.windows.first()) {
            (Some(period), Some((Mono(0), rest))) if end.0 == period => {
                if rest.0 == period {
                    return None;
                }
                rest.0
            }
            _ => 0,
        };
        Some(Mono(period_start.saturating_add(end.0).saturating_add(carry_over)))
    }

    /// Returns the start of the period that contains `at`, and the offset of `at` within it.
    fn period_start_and_offset(&self, at: Mono) -> (u64, Mono) {
        let offset = self.period_ns.map_or(at.0, |period| at.0 % period);
        (at.0 - offset, Mono(offset))
    }

    /// Returns the windows, sorted and disjoint. For a repeating schedule, returns those of one period.
    pub fn windows(&self) -> &[(Mono, Mono)] {
        &self.windows
    }
}

/// A delay that varies over time, such as the delay between two satellites.
pub trait DelayAt: Debug + Send + Sync {
    /// Returns the delay of a message sent at time `at`.
    fn delay_at(&self, at: Mono) -> Duration;
}

/// A table of delays at regular intervals, with linear interpolation between them. The table repeats after
/// its last entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DelayTable {
    sample_interval: Duration,
    delays_us: Vec<u32>,
}

impl DelayTable {
    /// Creates a table from one delay per `step`, in microseconds.
    pub fn new(step: Duration, micros: Vec<u32>) -> Self {
        Self { sample_interval: step.max(Duration::from_nanos(1)), delays_us: micros }
    }
}

impl DelayAt for DelayTable {
    fn delay_at(&self, at: Mono) -> Duration {
        let step = self.sample_interval.as_nanos() as u64;
        let count = self.delays_us.len() as u64;
        let Some(cell) = (at.0 / step).checked_rem(count) else { return Duration::ZERO };
        let (a, b) = (self.delays_us[cell as usize], self.delays_us[((cell + 1) % count) as usize]);
        let (a, b) = (i128::from(a) * 1_000, i128::from(b) * 1_000);
        let nanos = a + (b - a) * i128::from(at.0 % step) / i128::from(step);
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_contacts_merge_and_the_next_opening_is_found() {
        let at = |(a, b)| (Mono(a), Mono(b));
        let contacts = Contacts::new([(30, 40), (5, 10), (10, 15), (8, 9), (7, 7)].map(at).to_vec());
        assert_eq!(contacts.windows(), [(5, 15), (30, 40)].map(at));
        let opens: Vec<u64> = [0, 5, 14, 15, 39, 40].map(|t| contacts.opens(Mono(t)).0).to_vec();
        assert_eq!(opens, [5, 5, 14, 30, 39, u64::MAX]);
        assert!(contacts.is_open(Mono(9)) && !contacts.is_open(Mono(15)));
    }

    #[test]
    fn repeating_contacts_continue_across_the_period_boundary() {
        let at = |(a, b)| (Mono(a), Mono(b));
        let contacts =
            Contacts::new([(1_030, 1_040), (90, 110)].map(at).to_vec()).every(Duration::from_nanos(100));
        assert_eq!(contacts.windows(), [(0, 10), (30, 40), (90, 100)].map(at));
        let opens: Vec<u64> = [5, 10, 340, 389, 395, 2_040].map(|t| contacts.opens(Mono(t)).0).to_vec();
        assert_eq!(opens, [5, 30, 390, 390, 395, 2_090]);
        let closes = [5, 20, 335, 399].map(|t| contacts.closes(Mono(t)).map(|end| end.0));
        assert_eq!(closes, [Some(10), None, Some(340), Some(410)]);
        let always = Contacts::new(vec![(Mono(7), Mono(900))]).every(Duration::from_nanos(100));
        assert!(always.is_open(Mono(777)) && always.closes(Mono(777)).is_none());
        let never = Contacts::default().every(Duration::from_nanos(100));
        assert_eq!(never.opens(Mono(5)), Mono(u64::MAX));
    }

    #[test]
    fn a_delay_table_interpolates_linearly_and_repeats() {
        let table = DelayTable::new(Duration::from_secs(1), vec![1_000, 3_000, 2_000]);
        let at = |ms: u64| table.delay_at(Mono(ms * 1_000_000)).as_micros();
        assert_eq!(
            [at(0), at(500), at(1_000), at(1_500), at(2_500), at(3_000)],
            [1_000, 2_000, 3_000, 2_500, 1_500, 1_000]
        );
    }
}
