//! HTTP requests to `wasi:http/incoming-handler`: a fresh instance each.
//!
//! The guest may answer before it has read the request, and go on after its response
//! has begun. Bodies stream both ways through a buffer of two chunks: a slow reader
//! holds the writer up. A response is whole when its body was finished, or all of its
//! `content-length` was written: how the guest ends after that changes nothing. An
//! instance that fails before breaks the body off with an error, never with an ordinary end.

mod p3;

use super::Service;
use super::completion::{Ending, Instance};
use super::entry::Handler;
use crate::error::CallError;
use crate::instance::admission::{Outstanding, Turn};
use crate::instance::handover::{Handover, ends_with_head};
use crate::instance::run::{self, Guest};
use crate::instance::shared::Shared;
use crate::instance::state;
use crate::stdio::log::Logs;
use bytes::Bytes;
use http::{Method, Request, Response};
use http_body::{Frame, SizeHint};
use http_body_util::{BodyExt, Limited};
use orbweave_model::limit::BODY_BYTES_MAX;
use std::error::Error as StdError;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::task::coop::has_budget_remaining;
use tokio::time::{sleep_until, timeout, timeout_at};
use wasmtime_wasi_http::WasiHttpView;
use wasmtime_wasi_http::p2::bindings::http::types::{ErrorCode, Scheme};
use wasmtime_wasi_http::p2::body::HyperOutgoingBody;

/// A body that is not sent, as that of an answer to HEAD, is read and dropped for this long.
const UNSENT_BODY_TIME_MAX: Duration = Duration::from_secs(10);

type Head = Result<Response<HyperOutgoingBody>, ErrorCode>;

impl Service {
    /// Answers a request within `deadline`, which covers the whole body of the response.
    /// The request must name its host, in its URI or its `host` header. Dropping the
    /// response's body before its end stops the guest.
    pub async fn http<B>(&self, request: Request<B>, deadline: Duration) -> Result<Response<Body>, CallError>
    where
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<Box<dyn StdError + Send + Sync>>,
    {
        let deadline = self.shared.deadline(deadline);
        self.answer(request, deadline, deadline).await
    }

    /// The same for a response that begins within `begins_within`: its body may then go on
    /// until the service's own `call_time` is over.
    pub async fn http_stream<B>(
        &self,
        request: Request<B>,
        begins_within: Duration,
    ) -> Result<Response<Body>, CallError>
    where
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<Box<dyn StdError + Send + Sync>>,
    {
        let (begins, ends) = (self.shared.deadline(begins_within), self.shared.deadline(Duration::MAX));
        self.answer(request, begins, ends).await
    }

    async fn answer<B>(
        &self,
        request: Request<B>,
        begins: Instant,
        ends: Instant,
    ) -> Result<Response<Body>, CallError>
    where
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<Box<dyn StdError + Send + Sync>>,
    {
        let shared = &self.shared;
        let Some(proxy) = &self.entry_points.proxy else {
            let name = &shared.name;
            return Err(CallError::NoSuchFunction(format!(
                "{name} does not export wasi:http/incoming-handler"
            )));
        };
        let request = accept(request, &shared.logs)?;
        let method = request.method().clone();
        let turn = Outstanding::new(shared)?.turn(begins).await?;
        let (respond, mut head) = oneshot::channel();
        let ending = Arc::new(Ending::new(shared));
        let handover = Handover::new(begins, &method);
        let exchange = Exchange { request, respond, handover, ending: Arc::clone(&ending) };
        let guest = Box::pin(guest(Arc::clone(shared), proxy.clone(), turn, exchange, ends));
        let mut driven = Box::pin(drive(Arc::clone(shared), guest, ends, Arc::clone(&ending)));
        // Most guests are done, body and all, before anything has to wait: no task for them.
        let (head, guest) = tokio::select! {
            biased;
            // It hands nothing over any more, though its end of the channel may be kept.
            () = &mut driven => (head.try_recv().ok(), None),
            early = &mut head => match early {
                Ok(head) => (Some(head), Some(GuestTask(Some(tokio::spawn(driven))))),
                // It answers no more: how it ends says why.
                Err(_) => {
                    if timeout_at(begins.into(), &mut driven).await.is_err() {
                        ending.failed(shared.why_dropped());
                    }
                    (None, None)
                }
            },
            () = sleep_until(begins.into()), if begins < ends => {
                let why = shared.why_dropped();
                shared.note(&why);
                return Err(why);
            }
        };
        match head {
            Some(Ok(response)) => Ok(Body::of(response, &method, guest, ending)),
            Some(Err(code)) => Err(CallError::Refused(format!("{code:?}"))),
            None => Err(ending.failure("it returned without a response")),
        }
    }
}

