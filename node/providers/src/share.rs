//! Limits the connections, lookups and buffers that a node's workloads use, individually and in total.

use crate::limit;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A pool of idle connections, which can be closed to free their permits.
pub(crate) trait IdleConnectionPool: Send + Sync {
    /// Closes the longest-idle connection. Returns whether there was one.
    fn close_idle_connection(&self) -> bool;
}

/// A limit on the number of connections. Idle connections are closed when a new one needs a permit.
pub(crate) struct ConnectionLimiter {
    connections_max: usize,
    permits: Arc<Semaphore>,
    waiter_count: AtomicUsize,
    idle_connection_pools: Mutex<Vec<Weak<dyn IdleConnectionPool>>>,
}

impl ConnectionLimiter {
    pub fn new(capacity: usize) -> Self {
        Self {
            connections_max: capacity,
            permits: Arc::new(Semaphore::new(capacity)),
            waiter_count: AtomicUsize::new(0),
            idle_connection_pools: Mutex::default(),
        }
    }

    fn try_acquire(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.permits).try_acquire_owned().ok()
    }

    async fn acquire(&self) -> Option<OwnedSemaphorePermit> {
        if let Some(permit) = self.try_acquire() {
            return Some(permit);
        }
        self.waiter_count.fetch_add(1, SeqCst);
        let _waiting = WaiterCountGuard(self);
        self.close_idle_connection();
        Arc::clone(&self.permits).acquire_owned().await.ok()
    }

    fn close_idle_connection(&self) {
        self.lock_idle_connection_pools()
            .iter()
            .filter_map(Weak::upgrade)
            .any(|idle| idle.close_idle_connection());
    }

    fn has_waiters(&self) -> bool {
        self.waiter_count.load(SeqCst) > 0
    }

    fn lock_idle_connection_pools(&self) -> MutexGuard<'_, Vec<Weak<dyn IdleConnectionPool>>> {
        let mut idle = self.idle_connection_pools.lock().unwrap_or_else(PoisonError::into_inner);
        idle.retain(|idle| idle.strong_count() > 0);
        idle
    }
}

/// A guard that decrements the waiter count when a wait ends or is cancelled.
struct WaiterCountGuard<'a>(&'a ConnectionLimiter);

impl Drop for WaiterCountGuard<'_> {
    fn drop(&mut self) {
        self.0.waiter_count.fetch_sub(1, SeqCst);
    }
}

/// A permit for one connection, counted against both the workload's and the node's limit until it is dropped.
pub(crate) struct ConnectionPermit {
    _workload_permit: OwnedSemaphorePermit,
    _node_permit: OwnedSemaphorePermit,
}

/// Number of a workload's connections that are reserved for the first outgoing request of each guest call.
/// The reserve keeps a call with many parallel requests from starving other calls.
const CONNECTIONS_RESERVED_FOR_FIRST_REQUESTS: usize = 16;
/// Maximum total size of the response bodies buffered for one workload's guests.
const BUFFERED_RESPONSE_BYTES_MAX: usize = 32 << 20;

/// The connection limit that caused a request to time out waiting for a permit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ConnectionLimit {
    #[error(
        "the workload's limit of {} parallel requests is reached: read or drop earlier responses before \
         sending more. The first request of each call does not count",
        limit::CONNECTIONS_EACH_MAX - CONNECTIONS_RESERVED_FOR_FIRST_REQUESTS
    )]
    ParallelRequests,
    #[error(
        "the workload's limit of {} connections on this node is reached: read or drop responses sooner, or run \
         replicas on more nodes",
        limit::CONNECTIONS_EACH_MAX
    )]
    PerWorkload,
    #[error(
        "the node's limit of {0} connections for all workloads is reached: spread the workloads over more \
         nodes"
    )]
    PerNode(usize),
}

/// One workload's share of the node's connections, lookups and buffers.
pub(crate) struct WorkloadResourceQuota {
    workload_limiter: ConnectionLimiter,
    node_limiter: Arc<ConnectionLimiter>,
    lookup_permits: Arc<Semaphore>,
    upload_part_permits: Arc<Semaphore>,
    parallel_request_permits: Arc<Semaphore>,
    buffered_byte_permits: Arc<Semaphore>,
}

impl WorkloadResourceQuota {
    pub fn new(node: &Arc<ConnectionLimiter>) -> Self {
        let lookups = Arc::new(Semaphore::new(limit::LOOKUPS_EACH_MAX));
        let parts = Arc::new(Semaphore::new(limit::PARTS_EACH_MAX));
        Self {
            workload_limiter: ConnectionLimiter::new(limit::CONNECTIONS_EACH_MAX),
            node_limiter: Arc::clone(node),
            lookup_permits: lookups,
            upload_part_permits: parts,
            parallel_request_permits: Arc::new(Semaphore::new(
                limit::CONNECTIONS_EACH_MAX - CONNECTIONS_RESERVED_FOR_FIRST_REQUESTS,
            )),
            buffered_byte_permits: Arc::new(Semaphore::new(BUFFERED_RESPONSE_BYTES_MAX)),
        }
    }

