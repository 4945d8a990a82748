//! A node's WebSocket connections, their channels, and the path of pushes between nodes. This module does no I/O.
//!
//! A node with connections subscribes at each node of its zone that holds a replica, and at one relay for each other
//! zone. A relay subscribes in turn, once for all its subscribers. So a push crosses a link only if a connection
//! behind it has subscribed, and only once. Nothing is stored or repeated.
//!
//! A leaf subscribes only at its carrier, for all other zones together. If other zones run the service too, nobody
//! subscribes at the leaf, because that would cost it the subscriptions of a whole fleet. It sends each push to its
//! carrier instead, at which the hubs subscribe as they do at a replica.

mod links;
mod membership;
mod outbox;
mod report;
mod route;
#[cfg(test)]
mod tests;
mod topics;
pub(crate) mod wire;

pub(crate) use links::FeedQueue;
pub(crate) use membership::{CHANNEL_BYTES_MAX, Membership};
pub(crate) use outbox::{Ending, OUTBOX_BYTES_MAX, Outbox};
pub use report::Problems;
pub use route::{ALL_OTHER_ZONES, WebSocketRoute};
pub(crate) use topics::{CONNECTION_PREFIX, Confirmation};

use crate::websocket_protocol::{Event, EventError, Kind};
use arc_swap::ArcSwap;
use links::{Downstream, Links, UpstreamState};
use orbweave_model::{NodeId, WorkloadName};
use outbox::Memory;
use rpds::RedBlackTreeMapSync;
use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_websockets::Message;
use topics::{Arrival, Source, Topics};
use wire::{FeedMessage, Push, kind};

/// Maximum number of connections of a node.
const CONNECTIONS_MAX: usize = 65_536;
/// The open files that connections leave to HTTP clients, guests and the node itself.
const RESERVED_FILES: usize = 8_192;
/// The multiple of the free connections that a namespace and a service may hold.
const SHARE_FACTORS: (usize, usize) = (16, 8);
/// Maximum number of subscriptions of one other node.
const SUBSCRIPTIONS_PER_FEED_MAX: usize = 262_144;
/// Maximum number of one service's requests with events that a node has in flight. Others wait, so that many
/// connections that end together leave permits and streams for HTTP clients.
const CONCURRENT_EVENTS_MAX: usize = 128;
/// The memory for messages beyond which a node ends the connections that hold most.
const MEMORY_BYTES_MAX: usize = 256 << 20;
/// The memory that a connection may hold in any case. It is so little that ending the others frees enough.
const GUARANTEED_BYTES: usize = MEMORY_BYTES_MAX / CONNECTIONS_MAX / 2;

/// The services that accept connections.
pub type Routes = RedBlackTreeMapSync<WorkloadName, Arc<WebSocketRoute>>;

/// A node's WebSocket connections and subscriptions.
pub struct Channels {
    /// Read while `state` is locked, so that no change is missed.
    routes: ArcSwap<Routes>,
    state: Mutex<State>,
    connections_max: usize,
    /// Identifies this process in its pushes.
    origin: u64,
    memory: Memory,
    has_no_connections: Notify,
    received_messages: AtomicU64,
    sent_messages: AtomicU64,
}

#[derive(Default)]
struct State {
    services: BTreeMap<WorkloadName, Service>,
    links: Links,
    connection_count: usize,
    connections_by_namespace: HashMap<Arc<str>, usize>,
    is_stopping: bool,
    last_connection_id: u64,
    pushes: u64,
    refusals: u64,
    endings: BTreeMap<&'static str, u64>,
    last_drop_at: Option<Instant>,
}

struct Service {
    topics: Topics,
    /// Each connection, with its channels.
    connections: HashMap<u64, (Arc<Outbox>, Vec<Arc<str>>)>,
    connections_by_client: HashMap<Option<IpAddr>, usize>,
    event_permits: Arc<Semaphore>,
}

impl State {
    fn service(
        &mut self,
        workload: &WorkloadName,
        route: Option<Arc<WebSocketRoute>>,
    ) -> (&mut Service, &mut Links) {
        let service = self.services.entry(workload.clone()).or_insert_with(|| {
            let mut topics = Topics::new(workload.clone());
            topics.set_route(route.unwrap_or_default(), None, &mut self.links);
            let event_permits = Arc::new(Semaphore::new(CONCURRENT_EVENTS_MAX));
            Service {
                topics,
                connections: HashMap::new(),
                connections_by_client: HashMap::new(),
                event_permits,
            }
        });
        (service, &mut self.links)
    }

