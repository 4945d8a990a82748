//! Findings about zones that have been out of reach for long.

use orbweave_api::finding::Finding;
use orbweave_core::zone::AbsentZone;
use orbweave_input::words::moment;

/// Maximum number of zones that get a finding of their own.
const LISTED_ZONES_MAX: usize = 5;

/// Lists the zones that have been absent longest. A site may well be offline, so this is not a warning.
pub(crate) fn findings(mut zones: Vec<AbsentZone>) -> Vec<Finding> {
    zones.sort_by_key(|zone| zone.last_seen);
    let describe = |zone: &AbsentZone| {
        let revoke: Vec<String> =
            zone.gateways.iter().map(|node| format!("`orbweave revoke {node}`")).collect();
        format!(
            "zone {} was last seen at about {} UTC; if its machines are gone for good, remove it with {}",
            zone.name,
            moment(zone.last_seen.0),
            revoke.join(" and ")
        )
    };
    let rest = zones.len().saturating_sub(LISTED_ZONES_MAX);
    let rest = (rest > 0).then(|| format!("{rest} more zones are absent: see `orbweave zones`"));
    let texts = zones.iter().take(LISTED_ZONES_MAX).map(describe).chain(rest);
    texts.map(|text| Finding::ok("zone-absent", text)).collect()
}
