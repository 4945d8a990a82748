//! This node's feeds: those that it has opened to other nodes (upstream), and those that it serves (downstream).

use super::wire::FeedMessage;
use bytes::Bytes;
use orbweave_model::{NodeId, WorkloadName};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

/// Maximum size of one service's pushes that wait for one node. Further ones are dropped.
const SERVICE_QUEUE_BYTES_MAX: usize = 8 << 20;
/// Maximum size of a feed's queue to which a push is added.
const PUSH_QUEUE_BYTES_MAX: usize = 32 << 20;
/// Maximum size of a feed's queue. Subscriptions cannot be dropped, so beyond this the feed starts again.
const QUEUE_BYTES_MAX: usize = 64 << 20;
/// The memory that a waiting message needs besides its bytes.
const ENTRY_BYTES: usize = 96;

/// The messages that wait to be written to one feed.
#[derive(Default)]
pub struct FeedQueue {
    state: Mutex<QueueState>,
    has_messages: Notify,
    /// Ends the feed.
    pub closed: CancellationToken,
}

#[derive(Default)]
struct QueueState {
    /// Each message, with its service if it is a push.
    messages: VecDeque<(Bytes, Option<WorkloadName>)>,
    bytes: usize,
    push_bytes: BTreeMap<WorkloadName, usize>,
}

impl FeedQueue {
    pub fn send(&self, message: &FeedMessage) {
        let mut state = self.lock();
        match state.bytes < QUEUE_BYTES_MAX {
            true => self.enqueue(&mut state, message.to_bytes(), None),
            false => self.closed.cancel(),
        }
    }

    /// Queues a push, and returns whether there was capacity.
    pub fn send_push(&self, workload: &WorkloadName, bytes: Bytes) -> bool {
        let mut state = self.lock();
        let own_bytes = state.push_bytes.get(workload).unwrap_or(&0) + bytes.len() + ENTRY_BYTES;
        let fits = own_bytes <= SERVICE_QUEUE_BYTES_MAX && state.bytes < PUSH_QUEUE_BYTES_MAX;
        if fits {
            state.push_bytes.insert(workload.clone(), own_bytes);
            self.enqueue(&mut state, bytes, Some(workload.clone()));
        }
        fits
    }

    fn enqueue(&self, state: &mut QueueState, bytes: Bytes, workload: Option<WorkloadName>) {
        state.bytes += bytes.len() + ENTRY_BYTES;
        state.messages.push_back((bytes, workload));
        self.has_messages.notify_one();
    }

    /// Takes the messages of `other`. This queue must be empty.
    pub fn take_over(&self, other: &Self) {
        let state = std::mem::take(&mut *other.lock());
        *self.lock() = state;
    }

    pub fn pop(&self) -> Option<Bytes> {
        let state = &mut *self.lock();
        let Some((bytes, workload)) = state.messages.pop_front() else {
            *state = QueueState::default();
            return None;
        };
        state.bytes -= bytes.len() + ENTRY_BYTES;
        if let Some(own_bytes) = workload.and_then(|workload| state.push_bytes.get_mut(&workload)) {
            *own_bytes -= bytes.len() + ENTRY_BYTES;
        }
        Some(bytes)
    }

    pub async fn next(&self) -> Bytes {
        loop {
            match self.pop() {
                Some(bytes) => return bytes,
                None => self.has_messages.notified().await,
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Default)]
pub struct Links {
    pub upstreams: BTreeMap<NodeId, Upstream>,
    pub downstreams: BTreeMap<NodeId, Downstream>,
    /// The upstreams that need a task, each with the token that ends it.
    pub unopened: Vec<(NodeId, CancellationToken)>,
    pub has_unopened: Arc<Notify>,
    pub dropped_pushes: u64,
}

/// A feed that this node needs. It lasts as long as its subscriptions, or as it leads to a carrier.
pub struct Upstream {
    pub state: UpstreamState,
    subscriptions: usize,
    /// When this node last had a push to send on it.
    last_push_at: Option<Instant>,
    _task: DropGuard,
}

pub enum UpstreamState {
    /// The pushes that wait for the feed.
    Opening(FeedQueue),
    Open(Arc<FeedQueue>),
    Failed,
}

pub struct Downstream {
    pub queue: Arc<FeedQueue>,
    pub subscriptions: usize,
}

impl Links {
    fn upstream(&mut self, node: NodeId) -> &mut Upstream {
        self.upstreams.entry(node).or_insert_with(|| {
            let token = CancellationToken::new();
            self.unopened.push((node, token.clone()));
            self.has_unopened.notify_one();
            let state = UpstreamState::Opening(FeedQueue::default());
            Upstream { state, subscriptions: 0, last_push_at: None, _task: token.drop_guard() }
        })
    }

    /// Sends a leaf's push towards its carrier. A feed that has failed is reported as such, so it counts no drops.
    pub fn send_to_carrier(&mut self, node: NodeId, message: &FeedMessage, now: Instant) {
        let upstream = self.upstream(node);
        upstream.last_push_at = Some(now);
        let queue = match &upstream.state {
            UpstreamState::Opening(queue) => queue,
            UpstreamState::Open(queue) => &**queue,
            UpstreamState::Failed => return,
        };
        let is_queued = queue.send_push(&message.workload, message.to_bytes());
        self.dropped_pushes += u64::from(!is_queued);
    }

    /// Stops keeping feeds for pushes, if `is_unneeded` holds for their node and the time of their last push.
    pub fn release_carriers(&mut self, is_unneeded: impl Fn(NodeId, Instant) -> bool) {
        self.upstreams.retain(|node, upstream| {
            upstream.last_push_at.take_if(|at| is_unneeded(*node, *at));
            upstream.subscriptions > 0 || upstream.last_push_at.is_some()
        });
    }

    pub fn subscribe(&mut self, node: NodeId, message: &FeedMessage) {
        let upstream = self.upstream(node);
        upstream.subscriptions += 1;
        if let UpstreamState::Open(queue) = &upstream.state {
            queue.send(message);
        }
    }

    pub fn unsubscribe(&mut self, node: NodeId, message: &FeedMessage) {
        let Some(upstream) = self.upstreams.get_mut(&node) else { return };
        upstream.subscriptions -= 1;
        if upstream.subscriptions == 0 && upstream.last_push_at.is_none() {
            self.upstreams.remove(&node);
        } else if let UpstreamState::Open(queue) = &upstream.state {
            queue.send(message);
        }
    }

    pub fn has_failed(&self, node: NodeId) -> bool {
        self.upstreams.get(&node).is_some_and(|upstream| matches!(upstream.state, UpstreamState::Failed))
    }
}
