//! The parts of the deciding core: each is a folder of its sources, with a state of its own.

use crate::Finding;
use crate::rust_text::{code_only, lines_with, without_tests};
use std::collections::{BTreeMap, BTreeSet};

/// Where they lie.
pub const CORE: &str = "node/core/src/";
/// Lines of one part, without its tests.
pub const PART_LINES_MAX: usize = 3_000;
/// Lines of one file of a part.
pub const FILE_LINES_MAX: usize = 500;

/// One part.
#[derive(Debug, Clone, Copy)]
pub struct Part {
    /// Its folder.
    pub name: &'static str,
    /// What holds its state, which nobody else may look into.
    pub state: Option<&'static str>,
    /// The parts that it may use.
    pub uses: &'static [&'static str],
}

/// All parts.
pub const PARTS: &[Part] = &[
    Part { name: "common", state: None, uses: &[] },
    // Types alone.
    Part { name: "job", state: None, uses: &["common"] },
    Part { name: "messaging", state: None, uses: &[] },
    Part { name: "object", state: None, uses: &[] },
    Part { name: "protocol", state: None, uses: &["common", "job", "messaging", "object"] },
    Part { name: "durability", state: None, uses: &["common", "object", "protocol"] },
    // Shared by all others on purpose.
    Part { name: "context", state: None, uses: &["protocol"] },
    Part { name: "catalogue", state: Some("Catalogue"), uses: &["protocol", "context", "messaging"] },
    Part { name: "partition", state: Some("PartitionDetector"), uses: &[] },
    Part { name: "links", state: Some("Links"), uses: &["common", "protocol", "context"] },
    Part { name: "zones", state: Some("Zones"), uses: &["protocol", "context", "catalogue"] },
    Part {
        name: "records",
        state: Some("Records"),
        uses: &["protocol", "context", "zones", "secrets", "durability"],
    },
    Part {
        name: "secrets",
        state: None,
        uses: &["common", "job", "protocol", "context", "catalogue", "zones", "durability"],
    },
    Part { name: "migration", state: Some("Participant"), uses: &[] },
    Part { name: "reconcile", state: Some("ReconcileQueue"), uses: &["catalogue"] },
    Part {
        name: "placer",
        state: Some("Placer"),
        uses: &["common", "protocol", "context", "catalogue", "links", "zones"],
    },
    Part {
        name: "agent",
        state: Some("Agent"),
        uses: &["common", "protocol", "context", "catalogue", "zones"],
    },
    Part { name: "sync", state: Some("Sync"), uses: &["protocol", "context"] },
    Part { name: "leases", state: Some("Leases"), uses: &["common", "protocol", "context"] },
    Part {
        name: "registers",
        state: Some("Registers"),
        uses: &["common", "object", "protocol", "context", "durability", "replica"],
    },
    Part {
        name: "replica",
        state: Some("Replica"),
        uses: &["common", "object", "protocol", "context", "durability"],
    },
    Part {
        name: "voters",
        state: Some("Voters"),
        uses: &["common", "object", "protocol", "context", "durability", "leases", "replica"],
    },
    Part { name: "jobs", state: Some("Jobs"), uses: &["common", "job", "protocol", "context"] },
    Part { name: "messages", state: None, uses: &["common", "protocol", "context", "messaging"] },
    // It sees the rest of the node as jobs do.
    Part { name: "worker", state: Some("Worker"), uses: &["job", "protocol", "context", "jobs"] },
];

