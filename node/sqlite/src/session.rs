//! A guest's connection. It holds an SQLite connection only while a statement or a transaction lasts.

use crate::engine::{Counters, Fault, Kind, Statement};
use crate::shared::Shared;
use crate::sync::lock;
use crate::transaction::{Mode, Transaction, deadline_after, repeat};
use futures::future::BoxFuture;
use orbweave_sql::sqlite::{Connection, Error, Rows, Value};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

/// A connection to a database.
pub struct Session(Arc<Inner>);

struct Inner {
    shared: Arc<Shared>,
    /// Held while a statement runs.
    counters: tokio::sync::Mutex<Counters>,
    state: Mutex<State>,
    /// Counts the calls of `abandon_transaction`. It changes only while `state` is locked.
    generation: AtomicU64,
}

#[derive(Default)]
enum State {
    #[default]
    Idle,
    Open(Box<Transaction>),
    /// The transaction was rolled back. Its remaining statements must not commit one by one.
    Aborted,
}

impl Session {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        let (counters, state, generation) = Default::default();
        Self(Arc::new(Inner { shared, counters, state, generation }))
    }

    /// Returns whether the next statement would run outside a transaction.
    pub fn is_idle(&self) -> bool {
        matches!(*lock(&self.0.state), State::Idle)
    }
}

impl Connection for Session {
    fn execute(
        &self,
        sql: String,
        parameters: Vec<Value>,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Rows, Error>> {
        let (inner, deadline) = (self.0.clone(), deadline_after(timeout));
        let generation = inner.generation.load(Ordering::Relaxed);
        Box::pin(async move {
            // A guest's thread may have low priority. It must not delay other writers between a statement's steps,
            // or start blocking threads, which would inherit that priority.
            let mut task = AbortOnDrop(inner.shared.driver.runtime.clone().spawn(async move {
                inner.execute(Arc::new(Statement::new(sql, parameters)), generation, deadline).await
            }));
            let stopped = |error| Error::Indeterminate(format!("the statement's task stopped: {error}"));
            Ok((&mut task.0).await.map_err(stopped)??)
        })
    }

    fn abandon_transaction(&self) {
        let mut state = lock(&self.0.state);
        self.0.generation.fetch_add(1, Ordering::Relaxed);
        *state = State::Idle;
    }
}

impl Inner {
    async fn execute(
        &self,
        statement: Arc<Statement>,
        generation: u64,
        deadline: Instant,
    ) -> Result<Rows, Fault> {
        let mut counters = timeout_at(deadline, self.counters.lock()).await.map_err(|_| Fault::timeout())?;
        let kind = statement.kind;
        let ends = matches!(kind, Kind::Commit | Kind::Rollback);
        let state = {
            let mut state = lock(&self.state);
            if self.generation.load(Ordering::Relaxed) != generation {
                return Err(rolled_back());
            }
            // This is the state that remains if the future is dropped.
            let interim = if ends || matches!(*state, State::Idle) { State::Idle } else { State::Aborted };
            std::mem::replace(&mut *state, interim)
        };
        let (result, next) = match state {
            State::Aborted if kind == Kind::Rollback => (Ok((Rows::default(), *counters)), State::Idle),
            State::Aborted if kind == Kind::Commit => (Err(rolled_back()), State::Idle),
            State::Aborted if !matches!(kind, Kind::Begin | Kind::BeginDeferred) => {
                (Err(rolled_back()), State::Aborted)
            }
            State::Idle | State::Aborted => {
                match repeat(|| self.start(&statement, *counters, deadline)).await {
                    Ok((output, next)) => (Ok(output), next),
                    Err(fault) => (Err(fault), State::Idle),
                }
            }
            State::Open(mut transaction) => {
                let result = resume(&mut transaction, &statement, *counters, deadline).await;
                let next = match &result {
                    Ok(_) | Err(Fault::Refused(_) | Fault::NeedsWrite) if transaction.is_open() => {
                        State::Open(transaction)
                    }
                    Err(_) if !ends => State::Aborted,
                    _ => State::Idle,
                };
                (result, next)
            }
        };
        let mut state = lock(&self.state);
        if self.generation.load(Ordering::Relaxed) == generation {
            *state = next;
        }
        let rows;
        (rows, *counters) = result?;
        Ok(rows)
    }

    /// Runs a statement outside a transaction.
    async fn start(
        &self,
        statement: &Arc<Statement>,
        counters: Counters,
        deadline: Instant,
    ) -> Result<(Output, State), Fault> {
        let mut mode = match statement.kind {
            Kind::Begin | Kind::Savepoint if !self.shared.is_read_only => Mode::Interactive,
            kind if kind.writes() => Mode::Write,
            _ => Mode::Read,
        };
        let mut permit = None;
        if mode == Mode::Read && matches!(statement.kind, Kind::Begin | Kind::BeginDeferred | Kind::Savepoint)
        {
            let acquired = timeout_at(deadline, self.shared.snapshots.clone().acquire_owned()).await;
            permit = acquired.map_err(|_| Fault::busy("open transactions"))?.ok();
        }
        loop {
            let mut transaction = Transaction::begin(&self.shared, mode, deadline).await?;
            transaction.snapshot_permit = permit.take();
            match run(&mut transaction, statement, counters, deadline).await {
                Err(Fault::NeedsWrite) if mode == Mode::Read => mode = Mode::Write,
                Ok(output) if transaction.is_open() => {
                    return Ok((output, State::Open(Box::new(transaction))));
                }
                result => return Ok((result?, State::Idle)),
            }
        }
    }
}

type Output = (Rows, Counters);

async fn resume(
    transaction: &mut Transaction,
    statement: &Arc<Statement>,
    counters: Counters,
    deadline: Instant,
) -> Result<Output, Fault> {
    match run(transaction, statement, counters, deadline).await {
        Err(Fault::NeedsWrite) => transaction.upgrade(deadline).await?,
        result => return result,
    }
    run(transaction, statement, counters, deadline).await
}

async fn run(
    transaction: &mut Transaction,
    statement: &Arc<Statement>,
    mut counters: Counters,
    deadline: Instant,
) -> Result<Output, Fault> {
    transaction.only_deletes &= !matches!(statement.kind, Kind::Modify | Kind::Define);
    let statement = statement.clone();
    transaction.run(deadline, move |worker| Ok((worker.execute(&statement, &mut counters)?, counters))).await
}

fn rolled_back() -> Fault {
    Fault::Fatal(Error::NotApplied("the transaction was rolled back; run ROLLBACK, and repeat it".to_owned()))
}

struct AbortOnDrop<T>(JoinHandle<T>);

impl<T> Drop for AbortOnDrop<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}
