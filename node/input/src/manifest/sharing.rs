//! The fields that share, spread and mirror stores and containers.

use super::containers::ContainerSource;
use super::error::ManifestError;
use super::quantity::Span;
use super::types::Manifest;
use super::uses::{StoreSource, Uses};
use orbweave_model::isolation::SEPARATOR;
use orbweave_model::uses::{DatabaseKind, SHARED_STORE_ENTRY_NAME, STORES_MAX, SharedStoreName};
use orbweave_model::{Namespace, WorkloadName};
use serde::de::{Deserialize, Deserializer, Error};
use std::collections::BTreeSet;

/// A reference from a service's manifest to a shared store, with the settings that the manifest specifies for
/// the store.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SharedStoreUse {
    /// The name of the shared store.
    pub name: SharedStoreName,
    /// Whether the shared store is an object container. Otherwise it is a key-value store.
    pub is_container: bool,
    /// Whether the key-value store holds a SQLite database.
    pub is_database: bool,
    /// The size limit, from the `mesh` field.
    pub bytes_max: Option<u64>,
    /// The lifetime of values in milliseconds, from the `ttl` field.
    pub value_ttl_ms: Option<u64>,
    /// Whether the store's copies are kept in different zones, from the `acrossZones` field.
    pub spreads_across_zones: Option<bool>,
    /// Whether the workload only reads a mirror of the store.
    pub is_mirror: bool,
    /// The labels of the nodes that keep a mirror, from the `mirrorTo` field.
    pub mirror_to: Option<String>,
    /// Whether each site has its own store of this name.
    pub is_per_site: bool,
}

impl SharedStoreUse {
    /// Returns the name under which the store's owner lists the data.
    pub fn entry_name(&self) -> String {
        match self.is_database {
            true => DatabaseKind::Sqlite.store_key(SHARED_STORE_ENTRY_NAME),
            false => SHARED_STORE_ENTRY_NAME.to_owned(),
        }
    }
}

/// The fields of a `mesh` store or container that decide where its data is.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Sharing {
    pub(super) shared: Option<SharedName>,
    pub(super) across_zones: Option<bool>,
    pub(super) mirror: Option<SharedName>,
    pub(super) mirror_to: Option<MirrorTo>,
    pub(super) per_site: Option<bool>,
}

/// The value of `mirrorTo`: conditions on node labels.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct MirrorTo(String);

impl<'de> Deserialize<'de> for MirrorTo {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        Ok(Self(super::field::deserialize_nonempty_selector(d)?.to_string()))
    }
}

/// The value of `shared`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum SharedName {
    /// `true`: the name is derived from those of the application and of the store.
    OfApplication,
    Given(String),
}

impl<'de> Deserialize<'de> for SharedName {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        let text = String::deserialize(d)?;
        match super::de::parse_bool(&text) {
            Some(true) => Ok(Self::OfApplication),
            Some(false) => Err(D::Error::custom(
                "must be a name or `true`: for a private store, write `mesh` and remove `shared`",
            )),
            None => Ok(Self::Given(text)),
        }
    }
}

impl Sharing {
    /// Returns whether any field is set.
    pub fn is_stated(&self) -> bool {
        *self != Self::default()
    }

    /// Returns whether the store is only referred to by its name.
    pub(super) fn is_plain_reference(&self) -> bool {
        (self.shared.is_some() || self.mirror.is_some())
            && (self.across_zones.is_none() && self.mirror_to.is_none() && self.per_site.is_none())
    }

    /// Checks that the fields fit together. `has_limits` tells whether the store states a size or a `ttl`.
    pub(super) fn validate(&self, has_limits: bool) -> Result<(), &'static str> {
        if self.mirror.is_some() && (has_limits || self.shared.is_some() || !self.is_plain_reference()) {
            return Err(
                "`mirror` takes no other fields: the manifest that writes the store has its settings",
            );
        }
        if self.per_site.is_some() && self.shared.is_none() {
            return Err("`perSite` is for a store with `shared`: a private store is always with its service");
        }
        Ok(())
    }
}

impl Uses {
    /// Returns the shared stores and containers.
    pub fn shared_stores(&self) -> impl Iterator<Item = &SharedStoreUse> {
        let stores = self.stores_and_databases().filter_map(|source| match source {
            StoreSource::Shared(store) => Some(store),
            _ => None,
        });
        stores.chain(self.blobstore.values().filter_map(|source| match source {
            ContainerSource::Shared(store) => Some(store),
            _ => None,
        }))
    }

    fn stores_and_databases(&self) -> impl Iterator<Item = &StoreSource> {
        self.keyvalue.values().chain(self.sqlite.values().map(|source| &source.store))
    }

