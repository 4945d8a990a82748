//! The parts of the deciding core: each is a folder of its sources, with a state of its own.

use crate::rust_text::{code_only, lines_with, without_tests};
use crate::{Finding, imports};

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
    let imports = imports::between_parts(&format!("{CORE}lib.rs"), sources);
    let mut findings = Vec::new();
    for part in parts {
        let mut lines = 0;
        let files = core.iter().filter(|(_, file, _)| file.split('/').next() == Some(part.name));
        for (path, _, code) in files.filter(|(_, file, _)| !is_test(file)) {
            let code = without_tests(code);
            let count = code.trim_end().lines().count();
            lines += count;
            if count > FILE_LINES_MAX {
                findings.push(Finding::new(*path, format!("{count} lines, more than {FILE_LINES_MAX}")));
            }
            findings.extend(part.state.iter().flat_map(|state| open_fields(path, &code, state)));
        }
        for import in imports.iter().filter(|import| import.from == part.name) {
            if !part.uses.contains(&&*import.to) {
                let what = format!("{} must not use {}", part.name, import.to);
                findings.push(Finding::at(&import.file, import.line, what));
            }
        }
        if lines == 0 {
            findings.push(Finding::new(part.name, "no such part"));
        }
        if lines > PART_LINES_MAX {
            findings.push(Finding::new(part.name, format!("{lines} lines, more than {PART_LINES_MAX}")));
        }
    }
    findings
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

fn is_test(file: &str) -> bool {
    file.ends_with("/tests.rs") || file.contains("/tests/")
}
