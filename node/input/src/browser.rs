//! Opens a URL in the user's web browser.

use crate::words;
use std::io::IsTerminal;
use std::process::{Command, Stdio};

/// Opens a URL in a browser if the user is at a desktop. The URL must be single-use, because other users can
/// see it in the process list.
pub fn open_on_desktop(url: &str) {
    if std::io::stdout().is_terminal() && has_desktop_session() {
        launch_browser(url);
    }
}

fn has_desktop_session() -> bool {
    let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    is_set("WAYLAND_DISPLAY") || is_set("DISPLAY")
}

fn launch_browser(url: &str) {
    let quiet = || Stdio::null();
    let opener = Command::new("xdg-open").arg(url).stdin(quiet()).stdout(quiet()).stderr(quiet()).spawn();
    if let Err(error) = opener {
        words::note(&format!("Cannot start a browser (xdg-open: {error}); open the address manually."));
    }
}
