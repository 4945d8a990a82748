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

/// Offers a connection on a loopback port, for one connection of a client library that can only dial addresses. The
/// client receives at most `bytes_max` bytes before `released` completes.
pub(crate) async fn offer_on_loopback(
    mut tunnel: TcpStream,
    bytes_max: u64,
    released: impl Future + Send + 'static,
) -> io::Result<(SocketAddr, AbortOnDropTask)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let address = listener.local_addr()?;
    let task = tokio::spawn(async move {
        if let Ok((mut client, _)) = listener.accept().await {
            let _ = client.set_nodelay(true);
            let ((mut from_client, mut to_client), (mut from_server, mut to_server)) =
                (client.split(), tunnel.split());
            let receiving = async {
                let mut first = tokio::io::AsyncReadExt::take(&mut from_server, bytes_max);
                if tokio::io::copy(&mut first, &mut to_client).await? == bytes_max {
                    released.await;
                }
                tokio::io::copy(&mut from_server, &mut to_client).await
            };
            tokio::select! {
                _ = receiving => {}
                _ = tokio::io::copy(&mut from_client, &mut to_server) => {}
            }
        }
        drop(tunnel);
        // The port stays bound, so that a client which reconnects cannot send its login to another program.
        std::future::pending::<()>().await;
    });
    Ok((address, AbortOnDropTask(task.abort_handle())))
}

#[cfg(test)]
mod loopback_tests {
    use super::offer_on_loopback;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    #[tokio::test]
    async fn a_client_receives_no_more_than_the_limit_until_it_is_released() {
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let tunnel = TcpStream::connect(server.local_addr().unwrap()).await.unwrap();
        let (mut peer, (release, released)) =
            (server.accept().await.unwrap().0, tokio::sync::oneshot::channel::<()>());
        let (address, _task) = offer_on_loopback(tunnel, 4, released).await.unwrap();
        peer.write_all(b"0123456789").await.unwrap();
        let (mut client, mut buffer) = (TcpStream::connect(address).await.unwrap(), [0; 10]);
        // The relay has seen all ten bytes once this round trip has ended.
        client.write_all(b"?").await.unwrap();
        peer.read_u8().await.unwrap();
        assert_eq!(client.read(&mut buffer).await.unwrap(), 4);
        drop((release, peer));
        let mut rest = Vec::new();
        client.read_to_end(&mut rest).await.unwrap();
        assert_eq!(rest, b"456789");
    }
}
