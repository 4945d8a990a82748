//! A pool of one workload's idle HTTP connections.

use super::Target;
use crate::connect::{ConnectionTask, Egress};
use crate::limit;
use crate::share::IdleConnections;
use hyper::client::conn::http1::SendRequest;
use orbweave_wasm::HttpBody;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Instant;
use tokio::sync::OwnedSemaphorePermit;

/// A connection to one target, which serves one request at a time. Dropping it closes the connection.
pub(super) struct Connection {
    target: Target,
    pub sender: SendRequest<HttpBody>,
    /// The permit for the guest's open request, held while the connection serves that request.
    pub permit: Option<OwnedSemaphorePermit>,
    idle_since: Instant,
    _driver: ConnectionTask,
}

impl Connection {
    pub fn new(target: Target, sender: SendRequest<HttpBody>, driver: ConnectionTask) -> Self {
        Self { target, sender, permit: None, idle_since: Instant::now(), _driver: driver }
    }
}

pub(super) struct Pool {
    pub egress: Arc<Egress>,
    /// The idle connections, least recently used first.
    idle: Mutex<Vec<Connection>>,
}

impl Pool {
    pub fn new(egress: &Arc<Egress>) -> Arc<Self> {
        let pool = Arc::new(Self { egress: Arc::clone(egress), idle: Mutex::default() });
        let idle: Weak<dyn IdleConnections> = Arc::<Self>::downgrade(&pool);
        egress.share.register_idle(&idle);
        pool
    }

    /// Removes and returns an idle connection to `target`, if there is one.
    pub fn take(&self, target: &Target) -> Option<Connection> {
        let mut idle = self.idle();
        idle.retain(|connection| {
            !connection.sender.is_closed() && connection.idle_since.elapsed() < limit::HTTP_IDLE
        });
        let at = idle.iter().rposition(|connection| connection.target == *target)?;
        Some(idle.remove(at))
    }

    /// Returns a connection to the pool after its response was read completely. Closes it instead if
    /// connection permits are scarce.
    pub fn put(&self, mut connection: Connection) {
        // Release the permit last, so that the call's next request finds this connection in the pool.
        let _permit = connection.permit.take();
        let mut idle = self.idle();
        if self.egress.share.may_keep_idle() {
            connection.idle_since = Instant::now();
            idle.push(connection);
        }
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Connection>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl IdleConnections for Pool {
    fn close_one(&self) -> bool {
        let mut idle = self.idle();
        let has_idle = !idle.is_empty();
        if has_idle {
            idle.remove(0);
        }
        has_idle
    }
}