    fn remove_if_unused(&mut self, workload: &WorkloadName) {
        if self.services.get(workload).is_some_and(Service::is_unused) {
            self.services.remove(workload);
        }
    }

    fn for_each_service(&mut self, mut change: impl FnMut(&mut Topics, &mut Links)) {
        self.services.values_mut().for_each(|service| change(&mut service.topics, &mut self.links));
        self.services.retain(|_, service| !service.is_unused());
    }

    fn outboxes(&self) -> impl Iterator<Item = &Arc<Outbox>> {
        self.services.values().flat_map(|service| service.connections.values().map(|(outbox, _)| outbox))
    }

    fn deliver(
        &mut self,
        (workload, channel): (&WorkloadName, &str),
        arrival: Arrival<'_>,
        push: &Push,
        message: &Message,
    ) {
        let Some(service) = self.services.get_mut(workload) else { return };
        let dropped = self.links.dropped_pushes;
        service.topics.deliver(channel, arrival, push, message, &mut self.links);
        if self.links.dropped_pushes > dropped {
            self.last_drop_at = Some(Instant::now());
        }
    }

    fn send_to_carrier(&mut self, carrier: NodeId, message: &FeedMessage) {
        let (dropped, now) = (self.links.dropped_pushes, Instant::now());
        self.links.send_to_carrier(carrier, message, now);
        if self.links.dropped_pushes > dropped {
            self.last_drop_at = Some(now);
        }
    }
}

impl Service {
    fn is_unused(&self) -> bool {
        self.connections.is_empty() && self.topics.is_empty()
    }
}

impl Channels {
    /// Creates the state of a process that may have `open_files_max` open files.
    pub(crate) fn new(open_files_max: Option<u64>) -> Arc<Self> {
        let files = open_files_max.and_then(|files| usize::try_from(files).ok()).unwrap_or(usize::MAX);
        Arc::new(Self {
            routes: ArcSwap::default(),
            state: Mutex::default(),
            connections_max: files.saturating_sub(RESERVED_FILES).max(files / 8).min(CONNECTIONS_MAX),
            origin: RandomState::new().hash_one(()),
            memory: Memory::default(),
            has_no_connections: Notify::new(),
            received_messages: AtomicU64::new(0),
            sent_messages: AtomicU64::new(0),
        })
    }

    /// Changes the services that accept connections. Call it before the route table changes, from one thread.
    pub fn change_routes(&self, change: impl FnOnce(&mut Routes)) {
        let mut routes = Routes::clone(&self.routes.load());
        change(&mut routes);
        self.routes.store(Arc::new(routes));
    }

    pub(crate) fn route(&self, workload: &WorkloadName) -> Option<Arc<WebSocketRoute>> {
        self.routes.load().get(workload).filter(|route| !route.is_closed).cloned()
    }

    /// Returns whether a replica of the service would trust a request that looks like events.
    pub(crate) fn trusts_events(&self, workload: &WorkloadName) -> bool {
        self.routes.load().contains_key(workload)
    }

