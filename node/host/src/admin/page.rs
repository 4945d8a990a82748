//! Serves a web page for a program that is not a node, such as the demo. The page has the dashboard's
//! protections: the server listens only on loopback, accepts only loopback host names, and requires a token.

use super::access::{self, AccessLevel, AdminTokens};
use super::codes::OneTimeCodes;
use super::dashboard::{CodeRequest, TokenResponse};
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Json, Router, middleware};
use http::StatusCode;
use orbweave_api::error::ApiError;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// A server for a token-protected web page on a loopback port.
#[derive(Debug)]
pub struct PageServer {
    listener: TcpListener,
    address: SocketAddr,
    tokens: Arc<AdminTokens>,
    one_time_codes: Arc<OneTimeCodes>,
}

impl PageServer {
    /// Binds a free loopback port, and generates a token that is valid for the server's lifetime.
    pub async fn bind() -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?;
        Ok(Self {
            listener,
            address,
            tokens: Arc::new(AdminTokens::generate_in_memory()?),
            one_time_codes: Arc::default(),
        })
    }

    /// Returns the page's URL. The token is in the fragment, which browsers do not send to servers.
    pub fn url(&self) -> String {
        format!("http://{}/#token={}", self.address, self.tokens.token_for(AccessLevel::ReadOnly))
    }

    /// Returns a one-time URL for the page that is valid for a minute. Use it where other users of the
    /// machine may see the URL, such as on a command line.
    pub fn url_once(&self) -> io::Result<String> {
        Ok(format!(
            "http://{}/#code={}",
            self.address,
            self.one_time_codes.issue(AccessLevel::ReadOnly, Instant::now())?
        ))
    }

    /// Serves requests until `stop` is cancelled. The `assets` routes need no token; the `rest` routes
    /// require the page's token.
    pub async fn serve(self, assets: Router, rest: Router, stop: CancellationToken) -> io::Result<()> {
        let codes = Router::new()
            .route("/v1/dashboard/token", post(redeem_code))
            .with_state((self.one_time_codes, self.tokens.clone()));
        let routes = rest
            .route_layer(middleware::from_fn(access::require_read_access))
            .merge(assets)
            .merge(codes)
            .layer(middleware::from_fn_with_state(self.tokens, access::authenticate))
            .layer(middleware::map_response(rewrite_401_response));
        // Do not wait for open streams: their readers see them close.
        tokio::select! {
            served = axum::serve(self.listener, routes).into_future() => served,
            () = stop.cancelled() => Ok(()),
        }
    }
}

/// Replaces the body of a 401 response, because the default message refers to token files that only a node
/// has.
async fn rewrite_401_response(response: Response) -> Response {
    if response.status() != StatusCode::UNAUTHORIZED {
        return response;
    }
    let error = ApiError::new(StatusCode::UNAUTHORIZED, "this page requires the token in its URL");
    let (mut parts, _) = response.into_parts();
    let (own, body) = error.fix("open the full URL that the command printed").into_response().into_parts();
    parts.headers.extend(own.headers);
    Response::from_parts(parts, body)
}

async fn redeem_code(
    State((codes, tokens)): State<(Arc<OneTimeCodes>, Arc<AdminTokens>)>,
    Json(request): Json<CodeRequest>,
) -> Result<Json<TokenResponse>, ApiError> {
    let access = codes.redeem(&request.code, Instant::now()).ok_or_else(|| {
        ApiError::new(StatusCode::UNAUTHORIZED, "this one-time link has already been used or has expired")
            .fix("open the full URL that the command printed")
    })?;
    Ok(Json(TokenResponse { token: tokens.token_for(access).to_owned() }))
}
