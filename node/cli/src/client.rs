//! Admin API requests that several commands share.

pub(crate) mod fleet;
pub(crate) mod interrupt;
pub(crate) mod naming;
pub(crate) mod nodes;
pub(crate) mod site_records;
pub(crate) mod staging;
pub(crate) mod timestamps;
pub(crate) mod workloads;

use bytes::Bytes;
use orbweave_api::types::BlobResponse;
use orbweave_api::{Client, ClientError};
use orbweave_failure::Failure;
use orbweave_model::Hash;

pub async fn upload_blob(client: &Client, bytes: Bytes) -> Result<Hash, Failure> {
    let expected = Hash::of(&bytes);
    let answer = client.post_bytes("/v1/blobs", bytes).await?;
    let BlobResponse { hash, .. } =
        serde_json::from_slice(&answer).map_err(|e| ClientError::Malformed(e.to_string()))?;
    if hash != expected {
        return Err(Failure::new(format!(
            "the upload was corrupted: the node stored it under the hash {hash}, but the expected hash is \
             {expected}"
        )));
    }
    Ok(hash)
}

/// Sends a GET request to `path` and parses the JSON response. Returns `None` if the node is too old to have
/// the route.
pub async fn get_json_if_supported<T: serde::de::DeserializeOwned>(
    client: &Client,
    path: &str,
) -> Result<Option<T>, Failure> {
    match client.get(path).await {
        Ok(response) => Ok(Some(response)),
        Err(ClientError::Refused(error)) if error.status == http::StatusCode::NOT_FOUND => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Fetches the isolated namespaces. Returns `None` if the node is too old to have any.
pub async fn fetch_access(client: &Client) -> Result<Option<orbweave_api::access::AccessView>, Failure> {
    get_json_if_supported(&client.in_namespace(None), "/v1/access").await
}

/// Returns the isolated namespace that the start of a full name refers to, if there is one.
pub async fn isolated_namespace_of<'n>(client: &Client, name: &'n str) -> Result<Option<&'n str>, Failure> {
    let Some((prefix, _)) = name.split_once(orbweave_model::isolation::SEPARATOR) else { return Ok(None) };
    Ok(is_isolated(client, prefix).await?.then_some(prefix))
}

pub async fn is_isolated(client: &Client, namespace: &str) -> Result<bool, Failure> {
    // The selected namespace is known to exist.
    Ok(namespace != orbweave_model::isolation::DEFAULT
        && (client.namespace().is_some_and(|selected| selected.as_str() == namespace)
            || fetch_access(client)
                .await?
                .is_some_and(|all| all.namespaces.iter().any(|of| of.name == namespace))))
}

pub(crate) fn percent_encode(text: &str) -> String {
    text.bytes().fold(String::new(), |mut encoded, byte| {
        if byte.is_ascii_alphanumeric() {
            encoded.push(byte.into());
        } else {
            encoded += &format!("%{byte:02X}");
        }
        encoded
    })
}
