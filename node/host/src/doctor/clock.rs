//! This machine's clock, against those of peers and against what was written down.

use super::some_of;
use orbweave_api::finding::Finding;
use orbweave_core::trouble::{span, span_in_words};
use orbweave_model::Wall;
use std::path::Path;

/// What the core leaves alone too.
const TOLERANCE_MS: u64 = 5_000;
/// Files may be dated a little ahead of the clock that wrote them.
const FILES_AHEAD_MS: u64 = 60_000;

fn against(ahead_ms: i64, whom: &str) -> String {
    format!("this machine's clock is {} {whom}", span_in_words(ahead_ms))
}

/// The command that sets the clock on this system.
pub fn way_to_set() -> String {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let has = |program: &str| std::env::split_paths(&path).any(|folder| folder.join(program).is_file());
    way_with(Path::new("/run/systemd/system").exists(), has)
}

fn way_with(systemd: bool, has: impl Fn(&str) -> bool) -> String {
    if systemd && has("timedatectl") {
        "sudo timedatectl set-ntp true".to_owned()
    } else if has("chronyc") {
        "sudo chronyc makestep".to_owned()
    } else {
        "sudo date -u -s 'YYYY-MM-DD HH:MM:SS'".to_owned()
    }
}

/// Most peers say another time. The node goes by theirs.
pub fn off(ahead_ms: i64) -> Finding {
    Finding::error("clock", against(ahead_ms, "its peers'"), way_to_set())
}

/// Two nodes differ, and nobody else is there to tell which is right.
pub fn disputed(peer: &str, ahead_ms: i64) -> Finding {
    let what = format!(
        "{}, and no third node is there to tell which is right",
        against(ahead_ms, &format!("{peer}'s"))
    );
    Finding::warning("clock", what, format!("on the one that is wrong: {}", way_to_set()))
}

/// Each peer that was asked, and how far this machine is ahead of it.
pub fn among(peers: &[(String, i64)]) -> Option<Finding> {
    let differs = |(_, ahead): &&(String, i64)| ahead.unsigned_abs() > TOLERANCE_MS;
    if peers.is_empty() {
        return None;
    }
    let mut off_by: Vec<i64> = peers.iter().map(|(_, ahead)| *ahead).collect();
    if off_by.len().is_multiple_of(2) {
        // This machine's own word, so that there is a majority.
        off_by.push(0);
    }
    off_by.sort_unstable();
    let median = off_by[off_by.len() / 2];
    let differing: Vec<&(String, i64)> = peers.iter().filter(differs).collect();
    Some(match &differing[..] {
        [] => Finding::ok("clock", format!("the clock agrees with that of {}", some_of(&names(peers)))),
        [(name, ahead)] if peers.len() == 1 => disputed(name, *ahead),
        [..] if median.unsigned_abs() > TOLERANCE_MS => off(median),
        [(name, ahead), ..] => {
            let what = format!("the clock of {name} is {} the others'", span_in_words(-*ahead));
            Finding::warning("clock-of-peer", what, format!("on {name}: {}", way_to_set()))
        }
    })
}

fn names(peers: &[(String, i64)]) -> Vec<String> {
    peers.iter().map(|(name, _)| name.clone()).collect()
}

/// The newest thing that was written down lies ahead of the clock.
pub fn behind_files(now: Wall, newest: Wall, file: &Path) -> Option<Finding> {
    let behind = newest.0.saturating_sub(now.0);
    (behind > FILES_AHEAD_MS).then(|| {
        let what =
            format!("this machine's clock is {} behind what it wrote to {}", span(behind), file.display());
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
    fn a_clock_that_most_peers_contradict_is_wrong_and_one_peer_alone_decides_nothing() {
        let what = |ahead: &[i64]| among(&peers(ahead)).unwrap();
        assert_eq!(among(&[]), None);
        assert_eq!(what(&[100, -2_000]).what, "the clock agrees with that of n1 and n2");
        let wrong = what(&[HOUR, HOUR + 3, 0]);
        assert_eq!(wrong.what, "this machine's clock is an hour ahead of its peers'");
        assert!(wrong.fix.is_some());
        assert_eq!(
            what(&[-HOUR]).what,
            "this machine's clock is an hour behind n1's, and no third node is there to tell which is right"
        );
        assert_eq!(what(&[0, 5, -HOUR]).what, "the clock of n3 is an hour ahead of the others'");
        assert_eq!(off(-549 * 24 * HOUR).what, "this machine's clock is 18 months behind its peers'");
    }

    #[test]
    fn the_clock_is_set_by_what_the_system_has() {
        assert!(way_with(true, |program| program == "timedatectl").contains("timedatectl"));
        assert!(way_with(false, |program| program != "nothing").contains("chronyc"), "no systemd runs here");
        assert!(way_with(false, |_| false).contains("date -u -s"));
    }

    #[test]
    fn a_clock_behind_the_last_file_is_wrong() {
        let file = Path::new("state.redb");
        assert_eq!(behind_files(Wall(1_000_000), Wall(1_030_000), file), None);
        let said = behind_files(Wall(0), Wall(90 * 86_400_000), file).unwrap().what;
        assert_eq!(said, "this machine's clock is 3 months behind what it wrote to state.redb");
    }
}
