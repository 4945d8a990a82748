//! Parses the `link` field of a contacts file: the data rates of a node's contacts, and the byte budget of a
//! pass.

use crate::manifest::field;
use orbweave_core::contacts::LinkCapacity;
use serde::Deserialize;
use std::str::FromStr;

/// Maximum data rate: 8 Tbit/s.
const BYTES_PER_S_MAX: f64 = 1e12;
/// Minimum byte budget of a pass. Blobs are verified in chunks, so less would hardly make progress.
const PASS_BYTES_MIN: f64 = 65_536.0;
/// Maximum byte budget of a pass: 1,000 TB.
const PASS_BYTES_MAX: f64 = 1e15;
/// Maximum number of characters of an invalid value that an error quotes.
const QUOTED_CHARS_MAX: usize = 40;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct LinkFields {
    #[serde(default, deserialize_with = "field::parsed_option")]
    uplink: Option<BytesPerSecond>,
    #[serde(default, deserialize_with = "field::parsed_option")]
    downlink: Option<BytesPerSecond>,
    #[serde(default, alias = "pass-budget", deserialize_with = "field::parsed_option")]
    pass_budget: Option<PassBudget>,
}

impl From<LinkFields> for LinkCapacity {
    fn from(link: LinkFields) -> Self {
        Self {
            uplink_bytes_per_s: link.uplink.map(|rate| rate.0),
            downlink_bytes_per_s: link.downlink.map(|rate| rate.0),
            pass_bytes_max: link.pass_budget.map(|budget| budget.0),
        }
    }
}

/// A data rate such as `2Mbit/s`, `9.6 kbps` or `1MiB/s`.
#[derive(Debug, Clone, Copy)]
struct BytesPerSecond(u64);

impl FromStr for BytesPerSecond {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let shown: String = text.chars().take(QUOTED_CHARS_MAX).collect();
        let bytes_per_s = split_quantity(text).and_then(|(amount, unit)| {
            let unit = unit.strip_suffix("/sec").or(unit.strip_suffix("/s")).or(unit.strip_suffix("ps"))?;
            match (unit, unit.to_ascii_lowercase().as_str()) {
                ("b", _) | (_, "bit" | "bits") => Some(amount / 8.0),
                ("B", _) | (_, "byte" | "bytes") => Some(amount),
                _ => None,
            }
        });
        match bytes_per_s.map(f64::round) {
            Some(rate) if (1.0..=BYTES_PER_S_MAX).contains(&rate) => Ok(Self(rate as u64)),
            Some(_) => Err(format!("{shown} is out of bounds: 8bit/s to 8Tbit/s are allowed")),
            None => Err(format!(
                "{shown:?} is not a valid data rate: write bits per second (2Mbit/s, 9.6kbps) or bytes per \
                 second (250kB/s, 1MiB/s)"
            )),
        }
    }
}

/// An amount of data such as `50MB` or `64Mi`.
#[derive(Debug, Clone, Copy)]
struct PassBudget(u64);

impl FromStr for PassBudget {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let shown: String = text.chars().take(QUOTED_CHARS_MAX).collect();
        let is_bytes =
            |unit: &str| unit == "B" || matches!(&*unit.to_ascii_lowercase(), "" | "byte" | "bytes");
        match split_quantity(text).filter(|(_, unit)| is_bytes(unit)).map(|(bytes, _)| bytes.round()) {
            Some(bytes) if (PASS_BYTES_MIN..=PASS_BYTES_MAX).contains(&bytes) => Ok(Self(bytes as u64)),
            Some(_) => Err(format!(
                "{shown} is out of bounds: 64KiB to 1000TB are allowed; for no limit, omit the field"
            )),
            None => Err(format!("{shown:?} is not a valid amount of data: write bytes, as in 50MB or 64MiB")),
        }
    }
}

/// Splits a quantity into its amount, multiplied by its decimal or binary prefix, and its unit.
fn split_quantity(text: &str) -> Option<(f64, &str)> {
    let unit_at = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(unit_at);
    let (number, unit) = (number.parse::<f64>().ok()?, unit.trim());
    let prefix = ['k', 'm', 'g', 't']
        .into_iter()
        .zip(1..)
        .find_map(|(prefix, power)| Some((unit.strip_prefix([prefix, prefix.to_ascii_uppercase()])?, power)));
    let Some((unit, power)) = prefix else { return Some((number, unit)) };
    let (base, unit) = unit.strip_prefix('i').map_or((1_000_u64, unit), |unit| (1_024, unit));
    Some((number * base.pow(power) as f64, unit))
}
