//! A client for image registries that implement the OCI distribution specification (`/v2/…`), used to pull
//! and push components. Only the command line contacts registries; the mesh distributes components itself.
//!
//! All data from a registry is limited in size and verified against its digest.

mod auth;
mod exchange;
mod image;
mod pull;
mod push;
mod retry;
#[cfg(test)]
mod tests;
mod transfer;

pub use image::Described;
pub use pull::{Pulled, pull};
pub use push::{Pushed, push};

use super::reference::Reference;
use crate::words;
use auth::RegistryAuth;
use exchange::{RegistryRequestError, read_body};
use orbweave_failure::Failure;
use reqwest::header::{AUTHORIZATION, HeaderValue};
use reqwest::{Client, RequestBuilder, Response, StatusCode, Url};
use retry::RetryCounter;
use sha2::{Digest, Sha256};
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, SystemTime};

/// Timeout for establishing a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of an error response that is read from a registry.
const ERROR_BODY_BYTES_MAX: usize = 16 << 10;
/// Maximum number of characters of a registry's text that are shown to the user.
const REGISTRY_MESSAGE_CHARS_MAX: usize = 200;

/// The host names of remote registries that are contacted over plain HTTP instead of HTTPS.
#[derive(Debug, Clone, Default)]
pub struct PlainHttp(pub Vec<String>);

/// A registry client for pulling or pushing one image.
struct RegistryClient {
    http_client: Client,
    repository_url: Url,
    reference: Reference,
    auth: RegistryAuth,
    authorization: Option<HeaderValue>,
    /// Whether to retry over HTTPS if a plain HTTP request fails. Only the first request to a registry on
    /// this machine is retried in this way.
    should_fall_back_to_https: bool,
    /// Number of bytes of the current upload that have been passed to the connection.
    upload_bytes_sent: Arc<AtomicU64>,
}

impl RegistryClient {
    fn open(reference: &Reference, plain_http: &PlainHttp, may_push: bool) -> Result<Self, Failure> {
        let is_local = reference.is_on_loopback();
        let is_plain = is_local || plain_http.0.contains(&reference.registry);
        let scheme = if is_plain { "http" } else { "https" };
        let mut http = Client::builder()
            .user_agent(concat!("orbweave/", env!("CARGO_PKG_VERSION")))
            .connect_timeout(CONNECT_TIMEOUT)
            .redirect(reqwest::redirect::Policy::none())
            // Neither redirects nor the token service may downgrade to plain HTTP.
            .https_only(!is_plain);
        if is_local {
            http = http.no_proxy();
        }
        let unusable =
            |e: &dyn Display| Failure::new(format!("cannot create a request for {reference}: {e}"));
        Ok(Self {
            http_client: http.build().map_err(|e| unusable(&e))?,
            repository_url: Url::parse(&format!(
                "{scheme}://{}/v2/{}/",
                reference.endpoint(),
                reference.repository
            ))
            .map_err(|e| unusable(&e))?,
            auth: RegistryAuth::new(reference, may_push),
            reference: reference.clone(),
            authorization: None,
            should_fall_back_to_https: is_local && !plain_http.0.contains(&reference.registry),
            upload_bytes_sent: Arc::default(),
        })
    }

    /// Returns the URL of a path within the repository, such as `manifests/1.2`.
    fn url_for_path(&self, path: &str) -> Result<Url, Failure> {
        self.repository_url.join(path).map_err(|e| self.invalid_response_failure(&e))
    }

    /// Sends an idempotent request, retrying while the registry is busy.
    async fn send(
        &mut self,
        path: &str,
        request: impl Fn(&Client, Url) -> RequestBuilder,
    ) -> Result<Response, Failure> {
        let mut retries = RetryCounter::default();
        loop {
            let outcome = self.send_authorized(self.url_for_path(path)?, &request).await?;
            if let Some(response) = self.accept_response_or_wait_for_retry(outcome, &mut retries).await? {
                return Ok(response);
            }
        }
    }

    /// Returns the response if the request should not be retried. Otherwise waits for the retry delay and
    /// returns `None`.
    async fn accept_response_or_wait_for_retry(
        &self,
        outcome: Result<Response, RegistryRequestError>,
        retries: &mut RetryCounter,
    ) -> Result<Option<Response>, Failure> {
        let (delay, why) = match outcome {
            Ok(response) => match retries.retry_delay_after_response(response.status(), response.headers()) {
                Some(delay) => (delay, response.status().to_string()),
                None => return Ok(Some(response)),
            },
            Err(error) => match retries
                .retry_delay_after_broken_connection()
                .filter(|_| error.is_connection_interrupted())
            {
                Some(delay) => (delay, error.to_string()),
                None => return Err(self.connection_failure(&error)),
            },
        };
        words::note(&format!("{}: {why}; retrying in {:.1} s", self.reference.registry, delay.as_secs_f64()));
        tokio::time::sleep(delay).await;
        Ok(None)
    }

