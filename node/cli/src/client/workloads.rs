//! Reads workloads from the node, and submits new generations.

use crate::output;
use bytes::Bytes;
use http::StatusCode;
use orbweave_api::types::Describe;
use orbweave_api::{ApiError, Client, ClientError};
use orbweave_core::workload::{Rollout, WorkloadOptions, WorkloadSpec};
use orbweave_failure::Failure;
use orbweave_model::{Hlc, MeshId, Wall, WorkloadName, limit};
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::SecretKey;
use std::fmt::Display;

/// Fetches a workload's details. Returns `None` if it was never deployed.
pub async fn fetch_workload_details(
    client: &Client,
    name: &WorkloadName,
) -> Result<Option<Describe>, Failure> {
    fetch_details_at_path(client, &format!("/v1/workloads/{name}")).await
}

/// Like [`fetch_workload_details`], but also queries the nodes that hold the workload's replicas for their
/// details.
pub async fn fetch_workload_details_from_all_holders(
    client: &Client,
    name: &WorkloadName,
) -> Result<Option<Describe>, Failure> {
    fetch_details_at_path(client, &format!("/v1/workloads/{name}?everywhere=true")).await
}

async fn fetch_details_at_path(client: &Client, path: &str) -> Result<Option<Describe>, Failure> {
    match client.get::<Describe>(path).await {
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

/// Submits a new generation of a workload, keeping its current options.
pub async fn submit_workload(
    client: &Client,
    operator: &SecretKey,
    mesh: MeshId,
    name: &WorkloadName,
    spec: &WorkloadSpec,
) -> Result<(), Failure> {
    let options = fetch_workload_options(client, name).await?;
    submit_workload_with_options(client, operator, mesh, name, (spec, &options)).await
}

pub async fn submit_workload_with_options(
    client: &Client,
    operator: &SecretKey,
    mesh: MeshId,
    name: &WorkloadName,
    (spec, options): (&WorkloadSpec, &WorkloadOptions),
) -> Result<(), Failure> {
    // The timestamp must be later than that of the replaced record, even if the local clock is behind.
    let previous_time =
        fetch_workload_details(client, name).await?.map(|known| Wall(known.workload.created_ms));
    let after = previous_time.map_or(0, |previous_time| previous_time.0 + 1);
    let hlc = Hlc { wall: Wall(output::now_ms().max(after)), count: 0 };
    let before = fetch_spec(client, name).await?;
    let mut spec = spec.clone();
    spec.grow_from(before.as_ref().zip(previous_time), hlc.wall);
    let spec = &spec;
    let sign = |spec: &WorkloadSpec| {
        Record::sign(operator, mesh, RecordKind::WORKLOAD, name.as_str(), hlc, spec.encode_with(options))
    };
    let mut record = sign(spec);
    if let (true, Some(rollout)) = (record.len() > limit::RECORD_BYTES_MAX, &spec.rollout)
        && rollout.previous.is_some()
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
    Ok(())
}
