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
use std::collections::VecDeque;
use std::error::Error;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::{LazyLock, Mutex, PoisonError};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tower_service::Service;

/// The proxy settings from `HTTPS_PROXY`, `ALL_PROXY` and `NO_PROXY`.
static PROXY_SETTINGS: LazyLock<Matcher> = LazyLock::new(Matcher::from_env);
/// The DNS names that were resolved to peers' addresses, oldest first. A proxy may allow only the name.
static HOST_NAMES: Mutex<VecDeque<(IpAddr, String)>> = Mutex::new(VecDeque::new());
const HOST_NAMES_MAX: usize = 1_024;
/// The prefix of the addresses that stand for names which only the proxy can resolve. It is 100:0:0:1::/64, the dummy
/// prefix (RFC 9780), which no real peer uses.
const PROXIED_NAME_PREFIX: u64 = 0x0100_0000_0000_0001;
const LISTEN_BACKLOG: i32 = 128;

/// Notes that a DNS name has resolved to `address`, so that a proxy is asked for that name.
pub fn remember_host_name(address: IpAddr, name: &str) {
    let mut names = HOST_NAMES.lock().unwrap_or_else(PoisonError::into_inner);
    names.retain(|(known, _)| *known != address);
    if names.len() == HOST_NAMES_MAX {
        names.pop_front();
    }
    names.push_back((address, name.to_owned()));
}

/// Returns an address that stands for a name which this machine cannot resolve, if a proxy applies to that name.
pub fn address_for_proxied_name(name: &str, port: u16) -> Option<SocketAddr> {
    PROXY_SETTINGS.intercept(&format!("https://{name}:{port}").parse().ok()?)?;
    let number = u64::from_le_bytes(*blake3::hash(name.as_bytes()).as_bytes().first_chunk()?);
    let ip = Ipv6Addr::from(u128::from(PROXIED_NAME_PREFIX) << 64 | u128::from(number)).into();
    remember_host_name(ip, name);
    Some(SocketAddr::new(ip, port))
}

/// Returns whether an address only [stands for a name](address_for_proxied_name).
pub fn stands_for_name(address: SocketAddr) -> bool {
    matches!(address.ip(), IpAddr::V6(ip) if u128::from(ip) >> 64 == u128::from(PROXIED_NAME_PREFIX))
}

/// Returns the `NAME:PORT` that the proxy is asked for in place of `address`.
pub fn name_for_proxy(address: SocketAddr) -> Option<String> {
    let target = named_target(address).filter(|target| PROXY_SETTINGS.intercept(target).is_some())?;
    Some(target.authority()?.to_string())
}

fn named_target(address: SocketAddr) -> Option<Uri> {
    let names = HOST_NAMES.lock().unwrap_or_else(PoisonError::into_inner);
    let (_, name) = names.iter().find(|(known, _)| *known == address.ip())?;
    format!("https://{name}:{}", address.port()).parse().ok()
}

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
    let named = named_target(address);
    let only_name = named.clone().filter(|_| stands_for_name(address));
    let is_exempt = named.as_ref().is_some_and(|named| PROXY_SETTINGS.intercept(named).is_none());
    let via_proxy = |proxy: Intercept, target| async move {
        let Some(named) = named else { return connect_via_proxy(proxy, target).await };
        match connect_via_proxy(proxy.clone(), named).await {
            // The proxy may allow only the address, or be unable to resolve the name.
            Err(Failure::ProxyFailed { cause: ProxyError::Rejected, .. }) => {
                connect_via_proxy(proxy, target).await
            }
            result => result,
        }
    };
    let stream = match proxy_for(address).filter(|_| !is_exempt) {
        _ if stands_for_name(address) => {
            let name = only_name.ok_or(Failure::NoRoute)?;
            connect_via_proxy(PROXY_SETTINGS.intercept(&name).ok_or(Failure::NoRoute)?, name).await?
        }
        None => direct.await?,
        Some((proxy, target)) if crate::ip::is_private(address.ip()) => {
            select_ok([direct.boxed(), via_proxy(proxy, target).boxed()]).await?.0
        }
        Some((proxy, target)) => via_proxy(proxy, target).await?,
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
