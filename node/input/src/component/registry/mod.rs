//! Registries of images, by the distribution specification of the Open Container Initiative
//! (`/v2/…`): what `orbweave` reads components from and pushes them to. Only the command line talks to
//! them; the mesh carries components itself.
//!
//! Whatever a registry sends has a bound and is checked against its digest.

mod access;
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
use access::Access;
use exchange::{ExchangeError, read_whole};
use orbweave_failure::Failure;
use reqwest::header::{AUTHORIZATION, HeaderValue};
use reqwest::{Client, RequestBuilder, Response, StatusCode, Url};
use retry::Retries;
use sha2::{Digest, Sha256};
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, SystemTime};

/// Until a connection stands.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(10);
/// What a registry says of an error.
const REASON_BYTES_MAX: usize = 16 << 10;
/// What is shown of that.
const REASON_CHARS_SHOWN: usize = 200;

/// Registries that speak plain HTTP though they are not on this machine.
#[derive(Debug, Clone, Default)]
pub struct PlainHttp(pub Vec<String>);

/// One image's registry, asked for one purpose.
struct Registry {
    http: Client,
    base: Url,
    reference: Reference,
    access: Access,
    authorization: Option<HeaderValue>,
    /// It is on this machine, and has not shown yet whether it uses TLS.
    may_use_tls: bool,
    /// The bytes of the current upload that the connection has taken.
    sent: Arc<AtomicU64>,
}

impl Registry {
    fn open(reference: &Reference, plain: &PlainHttp, may_push: bool) -> Result<Self, Failure> {
        let is_local = reference.is_on_loopback();
        let is_plain = is_local || plain.0.contains(&reference.registry);
        let scheme = if is_plain { "http" } else { "https" };
        let mut http = Client::builder()
            .user_agent(concat!("orbweave/", env!("CARGO_PKG_VERSION")))
            .connect_timeout(CONNECT_TIME_MAX)
            .redirect(reqwest::redirect::Policy::none())
            // Neither a redirection nor the place where tokens are given may fall back to plain HTTP.
            .https_only(!is_plain);
        if is_local {
            http = http.no_proxy();
        }
        let unusable = |e: &dyn Display| Failure::new(format!("{reference} cannot be asked for: {e}"));
        Ok(Self {
            http: http.build().map_err(|e| unusable(&e))?,
            base: Url::parse(&format!("{scheme}://{}/v2/{}/", reference.endpoint(), reference.repository))
                .map_err(|e| unusable(&e))?,
            access: Access::to(reference, may_push),
            reference: reference.clone(),
            authorization: None,
            may_use_tls: is_local && !plain.0.contains(&reference.registry),
            sent: Arc::default(),
        })
    }

    /// A place below the image's name, such as `manifests/1.2`.
    fn url(&self, path: &str) -> Result<Url, Failure> {
        self.base.join(path).map_err(|e| self.broken(&e))
    }

    /// Sends a request that can be repeated, and retries while the registry is busy.
    async fn send(
        &mut self,
        path: &str,
        request: impl Fn(&Client, Url) -> RequestBuilder,
    ) -> Result<Response, Failure> {
        let mut retries = Retries::default();
        loop {
            let outcome = self.send_authorized(self.url(path)?, &request).await?;
            if let Some(response) = self.settle(outcome, &mut retries).await? {
                return Ok(response);
            }
        }
    }

    /// The response if it is final. Otherwise it waits until the next attempt is due.
    async fn settle(
        &self,
        outcome: Result<Response, ExchangeError>,
        retries: &mut Retries,
    ) -> Result<Option<Response>, Failure> {
        let (pause, why) = match outcome {
            Ok(response) => match retries.after_response(response.status(), response.headers()) {
                Some(pause) => (pause, response.status().to_string()),
                None => return Ok(Some(response)),
            },
            Err(error) => match retries.after_interruption().filter(|_| error.is_interruption()) {
                Some(pause) => (pause, error.to_string()),
                None => return Err(self.unreachable(&error)),
            },
        };
        words::note(&format!("{}: {why}; retrying in {:.1} s", self.reference.registry, pause.as_secs_f64()));
        tokio::time::sleep(pause).await;
        Ok(None)
    }

