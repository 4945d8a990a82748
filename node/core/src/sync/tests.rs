//! Unit tests for reconciliation and gossip.

use super::view::{PeerLinks, SyncView};
use super::{FrameOutcome, RecordSync};
use crate::context::Context;
use crate::interface::Output;
use crate::io::SyncId;
use crate::message::Datagram;
use crate::testing::{START_TIME, TestMesh};
use orbweave_model::{Hlc, NodeId};
use orbweave_state::record::{Record, RecordKind};
use orbweave_state::store::Store;
use orbweave_state::sync::WireVersion;
use std::time::Duration;

struct TestNode {
    sync: RecordSync,
    ctx: Context,
    store: Store,
    published: usize,
}

/// A fully connected topology.
struct Links(Vec<NodeId>);

impl PeerLinks for Links {
    fn is_linked(&self, _: NodeId) -> bool {
        true
    }

    fn is_on_scheduled_links(&self, _: NodeId) -> bool {
        false
    }

    fn is_in_other_zone(&self, _: NodeId) -> bool {
        false
    }

    fn is_leaf(&self, _: NodeId) -> bool {
        false
    }

    fn linked_local_peers(&self) -> Vec<NodeId> {
        self.0.clone()
    }

    fn linked_remote_peers(&self) -> Vec<NodeId> {
        Vec::new()
    }

    fn handles_cross_zone_traffic(&self) -> bool {
        false
    }
}

struct Fixture {
    mesh: TestMesh,
    members: Vec<TestNode>,
}

impl Fixture {
    fn new(count: u8) -> Self {
        let papers = TestMesh::new();
        let member = |number: u8| {
            let ctx = papers.context(number);
            let (sync, store) = (RecordSync::new(ctx.now.mono), Store::new(number.into()));
            TestNode { sync, ctx, store, published: 0 }
        };
        Self { members: (1..=count).map(member).collect(), mesh: papers }
    }

    fn id(&self, i: usize) -> NodeId {
        self.members[i].ctx.me
    }

    fn record(&self, name: &str) -> Record {
        let hlc = Hlc { wall: START_TIME.wall, count: 0 };
        let operator = &self.mesh.operator;
        let bytes = Record::sign(operator, self.mesh.mesh, RecordKind::WORKLOAD, name, hlc, vec![1]);
        Record::open(&bytes, self.mesh.mesh, &*self.members[0].ctx.signature_verifier).unwrap()
    }

