//! Test harness that runs only the messaging logic of several nodes. The test controls workload placement,
//! links and disk behaviour.

use crate::context::Context;
use crate::entry::DatabaseEntry;
use crate::interface::Output;
use crate::io::{BatchId, CommandId, Write};
use crate::messages::view::{MessagingQueries, MessagingView, WorkloadStatus};
use crate::messages::{Delivery, MessageId, Messages, Publication, PublishError, Topic, Topics, inbox};
use crate::messaging::custody::CustodyMessage;
use crate::peer_message::PeerMessage;
use crate::testing::TestMesh;
use orbweave_contact::Contact;
use orbweave_model::{InstanceId, Mono, NodeId, Wall, WorkloadName, limit, wire};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// One simulated node.
pub struct Member {
    pub messages: Messages,
    pub ctx: Context,
    /// The persisted entries. Writes wait in `pending` while the disk is stalled.
    pub disk: BTreeMap<Vec<u8>, Vec<u8>>,
    pub pending: VecDeque<(BatchId, Vec<Write>)>,
    pub is_stalled: bool,
    pub published: Vec<(CommandId, Result<MessageId, PublishError>)>,
    /// The deliveries to this node's instances, in order.
    pub deliveries: Vec<Delivery>,
    /// The result that instances return for each delivery, or `None` if they never respond.
    pub delivery_result: Option<Result<(), String>>,
    pub events: Vec<String>,
}

/// The mesh state shared by all simulated nodes.
#[derive(Default)]
pub struct World {
    pub workloads: BTreeMap<WorkloadName, Option<Topics>>,
    /// Replica placement, as (workload, node index) pairs.
    pub placements: BTreeSet<(WorkloadName, usize)>,
    /// Pairs of nodes without a link, lower index first.
    pub cut_links: BTreeSet<(usize, usize)>,
    /// Indices of the nodes on scheduled links.
    pub satellites: BTreeSet<usize>,
    pub contacts: Vec<(usize, usize, u64, u64)>,
    pub ids: Vec<NodeId>,
    /// Indices of the drained nodes.
    pub drained: BTreeSet<usize>,
    pub is_unsettled: bool,
}

struct NodePerspective<'a>(&'a World, usize);

impl World {
    fn index_of(&self, node: NodeId) -> usize {
        self.ids.iter().position(|id| *id == node).unwrap_or(usize::MAX)
    }

    pub fn are_linked(&self, a: usize, b: usize) -> bool {
        a != b && a.max(b) < self.ids.len() && !self.cut_links.contains(&(a.min(b), a.max(b)))
    }
}