    /// Sends a request, and again with a login if the registry itself asks for one.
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
            let (base, secure_url) =
                secure(&self.base).and_then(|base| Ok((base, secure(&url)?))).map_err(|e| self.broken(&e))?;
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
        self.authorization = self.access.grant(&self.http, challenge.headers()).await?;
        if self.authorization.is_none() {
            return Ok(outcome);
        }
        Ok(self.send_once(request(&self.http, url)).await)
    }

    /// The origin of a response, if that is not the registry's.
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
        self.sent.store(0, std::sync::atomic::Ordering::Relaxed);
        exchange::execute(&self.http, request, &self.sent).await
    }

    fn broken(&self, why: &dyn Display) -> Failure {
        Failure::new(format!(
            "the registry {} gave an answer that makes no sense: {why}",
            self.reference.registry
        ))
        .fix("check the name of the registry")
    }

    fn unreachable(&self, error: &ExchangeError) -> Failure {
        let registry = &self.reference.registry;
        let why = error.to_string();
        let is_plain = self.base.scheme() == "http";
        let failure = Failure::new(format!("the registry {registry} cannot be asked: {why}"));
        let is_tls = error.tls_failure().is_some();
        match (error.is_timeout(), is_tls && !is_plain) {
            (true, _) => failure.fix("try again, or check the network and the name of the registry"),
            (_, true) => failure.fix(format!(
                "if it speaks plain HTTP, say --plain-http {registry}; if its certificate is your own, \
                 name that in SSL_CERT_FILE"
            )),
            _ => failure.fix("start it, or correct its name"),
        }
    }

    /// What the registry refused, with what to do.
    async fn refused(&self, doing: &str, answer: Response) -> Failure {
        let (status, registry) = (answer.status(), &self.reference.registry);
        let (pause, host) =
            (retry::requested_pause(answer.headers(), SystemTime::now()), self.redirected_to(&answer));
        let reason = reason(answer).await;
        if let Some(host) = host {
            return Failure::new(format!("{registry} redirects to {host}, which refuses {doing}: {reason}"))
                .fix("check the registry's storage; your login is never sent to another host");
        }
        let failure = Failure::new(format!("{registry} refuses {doing}: {reason}"));
        let wait = pause.map_or("wait".to_owned(), |pause| format!("wait {} s", pause.as_secs()));
        match status {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                failure.fix(self.access.how_to_log_in(registry))
            }
            StatusCode::TOO_MANY_REQUESTS => {
                failure.fix(format!("{wait}, or log in: {}", self.access.how_to_log_in(registry)))
            }
            _ if status.is_server_error() => failure.fix(format!("{wait}, and try again")),
            _ => failure.fix("check the name of the image, and whether the registry is in order"),
        }
    }
}

/// The digest by which a registry knows these bytes.
fn digest(bytes: &[u8]) -> String {
    format!("sha256:{}", data_encoding::HEXLOWER.encode(&Sha256::digest(bytes)))
}

/// Why a registry refuses, in its own words as far as they can be shown.
async fn reason(answer: Response) -> String {
    let status = answer.status();
    let body = read_whole(answer, REASON_BYTES_MAX).await.ok().flatten().unwrap_or_default();
    let told = serde_json::from_slice::<serde_json::Value>(&body).ok();
    let message = told.as_ref().and_then(|told| {
        let error = told.pointer("/errors/0")?;
        let text = |field| error.get(field).and_then(|text| text.as_str()).filter(|text| !text.is_empty());
        text("message").or_else(|| text("code"))
    });
    match message {
        Some(message) => format!("{} ({status})", printable(message)),
        None => status.to_string(),
    }
}

/// A text from outside without what could steer a terminal, and not too long.
fn printable(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(REASON_CHARS_SHOWN).collect()
}

/// The cause of an error that says least of where it was noticed.
fn innermost(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(next) = cause.source() {
        cause = next;
    }
    cause.to_string()
}
