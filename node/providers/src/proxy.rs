//! Connections to the HTTP proxy of the node's environment, and tunnels through it.

use crate::connect::{AbortOnDropTask, ConnectError, WorkloadEgress};
use hyper_util::client::proxy::matcher::Intercept;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// Time for the node's own lookup of a host. A site with a proxy may have no DNS for outside names.
pub(crate) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
const RESPONSE_HEAD_BYTES_MAX: usize = 8 << 10;

/// Names a host in errors. Workloads do not learn the proxy's address.
pub(crate) fn describe(host: &str) -> String {
    format!("{host} (through this node's proxy)")
}

/// Connects to the proxy. With `is_tunnel`, the stream then leads to the host.
pub(crate) async fn open(
    egress: &WorkloadEgress,
    proxy: &Intercept,
    (host, port): (&str, u16),
    is_tunnel: bool,
) -> Result<TcpStream, ConnectError> {
    let uri = proxy.uri();
    let opened = async {
        let name = uri.host().filter(|_| uri.scheme_str() == Some("http"));
        let name = name.ok_or_else(|| io::Error::other("only http:// proxies are supported"))?;
        let mut stream =
            TcpStream::connect((name.trim_matches(['[', ']']), uri.port_u16().unwrap_or(80))).await?;
        stream.set_nodelay(true)?;
        if is_tunnel {
            request_tunnel(&mut stream, proxy, (host, port)).await?;
        }
        Ok(stream)
    };
    opened.await.map_err(|source: io::Error| {
        egress.log_warning(&format!("the proxy {uri} did not connect to {host}: {source}"));
        ConnectError::ConnectFailed { host: describe(host), source }
    })
}

/// Sends CONNECT. hyper-util's tunnel may read past the response, and so lose the greeting of a server that speaks first.
async fn request_tunnel(
    stream: &mut TcpStream,
    proxy: &Intercept,
    (host, port): (&str, u16),
) -> io::Result<()> {
    let host = host.trim_matches(['[', ']']);
    let authority = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    let authority: http::uri::Authority = authority.parse().map_err(io::Error::other)?;
    let mut request = format!("CONNECT {authority} HTTP/1.1\r\nHost: {authority}\r\n").into_bytes();
    if let Some(credentials) = proxy.basic_auth() {
        request.extend([b"Proxy-Authorization: ", credentials.as_bytes(), b"\r\n"].concat());
    }
    request.extend(b"\r\n");
    stream.write_all(&request).await?;
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        if head.len() == RESPONSE_HEAD_BYTES_MAX {
            return Err(io::Error::other("the proxy's response is too long"));
        }
        head.push(stream.read_u8().await?);
    }
    let status = head.split(|byte| *byte == b' ' || *byte == b'\r').nth(1).unwrap_or_default();
    match http::StatusCode::from_bytes(status) {
        Ok(status) if status.is_success() => Ok(()),
        Ok(status) => Err(io::Error::other(format!("the proxy responded with {status}"))),
        Err(_) => Err(io::Error::other("the proxy did not respond with HTTP")),
    }
}

/// Offers a tunnel on a loopback port, for one connection of a client library that can only dial addresses.
pub(crate) async fn offer_on_loopback(mut tunnel: TcpStream) -> io::Result<(SocketAddr, AbortOnDropTask)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let address = listener.local_addr()?;
    let task = tokio::spawn(async move {
        if let Ok((mut client, _)) = listener.accept().await {
            let _ = client.set_nodelay(true);
            let _ = tokio::io::copy_bidirectional(&mut client, &mut tunnel).await;
        }
        // The port stays bound, so that a client which reconnects cannot send its login to another program.
        std::future::pending::<()>().await;
    });
    Ok((address, AbortOnDropTask(task.abort_handle())))
}
