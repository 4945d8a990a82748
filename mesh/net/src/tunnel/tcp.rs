//! TCP connections for tunnels, through an HTTP CONNECT proxy if the environment specifies one.

use crate::error::{Failure, ProxyError};
use crate::limit::DIAL_DEADLINE;
use futures::FutureExt;
use futures::future::select_ok;
use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use socket2::{Domain, Protocol, Type};
use std::error::Error;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::LazyLock;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tower_service::Service;

/// The proxy settings from `HTTPS_PROXY`, `ALL_PROXY` and `NO_PROXY`.
static PROXY_SETTINGS: LazyLock<Matcher> = LazyLock::new(Matcher::from_env);
const LISTEN_BACKLOG: i32 = 128;

/// Listens for tunnels. `::` also accepts IPv4.
pub(crate) fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = socket2::Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(LISTEN_BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// Connects to `address`, through the proxy if one is configured. A private address may be reachable without
/// the proxy, so it is also tried directly.
pub(super) async fn connect(address: SocketAddr) -> Result<TcpStream, Failure> {
    let direct = async { TcpStream::connect(address).await.map_err(classify_io_error) };
    let direct = async { timeout(DIAL_DEADLINE, direct).await.unwrap_or(Err(Failure::Timeout)) };
    let stream = match proxy_for(address) {
        None => direct.await?,
        Some((proxy, target)) if crate::ip::is_private(address.ip()) => {
            select_ok([direct.boxed(), connect_via_proxy(proxy, target).boxed()]).await?.0
        }
        Some((proxy, target)) => connect_via_proxy(proxy, target).await?,
    };
    stream.set_nodelay(true).map_err(classify_io_error)?;
    Ok(stream)
}

/// Returns the URL of the proxy used for connections to the internet, without its credentials.
pub fn configured_proxy_url() -> Option<String> {
    proxy_for(([192, 0, 2, 1], 443).into()).map(|(proxy, _)| proxy.uri().to_string())
}

fn proxy_for(address: SocketAddr) -> Option<(Intercept, Uri)> {
    let target: Uri = format!("https://{address}").parse().ok().filter(|_| !address.ip().is_loopback())?;
    Some((PROXY_SETTINGS.intercept(&target)?, target))
}

async fn connect_via_proxy(proxy: Intercept, target: Uri) -> Result<TcpStream, Failure> {
    let failed = |cause| Failure::ProxyFailed { proxy: proxy.uri().to_string(), cause };
    if proxy.uri().scheme_str() != Some("http") {
        return Err(failed(ProxyError::UnsupportedScheme));
    }
    let mut tunnel = Tunnel::new(proxy.uri().clone(), HttpConnector::new());
    if let Some(credentials) = proxy.basic_auth() {
        tunnel = tunnel.with_auth(credentials.clone());
    }
    match timeout(DIAL_DEADLINE, tunnel.call(target)).await {
        Ok(Ok(stream)) => Ok(stream.into_inner()),
        // hyper-util does not export its error type. Only failures of the connection have a source.
        Ok(Err(error)) => {
            Err(match std::iter::successors(error.source(), |cause| Error::source(*cause)).last() {
                Some(cause) => failed(ProxyError::Unreachable(cause.to_string())),
                None if error.to_string().contains("authorization") => {
                    failed(ProxyError::CredentialsRequired)
                }
                None => failed(ProxyError::Rejected),
            })
        }
        Err(_) => Err(failed(ProxyError::Timeout)),
    }
}

fn classify_io_error(error: io::Error) -> Failure {
    match error.kind() {
        ErrorKind::ConnectionRefused => Failure::ConnectionRefused,
        ErrorKind::TimedOut => Failure::Timeout,
        ErrorKind::NetworkUnreachable | ErrorKind::HostUnreachable | ErrorKind::AddrNotAvailable => {
            Failure::NoRoute
        }
        _ => Failure::Other(error.to_string()),
    }
}
