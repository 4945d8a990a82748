//! A guest's connection. A task owns its session, so that deadlines and cleanup do not depend on the guest.

use crate::environment::{Health, Login};
use crate::pool::{Lease, Pool};
use crate::session::{Request, RequestKind, Response};
use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use orbweave_sql::postgres::{Connection, Error, Rows, Value};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};
use tokio_postgres::error::SqlState;

/// Upper limit of timeouts, which keeps deadlines representable.
const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 3600);
/// Time after a deadline for which the caller waits for the worker's more precise error.
const REPLY_GRACE: Duration = Duration::from_millis(500);

pub(crate) struct GuestConnection {
    pool: Arc<Pool>,
    login: Arc<[Login]>,
    worker: Mutex<Option<WorkerHandle>>,
}

struct WorkerHandle {
    jobs: mpsc::Sender<Job>,
    _stop_on_drop: oneshot::Sender<()>,
}

struct Job {
    request: Request,
    deadline: Instant,
    reply: oneshot::Sender<Result<Response, Error>>,
}

impl GuestConnection {
    pub fn new(pool: Arc<Pool>, login: Login) -> Self {
        Self { pool, login: Arc::new([login]), worker: Mutex::default() }
    }

    fn submit(
        &self,
        kind: RequestKind,
        sql: String,
        parameters: Vec<Value>,
        timeout: Duration,
    ) -> impl Future<Output = Result<Response, Error>> + use<> {
        let jobs = self.lock_worker().get_or_insert_with(|| self.spawn_worker()).jobs.clone();
        let (request, deadline) =
            (Request { kind, sql, parameters }, Instant::now() + timeout.min(TIMEOUT_MAX));
        let exchange = async move {
            let (reply, response) = oneshot::channel();
            let sent = jobs.send(Job { request, deadline, reply }).await;
            sent.map_err(|_| Error::NotApplied("the connection was closed".to_owned()))?;
            let closed =
                |_| Error::Indeterminate("the connection was closed during the statement".to_owned());
            response.await.map_err(closed)?
        };
        async move { timeout_at(deadline + REPLY_GRACE, exchange).await.unwrap_or_else(|_| Err(timed_out())) }
    }

    fn spawn_worker(&self) -> WorkerHandle {
        let ((jobs, queue), (_stop_on_drop, stopped)) = (mpsc::channel(1), oneshot::channel());
        let mut worker = Worker {
            pool: Arc::clone(&self.pool),
            login: Arc::clone(&self.login),
            lease: None,
            has_changed_settings: false,
            awaits_rollback: false,
        };
        self.pool.runtime.spawn(async move {
            tokio::select! {
                biased;
                _ = stopped => {}
                () = worker.serve(queue) => {}
            }
            if let Some(lease) = worker.lease {
                worker.pool.release(lease).await;
            }
        });
        WorkerHandle { jobs, _stop_on_drop }
    }

    fn lock_worker(&self) -> MutexGuard<'_, Option<WorkerHandle>> {
        self.worker.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Connection for GuestConnection {
    fn query(
        &self,
        sql: String,
        parameters: Vec<Value>,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Rows, Error>> {
        self.submit(RequestKind::Query, sql, parameters, timeout).map_ok(|response| response.rows).boxed()
    }

    fn execute(
        &self,
        sql: String,
        parameters: Vec<Value>,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<u64, Error>> {
        self.submit(RequestKind::Execute, sql, parameters, timeout).map_ok(|done| done.affected_rows).boxed()
    }

    fn execute_batch(&self, sql: String, timeout: Duration) -> BoxFuture<'static, Result<(), Error>> {
        self.submit(RequestKind::Batch, sql, Vec::new(), timeout).map_ok(drop).boxed()
    }

    fn check(&self, sql: String, timeout: Duration) -> BoxFuture<'static, Result<(), Error>> {
        self.submit(RequestKind::Check, sql, Vec::new(), timeout).map_ok(drop).boxed()
    }

    fn end_session(&self) {
        self.lock_worker().take();
    }
}

struct Worker {
    pool: Arc<Pool>,
    login: Arc<[Login]>,
    lease: Option<Lease>,
    has_changed_settings: bool,
    /// Whether a session was lost with its transaction or settings. The guest's next statements would
    /// otherwise run without them.
    awaits_rollback: bool,
}

impl Worker {
    async fn serve(&mut self, mut queue: mpsc::Receiver<Job>) {
        while let Some(Job { request, deadline, mut reply }) = queue.recv().await {
            let was_in_transaction = self.lease.as_ref().is_some_and(|l| l.link.session.is_in_transaction());
            let result = tokio::select! {
                biased;
                () = reply.closed() => None,
                result = self.run(request, deadline) => Some(result),
            };
            if let Some(lease) = self.lease.take_if(|lease| lease.link.session.is_busy()) {
                self.awaits_rollback = was_in_transaction || self.has_changed_settings;
                self.has_changed_settings = false;
                let pool = Arc::clone(&self.pool);
                tokio::spawn(async move { pool.release(lease).await });
            }
            if let Some(result) = result {
                _ = reply.send(result);
            }
        }
    }

    async fn run(&mut self, request: Request, deadline: Instant) -> Result<Response, Error> {
        if self.awaits_rollback {
            if request.kind == RequestKind::Check || !is_rollback(&request.sql) {
                return Err(Error::NotApplied(
                    "the session was lost with its transaction and settings: run ROLLBACK, or open a new \
                     connection"
                        .to_owned(),
                ));
            }
            self.awaits_rollback = false;
            return Ok(Response::default());
        }
        let lease = match &mut self.lease {
            Some(lease) => lease,
            empty => empty.insert(self.pool.acquire(&self.login, deadline).await.map_err(Error::NotApplied)?),
        };
        if Instant::now() >= deadline {
            return Err(Error::NotApplied("the deadline passed before the statement was sent".to_owned()));
        }
        let changes_settings = request.kind != RequestKind::Check && changes_settings(&request);
        let result = timeout_at(deadline, lease.link.session.run(request)).await.map_err(|_| timed_out())?;
        let server = &lease.link.route.server;
        match &result {
            Ok(_) => self.has_changed_settings |= changes_settings,
            Err(Error::Server(error))
                if lease.link.is_read_only && error.code == SqlState::READ_ONLY_SQL_TRANSACTION.code() =>
            {
                lease.is_reusable = false;
                self.pool.report(Health::WriteRefused(&format!(
                    "{server} is read-only, and no primary was found"
                )));
            }
            Err(Error::NotApplied(reason) | Error::Indeterminate(reason)) => {
                self.pool.report(Health::Failed(&format!("{server}: {reason}")));
            }
            Err(_) => {}
        }
        result
    }
}

fn timed_out() -> Error {
    Error::Timeout("the statement did not finish in time: check its effect before repeating it".to_owned())
}

fn is_rollback(sql: &str) -> bool {
    let sql = sql.trim().trim_end_matches(';').trim_end();
    ["rollback", "rollback work", "rollback transaction", "abort"].iter().any(|s| sql.eq_ignore_ascii_case(s))
}

/// Recognises `SET`, apart from its forms that last for one transaction. Functions such as `set_config` are
/// not recognised.
fn changes_settings(request: &Request) -> bool {
    request.sql.split(';').any(|statement| {
        let mut words = statement.split_whitespace();
        let mut next_is =
            |any: &[&str]| words.next().is_some_and(|w| any.iter().any(|a| w.eq_ignore_ascii_case(a)));
        next_is(&["set"]) && !next_is(&["local", "transaction", "constraints"])
    })
}
