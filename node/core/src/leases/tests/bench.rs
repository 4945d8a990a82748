//! Test harness that runs only the lease logic of several nodes. Messages are delivered and writes are
//! persisted immediately.

use crate::context::{AfterCommitAction, Context, RecordDraft};
use crate::exclusive::Exclusive;
use crate::interface::Output;
use crate::io::CommandId;
use crate::leases::view::{LeaseQueries, LeasesView};
use crate::leases::{Leases, VoterRole};
use crate::message::Datagram;
use crate::peer_message::PeerMessage;
use crate::testing::TestMesh;
use crate::vault::{Operation, Outcome};
use crate::voting::Votes;
use orbweave_model::{NodeId, WorkloadName};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Simulated time between two steps.
const STEP: Duration = Duration::from_millis(100);

pub type Slot = (WorkloadName, u32);

pub struct Member {
    pub leases: Leases,
    pub ctx: Context,
    /// Whether the node holds the slot, and therefore requests a lease.
    pub wants_lease: bool,
    pub results: Vec<Result<Outcome, String>>,
}

#[derive(Default)]
pub struct Zone {
    pub offline: BTreeSet<NodeId>,
    /// The nodes that receive datagrams, but no messages about stores.
    pub stalled: BTreeSet<NodeId>,
    /// The latest vote record of each node.
    votes: BTreeMap<NodeId, Votes>,
}

impl LeaseQueries for Zone {
    fn is_alive(&self, node: NodeId) -> bool {
        !self.offline.contains(&node)
    }

    fn is_isolation_suspected(&self) -> bool {
        false
    }

    fn votes_of(&self, _: &WorkloadName) -> Vec<(NodeId, Votes)> {
        self.votes.iter().map(|(node, votes)| (*node, votes.clone())).collect()
    }

    fn last_seal_time(&self, _: &WorkloadName, _: NodeId) -> Option<orbweave_model::Wall> {
        None
    }

    fn can_run_elsewhere(&self, _: &WorkloadName) -> bool {
        true
    }
}

pub struct Bench {
    pub members: Vec<Member>,
    pub zone: Zone,
    pub slot: Slot,
    /// The number of messages about stores that nodes have sent to each other.
    pub store_message_count: usize,
    papers: TestMesh,
}

impl Bench {
    /// Creates `count` nodes. The first three are the voters of a workload with one slot and a two-second
    /// lease.
    pub fn new(count: u8) -> Self {
        let papers = TestMesh::new();
        let slot = ("till".parse().unwrap(), 0);
        let mut bench =
            Self { members: Vec::new(), zone: Zone::default(), slot, store_message_count: 0, papers };
        bench.members = (1..=count).map(|number| bench.member(number)).collect();
        let voters = (0..3).map(|i| bench.id(i)).collect();
        bench.apply_spec(&Exclusive { voters, lease_ms: 2_000, next: None });
        // Until then, voters assume that an earlier incarnation may have granted the slot.
        bench.run_for_ms(3_000);
        bench
    }

    fn member(&self, number: u8) -> Member {
        let ctx = self.papers.context(number);
        let mut leases = Leases::new(ctx.now.mono, None);
        leases.on_node_generation_durable(&ctx);
        Member { leases, ctx, wants_lease: false, results: Vec::new() }
    }

    pub fn id(&self, i: usize) -> NodeId {
        self.members[i].ctx.me
    }

    /// Applies a specification on all nodes.
    pub fn apply_spec(&mut self, exclusive: &Exclusive) {
        for i in 0..self.members.len() {
            self.apply_spec_on(i, exclusive);
        }
    }

    fn apply_spec_on(&mut self, i: usize, exclusive: &Exclusive) {
        let name = self.slot.0.clone();
        let specified = Some((exclusive.clone(), VoterRole::GrantLeases(1)));
        self.with_node(i, |leases, ctx, view| leases.update_voters(ctx, view, &name, specified));
    }

    /// Restarts a node and restores its grants from its vote record.
    pub fn restart(&mut self, i: usize) {
        let (now, exclusive) = (self.members[i].ctx.now, self.exclusive(i));
        self.members[i] = self.member(i as u8 + 1);
        (self.members[i].ctx.now, self.members[i].ctx.started_at) = (now, now.mono);
        self.members[i].leases = Leases::new(now.mono, None);
        let Member { leases, ctx, .. } = &mut self.members[i];
        leases.on_node_generation_durable(ctx);
        self.apply_spec_on(i, &exclusive);
        if let Some(votes) = self.zone.votes.get(&self.id(i)).cloned() {
            let Member { leases, ctx, .. } = &mut self.members[i];
            leases.restore_votes(ctx, &self.slot.0, &votes);
        }
    }

    /// Restarts a node with an empty disk. The other nodes lose all vote records.
    pub fn wipe(&mut self, i: usize) {
        self.zone.votes.clear();
        self.restart(i);
        self.with_node(i, |leases, ctx, _| leases.on_state_lost(ctx));
    }

    pub fn exclusive(&self, i: usize) -> Exclusive {
        self.members[i].leases.exclusive_voters(&self.slot.0).unwrap().clone()
    }

