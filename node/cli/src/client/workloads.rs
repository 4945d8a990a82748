//! Reads workloads from the node, and submits new generations.

use super::staging::{self, Permission};
use crate::output;
use bytes::Bytes;
use http::StatusCode;
use orbweave_api::conflicts::{LineageResponse, VersionView};
use orbweave_api::types::{RolloutState, RolloutView, WorkloadDetails};
use orbweave_api::{ApiError, Client, ClientError};
use orbweave_core::lineage::{ChangeIntent, with_lineage};
use orbweave_core::workload::{Rollout, WorkloadOptions, WorkloadSpec};
use orbweave_failure::Failure;
use orbweave_model::uses::SITE_LABEL;
use orbweave_model::{MeshId, Wall, WorkloadName, limit};
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::SecretKey;
use std::convert::Infallible;
use std::fmt::Display;

/// Fetches the concurrent versions of a workload, the one in effect first. Usually there are none.
pub async fn fetch_conflicts(client: &Client, name: &WorkloadName) -> Result<Vec<VersionView>, Failure> {
    Ok(super::get_json_if_supported(client, &format!("/v1/workloads/{name}/conflicts"))
        .await?
        .unwrap_or_default())
}

/// Fetches a workload's details. Returns `None` if it was never deployed.
pub async fn fetch_workload_details(
    client: &Client,
    name: &WorkloadName,
) -> Result<Option<WorkloadDetails>, Failure> {
    fetch_details_at_path(client, &format!("/v1/workloads/{name}")).await
}

/// Fetches the state of a workload's latest rollout. Returns `None` if it has no previous revision.
pub async fn fetch_rollout(client: &Client, name: &WorkloadName) -> Result<Option<RolloutView>, Failure> {
    Ok(fetch_workload_details(client, name).await?.and_then(|details| details.rollout))
}

/// Like [`fetch_workload_details`], but also queries the nodes that hold the workload's replicas for their
/// details.
pub async fn fetch_workload_details_from_all_holders(
    client: &Client,
    name: &WorkloadName,
) -> Result<Option<WorkloadDetails>, Failure> {
    fetch_details_at_path(client, &format!("/v1/workloads/{name}?everywhere=true")).await
}

