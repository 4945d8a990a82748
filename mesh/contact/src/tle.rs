//! Parses two-line element sets (TLE), as published in satellite catalogues.
//!
//! The `sgp4` crate's parser is not used, because it does not report which line is invalid and cannot handle
//! a checksum that is not a digit. Input from peers may contain anything.

use orbweave_model::Wall;
use std::ops::Range;
use std::str::FromStr;
use thiserror::Error;

/// Maximum number of two-line element (TLE) sets in one parsed text.
pub const TLE_SETS_MAX: usize = 100_000;
const TLE_LINE_CHARS: usize = 69;
const SATELLITE_NAME_CHARS_MAX: usize = 64;
/// Minimum number of numeric fields that must follow the catalogue number in a line of a two-line element
/// (TLE) set. A line with fewer is not recognized as part of a set.
const TLE_LINE_NUMERIC_FIELDS_MIN: usize = 5;
pub(crate) const NANOS_PER_DAY: i128 = 86_400_000_000_000;

/// Mean orbital elements of a satellite, in the units of the TLE format.
#[derive(Debug, Clone, PartialEq)]
pub struct Elements {
    /// Satellite name from the title line, or the catalogue number if there is no title line.
    pub name: String,
    /// NORAD catalogue number, with Alpha-5 letters decoded.
    pub catalog_number: u32,
    /// Epoch of the elements, in nanoseconds since the Unix epoch. It is exact, because the format counts in
    /// units of 10⁻⁸ days.
    pub epoch_ns: i128,
    /// B* drag term, in inverse Earth radii.
    pub bstar: f64,
    /// Inclination, in degrees.
    pub inclination_deg: f64,
    /// Right ascension of the ascending node, in degrees.
    pub node_deg: f64,
    /// Eccentricity, at least 0 and less than 1.
    pub eccentricity: f64,
    /// Argument of perigee, in degrees.
    pub perigee_deg: f64,
    /// Mean anomaly, in degrees.
    pub mean_anomaly_deg: f64,
    /// Mean motion, in revolutions per day.
    pub mean_motion: f64,
}

impl Elements {
    /// Parses a sequence of element sets, each of two lines with an optional name line before them. Skips
    /// empty lines. Returns the first error with its line number.
    pub fn parse_all(text: &str) -> Result<Vec<Elements>, TleError> {
        let mut lines = text
            .lines()
            .enumerate()
            .map(|(i, line)| TleInputLine { line_number: i + 1, text: line.trim_end() })
            .filter(|line| !line.text.is_empty());
        let mut sets = Vec::new();
        while let Some(line) = lines.next() {
            if sets.len() == TLE_SETS_MAX {
                return Err(line.to_error(TleFault::TooMany));
            }
            let (name, first) = match line.guess_element_line_number() {
                Some('1') => (None, line),
                Some(_) => return Err(line.to_error(TleFault::Swapped)),
                None => (
                    Some(line.parse_satellite_name()?),
                    lines.next().ok_or(line.to_error(TleFault::Missing { line: 1 }))?,
                ),
            };
            let second = lines.next().ok_or(first.to_error(TleFault::Missing { line: 2 }))?;
            sets.push(parse_element_set(name, first, second)?);
        }
        Ok(sets)
    }

    /// Returns the epoch of the elements, truncated to milliseconds.
    pub fn epoch(&self) -> Wall {
        Wall(u64::try_from(self.epoch_ns / 1_000_000).unwrap_or(0))
    }
}

/// A TLE parse error with its line number.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("line {line}: {fault}")]
pub struct TleError {
    /// Line number in the input, starting at 1.
    pub line: usize,
    /// The kind of error.
    pub fault: TleFault,
}

/// The reason why a line of an element set is invalid.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum TleFault {
    /// The line has the wrong length. Contains its length in characters.
    #[error("the line has {0} characters; a line of an element set has 69, and a name at most 64")]
    Length(usize),
    /// The line contains non-ASCII characters.
    #[error("the line contains non-ASCII characters, which are not allowed in an element set")]
    NotAscii,
    /// The line does not start with the expected line number (1 or 2).
    #[error("this line must be line {0} of an element set, and begin with `{0} `")]
    NotLine(u8),
    /// The input ends in the middle of an element set.
    #[error("the input ends here, but line {line} of its last element set is missing")]
    Missing {
        /// Number of the missing line within the element set: 1 or 2.
        line: u8,
    },
    /// Line 2 of an element set comes before its line 1.
    #[error("this is line 2 of an element set, but line 1 must come first: swap the two")]
    Swapped,
    /// Runs of spaces were collapsed, so the columns cannot be identified. Contains the line's length.
    #[error(
        "the line has {0} characters instead of 69: spaces between its columns were lost, as happens when \
         copying from a web page; copy it from the plain text"
    )]
    BlanksLost(usize),
    /// The checksum does not match the line.
    #[error(
        "ends with checksum {found:?}, but the checksum computed from its digits is {expected}: the line \
         was damaged or changed"
    )]
    Checksum {
        /// Checksum character at the end of the line.
        found: char,
        /// Checksum computed from the line's digits.
        expected: u8,
    },
    /// A field is not a number, or is out of range.
    #[error("{field} in columns {from} to {to} cannot be {text:?}")]
    Field {
        /// Name of the field.
        field: &'static str,
        /// First column of the field, starting at 1.
        from: usize,
        /// Last column of the field, inclusive.
        to: usize,
        /// The invalid contents of the field.
        text: String,
    },
    /// The two lines of an element set have different catalogue numbers.
    #[error("this line belongs to satellite {second}, but the previous line belongs to satellite {first}")]
    OtherSatellite {
        /// Catalogue number in line 1.
        first: u32,
        /// Catalogue number in line 2.
        second: u32,
    },
    /// The input has more than [`TLE_SETS_MAX`] element sets.
    #[error(
        "the input exceeds the limit of 100,000 element sets; remove the satellites that you do not need"
    )]
    TooMany,
}