    fn private_stores(&self) -> impl Iterator<Item = &Sharing> {
        let stores = self.stores_and_databases().filter_map(|source| match source {
            StoreSource::Mesh(_, sharing) => Some(sharing),
            _ => None,
        });
        stores.chain(self.blobstore.values().filter_map(|source| match source {
            ContainerSource::Mesh(_, sharing) => Some(sharing),
            _ => None,
        }))
    }

    /// Returns whether any private store or container has `acrossZones: true`.
    pub(super) fn spans_zones(&self) -> bool {
        self.private_stores().any(|sharing| sharing.across_zones == Some(true))
    }

    /// Returns the values of `mirrorTo` of the private stores and containers.
    pub(super) fn mirror_targets(&self) -> BTreeSet<&str> {
        self.private_stores().filter_map(|sharing| Some(sharing.mirror_to.as_ref()?.0.as_str())).collect()
    }
}

/// Resolves a service's shared stores, and checks its fields about sites. `locate` adds a field's position to an
/// error, given the field's path below the service's `spec`.
pub(super) fn resolve_shared_stores(
    manifest: &mut Manifest,
    application: Option<&WorkloadName>,
    locate: impl Fn(ManifestError, &[&str]) -> ManifestError,
) -> Result<(), ManifestError> {
    let (namespace, spec) = (&manifest.metadata.namespace, &mut manifest.spec);
    resolve_references(&mut spec.uses, (namespace, application, spec.per_site), &locate)?;
    super::routes::validate(spec).map_err(|error| locate(*error, &["routes"]))?;
    super::websockets::validate(spec).map_err(|error| locate(*error, &["websockets"]))?;
    super::static_files::validate(spec).map_err(|(error, field)| locate(*error, &field))?;
    super::mqtt::resolve(spec).map_err(|(error, field)| locate(*error, &field))?;
    if spec.messages.subscribe.is_empty() && spec.messages.delivery().is_some() {
        let error = ManifestError::new("`ordered`, `deliverTo` and `attempts` are settings of a subscriber");
        return Err(locate(
            error.help("move them to the service that subscribes to the topics"),
            &["messages"],
        ));
    }
    super::autoscale::validate(spec).map_err(|error| locate(*error, &["autoscale"]))?;
    super::update::validate(spec).map_err(|(error, field)| locate(*error, &["update", field]))?;
    super::sites::validate(spec).map_err(|(error, field)| locate(*error, field))
}

/// Replaces each store that has `shared` or `mirror` with a reference by its full name.
pub(super) fn resolve_references(
    uses: &mut Uses,
    (namespace, application, is_per_site): (&Namespace, Option<&WorkloadName>, bool),
    locate: impl Fn(ManifestError, &[&str]) -> ManifestError,
) -> Result<(), ManifestError> {
    let count = uses.keyvalue.len() + uses.sqlite.len() + uses.postgres.len();
    if count > STORES_MAX {
        let error = format!("there are {count} stores and databases, but the limit is {STORES_MAX}");
        return Err(locate(ManifestError::new(error).help("remove some"), &["uses"]));
    }
    let resolve = |section: &str, key: &str, sharing: &Sharing, bytes_max, value_ttl_ms| {
        let Some(shared) = sharing.shared.as_ref().or(sharing.mirror.as_ref()) else { return Ok(None) };
        let is_mirror = sharing.mirror.is_some();
        let name = full_name(shared, key, application, namespace).map_err(|error| {
            locate(error, &["uses", section, key, if is_mirror { "mirror" } else { "shared" }])
        })?;
        if sharing.per_site == Some(true) && !is_per_site {
            let error = ManifestError::new("only a service that runs in each site has stores in each site");
            return Err(locate(
                error.help("set `perSite: true` in `spec`"),
                &["uses", section, key, "perSite"],
            ));
        }
        Ok(Some(SharedStoreUse {
            name,
            is_container: section == "blobstore",
            is_database: section == "sqlite",
            bytes_max,
            value_ttl_ms,
            spreads_across_zones: sharing.across_zones,
            is_mirror,
            mirror_to: sharing.mirror_to.as_ref().map(|labels| labels.0.clone()),
            is_per_site: !is_mirror && sharing.per_site.unwrap_or(is_per_site),
        }))
    };
    let stores = uses.keyvalue.iter_mut().map(|(key, source)| ("keyvalue", key, source));
    let databases = uses.sqlite.iter_mut().map(|(key, source)| ("sqlite", key, &mut source.store));
    for (section, key, source) in stores.chain(databases) {
        if let StoreSource::Mesh(store, sharing) = source
            && let Some(shared) =
                resolve(section, key, sharing, store.size.map(|size| size.0), store.ttl.map(Span::millis))?
        {
            *source = StoreSource::Shared(shared);
        }
    }
    for (key, source) in &mut uses.blobstore {
        if let ContainerSource::Mesh(size, sharing) = source
            && let Some(shared) = resolve("blobstore", key, sharing, size.map(|size| size.0), None)?
        {
            *source = ContainerSource::Shared(shared);
        }
    }
    Ok(())
}

