//! `doctor`: what the node says of itself, what its files say, and the command that mends each.

use crate::args::{Cli, Command, ListArgs, UpArgs};
use crate::node::settings::Settings;
use crate::node::up;
use crate::output::{self, Format, Paint, fails, hints, paint, printable};
use clap::Parser;
use http::StatusCode;
use orbweave_api::finding::{Finding, Level};
use orbweave_api::{Client, ClientError};
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_host::doctor::{files, sorted};
use orbweave_model::Wall;

/// Prints all findings, the worst first. The exit code is 1 if something is wrong.
pub async fn run(client: &Client, dir: &StateDir, with_files: bool, args: ListArgs) -> Result<(), Failure> {
    let found = findings(client, dir, with_files).await?;
    match args.output.format {
        Format::Json => output::say_json(&found)?,
        Format::Text => output::say(&text(&found, output::colour_on_stdout()))?,
    }
    if found.iter().any(fails) { Err(Failure::only_code(1)) } else { Ok(()) }
}

/// Of a node that runs or not. Its files are looked at where it is asked by its state directory.
pub async fn findings(client: &Client, dir: &StateDir, with_files: bool) -> Result<Vec<Finding>, Failure> {
    let mut found = match client.get::<Vec<Finding>>("/v1/doctor").await {
        Ok(found) => found,
        Err(ClientError::NotRunning(_)) => return Ok(while_down(dir)),
        Err(ClientError::Refused(refused)) if refused.status == StatusCode::NOT_FOUND => {
            let what = "the node runs an earlier version, which does not examine itself";
            vec![Finding::warning("version", what, "orbweave down && orbweave up -d")]
        }
        Err(error) => return Err(error.into()),
    };
    if with_files {
        found.extend(files::always(dir));
        found.extend(settings(dir));
    }
    Ok(sorted(found))
}

fn while_down(dir: &StateDir) -> Vec<Finding> {
    let mut found = files::while_down(dir, Wall(output::now_ms()));
    if dir.is_member() {
        let settings = settings(dir);
        // With settings that cannot be read nobody knows where it would listen, and one
        // that runs has its ports.
        let listens = if settings.is_some() || files::is_held(dir) { None } else { ports(dir) };
        found.extend(settings.into_iter().chain(listens));
    }
    let is_blocked = found.iter().any(|finding| finding.level == Level::Error && finding.code != "node");
    for node in found.iter_mut().filter(|finding| is_blocked && finding.code == "node") {
        node.fix = node.fix.take().map(|fix| format!("first mend the rest; then: {fix}"));
    }
    sorted(found)
}

fn of_failure(code: &str, failure: &Failure, otherwise: &str) -> Finding {
    Finding::error(code, failure.message(), failure.way_out().unwrap_or(otherwise))
}

/// What was told by flags, and is read at the next start.
fn settings(dir: &StateDir) -> Option<Finding> {
    let path = dir.settings();
    let at = path.display();
    if Settings::are_taken_back(dir) {
        let what = format!("{at} is empty; the next start goes by what the last one was told");
        return Some(Finding::warning("settings", what, "orbweave down; orbweave up -d"));
    }
    if std::fs::metadata(&path).is_ok_and(|meta| meta.len() == 0) {
        let fix = format!("rm {at}, and give the flags again: orbweave up -d --listen IP --port PORT …");
        let what = format!("{at} is empty: what the node was told by flags is lost");
        return Some(Finding::error("settings", what, fix));
    }
    let unread = Settings::remembered(dir).err()?;
    Some(of_failure("settings", &unread, &format!("mend {at}, or delete it and give the flags again")))
}

/// Whether a node could listen as it was told. The ports are open for no longer than that.
fn ports(dir: &StateDir) -> Option<Finding> {
    Some(match up::can_start(dir, &up_without_flags()?, true) {
        Ok(()) => Finding::ok("ports", "the ports of the node are free"),
        Err(failure) => {
            of_failure("ports", &failure, "`ss -tulpn` shows who has it; or: orbweave up -d --port PORT")
        }
    })
}

fn up_without_flags() -> Option<UpArgs> {
    match Cli::try_parse_from(["orbweave", "up"]).ok()?.command {
        Command::Up(args) => Some(args),
        _ => None,
    }
}

/// A line each: how much it matters, what is so, what mends it.
pub fn text(found: &[Finding], colour: bool) -> String {
    let line = |finding: &Finding| {
        let level = match finding.level {
            Level::Ok => Paint::Green,
            Level::Warning => Paint::Yellow,
            Level::Error => Paint::Red,
        };
        let level = paint(colour, level, &format!("{:<8}", finding.level));
        let fix = finding.fix.as_deref().map(hints::typed);
        let fix = fix.map(|fix| format!("  {} {fix}", paint(colour, Paint::Cyan, "fix:")));
        format!("{level} {}{}\n", printable(&finding.what), fix.unwrap_or_default())
    };
    found.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finding_is_one_line_that_ends_with_what_mends_it() {
        let found = [Finding::error("disk", "the disk is full", "make room"), Finding::ok("clock", "right")];
        assert_eq!(text(&found, false), "error    the disk is full  fix: make room\nok       right\n");
    }

    #[test]
    fn a_certificate_that_the_next_start_brings_back_needs_no_other_member() {
        let temp = tempfile::tempdir().unwrap();
        let dir = StateDir::locate(Some(temp.path().join("state"))).unwrap();
        let Command::Init(args) = Cli::parse_from(["orbweave", "init", "test"]).command else { panic!() };
        crate::node::init::run(&dir, args).unwrap();
        let member =
            || files::while_down(&dir, Wall(output::now_ms())).into_iter().find(|f| f.code == "member");
        assert_eq!(member(), None, "its certificate is told instead");
        std::fs::remove_file(dir.certificate()).unwrap();
        assert_eq!(member().unwrap().fix.as_deref(), Some("orbweave up -d"));
    }

    #[test]
    fn settings_that_are_empty_or_not_understood_are_errors() {
        let temp = tempfile::tempdir().unwrap();
        let dir = StateDir::locate(Some(temp.path().to_owned())).unwrap();
        assert_eq!(settings(&dir), None);
        for (text, said) in
            [("", "is empty"), ("ports: 9000\n", "did you mean `port`?"), ("port: 9000\n", "")]
        {
            std::fs::write(dir.settings(), text).unwrap();
            match settings(&dir) {
                Some(found) => assert!(!said.is_empty() && found.what.contains(said), "{found:?}"),
                None => assert!(said.is_empty(), "{text}"),
            }
        }
        assert!(up_without_flags().is_some());
    }
}
