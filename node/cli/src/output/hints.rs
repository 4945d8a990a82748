//! Adds the user's `--dir` flag to suggested commands, so that they reach the same node and not the default
//! one.

use std::path::Path;
use std::sync::OnceLock;

static DIR_FLAG_VALUE: OnceLock<String> = OnceLock::new();
static CONTEXT_FLAG_VALUE: OnceLock<String> = OnceLock::new();

/// Subcommands that start, stop or query a node. When a hint suggests one of these commands, the user's
/// `--dir` flag is added to it.
const COMMANDS_NEEDING_DIR_FLAG: [&str; 31] = [
    "access",
    "namespace",
    "policy",
    "secret",
    "init",
    "up",
    "down",
    "join",
    "status",
    "doctor",
    "get",
    "ps",
    "nodes",
    "events",
    "logs",
    "describe",
    "why",
    "support-bundle",
    "ui",
    "zones",
    "sites",
    "quota",
    "job",
    "rollout",
    "call",
    "store",
    "voters",
    "drain",
    "uncordon",
    "contacts",
    "route",
];

/// Records the directory that was passed with `--dir`.
pub fn set_dir_flag_value(dir: &Path) {
    let word = dir.display().to_string();
    let is_plain = word.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c));
    let _ = DIR_FLAG_VALUE.set(if is_plain { word } else { format!("'{}'", word.replace('\'', "'\\''")) });
}

/// Returns `text` with the recorded `--dir` flag, if any, added to the `orbweave` commands in it.
pub fn with_dir_flag(text: &str) -> String {
    match (DIR_FLAG_VALUE.get(), CONTEXT_FLAG_VALUE.get()) {
        (Some(dir), _) => insert_dir_flag(text, dir),
        (None, Some(context)) => insert_flag(text, &format!("--context {context} ")),
        (None, None) => text.to_owned(),
    }
}

/// Sets the value of `--context`, which takes the place of `--dir`.
pub fn set_context_flag_value(context: &str) {
    let _ = CONTEXT_FLAG_VALUE.set(context.to_owned());
}

fn insert_dir_flag(text: &str, dir: &str) -> String {
    insert_flag(text, &format!("--dir {dir} "))
}

fn insert_flag(text: &str, flag: &str) -> String {
    const PROGRAM_PREFIX: &str = "orbweave ";
    // A command to be run on another machine uses a different directory.
    if text.starts_with("on ") {
        return text.to_owned();
    }
    let mut parts = text.split(PROGRAM_PREFIX);
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let command = part.split(|c: char| !c.is_alphanumeric() && c != '-').next().unwrap_or_default();
        let is_remote = part.split_once('`').is_some_and(|(_, rest)| rest.starts_with(" there"));
        out.push_str(PROGRAM_PREFIX);
        if COMMANDS_NEEDING_DIR_FLAG.contains(&command) && !is_remote {
            out.push_str(flag);
        }
        out.push_str(part);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dir_flag_is_added_only_to_commands_for_this_node() {
        let typed = |text| insert_dir_flag(text, "/b");
        assert_eq!(
            typed("orbweave down && orbweave up -d"),
            "orbweave --dir /b down && orbweave --dir /b up -d"
        );
        assert_eq!(
            typed(
                "make a ticket with `orbweave ticket create` on a member, then here: orbweave join TICKET -d"
            ),
            "make a ticket with `orbweave ticket create` on a member, then here: orbweave --dir /b join TICKET -d"
        );
        for elsewhere in ["on the copy: orbweave down", "start it (`orbweave up -d` there)", "make room"] {
            assert_eq!(typed(elsewhere), elsewhere);
        }
    }
}
