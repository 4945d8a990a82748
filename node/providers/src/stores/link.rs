//! The connection shared by all users of a store, and its retry policy.
//!
//! A request is retried only if it is a read or cannot have been applied.

use crate::connect::WorkloadEgress;
pub(super) use crate::health::AccessKind;
use crate::health::ProviderHealth;
use crate::limit;
use crate::share::IdleConnectionPool;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::future::Future;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// Time for which a failed store request is retried. It is counted from the start of the request or of the
/// outage, whichever is earlier, so later requests in an outage fail fast.
const REQUEST_RETRY_WINDOW: Duration = Duration::from_millis(1_500);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Response time after which the server is assumed to hang, so that later requests use a new connection.
const SERVER_STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay before a second connection attempt starts while the first is still pending. The second attempt helps
/// if the server hangs and a replica has taken over its address.
const PARALLEL_CONNECT_DELAY: Duration = Duration::from_millis(1_500);
/// Idle time after which a connection is replaced, because load balancers and NATs silently drop idle
/// connections.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// Shortest request timeout that counts as an outage of the store when it expires. Guests can choose shorter
/// timeouts, which do not indicate a server problem.
const OUTAGE_TIMEOUT_THRESHOLD: Duration = Duration::from_secs(1);

pub(super) const TIMED_OUT_MESSAGE: &str = "the server did not respond in time";
const UNKNOWN_WRITE_OUTCOME_SUFFIX: &str = "; it may have been written";

/// An error from a request to a store's server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum StoreRequestError {
    /// The server is healthy but rejected this request. Nothing was applied.
    Rejected(String),
    /// The server is temporarily unavailable. The request was not applied, and a retry may succeed.
    Unavailable(String),
    /// The server cannot be used, for example because it rejects the login. The request was not applied, and
    /// a retry would fail the same way.
    ServerUnusable(String),
    /// The connection was lost or the response was invalid. The request may have been applied.
    Interrupted(String),
    /// The client closed the connection because a response, possibly to another request, was unacceptable
    /// (for example, too large). This request may have been applied.
    ClosedByClient(String),
    /// The deadline passed. If the request was sent, it may have been applied.
    TimedOut { was_sent: bool },
}

impl StoreRequestError {
    pub fn reason(&self) -> &str {
        match self {
            Self::Rejected(reason)
            | Self::Unavailable(reason)
            | Self::ServerUnusable(reason)
            | Self::Interrupted(reason)
            | Self::ClosedByClient(reason) => reason,
            Self::TimedOut { .. } => TIMED_OUT_MESSAGE,
        }
    }

    /// Converts the failure of a preliminary read into a failure of the write that depends on it. The write
    /// was never sent, so it is safe to retry.
    pub fn into_unsent_write_fault(self) -> Self {
        match self {
            Self::Interrupted(reason) => Self::Unavailable(reason),
            Self::TimedOut { .. } => Self::TimedOut { was_sent: false },
            fault => fault,
        }
    }
}

/// Opens connections to the servers of one store.
pub(super) trait StoreDialer: Send + Sync + 'static {
    type Connection: Send + Sync + 'static;

    fn dial(&self) -> impl Future<Output = Result<Self::Connection, StoreRequestError>> + Send;

    /// Returns whether the connection can accept another request.
    fn is_open(connection: &Self::Connection) -> bool;
}

/// A connection to a store that is opened on first use and reopened after a failure.
pub(super) struct ReconnectingStoreClient<D: StoreDialer> {
    pub dialer: D,
    /// The store's name in the manifest.
    store_name: String,
    health: Arc<ProviderHealth>,
    state: Mutex<StoreClientState<D::Connection>>,
    /// A lock held by the one request that is connecting.
    dial_lock: tokio::sync::Mutex<()>,
}

