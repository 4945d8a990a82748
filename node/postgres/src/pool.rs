//! Keeps a limited number of sessions to one database, and checks each one before and after its use.

use crate::dial::{Dialer, Link};
use crate::environment::{Environment, Health, Login};
use orbweave_sql::postgres::Address;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// Maximum number of sessions, unless the URL specifies another.
const DEFAULT_SIZE: usize = 16;
/// Maximum wait for a free session. Guests that each hold one and need another would otherwise wait for ever.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Minimum time that a server gets before its silence counts as an outage.
const OUTAGE_TIMEOUT_MIN: Duration = Duration::from_millis(500);
/// Time after a failure to connect during which requests fail without another attempt.
const RECONNECT_DELAY: Duration = Duration::from_millis(250);
/// Timeout for checking an idle session.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for resetting a session, or for cancelling its statement.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval between requests to cancel. The server ignores one that arrives before the statement starts.
const CANCEL_INTERVAL: Duration = Duration::from_millis(250);
/// Time for which a secret is not read again.
const LOGIN_TTL: Duration = Duration::from_secs(1);
const IDLE_TIME_MAX: Duration = Duration::from_secs(60);
/// Age at which a session is replaced, so that changes to DNS and to the user's settings take effect.
const SESSION_AGE_MAX: Duration = Duration::from_secs(600);
/// Age at which a session on a read-only server is replaced, to search for the primary again.
const READ_ONLY_SESSION_AGE_MAX: Duration = Duration::from_secs(5);

/// The sessions of one workload to one database.
pub struct Pool {
    dialer: Dialer,
    size: usize,
    /// One permit for each session that is not idle.
    permits: Arc<Semaphore>,
    state: Mutex<State>,
    pub(crate) runtime: Handle,
}

#[derive(Default)]
struct State {
    /// Sessions that have been reset, with the time of that. The oldest is first.
    idle: VecDeque<(Instant, Link)>,
    logins_from_secret: Option<(Instant, Arc<[Login]>)>,
    last_failure: Option<(Instant, Arc<[Login]>, String)>,
    /// The latest login that a guest supplied, for probes.
    last_guest_login: Option<Arc<[Login]>>,
}

/// A session that is in use.
pub(crate) struct Lease {
    pub link: Link,
    /// Whether the session may return to the pool.
    pub is_reusable: bool,
    _permit: OwnedSemaphorePermit,
}

impl Pool {
    /// Creates a pool, without connecting. Must be called within the tokio runtime that is to run its tasks.
    pub fn new(address: Address, environment: Arc<dyn Environment>) -> Arc<Self> {
        let size = address.pool_size.unwrap_or(DEFAULT_SIZE);
        let pool = Arc::new(Self {
            dialer: Dialer::new(address, environment),
            size,
            permits: Arc::new(Semaphore::new(size)),
            state: Mutex::default(),
            runtime: Handle::current(),
        });
        tokio::spawn(close_unused_sessions(Arc::downgrade(&pool)));
        pool
    }

    /// Closes the longest-idle session. Returns whether there was one.
    pub fn close_idle_session(&self) -> bool {
        self.lock().idle.pop_front().is_some()
    }

    /// Contacts the database, so that [`Environment::report`] receives its current health.
    pub async fn probe(&self) {
        let login = self.lock().last_guest_login.clone().unwrap_or_else(|| Arc::new([Login::default()]));
        if let Ok(lease) = self.acquire(&login, Instant::now() + CONNECT_TIMEOUT).await {
            self.release(lease).await;
        }
    }

    pub(crate) fn address(&self) -> &Address {
        &self.dialer.address
    }

    pub(crate) fn report(&self, health: Health<'_>) {
        self.dialer.environment.report(health);
    }

    /// Returns a session that has just responded. `guest_login` is used only if the database has no secret.
    pub(crate) async fn acquire(
        &self,
        guest_login: &Arc<[Login]>,
        deadline: Instant,
    ) -> Result<Lease, String> {
        let permit = Arc::clone(&self.permits).acquire_owned();
        let Ok(Ok(_permit)) = timeout_at(deadline.min(Instant::now() + QUEUE_TIMEOUT), permit).await else {
            return Err(format!(
                "all {} connections to the database are in use: close connections sooner, or raise \
                 pool_max_conns in the manifest's URL",
                self.size
            ));
        };
        let logins = timeout_at(deadline, self.logins(guest_login)).await;
        let logins = logins.map_err(|_| "timed out reading the secret")??;
        let link = match self.take_idle(&logins, deadline).await {
            Some(link) => link,
            None => self.dial(logins, deadline).await?,
        };
        self.report(if link.is_read_only { Health::Readable } else { Health::Writable });
        Ok(Lease { link, is_reusable: true, _permit })
    }

