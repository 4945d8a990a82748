//! Checks this machine's clock against the clocks of peers and against file timestamps.

use super::format_names;
use orbweave_api::finding::Finding;
use orbweave_core::Node;
use orbweave_core::schedules::Schedule;
use orbweave_core::trouble::{span, span_in_words};
use orbweave_model::Wall;
use orbweave_state::record::{Record, RecordKind};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

/// Maximum offset between this machine's clock and a peer's that `doctor` does not report. The core tolerates
/// the same offset.
const PEER_CLOCK_OFFSET_TOLERANCE_MS: u64 = 5_000;
/// Tolerance for file modification times that lie in the future. Beyond it, `doctor` reports this machine's
/// clock as wrong.
const FUTURE_FILE_TIME_TOLERANCE_MS: u64 = 60_000;
/// Nodes hold back a record that is dated less than this far ahead, and apply it when its time comes.
const FUTURE_RECORD_TOLERANCE: Duration = Duration::from_secs(3_600);

fn format_offset(ahead_ms: i64, reference: &str) -> String {
    format!("this machine's clock is {} {reference}", span_in_words(ahead_ms))
}

/// Returns the command that sets the clock on this system.
pub fn way_to_set() -> String {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let has_program = |program: &str| std::env::split_paths(&path).any(|dir| dir.join(program).is_file());
    set_clock_command(Path::new("/run/systemd/system").exists(), has_program)
}

fn set_clock_command(systemd: bool, has_program: impl Fn(&str) -> bool) -> String {
    if systemd && has_program("timedatectl") {
        "sudo timedatectl set-ntp true".to_owned()
    } else if has_program("chronyc") {
        "sudo chronyc makestep".to_owned()
    } else {
        "sudo date -u -s 'YYYY-MM-DD HH:MM:SS'".to_owned()
    }
}

/// Returns the finding that this machine's clock is `ahead_ms` ahead of the clocks of most peers. The node
/// then uses the peers' time.
pub fn off(ahead_ms: i64) -> Finding {
    let fix = if ahead_ms < 0 { way_to_set_or_trust() } else { way_to_set() };
    Finding::error("clock", format_offset(ahead_ms, "its peers'"), fix)
}

fn way_to_set_or_trust() -> String {
    format!("{}; if this clock is right, restart each node of the zone once with --trust-clock", way_to_set())
}

/// Reports that a node without peers does not use the system clock, because its stored time is later.
pub(crate) fn behind_stored_time(system: Wall, used: Wall) -> Option<Finding> {
    let behind_ms = used.0.checked_sub(system.0).filter(|ms| *ms > FUTURE_FILE_TIME_TOLERANCE_MS)?;
    let what = format!("this machine's clock is {} behind the time that the node uses", span(behind_ms));
    Some(Finding::error("clock", what, way_to_set_or_trust()))
}

/// Reports the operators' records that were signed while the clocks were ahead.
pub(crate) fn future_records(node: &Node, now: Wall) -> Option<Finding> {
    let trust = node.records().filter(|record| record.id().kind == RecordKind::TRUST);
    let is_ahead = |record: &&Record| record.hlc().wall > now + FUTURE_RECORD_TOLERANCE;
    // This runs for each `status`, and such records are rare.
    node.records().find(is_ahead)?;
    let ahead: Vec<&Record> = node.effective_records().into_iter().chain(trust).filter(is_ahead).collect();
    let latest = ahead.iter().map(|record| record.hlc().wall).max()?;
    let describe = |record: &&Record| match record.id().kind {
        RecordKind::TRUST => "a grant or revocation".to_owned(),
        _ => {
            Schedule::of(record).map_or_else(|| record.id().key.clone(), |schedule| schedule.name.to_string())
        }
    };
    let names = Vec::from_iter(BTreeSet::from_iter(ahead.iter().map(describe)));
    Some(Finding::warning(
        "future-changes",
        format!(
            "changes to {} are dated up to {latest} UTC; until then, nodes that lack them refuse them",
            format_names(&names)
        ),
        "deploy these workloads again, and repeat the other commands with the keys that signed them",
    ))
}

