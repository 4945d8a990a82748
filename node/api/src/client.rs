//! The admin API client. It opens one connection per request, over the Unix socket or loopback TCP, or
//! uses the session of a remote user.

#[doc(hidden)]
pub mod session;

use crate::access::NAMESPACE_HEADER;
use crate::error::ApiError;
use crate::line::{Missing, Skipped};
use bytes::{Buf, Bytes, BytesMut};
use futures::TryStreamExt;
use futures::stream::BoxStream;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use http::{Method, Request, Response};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Body, Frame, Incoming};
use hyper_util::rt::TokioIo;
use orbweave_dir::StateDir;
use orbweave_model::Namespace;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

/// Maximum size of a response that is read into memory.
const RESPONSE_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Maximum length of one line in a streamed response.
const LINE_BYTES_MAX: usize = 1024 * 1024;

/// An error from an admin API request.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// No node is listening on the socket in this state directory.
    #[error("no node runs in {}", .0.display())]
    NotRunning(PathBuf),
    /// Connecting to the node failed.
    #[error("the node cannot be reached at {at}: {source}")]
    Connect {
        /// The socket path or TCP address.
        at: String,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The connection failed before the response was complete.
    #[error("the connection to the node was interrupted: {0}")]
    Broken(String),
    /// The node returned an error.
    #[error(transparent)]
    Refused(#[from] ApiError),
    /// The response could not be parsed.
    #[error("cannot parse the response: {0}")]
    Malformed(String),
}

impl ClientError {
    /// Returns whether the node is unreachable, or disconnected before it responded.
    pub fn is_away(&self) -> bool {
        matches!(self, Self::NotRunning(_) | Self::Connect { .. } | Self::Broken(_))
    }
}

#[derive(Debug, Clone)]
enum AdminEndpoint {
    UnixSocket(StateDir),
    Tcp { address: SocketAddr, token: String },
    Session(Arc<session::Session>),
}

/// A client of one node's admin API.
#[derive(Debug, Clone)]
pub struct Client {
    endpoint: AdminEndpoint,
    namespace: Option<Namespace>,
}

impl Client {
    /// Creates a client that connects to the Unix socket in a state directory.
    pub fn new(dir: &StateDir) -> Self {
        Self { endpoint: AdminEndpoint::UnixSocket(dir.clone()), namespace: None }
    }

    /// Creates a client that connects over loopback TCP with a bearer token.
    pub fn over_tcp(address: SocketAddr, token: String) -> Self {
        Self { endpoint: AdminEndpoint::Tcp { address, token }, namespace: None }
    }

    /// Creates a client for a remote user.
    #[doc(hidden)]
    pub fn over_session(connect: session::Connect) -> Self {
        Self { endpoint: AdminEndpoint::Session(Arc::new(session::Session::new(connect))), namespace: None }
    }

    /// Returns whether this is the client of a remote user.
    #[doc(hidden)]
    pub fn is_remote(&self) -> bool {
        matches!(self.endpoint, AdminEndpoint::Session(_))
    }

    /// Returns a client whose listings are limited to a namespace, or are not limited.
    #[doc(hidden)]
    #[must_use]
    pub fn in_namespace(&self, namespace: Option<Namespace>) -> Self {
        Self { endpoint: self.endpoint.clone(), namespace }
    }

    /// Returns the namespace that listings are limited to.
    #[doc(hidden)]
    pub fn namespace(&self) -> Option<&Namespace> {
        self.namespace.as_ref()
    }

    /// Sends a GET request and parses the JSON response.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, ClientError> {
        parse_json(&read_body(self.send(Method::GET, path, None, Bytes::new()).await?).await?)
    }

    /// Sends a GET request and returns the response body.
    pub async fn get_bytes(&self, path: &str) -> Result<Bytes, ClientError> {
        read_body(self.send(Method::GET, path, None, Bytes::new()).await?).await
    }

    /// Sends a GET request and streams the response body in chunks.
    pub async fn get_pieces(&self, path: &str) -> Result<Pieces, ClientError> {
        Ok(Pieces(self.send(Method::GET, path, None, Bytes::new()).await?.into_body()))
    }

    /// Posts `value` as JSON and parses the JSON response.
    pub async fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        value: &impl Serialize,
    ) -> Result<T, ClientError> {
        let body = serde_json::to_vec(value).map_err(|e| ClientError::Malformed(e.to_string()))?;
        let response = self.send(Method::POST, path, Some("application/json"), body.into()).await?;
        parse_json(&read_body(response).await?)
    }

    /// Posts `bytes` and returns the response body, which may be empty.
    pub async fn post_bytes(&self, path: &str, bytes: Bytes) -> Result<Bytes, ClientError> {
        read_body(self.send(Method::POST, path, Some("application/octet-stream"), bytes).await?).await
    }

    /// Sends a POST request whose body is streamed from `chunks`, so that it need not fit in memory. An error
    /// in the stream aborts the request.
    #[doc(hidden)]
    pub async fn post_stream(
        &self,
        path: &str,
        chunks: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<(), ClientError> {
        let body = StreamBody::new(chunks.map_ok(Frame::data));
        read_body(self.send_body(Method::POST, path, Some("application/octet-stream"), body).await?)
            .await
            .map(drop)
    }

    /// Like [`post_stream`](Self::post_stream), and parses the JSON response.
    #[doc(hidden)]
    pub async fn post_stream_for_json<T: DeserializeOwned>(
        &self,
        path: &str,
        chunks: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<T, ClientError> {
        let body = StreamBody::new(chunks.map_ok(Frame::data));
        let response = self.send_body(Method::POST, path, Some("application/octet-stream"), body).await?;
        parse_json(&read_body(response).await?)
    }

    /// Like [`post_stream`](Self::post_stream), and streams the response, which may start before the request ends.
    #[doc(hidden)]
    pub async fn post_stream_for_pieces(
        &self,
        path: &str,
        chunks: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<Pieces, ClientError> {
        let body = StreamBody::new(chunks.map_ok(Frame::data));
        Ok(Pieces(self.send_body(Method::POST, path, Some("application/x-ndjson"), body).await?.into_body()))
    }

    /// Sends a GET request and streams the response as one JSON value per line.
    pub async fn lines(&self, path: &str) -> Result<Lines, ClientError> {
        let response = self.send(Method::GET, path, None, Bytes::new()).await?;
        Ok(Lines {
            body: response.into_body(),
            buffer: BytesMut::new(),
            bytes_scanned_for_newline: 0,
            is_body_finished: false,
        })
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        content_type: Option<&str>,
        body: Bytes,
    ) -> Result<Response<Incoming>, ClientError> {
        let body = Full::new(body).map_err(|never| match never {});
        self.send_body(method, path, content_type, body).await
    }

    async fn send_body(
        &self,
        method: Method,
        path: &str,
        content_type: Option<&str>,
        body: impl Body<Data = Bytes, Error = io::Error> + Send + 'static,
    ) -> Result<Response<Incoming>, ClientError> {
        let body = body.boxed_unsync();
        let mut request = Request::builder().method(method).uri(path).header(HOST, "localhost");
        if let Some(content_type) = content_type {
            request = request.header(CONTENT_TYPE, content_type);
        }
        let response = self.exchange(request, body).await?;
        if response.status().is_success() {
            return Ok(response);
        }
        Err(error_from_response(response).await)
    }

    /// Sends any request, and returns the response whatever its status.
    #[doc(hidden)]
    pub async fn exchange(
        &self,
        mut request: http::request::Builder,
        body: UnsyncBoxBody<Bytes, io::Error>,
    ) -> Result<Response<Incoming>, ClientError> {
        if let Some(namespace) = &self.namespace {
            request = request.header(NAMESPACE_HEADER, namespace.as_str());
        }
        if let AdminEndpoint::Tcp { token, .. } = &self.endpoint {
            request = request.header(AUTHORIZATION, format!("Bearer {token}"));
        }
        let request = request.body(body).map_err(|e| ClientError::Malformed(e.to_string()))?;
        Ok(match &self.endpoint {
            AdminEndpoint::Session(session) => session.send(request).await?,
            AdminEndpoint::UnixSocket(dir) => send_on_connection(connect_unix(dir).await?, request).await?,
            AdminEndpoint::Tcp { address, .. } => {
                let failed = |source| ClientError::Connect { at: address.to_string(), source };
                send_on_connection(TcpStream::connect(address).await.map_err(failed)?, request).await?
            }
        })
    }
}

async fn connect_unix(dir: &StateDir) -> Result<impl AsyncRead + AsyncWrite + use<>, ClientError> {
    let path = dir.socket();
    let at = path.display().to_string();
    let path = dir
        .socket_checked()
        .map_err(|e| ClientError::Connect { at: at.clone(), source: io::Error::other(e) })?;
    orbweave_platform::connect_local(&path).await.map_err(|source| match source.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => {
            ClientError::NotRunning(dir.path().to_owned())
        }
        _ => ClientError::Connect { at, source },
    })
}

async fn send_on_connection<S>(
    stream: S,
    request: Request<UnsyncBoxBody<Bytes, io::Error>>,
) -> Result<Response<Incoming>, ClientError>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let broken = |e: hyper::Error| ClientError::Broken(e.to_string());
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(broken)?;
    // The task ends with the response body, which also reports any connection error.
    tokio::spawn(connection);
    sender.send_request(request).await.map_err(broken)
}

