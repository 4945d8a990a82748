//! Access to `GET /metrics` with the operator's metrics token, which is the only part of the admin API that
//! other machines may use.

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::serve::Listener;
use http::header::{AUTHORIZATION, CONNECTION};
use http::{HeaderValue, Method, StatusCode};
use orbweave_api::error::ApiError;
use orbweave_failure::Failure;
use orbweave_ingress::FairPermits;
use std::fs::File;
use std::io::{self, Read};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{DuplexStream, copy_bidirectional, duplex};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

const TOKEN_BYTES_MIN: usize = 16;
const TOKEN_BYTES_MAX: usize = 4_096;
/// Maximum number of concurrent connections to an admin address that is not loopback.
const CONNECTIONS_MAX: usize = 16;
/// Maximum lifetime of such a connection, which serves one request.
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(10);
const CONNECTION_BUFFER_BYTES: usize = 16 * 1024;

/// The file with the metrics token. It is read for each request, so that a new token applies immediately.
#[derive(Debug, Clone)]
pub struct MetricsTokenFile(PathBuf);

impl MetricsTokenFile {
    /// Checks that the file contains a usable token.
    pub fn open(path: &Path) -> Result<Self, Failure> {
        read_token(path).map_err(|error| {
            let path = path.display();
            Failure::new(format!("cannot use the metrics token in {path}: {error}"))
                .fix(format!("create a token with: openssl rand -hex 32 > {path}"))
        })?;
        Ok(Self(path.to_owned()))
    }

    /// Returns whether `request` is `GET /metrics` with this token.
    pub(super) fn authorizes_request(
        &self,
        request: &Request,
    ) -> impl Future<Output = io::Result<bool>> + Send + use<> {
        let is_scrape = request.method() == Method::GET && request.uri().path() == "/metrics";
        let given = request.headers().get(AUTHORIZATION).and_then(|value| value.to_str().ok());
        // Compare hashes, so that timing reveals nothing about the token.
        let given =
            given.and_then(|value| Some(blake3::hash(value.strip_prefix("Bearer ")?.trim().as_bytes())));
        let path = self.0.clone();
        async move {
            let Some(given) = given.filter(|_| is_scrape) else { return Ok(false) };
            let token = tokio::task::spawn_blocking(move || read_token(&path)).await??;
            Ok(blake3::hash(token.as_bytes()) == given)
        }
    }
}

fn read_token(path: &Path) -> io::Result<String> {
    let mut text = String::new();
    File::open(path)?.take(2 * TOKEN_BYTES_MAX as u64).read_to_string(&mut text)?;
    let token = text.trim();
    if (TOKEN_BYTES_MIN..=TOKEN_BYTES_MAX).contains(&token.len())
        && token.bytes().all(|b| b.is_ascii_graphic())
    {
        return Ok(token.to_owned());
    }
    Err(io::Error::other(format!(
        "a token must have {TOKEN_BYTES_MIN} to {TOKEN_BYTES_MAX} ASCII characters, without spaces"
    )))
}

/// Serves `metrics`, a router with only that route, to the holders of `token` until `stop` is cancelled.
pub(super) async fn serve_to_other_machines(
    listener: TcpListener,
    token: MetricsTokenFile,
    metrics: Router,
    stop: CancellationToken,
) -> io::Result<()> {
    let listener = BoundedListener::new(listener);
    let guarded = metrics.layer(middleware::from_fn_with_state(token, require_metrics_token));
    // Not a graceful shutdown, which an unauthenticated client could delay.
    stop.run_until_cancelled(axum::serve(listener, guarded).into_future()).await.unwrap_or(Ok(()))
}

async fn require_metrics_token(
    State(token): State<MetricsTokenFile>,
    request: Request,
    next: Next,
) -> Response {
    let is_permitted = token.authorizes_request(&request);
    let mut response = match is_permitted.await {
        Ok(true) => next.run(request).await,
        Ok(false) => ApiError::new(
            StatusCode::UNAUTHORIZED,
            "this address serves only GET /metrics, with the metrics token",
        )
        .fix("send `Authorization: Bearer …` with the contents of the node's --metrics-token-file")
        .into_response(),
        Err(error) => ApiError::unavailable(format!("the node cannot use its metrics token: {error}"))
            .fix("correct the node's --metrics-token-file")
            .into_response(),
    };
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    response
}

/// A listener that limits the number and lifetime of its connections, so that clients cannot use up the
/// node's file descriptors.
struct BoundedListener {
    listener: TcpListener,
    connection_permits: Arc<Semaphore>,
    connection_shares: Arc<FairPermits>,
}

impl BoundedListener {
    fn new(listener: TcpListener) -> Self {
        Self {
            listener,
            connection_permits: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
            connection_shares: FairPermits::with_capacity(CONNECTIONS_MAX),
        }
    }
}

impl Listener for BoundedListener {
    type Io = DuplexStream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (DuplexStream, SocketAddr) {
        let permit = self.connection_permits.clone().acquire_owned().await;
        let (mut socket, from, share) = loop {
            let (socket, from) = Listener::accept(&mut self.listener).await;
            if let Some(share) = self.connection_shares.try_acquire_for_client(from.ip()) {
                break (socket, from, share);
            }
        };
        let (served, mut relayed) = duplex(CONNECTION_BUFFER_BYTES);
        tokio::spawn(async move {
            let _permits = (share, permit);
            let _ = tokio::time::timeout(CONNECTION_TIME_MAX, copy_bidirectional(&mut socket, &mut relayed))
                .await;
        });
        (served, from)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpSocket;

    #[tokio::test]
    async fn one_client_cannot_take_all_connections() {
        let mut listener = BoundedListener::new(TcpListener::bind("127.0.0.1:0").await.unwrap());
        let (address, mut clients) = (listener.local_addr().unwrap(), Vec::new());
        for client in [1; CONNECTIONS_MAX].into_iter().chain([2]) {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind(([127, 9, 9, client], 0).into()).unwrap();
            clients.push(socket.connect(address).await.unwrap());
        }
        let mut served = Vec::new();
        while served.len() < CONNECTIONS_MAX {
            served.push(listener.accept().await);
        }
        assert_eq!(served.last().unwrap().1, clients.last().unwrap().local_addr().unwrap());
    }
}
