//! Lists the imports that the host provides, and explains how to satisfy the others.

use super::interfaces::{blobstore, config, keyvalue, logging, messaging};
use super::outline::{Import, ImportKind, ImportsError, Outline};
use crate::error::truncate_text;
use std::fmt;

/// Interfaces that the host provides in all patch versions of one release series.
pub(crate) struct VersionSeries {
    /// Version prefix, which is followed by the patch number.
    pub prefix: &'static str,
    /// Name of the series, for display.
    pub versions: &'static str,
    /// Whether the interfaces require an engine with concurrent tasks.
    pub concurrent: bool,
    /// Interface names, without a version.
    pub interfaces: &'static [&'static str],
}

/// Interfaces that every component may import, because guests' standard libraries need them. Unless the
/// manifest grants files, there are no preopened directories and nothing can be opened. Addresses and
/// requests that it does not grant are denied.
pub(crate) const PROVIDED_SERIES: [VersionSeries; 2] = [
    VersionSeries {
        prefix: "0.2.",
        versions: "0.2",
        concurrent: false,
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
    VersionSeries {
        prefix: "0.3.",
        versions: "0.3",
        concurrent: true,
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
struct PinnedInterfaces {
    interfaces: &'static [&'static str],
    versions: &'static [&'static str],
    /// The capability that the manifest must grant to use these interfaces.
    requires: Option<Lacking>,
}

static PINNED_INTERFACES: [PinnedInterfaces; 6] = [
    PinnedInterfaces { interfaces: &[logging::INTERFACE], versions: &[logging::VERSION], requires: None },
    PinnedInterfaces {
        interfaces: &[config::INTERFACE],
        versions: config::VERSIONS,
        requires: Some(Lacking::Config),
    },
    PinnedInterfaces {
        interfaces: keyvalue::INTERFACES,
        versions: keyvalue::VERSIONS,
        requires: Some(Lacking::Data),
    },
    PinnedInterfaces {
        interfaces: blobstore::INTERFACES,
        versions: blobstore::VERSIONS,
        requires: Some(Lacking::Containers),
    },
    PinnedInterfaces {
        interfaces: &[messaging::CONSUMER.0],
        versions: messaging::CONSUMER.1,
        requires: Some(Lacking::Topics),
    },
    PinnedInterfaces {
        interfaces: &[messaging::MESSAGES.0],
        versions: messaging::MESSAGES.1,
        requires: Some(Lacking::Topics),
    },
];

/// Maximum length of an import name in an error message.
const NAME_BYTES_MAX: usize = 200;

/// An import that nodes do not provide by default. Its `Display` output names the import and explains the
/// fix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnmetImport {
    /// The import's name in the component, including its version.
    pub name: String,
    /// The requirement that is not met.
    pub lacks: Lacking,
}

/// The requirement that an unmet import is missing.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Lacking {
    /// A link to a workload that exports the interface.
    Link,
    /// A key-value store, or the slot store of exclusive work.
    Data,
    /// Object containers.
    Containers,
    /// Configuration values.
    Config,
    /// Topics to publish or subscribe to.
    Topics,
    /// A supported version. Contains the versions that nodes support.
    Version(String),
    /// A host implementation. Nodes do not provide the interface, and it cannot be linked because it passes
    /// resources or streams.
    Host,
    /// An enclosing interface, which is required for linking.
    Interface,
}

/// Returns the imports of a component that nodes do not provide by default, without duplicates. The component
/// is only parsed, not compiled, so this takes well under a millisecond. Type-only imports need no
/// implementation and are omitted.
///
/// Use [`UnmetImport::is_answered`] to check whether a manifest satisfies an import.
pub fn unmet_imports(component: &[u8]) -> Result<Vec<UnmetImport>, ImportsError> {
    Ok(Outline::parse(component)?.imports.iter().filter_map(UnmetImport::from_import).collect())
}

/// Returns whether this import requires an engine with concurrent tasks.
pub(crate) fn needs_concurrency(import: &str) -> bool {
    let Some((interface, version)) = import.split_once('@') else { return false };
    let mut series =
        PROVIDED_SERIES.iter().filter(|series| series.concurrent && series.contains_version(version));
    series.any(|series| series.interfaces.contains(&interface))
}

impl UnmetImport {
    pub(crate) fn from_import(import: &Import) -> Option<Self> {
        let (interface, version) = import.name.split_once('@').unwrap_or((&import.name, ""));
        let series = || PROVIDED_SERIES.iter().filter(|series| series.interfaces.contains(&interface));
        let exact = PINNED_INTERFACES.iter().find(|exact| exact.interfaces.contains(&interface));
        let lacks = if series().any(|series| series.contains_version(version)) {
            return None;
        } else if let Some(exact) = exact {
            if exact.versions.contains(&version) {
                exact.requires.clone()?
            } else {
                Lacking::Version(exact.versions.join(" and "))
            }
        } else if series().next().is_some() {
            Lacking::Version(series().map(|series| series.versions).collect::<Vec<_>>().join(" and "))
        } else {
            match import.kind {
                ImportKind::Plain => Lacking::Link,
                ImportKind::Local => Lacking::Host,
                ImportKind::Bare => Lacking::Interface,
            }
        };
        Some(Self { name: import.name.clone(), lacks })
    }

    /// Returns whether a deployment satisfies this import, either through one of `links` (with or without a
    /// version) or because it is exclusive work, which has a slot store.
    pub fn is_answered<'l>(&self, links: impl IntoIterator<Item = &'l str>, exclusive: bool) -> bool {
        let unversioned = self.name.split('@').next();
        (exclusive && self.lacks == Lacking::Data)
            || links.into_iter().any(|link| link == self.name || Some(link) == unversioned)
    }
}

impl VersionSeries {
    /// Returns whether `version` is a release in this series. Drafts do not match.
    fn contains_version(&self, version: &str) -> bool {
        let patch = version.strip_prefix(self.prefix);
        patch.is_some_and(|patch| !patch.is_empty() && patch.bytes().all(|b| b.is_ascii_digit()))
    }
}

impl fmt::Display for UnmetImport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (", truncate_text(&self.name, NAME_BYTES_MAX))?;
        match &self.lacks {
            Lacking::Link => write!(f, "nothing is linked to it: see `links` in the manifest")?,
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
            Lacking::Topics => {
                write!(f, "the manifest names no topic: add `messages: {{ publish: [orders.new] }}`")?
            }
            Lacking::Version(versions) => {
                write!(f, "nodes support version {versions}: build against a supported version")?
            }
            Lacking::Host => write!(
                f,
                "nodes do not provide it, and links cannot carry its resources or streams: compose the \
                 component with one that exports it, for example with `wac plug`"
            )?,
            Lacking::Interface => write!(f, "it is not part of an interface: only interfaces can be linked")?,
        }
        write!(f, ")")
    }
}

/// Formats the packages that the host provides, for an error message.
pub(crate) fn format_provided_packages() -> String {
    let series = PROVIDED_SERIES.iter().map(|series| {
        let mut packages: Vec<_> = series.interfaces.iter().filter_map(|i| i.split('/').next()).collect();
        packages.dedup();
        format!("{} (version {})", packages.join(", "), series.versions)
    });
    series.collect::<Vec<_>>().join(" and ")
}