/// Runs a guest to its end or its deadline.
async fn drive(shared: Arc<Shared>, guest: Guest<()>, deadline: Instant, ending: Arc<Ending>) {
    if let Err(overdue) = run::to_the_end(&shared, deadline, guest).await {
        // Kept before the instance goes: what reads the body must find the reason.
        ending.failed(shared.why_dropped());
        drop(overdue);
    }
}

/// What goes into a guest and where its answer goes.
struct Exchange {
    request: Request<Incoming>,
    respond: oneshot::Sender<Head>,
    handover: Handover,
    ending: Arc<Ending>,
}

async fn guest(shared: Arc<Shared>, proxy: Handler, turn: Turn, exchange: Exchange, deadline: Instant) {
    let _turn = turn;
    let Exchange { request, respond, handover, ending } = exchange;
    let mut instance = Instance::new(state::store(&shared, deadline), ending);
    let store = &mut instance.store;
    store.data_mut().hand_over(handover.clone());
    let handed_over = handover.clone();
    let respond = move |head| {
        handed_over.done();
        // Nobody waits for it when its caller has gone.
        let _ = respond.send(head);
    };
    let served = handover
        .during(pin!(async {
            let proxy = match proxy {
                Handler::P2(proxy) => proxy,
                // Boxed: a guest of 0.2 would copy the room that it takes.
                Handler::P3(service) => return Box::pin(p3::serve(store, &service, request, respond)).await,
            };
            let https = request.uri().scheme() == Some(&http::uri::Scheme::HTTPS);
            let scheme = if https { Scheme::Https } else { Scheme::Http };
            let request = store.data_mut().http().new_incoming_request(scheme, request)?;
            let out = store.data_mut().http().new_response_outparam_from_callback(respond)?;
            let instance = proxy.instantiate_async(&mut *store).await?;
            instance.wasi_http_incoming_handler().call_handle(store, request, out).await
        }))
        .await;
    instance.ended(served, handover.due().is_none());
}

type Incoming = http_body_util::combinators::UnsyncBoxBody<Bytes, wasmtime_wasi_http::Error>;

/// Bounds the request, and refuses what the guest's host could not represent. The log is told of a body that breaks off:
/// the guest would otherwise seem to fail for no reason.
fn accept<B>(request: Request<B>, logs: &Arc<Logs>) -> Result<Request<Incoming>, CallError>
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<Box<dyn StdError + Send + Sync>>,
{
    let (parts, body) = request.into_parts();
    let named = parts.uri.authority().is_some()
        || parts.headers.get(http::header::HOST).is_some_and(|host| host.to_str().is_ok());
    if !named {
        return Err(CallError::BadArguments(
            "the request names no host, in its URI or its host header".into(),
        ));
    }
    let logs = Arc::clone(logs);
    let body = Limited::new(body, BODY_BYTES_MAX).map_err(move |error| {
        if error.is::<http_body_util::LengthLimitError>() {
            logs.host(format!("a request broke off: a body has at most {BODY_BYTES_MAX} bytes"));
            wasmtime_wasi_http::Error::HttpRequestBodySize(Some(BODY_BYTES_MAX as u64))
        } else {
            logs.host(format!("a request broke off: {error}"));
            wasmtime_wasi_http::Error::InternalError(Some(error.to_string()))
        }
    });
    Ok(Request::from_parts(parts, body.boxed_unsync()))
}

