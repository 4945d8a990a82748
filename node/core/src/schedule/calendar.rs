//! The ticks of a cron expression in a time zone.

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use jiff::Timestamp;
use jiff::tz::{TimeZone, TimeZoneDatabase};
use orbweave_model::Wall;

/// Maximum length of a cron expression.
const CRON_BYTES_MAX: usize = 256;
/// The shortest time between two ticks, in milliseconds.
const TICK_SPACING_MS_MIN: u64 = 60_000;

/// A cron expression with its time zone.
///
/// If the minute and hour fields have neither `*` nor `/`, each time of day is one tick also when daylight-saving
/// time repeats or omits it. Other expressions follow the clock.
#[derive(Debug, Clone)]
pub struct Calendar {
    cron: Cron,
    time_zone: TimeZone,
}

/// The reason why a calendar is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CalendarError {
    /// The cron expression is invalid.
    #[error("the cron expression is invalid: {0}")]
    Cron(String),
    /// The time zone is not in this release's copy of the IANA database.
    #[error("the time zone {0:?} is unknown")]
    TimeZone(String),
}

impl Calendar {
    /// Parses a cron expression with five fields, and looks up an IANA time zone.
    pub fn new(cron: &str, time_zone: &str) -> Result<Self, CalendarError> {
        if cron.len() > CRON_BYTES_MAX || !cron.is_ascii() {
            return Err(CalendarError::Cron(format!(
                "it may have at most {CRON_BYTES_MAX} ASCII characters"
            )));
        }
        let parser = CronParser::builder().seconds(Seconds::Disallowed).year(Year::Disallowed);
        // As in Debian's cron, either day field suffices only if neither starts with `*`.
        let mut days = cron.split_whitespace().skip(2).step_by(2);
        let parser = parser.dom_and_dow(days.any(|field| field.starts_with('*')));
        let cron = parser.fixed_time_rule(FixedTimeRule::NoWildcard).build().parse(cron);
        let known = TimeZoneDatabase::bundled().get(time_zone).ok().filter(|zone| !zone.is_unknown());
        Ok(Self {
            cron: cron.map_err(|error| CalendarError::Cron(error.to_string()))?,
            time_zone: known.ok_or_else(|| CalendarError::TimeZone(time_zone.to_owned()))?,
        })
    }

    /// Returns the first tick that is later than `time`, if there is any.
    pub fn next_after(&self, time: Wall) -> Option<Wall> {
        let start = Timestamp::from_second(i64::try_from(time.0 / 1_000).ok()?).ok()?;
        let next = self.cron.find_next_occurrence(&start.to_zoned_datetime(self.time_zone.clone()), false);
        u64::try_from(next.ok()?.timestamp().as_millisecond()).ok().map(Wall).filter(|next| *next > time)
    }

    /// Returns the last tick that is later than `after` and not later than `until`. Bisects with
    /// [`Calendar::next_after`], so that one search defines the ticks.
    pub fn latest(&self, after: Wall, until: Wall) -> Option<Wall> {
        let first_after = |time: Wall| self.next_after(time).filter(|tick| *tick <= until);
        let (mut found, mut none_after) = (first_after(after)?, until);
        while none_after.0.saturating_sub(found.0) >= TICK_SPACING_MS_MIN {
            let middle = Wall(found.0.midpoint(none_after.0));
            match first_after(middle) {
                Some(later) => found = later,
                None => none_after = middle,
            }
        }
        Some(found)
    }

    /// Returns whether a time is a tick.
    pub fn is_tick(&self, time: Wall) -> bool {
        self.next_after(Wall(time.0.saturating_sub(1))) == Some(time)
    }

    /// Formats a time in the calendar's time zone, such as `2026-12-27 02:30 CET`.
    pub fn format(&self, time: Wall) -> String {
        let known = i64::try_from(time.0).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
        let local = known.map(|time| time.to_zoned_datetime(self.time_zone.clone()));
        local.map_or_else(String::new, |local| local.strftime("%Y-%m-%d %H:%M %Z").to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_day_fields_must_match_if_one_starts_with_a_star() {
        let monday = Wall(1_798_416_000_000);
        let next = |cron| {
            let calendar = Calendar::new(cron, "UTC").unwrap();
            calendar.format(calendar.next_after(monday).unwrap())
        };
        assert_eq!(next("0 0 */1 * 5"), "2027-01-01 00:00 UTC");
        assert_eq!(next("0 0 30 * */1"), "2026-12-30 00:00 UTC");
        assert_eq!(next("0 0 1-31 * 5"), "2026-12-29 00:00 UTC");
    }
}