    /// Sends a request, and repeats it with credentials if the registry itself responds with an
    /// authentication challenge.
    async fn send_authorized(
        &mut self,
        mut url: Url,
        request: &impl Fn(&Client, Url) -> RequestBuilder,
    ) -> Result<Result<Response, RegistryRequestError>, Failure> {
        let mut outcome = self.send_once(request(&self.http_client, url.clone())).await;
        // A server with TLS rejects plain HTTP, or closes the connection.
        let is_rejected = |response: &Response| response.status() == StatusCode::BAD_REQUEST;
        if std::mem::take(&mut self.should_fall_back_to_https)
            && outcome.as_ref().ok().is_none_or(is_rejected)
        {
            let secure = |url: &Url| Url::parse(&url.as_str().replacen("http", "https", 1));
            let (base, secure_url) = secure(&self.repository_url)
                .and_then(|base| Ok((base, secure(&url)?)))
                .map_err(|e| self.invalid_response_failure(&e))?;
            let second = self.send_once(request(&self.http_client, secure_url.clone())).await;
            if second
                .as_ref()
                .err()
                .is_none_or(|error| error.tls_failure() == Some(exchange::TlsFailure::CertificateRejected))
            {
                (self.repository_url, url, outcome) = (base, secure_url, second);
            }
        }
        let is_challenge = |response: &&Response| {
            response.status() == StatusCode::UNAUTHORIZED && self.redirected_origin(response).is_none()
        };
        let Some(challenge) = outcome.as_ref().ok().filter(is_challenge) else { return Ok(outcome) };
        self.authorization = self.auth.authorize(&self.http_client, challenge.headers()).await?;
        if self.authorization.is_none() {
            return Ok(outcome);
        }
        Ok(self.send_once(request(&self.http_client, url)).await)
    }

    /// Returns the origin (scheme, host and port) that sent `response`, if the request was redirected away
    /// from the registry.
    fn redirected_origin(&self, response: &Response) -> Option<String> {
        let origin = response.url().origin();
        (origin != self.repository_url.origin()).then(|| origin.ascii_serialization())
    }

    async fn send_once(&self, request: RequestBuilder) -> Result<Response, RegistryRequestError> {
        let mut request = request.build()?;
        // An upload may go to another host, which gets no token.
        let is_registry = request.url().origin() == self.repository_url.origin();
        if let Some(authorization) = self.authorization.as_ref().filter(|_| is_registry) {
            request.headers_mut().insert(AUTHORIZATION, authorization.clone());
        }
        self.upload_bytes_sent.store(0, std::sync::atomic::Ordering::Relaxed);
        exchange::execute_with_redirects(&self.http_client, request, &self.upload_bytes_sent).await
    }

    fn invalid_response_failure(&self, why: &dyn Display) -> Failure {
        Failure::new(format!("the registry {} sent an invalid response: {why}", self.reference.registry))
            .fix("check the name of the registry")
    }

    fn connection_failure(&self, error: &RegistryRequestError) -> Failure {
        let registry = &self.reference.registry;
        let why = error.to_string();
        let is_plain = self.repository_url.scheme() == "http";
        let failure = Failure::new(format!("cannot reach the registry {registry}: {why}"));
        let is_tls = error.tls_failure().is_some();
        match (error.is_timeout(), is_tls && !is_plain) {
            (true, _) => failure.fix("try again, or check the network and the name of the registry"),
            (_, true) => failure.fix(format!(
                "if the registry uses plain HTTP, pass --plain-http {registry}; if it uses your own \
                 certificate, set SSL_CERT_FILE to that certificate"
            )),
            _ => failure.fix("start the registry, or correct its name"),
        }
    }

    /// Converts an error response from the registry into a failure with a suggested fix.
    async fn failure_from_error_response(&self, action: &str, response: Response) -> Failure {
        let (status, registry) = (response.status(), &self.reference.registry);
        let (delay, host) = (
            retry::parse_retry_after(response.headers(), SystemTime::now()),
            self.redirected_origin(&response),
        );
        let reason = read_error_message(response).await;
        if let Some(host) = host {
            return Failure::new(format!("{registry} redirects to {host}, which refuses {action}: {reason}"))
                .fix(
                    "check the server to which the registry redirects; it must accept the request without \
                     your login, which is sent only to the registry",
                );
        }
        let failure = Failure::new(format!("{registry} refuses {action}: {reason}"));
        let wait = delay.map_or("wait".to_owned(), |delay| format!("wait {} s", delay.as_secs()));
        match status {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                failure.fix(self.auth.login_failure_hint(registry))
            }
            StatusCode::TOO_MANY_REQUESTS => {
                failure.fix(format!("{wait}, or log in: {}", self.auth.login_failure_hint(registry)))
            }
            _ if status.is_server_error() => failure.fix(format!("{wait}, and try again")),
            _ => failure.fix("check the name of the image, and whether the registry is working"),
        }
    }
}

/// Returns the SHA-256 digest of `bytes` in the registry's format.
fn sha256_digest(bytes: &[u8]) -> String {
    format!("sha256:{}", data_encoding::HEXLOWER.encode(&Sha256::digest(bytes)))
}

/// Returns the sanitized error message from a registry's response, with its status.
async fn read_error_message(response: Response) -> String {
    let status = response.status();
    let body = read_body(response, ERROR_BODY_BYTES_MAX).await.ok().flatten().unwrap_or_default();
    let json = serde_json::from_slice::<serde_json::Value>(&body).ok();
    let message = json.as_ref().and_then(|json| {
        let error = json.pointer("/errors/0")?;
        let text = |field| error.get(field).and_then(|text| text.as_str()).filter(|text| !text.is_empty());
        text("message").or_else(|| text("code"))
    });
    match message {
        Some(message) => format!("{} ({status})", sanitize_for_terminal(message)),
        None => status.to_string(),
    }
}

/// Truncates untrusted text and removes control characters, so that it is safe to print to a terminal.
fn sanitize_for_terminal(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(REGISTRY_MESSAGE_CHARS_MAX).collect()
}

/// Returns the message of an error's root cause.
fn root_cause_message(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(next) = cause.source() {
        cause = next;
    }
    cause.to_string()
}
