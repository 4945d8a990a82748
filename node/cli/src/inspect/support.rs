//! `support-bundle`: one text file that says how a node is, for somebody who helps. It is plain
//! text, so that its owner can read it before it is sent.

use super::doctor;
use super::redact::Secrets;
use crate::args::SupportBundleArgs;
use crate::output;
use orbweave_api::Client;
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

/// The last part of the log.
const LOG_BYTES_MAX: u64 = 512 * 1024;
/// The last events.
const EVENTS_MAX: usize = 2_000;

/// What the node is asked for. None of it holds what a workload has in its environment, unless a guest
/// said it when it failed.
const ASKED: [&str; 8] = ["status", "nodes", "paths", "zones", "workloads", "quotas", "instances", "jobs"];
/// The first of them, which no guest has a word in.
const WITHOUT_GUESTS: usize = 5;

const HEAD: &str = "\
This file says how an orbweave node is. Keys, tokens, tickets and the environments of workloads are
left out, and what looks like a secret is hidden. Names, addresses and node ids are in it: read it
before you send it.
";

/// Writes the file, for its owner alone.
pub async fn run(client: &Client, dir: &StateDir, args: SupportBundleArgs) -> Result<(), Failure> {
    let path = args.file.unwrap_or_else(|| {
        let now = output::moment(output::now_ms()).replace(' ', "-").replace(':', "");
        PathBuf::from(format!("orbweave-support-{now}.txt"))
    });
    let failed = |e: io::Error| {
        let failure = Failure::new(format!("cannot write {}: {e}", path.display()));
        match e.kind() {
            io::ErrorKind::AlreadyExists => failure.fix("give the name of a file that is not there yet"),
            _ => failure.fix("give a file in a folder that you may write to: orbweave support-bundle FILE"),
        }
    };
    // Before all is gathered, which may take seconds.
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path).map_err(failed)?;
    let text = text(client, dir).await;
    file.write_all(text.as_bytes()).map_err(failed)?;
    let size = output::bytes(text.len() as u64);
    output::say(&format!("Wrote {} ({size}): plain text, to be read before it is sent\n", path.display()))
}

async fn text(client: &Client, dir: &StateDir) -> String {
    let mut text = HEAD.to_owned();
    let section = |text: &mut String, name: &str, content: &str| {
        let _ = write!(text, "\n===== {name}\n{}\n", content.trim_end());
    };
    section(&mut text, "machine", &machine());
    section(
        &mut text,
        "doctor",
        &match doctor::findings(client, dir, true).await {
            Ok(found) => doctor::text(&found, false),
            Err(failure) => failure.to_string(),
        },
    );
    let mut public = String::new();
    for (i, what) in ASKED.into_iter().enumerate() {
        if i == WITHOUT_GUESTS {
            public.clone_from(&text);
        }
        section(&mut text, what, &asked(client, what).await);
    }
    section(
        &mut text,
        "events",
        &match client.get_bytes("/v1/events?follow=false").await {
            Ok(lines) => last_lines(&String::from_utf8_lossy(&lines), EVENTS_MAX),
            Err(error) => error.to_string(),
        },
    );
    section(
        &mut text,
        "node.yaml",
        &without_comments(&fs::read_to_string(dir.settings()).unwrap_or_default()),
    );
    section(&mut text, "files", &files(dir.path()));
    section(&mut text, "ended", &fs::read_to_string(dir.path().join("ended")).unwrap_or_default());
    section(&mut text, "node.log", &tail(&dir.log()).unwrap_or_else(|e| e.to_string()));
    Secrets::known(client, dir, &public).await.hide(&text)
}

async fn asked(client: &Client, what: &str) -> String {
    match client.get::<Value>(&format!("/v1/{what}")).await {
        Ok(value) => serde_json::to_string_pretty(&value).unwrap_or_default(),
        Err(error) => error.to_string(),
    }
}

