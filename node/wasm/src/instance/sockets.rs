//! The socket limits of an instance.

mod check;

pub(crate) use check::SocketCheck;

use crate::limit;
use crate::providers::network::SocketPlace;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use tokio::sync::Semaphore;

/// The permits of accepted connections that have not been matched with a handle. wasmtime does not reveal the
/// handle of a connection when it checks the address, but any permit can stand for any connection.
pub(crate) type AcceptedPermits = Mutex<Vec<SocketPlace>>;

/// The permits of an instance's sockets.
#[derive(Default)]
pub(crate) struct SocketPermits {
    /// The permits of the sockets that the guest has created.
    created: Vec<Weak<SocketPlace>>,
    /// The permits of TCP sockets, by handle. An accepted connection is added when it is first looked up.
    tcp: BTreeMap<u32, Arc<SocketPlace>>,
    /// Owned by the sockets, so that the permit of a connection that never reached the guest is released too.
    accepted: Weak<AcceptedPermits>,
}

impl SocketPermits {
    /// Returns the number of sockets that the guest has created and that are still open.
    pub(crate) fn count_open(&mut self) -> usize {
        self.created.retain(|permit| permit.strong_count() > 0);
        self.created.len()
    }

    /// Records a new socket. `tcp_handle` is `None` for a UDP socket.
    pub(crate) fn add(&mut self, permit: Arc<SocketPlace>, tcp_handle: Option<u32>) {
        self.created.push(Arc::downgrade(&permit));
        self.tcp.extend(tcp_handle.map(|handle| (handle, permit)));
    }

    /// Returns the list to which listeners add a permit for each connection that they accept.
    pub(crate) fn accepted(&mut self) -> Arc<AcceptedPermits> {
        let accepted = self.accepted.upgrade().unwrap_or_default();
        self.accepted = Arc::downgrade(&accepted);
        accepted
    }

    /// Returns the permit of the TCP socket with `handle`.
    pub(crate) fn find(&mut self, handle: u32) -> Option<Arc<SocketPlace>> {
        let permit = self.remove(handle)?;
        self.tcp.insert(handle, Arc::clone(&permit));
        Some(permit)
    }

    /// Removes and returns the permit of the TCP socket with `handle`.
    pub(crate) fn remove(&mut self, handle: u32) -> Option<Arc<SocketPlace>> {
        self.tcp.remove(&handle).or_else(|| {
            let accepted = self.accepted.upgrade()?;
            lock(&accepted).pop().map(Arc::new)
        })
    }
}

/// Creates the semaphore that limits the total number of guest sockets.
pub(crate) fn new_socket_semaphore() -> Arc<Semaphore> {
    Arc::new(Semaphore::new(limit::SOCKETS_MAX))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
