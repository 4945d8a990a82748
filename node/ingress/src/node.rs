//! Implements the ingress traits for a real node's streams and services.

use super::body::{BodyError, IngressBody};
use super::failure::CallFailure;
use super::mesh::{Cancelled, LocalService};
use http::{Request, Response};
use http_body_util::BodyExt;
use orbweave_net::SendStream;
use orbweave_wasm::{CallError, Service};
use std::time::Duration;

impl Cancelled for SendStream {
    async fn cancelled(&mut self) {
        // An error means that the link is closed, which also counts as cancellation.
        let _ = self.stopped().await;
    }
}

impl LocalService for Service {
    async fn http(
        &self,
        request: Request<IngressBody>,
        deadline: Duration,
    ) -> Result<Response<IngressBody>, CallFailure> {
        let deadline = deadline.min(self.call_time());
        let response =
            Service::http_stream(self, request, deadline).await.map_err(|e| to_call_failure(e, deadline))?;
        let stopped = |e: orbweave_wasm::BodyError| match e.0.ended_by_host() {
            true => BodyError::from(e),
            false => CallFailure::Trapped(e.0.to_string()).into(),
        };
        Ok(response.map(|body| body.map_err(stopped).boxed_unsync()))
    }

    async fn call(&self, function: &str, args: &str, deadline: Duration) -> Result<String, CallFailure> {
        let deadline = deadline.min(self.call_time());
        Service::call(self, function, args, deadline).await.map_err(|e| to_call_failure(e, deadline))
    }

    async fn call_encoded(
        &self,
        function: &str,
        args: &[u8],
        deadline: Duration,
    ) -> Result<Vec<u8>, CallFailure> {
        let deadline = deadline.min(self.call_time());
        let function = self.resolve(function).map_err(|e| to_call_failure(e, deadline))?;
        Service::call_encoded(self, function, args, deadline).await.map_err(|e| to_call_failure(e, deadline))
    }
}

/// Converts a runtime error into the failure that is reported to the caller.
fn to_call_failure(error: CallError, time_limit: Duration) -> CallFailure {
    match error {
        CallError::NoSuchFunction { .. } | CallError::BadArguments(..) => {
            CallFailure::BadRequest(error.to_string())
        }
        CallError::DeadlineExceeded => CallFailure::DeadlineExceeded(time_limit),
        CallError::NoCapacity => CallFailure::NoCapacity(error.to_string()),
        // The guest is not at fault: the host stopped it to move the workload.
        ended if ended.ended_by_host() => CallFailure::Ended(ended.to_string()),
        other => CallFailure::Trapped(other.to_string()),
    }
}