    pub fn with_node<T>(
        &mut self,
        i: usize,
        act: impl FnOnce(&mut Leases, &mut Context, &LeasesView<'_>) -> T,
    ) -> T {
        let Member { leases, ctx, .. } = &mut self.members[i];
        let watched_since = ctx.started_at;
        act(
            leases,
            ctx,
            &LeasesView {
                node_generation: 1,
                is_leaving: false,
                liveness_observed_since: watched_since,
                queries: &self.zone,
            },
        )
    }

    /// Returns the indices of the nodes that currently have a valid lease.
    pub fn holders(&mut self) -> Vec<usize> {
        let now = |member: &Member| member.ctx.now.mono;
        let has = |member: &Member| member.leases.lease_expiries().any(|(_, until)| until > now(member));
        (0..self.members.len()).filter(|i| has(&self.members[*i])).collect()
    }

    /// Advances time by `ms` milliseconds, asserting at each step that at most one node has the lease.
    pub fn run_for_ms(&mut self, ms: u32) {
        for _ in 0..ms / STEP.as_millis() as u32 {
            for i in 0..self.members.len() {
                let now = &mut self.members[i].ctx.now;
                (now.mono, now.wall) = (now.mono + STEP, now.wall + STEP);
                if !self.zone.offline.contains(&self.id(i)) {
                    self.advance(i);
                }
            }
            self.settle();
            let holders = self.holders();
            assert!(holders.len() <= 1, "nodes {holders:?} hold the lease at the same time");
        }
    }

    fn advance(&mut self, i: usize) {
        let slot = self.slot.clone();
        if self.members[i].wants_lease {
            self.with_node(i, |leases, ctx, view| leases.check_or_request_lease(ctx, view, &slot));
        } else {
            self.members[i].leases.drop_lease(&slot);
        }
        if self.members[i]
            .leases
            .check_lease_deadlines(&self.members[i].ctx, &slot)
            .is_some_and(|(_, is_due)| is_due)
        {
            self.with_node(i, |leases, ctx, view| leases.request_lease(ctx, view, &slot));
        }
        self.with_node(i, Leases::advance_slot_stores);
        self.with_node(i, Leases::advance_repairs);
        self.with_node(i, Leases::advance_voter_handovers);
    }

    /// Submits an operation on the slot store at node `i`.
    pub fn submit(&mut self, i: usize, operation: Operation) {
        let slot = self.slot.clone();
        self.with_node(i, |leases, ctx, view| {
            leases.submit_operation(ctx, view, CommandId(0), slot, operation)
        });
        self.settle();
    }

    pub fn settle(&mut self) {
        while (0..self.members.len()).any(|i| self.step(i)) {}
    }

    fn step(&mut self, i: usize) -> bool {
        let me = self.id(i);
        let Member { leases, ctx, .. } = &mut self.members[i];
        if let Some(PeerMessage::SlotStore(message, _, data_id)) = ctx.next_loopback_message() {
            self.with_node(i, |leases, ctx, view| leases.handle_message(ctx, view, me, message, data_id));
            return true;
        }
        if let Some(RecordDraft { body, after_commit_actions: after, .. }) = ctx.next_record_draft() {
            self.zone.votes.insert(me, Votes::decode(&body).unwrap());
            for after in after {
                match after {
                    AfterCommitAction::SendLeaseGrant { requester: to, request } => {
                        leases.on_grant_persisted(ctx, to, &request)
                    }
                    AfterCommitAction::StartGrantingInheritedLeases { workload, votes } => {
                        leases.on_takeover_persisted(&workload, &votes)
                    }
                    other => panic!("{other:?}"),
                }
            }
            let exclusive: Vec<Exclusive> = (0..self.members.len()).map(|i| self.exclusive(i)).collect();
            exclusive.iter().enumerate().for_each(|(i, exclusive)| self.apply_spec_on(i, exclusive));
            return true;
        }
        if ctx.has_pending_writes() {
            ctx.commit_batch();
        }
        let Some(output) = ctx.poll_output() else { return false };
        let mut sent = None;
        match output {
            Output::Persist { batch, .. } => {
                for (to, letter) in ctx.take_messages_awaiting_batch(batch).unwrap_or_default() {
                    ctx.send(to, letter);
                }
            }
            Output::SlotStoreResult { result, .. } => self.members[i].results.push(result),
            Output::Message { to, bytes } | Output::Datagram { to, bytes } => sent = Some((to, bytes)),
            _ => {}
        }
        if let Some((to, bytes)) = sent
            && !self.zone.offline.contains(&to)
            && !self.zone.offline.contains(&me)
            && let Some(to) = self.members.iter().position(|member| member.ctx.me == to)
        {
            self.deliver(me, to, &bytes);
        }
        true
    }

    fn deliver(&mut self, from: NodeId, i: usize, bytes: &[u8]) {
        if let Ok(PeerMessage::SlotStore(message, _, data_id)) = PeerMessage::decode(bytes) {
            self.store_message_count += 1;
            if self.zone.stalled.contains(&self.id(i)) {
                return;
            }
            return self
                .with_node(i, |leases, ctx, view| leases.handle_message(ctx, view, from, message, data_id));
        }
        if let Ok(PeerMessage::SlotRepair(message)) = PeerMessage::decode(bytes) {
            self.store_message_count += 1;
            if self.zone.stalled.contains(&self.id(i)) {
                return;
            }
            return self.with_node(i, |leases, ctx, _| leases.handle_repair_message(ctx, from, message));
        }
        match Datagram::decode(bytes) {
            Ok(Datagram::PeerMessage(payload)) => self.deliver(from, i, payload),
            Ok(Datagram::LeaseRequest(request)) => {
                self.with_node(i, |leases, ctx, view| leases.on_lease_request(ctx, view, from, request));
            }
            Ok(Datagram::LeaseAnswer(answer)) => {
                self.with_node(i, |leases, ctx, _| leases.on_lease_response(ctx, from, answer));
            }
            other => panic!("{other:?}"),
        }
    }
}
