//! Access control for the admin API over TCP. Requests need one of two bearer tokens: read-only or full
//! access. Requests whose `Host` header is not loopback are rejected, which prevents DNS rebinding by other
//! sites.

use super::bind_error::BindError;
use super::metrics_access::MetricsTokenFile;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use http::header::{
    AUTHORIZATION, CACHE_CONTROL, CONTENT_SECURITY_POLICY, HOST, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
    X_FRAME_OPTIONS,
};
use http::uri::Authority;
use http::{HeaderName, HeaderValue, StatusCode};
use orbweave_api::error::ApiError;
use orbweave_dir::{StateDir, random_bytes};
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

/// Security headers added to every response. They restrict a browser to loading from, and connecting to, this
/// node.
const SECURITY_HEADERS: [(HeaderName, &str); 6] = [
    (
        CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'; trusted-types 'none'",
    ),
    (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (X_FRAME_OPTIONS, "DENY"),
    (REFERRER_POLICY, "no-referrer"),
    (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
    // Responses show current state, and a page is specific to the node that served it.
    (CACHE_CONTROL, "no-store"),
];

/// The access level that a token grants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AccessLevel {
    /// Read-only access, excluding secrets and the environment variables of guests.
    ReadOnly,
    /// Full access, equivalent to the Unix socket.
    Full,
}

/// The two bearer tokens of a node's admin API: one for read-only access and one for full access.
#[derive(Debug, Clone)]
pub struct AdminTokens {
    read_only_token: String,
    full_access_token: String,
    metrics_token: Option<MetricsTokenFile>,
}

impl AdminTokens {
    /// Loads the tokens from a state directory, generating any that are missing.
    pub fn load_or_create(dir: &StateDir) -> Result<Self, BindError> {
        Ok(Self {
            read_only_token: load_or_create_token(dir, &dir.read_token())?,
            full_access_token: load_or_create_token(dir, &dir.token())?,
            metrics_token: None,
        })
    }

    /// Generates a single in-memory token for both access levels.
    pub fn generate_in_memory() -> io::Result<Self> {
        let token = data_encoding::HEXLOWER.encode(&random_bytes::<32>()?);
        Ok(Self { read_only_token: token.clone(), full_access_token: token, metrics_token: None })
    }

    /// Returns these tokens together with the operator's token for `/metrics`.
    pub fn with_metrics_token(&self, metrics_token: Option<MetricsTokenFile>) -> Self {
        Self { metrics_token, ..self.clone() }
    }

    /// Returns the token for an access level.
    pub fn token_for(&self, access: AccessLevel) -> &str {
        match access {
            AccessLevel::ReadOnly => &self.read_only_token,
            AccessLevel::Full => &self.full_access_token,
        }
    }

    fn access_level_of_token(&self, given: &str) -> Option<AccessLevel> {
        // Compare hashes, so that timing reveals nothing about the token.
        let equals = |token: &str| blake3::hash(given.as_bytes()) == blake3::hash(token.as_bytes());
        [AccessLevel::Full, AccessLevel::ReadOnly].into_iter().find(|access| equals(self.token_for(*access)))
    }
}

/// Reads the token at `path`, or generates one and stores it there, readable only by the owner.
fn load_or_create_token(dir: &StateDir, path: &Path) -> Result<String, BindError> {
    if dir.has(path)? {
        let stored =
            String::from_utf8_lossy(&dir.read(path)?).trim_matches(['\0', ' ', '\t', '\r', '\n']).to_owned();
        // A power failure can leave the file empty, and an empty token would let any client in.
        if !stored.is_empty() {
            return Ok(stored);
        }
    }
    let bytes: [u8; 32] =
        random_bytes().map_err(|source| BindError::Socket { path: path.to_owned(), source })?;
    let token = data_encoding::HEXLOWER.encode(&bytes);
    dir.write(path, format!("{token}\n").as_bytes())?;
    Ok(token)
}

/// Middleware for all TCP requests: rejects an invalid host or token, records the token's access level in the
/// request, and adds the security headers.
pub async fn authenticate(
    State(tokens): State<Arc<AdminTokens>>,
    mut request: Request,
    next: Next,
) -> Response {
    let is_scrape = match tokens.metrics_token.as_ref().map(|token| token.authorizes_request(&request)) {
        Some(is_permitted) => is_permitted.await.unwrap_or(false),
        None => false,
    };
    let mut response = match check_host_and_token(&tokens, &request, is_scrape) {
        Ok(access) => {
            if let Some(access) = access {
                request.extensions_mut().insert(access);
            }
            next.run(request).await
        }
        Err(refusal) => refusal.into_response(),
    };
    for (name, value) in SECURITY_HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Checks the `Host` header, and returns the access that the request's token grants. `is_scrape` is true for a
/// request to `/metrics` with the metrics token, which grants read access.
fn check_host_and_token(
    tokens: &AdminTokens,
    request: &Request,
    is_scrape: bool,
) -> Result<Option<AccessLevel>, ApiError> {
    let host = request.headers().get(HOST).and_then(|host| host.to_str().ok());
    if !host.is_some_and(is_loopback_host) {
        return Err(ApiError::new(
            StatusCode::MISDIRECTED_REQUEST,
            "the admin API accepts only localhost or a loopback address as the host, but the request names \
             another host",
        )
        .fix(
            "open the admin API as http://localhost:PORT; from another machine, forward the port with ssh \
             -L",
        ));
    }
    let Some(given) = request.headers().get(AUTHORIZATION) else { return Ok(None) };
    let given = given.to_str().ok().and_then(|value| value.strip_prefix("Bearer "));
    let access = given.and_then(|given| tokens.access_level_of_token(given.trim()));
    access
        .or(is_scrape.then_some(AccessLevel::ReadOnly))
        .map(Some)
        .ok_or_else(|| unauthorised_error("invalid token for"))
}

/// Returns whether a `Host` header names loopback. Any port is accepted, because the port may be forwarded.
fn is_loopback_host(host: &str) -> bool {
    let Ok(authority) = host.parse::<Authority>() else { return false };
    let name = authority.host();
    let address = name.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    name.eq_ignore_ascii_case("localhost") || address.is_ok_and(|ip| ip.is_loopback())
}

fn unauthorised_error(problem: &str) -> ApiError {
    ApiError::new(StatusCode::UNAUTHORIZED, format!("{problem} this node's admin API on TCP")).fix(
        "send `Authorization: Bearer …` with the contents of read.token in the state directory, or of \
         admin.token to make changes",
    )
}

/// Middleware that requires at least read-only access.
pub async fn require_read_access(request: Request, next: Next) -> Response {
    match request.extensions().get::<AccessLevel>() {
        Some(_) => next.run(request).await,
        None => unauthorised_error("a token is needed for").into_response(),
    }
}

/// Middleware that requires full access.
pub async fn require_full_access(request: Request, next: Next) -> Response {
    match request.extensions().get::<AccessLevel>() {
        Some(AccessLevel::Full) => next.run(request).await,
        Some(AccessLevel::ReadOnly) => ApiError::new(StatusCode::FORBIDDEN, "this token is read-only")
            .fix("use the contents of admin.token in the state directory")
            .into_response(),
        None => unauthorised_error("a token is needed for").into_response(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_hosts_are_accepted() {
        for host in ["localhost", "LOCALHOST:8082", "127.0.0.1:9", "127.8.8.8", "[::1]:8082", "[::1]"] {
            assert!(is_loopback_host(host), "{host}");
        }
        for host in
            ["", "example.org", "localhost.example.org:8082", "10.0.0.1:8082", "127.0.0.1.nip.io", "@"]
        {
            assert!(!is_loopback_host(host), "{host}");
        }
    }
}
