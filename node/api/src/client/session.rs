//! Sends requests over a remote user's session, as HTTP/2, and reconnects if it has ended.

use super::ClientError;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, Response};
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use std::time::Duration;
use std::{fmt, io};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Mutex;

/// The silence after which either side of a session sends a ping.
pub const PING_INTERVAL: Duration = Duration::from_secs(10);

/// The byte stream of a session.
pub trait SessionStream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<S: AsyncRead + AsyncWrite + Unpin + Send> SessionStream for S {}

/// Opens an authenticated stream to a node.
pub type Connect =
    Box<dyn Fn() -> BoxFuture<'static, Result<Box<dyn SessionStream>, ClientError>> + Send + Sync>;

type Body = UnsyncBoxBody<Bytes, io::Error>;

pub(super) struct Session {
    connect: Connect,
    sender: Mutex<Option<SendRequest<Body>>>,
}

// A panic leaves at most a closed connection, which the next request replaces.
impl std::panic::RefUnwindSafe for Session {}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Session")
    }
}

impl Session {
    pub fn new(connect: Connect) -> Self {
        Self { connect, sender: Mutex::default() }
    }

    pub async fn send(&self, mut request: Request<Body>) -> Result<Response<Incoming>, ClientError> {
        *request.uri_mut() = format!("http://localhost{}", request.uri()).parse().map_err(broken)?;
        self.sender().await?.send_request(request).await.map_err(broken)
    }

    async fn sender(&self) -> Result<SendRequest<Body>, ClientError> {
        let mut current = self.sender.lock().await;
        if let Some(sender) = current.as_ref().filter(|sender| !sender.is_closed()) {
            return Ok(sender.clone());
        }
        let mut builder = Builder::new(TokioExecutor::new());
        builder.timer(TokioTimer::new()).keep_alive_interval(PING_INTERVAL);
        let (sender, connection) =
            builder.handshake(TokioIo::new((self.connect)().await?)).await.map_err(broken)?;
        tokio::spawn(connection);
        Ok(current.insert(sender).clone())
    }
}

fn broken(error: impl fmt::Display) -> ClientError {
    ClientError::Broken(error.to_string())
}
