//! The admin route that returns a workload's component, so that a client can replace one of its parts.

use crate::executor::reclaim::fetch_blob_if_missing;
use crate::inbox::ActorHandle;
use axum::Router;
use axum::extract::{Path, State};
use axum::routing::get;
use bytes::Bytes;
use orbweave_api::ApiError;
use orbweave_model::{Hash, WorkloadName};
use orbweave_net::Net;
use orbweave_trust::{Release, Strict};
use std::path::PathBuf;

/// The handles that are needed to read a component, or to fetch it from a peer.
#[derive(Clone)]
struct ComponentSources {
    actor: ActorHandle,
    net: Net,
    blob_dir: PathBuf,
}

/// Returns the route. It needs full access, because bundled files can be confidential.
pub fn routes(actor: ActorHandle, net: Net, blob_dir: PathBuf) -> Router {
    Router::new()
        .route("/v1/workloads/{name}/components/{hash}", get(get_component))
        .with_state(ComponentSources { actor, net, blob_dir })
}

async fn get_component(
    State(ComponentSources { actor, net, blob_dir }): State<ComponentSources>,
    Path((name, hash)): Path<(String, String)>,
) -> Result<Bytes, ApiError> {
    let name = name.parse::<WorkloadName>().map_err(|e| ApiError::bad_request(e.to_string()))?;
    let hash = hash.parse::<Hash>().map_err(|e| ApiError::bad_request(e.to_string()))?;
    let unknown = ApiError::not_found(format!("no revision of {name} has the component {hash}"));
    let report = actor.query_node(move |node| node.workload(&name)).await;
    let Some(report) = report.ok_or_else(|| ApiError::unavailable("the node is stopping"))? else {
        return Err(unknown);
    };
    let previous = report.spec.rollout.as_ref().and_then(|rollout| rollout.previous.as_ref());
    let original = report.spec.original_before_revocation();
    let releases = [
        Some(&original.as_ref().unwrap_or(&report.spec).release),
        previous.map(|previous| &previous.release),
    ];
    let mut statements = releases.into_iter().flatten().filter_map(|r| Release::read(r, &Strict).ok());
    let size = statements.find(|statement| statement.blake3 == hash).ok_or(unknown)?.size;
    let unavailable = |why: String| {
        ApiError::unavailable(format!("cannot get the component {}: {why}", hash.short()))
            .fix("run the command on a node that runs the workload")
    };
    let mut peers = net.peers();
    peers.sort_by_key(|peer| Some(*peer) != report.spec.origin);
    fetch_blob_if_missing((&net, &blob_dir), hash, size, &peers)
        .await
        .map_err(|e| unavailable(e.to_string()))?;
    let bytes = net.blob(hash).await.map_err(|e| unavailable(e.to_string()))?;
    bytes.ok_or_else(|| unavailable("it was deleted".to_owned()))
}
