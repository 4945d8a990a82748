//! Formats orbital elements as a two-line element set (TLE). Records always store elements as a TLE, even if
//! they were supplied in another format.

use crate::Elements;
use crate::tle::{NANOS_PER_DAY, checksum};

/// Resolution of a TLE's epoch field (10⁻⁸ days), in nanoseconds.
const TLE_EPOCH_RESOLUTION_NS: i128 = NANOS_PER_DAY / 100_000_000;
/// Years that the two-digit year field can represent.
const REPRESENTABLE_YEARS: std::ops::Range<i128> = 1_970..2_057;
/// Alpha-5 letters, which replace the first two digits of catalogue numbers from 100,000 upwards.
const ALPHA5_LETTERS: &[u8] = b"ABCDEFGHJKLMNPQRSTUVWXYZ";

impl Elements {
    /// Formats the elements as two TLE lines. Values are rounded to the format's precision, which shifts the
    /// position by metres. A catalogue number above 339,999 is written as 0, which does not affect
    /// propagation. Returns `None` if a value cannot be represented.
    pub fn lines(&self) -> Option<[String; 2]> {
        let number = self.format_catalog_number();
        let line1 = format!(
            "1 {number}U          {}  .00000000  00000-0 {} 0    0",
            self.format_epoch()?,
            self.format_drag_term()?
        );
        let eccentricity = format!("{:.7}", self.eccentricity);
        let line2 = format!(
            "2 {number} {:>8.4} {:>8.4} {} {:>8.4} {:>8.4} {:>11.8}    0",
            self.inclination_deg,
            self.node_deg,
            eccentricity.strip_prefix("0.")?,
            self.perigee_deg,
            self.mean_anomaly_deg,
            self.mean_motion
        );
        let lines = [line1, line2].map(|line| format!("{line}{}", checksum(&line)));
        // Parse the result to reject values that are not finite, negative, or too long for their columns.
        Elements::parse_all(&lines.join("\n")).is_ok().then_some(lines)
    }

    fn format_catalog_number(&self) -> String {
        let (tens, rest) = (self.catalog_number / 10_000, self.catalog_number % 10_000);
        let letter = (tens as usize).checked_sub(10).and_then(|at| ALPHA5_LETTERS.get(at));
        match letter {
            Some(letter) => format!("{}{rest:04}", char::from(*letter)),
            None if tens < 10 => format!("{:05}", self.catalog_number),
            None => "00000".to_owned(),
        }
    }

    /// Formats the epoch as a two-digit year, the day of the year, and a fraction of the day.
    fn format_epoch(&self) -> Option<String> {
        let units = (self.epoch_ns + TLE_EPOCH_RESOLUTION_NS / 2).div_euclid(TLE_EPOCH_RESOLUTION_NS);
        let (mut day, fraction) = (units.div_euclid(100_000_000), units.rem_euclid(100_000_000));
        for year in REPRESENTABLE_YEARS {
            // Every fourth year in this range is a leap year.
            let days = if year % 4 == 0 { 366 } else { 365 };
            if (0..days).contains(&day) {
                return Some(format!("{:02}{:03}.{fraction:08}", year % 100, day + 1));
            }
            day -= days;
        }
        None
    }

    /// Formats the drag term as five digits with an implied leading decimal point, and a base-10 exponent.
    fn format_drag_term(&self) -> Option<String> {
        let scientific = format!("{:.4e}", self.bstar.abs());
        let (digits, exponent) = scientific.split_once('e')?;
        let exponent = exponent.parse::<i32>().ok()? + 1;
        if self.bstar == 0.0 || exponent < -9 {
            return Some(" 00000-0".to_owned());
        }
        let sign = if self.bstar < 0.0 { '-' } else { ' ' };
        let (exponent_sign, exponent) = (if exponent < 0 { '-' } else { '+' }, exponent.abs());
        (exponent < 10).then(|| format!("{sign}{}{exponent_sign}{exponent}", digits.replace('.', "")))
    }
}