/// All that is wrong with some parts, given the sources of the repository.
pub fn findings(parts: &[Part], sources: &[(String, String)]) -> Vec<Finding> {
    let core: Vec<(&str, &str, String)> = sources
        .iter()
        .filter_map(|(path, text)| Some((&**path, path.strip_prefix(CORE)?, code_only(text))))
        .collect();
    let aliases = core
        .iter()
        .find(|(_, file, _)| *file == "lib.rs")
        .map_or(BTreeMap::new(), |(.., code)| aliases(code));
    let mut findings = Vec::new();
    let mut arrows: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for part in parts {
        let mut lines = 0;
        let files = core.iter().filter(|(_, file, _)| file.split('/').next() == Some(part.name));
        for (path, file, code) in files.filter(|(_, file, _)| !is_test(file)) {
            let code = without_tests(code);
            let count = code.trim_end().lines().count();
            lines += count;
            if count > FILE_LINES_MAX {
                findings.push(Finding::new(*path, format!("{count} lines, more than {FILE_LINES_MAX}")));
            }
            let up = "super::".repeat(file.matches('/').count() + usize::from(!file.ends_with("/mod.rs")));
            for (line, name) in used(&code, &up) {
                let name = aliases.get(&name).cloned().unwrap_or(name);
                if name != part.name {
                    if !part.uses.contains(&&*name) {
                        findings.push(Finding::at(path, line, format!("{} must not use {name}", part.name)));
                    }
                    arrows.entry(part.name).or_default().insert(name);
                }
            }
            findings.extend(part.state.iter().flat_map(|state| open_fields(path, &code, state)));
        }
        if lines == 0 {
            findings.push(Finding::new(part.name, "no such part"));
        }
        if lines > PART_LINES_MAX {
            findings.push(Finding::new(part.name, format!("{lines} lines, more than {PART_LINES_MAX}")));
        }
    }
    let reaches_itself = |part: &&Part| reached(&arrows, part.name).contains(part.name);
    findings
        .extend(parts.iter().filter(reaches_itself).map(|part| Finding::new(part.name, "is in a circle")));
    findings
}

/// The modules that the crate offers under another path than their own: each with its part.
fn aliases(lib: &str) -> BTreeMap<String, String> {
    let mut aliases = BTreeMap::new();
    for (at, _) in lib.match_indices("pub use ") {
        let item = lib[at + "pub use ".len()..].split(';').next().unwrap_or_default();
        let Some((part, names)) = item.split_once("::{") else { continue };
        let names = names.trim_end().trim_end_matches('}').split(',').map(str::trim);
        aliases.extend(names.filter(|name| !name.is_empty()).map(|name| (name.to_owned(), part.to_owned())));
    }
    aliases
}

/// The modules of the crate that some code names, each with its line: from the crate's root, or by the
/// way `up` to it.
fn used(code: &str, up: &str) -> Vec<(usize, String)> {
    let mut used = Vec::new();
    for begin in ["crate::", up] {
        for (at, _) in code.match_indices(begin) {
            let (before, rest) = (&code[..at], &code[at + begin.len()..]);
            if before.ends_with(|c: char| c.is_alphanumeric() || "_:".contains(c)) {
                continue;
            }
            let line = before.lines().count().max(1);
            used.extend(names(rest).into_iter().map(|name| (line, name)));
        }
    }
    used
}

/// The first names of a path, or of each path in braces.
fn names(path: &str) -> Vec<String> {
    let first =
        |path: &str| path.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect::<String>();
    let Some(group) = path.strip_prefix('{') else { return vec![first(path)] };
    let (mut depth, mut names) = (0, vec![String::new()]);
    for c in group.chars() {
        match c {
            '{' => depth += 1,
            '}' if depth == 0 => break,
            '}' => depth -= 1,
            ',' if depth == 0 => names.push(String::new()),
            c => names.iter_mut().last().into_iter().for_each(|name| name.push(c)),
        }
    }
    names.iter().map(|name| first(name.trim())).filter(|name| !name.is_empty()).collect()
}

/// Fields of a part's state that others could name.
fn open_fields(path: &str, code: &str, state: &str) -> Vec<Finding> {
    let lines = lines_with(code, &format!("struct {state}"));
    let fields = |line: &usize| {
        let body = code.lines().enumerate().skip(*line).take_while(|(_, text)| !text.starts_with('}'));
        let open = body.filter(|(_, text)| text.trim_start().starts_with("pub"));
        open.map(|(at, _)| at + 1).collect::<Vec<_>>()
    };
    let open = lines.iter().flat_map(fields);
    open.map(|line| Finding::at(path, line, format!("others can look into {state}"))).collect()
}

/// All that a part uses, directly or through others.
fn reached(arrows: &BTreeMap<&str, BTreeSet<String>>, from: &str) -> BTreeSet<String> {
    let (mut reached, mut next) = (BTreeSet::new(), vec![from.to_owned()]);
    while let Some(part) = next.pop() {
        for other in arrows.get(&*part).into_iter().flatten() {
            if reached.insert(other.clone()) {
                next.push(other.clone());
            }
        }
    }
    reached
}

fn is_test(file: &str) -> bool {
    file.ends_with("/tests.rs") || file.contains("/tests/")
}
