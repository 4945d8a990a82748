//! `POST /v1/blobs`: uploads a component.

use crate::admin::shared::AdminStateExtractor;
use axum::Json;
use axum::body::Body;
use axum::extract::State;
use bytes::{Bytes, BytesMut};
use http::header::CONTENT_LENGTH;
use http::{HeaderMap, StatusCode};
use http_body_util::BodyExt;
use orbweave_api::backend::Backend;
use orbweave_api::error::ApiError;
use orbweave_api::types::BlobResponse;
use orbweave_model::limit;

pub(super) async fn upload_component<B: Backend>(
    State(api): AdminStateExtractor<B>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<BlobResponse>, ApiError> {
    let declared =
        headers.get(CONTENT_LENGTH).and_then(|v| v.to_str().ok()?.parse::<u64>().ok()).unwrap_or(0);
    if declared > limit::COMPONENT_BYTES_MAX {
        return Err(component_too_large_error(declared));
    }
    let _permit =
        api.upload_permits.acquire().await.map_err(|_| ApiError::unavailable("the node is stopping"))?;
    let bytes = read_component(body).await?;
    let size = bytes.len() as u64;
    let hash = api.backend.add_blob(bytes).await?;
    Ok(Json(BlobResponse { hash, size }))
}

/// Reads an uploaded component. The size limit is enforced while reading, because the declared length cannot
/// be trusted.
async fn read_component(mut body: Body) -> Result<Bytes, ApiError> {
    let mut bytes = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|e| ApiError::bad_request(format!("the upload was interrupted: {e}")))?;
        let Ok(data) = frame.into_data() else { continue };
        let size = bytes.len() as u64 + data.len() as u64;
        if size > limit::COMPONENT_BYTES_MAX {
            return Err(component_too_large_error(size));
        }
        bytes.extend_from_slice(&data);
    }
    Ok(bytes.freeze())
}

fn component_too_large_error(size: u64) -> ApiError {
    let max = limit::COMPONENT_BYTES_MAX;
    ApiError::new(
        StatusCode::PAYLOAD_TOO_LARGE,
        format!("the component has {size} bytes, which exceeds the limit of {max}"),
    )
    .fix("strip debug information from the component")
}
