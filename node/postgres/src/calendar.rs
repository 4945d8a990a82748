//! Converts PostgreSQL's counts of days and microseconds. Its years reach 5,874,897, beyond date libraries.

use orbweave_sql::postgres::{Date, Time};

pub(crate) const MICROSECONDS_PER_DAY: i64 = 86_400_000_000;
pub(crate) const DAYS_FROM_1970_TO_2000: i64 = 10_957;
/// The lengths of the months from March. A year that starts then has its leap day last.
const MONTH_DAYS: [i64; 12] = [31, 30, 31, 30, 31, 31, 30, 31, 30, 31, 31, 29];

/// Returns the date that is `days` after 1 January 2000, or `None` if the year is out of range.
pub(crate) fn date(days: i64) -> Option<Date> {
    let since_march = days.checked_sub(31 + 29)?;
    let (mut year, mut day) = (2000 + since_march.div_euclid(146_097) * 400, since_march.rem_euclid(146_097));
    // The last century of 400 years, and the last year of four, have one more day.
    for (years, length, count_max) in [(100, 36_524, 3), (4, 1_461, 24), (1, 365, 3)] {
        let count = (day / length).min(count_max);
        year += count * years;
        day -= count * length;
    }
    let mut month = 3;
    for length in MONTH_DAYS {
        if day < length {
            break;
        }
        day -= length;
        month += 1;
    }
    let (year, month) = if month > 12 { (year + 1, month - 12) } else { (year, month) };
    Some(Date::Day(year.try_into().ok()?, month, day as u8 + 1))
}

/// Returns the time that is `microseconds` after midnight, or `None` if that is outside the day.
pub(crate) fn time(microseconds: i64) -> Option<Time> {
    let seconds = microseconds / 1_000_000;
    (0..=MICROSECONDS_PER_DAY).contains(&microseconds).then(|| Time {
        hour: (seconds / 3600) as u8,
        minute: (seconds / 60 % 60) as u8,
        second: (seconds % 60) as u8,
        nanosecond: (microseconds % 1_000_000 * 1000) as u32,
    })
}
