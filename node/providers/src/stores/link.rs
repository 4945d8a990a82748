//! The connection shared by all users of a store, and its retry policy.
//!
//! A request is retried only if it is a read or cannot have been applied.

use crate::connect::Egress;
pub(super) use crate::health::Access;
use crate::health::Health;
use crate::limit;
use crate::share::IdleConnections;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::future::Future;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// How long a request is retried, counted from the start of the request or of the outage, whichever is
/// earlier. Later requests in an outage fail fast.
const RETRY_WINDOW: Duration = Duration::from_millis(1_500);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Response time after which the server is assumed to hang, so that later requests use a new connection.
const STALLED_AFTER: Duration = Duration::from_secs(2);
/// Delay after which another connection attempt starts in parallel, because a replica may have replaced a
/// hung server.
const REDIAL_AFTER: Duration = Duration::from_millis(1_500);
/// Idle time after which a connection is replaced, because load balancers and NATs silently drop idle
/// connections.
const IDLE_MAX: Duration = Duration::from_secs(120);
/// Minimum wait for a timeout to count as an outage. A guest's shorter timeout does not indicate a server
/// problem.
const OUTAGE_TIMEOUT_MIN: Duration = Duration::from_secs(1);

pub(super) const TIMED_OUT: &str = "it did not answer in time";
const MAY_BE_WRITTEN: &str = "; it may have been written";

/// An error from a request to a store's server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Fault {
    /// The server is healthy but rejected this request. Nothing was applied.
    Rejected(String),
    /// Nothing was applied, and a retry may succeed.
    Unavailable(String),
    /// Nothing was applied, and a retry would fail the same way.
    Unusable(String),
    /// The request may have been applied.
    Interrupted(String),
    /// The client closed the connection because of a response, possibly to another request. This request may
    /// have been applied.
    Aborted(String),
    /// The deadline passed. If the request was sent, it may have been applied.
    TimedOut { was_sent: bool },
}

impl Fault {
    pub fn reason(&self) -> &str {
        match self {
            Self::Rejected(reason)
            | Self::Unavailable(reason)
            | Self::Unusable(reason)
            | Self::Interrupted(reason)
            | Self::Aborted(reason) => reason,
            Self::TimedOut { .. } => TIMED_OUT,
        }
    }

    /// Reclassifies the failure of a read that precedes a write: the write was not sent, so it can be retried.
    pub fn before_write(self) -> Self {
        match self {
            Self::Interrupted(reason) => Self::Unavailable(reason),
            Self::TimedOut { .. } => Self::TimedOut { was_sent: false },
            fault => fault,
        }
    }
}

/// Opens connections to the servers of one store.
pub(super) trait Dial: Send + Sync + 'static {
    type Connection: Send + Sync + 'static;

    fn dial(&self) -> impl Future<Output = Result<Self::Connection, Fault>> + Send;

    /// Returns whether the connection can accept another request.
    fn is_open(connection: &Self::Connection) -> bool;
}

/// A connection to a store that is opened on first use and reopened after a failure.
pub(super) struct StoreLink<D: Dial> {
    pub dialer: D,
    /// The store's name in the manifest.
    name: String,
    health: Arc<Health>,
    state: Mutex<LinkState<D::Connection>>,
    /// A lock held by the one request that is connecting.
    dialing: tokio::sync::Mutex<()>,
}

struct LinkState<C> {
    /// The connection, and when it was last used.
    open: Option<(Arc<C>, Instant)>,
    /// The time and error of the last failed connection attempt.
    last_connect_failure: Option<(Instant, Fault)>,
    /// The time of the first failure since the last success.
    failing_since: Option<Instant>,
}

impl<D: Dial> StoreLink<D> {
    /// Creates an unconnected link. Its connection is closed while idle if the permit is needed elsewhere.
    pub fn new(dialer: D, (name, url): (&str, &str), egress: &Egress) -> Arc<Self> {
        let link = Arc::new(Self {
            dialer,
            name: name.to_owned(),
            health: Health::get_or_create(&egress.providers, format!("keyvalue.{name}"), url),
            state: Mutex::new(LinkState { open: None, last_connect_failure: None, failing_since: None }),
            dialing: tokio::sync::Mutex::default(),
        });
        let idle: Weak<dyn IdleConnections> = Arc::<Self>::downgrade(&link);
        egress.share.register_idle(&idle);
        link
    }