struct StoreClientState<C> {
    /// The connection, and when it was last used.
    open_connection: Option<(Arc<C>, Instant)>,
    /// The time and error of the last failed connection attempt.
    last_connect_failure: Option<(Instant, StoreRequestError)>,
    /// The time of the first failure since the last success.
    failing_since: Option<Instant>,
}

impl<D: StoreDialer> ReconnectingStoreClient<D> {
    /// Creates a client for a store, without connecting yet. The client's connection is closed if it is idle
    /// and its connection permit is needed elsewhere.
    pub fn new(dialer: D, (name, url): (&str, &str), egress: &WorkloadEgress) -> Arc<Self> {
        let link = Arc::new(Self {
            dialer,
            store_name: name.to_owned(),
            health: ProviderHealth::get_or_create(&egress.provider_health, format!("keyvalue.{name}"), url),
            state: Mutex::new(StoreClientState {
                open_connection: None,
                last_connect_failure: None,
                failing_since: None,
            }),
            dial_lock: tokio::sync::Mutex::default(),
        });
        let idle: Weak<dyn IdleConnectionPool> = Arc::<Self>::downgrade(&link);
        egress.resource_quota.register_idle_connection_pool(&idle);
        link
    }

    /// Sends a request to the store, and retries it when a retry is safe. Errors are formatted as messages
    /// for the guest.
    pub async fn request<T, F: Future<Output = Result<T, StoreRequestError>>>(
        &self,
        (access, deadline): (AccessKind, Instant),
        send: impl Fn(Arc<D::Connection>) -> F,
    ) -> Result<T, String> {
        let (started, mut is_retry) = (Instant::now(), false);
        loop {
            let (result, was_sent) = match self.get_or_connect(deadline).await {
                Ok(connection) => (self.attempt_request(connection, deadline, &send).await, true),
                Err(fault) => (Err(fault), false),
            };
            let (fault, may_retry, is_indeterminate) = match result {
                Ok(response) => {
                    self.record_response(Some(access));
                    return Ok(response);
                }
                Err(StoreRequestError::Rejected(reason)) => {
                    self.record_response(None);
                    return Err(self.format_error(&reason));
                }
                Err(StoreRequestError::ClosedByClient(reason)) => {
                    let suffix = if access == AccessKind::Write { UNKNOWN_WRITE_OUTCOME_SUFFIX } else { "" };
                    return Err(self.format_error(&format!("{reason}{suffix}")));
                }
                Err(
                    fault @ (StoreRequestError::Unavailable(_)
                    | StoreRequestError::TimedOut { was_sent: false }),
                ) => (fault, true, false),
                Err(fault @ StoreRequestError::ServerUnusable(_)) => (fault, false, false),
                Err(
                    fault @ (StoreRequestError::Interrupted(_)
                    | StoreRequestError::TimedOut { was_sent: true }),
                ) => (fault, access == AccessKind::Read, access == AccessKind::Write),
            };
            let now = Instant::now();
            let since = started.min(*self.lock_state().failing_since.get_or_insert(now));
            let pause = if is_retry { RETRY_DELAY } else { Duration::ZERO };
            if !may_retry || now + pause >= deadline || (is_retry && now >= since + REQUEST_RETRY_WINDOW) {
                let reason = fault.reason();
                if !matches!(fault, StoreRequestError::TimedOut { .. })
                    || now - started >= OUTAGE_TIMEOUT_THRESHOLD
                {
                    let is_refused_write = access == AccessKind::Write && was_sent && !is_indeterminate;
                    self.health.record_failure(reason, is_refused_write.then_some(access));
                }
                let suffix = if is_indeterminate { UNKNOWN_WRITE_OUTCOME_SUFFIX } else { "" };
                return Err(self.format_error(&format!("{reason}{suffix}")));
            }
            if std::mem::replace(&mut is_retry, true) {
                sleep(pause).await;
            }
        }
    }

    /// Formats an error message for the guest, prefixed with the store's name.
    pub fn format_error(&self, reason: &str) -> String {
        format!("the store {}: {reason}", self.store_name)
    }

