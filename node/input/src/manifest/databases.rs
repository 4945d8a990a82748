//! The `uses.sqlite` and `uses.postgres` sections of a manifest.

use super::field;
use super::quantity::Memory;
use super::sharing::{MirrorTo, SharedName, Sharing};
use super::uses::{
    MeshStore, RESOURCE_NAME_PATTERN, StoreSource, Uses, deserialize_secret_name, deserialize_store_size,
    invalid_name_message,
};
use orbweave_core::register::STORE_BYTES_MAX;
use orbweave_model::uses::{DatabaseKind, StoreUse, is_plain_name};
use orbweave_sql::postgres::Address;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::Deserialize;
use serde::de::value::MapAccessDeserializer;
use serde::de::{Deserializer, Error, MapAccess, Visitor};
use serde_json::json;
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

/// Minimum size of the store of a SQLite database, which also holds its log.
const DATABASE_BYTES_MIN: u64 = 4 << 20;

/// A SQLite database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SqliteSource {
    /// The `mesh` store that holds the database.
    pub(super) store: StoreSource,
    migrations: Option<PathBuf>,
}

/// All fields allowed in the map form of a [`SqliteSource`].
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct SqliteFields {
    #[serde(deserialize_with = "deserialize_store_size")]
    mesh: Option<Memory>,
    migrations: Option<PathBuf>,
    shared: Option<SharedName>,
    across_zones: Option<bool>,
    mirror: Option<SharedName>,
    mirror_to: Option<MirrorTo>,
    per_site: Option<bool>,
}

/// A database on a PostgreSQL server.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct PostgresSource {
    /// The database's URL, without a password, such as `postgres://db.example.com:5432/shop`.
    #[serde(deserialize_with = "deserialize_postgres_url")]
    #[schemars(regex(pattern = r"^postgres(ql)?://\S+$"))]
    url: String,
    /// The name of the secret that holds the login, created with `orbweave secret set NAME`.
    #[serde(default, deserialize_with = "deserialize_secret_name")]
    #[schemars(regex(pattern = RESOURCE_NAME_PATTERN))]
    secret: Option<String>,
}

impl Uses {
    /// Returns the directories of migrations, by the name of their database.
    #[doc(hidden)]
    pub fn migrations(&self) -> impl Iterator<Item = (&String, &PathBuf)> {
        self.sqlite.iter().filter_map(|(name, source)| Some((name, source.migrations.as_ref()?)))
    }

    /// Returns the databases as they are listed among the stores of the workload's record.
    pub(super) fn databases_as_agreed(&self) -> impl Iterator<Item = (String, StoreUse)> {
        let postgres = self.postgres.iter().map(|(name, source)| {
            let mut used = StoreUse::default();
            (used.url, used.secret) = (Some(source.url.clone()), source.secret.clone());
            (DatabaseKind::Postgres.store_key(name), used)
        });
        let sqlite = self.sqlite.iter();
        sqlite.map(|(name, of)| (DatabaseKind::Sqlite.store_key(name), of.store.as_agreed())).chain(postgres)
    }
}

impl SqliteFields {
    fn into_source(self) -> Result<SqliteSource, String> {
        let Self { mesh, migrations, shared, across_zones, mirror, mirror_to, per_site } = self;
        let sharing = Sharing { shared, across_zones, mirror, mirror_to, per_site };
        sharing.validate(mesh.is_some() || migrations.is_some())?;
        if mesh.is_some_and(|size| !(DATABASE_BYTES_MIN..=STORE_BYTES_MAX).contains(&size.0)) {
            let (min, max) = (Memory(DATABASE_BYTES_MIN), Memory(STORE_BYTES_MAX));
            return Err(format!("the size of a database must be at least {min} and at most {max}"));
        }
        if migrations.as_ref().is_some_and(|path| path.as_os_str().is_empty()) {
            return Err("`migrations` is empty: write a directory, such as ./migrations".to_owned());
        }
        Ok(SqliteSource {
            store: StoreSource::Mesh(MeshStore { size: mesh, ttl: None }, sharing),
            migrations,
        })
    }
}

impl<'de> Deserialize<'de> for SqliteSource {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        struct SqliteVisitor;

        impl<'de> Visitor<'de> for SqliteVisitor {
            type Value = SqliteFields;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("`mesh`, or a map with `mesh`, `shared` or `migrations`")
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<SqliteFields, E> {
                let advice = "the mesh keeps SQLite databases: write `mesh`, or `{ mesh: 1Gi }`";
                (text == "mesh").then(SqliteFields::default).ok_or_else(|| E::custom(advice))
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<SqliteFields, A::Error> {
                SqliteFields::deserialize(MapAccessDeserializer::new(map))
            }
        }

        d.deserialize_any(SqliteVisitor)?.into_source().map_err(D::Error::custom)
    }
}

impl JsonSchema for SqliteSource {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "SqliteSource".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let mut schema = field::mesh_backend_schema(false);
        if let Some(map) = schema.pointer_mut("/anyOf/1") {
            map["properties"]["migrations"] = json!({
                "type": "string",
                "description": "A directory of `.sql` files, relative to the manifest. Each runs once, in the \
                 order of their names."
            });
            let forms = map["anyOf"].as_array_mut().into_iter();
            forms.for_each(|forms| forms.push(json!({ "required": ["migrations"] })));
        }
        schema
    }
}

