//! Which imports the host answers, and for the others what is to be done, in words.

use super::interfaces::{blobstore, config, keyvalue, logging, messaging};
use super::outline::{Import, ImportsError, Kind, Outline};
use crate::error::shortened;
use std::fmt;

/// Interfaces that the host answers in the versions of one series.
pub(crate) struct Series {
    /// What the versions begin with; a number follows.
    pub prefix: &'static str,
    /// The versions, for people.
    pub versions: &'static str,
    /// Whether only an engine with concurrent tasks has them.
    pub concurrent: bool,
    /// The interfaces, without a version.
    pub interfaces: &'static [&'static str],
}

/// What every component may import, for the sake of guests' standard libraries. Where the manifest grants no files,
/// there is no directory, and nothing can be opened; each address and each request is refused that it does not grant.
pub(crate) const ANSWERED: [Series; 2] = [
    Series {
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
    Series {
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

/// Interfaces that the host answers in these versions alone, most of them drafts.
struct Exact {
    interfaces: &'static [&'static str],
    versions: &'static [&'static str],
    /// What a manifest must say for that.
    lacks: Option<Lacking>,
}

static EXACT: [Exact; 6] = [
    Exact { interfaces: &[logging::INTERFACE], versions: &[logging::VERSION], lacks: None },
    Exact { interfaces: &[config::INTERFACE], versions: config::VERSIONS, lacks: Some(Lacking::Config) },
    Exact { interfaces: keyvalue::INTERFACES, versions: keyvalue::VERSIONS, lacks: Some(Lacking::Data) },
    Exact {
        interfaces: blobstore::INTERFACES,
        versions: blobstore::VERSIONS,
        lacks: Some(Lacking::Containers),
    },
    Exact {
        interfaces: &[messaging::CONSUMER.0],
        versions: messaging::CONSUMER.1,
        lacks: Some(Lacking::Topics),
    },
    Exact {
        interfaces: &[messaging::MESSAGES.0],
        versions: messaging::MESSAGES.1,
        lacks: Some(Lacking::Topics),
    },
];

/// The most of a name that an error repeats.
const NAME_BYTES_MAX: usize = 200;

/// An import that no node answers by itself. Its text names it and what is to be done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnmetImport {
    /// As the component names it, with its version.
    pub name: String,
    /// What is missing.
    pub lacks: Lacking,
}

/// What an unmet import lacks.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Lacking {
    /// A link to a workload that answers it.
    Link,
    /// A key-value store, or the data that exclusive work has of its own.
    Data,
    /// Containers of objects.
    Containers,
    /// Values of configuration.
    Config,
    /// Topics that it may publish to or that it gets.
    Topics,
    /// A version that nodes have; these are the ones they have.
    Version(String),
    /// Anybody: it passes resources or streams, which no link carries, and no node has it.
    Host,
    /// An interface around it, by which it could be linked.
    Interface,
}

/// The imports of a component that no node answers by itself, each once, from its bytes alone:
/// nothing is compiled, so it takes well under a millisecond. Imports that hold types alone need
/// no answer and are left out.
///
/// What a manifest adds is the caller's to judge: [`UnmetImport::is_answered`].
pub fn unmet_imports(component: &[u8]) -> Result<Vec<UnmetImport>, ImportsError> {
    Ok(Outline::of(component)?.imports.iter().filter_map(UnmetImport::of).collect())
}

/// Whether the host answers this import on an engine with concurrent tasks alone.
pub(crate) fn needs_concurrency(import: &str) -> bool {
    let Some((interface, version)) = import.split_once('@') else { return false };
    let mut series = ANSWERED.iter().filter(|series| series.concurrent && series.has(version));
    series.any(|series| series.interfaces.contains(&interface))
}

impl UnmetImport {
    pub(crate) fn of(import: &Import) -> Option<Self> {
        let (interface, version) = import.name.split_once('@').unwrap_or((&import.name, ""));
        let series = || ANSWERED.iter().filter(|series| series.interfaces.contains(&interface));
        let exact = EXACT.iter().find(|exact| exact.interfaces.contains(&interface));
        let lacks = if series().any(|series| series.has(version)) {
            return None;
        } else if let Some(exact) = exact {
            if exact.versions.contains(&version) {
                exact.lacks.clone()?
            } else {
                Lacking::Version(exact.versions.join(" and "))
            }
        } else if series().next().is_some() {
            Lacking::Version(series().map(|series| series.versions).collect::<Vec<_>>().join(" and "))
        } else {
            match import.kind {
                Kind::Plain => Lacking::Link,
                Kind::Local => Lacking::Host,
                Kind::Bare => Lacking::Interface,
            }
        };
        Some(Self { name: import.name.clone(), lacks })
    }

    /// Whether a deployment answers it: by links of these imports, written with or without their
    /// version, or because its work is exclusive and so has data.
    pub fn is_answered<'l>(&self, links: impl IntoIterator<Item = &'l str>, exclusive: bool) -> bool {
        let unversioned = self.name.split('@').next();
        (exclusive && self.lacks == Lacking::Data)
            || links.into_iter().any(|link| link == self.name || Some(link) == unversioned)
    }
}

impl Series {
    /// Whether this release is of the series. Drafts have names of their own.
    fn has(&self, version: &str) -> bool {
        let patch = version.strip_prefix(self.prefix);
        patch.is_some_and(|patch| !patch.is_empty() && patch.bytes().all(|b| b.is_ascii_digit()))
    }
}

impl fmt::Display for UnmetImport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (", shortened(&self.name, NAME_BYTES_MAX))?;
        match &self.lacks {
            Lacking::Link => write!(f, "nothing is linked to it: see `links` in the manifest")?,
            Lacking::Data => write!(
                f,
                "the manifest names no store: say `uses: {{ keyvalue: {{ default: memory }} }}` in it, or make the \
                 work exclusive"
            )?,
            Lacking::Containers => write!(
                f,
                "the manifest names no container: say `uses: {{ blobstore: {{ images: {{ folder: photos }} }} }}` in it"
            )?,
            Lacking::Config => write!(
                f,
                "the manifest gives it no values: say `uses: {{ config: {{ region: eu-central }} }}` in it"
            )?,
            Lacking::Topics => {
                write!(f, "the manifest names no topic: say `messages: {{ publish: [orders.new] }}` in it")?
            }
            Lacking::Version(versions) => {
                write!(f, "nodes have version {versions} of it: build against that")?
            }
            Lacking::Host => write!(
                f,
                "no node has it, and no link carries its resources or streams: compose the component with one \
                 that answers it, as `wac plug` does"
            )?,
            Lacking::Interface => write!(f, "it stands outside an interface: only interfaces can be linked")?,
        }
        write!(f, ")")
    }
}

/// The packages that are answered, for an error message.
pub(crate) fn answered_packages() -> String {
    let series = ANSWERED.iter().map(|series| {
        let mut packages: Vec<_> = series.interfaces.iter().filter_map(|i| i.split('/').next()).collect();
        packages.dedup();
        format!("{} (version {})", packages.join(", "), series.versions)
    });
    series.collect::<Vec<_>>().join(" and ")
}
