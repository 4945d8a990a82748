//! Stores that the workloads of a namespace share by name.
//!
//! Voters and limits are stored in workload records, so each shared store has its own record, called its
//! *owner*. The owner is a deleted workload with a derived name, and its retained data is the store.

use super::{ContainerUse, StoreUse, Uses};
use crate::{Namespace, WorkloadName, limit};
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

/// The name of the key-value store, and of the container, in the record that owns a shared store.
pub const SHARED_STORE: &str = "default";
/// The label of nodes that can open shared stores.
pub const HAS_SHARED_STORES: &str = "orbweave.dev/shared-stores";

const SCHEME: &str = "shared:";
const OWNER_PREFIX: &str = "shared--";
const SEPARATOR: &str = "--";
/// Maximum combined length of a shared store's name and namespace.
const BYTES_MAX: usize = limit::NAME_BYTES_MAX - OWNER_PREFIX.len() - SEPARATOR.len();

/// The name of a shared store: `shared:NAME` in the default namespace, otherwise `shared:NAME.NAMESPACE`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SharedName {
    owner: WorkloadName,
    namespace: Namespace,
    name: String,
}

/// An error from parsing the name of a shared store.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SharedNameError {
    /// The name has invalid syntax.
    #[error("{0:?} is not a valid name for a shared store: use lower-case letters, digits and single '-'")]
    Invalid(String),
    /// The derived name of the owning record would be too long.
    #[error("the name of a shared store and its namespace may total at most {BYTES_MAX} bytes: shorten one")]
    TooLong,
}

fn invalid_name(text: &str) -> SharedNameError {
    SharedNameError::Invalid(text.chars().take(80).collect())
}

impl SharedName {
    /// Creates the name of the shared store `name` in `namespace`.
    pub fn new(namespace: &Namespace, name: &str) -> Result<Self, SharedNameError> {
        if name.parse::<WorkloadName>().is_err() || name.contains(SEPARATOR) {
            return Err(invalid_name(name));
        }
        let owner = format!("{OWNER_PREFIX}{namespace}{SEPARATOR}{name}");
        let owner = owner.parse().map_err(|_| SharedNameError::TooLong)?;
        Ok(Self { owner, namespace: namespace.clone(), name: name.to_owned() })
    }

    /// Returns the shared store that the workload record `owner` owns, if any.
    pub fn from_owner(owner: &WorkloadName) -> Option<Self> {
        let (namespace, name) = owner.as_str().strip_prefix(OWNER_PREFIX)?.rsplit_once(SEPARATOR)?;
        Self::new(&namespace.parse().ok()?, name).ok()
    }

    /// Returns the name of the workload record that owns the store.
    pub fn owner(&self) -> &WorkloadName {
        &self.owner
    }

    /// Returns the namespace whose workloads may use the store.
    pub fn namespace(&self) -> &Namespace {
        &self.namespace
    }

    /// Parses a command-line argument that names a workload or a shared store. For a shared store, returns
    /// the name of the record that owns it.
    pub fn parse_owner(text: &str) -> Result<WorkloadName, String> {
        if text.starts_with(SCHEME) {
            return text.parse::<Self>().map(|shared| shared.owner).map_err(|e| e.to_string());
        }
        text.parse::<WorkloadName>().map_err(|e| e.to_string())
    }

    /// Formats a record's name for display. This is the inverse of [`SharedName::parse_owner`].
    pub fn display_owner(owner: &WorkloadName) -> String {
        Self::from_owner(owner).map_or_else(|| owner.to_string(), |shared| shared.to_string())
    }
}

impl FromStr for SharedName {
    type Err = SharedNameError;

    fn from_str(text: &str) -> Result<Self, SharedNameError> {
        let rest = text.strip_prefix(SCHEME).ok_or_else(|| invalid_name(text))?;
        match rest.split_once('.') {
            None => Self::new(&Namespace::default(), rest),
            Some((name, namespace)) => Self::new(&namespace.parse().map_err(|_| invalid_name(rest))?, name),
        }
    }
}

impl fmt::Display for SharedName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SCHEME}{}", self.name)?;
        if self.namespace == Namespace::default() { Ok(()) } else { write!(f, ".{}", self.namespace) }
    }
}

// A reference to a shared store is encoded as a URL rather than in a new field. An older version then
// preserves it when it resubmits the specification, and an older node opens nothing for a URL that it does
// not recognise.

#[doc(hidden)]
impl StoreUse {
    /// Creates a reference to a shared key-value store.
    pub fn from_shared(name: &SharedName) -> Self {
        Self { url: Some(name.to_string()), ..Self::default() }
    }

    /// Returns the shared store that this entry refers to, if any.
    pub fn shared(&self) -> Option<SharedName> {
        self.url.as_ref().filter(|url| url.starts_with(SCHEME))?.parse().ok()
    }
}

#[doc(hidden)]
impl ContainerUse {
    /// Creates a reference to a shared container.
    pub fn from_shared(name: &SharedName) -> Self {
        Self { s3: Some(name.to_string()), ..Self::default() }
    }

    /// Returns the shared store that this entry refers to, if any.
    pub fn shared(&self) -> Option<SharedName> {
        self.s3.as_ref().filter(|url| url.starts_with(SCHEME))?.parse().ok()
    }
}

#[doc(hidden)]
impl Uses {
    /// Returns all shared stores that the workload refers to.
    pub fn shared(&self) -> BTreeSet<SharedName> {
        let containers = self.containers.values().filter_map(ContainerUse::shared);
        self.all_stores().filter_map(StoreUse::shared).chain(containers).collect()
    }

    /// Removes the references to shared stores that are not allowed.
    pub fn retain_shared(&mut self, is_allowed: impl Fn(&SharedName) -> bool) {
        self.stores.retain(|_, store| store.shared().is_none_or(|name| is_allowed(&name)));
        self.containers.retain(|_, container| container.shared().is_none_or(|name| is_allowed(&name)));
        // A migration involves the replicas of one workload only, so it never targets a shared store.
        self.migration.take_if(|migration| migration.to.shared().is_some());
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
            let parsed = SharedName::parse_owner(text).unwrap();
            assert_eq!((parsed.as_str(), SharedName::display_owner(&parsed).as_str()), (owner, text));
        }
        let longest = format!("shared:{}.n", "x".repeat(BYTES_MAX - 1));
        assert!(longest.parse::<SharedName>().is_ok());
        assert_eq!(format!("{longest}n").parse::<SharedName>(), Err(SharedNameError::TooLong));
        for text in ["shared:", "shared:b--c.a", "shared:A", "shared:a.", "shared:a.b.c", "shared:-a"] {
            assert!(matches!(text.parse::<SharedName>(), Err(SharedNameError::Invalid(_))), "{text}");
        }
        assert_eq!(SharedName::from_owner(&"shared--a---b".parse().unwrap()), None);
    }
}
