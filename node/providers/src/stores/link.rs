//! The connection to a server that all callers of a store share.

use crate::connect::{Asked, Exit};
use crate::limit;
use crate::share::{Idle, Place};
use orbweave_model::Server;
use orbweave_model::uses::Destination;
use std::future::Future;
use std::sync::{Arc, Weak};
use std::time::Instant;
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::time::timeout;

/// A connection that is made when it is used first, and again after it broke.
pub(super) struct Link<C>(Mutex<State<C>>);

#[derive(Default)]
enum State<C> {
    #[default]
    None,
    Up(Arc<C>),
    /// Since when, and why.
    Down(Instant, String),
}

impl<C: Send + Sync + 'static> Link<C> {
    /// It is closed while nobody uses it, if others need its place.
    pub fn new(exit: &Exit) -> Arc<Self> {
        let link = Arc::new(Self(Mutex::default()));
        let idle: Weak<dyn Idle> = Arc::<Self>::downgrade(&link);
        exit.share.add_idle(&idle);
        link
    }

    /// The connection. One of the callers makes it, and the others wait for that.
    pub async fn live<F: Future<Output = Result<C, String>>>(
        &self,
        connect: impl FnOnce() -> F,
    ) -> Result<Arc<C>, String> {
        let mut state = self.0.lock().await;
        match &*state {
            State::Up(live) => return Ok(Arc::clone(live)),
            State::Down(since, why) if since.elapsed() < limit::STORE_REST => return Err(why.clone()),
            _ => {}
        }
        // A caller who has less time than this gives up, and spoils nothing for others.
        // In a box, or every operation would carry the state of a TLS handshake.
        let connected = timeout(limit::STORE_CONNECT, Box::pin(connect())).await;
        let connected = connected.unwrap_or_else(|_| Err("it did not answer in time".to_owned()));
        let connected = connected.map(Arc::new);
        *state = match &connected {
            Ok(live) => State::Up(Arc::clone(live)),
            Err(why) => State::Down(Instant::now(), why.clone()),
        };
        connected
    }

    /// A connection that hangs or broke is not used again. Those who wait for it have their own time.
    pub fn give_up(&self, live: &Arc<C>) {
        // Whoever has the lock now uses it too, and finds the same.
        if let Ok(mut state) = self.0.try_lock()
            && matches!(&*state, State::Up(now) if Arc::ptr_eq(now, live))
        {
            *state = State::None;
        }
    }
}

impl<C: Send + Sync> Idle for Link<C> {
    fn close_one(&self) -> bool {
        let Ok(mut state) = self.0.try_lock() else { return false };
        let is_idle = matches!(&*state, State::Up(live) if Arc::strong_count(live) == 1);
        if is_idle {
            *state = State::None;
        }
        is_idle
    }
}

/// Connects to the server of a store. The manifest names the host by the address of the store.
pub(super) async fn reach(server: &Server, exit: &Exit) -> Result<(TcpStream, Place), String> {
    let named: Vec<Destination> = server.destination().into_iter().collect();
    let (host, port) = (&server.host, server.port);
    let asked = Asked { host, port, usual: port, named: &named, field: "keyvalue" };
    exit.connect(asked, limit::STORE_CONNECT).await.map_err(|refusal| refusal.to_string())
}
