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

/// All about a workload; none where there never was one.
pub async fn describe(client: &Client, name: &WorkloadName) -> Result<Option<Describe>, Failure> {
    described(client, &format!("/v1/workloads/{name}")).await
}

/// The same with what the nodes that hold replicas say of them.
pub async fn describe_everywhere(client: &Client, name: &WorkloadName) -> Result<Option<Describe>, Failure> {
    described(client, &format!("/v1/workloads/{name}?everywhere=true")).await
}

async fn described(client: &Client, path: &str) -> Result<Option<Describe>, Failure> {
    match client.get::<Describe>(path).await {
        Ok(known) => Ok(Some(known)),
        Err(ClientError::Refused(ApiError { status: StatusCode::NOT_FOUND, .. })) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// What is wanted of a workload, a deletion too; none where there never was one.
pub async fn spec_of(client: &Client, name: &WorkloadName) -> Result<Option<WorkloadSpec>, Failure> {
    read_spec(client, name, WorkloadSpec::decode).await
}

/// The same; also none for whoever may only read.
pub async fn spec_if_allowed(client: &Client, name: &WorkloadName) -> Result<Option<WorkloadSpec>, Failure> {
    match client.get_bytes(&format!("/v1/workloads/{name}/spec")).await {
        Err(ClientError::Refused(ApiError { status: StatusCode::FORBIDDEN, .. })) => Ok(None),
        answer => decoded(name, answer, WorkloadSpec::decode),
    }
}

/// What its record says beside that; nothing once it is deleted.
pub async fn options_of(client: &Client, name: &WorkloadName) -> Result<WorkloadOptions, Failure> {
    Ok(read_spec(client, name, WorkloadOptions::decode).await?.unwrap_or_default())
}

async fn read_spec<T, E: Display>(
    client: &Client,
    name: &WorkloadName,
    decode: fn(&[u8]) -> Result<T, E>,
) -> Result<Option<T>, Failure> {
    decoded(name, client.get_bytes(&format!("/v1/workloads/{name}/spec")).await, decode)
}

fn decoded<T, E: Display>(
    name: &WorkloadName,
    answer: Result<Bytes, ClientError>,
    decode: fn(&[u8]) -> Result<T, E>,
) -> Result<Option<T>, Failure> {
    match answer {
        Ok(bytes) => decode(&bytes)
            .map(Some)
            .map_err(|e| Failure::new(format!("what the node says of {name} cannot be read: {e}"))),
        Err(ClientError::Refused(ApiError { status: StatusCode::NOT_FOUND, .. })) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Hands a new generation in. What is said beside its specification stays.
pub async fn submit(
    client: &Client,
    operator: &SecretKey,
    mesh: MeshId,
    name: &WorkloadName,
    spec: &WorkloadSpec,
) -> Result<(), Failure> {
    let options = options_of(client, name).await?;
    submit_with(client, operator, mesh, name, (spec, &options)).await
}

pub async fn submit_with(
    client: &Client,
    operator: &SecretKey,
    mesh: MeshId,
    name: &WorkloadName,
    (spec, options): (&WorkloadSpec, &WorkloadOptions),
) -> Result<(), Failure> {
    // After the one that it replaces, also where this machine's clock is behind.
    let said = describe(client, name).await?.map(|known| Wall(known.workload.created_ms));
    let after = said.map_or(0, |said| said.0 + 1);
    let hlc = Hlc { wall: Wall(output::now_ms().max(after)), count: 0 };
    let before = spec_of(client, name).await?;
    let mut spec = spec.clone();
    spec.grow_from(before.as_ref().zip(said), hlc.wall);
    let spec = &spec;
    let sign = |spec: &WorkloadSpec| {
        Record::sign(operator, mesh, RecordKind::WORKLOAD, name.as_str(), hlc, spec.encode_with(options))
    };
    let mut record = sign(spec);
    if let (true, Some(rollout)) = (record.len() > limit::RECORD_BYTES_MAX, &spec.rollout)
        && rollout.previous.is_some()
    {
        output::note(&format!(
            "{name} is too large to carry what ran before: all replicas change at once, and cannot go back"
        ));
        let rollout = Some(Rollout { previous: None, ..rollout.clone() });
        record = sign(&WorkloadSpec { rollout, ..spec.clone() });
    }
    if record.len() > limit::RECORD_BYTES_MAX {
        let (have, max) = (record.len(), limit::RECORD_BYTES_MAX);
        return Err(Failure::new(format!(
            "the workload has {have} bytes in all, more than the {max} allowed"
        ))
        .fix("shorten `spec.env`"));
    }
    client.post_bytes("/v1/records", record.into()).await?;
    Ok(())
}