    /// Returns the limit that currently blocks a new connection.
    pub fn exhausted_connection_limit(&self) -> ConnectionLimit {
        let is_workload_limit = self.workload_limiter.permits.available_permits() == 0
            || self.node_limiter.permits.available_permits() > 0;
        if is_workload_limit {
            ConnectionLimit::PerWorkload
        } else {
            ConnectionLimit::PerNode(self.node_limiter.connections_max)
        }
    }

    /// Waits for a permit to send an outgoing request. Takes whichever is available first: the permit
    /// reserved for the guest call (`first`), or one of the workload's permits for parallel requests.
    pub async fn acquire_request_permit(&self, first: Arc<Semaphore>) -> Option<OwnedSemaphorePermit> {
        tokio::select! {
            biased;
            permit = first.acquire_owned() => permit.ok(),
            permit = Arc::clone(&self.parallel_request_permits).acquire_owned() => permit.ok(),
        }
    }

    /// Tries to acquire a permit to buffer `bytes` more bytes of responses.
    pub fn try_acquire_buffer_permit(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.buffered_byte_permits).try_acquire_many_owned(u32::try_from(bytes).ok()?).ok()
    }

    /// Waits for a connection permit, first from the workload's limit and then from the node's.
    pub async fn acquire_connection(&self) -> Option<ConnectionPermit> {
        let workload_permit = self.workload_limiter.acquire().await?;
        Some(ConnectionPermit {
            _workload_permit: workload_permit,
            _node_permit: self.node_limiter.acquire().await?,
        })
    }

    /// Tries to acquire a connection permit without waiting. On failure, closes an idle connection so that a
    /// later attempt can succeed.
    pub fn try_acquire_connection(&self) -> Option<ConnectionPermit> {
        let take = |limiter: &ConnectionLimiter| {
            let permit = limiter.try_acquire();
            if permit.is_none() {
                limiter.close_idle_connection();
            }
            permit
        };
        let workload_permit = take(&self.workload_limiter)?;
        Some(ConnectionPermit { _workload_permit: workload_permit, _node_permit: take(&self.node_limiter)? })
    }

    /// Registers a pool whose idle connections are closed when their permits are needed.
    pub fn register_idle_connection_pool(&self, idle: &Weak<dyn IdleConnectionPool>) {
        self.workload_limiter.lock_idle_connection_pools().push(Weak::clone(idle));
        self.node_limiter.lock_idle_connection_pools().push(Weak::clone(idle));
    }

    /// Returns whether a connection may stay open while idle. A quarter of the node's permits is kept free
    /// for new connections.
    pub fn may_keep_idle_connection(&self) -> bool {
        let has_spare_permits =
            self.node_limiter.permits.available_permits() >= self.node_limiter.connections_max / 4;
        has_spare_permits && !self.workload_limiter.has_waiters() && !self.node_limiter.has_waiters()
    }

    /// Waits for a permit for one DNS lookup.
    pub async fn acquire_lookup_permit(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.lookup_permits).acquire_owned().await.ok()
    }

    /// Waits for a permit to buffer one part of a multipart upload in memory.
    pub async fn acquire_upload_part_permit(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.upload_part_permits).acquire_owned().await.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[tokio::test]
    async fn connections_are_limited_per_workload_and_per_node() {
        let node = Arc::new(ConnectionLimiter::new(limit::CONNECTIONS_EACH_MAX + 1));
        let (greedy, other) = (WorkloadResourceQuota::new(&node), WorkloadResourceQuota::new(&node));
        let mut permits: Vec<_> = std::iter::from_fn(|| greedy.try_acquire_connection()).collect();
        assert_eq!(permits.len(), limit::CONNECTIONS_EACH_MAX);
        assert!(greedy.acquire_connection().now_or_never().is_none());
        let last = other.acquire_connection().now_or_never().flatten();
        assert!(last.is_some(), "another workload can still connect");
        assert!(
            other.try_acquire_connection().is_none() && other.acquire_connection().now_or_never().is_none(),
            "the node's limit is reached"
        );
        permits.pop();
        assert!(other.try_acquire_connection().is_some());
    }

    struct IdlePermits(Mutex<Vec<ConnectionPermit>>);

    impl IdleConnectionPool for IdlePermits {
        fn close_idle_connection(&self) -> bool {
            self.0.lock().unwrap().pop().is_some()
        }
    }

    #[tokio::test]
    async fn idle_connections_of_other_workloads_are_closed_to_free_permits() {
        let node = Arc::new(ConnectionLimiter::new(2));
        let (quiet, busy) = (WorkloadResourceQuota::new(&node), WorkloadResourceQuota::new(&node));
        let idle_permits = Arc::new(IdlePermits(Mutex::new(
            std::iter::from_fn(|| quiet.try_acquire_connection()).collect(),
        )));
        let idle: Arc<dyn IdleConnectionPool> = Arc::clone(&idle_permits) as _;
        quiet.register_idle_connection_pool(&Arc::downgrade(&idle));
        assert!(busy.acquire_connection().now_or_never().flatten().is_some());
        assert_eq!(idle_permits.0.lock().unwrap().len(), 1);
    }
}
