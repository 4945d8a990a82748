//! The fields of a service that the public manifest types lack.
//!
//! Callers can construct those types, so they cannot grow. These fields are moved out of the tree before it is
//! deserialized, and are merged into the published schemas.

mod allow;
pub mod composition;
mod plugins;
pub mod program;
mod reuse;

use super::de;
use super::error::ManifestError;
use super::tree::{YamlNode, YamlValue};
use super::types::ServiceSpec;
use orbweave_model::isolation::ISOLATION_LABEL;
use orbweave_model::uses::{EXTENSIONS_LABEL, Uses};
use schemars::{JsonSchema, SchemaGenerator};
use serde::Deserialize;

/// The extension fields directly under `spec`.
const SPEC_FIELDS: [&str; 5] = ["allow", "reuse", "compose", "stubUnknownImports", "args"];
/// The extension fields in sections of `spec`, with the section's name.
const SECTION_FIELDS: [(&str, &str); 3] =
    [("route", "internal"), ("route", "stripPrefix"), ("uses", "plugins")];

/// The extension fields of one service.
#[derive(Debug, Clone, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Extensions {
    /// Lets one instance handle several requests, one after another. By default each request has a new instance.
    #[serde(default)]
    pub reuse: reuse::Reuse,
    /// Components that are plugged into this one, and run in the same instance.
    #[serde(default)]
    pub compose: composition::Composition,
    /// Whether imports that nothing serves are linked to stubs. Calling a stub fails with the import's name.
    #[serde(default)]
    pub stub_unknown_imports: bool,
    /// The arguments of a program that runs as a service.
    #[serde(default)]
    pub args: program::Arguments,
    /// The permissions for workloads of other isolated namespaces.
    #[serde(default)]
    pub allow: allow::Allow,
    /// Whether the service is in an isolated namespace.
    #[serde(skip)]
    pub is_isolated: bool,
    /// The extension fields of `route`.
    #[serde(default)]
    #[schemars(skip)]
    pub route: RouteExtensions,
    /// The extension fields of `uses`.
    #[serde(default)]
    #[schemars(skip)]
    pub uses: UsesExtensions,
    /// Whether the component is a program. Set once the component has been read.
    #[serde(skip)]
    pub is_program: bool,
    /// Whether the component imports an interface that earlier releases do not serve. Set like `is_program`.
    #[serde(skip)]
    pub has_newer_imports: bool,
}

/// The extension fields of `route`.
#[derive(Debug, Clone, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RouteExtensions {
    /// Whether `path` is removed from a request's path before the component sees it.
    #[serde(default)]
    pub strip_prefix: bool,
    /// Serve only other workloads, under a `.mesh` host, and no clients.
    #[serde(default)]
    pub internal: bool,
}

/// The extension fields of `uses`.
#[derive(Debug, Clone, Default, Deserialize, JsonSchema)]
pub struct UsesExtensions {
    /// The imported interfaces that a plugin serves. The service runs only on nodes that have these plugins.
    #[serde(default)]
    pub plugins: plugins::PluginInterfaces,
}

impl Extensions {
    /// Removes the extension fields from a service's `spec`, and deserializes them.
    pub(super) fn extract(spec: &mut YamlNode) -> Result<Self, ManifestError> {
        let mut fields = spec.split_off(&SPEC_FIELDS);
        if let (YamlValue::Map(sections), YamlValue::Map(extracted)) = (&mut spec.value, &mut fields.value) {
            for (key, section) in sections {
                let own = SECTION_FIELDS.iter().filter(|(name, _)| *name == key.name);
                extracted.push((
                    key.clone(),
                    section.split_off(&own.map(|(_, field)| *field).collect::<Vec<_>>()),
                ));
            }
        }
        let extensions: Self = de::deserialize_node(&fields)?;
        if let (Err(why), Some(allow)) = (extensions.allow.validate(), fields.get("allow")) {
            return Err(ManifestError::new(why).with_field_prefix("allow", allow.position));
        }
        let path = spec.get("route").and_then(|route| route.get("path")?.scalar_text());
        match spec.get("route").filter(|_| extensions.route.strip_prefix && path.is_none()) {
            Some(route) => Err(ManifestError::new("`stripPrefix` needs a `path` to remove")
                .help("add `path`, or remove `stripPrefix`")
                .with_field_prefix("route", route.position)),
            None => Ok(extensions),
        }
    }

    /// Adds the settings that nodes need to `uses`.
    pub(super) fn apply(&self, spec: &ServiceSpec, uses: &mut Uses) {
        uses.permissions = self.allow.permissions();
        uses.is_route_internal = self.route.internal.then_some(true);
        uses.reuse = self.reuse.limits();
        uses.plugins = self.uses.plugins.names().to_vec();
        uses.stubs_unknown_imports = self.stub_unknown_imports.then_some(true);
        let path =
            spec.route.as_ref().and_then(|route| route.path.as_ref()).filter(|_| self.route.strip_prefix);
        let prefix = path.map(|path| path.without_wildcard().trim_end_matches('/'));
        uses.stripped_prefix = prefix.filter(|prefix| !prefix.is_empty()).map(str::to_owned);
    }

    /// Returns the labels that a node needs to run the service. Older nodes run it without reusing instances.
    pub(super) fn required_labels(&self) -> Vec<String> {
        let is_needed =
            self.stub_unknown_imports || self.route.strip_prefix || self.is_program || self.has_newer_imports;
        let isolation = (self.is_isolated || self.route.internal).then(|| ISOLATION_LABEL.to_owned());
        is_needed
            .then(|| EXTENSIONS_LABEL.to_owned())
            .into_iter()
            .chain(isolation)
            .chain(self.uses.plugins.labels())
            .collect()
    }
}

/// Returns the extension fields of the section whose other fields are `known`.
pub(super) fn fields_beside(known: &[&str]) -> &'static [&'static str] {
    match known {
        ["component", "version", "replicas", ..] => &SPEC_FIELDS,
        ["host", "path", ..] => &["stripPrefix", "internal"],
        ["component", "args", ..] => &["outputDir"],
        ["config", "http", ..] => &["plugins"],
        _ => &[],
    }
}

/// Returns the schemas of the extension fields, each with the name of the definition that they extend.
pub(super) fn schemas(generator: &mut SchemaGenerator) -> [(&'static str, schemars::Schema); 3] {
    [
        ("ServiceSpec", Extensions::json_schema(generator)),
        ("Route", RouteExtensions::json_schema(generator)),
        ("Uses", UsesExtensions::json_schema(generator)),
    ]
}
