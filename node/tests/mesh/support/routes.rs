//! The four ways of a request: through the node that runs its guest and through another, on a route that may be
//! repeated and on one that may not.

use super::{Mesh, secs, until, web};
use orbweave_node::ingress::REPLICA_HEADER;
use std::path::Path;

/// The hosts of the idempotent route and of the other. Their workloads are named as they begin.
pub const ROUTES: [&str; 2] = ["again.mesh", "once.mesh"];

impl Mesh {
    /// Two nodes with these flags, the second of which runs the guest on both [`ROUTES`]. `spec` is one more line of
    /// each manifest, and `route` one more field of its route.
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
                until(&format!("a guest's answer for {host} at {}", node.name), secs(20), async || {
                    let answer = web(node.ingress(), host, "/hello/", "").await.ok()?;
                    answer.headers.contains_key(REPLICA_HEADER).then_some(())
                })
                .await;
            }
        }
        mesh
    }
}
