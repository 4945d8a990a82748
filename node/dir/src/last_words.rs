//! Records why a node exited, so that later commands can report it. The reason is stored in the state
//! directory's `ended` file until the node starts again.

use crate::StateDir;
use orbweave_failure::Failure;
use orbweave_input::words;
use std::fs;
use std::time::SystemTime;

/// The reason why a node exited abnormally, with a suggested fix if one is known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LastWords {
    /// A description of when and why the node exited, such as "it exited 5m ago: no port is free".
    pub why: String,
    /// The suggested fix.
    pub fix: Option<String>,
}

const FIX_PREFIX: &str = "fix: ";

/// A guard that records abnormal exits, and is held while the node runs. When dropped, it removes the admin
/// socket and, if the thread is panicking, records the panic as the exit reason.
pub struct Watch<'a>(&'a StateDir);

impl<'a> Watch<'a> {
    /// Creates the exit guard for a state directory. The caller must hold the directory's lock until the
    /// guard is dropped.
    pub fn over(dir: &'a StateDir) -> Self {
        Self(dir)
    }
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            keep(self.0, &Failure::new("internal error (a panic); see the node's log"));
        }
        // Remove the socket, because a leftover socket indicates that the node was killed.
        let _ = fs::remove_file(self.0.socket());
    }
}

/// Records why the node exited. Write errors are ignored, because there is nowhere to report them.
pub fn keep(dir: &StateDir, failure: &Failure) {
    let one_line = |text: &str| text.replace('\n', " ");
    let mut text = format!("{} UTC\n{}\n", words::moment(words::now_ms()), one_line(failure.message()));
    if let Some(fix) = failure.way_out() {
        text.push_str(&format!("{FIX_PREFIX}{}\n", one_line(fix)));
    }
    let _ = dir.write(&dir.ended(), text.as_bytes());
}

/// Removes the recorded exit reason. Called once the node has started again.
pub fn forget(dir: &StateDir) {
    let _ = fs::remove_file(dir.ended());
}

/// Returns why the last node in this directory exited, or `None` if it shut down cleanly.
pub fn of(dir: &StateDir) -> Option<LastWords> {
    let killed = || LastWords { why: "it was killed, or the machine lost power".to_owned(), fix: None };
    let Ok(text) = dir.read(&dir.ended()) else { return dir.socket().exists().then(killed) };
    let written = fs::metadata(dir.ended()).and_then(|file| file.modified()).ok();
    let ago = written.and_then(|at| SystemTime::now().duration_since(at).ok());
    parse_exit_reason(
        &String::from_utf8_lossy(&text),
        ago.and_then(|ago| u64::try_from(ago.as_millis()).ok()),
    )
}

fn parse_exit_reason(text: &str, ago_ms: Option<u64>) -> Option<LastWords> {
    let mut lines = text.lines().skip(1);
    let why = lines.next().filter(|why| !why.is_empty())?;
    let ago = ago_ms.map(|ms| format!(" {} ago", words::age(ms))).unwrap_or_default();
    let fix = lines.next().and_then(|line| line.strip_prefix(FIX_PREFIX)).map(str::to_owned);
    Some(LastWords { why: format!("it exited{ago}: {why}"), fix })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_exit_reason_is_reported_until_the_node_starts_again() {
        let temp = tempfile::tempdir().unwrap();
        let dir = StateDir::locate(Some(temp.path().to_owned())).unwrap();
        assert_eq!(of(&dir), None, "a clean shutdown leaves no exit reason");
        fs::write(dir.socket(), "").unwrap();
        assert_eq!(of(&dir).unwrap().why, "it was killed, or the machine lost power");
        keep(&dir, &Failure::new("no port\nis free").fix("stop what holds them"));
        let reason = of(&dir).unwrap();
        assert!(
            reason.why.starts_with("it exited ") && reason.why.ends_with(" ago: no port is free"),
            "{reason:?}"
        );
        assert_eq!(reason.fix.as_deref(), Some("stop what holds them"));
        forget(&dir);
        drop(Watch::over(&dir));
        assert_eq!(of(&dir), None);
    }

    #[test]
    fn the_exit_reason_includes_its_age() {
        let message = |text| parse_exit_reason(text, Some(303_000)).map(|reason| reason.why);
        assert_eq!(message("2026-11-21 02:38:27 UTC\nno disk\n").unwrap(), "it exited 5m3s ago: no disk");
        assert_eq!(message(""), None);
    }
}
