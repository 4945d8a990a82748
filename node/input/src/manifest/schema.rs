//! Generates the published JSON Schemas from the manifest types. Editors use them for completion and
//! validation.
//!
//! The schemas cover only the canonical forms, so editors mark `replicas: ${N}` and `idempotent: yes` as
//! errors.

use super::model::{Application, Jobs, Manifest};
use schemars::JsonSchema;
use schemars::generate::SchemaSettings;

/// The base URL of the published schemas.
const SCHEMA_BASE_URL: &str = "https://orbweave.dev/schema";

/// Kinds of manifest that have a schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
pub enum SchemaOf {
    /// `kind: Service`
    #[default]
    Service,
    /// `kind: Application`
    Application,
    /// `kind: Jobs`
    Jobs,
}

/// Returns a JSON Schema as text with a trailing newline, as published in `docs/schema/*.v1alpha1.json`.
pub fn schema_text(kind: SchemaOf) -> String {
    match kind {
        SchemaOf::Service => render_schema::<Manifest>("service"),
        SchemaOf::Application => render_schema::<Application>("application"),
        SchemaOf::Jobs => render_schema::<Jobs>("jobs"),
    }
}

fn render_schema<T: JsonSchema>(kind: &str) -> String {
    let mut schema = SchemaSettings::draft2020_12().into_generator().into_root_schema_for::<T>();
    // Jobs share the type of `uses` with services, but refuse plugins.
    for (parent, key) in [("/$defs", "PluginInterfaces"), ("/$defs/Uses/properties", "plugins")] {
        let members = schema.pointer_mut(parent).and_then(|parent| parent.as_object_mut());
        members
            .filter(|_| kind == "jobs")
            .into_iter()
            .for_each(|members| members.retain(|name, _| name != key));
    }
    schema.insert("$id".to_owned(), format!("{SCHEMA_BASE_URL}/{kind}.v1alpha1.json").into());
    schema.insert("title".to_owned(), format!("Orbweave {kind}").into());
    let mut text = serde_json::to_string_pretty(&schema).unwrap_or_default();
    text.push('\n');
    text
}
