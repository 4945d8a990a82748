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
use exchange::{ExchangeError, read_body};
use orbweave_failure::Failure;
use reqwest::header::{AUTHORIZATION, HeaderValue};
use reqwest::{Client, RequestBuilder, Response, StatusCode, Url};
use retry::Retries;
use sha2::{Digest, Sha256};
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, SystemTime};

/// Timeout for establishing a connection.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(10);
/// Maximum size of an error response that is read from a registry.
const REASON_BYTES_MAX: usize = 16 << 10;
/// Maximum number of characters of a registry's text that are shown to the user.
const REASON_CHARS_SHOWN: usize = 200;

/// Non-local registries that are contacted over plain HTTP.
#[derive(Debug, Clone, Default)]
pub struct PlainHttp(pub Vec<String>);

/// A registry client for pulling or pushing one image.
struct Registry {
    http: Client,
    base: Url,
    reference: Reference,
    auth: RegistryAuth,
    authorization: Option<HeaderValue>,
    /// Whether the registry is local and has not yet been probed for TLS.
    may_use_tls: bool,
    /// Number of bytes of the current upload that have been passed to the connection.
    bytes_sent: Arc<AtomicU64>,
}

impl Registry {
    fn open(reference: &Reference, plain_http: &PlainHttp, may_push: bool) -> Result<Self, Failure> {
        let is_local = reference.is_on_loopback();
        let is_plain = is_local || plain_http.0.contains(&reference.registry);
        let scheme = if is_plain { "http" } else { "https" };
        let mut http = Client::builder()
            .user_agent(concat!("orbweave/", env!("CARGO_PKG_VERSION")))
            .connect_timeout(CONNECT_TIME_MAX)
            .redirect(reqwest::redirect::Policy::none())
            // Neither redirects nor the token service may downgrade to plain HTTP.
            .https_only(!is_plain);
        if is_local {
            http = http.no_proxy();
        }
        let unusable =
            |e: &dyn Display| Failure::new(format!("cannot create a request for {reference}: {e}"));
        Ok(Self {
            http: http.build().map_err(|e| unusable(&e))?,
            base: Url::parse(&format!("{scheme}://{}/v2/{}/", reference.endpoint(), reference.repository))
                .map_err(|e| unusable(&e))?,
            auth: RegistryAuth::new(reference, may_push),
            reference: reference.clone(),
            authorization: None,
            may_use_tls: is_local && !plain_http.0.contains(&reference.registry),
            bytes_sent: Arc::default(),
        })
    }

    /// Returns the URL of a path within the repository, such as `manifests/1.2`.
    fn url(&self, path: &str) -> Result<Url, Failure> {
        self.base.join(path).map_err(|e| self.invalid_response_failure(&e))
    }

    /// Sends an idempotent request, retrying while the registry is busy.
    async fn send(
        &mut self,
        path: &str,
        request: impl Fn(&Client, Url) -> RequestBuilder,
    ) -> Result<Response, Failure> {
        let mut retries = Retries::default();
        loop {
            let outcome = self.send_authorized(self.url(path)?, &request).await?;
            if let Some(response) = self.finish_or_back_off(outcome, &mut retries).await? {
                return Ok(response);
            }
        }
    }