pub(super) fn deserialize_databases<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    d: D,
) -> Result<BTreeMap<String, T>, D::Error> {
    let databases = BTreeMap::<String, T>::deserialize(d)?;
    match databases.keys().find(|name| !is_plain_name(name)) {
        None => Ok(databases),
        Some(name) => Err(D::Error::custom(invalid_name_message(name, "database"))),
    }
}

fn deserialize_postgres_url<'de, D: Deserializer<'de>>(d: D) -> Result<String, D::Error> {
    let url = String::deserialize(d)?;
    Address::of_manifest(&url).map_err(D::Error::custom)?;
    Ok(url)
}

#[cfg(test)]
mod tests {
    use super::super::file::{ManifestFile, parse_jobs, parse_workloads};
    use super::super::parse_document;
    use orbweave_model::NodeId;
    use orbweave_model::uses::SITE_LABEL;

    const HEAD: &str = "apiVersion: orbweave.dev/v1alpha1\nmetadata: { name: shop }";

    fn read(uses: &str) -> Result<ManifestFile, String> {
        let spec = format!("{{ component: a.wasm, version: '1', uses: {{ {uses} }} }}");
        let tree = parse_document(&format!("{HEAD}\nkind: Service\nspec: {spec}\n")).unwrap();
        Ok(parse_workloads(&tree, None).map_err(|error| error.to_string())?.remove(0))
    }

    #[test]
    fn databases_become_stores_with_reserved_names_and_require_a_new_node() {
        let file = read(
            "keyvalue: { a: memory }, postgres: { a: { url: 'postgres://db.example/shop', secret: login } }, \
             sqlite: { a: { mesh: 1Gi, migrations: sql, mirrorTo: [cloud] }, b: { shared: x }, c: { mirror: y } }",
        )
        .unwrap();
        let uses = file.workload_options().uses.unwrap();
        let urls: Vec<_> = uses.stores.iter().map(|(key, used)| (&**key, used.url.as_deref())).collect();
        let expected = [
            ("a", None),
            ("postgres:a", Some("postgres://db.example/shop")),
            ("sqlite:a", Some("mesh:")),
            ("sqlite:b", Some("shared:x")),
            ("sqlite:c", Some("mirror:y")),
        ];
        assert_eq!(urls, expected);
        assert_eq!(
            (uses.stores["sqlite:a"].bytes_max, uses.mirror_to.as_deref()),
            (Some(1 << 30), Some("cloud"))
        );
        assert!(uses.needs_voters() && uses.secret_names().eq(["login"]));
        assert!(file.manifest.spec.uses.shared_stores().map(|used| used.is_database).eq([true, true]));
        for uses in ["sqlite: { a: mesh }", "postgres: { a: { url: 'postgres://db.example/shop' } }"] {
            let spec = read(uses).unwrap().workload_spec(1, Vec::new(), NodeId([1; 32])).unwrap();
            assert!(spec.requires.conditions().any(|condition| condition == SITE_LABEL), "{uses}");
        }
    }

    #[test]
    fn errors_name_the_field_and_the_fix() {
        let stores: Vec<_> = (0..16).map(|index| format!("s{index}: memory")).collect();
        let too_many = format!("sqlite: {{ a: mesh }}, keyvalue: {{ {} }}", stores.join(", "));
        for (uses, expected) in [
            ("sqlite: { a: memory }", "spec.uses.sqlite.a: the mesh keeps SQLite databases"),
            ("sqlite: { a: { mesh: 1Gi, ttl: 1h } }", "ttl"),
            ("sqlite: { a: { mesh: 65Gi } }", "at most 64Gi"),
            ("sqlite: { a: { mesh: 1Mi } }", "at least 4Mi"),
            ("sqlite: { a: { mirror: b, migrations: sql } }", "`mirror` takes no other fields"),
            ("sqlite: { a: { shared: true } }", "spec.uses.sqlite.a.shared: `true` shares"),
            ("sqlite: { 'a/b': mesh }", "not a valid database name"),
            ("keyvalue: { 'sqlite:a': mesh }", "not a valid store name"),
            ("postgres: { a: { url: 'postgres://me:battery@db.example/shop' } }", "secret"),
            ("postgres: { a: { url: 'redis://db.example' } }", "spec.uses.postgres.a.url"),
            (&too_many, "17 stores and databases"),
        ] {
            let error = read(uses).unwrap_err();
            assert!(error.contains(expected) && !error.contains("battery"), "{uses}: {error}");
        }
    }

    #[test]
    fn a_job_opens_only_the_databases_that_services_share() {
        for (database, is_allowed) in
            [("{ shared: x }", true), ("mesh", false), ("{ shared: x, migrations: a }", false)]
        {
            let job = format!("{{ component: a.wasm, uses: {{ sqlite: {{ a: {database} }} }} }}");
            let tree = parse_document(&format!("{HEAD}\nkind: Jobs\nspec: {{ jobs: {{ a: {job} }} }}\n"));
            match parse_jobs(&tree.unwrap()) {
                Ok(_) => assert!(is_allowed, "{database}"),
                Err(error) => {
                    assert!(!is_allowed && error.to_string().contains("jobs cannot have"), "{error}")
                }
            }
        }
    }
}
