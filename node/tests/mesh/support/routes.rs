//! Sets up the four paths of a request: through the node that runs the guest or through another node, and on
//! an idempotent or a non-idempotent route.

use super::{Mesh, http_request, secs, wait_for};
use orbweave_node::ingress::REPLICA_HEADER;
use std::path::Path;

/// Hosts of the idempotent and the non-idempotent route. Each workload is named after the first label of its
/// host.
pub const ROUTES: [&str; 2] = ["again.mesh", "once.mesh"];

impl Mesh {
    /// Starts two nodes with `flags`, the second of which runs `guest` on both [`ROUTES`]. `spec` is an extra
    /// line for each manifest, and `route` is an extra field for its route.
    pub async fn with_both_routes(guest: &Path, flags: &[&str], spec: &str, route: &str) -> Self {
        let worker = [flags, &["--label=role=worker"]].concat();
        let mesh = Self::start(&[("n1", flags), ("n2", &worker)]).await;
        for (name, idempotent) in [("again", true), ("once", false)] {
            let manifest = format!(
                "apiVersion: orbweave.dev/v1alpha1\nkind: Service\nmetadata:\n  name: {name}\nspec:\n  \
                 component: {}\n  version: 1.0.0\n  placement: {{ requires: [role=worker] }}\n  \
                 route: {{ host: {name}.mesh, idempotent: {idempotent}, {route} }}\n  {spec}\n",
                guest.display()
            );
            mesh.nodes[0].deploy(&manifest).await;
        }
        for node in &mesh.nodes {
            for host in ROUTES {
                wait_for(&format!("a guest's response for {host} at {}", node.name), secs(20), async || {
                    let response = http_request(node.ingress(), host, "/hello/", "").await.ok()?;
                    response.headers.contains_key(REPLICA_HEADER).then_some(())
                })
                .await;
            }
        }
        mesh
    }
}
