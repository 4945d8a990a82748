//! What a node has for all its workloads, and what one of them may take of it.

use crate::limit;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Who keeps idle connections for later requests.
pub(crate) trait Idle: Send + Sync {
    /// Closes the one that was idle for longest; whether there was one.
    fn close_one(&self) -> bool;
}

/// A bounded number of connections. Whoever needs one goes before those that are idle.
pub(crate) struct Places {
    count: usize,
    free: Arc<Semaphore>,
    waiting: AtomicUsize,
    idle: Mutex<Vec<Weak<dyn Idle>>>,
}

impl Places {
    pub fn new(count: usize) -> Self {
        Self {
            count,
            free: Arc::new(Semaphore::new(count)),
            waiting: AtomicUsize::new(0),
            idle: Mutex::default(),
        }
    }

    fn take_now(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.free).try_acquire_owned().ok()
    }

    async fn take(&self) -> Option<OwnedSemaphorePermit> {
        if let Some(place) = self.take_now() {
            return Some(place);
        }
        self.waiting.fetch_add(1, SeqCst);
        let _waiting = Waiting(self);
        self.close_idle();
        Arc::clone(&self.free).acquire_owned().await.ok()
    }

    fn close_idle(&self) {
        self.idle().iter().filter_map(Weak::upgrade).any(|idle| idle.close_one());
    }

    fn is_wanted(&self) -> bool {
        self.waiting.load(SeqCst) > 0
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Weak<dyn Idle>>> {
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        idle.retain(|idle| idle.strong_count() > 0);
        idle
    }
}

/// Somebody who waits for a place, or gives up.
struct Waiting<'a>(&'a Places);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, SeqCst);
    }
}

/// Leave for one connection, until it is dropped.
pub(crate) struct Place {
    _own: OwnedSemaphorePermit,
    _of_node: OwnedSemaphorePermit,
}

/// Connections of a workload that only the first open request of each call may take, so that no call starves the
/// others.
const RESERVED: usize = 16;
/// The bodies that a workload's guests have not read yet, together.
const BUFFERED_BYTES_MAX: usize = 32 << 20;

/// A limit on connections that a request waited for in vain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Limit {
    #[error(
        "the limit of {} parallel requests beside the first of each call is reached: read or drop earlier responses \
         before sending more",
        limit::CONNECTIONS_EACH_MAX - RESERVED
    )]
    Parallel,
    #[error(
        "the workload's limit of {} connections on this node is reached: read or drop responses sooner, or run \
         replicas on more nodes",
        limit::CONNECTIONS_EACH_MAX
    )]
    Workload,
    #[error("the node's limit of {0} connections for all workloads is reached: spread them over more nodes")]
    Node(usize),
}

/// The share of one workload.
pub(crate) struct Share {
    own: Places,
    node: Arc<Places>,
    lookups: Arc<Semaphore>,
    parts: Arc<Semaphore>,
    parallel: Arc<Semaphore>,
    buffered: Arc<Semaphore>,
}

impl Share {
    pub fn new(node: &Arc<Places>) -> Self {
        let lookups = Arc::new(Semaphore::new(limit::LOOKUPS_EACH_MAX));
        let parts = Arc::new(Semaphore::new(limit::PARTS_EACH_MAX));
        Self {
            own: Places::new(limit::CONNECTIONS_EACH_MAX),
            node: Arc::clone(node),
            lookups,
            parts,
            parallel: Arc::new(Semaphore::new(limit::CONNECTIONS_EACH_MAX - RESERVED)),
            buffered: Arc::new(Semaphore::new(BUFFERED_BYTES_MAX)),
        }
    }

    /// The limit that keeps a new connection waiting now.
    pub fn exhausted(&self) -> Limit {
        let is_own = self.own.free.available_permits() == 0 || self.node.free.available_permits() > 0;
        if is_own { Limit::Workload } else { Limit::Node(self.node.count) }
    }

    /// Waits until a call may have one more open request: its own `first`, or one of the workload's parallel ones.
    pub async fn request(&self, first: Arc<Semaphore>) -> Option<OwnedSemaphorePermit> {
        tokio::select! {
            biased;
            permit = first.acquire_owned() => permit.ok(),
            permit = Arc::clone(&self.parallel).acquire_owned() => permit.ok(),
        }
    }

    /// The right to buffer so many more bytes of responses.
    pub fn buffer(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.buffered).try_acquire_many_owned(u32::try_from(bytes).ok()?).ok()
    }

    /// Waits for a place, first among its own.
    pub async fn place(&self) -> Option<Place> {
        let own = self.own.take().await?;
        Some(Place { _own: own, _of_node: self.node.take().await? })
    }

    /// A place for somebody who cannot wait. Where there is none, idle connections make room for the next.
    pub fn place_now(&self) -> Option<Place> {
        let take = |places: &Places| {
            let place = places.take_now();
            if place.is_none() {
                places.close_idle();
            }
            place
        };
        let own = take(&self.own)?;
        Some(Place { _own: own, _of_node: take(&self.node)? })
    }

    /// Idle connections that are closed where others need their places.
    pub fn add_idle(&self, idle: &Weak<dyn Idle>) {
        self.own.idle().push(Weak::clone(idle));
        self.node.idle().push(Weak::clone(idle));
    }

    /// Whether a connection may stay open without a request. A quarter of the node's is for those who need one.
    pub fn has_room_for_idle(&self) -> bool {
        let is_roomy = self.node.free.available_permits() >= self.node.count / 4;
        is_roomy && !self.own.is_wanted() && !self.node.is_wanted()
    }

    /// Leave to look one name up.
    pub async fn lookup(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.lookups).acquire_owned().await.ok()
    }

    /// Leave to have one part of an object in memory.
    pub async fn part(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.parts).acquire_owned().await.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[tokio::test]
    async fn no_workload_takes_more_than_its_share_and_all_together_no_more_than_the_node_has() {
        let node = Arc::new(Places::new(limit::CONNECTIONS_EACH_MAX + 1));
        let (greedy, other) = (Share::new(&node), Share::new(&node));
        let mut taken: Vec<_> = std::iter::from_fn(|| greedy.place_now()).collect();
        assert_eq!(taken.len(), limit::CONNECTIONS_EACH_MAX);
        assert!(greedy.place().now_or_never().is_none());
        let last = other.place().now_or_never().flatten();
        assert!(last.is_some(), "the others have theirs");
        assert!(
            other.place_now().is_none() && other.place().now_or_never().is_none(),
            "the node has no more"
        );
        taken.pop();
        assert!(other.place_now().is_some());
    }

    struct Kept(Mutex<Vec<Place>>);

    impl Idle for Kept {
        fn close_one(&self) -> bool {
            self.0.lock().unwrap().pop().is_some()
        }
    }

    #[tokio::test]
    async fn idle_connections_of_anybody_make_room_for_who_needs_one() {
        let node = Arc::new(Places::new(2));
        let (quiet, busy) = (Share::new(&node), Share::new(&node));
        let kept = Arc::new(Kept(Mutex::new(std::iter::from_fn(|| quiet.place_now()).collect())));
        let idle: Arc<dyn Idle> = Arc::clone(&kept) as _;
        quiet.add_idle(&Arc::downgrade(&idle));
        assert!(busy.place().now_or_never().flatten().is_some());
        assert_eq!(kept.0.lock().unwrap().len(), 1);
    }
}
