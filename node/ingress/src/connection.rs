//! One connection of a client: which version of HTTP it speaks, and within what bounds.

use super::body::IngressBody;
use super::forwarded::Sender;
use super::frame::{HEAD_BYTES_MAX, HEADERS_MAX};
use super::http2::{self, Streams};
use super::mesh::Mesh;
use super::proxies::TrustedProxies;
use super::server;
use super::slow::{DISCARD_TIME_MAX, DISCARDED_BYTES_MAX, STALL_TIME_MAX, StallBound};
use super::tls::ALPN_HTTP_2;
use futures::future::BoxFuture;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, sink};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tracing::debug;

/// A client has this long to begin, from then on as long to send its request line and
/// headers, and as long between two requests: a slow sender cannot hold a connection for ever.
const HEADERS_TIME_MAX: Duration = Duration::from_secs(30);
/// A client of TLS has this long to agree on keys.
const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(10);
/// What a client of HTTP/2 may still take of its last answers once the connection is idle.
const LINGER_TIME_MAX: Duration = Duration::from_secs(60);

/// How a port is served.
pub struct Door {
    /// With TLS, or in the clear.
    pub tls: Option<TlsAcceptor>,
    /// Whose word about a client counts.
    pub proxies: TrustedProxies,
    /// How long a client may leave its answer lying.
    pub stall_time_max: Duration,
}

impl Default for Door {
    /// In the clear, and nobody is trusted.
    fn default() -> Self {
        Self { tls: None, proxies: TrustedProxies::default(), stall_time_max: STALL_TIME_MAX }
    }
}

/// Who answers requests. It hides the type of the mesh, so that hyper's server is compiled in this crate, as one unit,
/// and not scattered over the units of its caller.
pub type Handler = Arc<dyn Fn(Sender, Request<Incoming>) -> Answering + Send + Sync>;
type Answering = BoxFuture<'static, Response<IngressBody>>;

/// The handler of a mesh behind this door.
pub fn handler<M: Mesh>(mesh: M, door: Arc<Door>) -> Handler {
    let shared = Arc::new((mesh, door));
    Arc::new(move |sender, request| {
        let shared = shared.clone();
        Box::pin(async move { server::answer(&shared.0, sender, &shared.1.proxies, request).await })
    })
}

/// Serves one connection until its client or `closing` ends it.
pub fn serve(
    handler: Handler,
    door: Arc<Door>,
    socket: TcpStream,
    from: SocketAddr,
    closing: CancellationToken,
) -> BoxFuture<'static, ()> {
    // Unboxed, the future would be compiled where it is polled.
    Box::pin(served(handler, door, socket, from, closing))
}

async fn served(
    handler: Handler,
    door: Arc<Door>,
    socket: TcpStream,
    from: SocketAddr,
    closing: CancellationToken,
) {
    let _ = socket.set_nodelay(true);
    let opening = tokio::select! {
        opening = timeout(HEADERS_TIME_MAX, opening(&socket)) => opening,
        () = closing.cancelled() => return,
    };
    let Ok(Ok(opening)) = opening else { return };
    let connection = Connection {
        handler,
        sender: Sender { address: from.ip(), https: door.tls.is_some() },
        door: door.clone(),
        closing,
    };
    let socket = StallBound::new(socket, door.stall_time_max);
    let ended = match (&door.tls, opening) {
        (None, Opening::Http2) => connection.http2(socket).await,
        (None, _) => connection.http1(socket).await,
        (Some(tls), Opening::Tls) => connection.tls(tls, socket).await,
        (Some(_), _) => say_https(socket).await.map_err(Into::into),
    };
    if let Err(e) = ended {
        debug!("an HTTP connection ended: {e}");
    }
}

/// What the first bytes of a connection say.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Opening {
    Tls,
    Http1,
    Http2,
}

/// How a client of HTTP/2 begins that knows beforehand with whom it speaks (RFC 9113, section
/// 3.4). No method of HTTP/1.1 is called so.
const PREFACE: &[u8] = b"PRI ";
/// The first byte of TLS: a record of a handshake.
const HANDSHAKE_RECORD: u8 = 0x16;
/// Between two looks at a beginning of which too little is there.
const LOOK_PAUSE: Duration = Duration::from_millis(5);

