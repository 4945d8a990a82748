//! Providers that an operator swapped, or is swapping, for those of the manifest.

use super::{ContainerUse, StoreUse, Uses};
use minicbor::{Decode, Encode};
use std::collections::BTreeMap;

/// The move of a key-value store to another provider.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(map)]
pub struct Migration {
    /// Drawn by the operator.
    #[n(0)]
    pub id: u64,
    /// The store's name.
    #[n(1)]
    pub store: String,
    /// The new provider.
    #[n(2)]
    pub to: StoreUse,
    /// Whether the data goes along.
    #[n(3)]
    pub copies: bool,
    /// Whether the new provider may have keys, which are lost.
    #[n(4)]
    pub overwrites: bool,
    /// What nodes are to do.
    #[n(5)]
    pub stage: MigrationStage,
}

/// What the operator wants of the nodes that run the workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum MigrationStage {
    /// Try the providers; requests are not affected.
    #[n(0)]
    Check,
    /// Copy and cut over. From now on only the nodes know which provider holds.
    #[n(1)]
    Copy,
    /// Stay with the old provider, unless the cutover is done.
    #[n(2)]
    Cancel,
}

/// What the manifest says of stores and containers that have another provider.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Encode, Decode)]
#[cbor(map)]
#[non_exhaustive]
pub struct Replaced {
    /// Stores by name.
    #[n(0)]
    #[cbor(default)]
    pub stores: BTreeMap<String, StoreUse>,
    /// Containers by name.
    #[n(1)]
    #[cbor(default)]
    pub containers: BTreeMap<String, ContainerUse>,
}

impl Replaced {
    /// Whether all is as the manifest says.
    pub fn is_empty(&self) -> bool {
        self.stores.is_empty() && self.containers.is_empty()
    }
}

impl Uses {
    /// Gives a store another provider than its manifest's.
    pub fn swap_store(&mut self, name: &str, to: StoreUse) {
        swap(&mut self.stores, &mut self.replaced.stores, name, to);
    }

    /// The same for a container.
    pub fn swap_container(&mut self, name: &str, to: ContainerUse) {
        swap(&mut self.containers, &mut self.replaced.containers, name, to);
    }

    /// Keeps the swaps of what is deployed where this manifest still names the former place, whose data is stale.
    pub fn keep_swaps(&mut self, deployed: &Self) {
        for (name, former) in &deployed.replaced.stores {
            if self.stores.get(name).is_some_and(|named| is_former(named, former, deployed.stores.get(name)))
                && let Some(now) = deployed.stores.get(name)
            {
                self.swap_store(name, now.clone());
            }
        }
        for (name, former) in &deployed.replaced.containers {
            if self.containers.get(name) == Some(former)
                && let Some(now) = deployed.containers.get(name)
            {
                self.swap_container(name, now.clone());
            }
        }
    }

    /// Its swaps alone, which outlive the workload as its data does.
    pub fn into_swaps(self) -> Self {
        let Self { mut stores, mut containers, replaced, .. } = self;
        stores.retain(|name, _| replaced.stores.contains_key(name));
        containers.retain(|name, _| replaced.containers.contains_key(name));
        Self { stores, containers, replaced, ..Self::default() }
    }

    /// The part that outlives a deleted workload: its swaps, and its stores and containers in the mesh.
    #[doc(hidden)]
    pub fn into_kept(self) -> Self {
        let mut kept = self.clone().into_swaps();
        kept.stores.extend(self.stores.into_iter().filter(|(_, store)| store.is_of_mesh()));
        kept.containers.extend(self.containers.into_iter().filter(|(_, container)| container.mesh.is_some()));
        kept
    }

    /// What a container of the mesh may hold, also for requests that opened it before a swap.
    pub fn mesh_container_bytes(&self, name: &str) -> Option<u64> {
        [&self.containers, &self.replaced.containers]
            .into_iter()
            .find_map(|containers| containers.get(name)?.mesh)
    }

    /// The store of this name that the mesh keeps, also where data is only being copied into it.
    pub fn mesh_store(&self, name: &str) -> Option<&StoreUse> {
        let next = self.migration.iter().filter(|migration| migration.store == name);
        self.stores
            .get(name)
            .into_iter()
            .chain(next.map(|migration| &migration.to))
            .find(|store| store.is_of_mesh())
    }
}

/// Another size or login does not make a place that was left current again.
fn is_former(named: &StoreUse, former: &StoreUse, now: Option<&StoreUse>) -> bool {
    named == former || (named.url == former.url && now.is_some_and(|now| now.url != named.url))
}

fn swap<T: PartialEq>(
    current: &mut BTreeMap<String, T>,
    replaced: &mut BTreeMap<String, T>,
    name: &str,
    to: T,
) {
    let Some(place) = current.get_mut(name) else { return };
    let before = std::mem::replace(place, to);
    let of_manifest = replaced.remove(name).unwrap_or(before);
    if of_manifest != *place {
        replaced.insert(name.to_owned(), of_manifest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(url: &str) -> StoreUse {
        StoreUse { url: Some(url.to_owned()), ..StoreUse::default() }
    }

    #[test]
    fn a_swap_holds_until_the_manifest_names_another_place() {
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