    /// Sends a request, retrying if that is safe. The error is shown to the guest.
    pub async fn request<T, F: Future<Output = Result<T, Fault>>>(
        &self,
        (access, deadline): (Access, Instant),
        send: impl Fn(Arc<D::Connection>) -> F,
    ) -> Result<T, String> {
        let (started, mut is_retry) = (Instant::now(), false);
        loop {
            let (result, was_sent) = match self.connection(deadline).await {
                Ok(connection) => (self.attempt(connection, deadline, &send).await, true),
                Err(fault) => (Err(fault), false),
            };
            let (fault, may_retry, is_indeterminate) = match result {
                Ok(response) => {
                    self.record_response(Some(access));
                    return Ok(response);
                }
                Err(Fault::Rejected(reason)) => {
                    self.record_response(None);
                    return Err(self.format_error(&reason));
                }
                Err(Fault::Aborted(reason)) => {
                    let suffix = if access == Access::Write { MAY_BE_WRITTEN } else { "" };
                    return Err(self.format_error(&format!("{reason}{suffix}")));
                }
                Err(fault @ (Fault::Unavailable(_) | Fault::TimedOut { was_sent: false })) => {
                    (fault, true, false)
                }
                Err(fault @ Fault::Unusable(_)) => (fault, false, false),
                Err(fault @ (Fault::Interrupted(_) | Fault::TimedOut { was_sent: true })) => {
                    (fault, access == Access::Read, access == Access::Write)
                }
            };
            let now = Instant::now();
            let since = started.min(*self.state().failing_since.get_or_insert(now));
            let pause = if is_retry { RETRY_PAUSE } else { Duration::ZERO };
            if !may_retry || now + pause >= deadline || (is_retry && now >= since + RETRY_WINDOW) {
                let reason = fault.reason();
                if !matches!(fault, Fault::TimedOut { .. }) || now - started >= OUTAGE_TIMEOUT_MIN {
                    let is_refused_write = access == Access::Write && was_sent && !is_indeterminate;
                    self.health.record_failure(reason, is_refused_write.then_some(access));
                }
                let suffix = if is_indeterminate { MAY_BE_WRITTEN } else { "" };
                return Err(self.format_error(&format!("{reason}{suffix}")));
            }
            if std::mem::replace(&mut is_retry, true) {
                sleep(pause).await;
            }
        }
    }

    /// Formats an error message for the guest, prefixed with the store's name.
    pub fn format_error(&self, reason: &str) -> String {
        format!("the store {}: {reason}", self.name)
    }

    fn record_response(&self, accepted: Option<Access>) {
        self.state().failing_since = None;
        self.health.record_response(accepted);
    }

    async fn connection(&self, deadline: Instant) -> Result<Arc<D::Connection>, Fault> {
        if let Some(connection) = self.current_connection() {
            return Ok(connection);
        }
        // Boxed, so that not every request future includes the state of a TLS handshake.
        let connected = timeout_at(deadline, Box::pin(self.connect())).await;
        connected.map_err(|_| Fault::TimedOut { was_sent: false })?
    }

    async fn attempt<T, F: Future<Output = Result<T, Fault>>>(
        &self,
        connection: Arc<D::Connection>,
        deadline: Instant,
        send: &impl Fn(Arc<D::Connection>) -> F,
    ) -> Result<T, Fault> {
        let mut response = pin!(send(Arc::clone(&connection)));
        if let Ok(response) = timeout_at(deadline.min(Instant::now() + STALLED_AFTER), &mut response).await {
            return response;
        }
        // Stop using this connection for new requests. Requests in flight keep it open until they finish.
        self.state().open.take_if(|(open, _)| Arc::ptr_eq(open, &connection));
        timeout_at(deadline, response).await.unwrap_or(Err(Fault::TimedOut { was_sent: true }))
    }

    fn current_connection(&self) -> Option<Arc<D::Connection>> {
        let (mut state, now) = (self.state(), Instant::now());
        state.open.take_if(|(connection, used)| !D::is_open(connection) || now - *used > IDLE_MAX);
        let (connection, used) = state.open.as_mut()?;
        *used = now;
        Some(Arc::clone(connection))
    }

    /// Connects to the store. One request dials while the others wait. If it is cancelled, the next one takes
    /// over.
    async fn connect(&self) -> Result<Arc<D::Connection>, Fault> {
        let _dialing = self.dialing.lock().await;
        if let Some(connection) = self.current_connection() {
            return Ok(connection);
        }
        if let Some(fault) = self.recent_connect_failure() {
            return Err(fault);
        }
        let dialed = timeout(limit::STORE_CONNECT, self.dial()).await;
        let dialed = dialed.unwrap_or(Err(Fault::TimedOut { was_sent: false })).map(Arc::new);
        let (mut state, now) = (self.state(), Instant::now());
        state.open = dialed.clone().ok().map(|connection| (connection, now));
        state.last_connect_failure = dialed.clone().err().map(|fault| (now, fault));
        dialed
    }

    async fn dial(&self) -> Result<D::Connection, Fault> {
        let mut attempts = FuturesUnordered::new();
        loop {
            attempts.push(self.dialer.dial());
            if let Ok(Some(result)) = timeout(REDIAL_AFTER, attempts.next()).await {
                return result;
            }
        }
    }

    fn recent_connect_failure(&self) -> Option<Fault> {
        let state = self.state();
        let is_new_outage = state.failing_since.is_none_or(|since| since.elapsed() < RETRY_WINDOW);
        let backoff = if is_new_outage { RETRY_PAUSE } else { limit::STORE_REST };
        state.last_connect_failure.clone().filter(|(at, _)| at.elapsed() < backoff).map(|(_, fault)| fault)
    }

    fn state(&self) -> MutexGuard<'_, LinkState<D::Connection>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<D: Dial> IdleConnections for StoreLink<D> {
    fn close_one(&self) -> bool {
        self.state().open.take_if(|(connection, _)| Arc::strong_count(connection) == 1).is_some()
    }
}
