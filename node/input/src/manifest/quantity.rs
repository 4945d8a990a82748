//! Parses and formats quantities such as `250m` of CPU, `64Mi` of memory and the duration `1h30m`.

use serde::{Serialize, Serializer};
use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

/// Minimum CPU that a replica can request, in millicores.
pub const CPU_MILLI_MIN: u32 = 1;
/// Maximum CPU that a replica can request, in millicores: 1,000 cores.
pub const CPU_MILLI_MAX: u32 = 1_000_000;
/// Minimum memory that a replica can request.
pub const MEMORY_BYTES_MIN: u64 = 1 << 20;
/// Maximum memory that a replica can request: the address space of a 32-bit WebAssembly memory.
pub const MEMORY_BYTES_MAX: u64 = 4 << 30;
/// Minimum time limit of a request or call.
pub const CALL_TIME_MIN: Duration = Duration::from_millis(1);
/// Maximum time limit of a request or call.
pub const CALL_TIME_MAX: Duration = Duration::from_secs(3_600);
/// Maximum accelerator request of a replica, in thousandths of a device: 1,000 devices.
pub const ACCELERATOR_MILLI_MAX: u32 = 1_000_000;
/// Minimum power that a node can supply or a replica can draw, in milliwatts.
pub const POWER_MILLIWATT_MIN: u32 = 1;
/// Maximum power that a node can supply or a replica can draw, in milliwatts: one megawatt.
pub const POWER_MILLIWATT_MAX: u32 = 1_000_000_000;
/// Minimum round-trip time limit in a placement rule.
pub const ROUND_TRIP_MIN: Duration = Duration::from_millis(1);
/// Maximum round-trip time limit in a placement rule.
pub const ROUND_TRIP_MAX: Duration = Duration::from_secs(3_600);

/// An error from parsing a quantity.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum QuantityError {
    /// The text is not a valid amount of CPU.
    #[error("{0:?} is not a valid amount of CPU: write cores (2, 0.5) or millicores (500m)")]
    Cpu(String),
    /// The text is not a valid number of accelerators.
    #[error(
        "{0:?} is not a valid number of accelerators: write devices (1, 0.5) or thousandths of a device \
         (500m)"
    )]
    Accelerator(String),
    /// The text is not a valid amount of power.
    #[error("{0:?} is not a valid amount of power: write watts (20W, 0.5W) or milliwatts (500mW)")]
    Power(String),
    /// The text is not a valid amount of memory.
    #[error("{0:?} is not a valid amount of memory: write bytes with a unit, such as 64Mi, 1Gi or 500M")]
    Memory(String),
    /// The text is not a valid number of replicas.
    #[error("{0:?} is not a valid number of replicas: write a whole number, such as 3")]
    Replicas(String),
    /// The amount of memory is below the minimum for a single replica, probably because its unit is missing.
    #[error("{0} is less than the minimum memory of a replica: write it with a unit, such as 64Mi or 1Gi")]
    Little(String),
    /// The text is not a valid duration.
    #[error("{0:?} is not a valid duration: write 500ms, 10s, 5m, 1h, 7d or a sum such as 1h30m")]
    Time(String),
    /// The quantity is outside the allowed range.
    #[error("{given} is out of bounds: {min} to {max} are allowed")]
    Bounds {
        /// The rejected value.
        given: String,
        /// The minimum allowed value.
        min: String,
        /// The maximum allowed value.
        max: String,
    },
}

fn truncate_for_error(text: &str) -> String {
    text.chars().take(40).collect()
}

/// Parses a replica count, which must be within `allowed`.
pub fn replicas<T>(text: &str, allowed: RangeInclusive<T>) -> Result<T, QuantityError>
where
    T: FromStr + PartialOrd + fmt::Display,
{
    let count = text.parse().map_err(|_| QuantityError::Replicas(truncate_for_error(text)))?;
    if allowed.contains(&count) {
        return Ok(count);
    }
    let (min, max) = (allowed.start().to_string(), allowed.end().to_string());
    Err(QuantityError::Bounds { given: count.to_string(), min, max })
}

/// Parses a decimal number and multiplies it by `unit` without rounding. Returns `None` if the text is
/// invalid, or if the result is fractional or does not fit in a `u64`.
fn parse_scaled_decimal(text: &str, unit: u64) -> Option<u64> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let digits = |part: &str| part.bytes().all(|b| b.is_ascii_digit());
    if whole.is_empty() || !digits(whole) || !digits(fraction) || fraction.len() > 9 || text.ends_with('.') {
        return None;
    }
    let whole = whole.parse::<u64>().ok()?.checked_mul(unit)?;
    if fraction.is_empty() {
        return Some(whole);
    }
    let scale = 10_u128.pow(u32::try_from(fraction.len()).ok()?);
    let parts = u128::from(fraction.parse::<u64>().ok()?) * u128::from(unit);
    if !parts.is_multiple_of(scale) {
        return None;
    }
    whole.checked_add(u64::try_from(parts / scale).ok()?)
}