async fn read_body(response: Response<Incoming>) -> Result<Bytes, ClientError> {
    let limited = http_body_util::Limited::new(response.into_body(), RESPONSE_BYTES_MAX);
    let collected = limited.collect().await.map_err(|e| ClientError::Broken(e.to_string()))?;
    Ok(collected.to_bytes())
}

async fn error_from_response(response: Response<Incoming>) -> ClientError {
    let status = response.status();
    let body = match read_body(response).await {
        Ok(body) => body,
        Err(error) => return error,
    };
    match serde_json::from_slice::<ApiError>(&body) {
        Ok(error) => ApiError { status, ..error }.into(),
        Err(_) => {
            let text: String = String::from_utf8_lossy(&body).chars().take(200).collect();
            ApiError::new(status, format!("the node responded with {status}: {text}")).into()
        }
    }
}

fn parse_json<T: DeserializeOwned>(body: &[u8]) -> Result<T, ClientError> {
    serde_json::from_slice(body).map_err(|e| ClientError::Malformed(e.to_string()))
}

/// A response body that is read in chunks.
#[derive(Debug)]
pub struct Pieces(Incoming);

impl Pieces {
    /// Returns the next chunk, or `None` at the end of the body. A truncated response is an error.
    pub async fn next(&mut self) -> Result<Option<Bytes>, ClientError> {
        while let Some(frame) = self.0.frame().await {
            let frame = frame.map_err(|e| ClientError::Broken(e.to_string()))?;
            if let Ok(chunk) = frame.into_data() {
                return Ok(Some(chunk));
            }
        }
        Ok(None)
    }
}

