//! `support-bundle`: creates a diagnostic report on a node. The report is one plain text file, so that its
//! owner can review it before sending it.

use super::doctor;
use super::redact::Redactor;
use crate::args::SupportBundleArgs;
use crate::output;
use orbweave_api::Client;
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_platform::{MetadataExt, OpenOptionsExt};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

/// Maximum number of bytes from the end of the node's log that the diagnostic report includes.
const LOG_TAIL_BYTES_MAX: u64 = 512 * 1024;
/// Maximum number of recent events that the diagnostic report includes.
const REPORT_EVENTS_MAX: usize = 2_000;

/// The admin API endpoints whose responses the diagnostic report includes. The responses contain no
/// environment variables of workloads, unless a failing guest printed them.
const REPORT_ENDPOINTS: [&str; 8] =
    ["status", "nodes", "paths", "zones", "workloads", "quotas", "instances", "jobs"];
/// Number of entries at the start of `REPORT_ENDPOINTS` whose responses contain no text written by guests.
const GUEST_TEXT_ENDPOINTS_START: usize = 5;

const REPORT_HEADER: &str = "This is a diagnostic report on an orbweave node. Keys, tokens, tickets and the environments \
     of\nworkloads are omitted, and anything that looks like a secret is redacted. The report contains \
     names,\naddresses and node IDs: review it before you send it.\n";

/// Writes the report to a new file that only its owner can read.
pub async fn run(client: &Client, dir: &StateDir, args: SupportBundleArgs) -> Result<(), Failure> {
    let path = args.file.unwrap_or_else(|| {
        let now = output::moment(output::now_ms()).replace(' ', "-").replace(':', "");
        PathBuf::from(format!("orbweave-support-{now}.txt"))
    });
    let failed = |e: io::Error| {
        let failure = Failure::new(format!("cannot write {}: {e}", path.display()));
        match e.kind() {
            io::ErrorKind::AlreadyExists => failure.fix("specify a file that does not exist yet"),
            _ => failure.fix("specify a file in a writable directory: orbweave support-bundle FILE"),
        }
    };
    // Create the file first, because collecting the report may take seconds.
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path).map_err(failed)?;
    let text = build_diagnostic_report(client, dir).await;
    file.write_all(text.as_bytes()).map_err(failed)?;
    let size = output::bytes(text.len() as u64);
    output::print(&format!(
        "Wrote {} ({size}): it is plain text; review it before you send it\n",
        path.display()
    ))
}

async fn build_diagnostic_report(client: &Client, dir: &StateDir) -> String {
    let mut text = REPORT_HEADER.to_owned();
    let section = |text: &mut String, name: &str, content: &str| {
        let _ = write!(text, "\n===== {name}\n{}\n", content.trim_end());
    };
    section(&mut text, "machine", &format_machine_info());
    section(
        &mut text,
        "doctor",
        &match doctor::findings(client, dir, true).await {
            Ok(found) => doctor::format_findings(&found, false),
            Err(failure) => failure.to_string(),
        },
    );
    let mut public = String::new();
    for (i, endpoint) in REPORT_ENDPOINTS.into_iter().enumerate() {
        if i == GUEST_TEXT_ENDPOINTS_START {
            public.clone_from(&text);
        }
        section(&mut text, endpoint, &fetch_report_section(client, endpoint).await);
    }
    section(
        &mut text,
        "events",
        &match client.get_bytes("/v1/events?follow=false").await {
            Ok(lines) => last_lines(&String::from_utf8_lossy(&lines), REPORT_EVENTS_MAX),
            Err(error) => error.to_string(),
        },
    );
    section(
        &mut text,
        "node.yaml",
        &strip_yaml_comments(&fs::read_to_string(dir.settings()).unwrap_or_default()),
    );
    section(&mut text, "files", &list_directory(dir.path()));
    section(&mut text, "ended", &fs::read_to_string(dir.path().join("ended")).unwrap_or_default());
    section(&mut text, "node.log", &read_log_tail(&dir.log()).unwrap_or_else(|e| e.to_string()));
    Redactor::load(client, dir, &public).await.redact(&text)
}

async fn fetch_report_section(client: &Client, endpoint: &str) -> String {
    match client.get::<Value>(&format!("/v1/{endpoint}")).await {
        Ok(value) => serde_json::to_string_pretty(&value).unwrap_or_default(),
        Err(error) => error.to_string(),
    }
}