/// A quantity counted in thousandths of a unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Thousandths(pub u64);

impl Thousandths {
    /// Parses a quantity such as `2`, `0.5` or `500m` without checking its range. Use this for totals over
    /// many replicas. `make_error` builds the error for invalid text.
    pub fn any(text: &str, make_error: fn(String) -> QuantityError) -> Result<Self, QuantityError> {
        let milli = match text.strip_suffix('m') {
            Some(milli) => parse_scaled_decimal(milli, 1),
            None => parse_scaled_decimal(text, 1_000),
        };
        milli.map(Self).ok_or_else(|| make_error(truncate_for_error(text)))
    }

    /// Parses `2`, `0.5` or `500m`, which must be from `min` to `max` thousandths. `make_error` builds the
    /// error for invalid text.
    fn parse_bounded(
        text: &str,
        min: u32,
        max: u32,
        make_error: fn(String) -> QuantityError,
    ) -> Result<u32, QuantityError> {
        match u32::try_from(Self::any(text, make_error)?.0) {
            Ok(milli) if (min..=max).contains(&milli) => Ok(milli),
            _ => Err(QuantityError::Bounds {
                given: truncate_for_error(text),
                min: Self(min.into()).to_string(),
                max: Self(max.into()).to_string(),
            }),
        }
    }
}

impl fmt::Display for Thousandths {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            milli if milli.is_multiple_of(1_000) => write!(f, "{}", milli / 1_000),
            milli => write!(f, "{milli}m"),
        }
    }
}

/// An amount of CPU, in millicores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cpu(pub u32);

impl FromStr for Cpu {
    type Err = QuantityError;

    fn from_str(text: &str) -> Result<Self, QuantityError> {
        Thousandths::parse_bounded(text, CPU_MILLI_MIN, CPU_MILLI_MAX, QuantityError::Cpu).map(Self)
    }
}

impl fmt::Display for Cpu {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&Thousandths(self.0.into()), f)
    }
}

/// A number of accelerators, in thousandths of a device. Zero is allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Accelerator(pub u32);

impl FromStr for Accelerator {
    type Err = QuantityError;

    fn from_str(text: &str) -> Result<Self, QuantityError> {
        Thousandths::parse_bounded(text, 0, ACCELERATOR_MILLI_MAX, QuantityError::Accelerator).map(Self)
    }
}

impl fmt::Display for Accelerator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&Thousandths(self.0.into()), f)
    }
}

/// An amount of power, in milliwatts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Power(pub u32);

impl FromStr for Power {
    type Err = QuantityError;

    fn from_str(text: &str) -> Result<Self, QuantityError> {
        let invalid = || QuantityError::Power(truncate_for_error(text));
        let watts = text.strip_suffix('W').ok_or_else(invalid)?;
        let Thousandths(milliwatt) = Thousandths::any(watts, QuantityError::Power).map_err(|_| invalid())?;
        match u32::try_from(milliwatt) {
            Ok(milliwatt) if (POWER_MILLIWATT_MIN..=POWER_MILLIWATT_MAX).contains(&milliwatt) => {
                Ok(Self(milliwatt))
            }
            _ => Err(QuantityError::Bounds {
                given: truncate_for_error(text),
                min: Self(POWER_MILLIWATT_MIN).to_string(),
                max: Self(POWER_MILLIWATT_MAX).to_string(),
            }),
        }
    }
}

impl fmt::Display for Power {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}W", Thousandths(self.0.into()))
    }
}

/// An amount of memory, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Memory(pub u64);

const MEMORY_UNITS: [(&str, u64); 8] = [
    ("Ti", 1 << 40),
    ("Gi", 1 << 30),
    ("Mi", 1 << 20),
    ("Ki", 1 << 10),
    ("G", 1_000_000_000),
    ("M", 1_000_000),
    ("k", 1_000),
    ("", 1),
];

impl Memory {
    /// Parses an amount of memory without applying the per-replica limits, as needed for a node's capacity.
    pub fn any(text: &str) -> Result<Self, QuantityError> {
        MEMORY_UNITS
            .iter()
            .find_map(|(unit, factor)| parse_scaled_decimal(text.strip_suffix(unit)?, *factor))
            .map(Self)
            .ok_or_else(|| QuantityError::Memory(truncate_for_error(text)))
    }

