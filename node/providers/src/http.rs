//! Outgoing HTTP of one workload: HTTP/1.1 over connections that are kept for the next request.

mod body;
mod buffered;
mod error;
pub(crate) mod placeholders;
mod pool;

use crate::connect::{Asked, Driver, Exit, Refusal};
use crate::entered::entered;
use crate::limit;
use crate::share::{Limit, Place};
use crate::tls::Tls;
use body::ResponseBody;
use error::{of_exchange, of_refusal, of_tls};
use futures::future::BoxFuture;
use http::uri::Scheme;
use http::{HeaderValue, Method, Request, Response, Uri, header};
use http_body_util::{BodyExt, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use orbweave_model::uses::Destination;
use orbweave_wasm::{Caller, HttpBody, HttpError, HttpFailure, Timeouts};
use pool::{Connection, Pool};
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::Handle;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout, timeout_at};

type Answer<T> = Result<T, HttpFailure>;

/// Sends the requests of one workload.
#[derive(Clone)]
pub(crate) struct Client(Arc<Shared>);

struct Shared {
    named: Vec<Destination>,
    exit: Arc<Exit>,
    tls: Arc<Tls>,
    pool: Arc<Pool>,
    runtime: Handle,
}

/// Where a request goes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Target {
    pub is_https: bool,
    host: String,
    port: u16,
}

impl Target {
    pub fn of(uri: &Uri) -> Option<Self> {
        let is_https = uri.scheme() == Some(&Scheme::HTTPS);
        let authority = uri.authority()?;
        // A name and a password before the host would mislead whoever reads the log.
        let host = authority.host().to_ascii_lowercase();
        (!authority.as_str().contains('@') && !host.is_empty()).then(|| Self {
            is_https,
            port: authority.port_u16().unwrap_or(if is_https { 443 } else { 80 }),
            host,
        })
    }

    /// Whether it is one of these.
    pub fn is_among(&self, named: &[Destination]) -> bool {
        let Asked { host, port, usual, .. } = self.asked(named);
        named.iter().any(|destination| destination.is_host(host, port, usual))
    }

    fn asked<'a>(&'a self, named: &'a [Destination]) -> Asked<'a> {
        let usual = if self.is_https { 443 } else { 80 };
        Asked { host: &self.host, port: self.port, usual, named, field: "http" }
    }
}

impl Client {
    /// Sends requests to these destinations alone. Within a tokio runtime.
    pub fn new(named: Vec<Destination>, exit: &Arc<Exit>, tls: &Arc<Tls>) -> Self {
        Self(Arc::new(Shared {
            named,
            exit: Arc::clone(exit),
            tls: Arc::clone(tls),
            pool: Pool::new(exit),
            runtime: Handle::current(),
        }))
    }

    /// Sends one.
    pub fn send(
        &self,
        request: Request<HttpBody>,
        timeouts: Timeouts,
    ) -> BoxFuture<'static, Answer<Response<HttpBody>>> {
        let shared = Arc::clone(&self.0);
        entered(&self.0.runtime, async move { shared.exchange(request, timeouts).await })
    }
}

impl Shared {
    async fn exchange(&self, request: Request<HttpBody>, timeouts: Timeouts) -> Answer<Response<HttpBody>> {
        let target = Target::of(request.uri()).ok_or(HttpError::HttpRequestUriInvalid)?;
        // A tunnel would lead where nothing is checked.
        if request.method() == Method::CONNECT {
            return Err(HttpError::HttpRequestMethodInvalid.into());
        }
        if !target.is_among(&self.named) {
            return Err(of_refusal(target.asked(&self.named).refusal()));
        }
        let mut request = in_origin_form(request)?;
        let (deadline, mut permit) = (Instant::now() + timeouts.connect, None);
        if let Some(Caller(first)) = request.extensions_mut().remove() {
            let waited = timeout_at(deadline, self.exit.share.request(first)).await;
            permit = Some(waited.ok().flatten().ok_or_else(|| of_refusal(Refusal::Limit(Limit::Parallel)))?);
        }
        // One that was closed meanwhile gives the request back.
        while let Some(connection) = self.pool.take(&target) {
            match self.send_over((connection, &mut permit), request, timeouts).await {
                Ok(response) => return Ok(response),
                Err((_, Some(unsent))) => request = unsent,
                Err((failure, None)) => return Err(failure),
            }
        }
        let connection = self.connect(&target, deadline).await?;
        self.send_over((connection, &mut permit), request, timeouts).await.map_err(|(failure, _)| failure)
    }

