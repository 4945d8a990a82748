//! Handles the `shared` and `acrossZones` fields of stores and containers.
//!
//! The public manifest types lack these fields, so they are removed from the tree before it is deserialized,
//! and stored in the [`ManifestFile`](super::ManifestFile).

use super::containers::{Bucket, ContainerSource};
use super::de;
use super::error::ManifestError;
use super::quantity::Memory;
use super::tree::{Place, YamlKey, YamlNode, YamlValue};
use super::types::Manifest;
use super::uses::{StoreServer, StoreSource};
use orbweave_core::object::CONTAINER_BYTES;
use orbweave_core::register::STORE_BYTES;
use orbweave_model::WorkloadName;
use orbweave_model::uses::SharedStoreName;

/// A reference from a service's manifest to a shared store, with the settings that the manifest specifies for
/// the store.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SharedStoreUse {
    /// The name of the shared store.
    pub name: SharedStoreName,
    /// Whether the shared store is an object container. Otherwise it is a key-value store.
    pub is_container: bool,
    /// The size limit, from the `mesh` field.
    pub bytes_max: Option<u64>,
    /// The lifetime of values in milliseconds, from the `ttl` field.
    pub value_ttl_ms: Option<u64>,
    /// Whether the store's copies are kept in different zones, from the `acrossZones` field.
    pub spreads_across_zones: Option<bool>,
}

/// The `shared` and `acrossZones` settings of one service.
#[derive(Debug, Default)]
pub(super) struct SharingSettings {
    pub shared_stores: Vec<SharedStoreUse>,
    /// Whether any of the service's private stores has `acrossZones: true`.
    pub private_stores_span_zones: bool,
}

/// The `shared` and `acrossZones` fields of one store or container, after they were extracted from the
/// manifest's YAML tree.
pub(super) struct ExtractedSharingFields {
    /// The name of the component, if the manifest is an application.
    component_name: Option<String>,
    is_container: bool,
    store_name: String,
    shared_field: Option<YamlNode>,
    across_zones_field: Option<YamlNode>,
    has_explicit_size: bool,
}

/// Removes the `shared` and `acrossZones` fields from a manifest tree. Their stores remain as ordinary `mesh`
/// stores.
pub(super) fn extract_sharing_fields(
    tree: &mut YamlNode,
    is_application: bool,
) -> Vec<ExtractedSharingFields> {
    let Some(spec) = tree.get_mut("spec") else { return Vec::new() };
    if !is_application {
        return extract_from_service(spec, None);
    }
    let components = spec.get_mut("components").into_iter().flat_map(YamlNode::entries_mut);
    components.flat_map(|(component, spec)| extract_from_service(spec, Some(component))).collect()
}

fn extract_from_service(spec: &mut YamlNode, component: Option<&str>) -> Vec<ExtractedSharingFields> {
    let mut extracted = Vec::new();
    for (kind, stores) in spec.get_mut("uses").into_iter().flat_map(YamlNode::entries_mut) {
        let (is_container, default_size) = match kind {
            "keyvalue" => (false, STORE_BYTES),
            "blobstore" => (true, CONTAINER_BYTES),
            _ => continue,
        };
        for (key, store) in stores.entries_mut() {
            let (shared, across_zones) = (store.remove_key("shared"), store.remove_key("acrossZones"));
            if shared.is_none() && across_zones.is_none() {
                continue;
            }
            let (place, has_size) = (store.position, store.get("mesh").is_some());
            if let (false, YamlValue::Map(fields)) = (has_size, &mut store.value) {
                let value = YamlValue::Scalar(Memory(default_size).to_string(), true);
                fields.push((
                    YamlKey { position: place, name: "mesh".to_owned(), first_confusable_char: None },
                    YamlNode { position: place, value, first_confusable_char: None },
                ));
            }
            let (component, key) = (component.map(str::to_owned), key.to_owned());
            extracted.push(ExtractedSharingFields {
                component_name: component,
                is_container,
                store_name: key,
                shared_field: shared,
                across_zones_field: across_zones,
                has_explicit_size: has_size,
            });
        }
    }
    extracted
}