fn format_machine_info() -> String {
    format!(
        "orbweave {} ({})\n{} UTC by this machine's clock\n{}",
        orbweave_api::version::current(),
        std::env::consts::ARCH,
        output::moment(output::now_ms()),
        orbweave_platform::describe_system(),
    )
}

/// Removes the comments from YAML, because they may contain secrets.
fn strip_yaml_comments(yaml: &str) -> String {
    let content = yaml.lines().map(|line| line.split_once(" #").map_or(line, |(content, _)| content));
    content.filter(|line| !line.trim_start().starts_with('#')).map(|line| format!("{line}\n")).collect()
}

fn last_lines(text: &str, max: usize) -> String {
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(max)..].join("\n")
}

fn read_log_tail(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;
    let end = file.seek(SeekFrom::End(0))?;
    file.seek(SeekFrom::Start(end.saturating_sub(LOG_TAIL_BYTES_MAX)))?;
    let mut bytes = Vec::new();
    file.take(LOG_TAIL_BYTES_MAX).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes).into_owned();
    // Drop the first line of an excerpt: it may start inside a secret, which redaction would then miss.
    let whole =
        if end > LOG_TAIL_BYTES_MAX { text.split_once('\n').map_or("", |(_, rest)| rest) } else { &text };
    Ok(whole.to_owned())
}

/// Lists the name, mode, size and modification time of each entry. A directory's size is the total of its
/// contents.
fn list_directory(dir: &Path) -> String {
    let mut lines = BTreeMap::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let Ok(meta) = entry.metadata() else { continue };
        let since =
            meta.modified().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
        let size = if meta.is_dir() { directory_size(&entry.path()) } else { meta.len() };
        let written = output::moment(u64::try_from(since.as_millis()).unwrap_or(0));
        let name = entry.file_name().to_string_lossy().into_owned();
        let line = format!("{:03o} {size:>12} {written} {name}\n", meta.mode() & 0o777);
        lines.insert(name, line);
    }
    lines.into_values().collect()
}

fn directory_size(dir: &Path) -> u64 {
    let mut pending_dirs = vec![dir.to_owned()];
    let mut bytes = 0_u64;
    while let Some(dir) = pending_dirs.pop() {
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            // Symbolic links are not followed.
            match entry.metadata() {
                Ok(meta) if meta.is_dir() => pending_dirs.push(entry.path()),
                Ok(meta) => bytes = bytes.saturating_add(meta.len()),
                Err(_) => {}
            }
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_dir::KeyFile;

    #[tokio::test]
    async fn report_on_a_stopped_node_lists_its_files_but_no_secrets() {
        let temp = tempfile::tempdir().unwrap();
        let dir = StateDir::locate(Some(temp.path().join("state"))).unwrap();
        dir.create().unwrap();
        let mut secrets: Vec<String> = Vec::new();
        for key in [KeyFile::Node, KeyFile::Root, KeyFile::Admission, KeyFile::Publisher, KeyFile::Operator] {
            dir.create_key(key).unwrap();
            secrets.push(fs::read_to_string(dir.key(key)).unwrap().trim().to_owned());
        }
        fs::write(dir.token(), "0123456789abcdef\n").unwrap();
        secrets.push("0123456789abcdef".to_owned());
        let mut log = String::from("a line that helps\n");
        secrets.iter().for_each(|secret| log.push_str(&format!("it read {secret} there\n")));
        log.push_str("joined with password=in-a-log\n-----BEGIN PRIVATE KEY-----\nin-a-key\n-----END PRIVATE KEY-----\n");
        fs::write(dir.log(), log).unwrap();
        fs::write(dir.settings(), "# in-a-comment\nport: 9000 # in-a-note\n").unwrap();
        secrets.extend(["in-a-log", "in-a-key", "in-a-comment", "in-a-note"].map(str::to_owned));

        let file = temp.path().join("bundle.txt");
        let args = || SupportBundleArgs { file: Some(file.clone()) };
        run(&Client::new(&dir), &dir, args()).await.unwrap();
        let report = fs::read_to_string(&file).unwrap();
        for secret in secrets {
            assert!(!report.contains(&secret), "{secret} is in\n{report}");
        }
        for word in ["a line that helps", "port: 9000", "node.key", "===== doctor", "no node runs in"] {
            assert!(report.contains(word), "{word} is not in\n{report}");
        }
        let refused = run(&Client::new(&dir), &dir, args()).await.unwrap_err();
        assert!(refused.to_string().contains("does not exist yet"), "nothing is overwritten: {refused}");
    }
}