fn content_length(headers: &http::HeaderMap) -> Option<u64> {
    headers.get(http::header::CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

/// A guest that goes on behind its response. Dropping this stops it.
struct GuestTask(Option<JoinHandle<()>>);

impl GuestTask {
    /// Lets it finish, within its deadline.
    fn leave(mut self) {
        drop(self.0.take());
    }
}

impl Future for GuestTask {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.0.as_mut().map_or(Poll::Ready(()), |task| Pin::new(task).poll(cx).map(drop))
    }
}

impl Drop for GuestTask {
    fn drop(&mut self) {
        if let Some(task) = &self.0 {
            task.abort();
        }
    }
}

/// The body of a response, as the guest writes it.
pub struct Body {
    /// Nothing once the body is whole or broken off.
    inner: Option<HyperOutgoingBody>,
    /// Nothing once the guest has ended.
    guest: Option<GuestTask>,
    ending: Arc<Ending>,
    /// What its `content-length` still promises.
    left: Option<u64>,
}

/// Why a body broke off. What came before it is not the whole response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the response broke off: {0}")]
pub struct BodyError(pub CallError);

impl Body {
    /// The response to a request of this method, whose guest may still run.
    fn of(
        response: Response<HyperOutgoingBody>,
        method: &Method,
        guest: Option<GuestTask>,
        ending: Arc<Ending>,
    ) -> Response<Self> {
        let left = content_length(response.headers());
        let head_only = ends_with_head(*method == Method::HEAD, response.status());
        response.map(|inner| {
            let mut body = Self { inner: Some(inner), guest, ending, left };
            if head_only {
                body.unsent();
            } else if left == Some(0) {
                body.whole();
            }
            body
        })
    }

    /// All of it is there: the guest may finish what it still does, within its deadline.
    fn whole(&mut self) {
        let inner = self.inner.take();
        if let Some(guest) = self.guest.take() {
            // A reader that has gone would look like a client that has.
            self.ending.keep_reader(inner);
            guest.leave();
        }
    }

    /// Nobody gets this body: a guest that writes it all the same finds a reader.
    fn unsent(&mut self) {
        let inner = self.inner.take();
        if let (Some(guest), Some(mut inner)) = (self.guest.take(), inner) {
            guest.leave();
            let discarded = async move { while let Some(Ok(_)) = inner.frame().await {} };
            tokio::spawn(timeout(UNSENT_BODY_TIME_MAX, discarded));
        }
    }

    fn count(&mut self, bytes: usize) {
        self.left = self.left.map(|left| left.saturating_sub(bytes as u64));
        if self.left == Some(0) {
            self.whole();
        }
    }

    /// The guest ended the body, and not in order.
    fn given_up(&mut self) -> BodyError {
        self.inner = None;
        let why = match self.left {
            Some(left) => format!("its response ended {left} bytes short of its content-length"),
            None => "it dropped the body of its response without outgoing-body.finish".to_owned(),
        };
        BodyError(self.ending.failure(&why))
    }
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        loop {
            let Some(inner) = &mut self.inner else { return Poll::Ready(None) };
            return Poll::Ready(match Pin::new(inner).poll_frame(cx) {
                Poll::Ready(Some(Ok(frame))) => {
                    self.count(frame.data_ref().map_or(0, Bytes::len));
                    Some(Ok(frame))
                }
                Poll::Ready(None) if self.left.is_none() => {
                    self.whole();
                    None
                }
                Poll::Ready(_) => Some(Err(self.given_up())),
                Poll::Pending => match &mut self.guest {
                    Some(guest) => {
                        ready!(Pin::new(guest).poll(cx));
                        self.guest = None;
                        // It may have finished the body in between.
                        continue;
                    }
                    // The reader's task must yield, which says nothing of the body: it is woken again.
                    None if !has_budget_remaining() => return Poll::Pending,
                    // A guest that ended badly leaves its end of the body open.
                    None => {
                        self.inner = None;
                        Some(Err(BodyError(self.ending.failure("it did not finish its response"))))
                    }
                },
            });
        }
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        match &self.inner {
            Some(inner) => inner.size_hint(),
            None => SizeHint::with_exact(0),
        }
    }
}
