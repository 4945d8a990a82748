//! Warnings about contact plans that are valid but outdated: old orbital elements and past passes.

use orbweave_core::link_plan::{LinkPlan, Orbit};
use orbweave_model::Wall;

const DAY_MS: u64 = 86_400_000;
/// Age of orbital elements above which a warning is shown. Positions computed with the SGP4 model drift by
/// one to three kilometres a day, and faster beyond about this age.
const ORBIT_DATA_WARNING_AGE_DAYS: u64 = 30;
/// Age above which orbital elements are useless: drag and manoeuvres may have moved a low satellite anywhere
/// along its orbit.
const ORBIT_DATA_UNUSABLE_AGE_DAYS: u64 = 180;
/// Age of orbital elements above which no passes are computed.
const AGE_DAYS_MAX_FOR_PASS_PREDICTION: u64 = 3_650;

/// Returns warnings about a node's contact plan at the time `now`, such as outdated orbital elements. They
/// are shown when the node starts.
pub fn remarks(plan: &LinkPlan, now: Wall) -> Vec<String> {
    let mut warnings = Vec::new();
    let Ok(chart) = plan.chart("this node") else { return warnings };
    // Only TLEs age. The epoch of a Walker shell just defines the satellites' initial positions.
    if let (Some(Orbit::Elements { .. }), Some(satellite)) = (&plan.orbit, &chart.satellite) {
        let epoch = satellite.epoch();
        let days = now.0.abs_diff(epoch.0) / DAY_MS;
        if days > ORBIT_DATA_WARNING_AGE_DAYS {
            let age = format_days(days);
            let effect = if days > AGE_DAYS_MAX_FOR_PASS_PREDICTION {
                "no pass can be computed from them"
            } else if days > ORBIT_DATA_UNUSABLE_AGE_DAYS {
                "they are useless, because the real passes occur at very different times"
            } else {
                "computed passes are off by seconds to minutes"
            };
            warnings.push(if epoch < now {
                format!("the orbital elements are {age} old ({epoch} UTC), and {effect}: fetch newer ones")
            } else {
                format!(
                    "the orbital elements are dated {epoch} UTC, {age} from now, and {effect}: check them \
                     and this machine's clock"
                )
            });
        }
    }
    if let Some(last) = chart.passes.last().filter(|_| chart.is_over(now)) {
        let days = (now.0 - last.ends.0) / DAY_MS;
        warnings.push(format!(
            "all passes have ended, the last one {} ago ({} UTC): add upcoming passes",
            format_days(days),
            last.ends
        ));
    }
    warnings
}

/// Formats a number of days as days, months or years.
fn format_days(days: u64) -> String {
    let (count, unit) = match days {
        0 => return "less than a day".to_owned(),
        1..=59 => (days, "day"),
        60..=729 => (days / 30, "month"),
        _ => (days / 365, "year"),
    };
    format!("{count} {unit}{}", if count == 1 { "" } else { "s" })
}