fn machine() -> String {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let lines = |text: String, names: &[&str]| -> String {
        text.lines()
            .filter(|line| names.iter().any(|name| line.starts_with(name)))
            .map(|l| format!("{l}\n"))
            .collect()
    };
    format!(
        "orbweave {} ({})\n{} UTC by this machine's clock\n{}{}{}",
        env!("CARGO_PKG_VERSION"),
        std::env::consts::ARCH,
        output::moment(output::now_ms()),
        read("/proc/version"),
        lines(read("/etc/os-release"), &["PRETTY_NAME="]),
        lines(read("/proc/meminfo"), &["MemTotal", "MemAvailable", "SwapFree"]),
    )
}

/// A comment may hold anything.
fn without_comments(yaml: &str) -> String {
    let said = yaml.lines().map(|line| line.split_once(" #").map_or(line, |(said, _)| said));
    said.filter(|line| !line.trim_start().starts_with('#')).map(|line| format!("{line}\n")).collect()
}

fn last_lines(text: &str, max: usize) -> String {
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(max)..].join("\n")
}

fn tail(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;
    let end = file.seek(SeekFrom::End(0))?;
    file.seek(SeekFrom::Start(end.saturating_sub(LOG_BYTES_MAX)))?;
    let mut bytes = Vec::new();
    file.take(LOG_BYTES_MAX).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes).into_owned();
    // The first line of a part may be cut, and with it a secret that would not be found.
    let whole = if end > LOG_BYTES_MAX { text.split_once('\n').map_or("", |(_, rest)| rest) } else { &text };
    Ok(whole.to_owned())
}

/// Names, modes, sizes and times; of a folder the size of all that is in it.
fn files(folder: &Path) -> String {
    let mut lines = BTreeMap::new();
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let Ok(meta) = entry.metadata() else { continue };
        let since =
            meta.modified().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
        let size = if meta.is_dir() { size_of(&entry.path()) } else { meta.len() };
        let written = output::moment(u64::try_from(since.as_millis()).unwrap_or(0));
        let name = entry.file_name().to_string_lossy().into_owned();
        let line = format!("{:03o} {size:>12} {written} {name}\n", meta.mode() & 0o777);
        lines.insert(name, line);
    }
    lines.into_values().collect()
}

fn size_of(folder: &Path) -> u64 {
    let mut folders = vec![folder.to_owned()];
    let mut bytes = 0_u64;
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            // Links are not followed.
            match entry.metadata() {
                Ok(meta) if meta.is_dir() => folders.push(entry.path()),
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
    async fn of_a_node_that_is_down_its_files_are_told_and_none_of_its_secrets() {
        let temp = tempfile::tempdir().unwrap();
        let dir = StateDir::locate(Some(temp.path().join("state"))).unwrap();
        dir.create().unwrap();
        let mut planted: Vec<String> = Vec::new();
        for key in [KeyFile::Node, KeyFile::Root, KeyFile::Admission, KeyFile::Publisher, KeyFile::Operator] {
            dir.create_key(key).unwrap();
            planted.push(fs::read_to_string(dir.key(key)).unwrap().trim().to_owned());
        }
        fs::write(dir.token(), "0123456789abcdef\n").unwrap();
        planted.push("0123456789abcdef".to_owned());
        let mut log = String::from("a line that helps\n");
        planted.iter().for_each(|secret| log.push_str(&format!("it read {secret} there\n")));
        log.push_str("joined with password=in-a-log\n-----BEGIN PRIVATE KEY-----\nin-a-key\n-----END PRIVATE KEY-----\n");
        fs::write(dir.log(), log).unwrap();
        fs::write(dir.settings(), "# in-a-comment\nport: 9000 # in-a-note\n").unwrap();
        planted.extend(["in-a-log", "in-a-key", "in-a-comment", "in-a-note"].map(str::to_owned));

        let file = temp.path().join("bundle.txt");
        let args = || SupportBundleArgs { file: Some(file.clone()) };
        run(&Client::new(&dir), &dir, args()).await.unwrap();
        let said = fs::read_to_string(&file).unwrap();
        for secret in planted {
            assert!(!said.contains(&secret), "{secret} is in\n{said}");
        }
        for word in ["a line that helps", "port: 9000", "node.key", "===== doctor", "no node runs in"] {
            assert!(said.contains(word), "{word} is not in\n{said}");
        }
        let refused = run(&Client::new(&dir), &dir, args()).await.unwrap_err();
        assert!(refused.to_string().contains("not there yet"), "nothing is overwritten: {refused}");
    }
}
