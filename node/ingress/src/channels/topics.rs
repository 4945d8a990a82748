//! One service's subscriptions on this node, and those that it makes at other nodes in turn.
//!
//! Nodes subscribe to *topics*. A topic is a channel, except that the channels of a node's connections are one
//! topic together, so that opening a connection costs no traffic.

use super::links::{FeedQueue, Links};
use super::outbox::Outbox;
use super::route::{ALL_OTHER_ZONES, WebSocketRoute};
use super::wire::{FeedMessage, Push, kind};
use orbweave_model::{NodeId, WorkloadName};
use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_websockets::Message;

/// The start of the name of a connection's own channel. The connection's ID follows.
pub const CONNECTION_PREFIX: &str = "connection:";
/// Maximum time for which connections wait until other nodes have confirmed a new topic.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of pushing processes whose last sequence number is remembered.
const ORIGINS_MAX: usize = 4_096;

/// A node that has pushes: those of a whole zone, or without a zone those of its own guests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Source {
    pub node: NodeId,
    pub zone: Option<Arc<str>>,
}

/// The way in which a push has reached this node.
#[derive(Clone, Copy)]
pub enum Arrival<'a> {
    LocalGuest,
    Subscription(&'a Source),
    /// The gateway of a leaf has sent it to this carrier, which passes it on like a push of its own guests.
    Leaf(NodeId),
}

/// A subscription that this node has made at `of.node`, or that `of.node` has made here.
struct Subscription {
    of: Source,
    is_confirmed: bool,
}

#[derive(Default)]
struct Topic {
    /// Number of its channels to which connections of this node are subscribed.
    local_channels: usize,
    subscribers: Vec<Subscription>,
    upstreams: Vec<Subscription>,
    confirm_by: Option<Instant>,
    /// Dropped once all upstreams have confirmed.
    waiters: Vec<oneshot::Sender<()>>,
}

/// Completes when a subscription is in effect on all pushing nodes, or they have taken too long.
pub struct Confirmation(Option<(Instant, oneshot::Receiver<()>)>);

impl Confirmation {
    pub async fn wait(self) {
        if let Some((deadline, confirmed)) = self.0 {
            let _ = tokio::time::timeout_at(deadline, confirmed).await;
        }
    }
}

pub struct Topics {
    workload: WorkloadName,
    route: Arc<WebSocketRoute>,
    sources: Vec<Source>,
    channels: HashMap<Arc<str>, HashMap<u64, Arc<Outbox>>>,
    topics: HashMap<Arc<str>, Topic>,
    /// The last sequence number of each pushing process.
    last_sequences: HashMap<u64, u64>,
    /// The same for each zone from which its pushes arrive, because each has its own subscribers.
    last_sequences_by_zone: HashMap<(u64, Option<Arc<str>>), u64>,
}

