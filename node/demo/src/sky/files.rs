//! The components and manifests that the demo deploys, written as a user would write them.

use super::alert_sink::ALERT_SERVICE_NAME;
use crate::error::DemoError;
use std::path::{Path, PathBuf};

macro_rules! embed_component {
    ($name:literal) => {
        ($name, include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/assets/", $name)))
    };
}

/// The file name of the urgent job's component, which prints the SHA-256 of its input.
pub const JOB_COMPONENT: &str = "hash-input.wasm";

const COMPONENTS: [(&str, &[u8]); 4] = [
    embed_component!("hash-input.wasm"),
    embed_component!("sea-alert.wasm"),
    embed_component!("publish-request.wasm"),
    embed_component!("print-message.wasm"),
];

/// The name, component and manifest specification of each service.
const SERVICES: [(&str, &str, &str); 4] = [
    (
        "ships-on-board",
        "sea-alert.wasm",
        "replicas: each-node
  env: { ALERTS: alerts.on-board }
  placement: { requires: [tier=satellite] }
  route: { host: ships-on-board.mesh }
  messages: { publish: [alerts.on-board] }",
    ),
    (
        "bent-pipe",
        "publish-request.wasm",
        "replicas: each-node
  placement: { requires: [tier=satellite] }
  route: { host: bent-pipe.mesh }
  messages: { publish: [photos.*] }",
    ),
    (
        "ships-on-land",
        "sea-alert.wasm",
        "replicas: 2
  env: { ALERTS: alerts.on-land }
  placement: { requires: [tier=edge], spread: [{ over: node }] }
  messages: { publish: [alerts.on-land], subscribe: [photos.*] }",
    ),
    (
        ALERT_SERVICE_NAME,
        "print-message.wasm",
        "replicas: 2
  placement: { requires: [tier=cloud], spread: [{ over: node }] }
  messages: { subscribe: [alerts.*] }",
    ),
];

/// Returns the names of all services.
pub fn service_names() -> impl Iterator<Item = &'static str> {
    SERVICES.iter().map(|(name, ..)| *name)
}

/// Writes the components and manifests into `root`, and returns the manifests' paths.
pub fn write_demo_files(root: &Path) -> Result<Vec<PathBuf>, DemoError> {
    for (name, bytes) in COMPONENTS {
        write_atomically(root, name, bytes)?;
    }
    let manifest = |(name, component, spec): &(&str, &str, &str)| {
        let text = format!(
            "apiVersion: orbweave.dev/v1alpha1\nkind: Service\nmetadata: {{ name: {name} }}\nspec:\n  \
             component: {component}\n  version: 0.1.0\n  {spec}\n"
        );
        write_atomically(root, &format!("{name}.yaml"), text.as_bytes())
    };
    SERVICES.iter().map(manifest).collect()
}

/// Writes a file atomically, so that readers never see part of it.
pub fn write_atomically(root: &Path, name: &str, bytes: &[u8]) -> Result<PathBuf, DemoError> {
    let (path, draft) = (root.join(name), root.join(format!("{name}.draft")));
    let written = std::fs::write(&draft, bytes).and_then(|()| std::fs::rename(&draft, &path));
    written.map_err(DemoError::io(format!("write {}", path.display())))?;
    Ok(path)
}
