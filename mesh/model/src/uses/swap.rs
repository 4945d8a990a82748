//! Provider swaps: an operator's replacement of the provider that a manifest specifies for a store or
//! container.

use super::{ContainerUse, StoreUse, Uses};
use minicbor::{Decode, Encode};
use std::collections::BTreeMap;

/// The migration of a key-value store to another provider.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(map)]
pub struct Migration {
    /// The migration's id, a random number chosen by the operator.
    #[n(0)]
    pub id: u64,
    /// The name of the store that is being migrated.
    #[n(1)]
    pub store: String,
    /// The new provider.
    #[n(2)]
    pub to: StoreUse,
    /// Whether the existing data is copied to the new provider.
    #[n(3)]
    pub copies: bool,
    /// Whether the migration may proceed even if the new provider already contains keys. Those keys are lost.
    #[n(4)]
    pub overwrites: bool,
    /// The stage that the nodes should carry out.
    #[n(5)]
    pub stage: MigrationStage,
}

/// The stage of a migration that the operator requests from the nodes that run the workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum MigrationStage {
    /// The nodes test the providers. Requests to the store are not affected.
    #[n(0)]
    Check,
    /// The nodes copy the data and switch to the new provider. From this stage on, only the nodes can
    /// determine which provider holds the authoritative data.
    #[n(1)]
    Copy,
    /// The nodes cancel the migration and keep the old provider, unless they have already switched to the new
    /// provider.
    #[n(2)]
    Cancel,
}

/// The original manifest settings of the stores and containers that an operator has switched to another
/// provider.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Encode, Decode)]
#[cbor(map)]
#[non_exhaustive]
pub struct Replaced {
    /// The original stores, keyed by name.
    #[n(0)]
    #[cbor(default)]
    pub stores: BTreeMap<String, StoreUse>,
    /// The original containers, keyed by name.
    #[n(1)]
    #[cbor(default)]
    pub containers: BTreeMap<String, ContainerUse>,
}

impl Replaced {
    /// Returns whether every provider is the one that the manifest specifies.
    pub fn is_empty(&self) -> bool {
        self.stores.is_empty() && self.containers.is_empty()
    }
}

impl Uses {
    /// Replaces a store's provider, and records the manifest's original one.
    pub fn swap_store(&mut self, name: &str, to: StoreUse) {
        swap_provider(&mut self.stores, &mut self.replaced.stores, name, to);
    }

    /// Replaces a container's provider, and records the manifest's original one.
    pub fn swap_container(&mut self, name: &str, to: ContainerUse) {
        swap_provider(&mut self.containers, &mut self.replaced.containers, name, to);
    }

    /// Carries over an operator's provider changes from the `deployed` configuration. This applies to each
    /// store or container for which the new manifest still specifies the old provider. Otherwise a
    /// redeployment would switch back to that provider's stale data.
    pub fn keep_swaps(&mut self, deployed: &Self) {
        for (name, former) in &deployed.replaced.stores {
            if self.stores.get(name).is_some_and(|specified| {
                refers_to_replaced_provider(specified, former, deployed.stores.get(name))
            }) && let Some(current) = deployed.stores.get(name)
            {
                self.swap_store(name, current.clone());
            }
        }
        for (name, former) in &deployed.replaced.containers {
            if self.containers.get(name) == Some(former)
                && let Some(current) = deployed.containers.get(name)
            {
                self.swap_container(name, current.clone());
            }
        }
    }

    /// Discards everything except the stores and containers whose provider an operator replaced. Like a
    /// workload's data, these replacements are retained after the workload is deleted.
    pub fn into_swaps(self) -> Self {
        let Self { mut stores, mut containers, replaced, .. } = self;
        stores.retain(|name, _| replaced.stores.contains_key(name));
        containers.retain(|name, _| replaced.containers.contains_key(name));
        Self { stores, containers, replaced, ..Self::default() }
    }

    /// Returns the configuration that is retained after the workload is deleted: the stores and containers
    /// that are replicated in the mesh, or whose provider an operator replaced.
    #[doc(hidden)]
    pub fn into_storage_kept_after_deletion(self) -> Self {
        let mut retained = self.clone().into_swaps();
        (retained.per_site, retained.mirror_to) = (self.per_site, self.mirror_to);
        retained.stores.extend(self.stores.into_iter().filter(|(_, store)| store.is_of_mesh()));
        retained
            .containers
            .extend(self.containers.into_iter().filter(|(_, container)| container.mesh.is_some()));
        retained
    }

    /// Returns the size limit in bytes of an object container that is replicated in the mesh. The limit is
    /// still returned after a switch to another provider, because requests may have opened the container
    /// before the switch.
    pub fn mesh_container_bytes(&self, name: &str) -> Option<u64> {
        [&self.containers, &self.replaced.containers]
            .into_iter()
            .find_map(|containers| containers.get(name)?.mesh)
    }

    /// Returns the mesh-replicated store with this name, including one that is only the target of a
    /// migration.
    pub fn mesh_store(&self, name: &str) -> Option<&StoreUse> {
        let next = self.migration.iter().filter(|migration| migration.store == name);
        self.stores
            .get(name)
            .into_iter()
            .chain(next.map(|migration| &migration.to))
            .find(|store| store.is_of_mesh())
    }
}

/// Returns whether `specified` refers to `former`, the provider that an operator replaced. A store that
/// differs from `former` only in its size limit or credentials still counts as that provider.
fn refers_to_replaced_provider(specified: &StoreUse, former: &StoreUse, current: Option<&StoreUse>) -> bool {
    specified == former
        || (specified.url == former.url && current.is_some_and(|current| current.url != specified.url))
}

fn swap_provider<T: PartialEq>(
    current: &mut BTreeMap<String, T>,
    replaced: &mut BTreeMap<String, T>,
    name: &str,
    to: T,
) {
    let Some(entry) = current.get_mut(name) else { return };
    let before = std::mem::replace(entry, to);
    let original = replaced.remove(name).unwrap_or(before);
    if original != *entry {
        replaced.insert(name.to_owned(), original);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(url: &str) -> StoreUse {
        StoreUse { url: Some(url.to_owned()), ..StoreUse::default() }
    }

    #[test]
    fn a_swap_persists_until_the_manifest_specifies_another_provider() {
        let manifest = |store| Uses { stores: [("s".to_owned(), store)].into(), ..Uses::default() };
        let mut deployed = manifest(store("a"));
        deployed.swap_store("s", store("b"));
        deployed.swap_store("s", store("c"));
        let after = |store| {
            let mut next = manifest(store);
            next.keep_swaps(&deployed);
            next
        };
        assert_eq!(after(store("a")), deployed);
        assert_eq!(after(StoreUse { bytes_max: Some(1), ..store("a") }).stores["s"], store("c"));
        assert_eq!(after(store("c")), manifest(store("c")));
        assert_eq!(after(store("d")), manifest(store("d")));
        deployed.swap_store("s", store("a"));
        assert_eq!(deployed, manifest(store("a")));
    }
}
