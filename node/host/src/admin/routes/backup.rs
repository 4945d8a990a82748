//! The routes from which `orbweave backup` reads a mesh. Stores and containers have [their own](super::store_data).

use super::drain::DrainQueries;
use crate::audit::AuditRequest;
use crate::backup::MeshState;
use crate::executor::reclaim::fetch_blob_if_missing;
use crate::inbox::ActorHandle;
use crate::peers::query::Request;
use crate::queries::forward::{self, Target};
use crate::secrets;
use crate::spares::SpareTransfers;
use axum::Router;
use axum::body::Body;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::routing::{get, post};
use bytes::Bytes;
use futures::future::join_all;
use orbweave_api::ApiError;
use orbweave_core::Node;
use orbweave_core::backup::VoterSlotData;
use orbweave_core::durability::VoterReport;
use orbweave_core::exclusive::EXCLUSIVE_REPLICAS_MAX;
use orbweave_core::vault::VAULT_BYTES_MAX;
use orbweave_ingress::frame;
use orbweave_model::{Hash, WorkloadName, wire};
use orbweave_net::SendStream;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// The kind of query for a voter's data of exclusive work.
pub const SLOT_DATA_QUERY: u8 = 26;
/// Maximum size of the response, with room for the framing of each entry.
const SLOT_DATA_BYTES_MAX: usize = EXCLUSIVE_REPLICAS_MAX as usize * (VAULT_BYTES_MAX + 64 * 1024);
const SLOT_DATA_TIMEOUT: Duration = Duration::from_secs(60);

type Sources = State<(SpareTransfers, DrainQueries)>;

pub fn routes(spares: SpareTransfers, queries: DrainQueries) -> Router {
    Router::new()
        .route("/v1/backup", get(get_mesh_state))
        .route("/v1/backup/blobs/{hash}", get(get_blob))
        .route("/v1/backup/slots/{name}", get(get_slot_data))
        .route("/v1/backup/secrets", post(export_secret))
        .with_state((spares, queries))
}

fn not_caught_up_error() -> ApiError {
    ApiError::unavailable("the node has just started, and may lack records").fix("try again in a moment")
}

async fn get_mesh_state(State((spares, _)): Sources) -> Result<Vec<u8>, ApiError> {
    let contents =
        spares.actor.query_node(Node::backup_contents).await.flatten().ok_or_else(not_caught_up_error)?;
    let (has_whole_audit_log, ()) =
        tokio::join!(spares.catch_up_on_audit_log(), spares.catch_up_on_tickets());
    let audit = Arc::clone(&spares.audit);
    let read_audit_log = move || {
        let (mut request, mut records) = (AuditRequest::default(), Vec::new());
        loop {
            let page = audit.page(&request)?;
            records.extend(page.records);
            let Some(next) = page.next else { return Ok::<_, io::Error>(records) };
            request.start = next;
        }
    };
    let tickets = async { spares.gate.tickets().ok_or(io::ErrorKind::NotConnected)?.snapshots().await };
    let tickets =
        tickets.await.map_err(|error| ApiError::internal(format!("cannot read the tickets: {error}")))?;
    let audit_log = tokio::task::spawn_blocking(read_audit_log).await.ok().and_then(Result::ok);
    let (has_whole_audit_log, audit_log) =
        (has_whole_audit_log && audit_log.is_some(), audit_log.unwrap_or_default());
    let genesis = spares.gate.own_credentials().genesis.into();
    Ok(wire::encode(&MeshState { genesis, contents, audit_log, has_whole_audit_log, tickets }))
}

async fn get_blob(
    State((spares, _)): Sources,
    hash: Result<Path<Hash>, PathRejection>,
) -> Result<Body, ApiError> {
    let Path(hash) = hash.map_err(|error| ApiError::bad_request(error.body_text()))?;
    let size = spares
        .actor
        .query_node(move |node| node.backed_up_blobs().into_iter().find(|blob| blob.hash == hash));
    let size = size
        .await
        .flatten()
        .ok_or_else(|| ApiError::not_found(format!("nothing refers to the blob {hash}")))?
        .size;
    let fetched =
        fetch_blob_if_missing((&spares.net, &spares.gate.large_files()), hash, size, &spares.net.peers())
            .await;
    fetched.map_err(|error| ApiError::unavailable(error.to_string()))?;
    Ok(Body::from_stream(spares.net.blob_in_pieces(hash, 0..size)))
}

async fn get_slot_data(
    State((_, queries)): Sources,
    name: Result<Path<WorkloadName>, PathRejection>,
) -> Result<Vec<u8>, ApiError> {
    let Path(name) = name.map_err(|error| ApiError::bad_request(error.body_text()))?;
    let workload = name.clone();
    let group = queries
        .actor
        .query_node(move |node| node.exclusive(&workload).and(node.voter_group_report(&workload)));
    let group =
        group.await.flatten().ok_or_else(|| ApiError::not_found(format!("{name} has no exclusive data")))?;
    let (queries, workload) = (&queries, &name);
    let query = |voter: VoterReport| async move {
        Some((
            voter.node,
            timeout(SLOT_DATA_TIMEOUT, query_slot_data(queries, voter, workload.clone())).await.ok()??,
        ))
    };
    let copies = join_all(group.voters.into_iter().map(query)).await.into_iter().flatten().collect();
    let merged = queries.actor.query_node(move |node| node.merge_slot_data(&name, copies)).await.flatten();
    merged.map(|slots| wire::encode(&slots)).ok_or_else(|| {
        ApiError::unavailable("no quorum of its voters has provided the data")
            .fix("see `orbweave store ls`, and upgrade voters of an earlier release")
    })
}

async fn query_slot_data(
    queries: &DrainQueries,
    voter: VoterReport,
    workload: WorkloadName,
) -> Option<VoterSlotData> {
    if voter.node == queries.actor.id() {
        return queries.actor.query_node(move |node| node.voter_slot_data(&workload)).await?;
    }
    let remote_zone =
        voter.zone.filter(|zone| *zone != queries.zones.own_zone_name && !queries.net.is_up(voter.node));
    let target = Target { node: voter.node, name: voter.name, remote_zone };
    let request = Request::new(SLOT_DATA_QUERY, workload);
    let mut recv = forward::send_request(&queries.zones, &target, &request).await.ok()?;
    frame::read_sole_head("a voter's data", &mut recv, SLOT_DATA_BYTES_MAX).await.ok()
}

/// Serves a member's query of the kind [`SLOT_DATA_QUERY`].
pub async fn send_slot_data(
    actor: &ActorHandle,
    send: &mut SendStream,
    workload: WorkloadName,
) -> io::Result<()> {
    let data = actor.query_node(move |node| node.voter_slot_data(&workload)).await.flatten();
    let head =
        data.and_then(|data| frame::head_bytes(&data, SLOT_DATA_BYTES_MAX)).ok_or(io::ErrorKind::NotFound)?;
    timeout(SLOT_DATA_TIMEOUT, send.write_all(&head)).await??;
    send.finish()
}

async fn export_secret(State((_, queries)): Sources, permission: Bytes) -> Result<Vec<u8>, ApiError> {
    let bytes = permission.clone();
    if queries.actor.query_node(move |node| node.secrets().check_export(&bytes)).await.flatten().is_none() {
        return Err(ApiError::refused(
            "the request names no secret, or is not signed by an operator at the present time",
        )
        .fix("check the operator key, and the clock of this machine"));
    }
    secrets::export_secret(&queries.secrets, permission.to_vec()).await.ok_or_else(|| {
        ApiError::unavailable("no reachable node of this release has its value")
            .fix("see `orbweave secret ls`")
    })
}
