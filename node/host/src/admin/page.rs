//! A page of another program than a node, under the rules of the dashboard: on loopback, for names of this
//! machine alone, and with a token.

use super::access::{self, Access, Tokens};
use super::codes::Codes;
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

/// A port on loopback that is open, and what opens the page there.
#[derive(Debug)]
pub struct PageServer {
    listener: TcpListener,
    address: SocketAddr,
    tokens: Arc<Tokens>,
    codes: Arc<Codes>,
}

impl PageServer {
    /// Opens a free port, and draws a token that lasts as long as the server.
    pub async fn bind() -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?;
        Ok(Self { listener, address, tokens: Arc::new(Tokens::drawn()?), codes: Arc::default() })
    }

    /// What opens the page. What stands behind the `#` is sent to nobody.
    pub fn url(&self) -> String {
        format!("http://{}/#token={}", self.address, self.tokens.text(Access::Read))
    }

    /// What opens it once, within a minute: it may be seen by others.
    pub fn url_once(&self) -> io::Result<String> {
        Ok(format!("http://{}/#code={}", self.address, self.codes.draw(Access::Read, Instant::now())?))
    }

    /// Serves until `stop`: `assets` to everybody on this machine, and the rest to whoever has the token.
    pub async fn serve(self, assets: Router, rest: Router, stop: CancellationToken) -> io::Result<()> {
        let codes = Router::new()
            .route("/v1/dashboard/token", post(redeem))
            .with_state((self.codes, self.tokens.clone()));
        let routes = rest
            .route_layer(middleware::from_fn(access::to_read))
            .merge(assets)
            .merge(codes)
            .layer(middleware::from_fn_with_state(self.tokens, access::identify))
            .layer(middleware::map_response(in_own_words));
        // Streams are not waited for: whoever reads them sees them end.
        tokio::select! {
            served = axum::serve(self.listener, routes).into_future() => served,
            () = stop.cancelled() => Ok(()),
        }
    }
}

/// Only a node has files with tokens.
async fn in_own_words(response: Response) -> Response {
    if response.status() != StatusCode::UNAUTHORIZED {
        return response;
    }
    let error = ApiError::new(StatusCode::UNAUTHORIZED, "this page opens only with the token in its address");
    let (mut parts, _) = response.into_parts();
    let (own, body) = error.fix("open the address that was printed").into_response().into_parts();
    parts.headers.extend(own.headers);
    Response::from_parts(parts, body)
}

async fn redeem(
    State((codes, tokens)): State<(Arc<Codes>, Arc<Tokens>)>,
    Json(request): Json<CodeRequest>,
) -> Result<Json<TokenResponse>, ApiError> {
    let worth = codes.redeem(&request.code, Instant::now()).ok_or_else(|| {
        ApiError::new(
            StatusCode::UNAUTHORIZED,
            "this address opens the page once, and was used or is too old",
        )
        .fix("open the address that was printed")
    })?;
    Ok(Json(TokenResponse { token: tokens.text(worth).to_owned() }))
}