impl MessagingQueries for NodePerspective<'_> {
    fn message_quota(&self, _: &WorkloadName) -> Option<(orbweave_model::Namespace, u64)> {
        None
    }

    fn workload_status(&self, workload: &WorkloadName) -> WorkloadStatus<'_> {
        let NodePerspective(world, me) = self;
        let is_known = !world.satellites.contains(me) || world.placements.contains(&(workload.clone(), *me));
        match world.workloads.get(workload).filter(|_| is_known) {
            None => WorkloadStatus::Unknown,
            Some(None) => WorkloadStatus::Deleted,
            Some(Some(topics)) => WorkloadStatus::Deployed(topics),
        }
    }

    fn isolation(&self) -> &orbweave_model::isolation::Isolation {
        &crate::testing::NO_ISOLATION
    }

    fn subscribers(&self, _: &WorkloadName, topic: &Topic) -> Vec<WorkloadName> {
        let subscribes = |name: &&WorkloadName| match self.workload_status(name) {
            WorkloadStatus::Deployed(topics) => topics.subscribes_to(topic),
            _ => false,
        };
        self.0.workloads.keys().filter(subscribes).cloned().collect()
    }

    fn local_instances(&self, workload: &WorkloadName) -> Vec<(u32, InstanceId)> {
        let runs = self.0.placements.contains(&(workload.clone(), self.1));
        runs.then_some((0, InstanceId(7))).into_iter().collect()
    }

    fn call_timeout(&self, _: &WorkloadName) -> Duration {
        Duration::from_secs(10)
    }

    fn concurrency_limit(&self, _: &WorkloadName) -> u32 {
        u32::MAX
    }

    fn other_nodes_running_workload(&self, workload: &WorkloadName) -> Vec<NodeId> {
        let runs = self.0.placements.iter().filter(|(name, node)| name == workload && *node != self.1);
        runs.map(|(_, node)| self.0.ids[*node]).collect()
    }

    fn gateways_to_workload(&self, _: &WorkloadName) -> Vec<NodeId> {
        Vec::new()
    }

    fn nearest_ground_nodes_accepting_work(&self) -> Vec<NodeId> {
        let is_eligible = |other: &usize| {
            let is_available = self.0.are_linked(self.1, *other) && !self.0.drained.contains(other);
            is_available && !self.0.satellites.contains(other)
        };
        (0..self.0.ids.len()).filter(is_eligible).map(|node| self.0.ids[node]).collect()
    }

    fn attached_ground_nodes(&self) -> Vec<NodeId> {
        let linked = |other: &usize| self.0.are_linked(self.1, *other) && !self.0.satellites.contains(other);
        (0..self.0.ids.len()).filter(linked).map(|node| self.0.ids[node]).collect()
    }

    fn is_linked(&self, node: NodeId) -> bool {
        self.0.are_linked(self.1, self.0.index_of(node))
    }

    fn is_on_scheduled_links(&self, node: NodeId) -> bool {
        self.0.satellites.contains(&self.0.index_of(node))
    }

    fn round_trip_time(&self, _: NodeId) -> Duration {
        Duration::from_millis(10)
    }

    fn predict_contacts(&self, node: NodeId, from: Wall) -> Vec<Contact<NodeId>> {
        use orbweave_contact::{DelayRange, Window};
        let delay = DelayRange::constant(5_000);
        let of = |(satellite, host, begins, ends): &(usize, usize, u64, u64)| Contact {
            from: self.0.ids[*host],
            to: self.0.ids[*satellite],
            window: Window { begins: Wall(*begins), ends: Wall(*ends), delay },
        };
        let all = self.0.contacts.iter().map(of);
        all.filter(|contact| contact.to == node && contact.window.ends > from).collect()
    }

    fn display_name(&self, node: NodeId) -> String {
        format!("node-{}", self.0.index_of(node))
    }
}

pub struct Bench {
    pub papers: TestMesh,
    pub members: Vec<Member>,
    pub world: World,
    /// Custody messages in transit. They arrive in order, or in random order if `reorder_seed` is set.
    pub in_flight: Vec<(usize, usize, CustodyMessage)>,
    pub reorder_seed: Option<u64>,
    /// Whether responses are dropped in transit.
    pub drops_responses: bool,
    /// Index of a node of the first release. The custody messages that it ignores are collected in `ignored`.
    pub legacy_node: Option<usize>,
    pub ignored: Vec<CustodyMessage>,
    commands: u64,
}

pub fn name(name: &str) -> WorkloadName {
    name.parse().unwrap()
}

/// Builds `Topics` from two whitespace-separated lists of filters.
pub fn topics(publishes: &str, subscribes: &str) -> Topics {
    let filters = |text: &str| text.split_whitespace().map(|filter| filter.parse().unwrap()).collect();
    let mut topics = Topics::default();
    (topics.publishes, topics.subscribes) = (filters(publishes), filters(subscribes));
    topics
}

impl Bench {
    /// Creates `count` fully linked nodes. The first runs a workload `shop` that may publish to `orders.*`.
    pub fn new(count: u8) -> Self {
        let papers = TestMesh::new();
        let member = |number| Member {
            messages: Messages::default(),
            ctx: papers.context(number),
            disk: BTreeMap::new(),
            pending: VecDeque::new(),
            is_stalled: false,
            published: Vec::new(),
            deliveries: Vec::new(),
            delivery_result: Some(Ok(())),
            events: Vec::new(),
        };
        let members: Vec<Member> = (1..=count).map(member).collect();
        let world = World { ids: members.iter().map(|member| member.ctx.me).collect(), ..World::default() };
        let (flying, unread) = (Vec::new(), Vec::new());
        let (dice, old, loses_answers, commands) = (None, None, false, 0);
        let mut bench = Self {
            papers,
            members,
            world,
            in_flight: flying,
            reorder_seed: dice,
            drops_responses: loses_answers,
            legacy_node: old,
            ignored: unread,
            commands,
        };
        bench.deploy("shop", topics("orders.*", ""), &[0]);
        bench
    }

