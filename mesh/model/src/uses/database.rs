//! SQL databases in a workload's record.
//!
//! A database is an entry of [`Uses::stores`] whose key has a prefix that no key-value store can have. Earlier
//! releases therefore give it voters, count it in quotas, deliver its login, and keep it when they resubmit the
//! record. The entry of a SQLite database describes the `mesh` store that holds it.

use super::{StoreUse, Uses};

/// A kind of SQL database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DatabaseKind {
    /// SQLite, kept by the mesh.
    Sqlite,
    /// A PostgreSQL server.
    Postgres,
}

impl DatabaseKind {
    /// Returns the field of a manifest's `uses` that lists these databases.
    pub fn field(self) -> &'static str {
        match self {
            Self::Sqlite => "sqlite",
            Self::Postgres => "postgres",
        }
    }

    /// Returns the key of a database in [`Uses::stores`], such as `sqlite:default`.
    pub fn store_key(self, name: &str) -> String {
        format!("{}:{name}", self.field())
    }

    /// Returns the kind and name of the database with this key, or `None` for a key-value store.
    pub fn of_store_key(key: &str) -> Option<(Self, &str)> {
        let (field, name) = key.split_once(':')?;
        let kind = [Self::Sqlite, Self::Postgres].into_iter().find(|kind| kind.field() == field)?;
        Some((kind, name))
    }
}

/// Returns the field of `uses` and the name under which a manifest lists an entry of [`Uses::stores`].
pub fn store_field_and_name(key: &str) -> (&'static str, &str) {
    DatabaseKind::of_store_key(key).map_or(("keyvalue", key), |(kind, name)| (kind.field(), name))
}

#[doc(hidden)]
impl Uses {
    /// Returns the stores that guests open as key-value stores.
    pub fn keyvalue_stores(&self) -> impl Iterator<Item = (&String, &StoreUse)> {
        self.stores.iter().filter(|(key, _)| DatabaseKind::of_store_key(key).is_none())
    }

    /// Returns the databases of one kind, by their names in the manifest.
    pub fn databases(&self, kind: DatabaseKind) -> impl Iterator<Item = (&str, &StoreUse)> {
        self.stores.iter().filter_map(move |(key, used)| {
            DatabaseKind::of_store_key(key).filter(|(of, _)| *of == kind).map(|(_, name)| (name, used))
        })
    }

    /// Returns whether there is a database of this kind.
    pub fn has_database(&self, kind: DatabaseKind) -> bool {
        self.databases(kind).next().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::uses::is_plain_name;

    #[test]
    fn databases_and_stores_of_one_name_have_different_keys() {
        let keys =
            ["a".to_owned(), DatabaseKind::Sqlite.store_key("a"), DatabaseKind::Postgres.store_key("a")];
        // These keys are stored in records and on voters.
        assert_eq!(keys, ["a", "sqlite:a", "postgres:a"]);
        assert_eq!(keys.each_ref().map(|key| is_plain_name(key)), [true, false, false]);
        let uses = Uses { stores: keys.map(|key| (key, StoreUse::default())).into(), ..Uses::default() };
        assert_eq!(uses.keyvalue_stores().count(), 1);
        assert!(uses.databases(DatabaseKind::Sqlite).map(|(name, _)| name).eq(["a"]));
    }
}