fn parse_element_set(
    name: Option<String>,
    first: TleInputLine,
    second: TleInputLine,
) -> Result<Elements, TleError> {
    first.validate_element_line('1')?;
    second.validate_element_line('2')?;
    let number = first.parse_catalog_number()?;
    let other = second.parse_catalog_number()?;
    if number != other {
        return Err(second.to_error(TleFault::OtherSatellite { first: number, second: other }));
    }
    Ok(Elements {
        name: name.unwrap_or_else(|| number.to_string()),
        catalog_number: number,
        epoch_ns: first.parse_epoch_ns()?,
        bstar: first.parse_implied_decimal_with_exponent("drag term", 53..61)?,
        inclination_deg: second.parse_decimal("inclination", 8..16, 0.0..180.000_1)?,
        node_deg: second.parse_decimal("right ascension of the node", 17..25, 0.0..360.000_1)?,
        eccentricity: second.parse_implied_decimal("eccentricity", 26..33)?,
        perigee_deg: second.parse_decimal("argument of perigee", 34..42, 0.0..360.000_1)?,
        mean_anomaly_deg: second.parse_decimal("mean anomaly", 43..51, 0.0..360.000_1)?,
        mean_motion: second.parse_decimal("mean motion", 52..63, 0.000_1..20.0)?,
    })
}

/// Computes a line's checksum: the sum of its digits modulo 10, where a minus sign counts as 1.
pub(crate) fn checksum(line: &str) -> u8 {
    line.bytes().fold(0, |sum, byte| match byte {
        b'0'..=b'9' => (sum + byte - b'0') % 10,
        b'-' => (sum + 1) % 10,
        _ => sum,
    })
}

#[derive(Clone, Copy)]
struct TleInputLine<'a> {
    line_number: usize,
    text: &'a str,
}