    /// Admits a connection, or returns the limit that it exceeds.
    pub(crate) fn admit(
        self: &Arc<Self>,
        (namespace, workload): (&str, &WorkloadName),
        client: Option<IpAddr>,
    ) -> Result<Membership, &'static str> {
        let mut state = self.lock();
        let (free, service) = (self.connections_max - state.connection_count, state.services.get(workload));
        let of_client = service.and_then(|service| service.connections_by_client.get(&client)).unwrap_or(&0);
        let refusal = if state.is_stopping {
            Some("this node is shutting down")
        } else if self.route(workload).is_none_or(|route| *of_client >= route.connections_per_client_max) {
            Some("your address has too many WebSocket connections to this service")
        } else {
            let is_full = *state.connections_by_namespace.get(namespace).unwrap_or(&0)
                >= SHARE_FACTORS.0 * free
                || service.map_or(0, |service| service.connections.len()) >= SHARE_FACTORS.1 * free;
            is_full.then_some("this node has too many WebSocket connections")
        };
        if let Some(refusal) = refusal {
            state.refusals += 1;
            return Err(refusal);
        }
        state.connection_count += 1;
        state.last_connection_id += 1;
        let (id, namespace) = (state.last_connection_id, Arc::<str>::from(namespace));
        *state.connections_by_namespace.entry(namespace.clone()).or_default() += 1;
        let ((service, _), outbox) =
            (state.service(workload, self.route(workload)), Arc::new(Outbox::new(self.memory.clone())));
        service.connections.insert(id, (outbox.clone(), Vec::new()));
        *service.connections_by_client.entry(client).or_default() += 1;
        let (channels, event_permits) = (self.clone(), service.event_permits.clone());
        Ok(Membership { channels, workload: workload.clone(), namespace, client, id, outbox, event_permits })
    }

    /// Validates an event, and converts it into a message that counts towards the node's memory.
    pub(crate) fn message(&self, kind: Kind, content: &[u8]) -> Result<Message, EventError> {
        Event { kind, content: self.memory.hold(content) }.into_message()
    }

    /// Delivers a local guest's push.
    pub(crate) fn publish(
        &self,
        workload: &WorkloadName,
        channel: &str,
        event: &Event,
    ) -> Result<(), EventError> {
        let message = self.message(event.kind, &event.content)?;
        let (name, content) = (event.kind.name().to_owned(), event.content.to_vec().into());
        let mut state = self.lock();
        state.pushes += 1;
        let push = Push { origin: self.origin, sequence: state.pushes, event: name, content };
        state.deliver((workload, channel), Arrival::LocalGuest, &push, &message);
        if let Some(route) = self.route(workload)
            && let Some(carrier) = route.carrier
            && (route.has_both_paths
                || !state
                    .services
                    .get(workload)
                    .is_some_and(|service| service.topics.knows_connection(channel)))
        {
            let head = FeedMessage::new(kind::PUSH, workload, None, channel);
            state.send_to_carrier(carrier, &FeedMessage { push: Some(push), ..head });
        }
        drop(state);
        self.limit_memory();
        Ok(())
    }

    /// Ends the connections that hold most, if all together hold too much.
    pub(crate) fn limit_memory(&self) {
        if self.memory.bytes() > MEMORY_BYTES_MAX {
            let state = self.lock();
            let largest = state.outboxes().map(|outbox| outbox.held_bytes()).max().unwrap_or(0);
            let large =
                state.outboxes().filter(|outbox| outbox.held_bytes() > GUARANTEED_BYTES.max(largest / 2));
            large.for_each(|outbox| {
                outbox.abort(Ending::NoMemory, "the node has no memory left for messages")
            });
        }
    }

    /// Follows a change of the route table. Closes the connections of services that no longer accept any.
    pub(crate) fn follow_routes(&self) {
        let State { services, links, .. } = &mut *self.lock();
        links
            .release_carriers(|node, _| self.routes.load().values().all(|route| route.carrier != Some(node)));
        for (workload, service) in services {
            let route = self.route(workload);
            for (outbox, _) in service.connections.values().take_while(|_| route.is_none()) {
                outbox.close(Ending::Deleted, "the service was deleted, or no longer accepts WebSockets");
            }
            service.topics.set_route(route.unwrap_or_default(), None, links);
        }
    }

    /// Refuses new connections and closes all others. Completes when they have ended and their guests know.
    pub async fn close_all(&self) {
        let ended = self.has_no_connections.notified();
        {
            let mut state = self.lock();
            state.is_stopping = true;
            state.outboxes().for_each(|outbox| outbox.close(Ending::Shutdown, "the node is shutting down"));
            if state.connection_count == 0 {
                return;
            }
        }
        ended.await;
    }

    /// Waits for nodes to which a feed must be opened. Each feed is needed until its token is cancelled.
    pub(crate) async fn needed_upstreams(&self) -> Vec<(NodeId, CancellationToken)> {
        let has_unopened = self.lock().links.has_unopened.clone();
        has_unopened.notified().await;
        std::mem::take(&mut self.lock().links.unopened)
    }

    /// Records that the feed from `node` is open and writes from `queue`, or without a queue that it has failed.
    pub(crate) fn set_upstream(
        &self,
        node: NodeId,
        token: &CancellationToken,
        queue: Option<&Arc<FeedQueue>>,
    ) {
        let mut state = self.lock();
        let Some(upstream) = state.links.upstreams.get_mut(&node).filter(|_| !token.is_cancelled()) else {
            return;
        };
        let new = queue.cloned().map_or(UpstreamState::Failed, UpstreamState::Open);
        match (std::mem::replace(&mut upstream.state, new), queue) {
            (previous, Some(queue)) => {
                if let UpstreamState::Opening(waiting) = previous {
                    queue.take_over(&waiting);
                }
                return state.for_each_service(|topics, _| topics.resubscribe(node, queue));
            }
            (UpstreamState::Failed, None) => {}
            (_, None) => state.for_each_service(Topics::update_all),
        }
        // An idle leaf does not keep retrying on its uplink.
        state.links.release_carriers(|other, at| other == node && at.elapsed() > report::DROP_REPORT_TIME);
    }

    /// Tries other relays for the zones that are reached through `node`.
    pub(crate) fn avoid_relay(&self, node: NodeId) {
        self.lock().for_each_service(|topics, links| topics.avoid_relay(node, links));
    }

    pub(crate) fn handle_upstream_message(&self, node: NodeId, message: FeedMessage) {
        let FeedMessage { kind, workload, zone, name, push } = message;
        let source = Source { node, zone: zone.map(Into::into) };
        if let (kind::PUSH, Some(push)) = (kind, push) {
            self.deliver_remote((&workload, &name), Arrival::Subscription(&source), &push);
        } else if kind == kind::CONFIRM {
            let State { services, links, .. } = &mut *self.lock();
            services.get_mut(&workload).into_iter().for_each(|of| of.topics.confirm(&name, &source, links));
        }
    }

    fn deliver_remote(&self, to: (&WorkloadName, &str), arrival: Arrival<'_>, push: &Push) {
        // While a leaf changes its carrier, its own push can come back.
        let kind = Kind::from_name(&push.event).filter(|_| push.origin != self.origin);
        if let Some(Ok(message)) = kind.map(|kind| self.message(kind, &push.content)) {
            self.lock().deliver(to, arrival, push, &message);
            self.limit_memory();
        }
    }

    /// Handles a push on its way from a leaf's replica to the carrier. Only those who run the service may send one.
    fn handle_push_of_leaf(&self, node: NodeId, message: FeedMessage) {
        let (Some(route), Some(push)) = (self.route(&message.workload), &message.push) else { return };
        if route.leaves.contains(&node) && !route.is_in_leaf() {
            self.deliver_remote((&message.workload, &message.name), Arrival::Leaf(node), push);
        } else if !(route.is_in_leaf() && route.nodes.contains(&node)) {
            self.lock().last_drop_at = Some(Instant::now());
        } else if let (Some(carrier), None) = (route.carrier, &message.zone) {
            // This gateway's own clients get the push from the replica. The zone prevents a loop between gateways.
            let zone = Some(route.own_zone.clone());
            self.lock().send_to_carrier(carrier, &FeedMessage { zone, ..message });
        }
    }

    /// Starts to serve a feed to `node`, in the place of its previous one.
    pub(crate) fn open_downstream(&self, node: NodeId) -> Arc<FeedQueue> {
        let (mut state, queue) = (self.lock(), Arc::<FeedQueue>::default());
        if let Some(previous) =
            state.links.downstreams.insert(node, Downstream { queue: queue.clone(), subscriptions: 0 })
        {
            previous.queue.closed.cancel();
            state.for_each_service(|topics, links| topics.remove_subscriber(node, links));
        }
        queue
    }

    pub(crate) fn close_downstream(&self, node: NodeId, queue: &Arc<FeedQueue>) {
        let mut state = self.lock();
        if state.links.downstreams.get(&node).is_some_and(|feed| Arc::ptr_eq(&feed.queue, queue)) {
            state.links.downstreams.remove(&node);
            state.for_each_service(|topics, links| topics.remove_subscriber(node, links));
        }
    }

    pub(crate) fn handle_downstream_message(
        &self,
        (node, queue): (NodeId, &Arc<FeedQueue>),
        message: FeedMessage,
    ) {
        if !message.is_within_limits() {
            return;
        } else if message.kind == kind::PUSH {
            return self.handle_push_of_leaf(node, message);
        }
        let mut state = self.lock();
        let feed = state.links.downstreams.get(&node).filter(|feed| Arc::ptr_eq(&feed.queue, queue));
        let is_subscribed = match (message.kind, feed) {
            (kind::SUBSCRIBE, Some(feed)) if feed.subscriptions < SUBSCRIPTIONS_PER_FEED_MAX => true,
            (kind::SUBSCRIBE, Some(_)) => return state.last_drop_at = Some(Instant::now()),
            (kind::UNSUBSCRIBE, Some(_)) => false,
            _ => return,
        };
        let (service, links) = state.service(&message.workload, self.route(&message.workload));
        let subscriber = Source { node, zone: message.zone.map(Into::into) };
        service.topics.set_subscriber(&message.name, subscriber, is_subscribed, links);
        state.remove_if_unused(&message.workload);
    }

    pub(crate) fn count_messages(&self, received: u64, sent: u64) {
        self.received_messages.fetch_add(received, Relaxed);
        self.sent_messages.fetch_add(sent, Relaxed);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
