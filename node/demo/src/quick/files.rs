//! The files of the short demo: the component and the real satellite image, both embedded in the executable,
//! and the manifest as a user would write it.

use crate::assets::{SATELLITE_IMAGE, SEA_WATCH_COMPONENT};
use crate::error::DemoError;
use std::path::{Path, PathBuf};

/// The name of the workload that the short demo deploys.
pub const WORKLOAD_NAME: &str = "sea-watch";
/// The host name under which every node's ingress serves the workload.
pub const INGRESS_HOST_NAME: &str = "sea-watch.mesh";
/// The number of replicas of the short demo's workload.
pub const REPLICA_COUNT: u32 = 3;

const MANIFEST: &str = "\
apiVersion: orbweave.dev/v1alpha1
kind: Service
metadata:
  name: sea-watch
spec:
  component: sea-watch.wasm
  version: 0.1.0
  replicas: 3
  resources:
    cpu: 100m
    memory: 128Mi
  limits:
    callTime: 10s
    concurrency: 16
  route:
    host: sea-watch.mesh
    # A request whose replica dies is sent again to another one.
    idempotent: true
    deadline: 20s
";

/// Writes the component, image and manifest into `root`, and returns the manifest's path.
pub fn write_demo_files(root: &Path) -> Result<PathBuf, DemoError> {
    write_file(root, "sea-watch.wasm", SEA_WATCH_COMPONENT)?;
    write_file(root, "RGB.byte.tif", SATELLITE_IMAGE)?;
    write_file(root, "sea-watch.yaml", MANIFEST.as_bytes())
}

fn write_file(root: &Path, name: &str, bytes: &[u8]) -> Result<PathBuf, DemoError> {
    let path = root.join(name);
    std::fs::write(&path, bytes).map_err(DemoError::io(format!("write {}", path.display())))?;
    Ok(path)
}