impl Topics {
    pub fn new(workload: WorkloadName) -> Self {
        let (sources, channels, topics, last_sequences, last_sequences_by_zone) = Default::default();
        Self {
            workload,
            route: Arc::default(),
            sources,
            channels,
            topics,
            last_sequences,
            last_sequences_by_zone,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }

    pub fn channel_count(&self) -> usize {
        self.channels.len()
    }

    /// Returns whether `channel` is that of a connection whose node has subscribed here.
    pub fn knows_connection(&self, channel: &str) -> bool {
        channel.starts_with(CONNECTION_PREFIX) && self.topics.contains_key(topic_of(channel))
    }

    /// Follows the service's replicas. A zone keeps its relay, because a change loses pushes, unless it is `avoided`.
    pub fn set_route(&mut self, route: Arc<WebSocketRoute>, avoided: Option<NodeId>, links: &mut Links) {
        let zones = route.zones.iter().filter_map(|(zone, relays)| {
            let current = self.sources.iter().find(|source| source.zone.as_deref() == Some(zone));
            let index = current.and_then(|current| relays.iter().position(|node| *node == current.node));
            let index =
                index.map_or(0, |index| (index + usize::from(Some(relays[index]) == avoided)) % relays.len());
            Some(Source { node: *relays.get(index)?, zone: Some(zone.as_str().into()) })
        });
        let sources: Vec<_> =
            route.nodes.iter().map(|&node| Source { node, zone: None }).chain(zones).collect();
        self.route = route;
        if sources != self.sources {
            self.sources = sources;
            self.update_all(links);
        }
    }

    /// Moves the zones that are reached through `node` to their next relay.
    pub fn avoid_relay(&mut self, node: NodeId, links: &mut Links) {
        self.set_route(self.route.clone(), Some(node), links);
    }

    pub fn add_connection(
        &mut self,
        channel: &Arc<str>,
        (id, outbox): (u64, &Arc<Outbox>),
        now: Instant,
        links: &mut Links,
    ) -> Confirmation {
        let (name, members) = (topic_of(channel), self.channels.entry(channel.clone()).or_default());
        let topic = self.topics.entry(name.into()).or_default();
        if topic.local_channels == 0 {
            topic.confirm_by = Some(now + CONFIRMATION_TIMEOUT);
        }
        topic.local_channels += usize::from(members.is_empty());
        members.insert(id, outbox.clone());
        let confirmation = topic.confirm_by.filter(|deadline| *deadline > now).map(|deadline| {
            let (waiter, confirmed) = oneshot::channel();
            topic.waiters.push(waiter);
            (deadline, confirmed)
        });
        self.update(name, links);
        Confirmation(confirmation)
    }

    pub fn remove_connection(&mut self, channel: &str, id: u64, links: &mut Links) {
        let Some(members) = self.channels.get_mut(channel) else { return };
        members.remove(&id);
        if members.is_empty() {
            self.channels.remove(channel);
            self.topics.get_mut(topic_of(channel)).into_iter().for_each(|topic| topic.local_channels -= 1);
            self.update(topic_of(channel), links);
        }
    }

    /// Adds or removes another node's subscription.
    pub fn set_subscriber(&mut self, name: &str, of: Source, is_subscribed: bool, links: &mut Links) {
        let Some(feed) = links.downstreams.get_mut(&of.node) else { return };
        let subscribers = &mut self.topics.entry(name.into()).or_default().subscribers;
        feed.subscriptions -= subscribers.extract_if(.., |subscriber| subscriber.of == of).count();
        feed.subscriptions += usize::from(is_subscribed);
        subscribers.extend(is_subscribed.then_some(Subscription { of, is_confirmed: false }));
        self.update(name, links);
    }

    pub fn remove_subscriber(&mut self, node: NodeId, links: &mut Links) {
        self.topics.values_mut().for_each(|topic| topic.subscribers.retain(|other| other.of.node != node));
        self.update_all(links);
    }

    pub fn confirm(&mut self, name: &str, source: &Source, links: &mut Links) {
        let upstreams = self.topics.get_mut(name).into_iter().flat_map(|topic| &mut topic.upstreams);
        upstreams.filter(|upstream| upstream.of == *source).for_each(|upstream| upstream.is_confirmed = true);
        self.update(name, links);
    }

    /// Sends all subscriptions at `node` on a new feed.
    pub fn resubscribe(&mut self, node: NodeId, queue: &FeedQueue) {
        for (name, topic) in &mut self.topics {
            for upstream in topic.upstreams.iter_mut().filter(|upstream| upstream.of.node == node) {
                upstream.is_confirmed = false;
                queue.send(&FeedMessage::new(
                    kind::SUBSCRIBE,
                    &self.workload,
                    upstream.of.zone.as_deref(),
                    name,
                ));
            }
        }
    }

    /// Delivers a push to the connections and nodes that have subscribed.
    pub fn deliver(
        &mut self,
        channel: &str,
        arrival: Arrival<'_>,
        push: &Push,
        message: &Message,
        links: &mut Links,
    ) {
        let Some(topic) = self.topics.get(topic_of(channel)) else { return };
        let (source, sender) = match arrival {
            Arrival::LocalGuest => (None, None),
            Arrival::Subscription(source) => (Some(source), Some(source.node)),
            Arrival::Leaf(gateway) => (None, Some(gateway)),
        };
        if source.is_some_and(|source| !topic.upstreams.iter().any(|upstream| upstream.of == *source)) {
            return;
        }
        // After a change of relay or path, a push can arrive twice or late.
        let path = (push.origin, source.and_then(|source| source.zone.clone()));
        if sender.is_some() && !advance(&mut self.last_sequences_by_zone, path, push.sequence) {
            return;
        }
        let is_first_copy = sender.is_none() || advance(&mut self.last_sequences, push.origin, push.sequence);
        let mut encoded = HashMap::new();
        for Subscription { of, .. } in &topic.subscribers {
            let has_copy = !is_first_copy && of.zone.as_deref() == Some(ALL_OTHER_ZONES);
            let is_wanted = Some(of.node) != sender && !has_copy && wants(&self.route, of, source);
            let Some(feed) = links.downstreams.get(&of.node).filter(|_| is_wanted) else { continue };
            let bytes = encoded.entry(&of.zone).or_insert_with(|| {
                let head = FeedMessage::new(kind::PUSH, &self.workload, of.zone.as_deref(), channel);
                FeedMessage { push: Some(push.clone()), ..head }.to_bytes()
            });
            links.dropped_pushes += u64::from(!feed.queue.send_push(&self.workload, bytes.clone()));
        }
        let members =
            self.channels.get(channel).filter(|_| is_first_copy).into_iter().flat_map(HashMap::values);
        members.for_each(|outbox| outbox.push(message.clone()));
    }

    pub fn update_all(&mut self, links: &mut Links) {
        self.topics.keys().cloned().collect::<Vec<_>>().iter().for_each(|name| self.update(name, links));
    }

    /// Makes a topic's upstreams match its subscribers, confirms what is in effect, and drops it if it is unused.
    fn update(&mut self, name: &str, links: &mut Links) {
        let Some(Topic { local_channels, subscribers, upstreams, waiters, .. }) = self.topics.get_mut(name)
        else {
            return;
        };
        let message = |kind, of: &Source| FeedMessage::new(kind, &self.workload, of.zone.as_deref(), name);
        let is_needed = |source: &&Source| {
            *local_channels > 0 || subscribers.iter().any(|other| wants(&self.route, &other.of, Some(source)))
        };
        let needed: Vec<&Source> = self.sources.iter().filter(is_needed).collect();
        if !needed.iter().copied().eq(upstreams.iter().map(|upstream| &upstream.of)) {
            let mut previous = std::mem::take(upstreams);
            for source in needed {
                let kept = previous.extract_if(.., |upstream| upstream.of == *source).next();
                upstreams.push(kept.unwrap_or_else(|| {
                    links.subscribe(source.node, &message(kind::SUBSCRIBE, source));
                    Subscription { of: source.clone(), is_confirmed: false }
                }));
            }
            previous
                .iter()
                .for_each(|old| links.unsubscribe(old.of.node, &message(kind::UNSUBSCRIBE, &old.of)));
        }
        let awaited = || upstreams.iter().filter(|of| !of.is_confirmed && !links.has_failed(of.of.node));
        for subscriber in subscribers.iter_mut().filter(|subscriber| !subscriber.is_confirmed) {
            subscriber.is_confirmed =
                !awaited().any(|upstream| wants(&self.route, &subscriber.of, Some(&upstream.of)));
            if let Some(feed) = links.downstreams.get(&subscriber.of.node).filter(|_| subscriber.is_confirmed)
            {
                feed.queue.send(&message(kind::CONFIRM, &subscriber.of));
            }
        }
        if awaited().next().is_none() {
            *waiters = Vec::new();
        }
        if *local_channels == 0 && subscribers.is_empty() {
            self.topics.remove(name);
        }
    }
}

/// Records a sequence number, and returns whether it is the highest for `key`.
fn advance<K: Eq + Hash>(last_sequences: &mut HashMap<K, u64>, key: K, sequence: u64) -> bool {
    if last_sequences.len() >= ORIGINS_MAX {
        last_sequences.clear();
    }
    let last = last_sequences.entry(key).or_default();
    let is_highest = sequence > *last;
    *last = sequence.max(*last);
    is_highest
}

/// Returns whether a subscriber gets the pushes from `source`, or without a source those of local guests.
fn wants(route: &WebSocketRoute, subscriber: &Source, source: Option<&Source>) -> bool {
    match (subscriber.zone.as_deref(), source) {
        (_, Some(source)) if source.node == subscriber.node => false,
        (Some(ALL_OTHER_ZONES), _) if !route.is_in_leaf() => true,
        (None, source) => source.is_none(),
        (Some(zone), source) => zone == source.and_then(|of| of.zone.as_deref()).unwrap_or(&route.own_zone),
    }
}

/// A connection's ID is its node, a hyphen, and a random part.
fn topic_of(channel: &str) -> &str {
    match channel.split_once('-') {
        Some((node, _)) if channel.starts_with(CONNECTION_PREFIX) => node,
        _ => channel,
    }
}
