//! Applies a workload's grants to its SQL databases.

use super::WorkloadProviders;
use crate::mesh_stores::shared_entry_name;
use orbweave_model::uses::DatabaseKind;
use orbweave_sql::{postgres, sqlite};
use std::sync::Arc;

impl sqlite::Databases for WorkloadProviders {
    fn open(&self, name: &str) -> Option<Arc<dyn sqlite::Connection>> {
        let (grants, key) = (self.granted_resources.load(), DatabaseKind::Sqlite.store_key(name));
        let (used, mesh) =
            (grants.declared_uses.stores.get(&key)?, self.retained_state.mesh_stores.as_ref()?);
        match used.shared_store_name() {
            Some(shared) => {
                let entry = DatabaseKind::Sqlite.store_key(&shared_entry_name(used.is_mirror()));
                mesh.sqlite(shared.owner_workload().as_str(), &entry)
            }
            None if used.is_of_mesh() => mesh.sqlite(&self.retained_state.egress.workload_name, &key),
            None => None,
        }
    }
}

impl postgres::Databases for WorkloadProviders {
    fn open(
        &self,
        address: Option<&str>,
        root_certificates: Option<&str>,
    ) -> Result<Arc<dyn postgres::Connection>, postgres::Error> {
        self.granted_resources.load().postgres.open(address, root_certificates)
    }
}

#[cfg(test)]
mod tests {
    use crate::{MeshStores, NodeProviders, Options, Uses};
    use orbweave_model::uses::StoreUse;
    use orbweave_sql::sqlite::Connection;
    use orbweave_wasm::{Container, Store};
    use std::sync::{Arc, Mutex};

    #[derive(Default)]
    struct Opened(Mutex<Vec<String>>);

    impl MeshStores for Opened {
        fn open(&self, _: &str, store: &str) -> Option<Arc<dyn Store>> {
            panic!("{store} was opened as a key-value store")
        }

        fn container(&self, _: &str, _: &str) -> Option<Arc<dyn Container>> {
            None
        }

        fn sqlite(&self, workload: &str, store: &str) -> Option<Arc<dyn Connection>> {
            self.0.lock().unwrap().push(format!("{workload}/{store}"));
            None
        }
    }

    #[tokio::test]
    async fn a_database_opens_only_through_its_own_interface_and_while_it_is_granted() {
        let opened = Arc::new(Opened::default());
        let node = NodeProviders::new(Options { mesh: Some(Arc::clone(&opened) as _), ..Options::default() });
        let mut uses = Uses::default();
        for (key, url) in [
            ("sqlite:a", "mesh:"),
            ("sqlite:b", "shared:x"),
            ("sqlite:c", "mirror:x"),
            ("sqlite:d", "redis://cache.test"),
            ("postgres:a", "postgres://db.test/shop"),
        ] {
            let mut used = StoreUse::default();
            used.url = Some(url.to_owned());
            uses.stores.insert(key.to_owned(), used);
        }
        let providers = node.grant("shop", &uses);
        let (sqlite, postgres) = (providers.sqlite.unwrap(), providers.postgres.unwrap());
        assert!(uses.stores.keys().all(|key| providers.stores.as_ref().unwrap().open(key).is_none()));
        ["a", "b", "c", "d", "e", "a@mirror"].into_iter().for_each(|name| drop(sqlite.open(name)));
        assert!(postgres.open(Some("a"), None).is_ok() && postgres.open(Some("b"), None).is_err());
        node.grant("shop", &Uses::default());
        assert!(sqlite.open("a").is_none() && postgres.open(Some("a"), None).is_err());
        let expected = [
            "shop/sqlite:a",
            "shared--default--x/sqlite:default",
            "shared--default--x/sqlite:default@mirror",
        ];
        assert_eq!(*opened.0.lock().unwrap(), expected);
    }
}
