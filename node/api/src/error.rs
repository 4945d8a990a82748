//! Admin API errors, each with a description and an optional fix.

use axum::Json;
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use orbweave_ingress::CallFailure;
use orbweave_model::WorkloadName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An error response of the admin API. After a 4xx status, nothing was changed. After a 5xx status, a write
/// may have been applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error, JsonSchema)]
#[error("{error}")]
pub struct ApiError {
    /// The HTTP status code.
    #[serde(skip, default = "internal_error_status")]
    pub status: StatusCode,
    /// A description of the error.
    pub error: String,
    /// The suggested fix, if one is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fix: Option<String>,
}

fn internal_error_status() -> StatusCode {
    StatusCode::INTERNAL_SERVER_ERROR
}

impl ApiError {
    /// Creates an error with the given status.
    pub fn new(status: StatusCode, error: impl Into<String>) -> Self {
        Self { status, error: error.into(), fix: None }
    }

    /// Creates a 400 error: the request is malformed or invalid.
    pub fn bad_request(error: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, error)
    }

    /// Creates a 404 error: the resource does not exist on this node.
    pub fn not_found(error: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, error)
    }

    /// Creates a 422 error: the request is well-formed but was rejected, for example because of its
    /// signature, permissions or ordering.
    pub fn refused(error: impl Into<String>) -> Self {
        Self::new(StatusCode::UNPROCESSABLE_ENTITY, error)
    }

    /// Creates a 503 error: the request cannot be served now, but may succeed later.
    pub fn unavailable(error: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, error)
    }

    /// Creates a 500 error: the node itself failed.
    pub fn internal(error: impl Into<String>) -> Self {
        Self::new(internal_error_status(), error)
    }

    /// Creates the error for a failed function call, with a suggested fix.
    pub fn of_call(failure: &CallFailure, workload: &WorkloadName) -> Self {
        let error = Self::new(failure.status(), format!("{}: {failure}", failure.word()));
        match failure {
            CallFailure::NoSuchWorkload(_) => error.fix("see `orbweave get`"),
            CallFailure::NoReplica(_) | CallFailure::NotHere | CallFailure::NoCapacity(_) => {
                error.fix(format!("see `orbweave describe {workload}` for the reason"))
            }
            CallFailure::Unreachable { .. } => error.fix("see `orbweave nodes`; the call can be retried"),
            CallFailure::Broken { .. } | CallFailure::Ended(_) => {
                error.fix("the call may have run; retry only if repeating it is safe")
            }
            CallFailure::DeadlineExceeded(_) => {
                error.fix("allow more time with --deadline, and with `limits.callTime` in the manifest")
            }
            CallFailure::BadRequest(_) => error.fix(format!(
                "`orbweave describe {workload}` lists the functions; write the arguments in WAVE \
                     (WebAssembly Value Encoding)"
            )),
            CallFailure::Trapped(_) => {
                error.fix(format!("see `orbweave logs {workload}` on the node that ran the call"))
            }
        }
    }

    /// Adds a suggested fix.
    #[must_use]
    pub fn fix(mut self, fix: impl Into<String>) -> Self {
        self.fix = Some(fix.into());
        self
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (self.status, Json(self)).into_response()
    }
}
