//! Why a node ended, for whoever asks after it: kept in `ended` of the state directory until it
//! is up again.

use crate::StateDir;
use orbweave_failure::Failure;
use orbweave_input::words;
use std::fs;
use std::time::SystemTime;

/// What a node that ended says: why, and what to do, where that is known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LastWords {
    /// When and why, as the end of a sentence about the node.
    pub why: String,
    /// What to do.
    pub fix: Option<String>,
}

const FIX: &str = "fix: ";

/// Watches over a node from when it has the directory until it ends.
pub struct Watch<'a>(&'a StateDir);

impl<'a> Watch<'a> {
    /// The caller holds the directory's lock until this is dropped.
    pub fn over(dir: &'a StateDir) -> Self {
        Self(dir)
    }
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            keep(self.0, &Failure::new("a defect of this program (a panic), which its log tells of"));
        }
        // A socket that is left behind is that of a node which was killed.
        let _ = fs::remove_file(self.0.socket());
    }
}

/// Keeps why the node ended. Where that cannot be written there is nobody to tell.
pub fn keep(dir: &StateDir, failure: &Failure) {
    let one_line = |text: &str| text.replace('\n', " ");
    let mut text = format!("{} UTC\n{}\n", words::moment(words::now_ms()), one_line(failure.message()));
    if let Some(fix) = failure.way_out() {
        text.push_str(&format!("{FIX}{}\n", one_line(fix)));
    }
    let _ = dir.write(&dir.ended(), text.as_bytes());
}

/// The node is up again.
pub fn forget(dir: &StateDir) {
    let _ = fs::remove_file(dir.ended());
}

/// What there is to say of the node that ran here last, if it did not end in order.
pub fn of(dir: &StateDir) -> Option<LastWords> {
    let killed = || LastWords { why: "it was killed, or the machine lost power".to_owned(), fix: None };
    let Ok(text) = dir.read(&dir.ended()) else { return dir.socket().exists().then(killed) };
    let written = fs::metadata(dir.ended()).and_then(|file| file.modified()).ok();
    let ago = written.and_then(|at| SystemTime::now().duration_since(at).ok());
    read(&String::from_utf8_lossy(&text), ago.and_then(|ago| u64::try_from(ago.as_millis()).ok()))
}

fn read(text: &str, ago_ms: Option<u64>) -> Option<LastWords> {
    let mut lines = text.lines().skip(1);
    let why = lines.next().filter(|why| !why.is_empty())?;
    let ago = ago_ms.map(|ms| format!(" {} ago", words::age(ms))).unwrap_or_default();
    let fix = lines.next().and_then(|line| line.strip_prefix(FIX)).map(str::to_owned);
    Some(LastWords { why: format!("it ended{ago}: {why}"), fix })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_kept_is_told_until_the_node_is_up_again() {
        let temp = tempfile::tempdir().unwrap();
        let dir = StateDir::locate(Some(temp.path().to_owned())).unwrap();
        assert_eq!(of(&dir), None, "a node that ended in order has nothing to say");
        fs::write(dir.socket(), "").unwrap();
        assert_eq!(of(&dir).unwrap().why, "it was killed, or the machine lost power");
        keep(&dir, &Failure::new("no port\nis free").fix("stop what holds them"));
        let words = of(&dir).unwrap();
        assert!(
            words.why.starts_with("it ended ") && words.why.ends_with(" ago: no port is free"),
            "{words:?}"
        );
        assert_eq!(words.fix.as_deref(), Some("stop what holds them"));
        forget(&dir);
        drop(Watch::over(&dir));
        assert_eq!(of(&dir), None);
    }

    #[test]
    fn an_end_is_told_with_its_age() {
        let said = |text| read(text, Some(303_000)).map(|words| words.why);
        assert_eq!(said("2026-11-21 02:38:27 UTC\nno disk\n").unwrap(), "it ended 5m3s ago: no disk");
        assert_eq!(said(""), None);
    }
}
