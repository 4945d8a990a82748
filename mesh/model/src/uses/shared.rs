//! Stores that the workloads of a namespace share by name.
//!
//! A store's voters and limits are stored in a workload record, so each shared store has a workload record of
//! its own, called its *owner*. The owner is marked as deleted and is named after the store. The data
//! retained for that deleted workload is the store's content.

use super::{ContainerUse, StoreUse, Uses};
use crate::{Namespace, WorkloadName, limit};
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

/// The fixed entry name for a shared store's data. Each shared store is owned by a workload record, which
/// lists the data under this name both as a key-value store and as a container.
pub const SHARED_STORE_ENTRY_NAME: &str = "default";
/// The label of nodes that can open shared stores.
pub const SHARED_STORES_LABEL: &str = "orbweave.dev/shared-stores";

const SHARED_STORE_SCHEME: &str = "shared:";
const MIRROR_SCHEME: &str = "mirror:";
const OWNER_WORKLOAD_NAME_PREFIX: &str = "shared--";
const OWNER_WORKLOAD_NAME_SEPARATOR: &str = "--";
/// Maximum combined length of a shared store's name and namespace.
const NAME_AND_NAMESPACE_BYTES_MAX: usize =
    limit::NAME_BYTES_MAX - OWNER_WORKLOAD_NAME_PREFIX.len() - OWNER_WORKLOAD_NAME_SEPARATOR.len();

/// The name of a shared store: `shared:NAME` in the default namespace, otherwise `shared:NAME.NAMESPACE`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SharedStoreName {
    owner_workload: WorkloadName,
    namespace: Namespace,
    name: String,
}

/// An error from parsing the name of a shared store.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SharedStoreNameError {
    /// The name has invalid syntax.
    #[error("{0:?} is not a valid name for a shared store: use lower-case letters, digits and single '-'")]
    Invalid(String),
    /// The store's name and namespace are too long. Together they must fit in the name of the workload record
    /// that owns the store.
    #[error(
        "the name of a shared store and its namespace may total at most {NAME_AND_NAMESPACE_BYTES_MAX} bytes: shorten the name \
         or the namespace"
    )]
    TooLong,
}

fn invalid_name_error(text: &str) -> SharedStoreNameError {
    SharedStoreNameError::Invalid(text.chars().take(80).collect())
}

impl SharedStoreName {
    /// Creates the name of the shared store `name` in `namespace`.
    pub fn new(namespace: &Namespace, name: &str) -> Result<Self, SharedStoreNameError> {
        if name.parse::<WorkloadName>().is_err() || name.contains(OWNER_WORKLOAD_NAME_SEPARATOR) {
            return Err(invalid_name_error(name));
        }
        let owner = format!("{OWNER_WORKLOAD_NAME_PREFIX}{namespace}{OWNER_WORKLOAD_NAME_SEPARATOR}{name}");
        let owner = owner.parse().map_err(|_| SharedStoreNameError::TooLong)?;
        Ok(Self { owner_workload: owner, namespace: namespace.clone(), name: name.to_owned() })
    }

    /// Returns the shared store that the workload record `owner` owns, if any.
    pub fn from_owner_workload(owner: &WorkloadName) -> Option<Self> {
        let (namespace, name) = owner
            .as_str()
            .strip_prefix(OWNER_WORKLOAD_NAME_PREFIX)?
            .rsplit_once(OWNER_WORKLOAD_NAME_SEPARATOR)?;
        Self::new(&namespace.parse().ok()?, name).ok()
    }

    /// Returns the name of the workload record that owns the store.
    pub fn owner_workload(&self) -> &WorkloadName {
        &self.owner_workload
    }

    /// Returns the store's name within its namespace.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the namespace whose workloads may use the store.
    pub fn namespace(&self) -> &Namespace {
        &self.namespace
    }

    /// Returns the URL with which a workload refers to the store, or to its mirror.
    pub fn to_url(&self, is_mirror: bool) -> String {
        let url = self.to_string();
        if is_mirror { url.replacen(SHARED_STORE_SCHEME, MIRROR_SCHEME, 1) } else { url }
    }

    fn from_url(url: &str) -> Option<Self> {
        match url.strip_prefix(MIRROR_SCHEME) {
            Some(name) => format!("{SHARED_STORE_SCHEME}{name}").parse().ok(),
            None => url.starts_with(SHARED_STORE_SCHEME).then(|| url.parse().ok())?,
        }
    }

    /// Parses a command-line argument that names a workload or a shared store. For a shared store, returns
    /// the name of the record that owns it.
    pub fn parse_workload_or_store_name(text: &str) -> Result<WorkloadName, String> {
        if text.starts_with(SHARED_STORE_SCHEME) {
            return text.parse::<Self>().map(|shared| shared.owner_workload).map_err(|e| e.to_string());
        }
        text.parse::<WorkloadName>().map_err(|e| e.to_string())
    }

    /// Formats a workload record's name for display: as `shared:NAME` if the record owns a shared store, and
    /// unchanged otherwise. This is the inverse of [`SharedStoreName::parse_workload_or_store_name`].
    pub fn format_workload_or_store_name(owner: &WorkloadName) -> String {
        Self::from_owner_workload(owner).map_or_else(|| owner.to_string(), |shared| shared.to_string())
    }
}

impl FromStr for SharedStoreName {
    type Err = SharedStoreNameError;