    /// Deploys a workload on the given nodes, replacing any earlier placement.
    pub fn deploy(&mut self, workload: &str, topics: Topics, nodes: &[usize]) {
        self.world.workloads.insert(name(workload), Some(topics));
        self.world.placements.retain(|(other, _)| other.as_str() != workload);
        self.world.placements.extend(nodes.iter().map(|node| (name(workload), *node)));
    }

    /// Calls `act` with the messaging state of node `i`.
    pub fn with_node<T>(
        &mut self,
        i: usize,
        act: impl FnOnce(&mut Messages, &mut Context, &MessagingView<'_>) -> T,
    ) -> T {
        let (perspective, Member { messages, ctx, .. }) =
            (NodePerspective(&self.world, i), &mut self.members[i]);
        let view = MessagingView {
            is_on_scheduled_links: self.world.satellites.contains(&i),
            has_discovered_all_members: !self.world.is_unsettled,
            is_drained: self.world.drained.contains(&i),
            node_queries: &perspective,
        };
        act(messages, ctx, &view)
    }

    pub fn publish(&mut self, i: usize, publication: &Publication) -> CommandId {
        self.commands += 1;
        let id = CommandId(self.commands);
        self.with_node(i, |messages, ctx, view| messages.publish(ctx, view, id, publication));
        id
    }

    /// Publishes a message from `shop` on node 0, and runs until all nodes are idle.
    pub fn publish_order(&mut self, topic: &str, body: &[u8]) {
        self.publish(0, &Publication::new(name("shop"), topic, body.to_vec()));
        self.settle();
    }

    /// Processes all pending sends and writes until every node is idle.
    pub fn settle(&mut self) {
        while (0..self.members.len()).any(|i| self.step(i)) || self.deliver_next() {}
    }

    /// Delivers the next message in transit, or drops it if its link is down. Returns `false` if there is
    /// none.
    fn deliver_next(&mut self) -> bool {
        if self.in_flight.is_empty() {
            return false;
        }
        let at = self.reorder_seed.as_mut().map_or(0, |seed| {
            *seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (*seed >> 33) as usize % self.in_flight.len()
        });
        let (from, to, message) = self.in_flight.remove(at);
        let is_lost = self.drops_responses && matches!(message, CustodyMessage::Answer(_));
        if self.legacy_node == Some(to) {
            self.ignored.push(message);
        } else if self.world.are_linked(from, to) && !is_lost {
            let from = self.world.ids[from];
            self.with_node(to, |messages, ctx, view| messages.handle_message(ctx, view, from, message));
        }
        true
    }

    /// Performs one pending action of node `i`. Returns `false` if the node is idle.
    fn step(&mut self, i: usize) -> bool {
        self.with_node(i, Messages::advance);
        let Member { messages, ctx, .. } = &mut self.members[i];
        if ctx.has_pending_writes() {
            let batch = ctx.commit_batch();
            messages.on_write_batch_started(batch);
        }
        if !self.members[i].is_stalled && self.persist_next(i) {
            return true;
        }
        let Some(output) = self.members[i].ctx.poll_output() else { return false };
        let member = &mut self.members[i];
        match output {
            Output::Persist { batch, writes } => member.pending.push_back((batch, writes)),
            Output::Message { to, bytes } => {
                if let Ok(PeerMessage::Custody(message, _)) = PeerMessage::decode(&bytes) {
                    self.in_flight.push((i, self.world.index_of(to), message));
                }
            }
            Output::Notify(event) => member.events.push(format!("{:?}: {}", event.kind, event.text)),
            Output::Published { id, result } => member.published.push((id, result)),
            Output::Deliver(delivery) => {
                let (id, response) = (delivery.id, member.delivery_result.clone());
                member.deliveries.push(*delivery);
                if let Some(outcome) = response {
                    member.messages.on_delivered(&mut member.ctx, id, outcome);
                }
            }
            _ => {}
        }
        true
    }

    /// Persists the oldest pending batch of node `i`. Returns `false` if there is none.
    fn persist_next(&mut self, i: usize) -> bool {
        let Member { messages, ctx, disk, pending, .. } = &mut self.members[i];
        let Some((batch, writes)) = pending.pop_front() else { return false };
        for write in writes {
            match write {
                Write::PutEntry { key, value } => drop(disk.insert(key, value)),
                Write::DropEntry { key } => drop(disk.remove(&key)),
                other => panic!("messages write nothing else: {other:?}"),
            }
        }
        messages.on_write_batch_persisted(ctx, batch);
        for (to, message) in ctx.take_messages_awaiting_batch(batch).unwrap_or_default() {
            ctx.send(to, message);
        }
        true
    }

    /// Advances time on all nodes.
    pub fn run_for(&mut self, time: Duration) {
        let end = self.members[0].ctx.now.mono + time;
        while self.members[0].ctx.now.mono < end {
            let due =
                self.members.iter().filter_map(|member| member.messages.next_timeout()).min().unwrap_or(end);
            let now = self.members[0].ctx.now.mono;
            let next = due.max(now + Duration::from_millis(1)).min(end);
            for member in &mut self.members {
                member.ctx.now.wall = member.ctx.now.wall + next.since(now);
                member.ctx.now.mono = next;
            }
            self.settle();
        }
    }

    /// Takes down the link between two nodes and notifies both.
    pub fn disconnect(&mut self, a: usize, b: usize) {
        self.world.cut_links.insert((a.min(b), a.max(b)));
        for (i, other) in [(a, b), (b, a)] {
            let other = self.world.ids[other];
            let Member { messages, ctx, .. } = &mut self.members[i];
            messages.on_link_down(ctx, other);
        }
    }

    pub fn reconnect(&mut self, a: usize, b: usize) {
        self.world.cut_links.remove(&(a.min(b), a.max(b)));
        for (i, other) in [(a, b), (b, a)] {
            let other = self.world.ids[other];
            self.members[i].messages.on_link_up(other);
        }
    }

    /// Kills a node and restarts it from its persisted entries.
    pub fn restart(&mut self, i: usize) {
        let now = self.members[i].ctx.now;
        let member = &mut self.members[i];
        let before = std::mem::replace(&mut member.ctx, self.papers.context(i as u8 + 1));
        // Keep the RNG, so that each incarnation generates different tickets.
        member.ctx.rng = before.rng;
        member.ctx.now = now;
        member.ctx.started_at = Mono(0);
        member.pending.clear();
        member.messages = Messages::default();
        let read = |bytes: &Vec<u8>| wire::decode_open("an entry", bytes, 2 * limit::LETTER_BYTES_MAX).ok();
        let entries = member.disk.values().filter_map(read).filter_map(|entry| match entry {
            DatabaseEntry::Message(entry) => Some(entry),
            _ => None,
        });
        let entries = entries.collect();
        member.messages.restore(&mut member.ctx, entries);
        let me = member.ctx.me;
        self.in_flight.retain(|(from, to, _)| *from != i && *to != i);
        for other in (0..self.members.len()).filter(|other| *other != i) {
            let Member { messages, ctx, .. } = &mut self.members[other];
            messages.on_link_down(ctx, me);
            messages.on_link_up(me);
        }
    }

    /// Returns the bodies of the messages delivered on node `i`, as strings.
    pub fn received(&self, i: usize) -> Vec<String> {
        self.members[i]
            .deliveries
            .iter()
            .map(|delivery| String::from_utf8_lossy(&delivery.body).into_owned())
            .collect()
    }

    /// Returns the number of non-empty message queues across all nodes.
    pub fn queue_count(&self) -> usize {
        self.members.iter().map(|member| member.messages.queue_summaries(member.ctx.now.mono).len()).sum()
    }

    pub fn inbox(&self, i: usize, workload: &str, number: u64) -> String {
        inbox(self.world.ids[i], &name(workload), number)
    }
}
