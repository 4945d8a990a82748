//! Opens a URL in the user's web browser.

use crate::words;
use std::io::IsTerminal;
use std::process::{Command, Stdio};

/// Opens an address in a browser where somebody sits at a desktop. Whoever lists the processes of this machine sees
/// it: it must open the page once.
pub fn open_on_desktop(url: &str) {
    if std::io::stdout().is_terminal() && has_desktop() {
        open(url);
    }
}

fn has_desktop() -> bool {
    let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    is_set("WAYLAND_DISPLAY") || is_set("DISPLAY")
}

fn open(url: &str) {
    let quiet = || Stdio::null();
    let opener = Command::new("xdg-open").arg(url).stdin(quiet()).stdout(quiet()).stderr(quiet()).spawn();
    if let Err(error) = opener {
        words::note(&format!("No browser could be started (xdg-open: {error}); open the address yourself."));
    }
}
