//! Formats sizes, durations and timestamps for display, and prints progress notes.

use orbweave_model::Wall;
use std::io::{self, Write};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Prints a progress note to standard error.
pub fn note(text: &str) {
    // Ignore write errors: standard error may be closed, and the result does not depend on the note.
    let _ = writeln!(io::stderr().lock(), "{text}");
}

/// Returns the local clock's time in milliseconds since the Unix epoch.
pub fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Formats a duration with its one or two most significant units, such as `3m20s`, `2h` or `5d`.
pub fn age(millis: u64) -> String {
    let seconds = millis / 1_000;
    match seconds {
        0 => format!("{millis}ms"),
        1..60 => format!("{seconds}s"),
        60..600 => format!("{}m{}s", seconds / 60, seconds % 60),
        600..3_600 => format!("{}m", seconds / 60),
        3_600..36_000 => format!("{}h{}m", seconds / 3_600, seconds % 3_600 / 60),
        36_000..172_800 => format!("{}h", seconds / 3_600),
        _ => format!("{}d", seconds / 86_400),
    }
}

/// Formats a Unix timestamp in milliseconds as UTC, such as `2026-11-21 02:45:07`.
pub fn moment(ms: u64) -> String {
    Wall(ms).to_string()
}

/// Formats a Unix timestamp in milliseconds as a UTC time of day with milliseconds, for streamed output.
pub fn time_of_day(ms: u64) -> String {
    let moment = moment(ms);
    format!("{}.{:03}", moment.split(' ').next_back().unwrap_or_default(), ms % 1_000)
}

/// Formats a byte count with a suitable binary unit, such as `64.0 MiB`.
pub fn bytes(count: u64) -> String {
    let units = [(1_u64 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
    match units.iter().find(|(factor, _)| count >= *factor) {
        Some((factor, unit)) => {
            format!("{}.{} {unit}", count / factor, count % factor * 10 / factor)
        }
        None => format!("{count} B"),
    }
}

/// Formats a round-trip time given in microseconds, such as `850us` or `1.2ms`.
pub fn round_trip(us: u64) -> String {
    match us {
        0..1_000 => format!("{us}us"),
        1_000..100_000 => format!("{}.{}ms", us / 1_000, us % 1_000 / 100),
        _ => format!("{}ms", us / 1_000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamp_is_formatted_in_utc() {
        assert_eq!(moment(0), "1970-01-01 00:00:00");
        assert_eq!(moment(951_782_400_000), "2000-02-29 00:00:00");
        assert_eq!(moment(1_795_228_707_123), "2026-11-21 02:38:27");
        assert_eq!(time_of_day(1_795_228_707_123), "02:38:27.123");
        assert_eq!(moment(4_102_444_799_999), "2099-12-31 23:59:59");
    }

    #[test]
    fn ages_sizes_and_round_trips_are_formatted_compactly() {
        let ages =
            [(7, "7ms"), (59_999, "59s"), (200_000, "3m20s"), (3_900_000, "1h5m"), (864_000_000, "10d")];
        for (ms, text) in ages {
            assert_eq!(age(ms), text);
        }
        assert_eq!(bytes(1_023), "1023 B");
        assert_eq!(bytes(64 << 20), "64.0 MiB");
        assert_eq!(round_trip(850), "850us");
        assert_eq!(round_trip(1_250), "1.2ms");
    }
}
