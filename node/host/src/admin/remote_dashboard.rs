//! The dashboard of a remote user. The command line serves it on loopback, and passes its requests to a node.

use super::access::{self, AccessLevel, AdminTokens};
use super::codes::OneTimeCodes;
use super::dashboard::{CodeRequest, DashboardResponse, TokenResponse, asset_routes};
use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::post;
use axum::{Json, Router, middleware};
use futures::future::BoxFuture;
use http::StatusCode;
use http::header::CONTENT_TYPE;
use http_body_util::BodyExt;
use orbweave_api::access::READ_ONLY_HEADER;
use orbweave_api::{ApiError, Client, ClientError};
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Instant;

/// Listens on a free port. Returns the dashboard's address and token, and the future that serves it.
pub async fn serve_remote_dashboard(
    client: Client,
    may_change: bool,
) -> io::Result<(DashboardResponse, BoxFuture<'static, io::Result<()>>)> {
    let listener = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let (tokens, codes) = (Arc::new(AdminTokens::generate_in_memory()?), Arc::new(OneTimeCodes::default()));
    let token = tokens.token_for(AccessLevel::Full).to_owned();
    let opened = DashboardResponse::new(
        listener.local_addr()?,
        token.clone(),
        codes.issue(AccessLevel::Full, Instant::now())?,
    );
    let redeem = move |Json(CodeRequest { code })| async move {
        let used = ApiError::new(
            StatusCode::UNAUTHORIZED,
            "this one-time link has already been used or has expired",
        );
        codes
            .redeem(&code, Instant::now())
            .map(|_| Json(TokenResponse { token }))
            .ok_or(used.fix("open the printed address"))
    };
    let router = Router::new()
        .fallback(forward)
        .layer(middleware::from_fn(access::require_read_access))
        .merge(asset_routes())
        .route("/v1/dashboard/token", post(redeem))
        .layer(middleware::from_fn_with_state(tokens, access::authenticate))
        .with_state((client, may_change));
    Ok((opened, Box::pin(axum::serve(listener, router).into_future())))
}

async fn forward(
    State((client, may_change)): State<(Client, bool)>,
    request: Request,
) -> Result<Response, ApiError> {
    let target = request.uri().path_and_query().map_or("/", |target| target.as_str());
    let mut head =
        Request::builder().method(request.method()).uri(target).header(CONTENT_TYPE, "application/json");
    if !may_change {
        head = head.header(READ_ONLY_HEADER, "1");
    }
    match client.exchange(head, request.into_body().map_err(io::Error::other).boxed_unsync()).await {
        Ok(response) => Ok(response.map(Body::new)),
        Err(ClientError::Refused(error)) => Err(error),
        Err(error) => Err(ApiError::unavailable(error.to_string())),
    }
}
