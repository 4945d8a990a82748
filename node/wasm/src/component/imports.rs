//! Lists the imports that the host provides, and explains how to satisfy the others.

use super::interfaces::{blobstore, config, keyvalue, logging, messaging, otel, spin, sql};
use super::outline::{ComponentSummary, Import, ImportKind, ImportsError};
use super::release_candidate::RELEASE_CANDIDATE;
use crate::error::truncate_text;
use std::fmt;

/// The interfaces that the host provides for one WASI release series, such as 0.2. Every patch version of the
/// series is supported.
pub(crate) struct WasiReleaseSeries {
    /// Version prefix, which is followed by the patch number.
    pub version_prefix: &'static str,
    /// Name of the series, for display.
    pub display_name: &'static str,
    /// Whether the interfaces require an engine with concurrent tasks.
    pub needs_concurrency: bool,
    /// Interface names, without a version.
    pub interfaces: &'static [&'static str],
}

/// The WASI interfaces that every component may import, because guests' standard libraries need them.
/// Importing them grants no access: a guest can use only the files, network addresses and HTTP destinations
/// that its manifest grants.
pub(crate) const PROVIDED_WASI_SERIES: [WasiReleaseSeries; 2] = [
    WasiReleaseSeries {
        version_prefix: "0.2.",
        display_name: "0.2",
        needs_concurrency: false,
        interfaces: &[
            "wasi:cli/environment",
            "wasi:cli/exit",
            "wasi:cli/stderr",
            "wasi:cli/stdin",
            "wasi:cli/stdout",
            "wasi:cli/terminal-input",
            "wasi:cli/terminal-output",
            "wasi:cli/terminal-stderr",
            "wasi:cli/terminal-stdin",
            "wasi:cli/terminal-stdout",
            "wasi:clocks/monotonic-clock",
            "wasi:clocks/wall-clock",
            "wasi:filesystem/preopens",
            "wasi:filesystem/types",
            "wasi:http/outgoing-handler",
            "wasi:http/types",
            "wasi:io/error",
            "wasi:io/poll",
            "wasi:io/streams",
            "wasi:random/insecure",
            "wasi:random/insecure-seed",
            "wasi:random/random",
            "wasi:sockets/instance-network",
            "wasi:sockets/ip-name-lookup",
            "wasi:sockets/network",
            "wasi:sockets/tcp",
            "wasi:sockets/tcp-create-socket",
            "wasi:sockets/udp",
            "wasi:sockets/udp-create-socket",
        ],
    },
    WasiReleaseSeries {
        version_prefix: "0.3.",
        display_name: "0.3",
        needs_concurrency: true,
        interfaces: &[
            "wasi:cli/environment",
            "wasi:cli/exit",
            "wasi:cli/stderr",
            "wasi:cli/stdin",
            "wasi:cli/stdout",
            "wasi:cli/terminal-input",
            "wasi:cli/terminal-output",
            "wasi:cli/terminal-stderr",
            "wasi:cli/terminal-stdin",
            "wasi:cli/terminal-stdout",
            "wasi:cli/types",
            "wasi:clocks/monotonic-clock",
            "wasi:clocks/system-clock",
            "wasi:clocks/types",
            "wasi:filesystem/preopens",
            "wasi:filesystem/types",
            "wasi:http/client",
            "wasi:http/types",
            "wasi:random/insecure",
            "wasi:random/insecure-seed",
            "wasi:random/random",
            "wasi:sockets/ip-name-lookup",
            "wasi:sockets/types",
        ],
    },
];

/// Interfaces that the host provides only in specific versions, most of them drafts.
struct FixedVersionInterfaces {
    interfaces: &'static [&'static str],
    versions: &'static [&'static str],
    /// The capability that the manifest must grant to use these interfaces.
    required_capability: Option<Lacking>,
}

