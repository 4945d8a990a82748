//! Checks the structure of the sans-IO core. Each part is a source directory with private state.

use crate::rust_text::{lines_with, product_code};
use crate::{Finding, imports};

/// The core's source directory.
pub const CORE: &str = "node/core/src/";
/// Maximum number of lines of code in a part, excluding tests, comments and blank lines.
pub const PART_LINES_MAX: usize = 2_800;
/// Maximum number of lines in one file of a part.
pub const FILE_LINES_MAX: usize = 500;

/// A top-level module of the core, with its allowed dependencies.
#[derive(Debug, Clone, Copy)]
pub struct Part {
    /// Name of the part's directory.
    pub name: &'static str,
    /// Name of the struct that holds the part's state. Its fields must be private.
    pub state: Option<&'static str>,
    /// The parts that this part may use.
    pub uses: &'static [&'static str],
}

/// All parts of the core.
pub const PARTS: &[Part] = &[
    Part { name: "common", state: None, uses: &[] },
    // These parts contain only types.
    Part { name: "job", state: None, uses: &["common"] },
    Part { name: "messaging", state: None, uses: &[] },
    Part { name: "object", state: None, uses: &[] },
    Part { name: "schedule", state: None, uses: &["common", "job"] },
    Part {
        name: "protocol",
        state: None,
        uses: &["common", "job", "link_plan", "messaging", "object", "schedule", "update_plan"],
    },
    Part { name: "summary", state: None, uses: &["common"] },
    Part { name: "outcomes", state: None, uses: &["protocol"] },
    Part { name: "handover", state: None, uses: &[] },
    Part { name: "link_plan", state: None, uses: &[] },
    Part { name: "update_plan", state: None, uses: &[] },
    Part { name: "fleet_records", state: None, uses: &["protocol", "schedule", "update_plan"] },
    Part { name: "waves", state: None, uses: &["fleet_records", "update_plan"] },
    Part { name: "uplinks", state: Some("Leaf"), uses: &["common", "protocol", "context"] },
    Part { name: "durability", state: None, uses: &["common", "object", "protocol"] },
    Part { name: "scope", state: None, uses: &["job", "protocol", "schedule", "fleet_records"] },
    // Deliberately shared by all other parts.
    Part { name: "interface", state: None, uses: &["durability", "messaging", "protocol", "fleet_records"] },
    Part { name: "context", state: None, uses: &["common", "job", "protocol"] },
    Part {
        name: "catalogue",
        state: Some("Catalogue"),
        uses: &["scope", "protocol", "context", "messaging", "fleet_records"],
    },
    Part { name: "partition", state: Some("PartitionDetector"), uses: &[] },
    Part {
        name: "links",
        state: Some("Links"),
        uses: &["link_plan", "summary", "common", "protocol", "context"],
    },
    Part { name: "zones", state: Some("Zones"), uses: &["summary", "protocol", "context", "catalogue"] },
    Part {
        name: "records",
        state: Some("Records"),
        uses: &["summary", "scope", "protocol", "context", "zones", "secrets", "durability", "fleet_records"],
    },
    Part {
        name: "secrets",
        state: None,
        uses: &[
            "scope",
            "common",
            "job",
            "protocol",
            "schedule",
            "context",
            "catalogue",
            "zones",
            "durability",
            "copies",
            "fleet_records",
        ],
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
        uses: &["outcomes", "handover", "common", "protocol", "context", "catalogue", "zones"],
    },
    Part { name: "scaling", state: Some("Scaler"), uses: &["protocol"] },
    Part { name: "sync", state: Some("Sync"), uses: &["protocol", "context"] },
    Part { name: "leases", state: Some("Leases"), uses: &["common", "protocol", "context"] },
    Part {
        name: "registers",
        state: Some("Registers"),
        uses: &["common", "object", "protocol", "context", "durability", "replica", "copying"],
    },
    Part {
        name: "copying",
        state: Some("StoreCopies"),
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
    Part {
        name: "mirrors",
        state: Some("Mirrors"),
        uses: &["common", "object", "protocol", "context", "durability", "replica"],
    },
    Part { name: "contacts", state: Some("Contacts"), uses: &["job", "protocol", "links"] },
    Part {
        name: "job_view",
        state: None,
        uses: &["scope", "job", "protocol", "schedule", "context", "contacts", "links"],
    },
    Part {
        name: "submitter",
        state: Some("Submitter"),
        uses: &["common", "job", "protocol", "context", "job_view"],
    },
    Part {
        name: "schedules",
        state: Some("Schedules"),
        uses: &["scope", "common", "job", "protocol", "schedule", "context", "job_view"],
    },
    Part {
        name: "copies",
        state: Some("Spares"),
        uses: &["common", "job", "protocol", "context", "durability"],
    },
    Part { name: "upstream", state: Some("SourceJobOutputs"), uses: &["job", "context"] },
    Part {
        name: "jobs",
        state: Some("Jobs"),
        uses: &[
            "common",
            "job",
            "protocol",
            "context",
            "contacts",
            "links",
            "job_view",
            "submitter",
            "upstream",
        ],
    },
    Part {
        name: "relay",
        state: Some("Relay"),
        uses: &["job", "protocol", "context", "contacts", "job_view"],
    },
    Part { name: "queues", state: Some("Queues"), uses: &["protocol", "context", "messaging"] },
    Part { name: "recipients", state: None, uses: &["messaging", "queues"] },
    Part { name: "streams", state: None, uses: &["messaging"] },
    Part {
        name: "messages",
        state: Some("Messages"),
        uses: &["common", "protocol", "context", "messaging", "queues", "recipients", "streams"],
    },
    Part { name: "worker", state: Some("Worker"), uses: &["job", "protocol", "context", "job_view"] },
];

/// Checks the size, dependencies and encapsulation of `parts`, given the repository's sources.
pub fn findings(parts: &[Part], sources: &[(String, String)]) -> Vec<Finding> {
    let core: Vec<(&str, &str, String)> = sources
        .iter()
        .filter_map(|(path, text)| Some((&**path, path.strip_prefix(CORE)?, product_code(text))))
        .collect();
    let imports = imports::between_parts(&format!("{CORE}lib.rs"), sources);
    let mut findings = Vec::new();
    for part in parts {
        let mut lines = 0;
        let files = core.iter().filter(|(_, file, _)| file.split('/').next() == Some(part.name));
        for (path, _, code) in files.filter(|(_, file, _)| !is_test(file)) {
            let count = code.trim_end().lines().count();
            lines += code.lines().filter(|line| !line.trim().is_empty()).count();
            if count > FILE_LINES_MAX {
                findings.push(Finding::new(*path, format!("{count} lines, more than {FILE_LINES_MAX}")));
            }
            findings.extend(part.state.iter().flat_map(|state| public_fields(path, code, state)));
        }
        for import in imports.iter().filter(|import| import.from == part.name) {
            // Every part may emit outputs and events.
            if import.to != "interface" && !part.uses.contains(&&*import.to) {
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

/// Finds non-private fields in a part's state struct.
fn public_fields(path: &str, code: &str, state: &str) -> Vec<Finding> {
    let lines = lines_with(code, &format!("struct {state}"));
    let fields = |line: &usize| {
        let body = code.lines().enumerate().skip(*line).take_while(|(_, text)| !text.starts_with('}'));
        let public = body.filter(|(_, text)| text.trim_start().starts_with("pub"));
        public.map(|(at, _)| at + 1).collect::<Vec<_>>()
    };
    let public = lines.iter().flat_map(fields);
    public.map(|line| Finding::at(path, line, format!("the fields of {state} must be private"))).collect()
}

fn is_test(file: &str) -> bool {
    file.ends_with("/tests.rs") || file.contains("/tests/")
}
