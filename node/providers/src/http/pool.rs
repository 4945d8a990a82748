//! The idle connections of one workload, which are used again.

use super::Target;
use crate::connect::{Driver, Exit};
use crate::limit;
use crate::share::Idle;
use hyper::client::conn::http1::SendRequest;
use orbweave_wasm::HttpBody;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Instant;
use tokio::sync::OwnedSemaphorePermit;

/// A connection to one target, for one request at a time. It is closed with this.
pub(super) struct Connection {
    target: Target,
    pub sender: SendRequest<HttpBody>,
    /// While it serves a guest's call: the call's right to an open request.
    pub permit: Option<OwnedSemaphorePermit>,
    idle_since: Instant,
    _driver: Driver,
}

impl Connection {
    pub fn new(target: Target, sender: SendRequest<HttpBody>, driver: Driver) -> Self {
        Self { target, sender, permit: None, idle_since: Instant::now(), _driver: driver }
    }
}

pub(super) struct Pool {
    pub exit: Arc<Exit>,
    /// The one that was used last is the last.
    idle: Mutex<Vec<Connection>>,
}

impl Pool {
    pub fn new(exit: &Arc<Exit>) -> Arc<Self> {
        let pool = Arc::new(Self { exit: Arc::clone(exit), idle: Mutex::default() });
        let idle: Weak<dyn Idle> = Arc::<Self>::downgrade(&pool);
        exit.share.add_idle(&idle);
        pool
    }

    /// An idle connection to this target, if there is one.
    pub fn take(&self, target: &Target) -> Option<Connection> {
        let mut idle = self.idle();
        idle.retain(|connection| {
            !connection.sender.is_closed() && connection.idle_since.elapsed() < limit::HTTP_IDLE
        });
        let at = idle.iter().rposition(|connection| connection.target == *target)?;
        Some(idle.remove(at))
    }

    /// Keeps a connection whose last response was read to its end, unless somebody needs its place.
    pub fn put(&self, mut connection: Connection) {
        // Released last, so that the next request of the call finds this connection.
        let _permit = connection.permit.take();
        let mut idle = self.idle();
        if self.exit.share.has_room_for_idle() {
            connection.idle_since = Instant::now();
            idle.push(connection);
        }
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Connection>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Idle for Pool {
    fn close_one(&self) -> bool {
        let mut idle = self.idle();
        let is_any = !idle.is_empty();
        if is_any {
            idle.remove(0);
        }
        is_any
    }
}