    /// Parses the total memory of many replicas, which must be zero or at least the minimum for one replica.
    /// Smaller values almost always mean that the unit was forgotten.
    pub fn of_many(text: &str) -> Result<Self, QuantityError> {
        let memory = Self::any(text)?;
        if memory.0 == 0 || memory.0 >= MEMORY_BYTES_MIN {
            Ok(memory)
        } else {
            Err(QuantityError::Little(truncate_for_error(text)))
        }
    }
}

impl FromStr for Memory {
    type Err = QuantityError;

    fn from_str(text: &str) -> Result<Self, QuantityError> {
        let memory = Self::any(text)?;
        if (MEMORY_BYTES_MIN..=MEMORY_BYTES_MAX).contains(&memory.0) {
            return Ok(memory);
        }
        Err(QuantityError::Bounds {
            given: truncate_for_error(text),
            min: Self(MEMORY_BYTES_MIN).to_string(),
            max: Self(MEMORY_BYTES_MAX).to_string(),
        })
    }
}

impl fmt::Display for Memory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let exact =
            MEMORY_UNITS[..4].iter().find(|(_, factor)| self.0 != 0 && self.0.is_multiple_of(*factor));
        match exact {
            Some((unit, factor)) => write!(f, "{}{unit}", self.0 / factor),
            None => write!(f, "{}", self.0),
        }
    }
}

/// A duration in whole milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Span(pub Duration);

const TIME_UNITS: [(&str, u64); 5] =
    [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];

impl Span {
    /// Returns the duration in milliseconds.
    pub fn millis(self) -> u64 {
        u64::try_from(self.0.as_millis()).unwrap_or(u64::MAX)
    }

    /// Parses the time limit of a request or call, and checks its range.
    pub fn of_call(text: &str) -> Result<Self, QuantityError> {
        text.parse::<Self>()?.bounded(CALL_TIME_MIN, CALL_TIME_MAX)
    }

    /// Parses the round-trip time limit of a placement rule, and checks its range.
    pub fn of_round_trip(text: &str) -> Result<Self, QuantityError> {
        text.parse::<Self>()?.bounded(ROUND_TRIP_MIN, ROUND_TRIP_MAX)
    }

    /// Returns `self` if it is from `min` to `max`, and an error otherwise.
    pub fn bounded(self, min: Duration, max: Duration) -> Result<Self, QuantityError> {
        if (min..=max).contains(&self.0) {
            return Ok(self);
        }
        Err(QuantityError::Bounds {
            given: self.to_string(),
            min: Self(min).to_string(),
            max: Self(max).to_string(),
        })
    }
}

impl FromStr for Span {
    type Err = QuantityError;

    fn from_str(text: &str) -> Result<Self, QuantityError> {
        let invalid = || QuantityError::Time(truncate_for_error(text));
        let mut rest = text;
        let mut total: u64 = 0;
        while !rest.is_empty() {
            let unit_at = rest.find(|c: char| c.is_ascii_alphabetic()).ok_or_else(invalid)?;
            let (amount, tail) = rest.split_at(unit_at);
            let unit_end = tail.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(tail.len());
            let (unit, after) = tail.split_at(unit_end);
            let (_, factor) = TIME_UNITS.iter().find(|(name, _)| *name == unit).ok_or_else(invalid)?;
            let millis = parse_scaled_decimal(amount, *factor).ok_or_else(invalid)?;
            total = total.checked_add(millis).ok_or_else(invalid)?;
            rest = after;
        }
        if text.is_empty() { Err(invalid()) } else { Ok(Self(Duration::from_millis(total))) }
    }
}

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rest = self.millis();
        if rest == 0 {
            return f.write_str("0s");
        }
        for (unit, factor) in TIME_UNITS {
            if rest >= factor {
                write!(f, "{}{unit}", rest / factor)?;
                rest %= factor;
            }
        }
        Ok(())
    }
}

macro_rules! serialize_as_string {
    ($($type:ident),*) => {$(
        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
                s.collect_str(self)
            }
        }
    )*};
}

