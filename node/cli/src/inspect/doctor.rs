//! `doctor`: reports the problems found by the node and in its files, each with the command that fixes it.

use crate::args::line::{Command, CommandLine};
use crate::args::settings::Settings;
use crate::args::{ListArgs, UpArgs};
use crate::node::up;
use crate::output::{self, Format, TextColour, colourise, hints, is_failing_finding, sanitise_for_terminal};
use clap::Parser;
use http::StatusCode;
use orbweave_api::finding::{Finding, Level};
use orbweave_api::{Client, ClientError};
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_host::doctor::{files, sorted};
use orbweave_model::Wall;

/// Runs `orbweave doctor`, which prints all diagnostic findings, the most severe first. The exit code is 1 if
/// there is a problem.
pub async fn run(client: &Client, dir: &StateDir, with_files: bool, args: ListArgs) -> Result<(), Failure> {
    let found = findings(client, dir, with_files).await?;
    match args.output.format {
        Format::Json => output::print_json(&found)?,
        Format::Text => output::print(&format_findings(&found, output::colour_on_stdout()))?,
    }
    if found.iter().any(is_failing_finding) { Err(Failure::only_code(1)) } else { Ok(()) }
}

/// Collects the findings for a node, whether or not it is running. With `with_files`, also checks the state
/// directory of a running node.
pub async fn findings(client: &Client, dir: &StateDir, with_files: bool) -> Result<Vec<Finding>, Failure> {
    let mut found = match client.get::<Vec<Finding>>("/v1/doctor").await {
        Ok(found) => found,
        Err(ClientError::NotRunning(_)) => return Ok(diagnose_stopped_node(dir)),
        Err(ClientError::Refused(refused)) if refused.status == StatusCode::NOT_FOUND => {
            let what = "the node runs an earlier version, which has no self-diagnosis";
            vec![Finding::warning("version", what, "orbweave down && orbweave up -d")]
        }
        Err(error) => return Err(error.into()),
    };
    if with_files {
        found.extend(files::always(dir));
        found.extend(check_settings(dir));
    }
    Ok(sorted(found))
}

fn diagnose_stopped_node(dir: &StateDir) -> Vec<Finding> {
    let mut found = files::while_down(dir, Wall(output::now_ms()));
    if dir.is_member() {
        let settings = check_settings(dir);
        // Skip the port check if the settings are unreadable, because the ports are then unknown, or if a
        // running node holds them.
        let port_finding = if settings.is_some() || files::is_held(dir) { None } else { check_ports(dir) };
        found.extend(settings.into_iter().chain(port_finding));
    }
    let is_blocked = found.iter().any(|finding| finding.level == Level::Error && finding.code != "node");
    for node in found.iter_mut().filter(|finding| is_blocked && finding.code == "node") {
        node.fix = node.fix.take().map(|fix| format!("fix the other errors first; then: {fix}"));
    }
    sorted(found)
}

fn finding_from_failure(code: &str, failure: &Failure, default_fix: &str) -> Finding {
    Finding::error(code, failure.message(), failure.way_out().unwrap_or(default_fix))
}

/// Checks the saved node settings (node.yaml), which the node reads at its next start.
fn check_settings(dir: &StateDir) -> Option<Finding> {
    let path = dir.settings();
    let at = path.display();
    if Settings::are_restored_from_backup(dir) {
        let what = format!("{at} is empty; the node will start with the settings from its previous start");
        return Some(Finding::warning("settings", what, "orbweave down; orbweave up -d"));
    }
    if std::fs::metadata(&path).is_ok_and(|meta| meta.len() == 0) {
        let fix = format!("rm {at}, and pass the flags again: orbweave up -d --listen IP --port PORT …");
        let what = format!("{at} is empty: the node's saved flags are lost");
        return Some(Finding::error("settings", what, fix));
    }
    let failure = Settings::load(dir).err()?;
    Some(finding_from_failure(
        "settings",
        &failure,
        &format!("correct {at}, or delete that file and pass the flags again"),
    ))
}

/// Checks that the node could listen on its configured ports. The ports are opened only for the check.
fn check_ports(dir: &StateDir) -> Option<Finding> {
    Some(match up::can_start(dir, &default_up_args()?, true) {
        Ok(()) => Finding::ok("ports", "the node's ports are free"),
        Err(failure) => finding_from_failure(
            "ports",
            &failure,
            "`ss -tulpn` shows which process uses the port; or: orbweave up -d --port PORT",
        ),
    })
}

fn default_up_args() -> Option<UpArgs> {
    match CommandLine::try_parse_from(["orbweave", "up"]).ok()?.command {
        Command::Up(args) => Some(*args),
        _ => None,
    }
}

/// Formats one line per finding, with its severity, description and fix.
pub fn format_findings(found: &[Finding], colour: bool) -> String {
    let line = |finding: &Finding| {
        let level = match finding.level {
            Level::Ok => TextColour::Green,
            Level::Warning => TextColour::Yellow,
            Level::Error => TextColour::Red,
        };
        let level = colourise(colour, level, &format!("{:<8}", finding.level));
        let fix = finding.fix.as_deref().map(hints::with_dir_flag);
        let fix = fix.map(|fix| format!("  {} {fix}", colourise(colour, TextColour::Cyan, "fix:")));
        format!("{level} {}{}\n", sanitise_for_terminal(&finding.what), fix.unwrap_or_default())
    };
    found.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finding_is_one_line_that_ends_with_its_fix() {
        let found = [Finding::error("disk", "the disk is full", "make room"), Finding::ok("clock", "right")];
        assert_eq!(
            format_findings(&found, false),
            "error    the disk is full  fix: make room\nok       right\n"
        );
    }

    #[test]
    fn a_certificate_that_the_next_start_restores_needs_no_other_member() {
        let temp = tempfile::tempdir().unwrap();
        let dir = StateDir::locate(Some(temp.path().join("state"))).unwrap();
        let Command::Init(args) = CommandLine::parse_from(["orbweave", "init", "test"]).command else {
            panic!()
        };
        crate::node::init::run(&dir, args).unwrap();
        let member =
            || files::while_down(&dir, Wall(output::now_ms())).into_iter().find(|f| f.code == "member");
        assert_eq!(member(), None, "the certificate is reported instead");
        std::fs::remove_file(dir.certificate()).unwrap();
        assert_eq!(member().unwrap().fix.as_deref(), Some("orbweave up -d"));
    }

    #[test]
    fn empty_or_invalid_settings_are_errors() {
        let temp = tempfile::tempdir().unwrap();
        let dir = StateDir::locate(Some(temp.path().to_owned())).unwrap();
        assert_eq!(check_settings(&dir), None);
        for (text, expected) in
            [("", "is empty"), ("ports: 9000\n", "did you mean `port`?"), ("port: 9000\n", "")]
        {
            std::fs::write(dir.settings(), text).unwrap();
            match check_settings(&dir) {
                Some(found) => assert!(!expected.is_empty() && found.what.contains(expected), "{found:?}"),
                None => assert!(expected.is_empty(), "{text}"),
            }
        }
        assert!(default_up_args().is_some());
    }
}