/// An item of a JSON line stream.
#[derive(Debug)]
pub enum Item<T> {
    /// A value parsed from one line of the stream.
    Value(T),
    /// The number of values that were dropped because the reader was too slow.
    Skipped(u64),
    /// A node that could not be queried.
    Missing(Missing),
}

/// A response that is read as one JSON value per line.
#[derive(Debug)]
pub struct Lines {
    body: Incoming,
    buffer: BytesMut,
    bytes_scanned_for_newline: usize,
    is_body_finished: bool,
}

impl Lines {
    /// Returns the next item, or `None` at the end of the stream. This method is cancel safe.
    pub async fn next<T: DeserializeOwned>(&mut self) -> Result<Option<Item<T>>, ClientError> {
        loop {
            if let Some(end) = self.buffer[self.bytes_scanned_for_newline..].iter().position(|b| *b == b'\n')
            {
                let line = self.buffer.split_to(self.bytes_scanned_for_newline + end);
                self.buffer.advance(1);
                self.bytes_scanned_for_newline = 0;
                if let Ok(Skipped { skipped }) = serde_json::from_slice(&line) {
                    return Ok(Some(Item::Skipped(skipped)));
                }
                if let Ok(missing) = serde_json::from_slice(&line) {
                    return Ok(Some(Item::Missing(missing)));
                }
                return parse_json(&line).map(|value| Some(Item::Value(value)));
            }
            self.bytes_scanned_for_newline = self.buffer.len();
            if self.is_body_finished {
                return Ok(None);
            }
            if self.bytes_scanned_for_newline > LINE_BYTES_MAX {
                return Err(ClientError::Malformed(format!("a line is longer than {LINE_BYTES_MAX} bytes")));
            }
            match self.body.frame().await {
                Some(Ok(frame)) => self.buffer.extend_from_slice(&frame.into_data().unwrap_or_default()),
                Some(Err(e)) => return Err(ClientError::Broken(e.to_string())),
                None => self.is_body_finished = true,
            }
        }
    }
}