    fn from_str(text: &str) -> Result<Self, SharedStoreNameError> {
        let rest = text.strip_prefix(SHARED_STORE_SCHEME).ok_or_else(|| invalid_name_error(text))?;
        match rest.split_once('.') {
            None => Self::new(&Namespace::default(), rest),
            Some((name, namespace)) => {
                Self::new(&namespace.parse().map_err(|_| invalid_name_error(rest))?, name)
            }
        }
    }
}

impl fmt::Display for SharedStoreName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SHARED_STORE_SCHEME}{}", self.name)?;
        if self.namespace == Namespace::default() { Ok(()) } else { write!(f, ".{}", self.namespace) }
    }
}

// A reference to a shared store is encoded as a URL rather than in a new field. An older version then
// preserves it when it resubmits the specification, and an older node opens nothing for a URL that it does
// not recognise.

#[doc(hidden)]
impl StoreUse {
    /// Creates a reference to a shared key-value store.
    pub fn from_shared(name: &SharedStoreName) -> Self {
        Self { url: Some(name.to_string()), ..Self::default() }
    }

    /// Returns the shared store that this entry refers to, if any.
    pub fn shared_store_name(&self) -> Option<SharedStoreName> {
        SharedStoreName::from_url(self.url.as_ref()?)
    }

    /// Returns whether this entry refers to the mirror of a shared store.
    pub fn is_mirror(&self) -> bool {
        self.url.as_ref().is_some_and(|url| url.starts_with(MIRROR_SCHEME))
    }
}

#[doc(hidden)]
impl ContainerUse {
    /// Creates a reference to a shared container.
    pub fn from_shared(name: &SharedStoreName) -> Self {
        Self { s3: Some(name.to_string()), ..Self::default() }
    }

    /// Returns the shared store that this entry refers to, if any.
    pub fn shared_store_name(&self) -> Option<SharedStoreName> {
        SharedStoreName::from_url(self.s3.as_ref()?)
    }

    /// Returns whether this entry refers to the mirror of a shared store.
    pub fn is_mirror(&self) -> bool {
        self.s3.as_ref().is_some_and(|url| url.starts_with(MIRROR_SCHEME))
    }
}

#[doc(hidden)]
impl Uses {
    /// Returns all shared stores that the workload refers to.
    pub fn shared_store_names(&self) -> BTreeSet<SharedStoreName> {
        let containers = self.containers.values().filter_map(ContainerUse::shared_store_name);
        self.all_key_value_stores().filter_map(StoreUse::shared_store_name).chain(containers).collect()
    }

    /// Returns the shared stores whose mirrors the workload reads.
    pub fn mirrored_store_names(&self) -> BTreeSet<SharedStoreName> {
        let containers =
            self.containers.values().filter(|of| of.is_mirror()).filter_map(ContainerUse::shared_store_name);
        self.stores
            .values()
            .filter(|of| of.is_mirror())
            .filter_map(StoreUse::shared_store_name)
            .chain(containers)
            .collect()
    }

    /// Replaces the references to shared stores for which `rename` returns another name.
    pub fn rename_shared_stores(&mut self, rename: impl Fn(&SharedStoreName) -> Option<SharedStoreName>) {
        let of_containers = self.containers.values_mut().flat_map(|container| &mut container.s3);
        for url in self.stores.values_mut().flat_map(|store| &mut store.url).chain(of_containers) {
            if let Some(other) = SharedStoreName::from_url(url).and_then(|name| rename(&name)) {
                *url = other.to_url(url.starts_with(MIRROR_SCHEME));
            }
        }
    }

    /// Removes the references to shared stores that are not allowed.
    pub fn retain_shared_stores(&mut self, is_allowed: impl Fn(&SharedStoreName) -> bool) {
        self.stores.retain(|_, store| store.shared_store_name().is_none_or(|name| is_allowed(&name)));
        self.containers
            .retain(|_, container| container.shared_store_name().is_none_or(|name| is_allowed(&name)));
        // A migration involves the replicas of one workload only, so it never targets a shared store.
        self.migration.take_if(|migration| migration.to.shared_store_name().is_some());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_maps_to_its_owner_and_back() {
        for (text, owner) in [
            ("shared:orders", "shared--default--orders"),
            ("shared:b-c.a", "shared--a--b-c"),
            ("shared:c.a--b", "shared--a--b--c"),
            ("api", "api"),
        ] {
            let parsed = SharedStoreName::parse_workload_or_store_name(text).unwrap();
            assert_eq!(
                (parsed.as_str(), SharedStoreName::format_workload_or_store_name(&parsed).as_str()),
                (owner, text)
            );
        }
        let longest = format!("shared:{}.n", "x".repeat(NAME_AND_NAMESPACE_BYTES_MAX - 1));
        assert!(longest.parse::<SharedStoreName>().is_ok());
        assert_eq!(format!("{longest}n").parse::<SharedStoreName>(), Err(SharedStoreNameError::TooLong));
        for text in ["shared:", "shared:b--c.a", "shared:A", "shared:a.", "shared:a.b.c", "shared:-a"] {
            assert!(
                matches!(text.parse::<SharedStoreName>(), Err(SharedStoreNameError::Invalid(_))),
                "{text}"
            );
        }
        assert_eq!(SharedStoreName::from_owner_workload(&"shared--a---b".parse().unwrap()), None);
    }
}
