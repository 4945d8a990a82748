//! Opens a URL in the user's web browser.

use crate::words;
use std::io::IsTerminal;
use std::process::{Command, Stdio};

/// Opens a URL in a browser if the user is at a desktop. The URL must be single-use, because other users can
/// see it in the process list.
pub fn open_on_desktop(url: &str) {
    if std::io::stdout().is_terminal() && orbweave_platform::has_desktop() {
        launch_browser(url);
    }
}

fn launch_browser(url: &str) {
    let [program, arguments @ ..] = orbweave_platform::BROWSER_COMMAND else { return };
    let quiet = || Stdio::null();
    let opener =
        Command::new(program).args(arguments).arg(url).stdin(quiet()).stdout(quiet()).stderr(quiet()).spawn();
    if let Err(error) = opener {
        words::note(&format!("Cannot start a browser ({program}: {error}); open the address manually."));
    }
}
