//! What can be read and will be of no use: elements and passes of long ago.

use orbweave_core::link_plan::{LinkPlan, Orbit};
use orbweave_model::Wall;

const DAY_MS: u64 = 86_400_000;
/// SGP4 strays by one to three kilometres a day, and from about here on by more each day.
const ELEMENTS_AGE_DAYS_MAX: u64 = 30;
/// By now drag and manoeuvres may have put a low satellite anywhere along its orbit.
const ELEMENTS_USABLE_DAYS_MAX: u64 = 180;
/// Beyond this nothing is computed.
const ELEMENTS_DAYS_MAX: u64 = 3_650;

/// What to tell whoever starts a node with these contacts now.
pub fn remarks(plan: &LinkPlan, now: Wall) -> Vec<String> {
    let mut remarks = Vec::new();
    let Ok(chart) = plan.chart("this node") else { return remarks };
    // A shell's epoch says where its satellites were, and does not age.
    if let (Some(Orbit::Elements { .. }), Some(satellite)) = (&plan.orbit, &chart.satellite) {
        let epoch = satellite.epoch();
        let days = now.0.abs_diff(epoch.0) / DAY_MS;
        if days > ELEMENTS_AGE_DAYS_MAX {
            let age = span(days);
            let effect = if days > ELEMENTS_DAYS_MAX {
                "no pass can be computed from them"
            } else if days > ELEMENTS_USABLE_DAYS_MAX {
                "they are useless, as the real passes come at quite other times"
            } else {
                "passes are computed wrongly by seconds to minutes"
            };
            remarks.push(if epoch < now {
                format!("the elements are {age} old ({epoch} UTC), and {effect}: fetch newer ones")
            } else {
                format!(
                    "the elements are of {epoch} UTC, {age} from now, and {effect}: check them and this \
                     machine's clock"
                )
            });
        }
    }
    if let Some(last) = chart.passes.last().filter(|_| chart.is_over(now)) {
        let days = (now.0 - last.ends.0) / DAY_MS;
        remarks.push(format!(
            "all passes are over, the last one since {} ({} UTC): write those that come",
            span(days),
            last.ends
        ));
    }
    remarks
}

/// Days in the unit in which people would say it.
fn span(days: u64) -> String {
    let (count, unit) = match days {
        0 => return "today".to_owned(),
        1..=59 => (days, "day"),
        60..=729 => (days / 30, "month"),
        _ => (days / 365, "year"),
    };
    format!("{count} {unit}{}", if count == 1 { "" } else { "s" })
}