/// Looks at the first bytes and leaves them where they are.
async fn opening(socket: &TcpStream) -> io::Result<Opening> {
    let mut first = [0; PREFACE.len()];
    loop {
        let length = socket.peek(&mut first).await?;
        match first.get(..length).unwrap_or_default() {
            [] => return Err(io::ErrorKind::UnexpectedEof.into()),
            [HANDSHAKE_RECORD, ..] => return Ok(Opening::Tls),
            PREFACE => return Ok(Opening::Http2),
            // What was seen once is there at once: nothing tells that more has come.
            part if PREFACE.starts_with(part) => sleep(LOOK_PAUSE).await,
            _ => return Ok(Opening::Http1),
        }
    }
}

struct Connection {
    handler: Handler,
    sender: Sender,
    door: Arc<Door>,
    closing: CancellationToken,
}

type Ended = Result<(), Box<dyn std::error::Error + Send + Sync>>;

impl Connection {
    async fn tls<S>(self, tls: &TlsAcceptor, socket: S) -> Ended
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let socket = timeout(HANDSHAKE_TIME_MAX, tls.accept(socket)).await??;
        match socket.get_ref().1.alpn_protocol() {
            Some(ALPN_HTTP_2) => self.http2(socket).await,
            _ => self.http1(socket).await,
        }
    }

    async fn http1<S>(self, socket: S) -> Ended
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let Self { handler, sender, closing, .. } = self;
        let service = service_fn(move |request| {
            let answer = handler(sender, request);
            async move { Ok::<_, Infallible>(answer.await) }
        });
        let serving = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HEADERS_TIME_MAX)
            .max_headers(HEADERS_MAX)
            .max_buf_size(2 * HEAD_BYTES_MAX)
            .serve_connection(TokioIo::new(socket), service);
        tokio::pin!(serving);
        tokio::select! {
            ended = serving.as_mut() => return Ok(ended?),
            () = closing.cancelled() => serving.as_mut().graceful_shutdown(),
        }
        Ok(serving.await?)
    }

    async fn http2<S>(self, socket: S) -> Ended
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let Self { handler, sender, door, closing } = self;
        let streams = Streams::new(door.stall_time_max);
        let service = service_fn(move |request| {
            let answer = handler(sender, request);
            async move { Ok::<_, Infallible>(http2::watched(answer.await)) }
        });
        let serving = http2::builder(streams.clone()).serve_connection(TokioIo::new(socket), service);
        tokio::pin!(serving);
        tokio::select! {
            ended = serving.as_mut() => return Ok(ended?),
            () = streams.abused() => return Err("its client called off too many requests".into()),
            () = streams.idle(HEADERS_TIME_MAX) => serving.as_mut().graceful_shutdown(),
            () = closing.cancelled() => serving.as_mut().graceful_shutdown(),
        }
        // Requests that were under way are answered; a client that is gone is not waited for.
        tokio::select! {
            ended = serving => Ok(ended?),
            () = streams.abused() => Err("its client called off too many requests".into()),
            () = streams.idle(LINGER_TIME_MAX) => Err("its client does not end it".into()),
        }
    }
}

/// Tells a client without TLS where it is.
async fn say_https<S: AsyncRead + AsyncWrite + Unpin>(mut socket: S) -> io::Result<()> {
    const TEXT: &str = "This port speaks HTTPS: ask again with https:// in place of http://\n";
    let answer = format!(
        "HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain; charset=utf-8\r\ncontent-length: {}\r\n\
         connection: close\r\n\r\n{TEXT}",
        TEXT.len()
    );
    socket.write_all(answer.as_bytes()).await?;
    socket.shutdown().await?;
    // Closed over unread bytes, a connection is reset, and the answer lost with it.
    let rest = async { tokio::io::copy(&mut socket.take(DISCARDED_BYTES_MAX as u64), &mut sink()).await };
    timeout(DISCARD_TIME_MAX, rest).await?.map(drop)
}