/// Validates the `shared` and `acrossZones` fields that were extracted from one service. In the service's
/// manifest, replaces the definition of each shared store with a reference to it.
pub(super) fn apply_sharing_fields(
    extracted: &[ExtractedSharingFields],
    application: Option<&WorkloadName>,
    manifest: &mut Manifest,
) -> Result<SharingSettings, ManifestError> {
    let mut sharing = SharingSettings::default();
    let component = application.and_then(|application| {
        manifest.metadata.name.as_str().strip_prefix(&format!("{application}-")).map(str::to_owned)
    });
    for extracted in extracted.iter().filter(|extracted| extracted.component_name == component) {
        let across_zones = extracted.across_zones_field.as_ref().map(|node| {
            de::deserialize_node::<bool>(node)
                .map_err(|error| extracted.attach_error_position(error, "acrossZones", node.position))
        });
        let across_zones = across_zones.transpose()?;
        let Some(node) = &extracted.shared_field else {
            sharing.private_stores_span_zones |= across_zones == Some(true);
            continue;
        };
        let name = resolve_shared_store_name(node, &extracted.store_name, application, manifest).map_err(
            |error| {
                extracted.attach_error_position(
                    error.with_position_of_yaml_node(node),
                    "shared",
                    node.position,
                )
            },
        )?;
        let (uses, key, address) = (&mut manifest.spec.uses, extracted.store_name.clone(), name.to_string());
        let (size, lifetime_ms) = if extracted.is_container {
            let reference = ContainerSource::Bucket(Bucket { s3: address, region: None, secret: None });
            (uses.blobstore.insert(key, reference).and_then(|stated| stated.as_agreed().mesh), None)
        } else {
            let reference =
                StoreSource::Server(StoreServer { redis: Some(address), nats: None, secret: None });
            let stated =
                uses.keyvalue.insert(key, reference).map(|stated| stated.as_agreed()).unwrap_or_default();
            (stated.bytes_max, stated.lifetime_ms)
        };
        let (is_container, bytes_max) =
            (extracted.is_container, size.filter(|_| extracted.has_explicit_size));
        sharing.shared_stores.push(SharedStoreUse {
            name,
            is_container,
            bytes_max,
            value_ttl_ms: lifetime_ms,
            spreads_across_zones: across_zones,
        });
    }
    Ok(sharing)
}

fn resolve_shared_store_name(
    node: &YamlNode,
    key: &str,
    application: Option<&WorkloadName>,
    manifest: &Manifest,
) -> Result<SharedStoreName, ManifestError> {
    let name = match (de::deserialize_node::<bool>(node), application) {
        (Ok(true), Some(application)) => format!("{application}-{key}"),
        (Ok(true), None) => {
            return Err(ManifestError::new(
                "`true` shares a store within an application, but this is a service",
            )
            .help("give the store a name, as in `shared: orders`"));
        }
        (Ok(false), _) => {
            return Err(ManifestError::new("must be a name or `true`")
                .help("for a private store, write `mesh` and remove `shared`"));
        }
        (Err(_), _) => de::deserialize_node::<String>(node)?,
    };
    let foreign =
        name.split_once(orbweave_model::isolation::SEPARATOR).filter(|_| node.scalar_text() == Some(&name));
    let foreign = foreign.and_then(|(namespace, name)| Some((namespace.parse().ok()?, name)));
    let (namespace, name) = foreign.unwrap_or((manifest.metadata.namespace.clone(), &name));
    SharedStoreName::new(&namespace, name).map_err(|error| ManifestError::new(error.to_string()))
}

impl ExtractedSharingFields {
    fn attach_error_position(&self, error: ManifestError, field: &str, place: Place) -> ManifestError {
        let component = self
            .component_name
            .as_ref()
            .map(|component| format!("components.{component}."))
            .unwrap_or_default();
        let kind = if self.is_container { "blobstore" } else { "keyvalue" };
        error.with_field_prefix(&format!("spec.{component}uses.{kind}.{}.{field}", self.store_name), place)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{ManifestFile, parse_document, parse_workloads};
    use orbweave_model::NodeId;
    use orbweave_model::uses::SHARED_STORES_LABEL;

    fn read(kind: &str, spec: &str) -> Result<Vec<ManifestFile>, String> {
        let head = "apiVersion: orbweave.dev/v1alpha1\nmetadata: { name: shop, namespace: team }";
        let mut tree = parse_document(&format!("{head}\nkind: {kind}\nspec: {spec}\n")).unwrap();
        parse_workloads(&mut tree, None).map_err(|error| error.to_string())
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
        let stated = files[0].shared_stores().iter();
        let stated: Vec<_> =
            stated.map(|used| (used.name.to_string(), used.bytes_max, used.value_ttl_ms)).collect();
        let expected = [
            ("shared:shop-a.team".into(), None, Some(3_600_000)),
            ("shared:x.team".into(), Some(2 << 30), None),
        ];
        assert_eq!(stated, expected);
        let found = |file: &ManifestFile| {
            let (options, spec) =
                (file.workload_options(), file.manifest.workload(1, Vec::new(), NodeId([1; 32])));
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
            ("{ shared: false }", "remove `shared`"),
            ("{ shared: orders.other }", "not a valid name"),
            ("{ shared: [a] }", "spec.uses.keyvalue.s.shared: must be"),
            ("{ share: orders }", "`shared`"),
            ("{ shared: a, mesh: 2Gi }", "at most 1Gi"),
            ("{ shared: a, redis: \"redis://c\" }", "exactly one backend"),
            ("{ acrossZones: 3 }", "spec.uses.keyvalue.s.acrossZones: must be true or false"),
        ] {
            let error = read("Service", &service(&format!("keyvalue: {{ s: {store} }}"))).unwrap_err();
            assert!(error.contains(expected), "{store}: {error}");
        }
    }
}