impl TleInputLine<'_> {
    fn to_error(self, fault: TleFault) -> TleError {
        TleError { line: self.line_number, fault }
    }

    fn is_element_line(self, digit: char) -> bool {
        self.text.strip_prefix(digit).is_some_and(|rest| rest.starts_with(' '))
            && self.text.chars().count() == TLE_LINE_CHARS
    }

    /// Guesses whether this is line 1 or 2 of an element set, even if its spacing was damaged. Returns `None`
    /// if it may be a name.
    fn guess_element_line_number(self) -> Option<char> {
        let mut words = self.text.split_whitespace();
        let digit = words.next().filter(|word| matches!(*word, "1" | "2"))?.chars().next();
        let is_number = words.next()?.bytes().next()?.is_ascii_alphanumeric();
        let numbers = words.filter(|word| word.bytes().any(|b| b.is_ascii_digit())).count();
        digit.filter(|digit| {
            self.is_element_line(*digit) || is_number && numbers >= TLE_LINE_NUMERIC_FIELDS_MIN
        })
    }

    fn parse_satellite_name(self) -> Result<String, TleError> {
        // Some catalogues prefix the name line with the line number 0.
        let name = self.text.strip_prefix("0 ").unwrap_or(self.text).trim();
        match name.chars().count() {
            1..=SATELLITE_NAME_CHARS_MAX => Ok(name.to_owned()),
            chars => Err(self.to_error(TleFault::Length(chars))),
        }
    }

    /// Validates the line's encoding, length, line number and checksum. On success, every column range is in
    /// bounds and on character boundaries.
    fn validate_element_line(self, digit: char) -> Result<(), TleError> {
        if !self.text.is_ascii() {
            return Err(self.to_error(TleFault::NotAscii));
        }
        let guessed_number = self.guess_element_line_number();
        if digit == '1' && guessed_number == Some('2') {
            return Err(self.to_error(TleFault::Swapped));
        }
        if self.text.len() != TLE_LINE_CHARS {
            let spaces_collapsed = guessed_number == Some(digit)
                && self.text.len() < TLE_LINE_CHARS
                && !self.text.contains("  ");
            let fault = if spaces_collapsed { TleFault::BlanksLost } else { TleFault::Length };
            return Err(self.to_error(fault(self.text.len())));
        }
        if !self.is_element_line(digit) {
            return Err(self.to_error(TleFault::NotLine(if digit == '1' { 1 } else { 2 })));
        }
        let expected = checksum(&self.text[..TLE_LINE_CHARS - 1]);
        let found = self.text.chars().next_back().unwrap_or(' ');
        if found.to_digit(10) != Some(expected.into()) {
            return Err(self.to_error(TleFault::Checksum { found, expected }));
        }
        Ok(())
    }

    fn column_text(self, columns: Range<usize>) -> String {
        self.text.get(columns).unwrap_or_default().trim().to_owned()
    }

    fn field_error(self, field: &'static str, columns: Range<usize>) -> TleError {
        let (from, to) = (columns.start + 1, columns.end);
        self.to_error(TleFault::Field { field, from, to, text: self.column_text(columns) })
    }

    fn parse_integer<T: FromStr>(self, field: &'static str, columns: Range<usize>) -> Result<T, TleError> {
        let text = self.column_text(columns.clone());
        // `parse` would accept a sign, which the format does not allow here.
        let number = text.bytes().all(|b| b.is_ascii_digit()).then(|| text.parse().ok());
        number.flatten().ok_or_else(|| self.field_error(field, columns))
    }

    fn parse_decimal(
        self,
        field: &'static str,
        columns: Range<usize>,
        valid_range: Range<f64>,
    ) -> Result<f64, TleError> {
        let text = self.column_text(columns.clone());
        // `parse` would accept signs and exponents, which the format does not allow here.
        let plain = text.bytes().all(|b| b.is_ascii_digit() || b == b'.');
        let number = plain.then(|| text.parse::<f64>().ok()).flatten();
        number.filter(|n| valid_range.contains(n)).ok_or_else(|| self.field_error(field, columns))
    }

    /// Parses digits with an implied leading decimal point.
    fn parse_implied_decimal(self, field: &'static str, columns: Range<usize>) -> Result<f64, TleError> {
        let digits = self.column_text(columns.clone());
        let plain = !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit());
        let number = plain.then(|| format!("0.{digits}").parse().ok()).flatten();
        number.ok_or_else(|| self.field_error(field, columns))
    }

    /// Parses an optional sign, digits with an implied leading decimal point, and a base-10 exponent, as in
    /// ` 12808-3`.
    fn parse_implied_decimal_with_exponent(
        self,
        field: &'static str,
        columns: Range<usize>,
    ) -> Result<f64, TleError> {
        let text = self.column_text(columns.clone());
        let number = || {
            let (sign, rest) = match text.strip_prefix('-') {
                Some(rest) => ("-", rest),
                None => ("", text.strip_prefix('+').unwrap_or(&text)),
            };
            let (digits, exponent) = rest.split_at_checked(rest.len().checked_sub(2)?)?;
            let plain = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
            let exponent_digits = exponent.strip_prefix(['-', '+', ' '])?;
            // Parse the number as a whole, so that it is rounded only once.
            (plain(digits) && plain(exponent_digits))
                .then(|| format!("{sign}0.{digits}e{}", exponent.trim()).parse().ok())
                .flatten()
        };
        number().ok_or_else(|| self.field_error(field, columns))
    }

    /// Parses the catalogue number: five digits, or an Alpha-5 letter (10 to 33, skipping I and O) and four
    /// digits.
    fn parse_catalog_number(self) -> Result<u32, TleError> {
        let text = self.column_text(2..7);
        let alpha5 = || {
            let letter = text.chars().next()?;
            let tens = "ABCDEFGHJKLMNPQRSTUVWXYZ".chars().position(|c| c == letter)? as u32 + 10;
            let rest = text.get(1..).filter(|r| r.len() == 4 && r.bytes().all(|b| b.is_ascii_digit()))?;
            Some(tens * 10_000 + rest.parse::<u32>().ok()?)
        };
        match alpha5() {
            Some(number) => Ok(number),
            None => self.parse_integer("catalogue number", 2..7),
        }
    }

    /// Parses the epoch: a two-digit year (57 and above mean 19xx), the day of the year, and an eight-digit
    /// fraction of the day.
    fn parse_epoch_ns(self) -> Result<i128, TleError> {
        let columns = 18..32;
        let fault = || self.field_error("epoch", columns.clone());
        let year: i128 = self.parse_integer("epoch year", 18..20)?;
        let year = if year < 57 { 2_000 + year } else { 1_900 + year };
        let day: i128 = self.parse_integer("epoch day", 20..23)?;
        let fraction: i128 = self.parse_integer("epoch fraction", 24..32)?;
        let leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
        let point = self.text.get(23..24) == Some(".");
        if !point || day < 1 || day > 365 + i128::from(leap) || year < 1970 {
            return Err(fault());
        }
        // Number of leap years from 1970 to the previous year. Every fourth year from 1970 to 2056 is a leap
        // year.
        let leaps = (year - 1_969) / 4;
        let days = (year - 1_970) * 365 + leaps + day - 1;
        Ok(days * NANOS_PER_DAY + fraction * (NANOS_PER_DAY / 100_000_000))
    }
}
