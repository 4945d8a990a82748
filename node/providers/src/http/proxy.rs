//! Sends requests through the HTTP proxy of the node's environment, by name and subject to `uses`.

use super::RequestTarget;
use crate::connect::{ConnectError, WorkloadEgress};
use crate::policy::is_on_site;
use crate::share::ConnectionPermit;
use http::uri::PathAndQuery;
use http::{HeaderValue, Method, Request, Uri, header};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::Intercept;
use orbweave_model::uses::Destination;
use orbweave_wasm::{HttpBody, HttpError};
use std::error::Error;
use std::io;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};
use tower_service::Service;

/// Time for the node's own lookup of a host. A site with a proxy may have no DNS for outside names.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The state of a connection on which a proxy forwards plain HTTP requests.
pub(super) struct Forwarding {
    origin: Uri,
    credentials: Option<HeaderValue>,
}

impl RequestTarget {
    fn origin(&self) -> Option<Uri> {
        format!("{}://{}:{}", if self.is_https { "https" } else { "http" }, self.host, self.port).parse().ok()
    }
}

/// Connects to `target` through the proxy. Returns `None` if the target is to be reached directly.
pub(super) async fn connect(
    egress: &WorkloadEgress,
    (target, destinations): (&RequestTarget, &[Destination]),
    deadline: Instant,
) -> Result<Option<(TcpStream, ConnectionPermit, Option<Forwarding>)>, ConnectError> {
    let Some((proxy, origin)) = target.origin().and_then(|origin| Some((egress.proxy_for(&origin)?, origin)))
    else {
        return Ok(None);
    };
    let time_left = || deadline - Instant::now();
    let request = target.connect_request(destinations);
    match egress.resolve_allowed_addresses(request, LOOKUP_TIMEOUT.min(time_left() / 2)).await {
        Ok(addresses) if addresses.iter().any(|address| is_on_site(*address)) => return Ok(None),
        Ok(_) => {}
        // `*` allows only public hosts, which takes a lookup to tell.
        Err(ConnectError::LookupFailed { .. } | ConnectError::LookupTimeout(_))
            if target.is_named_in(destinations) => {}
        Err(error) => return Err(error),
    }
    let permit = egress.acquire_connection(time_left()).await?;
    let opened = timeout_at(deadline, open(&proxy, origin.clone(), target.is_https)).await;
    let host = || format!("{} (through this node's proxy)", target.host);
    let stream = opened.map_err(|_| ConnectError::ConnectTimeout(host()))?.map_err(|source| {
        egress.log_warning(&format!(
            "the proxy {} did not connect to {}: {source}",
            proxy.uri(),
            target.host
        ));
        ConnectError::ConnectFailed { host: host(), source }
    })?;
    let forwarding =
        (!target.is_https).then(|| Forwarding { origin, credentials: proxy.basic_auth().cloned() });
    Ok(Some((stream, permit, forwarding)))
}

/// Opens a tunnel for HTTPS. Most proxies allow no tunnel to port 80, so plain HTTP connects to the proxy itself.
async fn open(proxy: &Intercept, origin: Uri, is_https: bool) -> io::Result<TcpStream> {
    if proxy.uri().scheme_str() != Some("http") {
        return Err(io::Error::other("only http:// proxies are supported"));
    }
    let mut connector = HttpConnector::new();
    connector.set_nodelay(true);
    if !is_https {
        return Ok(connector
            .call(proxy.uri().clone())
            .await
            .map_err(|error| root_cause(&error))?
            .into_inner());
    }
    let mut tunnel = Tunnel::new(proxy.uri().clone(), connector);
    if let Some(credentials) = proxy.basic_auth() {
        tunnel = tunnel.with_auth(credentials.clone());
    }
    Ok(tunnel.call(origin).await.map_err(|error| root_cause(&error))?.into_inner())
}

fn root_cause(error: &(dyn Error + 'static)) -> io::Error {
    let cause = std::iter::successors(Some(error), |error| (*error).source()).last().unwrap_or(error);
    io::Error::new(
        cause.downcast_ref::<io::Error>().map_or(io::ErrorKind::Other, io::Error::kind),
        cause.to_string(),
    )
}

/// Gives a request the form that a connection needs: with the whole URI for a proxy, and otherwise with only the path.
pub(super) fn address(
    request: &mut Request<HttpBody>,
    forwarding: Option<&Forwarding>,
) -> Result<(), HttpError> {
    let mut uri = forwarding.map(|forwarding| forwarding.origin.clone().into_parts()).unwrap_or_default();
    uri.path_and_query = request.uri().path_and_query().cloned().or(Some(PathAndQuery::from_static("/")));
    *request.uri_mut() = Uri::from_parts(uri).map_err(|_| HttpError::HttpRequestUriInvalid)?;
    request.headers_mut().remove(header::PROXY_AUTHORIZATION);
    if let Some(credentials) = forwarding.and_then(|forwarding| forwarding.credentials.clone()) {
        // The proxy could echo the request, and with it the node's credentials.
        if request.method() == Method::TRACE {
            return Err(HttpError::HttpRequestMethodInvalid);
        }
        request.headers_mut().insert(header::PROXY_AUTHORIZATION, credentials);
    }
    Ok(())
}