    fn with_sync<T>(
        &mut self,
        i: usize,
        act: impl FnOnce(&mut RecordSync, &mut Context, &SyncView<'_>) -> T,
    ) -> T {
        let others = self.members.iter().map(|member| member.ctx.me).filter(|node| *node != self.id(i));
        let links = Links(others.collect());
        let TestNode { sync, ctx, store, .. } = &mut self.members[i];
        let view = SyncView {
            store,
            wire_version: WireVersion::Current,
            is_gossip_enabled: false,
            is_on_scheduled_links: false,
            is_in_leaf: false,
            peers: &links,
        };
        act(sync, ctx, &view)
    }

    /// Advances time by `ms` milliseconds and delivers all messages.
    fn advance(&mut self, ms: u64) {
        for i in 0..self.members.len() {
            let now = &mut self.members[i].ctx.now;
            now.mono = now.mono + Duration::from_millis(ms);
            self.with_sync(i, RecordSync::send_due_gossip);
        }
        while (0..self.members.len()).any(|i| self.step(i)) {}
    }

    fn step(&mut self, i: usize) -> bool {
        let me = self.id(i);
        let Some(output) = self.members[i].ctx.poll_output() else { return false };
        let position = |node| self.members.iter().position(|member| member.ctx.me == node).unwrap();
        match output {
            Output::Sync { id, bytes } => {
                let to = position(id.peer);
                let id = SyncId { peer: me, ours: !id.ours, number: id.number };
                let outcome = self.with_sync(to, |sync, ctx, view| sync.on_frame(ctx, view, id, &bytes));
                self.apply_outcome(to, id, outcome);
            }
            Output::Datagram { to, bytes } => {
                let to = position(to);
                match Datagram::decode(&bytes).unwrap() {
                    Datagram::Rumour(bytes) => {
                        self.with_sync(to, |sync, ctx, view| sync.on_gossip_digests(ctx, view, me, bytes));
                    }
                    Datagram::Ask(bytes) => {
                        self.with_sync(to, |sync, ctx, view| sync.on_record_request(ctx, view, me, bytes));
                    }
                    Datagram::Record(bytes) => self.merge(to, bytes),
                    other => panic!("{other:?}"),
                }
            }
            Output::Publish { .. } => self.members[i].published += 1,
            _ => {}
        }
        true
    }

    /// Processes the outcome of a frame in the same way as `Node`.
    fn apply_outcome(&mut self, i: usize, id: SyncId, outcome: FrameOutcome) {
        let FrameOutcome::Handled(step) = outcome else { return };
        step.received.iter().for_each(|bytes| self.merge(i, bytes));
        let TestNode { sync, ctx, .. } = &mut self.members[i];
        sync.finish_step(ctx, id, &step);
        if step.answer_due {
            let outcome = self.with_sync(i, |sync, ctx, view| sync.send_next_response(ctx, view, id));
            self.apply_outcome(i, id, outcome);
        }
    }

    fn merge(&mut self, i: usize, bytes: &[u8]) {
        let record = Record::open(bytes, self.mesh.mesh, &*self.members[i].ctx.signature_verifier).unwrap();
        self.members[i].store.merge(record);
    }

    /// Starts a session from the first node to the second. Returns the session and the undelivered response.
    fn first_response(&mut self) -> (SyncId, Vec<u8>) {
        let peer = self.id(1);
        self.with_sync(0, |sync, ctx, view| sync.start_reconciliation(ctx, view, peer));
        self.step(0);
        let Some(Output::Sync { id, bytes }) = self.members[1].ctx.poll_output() else {
            panic!("no response")
        };
        (SyncId { peer, ours: true, ..id }, bytes)
    }

    fn record_count(&self, i: usize) -> usize {
        self.members[i].store.iter().count()
    }
}

#[test]
fn reconciliation_exchanges_missing_records() {
    let mut fixture = Fixture::new(2);
    for (i, name) in [(0, "a"), (0, "b"), (1, "b"), (1, "c")] {
        let record = fixture.record(name);
        fixture.members[i].store.merge(record);
    }
    let peer = fixture.id(1);
    fixture.with_sync(0, |sync, ctx, view| sync.start_reconciliation(ctx, view, peer));
    fixture.advance(0);
    assert_eq!((fixture.record_count(0), fixture.record_count(1)), (3, 3));
    assert_eq!((fixture.members[0].sync.session_count(), fixture.members[1].sync.session_count()), (0, 0));
}

#[test]
fn a_session_that_the_peer_closes_after_a_long_silence_extends_the_next_timeout() {
    for (silence_s, next_timeout_s) in [(0, 60), (29, 60), (30, 120), (59, 120)] {
        let mut fixture = Fixture::new(2);
        let peer = fixture.id(1);
        fixture.with_sync(0, |sync, ctx, view| {
            sync.start_reconciliation(ctx, view, peer);
            let Some(Output::Sync { id, .. }) = ctx.poll_output() else { panic!("no session has started") };
            ctx.now.mono = ctx.now.mono + Duration::from_secs(silence_s);
            assert!(sync.on_stream_closed(ctx, id));
            assert!(!sync.on_stream_closed(ctx, id));

            sync.start_reconciliation(ctx, view, peer);
            ctx.now.mono = ctx.now.mono + Duration::from_secs(next_timeout_s);
            assert_eq!(sync.close_timed_out_sessions(ctx), [], "after a silence of {silence_s} s");
            ctx.now.mono = ctx.now.mono + Duration::from_secs(1);
            assert_eq!(sync.close_timed_out_sessions(ctx).len(), 1, "after a silence of {silence_s} s");
        });
    }
}

#[test]
fn a_large_frame_extends_the_timeout_up_to_a_limit() {
    for (length, timeout_s) in [(100, 60), (40_000, 260), (4_000_000, 960)] {
        let mut fixture = Fixture::new(2);
        let (id, _) = fixture.first_response();
        let TestNode { sync, ctx, .. } = &mut fixture.members[0];
        sync.allow_for_transfer(ctx, id, length);
        ctx.now.mono = ctx.now.mono + Duration::from_secs(timeout_s);
        assert_eq!(sync.close_timed_out_sessions(ctx), [], "{length} bytes");
        ctx.now.mono = ctx.now.mono + Duration::from_secs(1);
        assert_eq!(sync.close_timed_out_sessions(ctx), [id], "{length} bytes");
    }
}

#[test]
fn a_node_waits_longer_for_the_response_to_a_large_frame() {
    let mut fixture = Fixture::new(2);
    for number in 0..800 {
        let record = fixture.record(&format!("w{number}"));
        fixture.members[number % 2].store.merge(record);
    }
    let peer = fixture.id(1);
    fixture.with_sync(0, |sync, ctx, view| sync.start_reconciliation(ctx, view, peer));
    let mut longest_wait = Duration::ZERO;
    while (0..2).any(|i| fixture.step(i)) {
        let sessions = fixture.members.iter().flat_map(|member| member.sync.sessions.values());
        longest_wait = sessions.map(|(_, end)| end.since(START_TIME.mono)).fold(longest_wait, Duration::max);
    }
    assert_eq!((fixture.record_count(0), fixture.record_count(1)), (800, 800));
    assert!(longest_wait > Duration::from_secs(200), "{longest_wait:?}");
}

#[test]
fn a_session_that_exceeds_the_rate_limit_is_reported_as_failed() {
    let mut fixture = Fixture::new(2);
    let peer = fixture.id(1);
    let (id, bytes) = fixture.first_response();
    fixture.with_sync(0, |sync, ctx, view| {
        sync.charge_peer_rate_limit(ctx, peer, usize::MAX);
        let outcome = sync.on_frame(ctx, view, id, &bytes);
        assert!(matches!(outcome, FrameOutcome::Failed), "{outcome:?}");
        assert_eq!(sync.session_count(), 0);
    });
}

#[test]
fn gossip_reaches_peers_that_lack_the_record() {
    let mut fixture = Fixture::new(3);
    let record = fixture.record("a");
    fixture.members[0].store.merge(record.clone());
    fixture.members[1].store.merge(record.clone());
    fixture.with_sync(0, |sync, ctx, view| sync.announce_in_zone(ctx, view, &record));
    fixture.advance(0);
    assert_eq!(fixture.record_count(2), 1);
    for _ in 0..10 {
        fixture.advance(500);
    }
    assert_eq!(fixture.members[0].sync.next_gossip_due(), None, "a record is gossiped only a few times");
}

#[test]
fn gateway_relays_remote_record_unless_a_higher_ranked_gateway_did() {
    let mut fixture = Fixture::new(3);
    let record = fixture.record("a");
    for (i, member) in fixture.members.iter_mut().enumerate() {
        member.store.merge(record.clone());
        member.sync.relay_remote_record(&mut member.ctx, &record, i.min(1));
    }
    fixture.members[2].sync.cancel_gossip_relay(record.bytes());
    fixture.advance(0);
    assert_eq!(fixture.members.iter().map(|member| member.published).collect::<Vec<_>>(), [1, 0, 0]);
    fixture.advance(200);
    assert_eq!(fixture.members.iter().map(|member| member.published).collect::<Vec<_>>(), [1, 1, 0]);
}

#[test]
fn peer_cannot_exceed_its_rate_limit() {
    let mut fixture = Fixture::new(2);
    let (peer, other) = (fixture.id(1), NodeId([9; 32]));
    let TestNode { sync, ctx, .. } = &mut fixture.members[0];
    assert!(sync.charge_peer_rate_limit(ctx, peer, usize::MAX), "the last charge may exceed the balance");
    assert!(!sync.charge_peer_rate_limit(ctx, peer, 1) && sync.charge_peer_rate_limit(ctx, other, 1));
    ctx.now.mono = ctx.now.mono + Duration::from_secs(1);
    assert!(sync.charge_peer_rate_limit(ctx, peer, 1));
}
