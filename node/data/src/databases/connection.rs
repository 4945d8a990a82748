//! A connection that outlives changes of its database's settings, as those in a guest's pool do.

use super::{DatabaseId, Databases, OpenDatabase, lock, stopping_error};
use futures::future::BoxFuture;
use orbweave_sql::sqlite::{Connection, Error, Rows, Value};
use orbweave_sqlite::Session;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

pub(super) struct NodeConnection(Arc<Inner>);

struct Inner {
    databases: Databases,
    id: DatabaseId,
    state: Mutex<State>,
    /// Keeps statements in their order while the database is opened.
    order: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    session: Option<(Arc<OpenDatabase>, Session)>,
    /// Counts the calls of `abandon_transaction`.
    generation: u64,
}

impl NodeConnection {
    pub fn new(databases: Databases, id: DatabaseId) -> Self {
        Self(Arc::new(Inner { databases, id, state: Mutex::default(), order: tokio::sync::Mutex::default() }))
    }
}

impl Connection for NodeConnection {
    fn execute(
        &self,
        sql: String,
        parameters: Vec<Value>,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Rows, Error>> {
        let (inner, started) = (Arc::clone(&self.0), Instant::now());
        let (generation, runtime) = (lock(&inner.state).generation, inner.databases.runtime.clone());
        let mut statement = Box::pin(async move {
            let timed_out = |_| Error::NotApplied("the statement did not start in time".to_owned());
            let prepare = async { Ok::<_, Error>((inner.order.lock().await, inner.open_if_needed().await?)) };
            let _order = tokio::time::timeout(timeout, prepare).await.map_err(timed_out)??;
            let running = {
                let state = lock(&inner.state);
                if state.generation != generation {
                    return Err(Error::NotApplied("the transaction was rolled back".to_owned()));
                }
                let (open, session) = state.session.as_ref().ok_or_else(stopping_error)?;
                *lock(&open.used_at) = started;
                session.execute(sql, parameters, timeout.saturating_sub(started.elapsed()))
            };
            running.await
        });
        // Guests run on threads that have no runtime.
        Box::pin(std::future::poll_fn(move |context| {
            let _runtime = runtime.enter();
            statement.as_mut().poll(context)
        }))
    }

    fn abandon_transaction(&self) {
        let (_runtime, mut state) = (self.0.databases.runtime.enter(), lock(&self.0.state));
        state.generation += 1;
        state.session.iter().for_each(|(_, session)| session.abandon_transaction());
        state.session.take_if(|(open, _)| !open.is_current());
    }
}

impl Drop for NodeConnection {
    fn drop(&mut self) {
        self.abandon_transaction();
    }
}

impl Inner {
    /// Moves to the current database, but never within a transaction, whose rest would be committed on its own.
    async fn open_if_needed(&self) -> Result<(), Error> {
        let is_usable =
            |(open, session): &(Arc<OpenDatabase>, Session)| open.is_current() || !session.is_idle();
        if lock(&self.state).session.as_ref().is_some_and(is_usable) {
            return Ok(());
        }
        let open = match self.databases.find(&self.id).filter(|open| open.is_current()) {
            Some(open) => open,
            None => self.databases.open_database(&self.id).await?,
        };
        let session = open.database.session();
        lock(&self.state).session = Some((open, session));
        Ok(())
    }
}