static FIXED_VERSION_INTERFACES: [FixedVersionInterfaces; 17] = [
    FixedVersionInterfaces {
        interfaces: &[logging::LOGGING_INTERFACE],
        versions: logging::LOGGING_VERSIONS,
        required_capability: None,
    },
    FixedVersionInterfaces {
        interfaces: otel::OTEL_INTERFACES,
        versions: &[otel::OTEL_VERSION],
        required_capability: None,
    },
    FixedVersionInterfaces {
        interfaces: &[config::CONFIG_INTERFACE],
        versions: config::CONFIG_VERSIONS,
        required_capability: Some(Lacking::Config),
    },
    FixedVersionInterfaces {
        interfaces: keyvalue::KEYVALUE_INTERFACES,
        versions: keyvalue::KEYVALUE_VERSIONS,
        required_capability: Some(Lacking::Data),
    },
    FixedVersionInterfaces {
        interfaces: blobstore::BLOBSTORE_INTERFACES,
        versions: blobstore::BLOBSTORE_VERSIONS,
        required_capability: Some(Lacking::Containers),
    },
    FixedVersionInterfaces {
        interfaces: &[messaging::MESSAGING_CONSUMER_INTERFACE.0],
        versions: messaging::MESSAGING_CONSUMER_INTERFACE.1,
        required_capability: Some(Lacking::Topics),
    },
    FixedVersionInterfaces {
        interfaces: &[messaging::MESH_MESSAGES_INTERFACE.0],
        versions: messaging::MESH_MESSAGES_INTERFACE.1,
        required_capability: Some(Lacking::Topics),
    },
    FixedVersionInterfaces {
        interfaces: &[config::CONFIG_RUNTIME.0],
        versions: &[config::CONFIG_RUNTIME.1],
        required_capability: Some(Lacking::Config),
    },
    FixedVersionInterfaces {
        interfaces: &[spin::VARIABLES_2.0],
        versions: &[spin::VARIABLES_2.1],
        required_capability: Some(Lacking::Config),
    },
    FixedVersionInterfaces {
        interfaces: &[spin::VARIABLES_3.0],
        versions: &[spin::VARIABLES_3.1],
        required_capability: Some(Lacking::Config),
    },
    FixedVersionInterfaces {
        interfaces: &[spin::KEY_VALUE_2.0],
        versions: &[spin::KEY_VALUE_2.1],
        required_capability: Some(Lacking::Data),
    },
    FixedVersionInterfaces {
        interfaces: &[spin::KEY_VALUE_3.0],
        versions: &[spin::KEY_VALUE_3.1],
        required_capability: Some(Lacking::Data),
    },
    FixedVersionInterfaces {
        interfaces: &[sql::SQLITE_2.0],
        versions: sql::SQLITE_2.1,
        required_capability: Some(Lacking::Sqlite),
    },
    FixedVersionInterfaces {
        interfaces: &[sql::SQLITE_3.0],
        versions: sql::SQLITE_3.1,
        required_capability: Some(Lacking::Sqlite),
    },
    FixedVersionInterfaces {
        interfaces: &[sql::POSTGRES_2.0],
        versions: sql::POSTGRES_2.1,
        required_capability: Some(Lacking::Postgres),
    },
    FixedVersionInterfaces {
        interfaces: &[sql::POSTGRES_3.0],
        versions: sql::POSTGRES_3.1,
        required_capability: Some(Lacking::Postgres),
    },
    FixedVersionInterfaces {
        interfaces: &sql::WASMCLOUD_POSTGRES,
        versions: &sql::WASMCLOUD_POSTGRES_VERSIONS,
        required_capability: Some(Lacking::Postgres),
    },
];

/// Maximum length of an import name in an error message.
const IMPORT_NAME_BYTES_MAX: usize = 200;

/// An import that nodes do not provide by default. Its `Display` output names the import and explains the
/// fix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnmetImport {
    /// The import's name in the component, including its version.
    pub name: String,
    /// The requirement that is not met.
    pub lacks: Lacking,
}

/// The reason why a component's import cannot be satisfied.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Lacking {
    /// The import needs a link to a workload that exports the interface.
    Link,
    /// The import needs a key-value store, or the slot store of exclusive work.
    Data,
    /// The import needs an object container in the manifest.
    Containers,
    /// The import needs configuration values in the manifest.
    Config,
    /// The import needs a topic in the manifest to publish or subscribe to.
    Topics,
    /// The import's version is not supported. Contains the versions that nodes support.
    Version(String),
    /// The import needs an implementation in the host. Nodes do not provide the interface, and it cannot be
    /// linked to another workload because it passes resources or streams.
    Host,
    /// The import is not part of an interface, and only interfaces can be linked.
    Interface,
    /// The import needs a SQLite database in the manifest.
    #[doc(hidden)]
    Sqlite,
    /// The import needs a PostgreSQL database in the manifest.
    #[doc(hidden)]
    Postgres,
}

/// Returns the imports of a component that nodes do not provide by default, without duplicates. The component
/// is only parsed, not compiled, so this takes well under a millisecond. Type-only imports need no
/// implementation and are omitted.
///
/// Use [`UnmetImport::is_answered`] to check whether a manifest satisfies an import.
pub fn unmet_imports(component: &[u8]) -> Result<Vec<UnmetImport>, ImportsError> {
    Ok(ComponentSummary::parse(component)?.imports.iter().filter_map(UnmetImport::from_import).collect())
}

/// Returns whether this import requires an engine with concurrent tasks.
pub(crate) fn needs_concurrency(import: &str) -> bool {
    let Some((interface, version)) = import.split_once('@') else { return false };
    let mut series = PROVIDED_WASI_SERIES
        .iter()
        .filter(|series| series.needs_concurrency && series.contains_version(version));
    series.any(|series| series.interfaces.contains(&interface))
}

/// Returns whether `import` is an interface of the WASI 0.3 release candidate that the host provides.
pub(crate) fn is_provided_release_candidate(import: &str) -> bool {
    import.split_once('@').is_some_and(|(_, version)| version == RELEASE_CANDIDATE)
        && needs_concurrency(import)
}

