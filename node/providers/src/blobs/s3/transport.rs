//! The HTTP transport of the S3 client.

use crate::http::WorkloadHttpClient;
use crate::limit;
use async_trait::async_trait;
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody,
    HttpService,
};
use object_store::{ClientOptions, Result};
use orbweave_wasm::{HttpBody, HttpError as Code, HttpFailure, Timeouts};
use std::fmt;
use std::pin::Pin;
use std::sync::{Mutex, PoisonError};
use std::task::{Context, Poll};

/// An adapter that sends the S3 client's requests to one server through the workload's HTTP client.
#[derive(Clone)]
pub(super) struct S3Transport(pub WorkloadHttpClient);

impl fmt::Debug for S3Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Transport")
    }
}

impl HttpConnector for S3Transport {
    fn connect(&self, _: &ClientOptions) -> Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for S3Transport {
    async fn call(&self, request: HttpRequest) -> std::result::Result<HttpResponse, HttpError> {
        // The body is in memory, so reading it cannot fail.
        let request = request.map(|body| body.map_err(|_| Code::InternalError(None)).boxed_unsync());
        let response =
            self.0.send(request, Timeouts::each(limit::BUCKET_ANSWER)).await.map_err(to_http_error)?;
        Ok(response.map(|body| HttpResponseBody::new(SyncBody(Mutex::new(body)))))
    }
}

/// Converts a failure into the S3 client's error type, whose kind determines whether the request is retried.
fn to_http_error(HttpFailure { code, why }: HttpFailure) -> HttpError {
    let kind = match code {
        Code::ConnectionRefused | Code::ConnectionTimeout | Code::DnsTimeout => HttpErrorKind::Connect,
        Code::HttpResponseTimeout | Code::ConnectionReadTimeout => HttpErrorKind::Timeout,
        Code::ConnectionTerminated | Code::HttpResponseIncomplete => HttpErrorKind::Interrupted,
        _ => HttpErrorKind::Unknown,
    };
    HttpError::new(kind, std::io::Error::other(why.unwrap_or_else(|| format!("{code:?}"))))
}

/// A wrapper that makes a response body `Sync`, as the S3 client requires. Only one task reads the body.
struct SyncBody(Mutex<HttpBody>);

impl SyncBody {
    fn pinned_body(&mut self) -> Pin<&mut HttpBody> {
        Pin::new(self.0.get_mut().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Body for SyncBody {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<std::result::Result<Frame<Bytes>, HttpError>>> {
        self.pinned_body().poll_frame(cx).map_err(|code| to_http_error(code.into()))
    }

    fn size_hint(&self) -> SizeHint {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).size_hint()
    }
}
