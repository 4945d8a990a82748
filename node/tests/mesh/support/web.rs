//! Sends HTTP requests to an ingress, each on its own connection.

use bytes::Bytes;
use http::{HeaderMap, Request, StatusCode};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Body, Frame};
use hyper_util::rt::TokioIo;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Maximum time to wait for a response.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(90);

/// A complete HTTP response.
#[derive(Debug)]
pub struct HttpResponse {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl HttpResponse {
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).and_then(|v| v.to_str().ok()).unwrap_or("")
    }
}

/// Sends a GET request, or a POST request if `body` is not empty. Fails if the connection fails, or if the
/// response is truncated or times out.
pub async fn http_request(
    at: SocketAddr,
    host: &str,
    path: &str,
    body: impl Into<Bytes>,
) -> Result<HttpResponse, String> {
    let body: Bytes = body.into();
    let method = if body.is_empty() { "GET" } else { "POST" };
    exchange(at, host, (method, path), "", Full::new(body)).await
}

/// Sends a request with `method` and no body.
pub async fn http_with_method(
    at: SocketAddr,
    host: &str,
    method: &str,
    path: &str,
) -> Result<HttpResponse, String> {
    exchange(at, host, (method, path), "", Full::new(Bytes::new())).await
}

/// Sends a PUT request.
pub async fn http_put(at: SocketAddr, host: &str, path: &str, body: Vec<u8>) -> Result<HttpResponse, String> {
    exchange(at, host, ("PUT", path), "", Full::new(body.into())).await
}

/// Posts a multipart form whose parts are separated by `boundary`, as a browser does.
pub async fn http_post_form(
    at: SocketAddr,
    host: &str,
    path: &str,
    boundary: &str,
    body: Vec<u8>,
) -> Result<HttpResponse, String> {
    let content_type = format!("multipart/form-data; boundary={boundary}");
    exchange(at, host, ("POST", path), &content_type, Full::new(body.into())).await
}

/// Sends a POST request with chunked transfer encoding.
pub async fn http_post_chunked(
    at: SocketAddr,
    host: &str,
    path: &str,
    body: Bytes,
) -> Result<HttpResponse, String> {
    let chunks: Vec<Bytes> = body.chunks(64 * 1024).map(|chunk| body.slice_ref(chunk)).collect();
    let frames = chunks.into_iter().map(|chunk| Ok::<_, Infallible>(Frame::data(chunk)));
    exchange(at, host, ("POST", path), "", StreamBody::new(futures::stream::iter(frames))).await
}

/// Sends only the headers of a POST request with `Expect: 100-continue`, as curl does for large bodies.
/// Returns everything that the node sends until it closes the connection.
pub async fn http_expect_continue(at: SocketAddr, host: &str, length: usize) -> String {
    let mut stream = TcpStream::connect(at).await.unwrap();
    let head = format!(
        "POST / HTTP/1.1\r\nhost: {host}\r\ncontent-length: {length}\r\nexpect: 100-continue\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut received = Vec::new();
    let result = timeout(RESPONSE_TIME_MAX, stream.read_to_end(&mut received)).await;
    result.expect("timed out waiting for a response and the end of the connection").unwrap();
    String::from_utf8_lossy(&received).into_owned()
}

async fn exchange<B>(
    at: SocketAddr,
    host: &str,
    (method, path): (&str, &str),
    content_type: &str,
    body: B,
) -> Result<HttpResponse, String>
where
    B: Body<Data = Bytes, Error = Infallible> + Send + 'static,
{
    let round_trip = async {
        let stream = TcpStream::connect(at).await.map_err(|e| format!("connect: {e}"))?;
        let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await;
        let (mut sender, connection) = handshake.map_err(|e| e.to_string())?;
        let connection = tokio::spawn(connection);
        let mut request = Request::builder().method(method).uri(path).header("host", host);
        if !content_type.is_empty() {
            request = request.header("content-type", content_type);
        }
        let request = request.body(Box::pin(body)).map_err(|e| e.to_string())?;
        let response = sender.send_request(request).await;
        let (parts, body) = response.map_err(|e| format!("no answer: {e}"))?.into_parts();
        let body = body.collect().await.map_err(|e| format!("the answer broke off: {e}"))?.to_bytes();
        connection.abort();
        Ok(HttpResponse { status: parts.status, headers: parts.headers, body })
    };
    timeout(RESPONSE_TIME_MAX, round_trip).await.map_err(|_| "no answer in time".to_owned())?
}
