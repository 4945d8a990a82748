//! The connection that all users of a store share, and the policy for retries.
//!
//! A request is repeated only if it cannot have been applied, or if it is a read.

use crate::connect::Exit;
pub(super) use crate::health::Access;
use crate::health::Health;
use crate::limit;
use crate::share::Idle;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::future::Future;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// Requests are retried for so long, and only so long into an outage. Later ones fail quickly.
const RETRY_FOR: Duration = Duration::from_millis(1_500);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// If a response takes longer, the server may hang, so later requests get a new connection.
const STALLED_AFTER: Duration = Duration::from_secs(2);
/// If connecting takes longer, another attempt starts beside it: a replica may have replaced a server that hangs.
const REDIAL_AFTER: Duration = Duration::from_millis(1_500);
/// A connection that was idle for longer is replaced: load balancers and NATs drop those without notice.
const IDLE_MAX: Duration = Duration::from_secs(120);
/// A guest's short timeout says nothing about the server.
const OUTAGE_TIMEOUT_MIN: Duration = Duration::from_secs(1);

pub(super) const TIMED_OUT: &str = "it did not answer in time";
const MAY_BE_WRITTEN: &str = "; it may have been written";

/// Why a request to a server failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Fault {
    /// The server works, and rejects this request. Nothing was applied.
    Rejected(String),
    /// Nothing was applied, and a retry may succeed.
    Unavailable(String),
    /// Nothing was applied, and a retry would fail the same way.
    Unusable(String),
    /// The request may have been applied.
    Interrupted(String),
    /// We closed the connection because of a response, perhaps to another request. It may have been applied.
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

    /// Whether it can take another request.
    fn is_open(connection: &Self::Connection) -> bool;
}

/// A connection that is opened on first use, and again after it has broken.
pub(super) struct Link<D: Dial> {
    pub dialer: D,
    /// As the manifest calls the store.
    name: String,
    health: Arc<Health>,
    state: Mutex<State<D::Connection>>,
    /// Held by the one request that connects.
    dialing: tokio::sync::Mutex<()>,
}

struct State<C> {
    /// The connection, and when it was last used.
    open: Option<(Arc<C>, Instant)>,
    /// The last failed attempt to connect.
    refused: Option<(Instant, Fault)>,
    /// The first failure since the last success.
    failing_since: Option<Instant>,
}

impl<D: Dial> Link<D> {
    /// Its connection is closed while idle if others need its place.
    pub fn new(dialer: D, (name, url): (&str, &str), exit: &Exit) -> Arc<Self> {
        let link = Arc::new(Self {
            dialer,
            name: name.to_owned(),
            health: Health::of(&exit.providers, format!("keyvalue.{name}"), url),
            state: Mutex::new(State { open: None, refused: None, failing_since: None }),
            dialing: tokio::sync::Mutex::default(),
        });
        let idle: Weak<dyn Idle> = Arc::<Self>::downgrade(&link);
        exit.share.add_idle(&idle);
        link
    }

    /// Sends a request, with retries. The error is for the guest.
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
            let (fault, may_retry, is_unknown) = match result {
                Ok(response) => {
                    self.responded(Some(access));
                    return Ok(response);
                }
                Err(Fault::Rejected(reason)) => {
                    self.responded(None);
                    return Err(self.error(&reason));
                }
                Err(Fault::Aborted(reason)) => {
                    let unknown = if access == Access::Write { MAY_BE_WRITTEN } else { "" };
                    return Err(self.error(&format!("{reason}{unknown}")));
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
            if !may_retry || now + pause >= deadline || (is_retry && now >= since + RETRY_FOR) {
                let reason = fault.reason();
                if !matches!(fault, Fault::TimedOut { .. }) || now - started >= OUTAGE_TIMEOUT_MIN {
                    let is_refused_write = access == Access::Write && was_sent && !is_unknown;
                    self.health.failed(reason, is_refused_write.then_some(access));
                }
                let unknown = if is_unknown { MAY_BE_WRITTEN } else { "" };
                return Err(self.error(&format!("{reason}{unknown}")));
            }
            if std::mem::replace(&mut is_retry, true) {
                sleep(pause).await;
            }
        }
    }

    /// An error for the guest.
    pub fn error(&self, reason: &str) -> String {
        format!("the store {}: {reason}", self.name)
    }

    fn responded(&self, accepted: Option<Access>) {
        self.state().failing_since = None;
        self.health.responded(accepted);
    }

    async fn connection(&self, deadline: Instant) -> Result<Arc<D::Connection>, Fault> {
        if let Some(connection) = self.current() {
            return Ok(connection);
        }
        // Boxed, or every request would carry the state of a TLS handshake.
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
        // Requests in flight keep the connection until they end.
        self.state().open.take_if(|(open, _)| Arc::ptr_eq(open, &connection));
        timeout_at(deadline, response).await.unwrap_or(Err(Fault::TimedOut { was_sent: true }))
    }

    fn current(&self) -> Option<Arc<D::Connection>> {
        let (mut state, now) = (self.state(), Instant::now());
        state.open.take_if(|(connection, used)| !D::is_open(connection) || now - *used > IDLE_MAX);
        let (connection, used) = state.open.as_mut()?;
        *used = now;
        Some(Arc::clone(connection))
    }

    /// One request connects, and the others wait for it. If it is cancelled, the next one takes over.
    async fn connect(&self) -> Result<Arc<D::Connection>, Fault> {
        let _dialing = self.dialing.lock().await;
        if let Some(connection) = self.current() {
            return Ok(connection);
        }
        if let Some(fault) = self.recent_refusal() {
            return Err(fault);
        }
        let dialed = timeout(limit::STORE_CONNECT, self.dial()).await;
        let dialed = dialed.unwrap_or(Err(Fault::TimedOut { was_sent: false })).map(Arc::new);
        let (mut state, now) = (self.state(), Instant::now());
        state.open = dialed.clone().ok().map(|connection| (connection, now));
        state.refused = dialed.clone().err().map(|fault| (now, fault));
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

    fn recent_refusal(&self) -> Option<Fault> {
        let state = self.state();
        let is_new = state.failing_since.is_none_or(|since| since.elapsed() < RETRY_FOR);
        let rest = if is_new { RETRY_PAUSE } else { limit::STORE_REST };
        state.refused.clone().filter(|(at, _)| at.elapsed() < rest).map(|(_, fault)| fault)
    }

    fn state(&self) -> MutexGuard<'_, State<D::Connection>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<D: Dial> Idle for Link<D> {
    fn close_one(&self) -> bool {
        self.state().open.take_if(|(connection, _)| Arc::strong_count(connection) == 1).is_some()
    }
}