    fn record_response(&self, accepted: Option<AccessKind>) {
        self.lock_state().failing_since = None;
        self.health.record_response(accepted);
    }

    async fn get_or_connect(&self, deadline: Instant) -> Result<Arc<D::Connection>, StoreRequestError> {
        if let Some(connection) = self.current_connection() {
            return Ok(connection);
        }
        // Boxed, so that not every request future includes the state of a TLS handshake.
        let connected = timeout_at(deadline, Box::pin(self.connect())).await;
        connected.map_err(|_| StoreRequestError::TimedOut { was_sent: false })?
    }

    async fn attempt_request<T, F: Future<Output = Result<T, StoreRequestError>>>(
        &self,
        connection: Arc<D::Connection>,
        deadline: Instant,
        send: &impl Fn(Arc<D::Connection>) -> F,
    ) -> Result<T, StoreRequestError> {
        let mut response = pin!(send(Arc::clone(&connection)));
        if let Ok(response) =
            timeout_at(deadline.min(Instant::now() + SERVER_STALL_TIMEOUT), &mut response).await
        {
            return response;
        }
        // Stop using this connection for new requests. Requests in flight keep it open until they finish.
        self.lock_state().open_connection.take_if(|(open, _)| Arc::ptr_eq(open, &connection));
        timeout_at(deadline, response).await.unwrap_or(Err(StoreRequestError::TimedOut { was_sent: true }))
    }

    fn current_connection(&self) -> Option<Arc<D::Connection>> {
        let (mut state, now) = (self.lock_state(), Instant::now());
        state
            .open_connection
            .take_if(|(connection, used)| !D::is_open(connection) || now - *used > IDLE_TIMEOUT);
        let (connection, used) = state.open_connection.as_mut()?;
        *used = now;
        Some(Arc::clone(connection))
    }

    /// Connects to the store. One request dials while the other requests wait. If the dialing request is
    /// cancelled, the next waiting request takes over.
    async fn connect(&self) -> Result<Arc<D::Connection>, StoreRequestError> {
        let _dialing = self.dial_lock.lock().await;
        if let Some(connection) = self.current_connection() {
            return Ok(connection);
        }
        if let Some(fault) = self.recent_connect_failure() {
            return Err(fault);
        }
        let dialed = timeout(limit::STORE_CONNECT, self.dial_with_parallel_retry()).await;
        let dialed = dialed.unwrap_or(Err(StoreRequestError::TimedOut { was_sent: false })).map(Arc::new);
        let (mut state, now) = (self.lock_state(), Instant::now());
        state.open_connection = dialed.clone().ok().map(|connection| (connection, now));
        state.last_connect_failure = dialed.clone().err().map(|fault| (now, fault));
        dialed
    }

    async fn dial_with_parallel_retry(&self) -> Result<D::Connection, StoreRequestError> {
        let mut attempts = FuturesUnordered::new();
        loop {
            attempts.push(self.dialer.dial());
            if let Ok(Some(result)) = timeout(PARALLEL_CONNECT_DELAY, attempts.next()).await {
                return result;
            }
        }
    }

    fn recent_connect_failure(&self) -> Option<StoreRequestError> {
        let state = self.lock_state();
        let is_new_outage = state.failing_since.is_none_or(|since| since.elapsed() < REQUEST_RETRY_WINDOW);
        let backoff = if is_new_outage { RETRY_DELAY } else { limit::STORE_REST };
        state.last_connect_failure.clone().filter(|(at, _)| at.elapsed() < backoff).map(|(_, fault)| fault)
    }

    fn lock_state(&self) -> MutexGuard<'_, StoreClientState<D::Connection>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<D: StoreDialer> IdleConnectionPool for ReconnectingStoreClient<D> {
    fn close_idle_connection(&self) -> bool {
        self.lock_state()
            .open_connection
            .take_if(|(connection, _)| Arc::strong_count(connection) == 1)
            .is_some()
    }
}