    async fn connect(&self, target: &Target, deadline: Instant) -> Answer<Connection> {
        let connected = self.exit.connect(target.asked(&self.named), deadline);
        let (stream, place) = connected.await.map_err(of_refusal)?;
        let (sender, driver) = if target.is_https {
            let greeted = timeout_at(deadline, self.tls.greet(&target.host, stream)).await;
            let stream = greeted.map_err(|_| HttpError::ConnectionTimeout)?.map_err(of_tls)?;
            self.shake_hands(stream, place).await?
        } else {
            self.shake_hands(stream, place).await?
        };
        Ok(Connection::new(target.clone(), sender, driver))
    }

    async fn shake_hands(
        &self,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        place: Place,
    ) -> Answer<(http1::SendRequest<HttpBody>, Driver)> {
        let mut builder = http1::Builder::new();
        builder.max_buf_size(limit::HTTP_HEAD_BYTES_MAX);
        let (sender, connection) = builder.handshake(TokioIo::new(stream)).await.map_err(of_exchange)?;
        let driver = self.runtime.spawn(async move {
            let _place = place;
            if let Err(error) = connection.await {
                tracing::debug!(%error, "a connection of a workload ended");
            }
        });
        Ok((sender, Driver(driver.abort_handle())))
    }

    /// The response, or a failure with the request if nothing of it was sent.
    async fn send_over(
        &self,
        (mut connection, permit): (Connection, &mut Option<OwnedSemaphorePermit>),
        request: Request<HttpBody>,
        timeouts: Timeouts,
    ) -> Result<Response<HttpBody>, (HttpFailure, Option<Request<HttpBody>>)> {
        // A server may have answered before it read all: then the last request is still being sent.
        let ready = timeout(limit::HTTP_REUSE.min(timeouts.connect), connection.sender.ready());
        if !matches!(ready.await, Ok(Ok(()))) {
            return Err((HttpError::ConnectionTerminated.into(), Some(request)));
        }
        let sent = timeout(timeouts.first_byte, connection.sender.try_send_request(request)).await;
        match sent {
            Err(_) => Err((HttpError::HttpResponseTimeout.into(), None)),
            Ok(Err(mut error)) => {
                let unsent = error.take_message();
                Err((of_exchange(error.into_error()), unsent))
            }
            Ok(Ok(response)) => Ok(response.map(|body| {
                connection.permit = permit.take();
                let runtime = self.runtime.clone();
                buffered::read_ahead(ResponseBody::new(
                    body,
                    connection,
                    &self.pool,
                    timeouts.between_bytes,
                    runtime,
                ))
            })),
        }
    }
}

/// The request as it is sent to its own host: the path alone, and the host in a header.
fn in_origin_form(request: Request<HttpBody>) -> Answer<Request<HttpBody>> {
    let (mut parts, body) = request.into_parts();
    if !parts.headers.contains_key(header::HOST)
        && let Some(authority) = parts.uri.authority()
    {
        let host = HeaderValue::from_str(authority.as_str()).map_err(|_| HttpError::HttpRequestUriInvalid)?;
        parts.headers.insert(header::HOST, host);
    }
    let path = parts.uri.path_and_query().cloned();
    let path = path.unwrap_or_else(|| http::uri::PathAndQuery::from_static("/"));
    parts.uri = Uri::from(path);
    let bytes_max = usize::try_from(limit::HTTP_BODY_BYTES_MAX).unwrap_or(usize::MAX);
    let body = Limited::new(body, bytes_max).map_err(|error| match error.downcast::<HttpError>() {
        Ok(error) => *error,
        Err(_) => HttpError::HttpRequestBodySize(Some(limit::HTTP_BODY_BYTES_MAX)),
    });
    Ok(Request::from_parts(parts, body.boxed_unsync()))
}
