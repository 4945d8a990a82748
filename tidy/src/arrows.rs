//! Checks dependencies between crates against the diagram in `docs/internals/ARCHITECTURE.md`.

use crate::Finding;
use crate::metadata::Metadata;

/// The workspace crates that each crate may depend on.
pub const ALLOWED: &[(&str, &[&str])] = &[
    ("orbweave-model", &[]),
    ("orbweave-trust", &["orbweave-model"]),
    ("orbweave-contact", &["orbweave-model"]),
    ("orbweave-state", &["orbweave-model", "orbweave-trust", "orbweave-contact"]),
    ("orbweave-links", &["orbweave-model", "orbweave-contact"]),
    ("orbweave-paths", &["orbweave-model", "orbweave-trust"]),
    ("orbweave-scheduler", &["orbweave-model", "orbweave-contact"]),
    (
        "orbweave-core",
        &["orbweave-model", "orbweave-trust", "orbweave-contact", "orbweave-state", "orbweave-scheduler"],
    ),
    (
        "orbweave-simnet",
        &[
            "orbweave-pages",
            "orbweave-model",
            "orbweave-trust",
            "orbweave-contact",
            "orbweave-state",
            "orbweave-links",
            "orbweave-paths",
            "orbweave-scheduler",
            "orbweave-core",
        ],
    ),
    ("orbweave-net", &["orbweave-model", "orbweave-trust", "orbweave-links", "orbweave-paths"]),
    ("orbweave-wasm", &["orbweave-sql", "orbweave-platform", "orbweave-model", "orbweave-trust"]),
    (
        "orbweave-providers",
        &[
            "orbweave-postgres",
            "orbweave-sql",
            "orbweave-platform",
            "orbweave-model",
            "orbweave-core",
            "orbweave-wasm",
        ],
    ),
    ("orbweave-telemetry", &["orbweave-sql", "orbweave-platform", "orbweave-model", "orbweave-wasm"]),
    ("orbweave-pages", &["orbweave-model"]),
    ("orbweave-sql", &[]),
    ("orbweave-sqlite", &["orbweave-pages", "orbweave-sql"]),
    ("orbweave-postgres", &["orbweave-sql"]),
    ("orbweave-mqtt", &["orbweave-model"]),
    ("orbweave-failure", &[]),
    ("orbweave-platform", &[]),
    (
        "orbweave-input",
        &[
            "orbweave-sql",
            "orbweave-platform",
            "orbweave-failure",
            "orbweave-model",
            "orbweave-contact",
            "orbweave-links",
            "orbweave-scheduler",
            "orbweave-core",
            "orbweave-wasm",
        ],
    ),
    (
        "orbweave-ingress",
        &[
            "orbweave-platform",
            "orbweave-model",
            "orbweave-scheduler",
            "orbweave-net",
            "orbweave-wasm",
            "orbweave-telemetry",
        ],
    ),
    (
        "orbweave-data",
        &[
            "orbweave-sql",
            "orbweave-sqlite",
            "orbweave-platform",
            "orbweave-model",
            "orbweave-core",
            "orbweave-net",
            "orbweave-wasm",
            "orbweave-providers",
            "orbweave-ingress",
        ],
    ),
    (
        "orbweave-dir",
        &["orbweave-platform", "orbweave-failure", "orbweave-model", "orbweave-trust", "orbweave-input"],
    ),
    (
        "orbweave-api",
        &[
            "orbweave-platform",
            "orbweave-failure",
            "orbweave-model",
            "orbweave-scheduler",
            "orbweave-core",
            "orbweave-input",
            "orbweave-ingress",
            "orbweave-dir",
        ],
    ),
    (
        "orbweave-host",
        &[
            "orbweave-sql",
            "orbweave-sqlite",
            "orbweave-telemetry",
            "orbweave-platform",
            "orbweave-failure",
            "orbweave-model",
            "orbweave-trust",
            "orbweave-state",
            "orbweave-links",
            "orbweave-scheduler",
            "orbweave-core",
            "orbweave-net",
            "orbweave-wasm",
            "orbweave-providers",
            "orbweave-mqtt",
            "orbweave-input",
            "orbweave-ingress",
            "orbweave-data",
            "orbweave-dir",
            "orbweave-api",
        ],
    ),
    (
        "orbweave-demo",
        &[
            "orbweave-platform",
            "orbweave-dir",
            "orbweave-api",
            "orbweave-model",
            "orbweave-trust",
            "orbweave-contact",
            "orbweave-state",
            "orbweave-core",
            "orbweave-input",
            "orbweave-ingress",
            "orbweave-host",
        ],
    ),
    (
        "orbweave-cli",
        &[
            "orbweave-sqlite",
            "orbweave-telemetry",
            "orbweave-platform",
            "orbweave-dir",
            "orbweave-api",
            "orbweave-failure",
            "orbweave-demo",
            "orbweave-model",
            "orbweave-trust",
            "orbweave-state",
            "orbweave-links",
            "orbweave-scheduler",
            "orbweave-core",
            "orbweave-net",
            "orbweave-wasm",
            "orbweave-input",
            "orbweave-ingress",
            "orbweave-data",
            "orbweave-host",
        ],
    ),
    (
        "orbweave",
        &[
            "orbweave-model",
            "orbweave-net",
            "orbweave-wasm",
            "orbweave-input",
            "orbweave-ingress",
            "orbweave-host",
            "orbweave-cli",
            "sea-watch-detect",
        ],
    ),
    ("sea-watch-detect", &[]),
];

/// The sans-IO crates. They must not depend on an IO crate, even transitively.
pub const SANS_IO: &[&str] = &[
    "orbweave-model",
    "orbweave-trust",
    "orbweave-contact",
    "orbweave-state",
    "orbweave-links",
    "orbweave-paths",
    "orbweave-scheduler",
    "orbweave-core",
    "orbweave-pages",
    "orbweave-simnet",
];

/// Name prefixes of the IO and runtime crates.
pub const IO_CRATE_PREFIXES: &[&str] =
    &["libp2p", "quinn", "iroh", "noq", "wasmtime", "tokio", "mio", "redb"];

/// Finds dependencies between workspace crates that are not listed in [`ALLOWED`].
pub fn forbidden_dependencies(metadata: &Metadata) -> Vec<Finding> {
    let mut findings = Vec::new();
    for member in metadata.members.keys() {
        let allowed = ALLOWED.iter().find(|(name, _)| name == member).map_or(&[][..], |(_, allowed)| allowed);
        for other in metadata.direct_dependencies(member) {
            if metadata.members.contains_key(other) && !allowed.contains(&other) {
                findings.push(Finding::new(member, format!("must not depend on {other}")));
            }
        }
    }
    findings
}

/// Finds IO crates that a sans-IO crate depends on, directly or transitively.
pub fn io_dependencies(metadata: &Metadata) -> Vec<Finding> {
    let mut findings = Vec::new();
    for member in SANS_IO {
        for name in metadata.transitive_dependencies(member) {
            if IO_CRATE_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
                findings.push(Finding::new(*member, format!("is sans-IO, but depends on {name}")));
            }
        }
    }
    findings
}
