//! The entries with which a release lists the parts of its component.
//!
//! They follow the release's exports. They therefore reach every node with the workload's record, and follow
//! the component through rollbacks and new signatures, also by earlier releases. Nodes read only the publishers.

use orbweave_failure::Failure;
use orbweave_input::component::compose::Recipe;
use orbweave_model::{Hash, PublicKey, WorkloadName};
use orbweave_trust::{Release, ReleaseStatement, Strict};
use serde::Serialize;

/// Maximum number of replaced parts that a release remembers.
const REPLACED_MAX: usize = 16;
const REPLACED_PREFIX: &str = "replaced-part=";
/// The name under which the main component's publisher is listed. No part can have it.
const MAIN_COMPONENT: &str = "(main component)";

/// The parts that a release lists.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct PartList {
    /// The parts of the component.
    pub parts: Vec<ListedPart>,
    /// The hashes of the parts that `part update` replaced in this workload, oldest first.
    pub replaced: Vec<Hash>,
    /// The publisher of the main component, if that has a release of its own.
    pub main_publisher: Option<PublicKey>,
}

/// The identity of a part.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ListedPart {
    /// The part's name.
    #[serde(rename = "part")]
    pub name: WorkloadName,
    /// The part's version.
    pub version: String,
    /// The hash of the part's binary.
    pub hash: Hash,
    /// The key that signed the part's release.
    pub publisher: PublicKey,
}

impl ListedPart {
    /// Returns the part that a release describes.
    pub fn of_release(name: &WorkloadName, release: &[u8]) -> Result<Self, Failure> {
        let ReleaseStatement { version, blake3: hash, publisher, .. } =
            Release::read(release, &Strict).map_err(|e| Failure::new(format!("the part {name}: {e}")))?;
        Ok(Self { name: name.clone(), version, hash, publisher })
    }
}

impl PartList {
    /// Lists the parts of a component, which may have none. The other fields come from `known`.
    pub fn of_component(bytes: &[u8], known: &Self) -> Result<Self, Failure> {
        let Some(recipe) = Recipe::of(bytes)? else { return Ok(Self::default()) };
        let parts = recipe.parts.iter().map(|part| ListedPart::of_release(&part.name, &part.release));
        let replaced = known.replaced[known.replaced.len().saturating_sub(REPLACED_MAX)..].to_vec();
        Ok(Self { parts: parts.collect::<Result<_, _>>()?, replaced, main_publisher: known.main_publisher })
    }

    /// Reads the list from an encoded release. It is empty if the release is unreadable, as in a deletion.
    pub fn of_release(release: &[u8]) -> Self {
        let entries = Release::read(release, &Strict).map(|statement| statement.exports).unwrap_or_default();
        let value = |name: &str, key: &str| {
            let prefix = format!("part/{name}/{key}=");
            entries.iter().find_map(|entry| entry.strip_prefix(&prefix))
        };
        let parts = entries.iter().filter_map(|entry| {
            let (name, version) = entry.strip_prefix("part/")?.split_once("/version=")?;
            Some(ListedPart {
                name: name.parse().ok()?,
                version: version.to_owned(),
                hash: value(name, "blake3")?.parse().ok()?,
                publisher: value(name, "publisher")?.parse().ok()?,
            })
        });
        let replaced = entries.iter().filter_map(|entry| entry.strip_prefix(REPLACED_PREFIX)?.parse().ok());
        let main_publisher = value(MAIN_COMPONENT, "publisher").and_then(|key| key.parse().ok());
        Self { parts: parts.collect(), replaced: replaced.collect(), main_publisher }
    }

    /// Returns the part with the given name.
    pub fn find(&self, name: &WorkloadName) -> Option<&ListedPart> {
        self.parts.iter().find(|part| part.name == *name)
    }

    /// Returns the entries to append to a release's exports.
    pub(super) fn entries(&self) -> impl Iterator<Item = String> + '_ {
        let parts = self.parts.iter().flat_map(|ListedPart { name, version, hash, publisher }| {
            [
                format!("part/{name}/version={version}"),
                format!("part/{name}/blake3={hash}"),
                publisher_entry(name.as_str(), *publisher),
            ]
        });
        let main = self.main_publisher.map(|key| publisher_entry(MAIN_COMPONENT, key));
        parts.chain(main).chain(self.replaced.iter().map(|hash| format!("{REPLACED_PREFIX}{hash}")))
    }
}

/// Returns the entry that lists the publisher of a part.
pub(crate) fn publisher_entry(part: &str, publisher: PublicKey) -> String {
    format!("part/{part}/publisher={publisher}")
}