fn full_name(
    shared: &SharedName,
    key: &str,
    application: Option<&WorkloadName>,
    namespace: &Namespace,
) -> Result<SharedStoreName, ManifestError> {
    let name = match (shared, application) {
        (SharedName::OfApplication, Some(application)) => {
            SharedStoreName::new(namespace, &format!("{application}-{key}"))
        }
        (SharedName::OfApplication, None) => {
            return Err(ManifestError::new(
                "`true` shares a store within an application, but this is a service",
            )
            .help("give the store a name, as in `shared: orders`"));
        }
        (SharedName::Given(name), _) => {
            let foreign = name
                .split_once(SEPARATOR)
                .and_then(|(namespace, name)| Some((namespace.parse().ok()?, name)));
            let (namespace, name) = foreign.unwrap_or((namespace.clone(), name));
            SharedStoreName::new(&namespace, name)
        }
    };
    name.map_err(|error| ManifestError::new(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::super::file::{ManifestFile, parse_workloads};
    use super::super::parse_document;
    use orbweave_model::NodeId;
    use orbweave_model::uses::SHARED_STORES_LABEL;

    fn read(kind: &str, spec: &str) -> Result<Vec<ManifestFile>, String> {
        let head = "apiVersion: orbweave.dev/v1alpha1\nmetadata: { name: shop, namespace: team }";
        let tree = parse_document(&format!("{head}\nkind: {kind}\nspec: {spec}\n")).unwrap();
        parse_workloads(&tree, None).map_err(|error| error.to_string())
    }

    fn service(uses: &str) -> String {
        format!("{{ component: a.wasm, version: '1', uses: {{ {uses} }} }}")
    }

    #[test]
    fn a_shared_store_becomes_a_reference_that_requires_a_new_node() {
        let api =
            service("keyvalue: { a: { shared: true, ttl: 1h } }, blobstore: { b: { shared: x, mesh: 2Gi } }");
        let worker = service("keyvalue: { a: { acrossZones: true } }");
        let files =
            read("Application", &format!("{{ components: {{ api: {api}, worker: {worker} }} }}")).unwrap();
        let stated = files[0].manifest.spec.uses.shared_stores();
        let stated: Vec<_> =
            stated.map(|used| (used.name.to_string(), used.bytes_max, used.value_ttl_ms)).collect();
        let expected = [
            ("shared:shop-a.team".into(), None, Some(3_600_000)),
            ("shared:x.team".into(), Some(2 << 30), None),
        ];
        assert_eq!(stated, expected);
        let found = |file: &ManifestFile| {
            let (options, spec) =
                (file.workload_options(), file.workload_spec(1, Vec::new(), NodeId([1; 32])).unwrap());
            let (uses, needs_label) =
                (options.uses.unwrap(), spec.requires.to_string().contains(SHARED_STORES_LABEL));
            (
                uses.shared_store_names().len(),
                uses.needs_voters(),
                needs_label,
                options.spread_voters_across_zones,
            )
        };
        assert_eq!(found(&files[0]), (2, false, true, None));
        assert_eq!(found(&files[1]), (0, true, false, Some(true)));
    }

    #[test]
    fn errors_name_the_field_and_the_fix() {
        for (store, expected) in [
            ("{ shared: true }", "spec.uses.keyvalue.s.shared: `true` shares a store within an application"),
            ("{ mirror: a, mesh: 1Mi }", "`mirror` takes no other fields"),
            ("{ perSite: false }", "for a store with `shared`"),
            ("{ shared: a, perSite: true }", "spec.uses.keyvalue.s.perSite: only a service"),
            ("{ shared: false }", "remove `shared`"),
            ("{ shared: orders.other }", "not a valid name"),
            ("{ shared: [a] }", "spec.uses.keyvalue.s.shared: must be"),
            ("{ share: orders }", "`shared`"),
            ("{ shared: a, mesh: 65Gi }", "at most 64Gi"),
            ("{ shared: a, redis: \"redis://c\" }", "exactly one backend"),
            ("{ acrossZones: 3 }", "spec.uses.keyvalue.s.acrossZones: must be true or false"),
        ] {
            let error = read("Service", &service(&format!("keyvalue: {{ s: {store} }}"))).unwrap_err();
            assert!(error.contains(expected), "{store}: {error}");
        }
    }
}
