//! Advice as it can be typed: with the `--dir` that the command had, since another node may be the
//! usual one here.

use std::path::Path;
use std::sync::OnceLock;

static DIR: OnceLock<String> = OnceLock::new();

/// What runs, stops or asks the node of this directory.
const OF_A_NODE: [&str; 22] = [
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
    "quota",
    "job",
    "rollout",
    "call",
    "store",
    "voters",
];

/// The command was given this directory by flag.
pub fn is_for(dir: &Path) {
    let word = dir.display().to_string();
    let is_plain = word.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c));
    let _ = DIR.set(if is_plain { word } else { format!("'{}'", word.replace('\'', "'\\''")) });
}

/// The text with commands that reach the same node.
pub fn typed(text: &str) -> String {
    DIR.get().map_or_else(|| text.to_owned(), |dir| with_dir(text, dir))
}

fn with_dir(text: &str, dir: &str) -> String {
    const PROGRAM: &str = "orbweave ";
    // What is to be done on another machine has another directory.
    if text.starts_with("on ") {
        return text.to_owned();
    }
    let mut parts = text.split(PROGRAM);
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let command = part.split(|c: char| !c.is_alphanumeric() && c != '-').next().unwrap_or_default();
        let is_there = part.split_once('`').is_some_and(|(_, rest)| rest.starts_with(" there"));
        out.push_str(PROGRAM);
        if OF_A_NODE.contains(&command) && !is_there {
            out.push_str(&format!("--dir {dir} "));
        }
        out.push_str(part);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_for_this_node_name_its_directory_and_others_do_not() {
        let typed = |text| with_dir(text, "/b");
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
