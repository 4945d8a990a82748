//! Who may use the API over TCP: whoever shows a token. There are two, one of which only reads. Pages of
//! other sites reach nothing: a browser that was led here under their name is turned away.

use super::bind_error::BindError;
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

/// What answers may do in a browser: run what this node serves, and ask this node.
const SECURITY: [(HeaderName, &str); 6] = [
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
    // What is shown is true now, and a page belongs to the node that served it.
    (CACHE_CONTROL, "no-store"),
];

/// What a token allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// To read, but neither secrets nor the environment of guests.
    Read,
    /// All that the socket allows.
    Change,
}

/// The tokens of a node.
#[derive(Debug, Clone)]
pub struct Tokens {
    read: String,
    change: String,
}

impl Tokens {
    /// The tokens in a state directory; those that are missing are drawn.
    pub fn of(dir: &StateDir) -> Result<Self, BindError> {
        Ok(Self { read: token(dir, &dir.read_token())?, change: token(dir, &dir.token())? })
    }

    /// One token for both, which lasts as long as the process.
    pub fn drawn() -> io::Result<Self> {
        let token = data_encoding::HEXLOWER.encode(&random_bytes::<32>()?);
        Ok(Self { read: token.clone(), change: token })
    }

    /// The text of a token.
    pub fn text(&self, access: Access) -> &str {
        match access {
            Access::Read => &self.read,
            Access::Change => &self.change,
        }
    }

    fn access(&self, given: &str) -> Option<Access> {
        // Compared by hash: how long it takes says nothing about the token.
        let is = |token: &str| blake3::hash(given.as_bytes()) == blake3::hash(token.as_bytes());
        [Access::Change, Access::Read].into_iter().find(|access| is(self.text(*access)))
    }
}

/// A token: drawn once, kept for the owner to read.
fn token(dir: &StateDir, path: &Path) -> Result<String, BindError> {
    if dir.has(path)? {
        let kept =
            String::from_utf8_lossy(&dir.read(path)?).trim_matches(['\0', ' ', '\t', '\r', '\n']).to_owned();
        // Emptied by a power cut: an empty token would be everybody's.
        if !kept.is_empty() {
            return Ok(kept);
        }
    }
    let bytes: [u8; 32] =
        random_bytes().map_err(|source| BindError::Socket { path: path.to_owned(), source })?;
    let token = data_encoding::HEXLOWER.encode(&bytes);
    dir.write(path, format!("{token}\n").as_bytes())?;
    Ok(token)
}

/// Around all that is served over TCP: notes what the token of a request allows, and refuses wrong ones.
pub async fn identify(State(tokens): State<Arc<Tokens>>, mut request: Request, next: Next) -> Response {
    let mut response = match identified(&tokens, &request) {
        Ok(access) => {
            if let Some(access) = access {
                request.extensions_mut().insert(access);
            }
            next.run(request).await
        }
        Err(refusal) => refusal.into_response(),
    };
    for (name, value) in SECURITY {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

fn identified(tokens: &Tokens, request: &Request) -> Result<Option<Access>, ApiError> {
    let host = request.headers().get(HOST).and_then(|host| host.to_str().ok());
    if !host.is_some_and(is_this_machine) {
        return Err(ApiError::new(
            StatusCode::MISDIRECTED_REQUEST,
            "the admin API answers to localhost and to addresses of loopback only, and the request names another host",
        )
        .fix("open it as http://localhost:PORT; from another machine, forward the port with ssh -L"));
    }
    let Some(given) = request.headers().get(AUTHORIZATION) else { return Ok(None) };
    let given = given.to_str().ok().and_then(|value| value.strip_prefix("Bearer "));
    let access = given.and_then(|given| tokens.access(given.trim()));
    access.map(Some).ok_or_else(|| unauthorised("this is not the token of"))
}

/// Whether a `Host` header names loopback, on whatever port: the port may be a forwarded one.
fn is_this_machine(host: &str) -> bool {
    let Ok(authority) = host.parse::<Authority>() else { return false };
    let name = authority.host();
    let address = name.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    name.eq_ignore_ascii_case("localhost") || address.is_ok_and(|ip| ip.is_loopback())
}

fn unauthorised(what: &str) -> ApiError {
    ApiError::new(StatusCode::UNAUTHORIZED, format!("{what} this node's admin API on TCP")).fix(
        "send `Authorization: Bearer …` with the text of read.token in the state directory, \
             or of admin.token where something is to be changed",
    )
}

/// Lets through whoever may read.
pub async fn to_read(request: Request, next: Next) -> Response {
    match request.extensions().get::<Access>() {
        Some(_) => next.run(request).await,
        None => unauthorised("a token is needed for").into_response(),
    }
}

/// Lets through whoever may do everything.
pub async fn to_change(request: Request, next: Next) -> Response {
    match request.extensions().get::<Access>() {
        Some(Access::Change) => next.run(request).await,
        Some(Access::Read) => ApiError::new(StatusCode::FORBIDDEN, "this token only reads")
            .fix("use the text of admin.token in the state directory")
            .into_response(),
        None => unauthorised("a token is needed for").into_response(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_of_this_machine_are_answered_to() {
        for host in ["localhost", "LOCALHOST:8082", "127.0.0.1:9", "127.8.8.8", "[::1]:8082", "[::1]"] {
            assert!(is_this_machine(host), "{host}");
        }
        for host in
            ["", "example.org", "localhost.example.org:8082", "10.0.0.1:8082", "127.0.0.1.nip.io", "@"]
        {
            assert!(!is_this_machine(host), "{host}");
        }
    }
}