    /// Resets a session and keeps it, or else closes it. A statement that is still running is cancelled.
    pub(crate) async fn release(&self, Lease { link, is_reusable, _permit }: Lease) {
        if link.session.is_busy() {
            return self.cancel_and_close(link).await;
        }
        if is_reusable
            && timeout(CLEANUP_TIMEOUT, link.session.reset()).await == Ok(true)
            && self.dialer.environment.may_keep_idle_connection()
        {
            self.lock().idle.push_back((Instant::now(), link));
        }
    }

    async fn logins(&self, guest_login: &Arc<[Login]>) -> Result<Arc<[Login]>, String> {
        if !self.dialer.environment.has_secret() {
            self.lock().last_guest_login = Some(Arc::clone(guest_login));
            return Ok(Arc::clone(guest_login));
        }
        let cached = self.lock().logins_from_secret.clone();
        if let Some((_, logins)) = cached.filter(|(read_at, _)| read_at.elapsed() < LOGIN_TTL) {
            return Ok(logins);
        }
        let logins = self.dialer.environment.read_logins().await;
        let logins = logins.inspect_err(|reason| self.report(Health::Failed(reason)))?;
        let mut state = self.lock();
        state.idle.retain(|(_, link)| link.route.logins == logins);
        state.logins_from_secret = Some((Instant::now(), Arc::clone(&logins)));
        Ok(logins)
    }

    /// Checks idle sessions until one is usable. A statement is never repeated, so a lost connection or a
    /// demoted primary has to be noticed before it is sent.
    async fn take_idle(&self, logins: &Arc<[Login]>, deadline: Instant) -> Option<Link> {
        loop {
            let mut link = {
                let idle = &mut self.lock().idle;
                idle.remove(idle.iter().rposition(|(_, link)| link.route.logins == *logins)?)?.1
            };
            let age = link.opened_at.elapsed();
            if age >= SESSION_AGE_MAX {
                continue;
            }
            // Half of the time remains for finding another server.
            let time_limit = CHECK_TIMEOUT.min((deadline - Instant::now()) / 2);
            match timeout(time_limit, link.session.is_read_only()).await {
                Ok(Ok(false)) => {
                    link.is_read_only = false;
                    return Some(link);
                }
                Ok(Ok(true)) if link.is_read_only && age < READ_ONLY_SESSION_AGE_MAX => return Some(link),
                Ok(_) => {}
                Err(_) => {
                    if time_limit >= OUTAGE_TIMEOUT_MIN {
                        self.lock().idle.retain(|(_, other)| other.route.server != link.route.server);
                    }
                    return None;
                }
            }
        }
    }

    async fn dial(&self, logins: Arc<[Login]>, deadline: Instant) -> Result<Link, String> {
        {
            let mut state = self.lock();
            if let Some((failed_at, failed_logins, reason)) = &state.last_failure
                && failed_at.elapsed() < RECONNECT_DELAY
                && *failed_logins == logins
            {
                return Err(reason.clone());
            }
            // Sessions of other logins make way, so that the total stays within the limit.
            let surplus = state.idle.len().saturating_sub(self.permits.available_permits());
            state.idle.drain(..surplus);
        }
        let started_at = Instant::now();
        let deadline = deadline.min(started_at + CONNECT_TIMEOUT);
        self.dialer.dial(&logins, deadline).await.inspect_err(|reason| {
            if Instant::now() < deadline || started_at.elapsed() >= OUTAGE_TIMEOUT_MIN {
                self.report(Health::Failed(reason));
                self.lock().last_failure = Some((Instant::now(), logins, reason.clone()));
            }
        })
    }

    /// The session is never reused, because a late request to cancel could hit another guest's statement.
    async fn cancel_and_close(&self, Link { session, route, .. }: Link) {
        let token = session.cancel_token();
        let cancel_repeatedly = async {
            loop {
                self.dialer.cancel(&route, &token).await;
                sleep(CANCEL_INTERVAL).await;
            }
        };
        let has_stopped = tokio::select! {
            biased;
            has_stopped = timeout(CLEANUP_TIMEOUT, session.settle()) => has_stopped == Ok(true),
            () = cancel_repeatedly => false,
        };
        drop(session);
        if !has_stopped {
            // The server may not notice the closed connection, which has also freed one for this request.
            _ = timeout(CLEANUP_TIMEOUT, self.dialer.cancel(&route, &token)).await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn close_unused_sessions(pool: Weak<Pool>) {
    loop {
        sleep(IDLE_TIME_MAX / 6).await;
        let Some(pool) = pool.upgrade() else { return };
        pool.lock().idle.retain(|(since, link)| since.elapsed() < IDLE_TIME_MAX && !link.session.is_closed());
    }
}
