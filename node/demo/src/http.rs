//! A minimal HTTP client for a node's ingress, which opens a new connection for each request.

use bytes::Bytes;
use http::response::Parts;
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::rt::TokioIo;
use std::net::Ipv4Addr;
use tokio::net::TcpStream;
use tokio_util::task::AbortOnDropHandle;

/// Maximum size of a response body.
const RESPONSE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Sends a POST request for `host` to the ingress on `port`. Any status other than 200 or 202 is an error.
pub async fn post(port: u16, host: &str, path: &str, body: Bytes) -> Result<(Parts, Bytes), String> {
    let text = |e: &dyn std::fmt::Display| e.to_string();
    let socket = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.map_err(|e| text(&e))?;
    let _ = socket.set_nodelay(true);
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(socket)).await.map_err(|e| text(&e))?;
    let connection = AbortOnDropHandle::new(tokio::spawn(connection));
    let request = Request::post(path).header("host", host).body(Full::new(body)).map_err(|e| text(&e))?;
    let (head, body) = sender.send_request(request).await.map_err(|e| text(&e))?.into_parts();
    let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await.map_err(|e| e.to_string())?.to_bytes();
    drop(connection);
    if matches!(head.status, StatusCode::OK | StatusCode::ACCEPTED) {
        return Ok((head, body));
    }
    let excerpt: String = String::from_utf8_lossy(&body).chars().take(200).collect();
    Err(format!("{}: {}", head.status, excerpt.trim()))
}