impl UnmetImport {
    /// Returns whether nodes have no implementation of the import. Otherwise it only lacks a grant.
    #[doc(hidden)]
    pub fn is_unknown(&self) -> bool {
        matches!(self.lacks, Lacking::Link | Lacking::Version(_) | Lacking::Host | Lacking::Interface)
    }

    pub(crate) fn from_import(import: &Import) -> Option<Self> {
        let (interface, version) = import.name.split_once('@').unwrap_or((&import.name, ""));
        let series = || PROVIDED_WASI_SERIES.iter().filter(|series| series.interfaces.contains(&interface));
        let exact = FIXED_VERSION_INTERFACES.iter().find(|exact| exact.interfaces.contains(&interface));
        let lacks = if series().any(|series| series.contains_version(version)) {
            return None;
        } else if let Some(exact) = exact {
            if exact.versions.contains(&version) {
                exact.required_capability.clone()?
            } else {
                let versions = exact.versions.iter().copied().filter(|version| !version.is_empty());
                Lacking::Version(versions.collect::<Vec<_>>().join(" and "))
            }
        } else if series().next().is_some() {
            Lacking::Version(series().map(|series| series.display_name).collect::<Vec<_>>().join(" and "))
        } else {
            match import.kind {
                ImportKind::InterfaceWithoutHandles => Lacking::Link,
                ImportKind::InterfaceWithHandles => Lacking::Host,
                ImportKind::NonInterface => Lacking::Interface,
            }
        };
        Some(Self { name: import.name.clone(), lacks })
    }

    /// Returns whether a deployment satisfies this import. That is the case if `links` names the import, with
    /// or without a version. An import of a key-value store is also satisfied if the workload is `exclusive`,
    /// because such a workload has its own store.
    pub fn is_answered<'l>(&self, links: impl IntoIterator<Item = &'l str>, exclusive: bool) -> bool {
        let unversioned = self.name.split('@').next();
        (exclusive && self.lacks == Lacking::Data)
            || links.into_iter().any(|link| link == self.name || Some(link) == unversioned)
    }
}

impl WasiReleaseSeries {
    /// Returns whether `version` is a release in this series. Drafts do not match, except for the last release
    /// candidate of 0.3.0.
    fn contains_version(&self, version: &str) -> bool {
        let version = if version == RELEASE_CANDIDATE { "0.3.0" } else { version };
        let patch = version.strip_prefix(self.version_prefix);
        patch.is_some_and(|patch| !patch.is_empty() && patch.bytes().all(|b| b.is_ascii_digit()))
    }
}

impl fmt::Display for UnmetImport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (", truncate_text(&self.name, IMPORT_NAME_BYTES_MAX))?;
        match &self.lacks {
            Lacking::Link => write!(
                f,
                "no workload is linked to this import: see `links` and `uses.plugins` in the manifest"
            )?,
            Lacking::Data => write!(
                f,
                "the manifest names no store: add `uses: {{ keyvalue: {{ default: memory }} }}`, or make \
                 the work exclusive"
            )?,
            Lacking::Containers => write!(
                f,
                "the manifest names no container: add `uses: {{ blobstore: {{ images: {{ folder: photos }} \
                 }} }}`"
            )?,
            Lacking::Config => write!(
                f,
                "the manifest has no configuration values: add `uses: {{ config: {{ region: eu-central }} \
                 }}`"
            )?,
            Lacking::Sqlite => write!(
                f,
                "the manifest names no SQLite database: add `uses: {{ sqlite: {{ default: mesh }} }}`"
            )?,
            Lacking::Postgres => write!(
                f,
                "the manifest names no PostgreSQL database: add `uses: {{ postgres: {{ default: {{ url: \
                 \"postgres://HOST/DATABASE\", secret: LOGIN }} }} }}`"
            )?,
            Lacking::Topics => {
                write!(f, "the manifest names no topic: add `messages: {{ publish: [orders.new] }}`")?
            }
            Lacking::Version(versions) => {
                write!(f, "nodes support version {versions}: build against a supported version")?
            }
            Lacking::Host => write!(
                f,
                "nodes do not provide this interface, and links cannot carry its resources or streams: \
                 compose the component with one that exports the interface, for example with `wac plug`"
            )?,
            Lacking::Interface => {
                write!(f, "this import is not part of an interface: only interfaces can be linked")?
            }
        }
        write!(f, ")")
    }
}

/// Formats the packages that the host provides, for an error message.
pub(crate) fn format_provided_packages() -> String {
    let series = PROVIDED_WASI_SERIES.iter().map(|series| {
        let mut packages: Vec<_> = series.interfaces.iter().filter_map(|i| i.split('/').next()).collect();
        packages.dedup();
        format!("{} (version {})", packages.join(", "), series.display_name)
    });
    series.collect::<Vec<_>>().join(" and ")
}
