//! The HTTP server that users of `dev` connect to. It holds each request until the files on disk are deployed,
//! and then forwards it to the node's ingress.

use super::watch::Watcher;
use bytes::Bytes;
use http::header::{CONTENT_TYPE, HOST, LOCATION};
use http::uri::Authority;
use http::{HeaderValue, Request, Response, StatusCode, Version};
use http_body_util::{Either, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use orbweave_core::workload::Route;
use std::convert::Infallible;
use std::error::Error;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// Pause after a failed `accept`, which usually means that the process has no free file descriptor.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

type Body = Either<Incoming, Full<Bytes>>;

/// The result of building and deploying one state of the project's files.
#[derive(Clone)]
pub(super) struct Outcome {
    /// The number of the change that was built, or 0 before the first build.
    pub change: u64,
    /// The routes that serve it, or the error.
    pub routes: Result<Vec<Route>, BuildError>,
}

/// The reason why a state of the project's files was not built or deployed.
#[derive(Clone)]
pub(super) struct BuildError {
    /// The last lines that the toolchain printed, if it failed.
    pub toolchain_output: String,
    /// The error and its fix.
    pub summary: String,
}

/// The server's shared state.
pub(super) struct Front {
    /// Detects changes that no build has seen yet.
    pub watcher: Arc<Watcher>,
    /// The latest outcome.
    pub outcomes: watch::Receiver<Outcome>,
    /// The address of the node's HTTP ingress.
    pub ingress: SocketAddr,
}

impl Front {
    /// Serves connections until the future is dropped.
    pub async fn serve(self, listener: TcpListener) {
        let front = Arc::new(self);
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            };
            let _ = stream.set_nodelay(true);
            let front = Arc::clone(&front);
            let service = service_fn(move |request| {
                let front = Arc::clone(&front);
                async move { Ok::<_, Infallible>(front.respond(request).await) }
            });
            tokio::spawn(
                hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service),
            );
        }
    }

    async fn respond(&self, request: Request<Incoming>) -> Response<Body> {
        // Check now, so that a request that follows a save never reaches the previous code.
        let change = self.watcher.check().await.number;
        let mut outcomes = self.outcomes.clone();
        let routes =
            outcomes.wait_for(|outcome| outcome.change >= change).await.map(|done| done.routes.clone());
        match routes {
            Err(_) => {
                error_response(StatusCode::SERVICE_UNAVAILABLE, "stopping", "`orbweave dev` is stopping")
            }
            Ok(Err(BuildError { toolchain_output, summary })) => {
                // The output quotes source code, which a web page must not read by pointing its own name here.
                let text = if requested_authority(&request).is_some_and(|given| is_local_host(given.host())) {
                    format!("{toolchain_output}{summary}")
                } else {
                    format!("{summary}\nThe terminal of `orbweave dev` has the full output.")
                };
                error_response(StatusCode::INTERNAL_SERVER_ERROR, "build-failed", &text)
            }
            Ok(Ok(routes)) if routes.is_empty() => {
                error_response(StatusCode::NOT_FOUND, "no-route", "orbweave.yaml has no `route`")
            }
            Ok(Ok(routes)) => self.forward(request, &routes).await.unwrap_or_else(|error| {
                let text = format!("the temporary node did not respond: {error}");
                error_response(StatusCode::BAD_GATEWAY, "unreachable", &text)
            }),
        }
    }

    async fn forward(
        &self,
        mut request: Request<Incoming>,
        routes: &[Route],
    ) -> Result<Response<Body>, Box<dyn Error + Send + Sync>> {
        let given = requested_authority(&request);
        // Other names are left alone, so that a web page cannot reach a route by pointing its own name here.
        let is_local = given.as_ref().is_none_or(|given| is_local_host(given.host()));
        let host = host_for_path(routes, request.uri().path()).filter(|_| is_local);
        if let Some(host) = host {
            let headers = request.headers_mut();
            if let Some(original) = headers.insert(HOST, HeaderValue::from_str(host)?) {
                headers.insert("x-forwarded-host", original);
            }
        }
        request.headers_mut().entry(HOST).or_insert(HeaderValue::from_static("localhost"));
        *request.version_mut() = Version::HTTP_11;
        let stream = TcpStream::connect(self.ingress).await?;
        stream.set_nodelay(true)?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        let mut response = sender.send_request(request).await?;
        let location = response.headers().get(LOCATION).and_then(|location| location.to_str().ok());
        if let (Some(location), Some(host), Some(given)) = (location, host, given)
            && let Some(local) = local_location(location, host, given.as_str())
        {
            response.headers_mut().insert(LOCATION, HeaderValue::from_str(&local)?);
        }
        Ok(response.map(Either::Left))
    }
}

fn requested_authority(request: &Request<Incoming>) -> Option<Authority> {
    request.headers().get(HOST)?.to_str().ok()?.parse().ok()
}

fn is_local_host(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}

/// Returns the host of the route with the longest path that matches `path`. Of several, the first wins.
fn host_for_path<'a>(routes: &'a [Route], path: &str) -> Option<&'a str> {
    let matched_length = |route: &Route| {
        let prefix = path_prefix(route);
        path.strip_prefix(prefix)
            .filter(|rest| rest.is_empty() || rest.starts_with('/'))
            .map(|_| prefix.len())
    };
    routes.iter().rev().max_by_key(|route| matched_length(route))?.host.as_deref()
}

/// Returns a route's path without a trailing slash or wildcard.
pub(super) fn path_prefix(route: &Route) -> &str {
    route.path.as_deref().unwrap_or_default().trim_end_matches('*').trim_end_matches('/')
}

/// Translates a redirect to the route's `host` into one to the address that the client used.
fn local_location(location: &str, host: &str, client_host: &str) -> Option<String> {
    let rest = location.strip_prefix("http://")?.strip_prefix(host)?;
    (rest.is_empty() || rest.starts_with(['/', '?', '#'])).then(|| format!("http://{client_host}{rest}"))
}

fn error_response(status: StatusCode, code: &'static str, text: &str) -> Response<Body> {
    let mut response = Response::new(Either::Right(Full::from(format!("{text}\n"))));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    response.headers_mut().insert("orbweave-error", HeaderValue::from_static(code));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_matching_path_selects_the_host() {
        let route = |host: &str, path: Option<&str>| Route {
            host: Some(host.to_owned()),
            path: path.map(str::to_owned),
            idempotent: false,
            deadline_ms: 1,
        };
        let routes = [route("web", None), route("other", Some("/")), route("api", Some("/api"))];
        for (path, host) in [("/", "web"), ("/api", "api"), ("/api/a", "api"), ("/apis", "web")] {
            assert_eq!(host_for_path(&routes, path), Some(host), "{path}");
        }
    }

    #[test]
    fn only_redirects_to_the_route_are_translated() {
        let translate = |location| local_location(location, "a.mesh", "localhost:1");
        assert_eq!(translate("http://a.mesh/b?c").as_deref(), Some("http://localhost:1/b?c"));
        assert_eq!(translate("http://a.mesh.example/"), None);
        assert_eq!(translate("/b"), None);
    }
}