async fn fetch_details_at_path(client: &Client, path: &str) -> Result<Option<WorkloadDetails>, Failure> {
    match client.get::<WorkloadDetails>(path).await {
        Ok(known) => Ok(Some(known)),
        Err(ClientError::Refused(ApiError { status: StatusCode::NOT_FOUND, .. })) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Fetches a workload's current specification, which may be a deletion. Returns `None` if it was never
/// deployed.
pub async fn fetch_spec(client: &Client, name: &WorkloadName) -> Result<Option<WorkloadSpec>, Failure> {
    fetch_and_decode_spec(client, name, WorkloadSpec::decode).await
}

/// Like [`fetch_spec`], but also returns `None` if the client has read-only access.
pub async fn fetch_spec_if_allowed(
    client: &Client,
    name: &WorkloadName,
) -> Result<Option<WorkloadSpec>, Failure> {
    match client.get_bytes(&format!("/v1/workloads/{name}/spec")).await {
        Err(ClientError::Refused(ApiError { status: StatusCode::FORBIDDEN, .. })) => Ok(None),
        answer => decode_spec_response(name, answer, WorkloadSpec::decode),
    }
}

/// Fetches the options stored next to a workload's specification. Returns the defaults if there is no record.
pub async fn fetch_workload_options(
    client: &Client,
    name: &WorkloadName,
) -> Result<WorkloadOptions, Failure> {
    Ok(fetch_and_decode_spec(client, name, WorkloadOptions::decode).await?.unwrap_or_default())
}

async fn fetch_and_decode_spec<T, E: Display>(
    client: &Client,
    name: &WorkloadName,
    decode: fn(&[u8]) -> Result<T, E>,
) -> Result<Option<T>, Failure> {
    decode_spec_response(name, client.get_bytes(&format!("/v1/workloads/{name}/spec")).await, decode)
}

fn decode_spec_response<T, E: Display>(
    name: &WorkloadName,
    answer: Result<Bytes, ClientError>,
    decode: fn(&[u8]) -> Result<T, E>,
) -> Result<Option<T>, Failure> {
    match answer {
        Ok(bytes) => decode(&bytes)
            .map(Some)
            .map_err(|e| Failure::new(format!("cannot decode the node's specification of {name}: {e}"))),
        Err(ClientError::Refused(ApiError { status: StatusCode::NOT_FOUND, .. })) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Submits a new generation of a workload, keeping its current options. Returns the generation, which skips those
/// of concurrent versions.
pub async fn submit_workload(
    client: &Client,
    operator: &SecretKey,
    mesh: MeshId,
    name: &WorkloadName,
    spec: &WorkloadSpec,
) -> Result<u64, Failure> {
    // A node of 0.3.0 or earlier leaves out the options that it does not know.
    if !spec.deleted && spec.requires.conditions().any(|condition| condition == SITE_LABEL) {
        let path = format!("/v1/workloads/{name}/conflicts");
        if super::get_json_if_supported::<Vec<VersionView>>(client, &path).await?.is_none() {
            return Err(Failure::new(format!(
                "this node is too old to change {name} without losing some of its settings"
            ))
            .fix("run the command on an upgraded node"));
        }
    }
    let options = fetch_workload_options(client, name).await?;
    submit_workload_with_options(client, operator, mesh, name, (spec, &options)).await
}

pub async fn submit_workload_with_options(
    client: &Client,
    operator: &SecretKey,
    mesh: MeshId,
    name: &WorkloadName,
    next: (&WorkloadSpec, &WorkloadOptions),
) -> Result<u64, Failure> {
    submit_change(client, operator, mesh, name, next, Change::default()).await
}

/// What a submission does, beyond what its specification shows.
#[derive(Clone, Copy, Default)]
pub struct Change<'a> {
    pub intent: ChangeIntent,
    /// The concurrent versions that the user knows of.
    pub resolves: &'a [VersionView],
    pub permission: Permission,
}

/// Asks the node which versions the one with `body` follows. Returns `None` if the node is too old to know.
async fn fetch_lineage(
    client: &Client,
    name: &WorkloadName,
    body: Vec<u8>,
    ChangeIntent { discards, skips_quorum_check, restore }: ChangeIntent,
) -> Result<Option<LineageResponse>, Failure> {
    let discard = discards.map(|id| format!("&discard={}", id.0)).unwrap_or_default();
    let restore = restore
        .map(|of| format!("&restoreFrom={}&restored={}", of.from.0, of.is_complete))
        .unwrap_or_default();
    let path = format!("/v1/workloads/{name}/lineage?withoutQuorum={skips_quorum_check}{discard}{restore}");
    match client.post_bytes(&path, body.into()).await {
        // The submission explains a missing role or an invalid specification better.
        Err(ClientError::Refused(error)) if matches!(error.status.as_u16(), 400 | 403 | 404 | 413) => {
            Ok(None)
        }
        response => {
            Ok(serde_json::from_slice(&response?).map_err(|e| ClientError::Malformed(e.to_string()))?)
        }
    }
}

pub async fn submit_change(
    client: &Client,
    operator: &SecretKey,
    mesh: MeshId,
    name: &WorkloadName,
    (spec, options): (&WorkloadSpec, &WorkloadOptions),
    Change { intent, resolves, permission }: Change<'_>,
) -> Result<u64, Failure> {
    let response = fetch_lineage(client, name, spec.encode_with(options), intent).await?;
    let (lineage, conflicts) = response.map(|of| (Some(of.lineage), of.conflicts)).unwrap_or_default();
    let previous_time =
        fetch_workload_details(client, name).await?.map(|known| Wall(known.workload.created_ms));
    let times =
        previous_time.map(|time| time.0).into_iter().chain(conflicts.iter().map(|version| version.at_ms));
    let hlc = super::timestamps::after(client, times.max()).await?;
    let before = fetch_spec(client, name).await?;
    let mut spec = spec.clone();
    let mut options = staging::without_progress(options);
    if let Some(old) = &before {
        // Nodes ignore invalid options, and a new version must be able to replace them.
        let decode = |body: &[u8]| Ok::<_, Infallible>(WorkloadOptions::decode_lenient(body));
        let old_options = fetch_and_decode_spec(client, name, decode).await?.unwrap_or_default();
        if staging::is_staged(&options) {
            let is_good =
                fetch_rollout(client, name).await?.is_none_or(|view| view.state == RolloutState::Complete);
            staging::carry_over((old, &old_options), is_good, (&mut spec, &mut options), permission);
        }
        if options.websockets.is_none() && staging::previous_has_websockets((old, &old_options), &spec) {
            options.previous_has_websockets = Some(true);
        }
    }
    spec.grow_from(before.as_ref().zip(previous_time), hlc.wall);
    // A generation that is outdated anyway stays so, and the node refuses it.
    if before.is_some_and(|before| before.generation < spec.generation) {
        spec.generation = conflicts
            .iter()
            .fold(spec.generation, |next, other| next.max(other.generation.saturating_add(1)));
    }
    let (spec, options) = (&spec, &options);
    let sign = |spec: &WorkloadSpec| {
        let body = spec.encode_with(options);
        let body = lineage.as_ref().and_then(|lineage| with_lineage(&body, lineage)).unwrap_or(body);
        Record::sign(operator, mesh, RecordKind::WORKLOAD, name.as_str(), hlc, body)
    };
    let mut record = sign(spec);
    if let (true, Some(rollout)) = (record.len() > limit::RECORD_BYTES_MAX, &spec.rollout)
        && rollout.previous.is_some()
        && !staging::is_staged(options)
    {
        output::note(&format!(
            "the specification of {name} is too large to store with the previous revision: all replicas are \
             updated at the same time, and the update cannot be rolled back"
        ));
        let rollout = Some(Rollout { previous: None, ..rollout.clone() });
        record = sign(&WorkloadSpec { rollout, ..spec.clone() });
    }
    if record.len() > limit::RECORD_BYTES_MAX {
        let (size, max) = (record.len(), limit::RECORD_BYTES_MAX);
        return Err(Failure::new(format!(
            "the workload's record is {size} bytes, which exceeds the limit of {max}"
        ))
        .fix("shorten `spec.env`"));
    }
    client.post_bytes("/v1/records", record.into()).await?;
    for VersionView { generation, at_ms, key, .. } in
        conflicts.iter().skip(1).filter(|of| !resolves.contains(of))
    {
        output::warn(&format!(
            "this change also replaces a concurrent change to {name}, which was not in effect: generation \
             {generation} of {} UTC, key {}",
            Wall(*at_ms),
            key.short()
        ));
    }
    Ok(spec.generation)
}