/// Reports that the clocks of two nodes differ, with no third node to decide which is correct.
pub fn disputed(peer: &str, ahead_ms: i64) -> Finding {
    let what = format!(
        "{}, and there is no third node to decide which is correct",
        format_offset(ahead_ms, &format!("{peer}'s"))
    );
    Finding::warning("clock", what, format!("on the node whose clock is wrong: {}", way_to_set()))
}

/// Compares this machine's clock with those of peers. Each entry is a peer's name and the number of
/// milliseconds by which this machine is ahead of that peer.
pub fn among(peers: &[(String, i64)]) -> Option<Finding> {
    let differs = |(_, ahead): &&(String, i64)| ahead.unsigned_abs() > PEER_CLOCK_OFFSET_TOLERANCE_MS;
    if peers.is_empty() {
        return None;
    }
    let mut offsets: Vec<i64> = peers.iter().map(|(_, ahead)| *ahead).collect();
    if offsets.len().is_multiple_of(2) {
        // Count this machine's own clock to break a tie.
        offsets.push(0);
    }
    offsets.sort_unstable();
    let median = offsets[offsets.len() / 2];
    let differing: Vec<&(String, i64)> = peers.iter().filter(differs).collect();
    Some(match &differing[..] {
        [] => Finding::ok(
            "clock",
            format!("the clock agrees with that of {}", format_names(&peer_names(peers))),
        ),
        [(name, ahead)] if peers.len() == 1 => disputed(name, *ahead),
        [..] if median.unsigned_abs() > PEER_CLOCK_OFFSET_TOLERANCE_MS => off(median),
        [(name, ahead), ..] => {
            let what = format!("the clock of {name} is {} the others'", span_in_words(-*ahead));
            Finding::warning("clock-of-peer", what, format!("on {name}: {}", way_to_set()))
        }
    })
}

fn peer_names(peers: &[(String, i64)]) -> Vec<String> {
    peers.iter().map(|(name, _)| name.clone()).collect()
}

/// Reports an error if the clock is behind `newest`, the modification time of the most recently written file.
pub fn behind_files(now: Wall, newest: Wall, file: &Path) -> Option<Finding> {
    let behind = newest.0.saturating_sub(now.0);
    (behind > FUTURE_FILE_TIME_TOLERANCE_MS).then(|| {
        let what = format!(
            "this machine's clock is {} behind the modification time of {}",
            span(behind),
            file.display()
        );
        Finding::error("clock", what, way_to_set())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;

    fn peers(ahead: &[i64]) -> Vec<(String, i64)> {
        (1..).zip(ahead).map(|(n, ahead)| (format!("n{n}"), *ahead)).collect()
    }

    #[test]
    fn clock_is_wrong_if_most_peers_disagree_but_one_peer_is_inconclusive() {
        let what = |ahead: &[i64]| among(&peers(ahead)).unwrap();
        assert_eq!(among(&[]), None);
        assert_eq!(what(&[100, -2_000]).what, "the clock agrees with that of n1 and n2");
        let wrong = what(&[HOUR, HOUR + 3, 0]);
        assert_eq!(wrong.what, "this machine's clock is an hour ahead of its peers'");
        assert!(wrong.fix.is_some());
        assert_eq!(
            what(&[-HOUR]).what,
            "this machine's clock is an hour behind n1's, and there is no third node to decide which is \
             correct"
        );
        assert_eq!(what(&[0, 5, -HOUR]).what, "the clock of n3 is an hour ahead of the others'");
        assert_eq!(off(-549 * 24 * HOUR).what, "this machine's clock is 18 months behind its peers'");
    }

    #[test]
    fn set_clock_command_depends_on_installed_programs() {
        assert!(set_clock_command(true, |program| program == "timedatectl").contains("timedatectl"));
        assert!(
            set_clock_command(false, |program| program != "nothing").contains("chronyc"),
            "no systemd runs here"
        );
        assert!(set_clock_command(false, |_| false).contains("date -u -s"));
    }

    #[test]
    fn a_clock_behind_the_last_file_is_wrong() {
        let file = Path::new("state.redb");
        assert_eq!(behind_files(Wall(1_000_000), Wall(1_030_000), file), None);
        let text = behind_files(Wall(0), Wall(90 * 86_400_000), file).unwrap().what;
        assert_eq!(text, "this machine's clock is 3 months behind the modification time of state.redb");
    }
}