serialize_as_string!(Cpu, Accelerator, Power, Memory, Span);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_is_parsed_in_cores_and_millicores() {
        for (text, milli) in [("100m", 100), ("1", 1_000), ("0.5", 500), ("2.125", 2_125), ("1000m", 1_000)] {
            assert_eq!(text.parse(), Ok(Cpu(milli)), "{text}");
        }
        for text in ["", "m", "1.5m", "0.0001", "-1", "1e3", ".5", "5.", "one", "1 ", "99999999999999999999"]
        {
            assert_eq!(text.parse::<Cpu>(), Err(QuantityError::Cpu(text.into())), "{text}");
        }
        assert_eq!("0".parse::<Cpu>().unwrap_err().to_string(), "0 is out of bounds: 1m to 1000 are allowed");
    }

    #[test]
    fn accelerators_are_parsed_like_cpu_but_may_be_zero() {
        for (text, milli) in [("0", 0), ("1", 1_000), ("0.5", 500), ("500m", 500), ("1000", 1_000_000)] {
            assert_eq!(text.parse(), Ok(Accelerator(milli)), "{text}");
        }
        for text in ["", "m", "1.5m", "-1", "one"] {
            assert_eq!(text.parse::<Accelerator>(), Err(QuantityError::Accelerator(text.into())), "{text}");
        }
        assert_eq!(
            "1001".parse::<Accelerator>().unwrap_err().to_string(),
            "1001 is out of bounds: 0 to 1000 are allowed"
        );
    }

    #[test]
    fn power_is_parsed_in_watts_and_milliwatts() {
        for (text, milliwatt) in
            [("20W", 20_000), ("0.5W", 500), ("500mW", 500), ("1mW", 1), ("1000000W", 1_000_000_000)]
        {
            assert_eq!(text.parse(), Ok(Power(milliwatt)), "{text}");
        }
        for text in ["", "W", "mW", "20", "20w", "20 W", "1.5mW", "-1W", "1kW", "20WW"] {
            assert_eq!(text.parse::<Power>(), Err(QuantityError::Power(text.into())), "{text}");
        }
        for text in ["0W", "1000001W", "99999999999W"] {
            let message = text.parse::<Power>().unwrap_err().to_string();
            assert_eq!(message, format!("{text} is out of bounds: 1mW to 1000000W are allowed"));
        }
    }

    #[test]
    fn replica_count_must_be_an_integer_in_range() {
        assert_eq!(replicas("7", 1..=9), Ok(7));
        for (text, expected) in [
            ("each-node", "\"each-node\" is not a valid number of replicas: write a whole number, such as 3"),
            ("10", "10 is out of bounds: 1 to 9 are allowed"),
        ] {
            assert_eq!(replicas(text, 1..=9_u32).unwrap_err().to_string(), expected);
        }
    }

    #[test]
    fn memory_is_parsed_in_binary_and_decimal_units() {
        for (text, bytes) in [("64Mi", 64 << 20), ("1.5Gi", 3 << 29), ("2M", 2_000_000), ("1048576", 1 << 20)]
        {
            assert_eq!(text.parse(), Ok(Memory(bytes)), "{text}");
        }
        for text in ["", "64MB", "Mi", "-1Mi", "64 Mi", "1e9", "64mi"] {
            assert_eq!(text.parse::<Memory>(), Err(QuantityError::Memory(text.into())), "{text}");
        }
        assert_eq!(Memory::of_many("0").map(|memory| memory.0), Ok(0));
        assert_eq!(
            Memory::of_many("64").unwrap_err().to_string(),
            "64 is less than the minimum memory of a replica: write it with a unit, such as 64Mi or 1Gi"
        );
        assert_eq!(
            "64".parse::<Memory>().unwrap_err().to_string(),
            "64 is out of bounds: 1Mi to 4Gi are allowed"
        );
    }

    #[test]
    fn duration_is_parsed_in_units_and_sums() {
        for (text, millis) in
            [("500ms", 500), ("10s", 10_000), ("1h30m", 5_400_000), ("0.5s", 500), ("7d", 604_800_000)]
        {
            assert_eq!(text.parse(), Ok(Span(Duration::from_millis(millis))), "{text}");
        }
        for text in ["", "10", "s", "10 s", "-1s", "1y", "0.1ms", "10sec", "18446744073709551615d"] {
            assert_eq!(text.parse::<Span>(), Err(QuantityError::Time(text.into())), "{text}");
        }
    }

    #[test]
    fn formatted_quantities_parse_back_to_the_same_value() {
        for milli in [1, 100, 1_000, 1_500, 1_000_000] {
            assert_eq!(Cpu(milli).to_string().parse(), Ok(Cpu(milli)));
        }
        for milli in [0, 1, 500, 1_000, 1_000_000] {
            assert_eq!(Accelerator(milli).to_string().parse(), Ok(Accelerator(milli)));
        }
        for milliwatt in [1, 500, 1_000, 1_500, 1_000_000_000] {
            assert_eq!(Power(milliwatt).to_string().parse(), Ok(Power(milliwatt)));
        }
        for bytes in [1 << 20, (1 << 20) + 1, 64 << 20, 4 << 30] {
            assert_eq!(Memory(bytes).to_string().parse(), Ok(Memory(bytes)));
        }
        for millis in [0, 1, 999, 1_000, 61_001, 90_061_001] {
            let span = Span(Duration::from_millis(millis));
            assert_eq!(span.to_string().parse(), Ok(span));
        }
    }
}