    /// Returns the response if it is final. Otherwise waits until the next attempt is due and returns `None`.
    async fn finish_or_back_off(
        &self,
        outcome: Result<Response, ExchangeError>,
        retries: &mut Retries,
    ) -> Result<Option<Response>, Failure> {
        let (delay, why) = match outcome {
            Ok(response) => match retries.after_response(response.status(), response.headers()) {
                Some(delay) => (delay, response.status().to_string()),
                None => return Ok(Some(response)),
            },
            Err(error) => match retries.after_interruption().filter(|_| error.is_interruption()) {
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
    ) -> Result<Result<Response, ExchangeError>, Failure> {
        let mut outcome = self.send_once(request(&self.http, url.clone())).await;
        // A server with TLS rejects plain HTTP, or closes the connection.
        let is_rejected = |response: &Response| response.status() == StatusCode::BAD_REQUEST;
        if std::mem::take(&mut self.may_use_tls) && outcome.as_ref().ok().is_none_or(is_rejected) {
            let secure = |url: &Url| Url::parse(&url.as_str().replacen("http", "https", 1));
            let (base, secure_url) = secure(&self.base)
                .and_then(|base| Ok((base, secure(&url)?)))
                .map_err(|e| self.invalid_response_failure(&e))?;
            let second = self.send_once(request(&self.http, secure_url.clone())).await;
            if second
                .as_ref()
                .err()
                .is_none_or(|error| error.tls_failure() == Some(exchange::TlsFailure::Certificate))
            {
                (self.base, url, outcome) = (base, secure_url, second);
            }
        }
        let is_challenge = |response: &&Response| {
            response.status() == StatusCode::UNAUTHORIZED && self.redirected_to(response).is_none()
        };
        let Some(challenge) = outcome.as_ref().ok().filter(is_challenge) else { return Ok(outcome) };
        self.authorization = self.auth.authorize(&self.http, challenge.headers()).await?;
        if self.authorization.is_none() {
            return Ok(outcome);
        }
        Ok(self.send_once(request(&self.http, url)).await)
    }

    /// Returns the origin of a response if it is not the registry's.
    fn redirected_to(&self, response: &Response) -> Option<String> {
        let origin = response.url().origin();
        (origin != self.base.origin()).then(|| origin.ascii_serialization())
    }

    async fn send_once(&self, request: RequestBuilder) -> Result<Response, ExchangeError> {
        let mut request = request.build()?;
        // An upload may go to another host, which gets no token.
        let is_registry = request.url().origin() == self.base.origin();
        if let Some(authorization) = self.authorization.as_ref().filter(|_| is_registry) {
            request.headers_mut().insert(AUTHORIZATION, authorization.clone());
        }
        self.bytes_sent.store(0, std::sync::atomic::Ordering::Relaxed);
        exchange::execute(&self.http, request, &self.bytes_sent).await
    }

    fn invalid_response_failure(&self, why: &dyn Display) -> Failure {
        Failure::new(format!("the registry {} sent an invalid response: {why}", self.reference.registry))
            .fix("check the name of the registry")
    }

    fn connection_failure(&self, error: &ExchangeError) -> Failure {
        let registry = &self.reference.registry;
        let why = error.to_string();
        let is_plain = self.base.scheme() == "http";
        let failure = Failure::new(format!("cannot reach the registry {registry}: {why}"));
        let is_tls = error.tls_failure().is_some();
        match (error.is_timeout(), is_tls && !is_plain) {
            (true, _) => failure.fix("try again, or check the network and the name of the registry"),
            (_, true) => failure.fix(format!(
                "if it uses plain HTTP, pass --plain-http {registry}; if it uses your own certificate, set \
                 SSL_CERT_FILE to that certificate"
            )),
            _ => failure.fix("start the registry, or correct its name"),
        }
    }

    /// Converts an error response from the registry into a failure with a suggested fix.
    async fn rejection_failure(&self, action: &str, response: Response) -> Failure {
        let (status, registry) = (response.status(), &self.reference.registry);
        let (delay, host) =
            (retry::retry_after(response.headers(), SystemTime::now()), self.redirected_to(&response));
        let reason = read_error_message(response).await;
        if let Some(host) = host {
            return Failure::new(format!("{registry} redirects to {host}, which refuses {action}: {reason}"))
                .fix("check the registry's storage; your login is never sent to another host");
        }
        let failure = Failure::new(format!("{registry} refuses {action}: {reason}"));
        let wait = delay.map_or("wait".to_owned(), |delay| format!("wait {} s", delay.as_secs()));
        match status {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => failure.fix(self.auth.login_fix(registry)),
            StatusCode::TOO_MANY_REQUESTS => {
                failure.fix(format!("{wait}, or log in: {}", self.auth.login_fix(registry)))
            }
            _ if status.is_server_error() => failure.fix(format!("{wait}, and try again")),
            _ => failure.fix("check the name of the image, and whether the registry is working"),
        }
    }
}

/// Returns the SHA-256 digest of `bytes` in the registry's format.
fn digest(bytes: &[u8]) -> String {
    format!("sha256:{}", data_encoding::HEXLOWER.encode(&Sha256::digest(bytes)))
}

/// Returns the sanitized error message from a registry's response, with its status.
async fn read_error_message(response: Response) -> String {
    let status = response.status();
    let body = read_body(response, REASON_BYTES_MAX).await.ok().flatten().unwrap_or_default();
    let json = serde_json::from_slice::<serde_json::Value>(&body).ok();
    let message = json.as_ref().and_then(|json| {
        let error = json.pointer("/errors/0")?;
        let text = |field| error.get(field).and_then(|text| text.as_str()).filter(|text| !text.is_empty());
        text("message").or_else(|| text("code"))
    });
    match message {
        Some(message) => format!("{} ({status})", printable(message)),
        None => status.to_string(),
    }
}

/// Truncates untrusted text and removes control characters, so that it is safe to print to a terminal.
fn printable(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(REASON_CHARS_SHOWN).collect()
}

/// Returns the message of an error's root cause.
fn root_cause(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(next) = cause.source() {
        cause = next;
    }
    cause.to_string()
}
