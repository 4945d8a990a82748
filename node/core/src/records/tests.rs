//! Which records a node takes, rule by rule.

use super::{Merged, Records, View};
use crate::claim::Claim;
use crate::context::Context;
use crate::node_info::NodeInfo;
use crate::testing::{BEGIN, Papers, node_info};
use crate::zones::Zones;
use orbweave_model::{Hlc, NodeId};
use orbweave_state::membership::Timing;
use orbweave_state::record::{Record, RecordKind};
use orbweave_state::store::Store;
use orbweave_trust::SecretKey;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

struct Bench {
    papers: Papers,
    ctx: Context,
    records: Records,
    nodes: BTreeMap<NodeId, Arc<NodeInfo>>,
    zones: Zones,
}

impl Bench {
    fn new() -> Self {
        let papers = Papers::new();
        let (ctx, records) = (papers.context(1), Records::new(Store::new(1)));
        Self { papers, ctx, records, nodes: BTreeMap::new(), zones: Zones::new(Timing::default()) }
    }

    /// A record that a key signs so many seconds after the beginning.
    fn record(&self, by: &SecretKey, second: u64, kind: RecordKind, key: &str, body: Vec<u8>) -> Record {
        let hlc = Hlc { wall: BEGIN.wall + Duration::from_secs(second), count: 0 };
        let bytes = Record::sign(by, self.papers.mesh, kind, key, hlc, body);
        Record::open(&bytes, self.papers.mesh, &*self.ctx.check).unwrap()
    }

    /// A specification that an operator hands in so many seconds after the beginning.
    fn spec(&self, second: u64) -> Record {
        let body = self.papers.spec(second as u32).encode();
        self.record(&self.papers.operator, second, RecordKind::WORKLOAD, "shop", body)
    }

    /// What another node says of itself at the beginning.
    fn node_record(&self) -> Record {
        let key = SecretKey::from_bytes([7; 32]);
        self.record(&key, 0, RecordKind::NODE, &key.node_id().to_string(), node_info("here").encode())
    }

    fn accept(&mut self, record: &Record) -> Option<Merged> {
        self.records.accept(&mut self.ctx, record)
    }

    fn holds(&self, record: &Record) -> bool {
        self.records.store().get(record.id()).is_some_and(|held| held.digest() == record.digest())
    }

    fn pass(&mut self, seconds: u64) {
        let time = Duration::from_secs(seconds);
        self.ctx.now.mono = self.ctx.now.mono + time;
        self.ctx.now.wall = self.ctx.now.wall + time;
    }

    fn refusal(&self, record: &Record) -> String {
        let view = View { authority: &self.papers.authority, nodes: &self.nodes, zones: &self.zones };
        view.authorise(&self.ctx, record).err().map(|error| error.to_string()).unwrap_or_default()
    }
}

#[test]
fn of_two_records_about_one_thing_the_newer_holds() {
    let mut bench = Bench::new();
    let (old, new) = (bench.spec(1), bench.spec(2));
    assert_eq!(bench.accept(&old), Some(Merged { is_news: true, is_first: true }));
    assert!(bench.records.is_news(&bench.ctx, &new) && !bench.records.is_outdated(&bench.ctx, &new));
    assert_eq!(bench.accept(&new), Some(Merged { is_news: true, is_first: false }));
    assert!(!bench.records.is_news(&bench.ctx, &old) && bench.records.is_outdated(&bench.ctx, &old));
    assert_eq!(bench.accept(&old), None);
    assert!(bench.holds(&new));
}

#[test]
fn a_refresh_is_taken_and_is_no_news() {
    let mut bench = Bench::new();
    let body = bench.papers.spec(1).encode();
    let [first, again] = [1, 2].map(|second| {
        bench.record(&bench.papers.operator, second, RecordKind::WORKLOAD, "shop", body.clone())
    });
    bench.accept(&first);
    assert_eq!(bench.accept(&again), Some(Merged { is_news: false, is_first: false }));
}

#[test]
fn a_record_holds_once_it_is_durable_and_older_ones_are_outdated_before() {
    let mut bench = Bench::new();
    let (old, new) = (bench.spec(1), bench.spec(2));
    bench.records.stage(&mut bench.ctx, new.clone(), Vec::new(), false);
    assert!(bench.records.store().get(new.id()).is_none() && !bench.records.is_news(&bench.ctx, &old));
    let batch = bench.ctx.commit();
    bench.records.on_commit(batch);
    assert!(bench.records.is_writing());
    for staged in bench.records.take_committed(batch).unwrap() {
        assert!(bench.records.on_durable(&bench.ctx, &staged).is_some());
    }
    assert!(!bench.records.is_writing());
    assert!(bench.holds(&new));
}

#[test]
fn an_expired_record_is_taken_only_while_the_time_is_in_doubt() {
    let mut bench = Bench::new();
    let record = bench.node_record();
    bench.pass(20 * 60);
    assert_eq!(bench.accept(&record), None);
    // Nobody can tell which of two clocks is right.
    let peer = NodeId([9; 32]);
    bench.ctx.clock.peer_says(peer, bench.ctx.now, BEGIN.wall);
    assert!(bench.accept(&record).is_some());
}

#[test]
fn a_node_record_that_expired_is_not_taken_again() {
    let mut bench = Bench::new();
    let record = bench.node_record();
    assert!(bench.accept(&record).is_some());
    bench.pass(20 * 60);
    assert_eq!(bench.records.take_expired(&bench.ctx, |_| false).len(), 1);
    bench.records.drop_expired(&mut bench.ctx, &record, Duration::from_secs(3_600));
    assert!(!bench.records.is_news(&bench.ctx, &record));
    assert!(bench.records.take_back_expired(&bench.ctx).is_empty(), "it has expired");
}

#[test]
fn a_node_record_that_expired_by_a_clock_ahead_holds_again_once_that_is_set_right() {
    let mut bench = Bench::new();
    let record = bench.node_record();
    assert!(bench.accept(&record).is_some());
    let before = bench.ctx.now;
    bench.pass(12 * 3_600);
    assert_eq!(bench.records.take_expired(&bench.ctx, |_| false).len(), 1);
    bench.records.drop_expired(&mut bench.ctx, &record, Duration::from_secs(24 * 3_600));
    assert!(!bench.holds(&record));
    bench.ctx.now = before;
    assert_eq!(bench.records.take_back_expired(&bench.ctx).len(), 1);
    assert!(bench.holds(&record) && bench.records.kept() == 0);
}

#[test]
fn a_record_from_the_future_waits_for_its_time() {
    let mut bench = Bench::new();
    let (soon, later, never) = (bench.spec(1), bench.spec(600), bench.spec(2 * 3_600));
    assert!(!bench.records.hold_back(&bench.ctx, &soon));
    assert!(bench.records.hold_back(&bench.ctx, &later));
    assert!(bench.records.hold_back(&bench.ctx, &never), "it is dropped");
    assert_eq!((bench.records.take_due(&bench.ctx).len(), bench.records.held_back()), (0, 1));
    bench.pass(600);
    assert_eq!((bench.records.take_due(&bench.ctx).len(), bench.records.held_back()), (1, 0));
}

#[test]
fn only_members_and_keys_with_a_right_may_publish() {
    let mut bench = Bench::new();
    let (stranger, operator) = (SecretKey::from_bytes([7; 32]), bench.papers.operator.clone());
    let body = bench.papers.spec(1).encode();
    let refusal = bench.refusal(&bench.record(&stranger, 1, RecordKind::WORKLOAD, "shop", body));
    assert_eq!(refusal, "its author has no right to deploy here");
    let claim = bench.record(&stranger, 1, RecordKind::CLAIM, "shop", Claim::default().encode());
    assert_eq!(bench.refusal(&claim), "its author has no node record here");
    bench.nodes.insert(stranger.node_id(), Arc::new(node_info("here")));
    assert_eq!(bench.refusal(&claim), "");
    assert_eq!(bench.refusal(&bench.spec(1)), "");
    bench.papers.revoke(operator.public());
    assert_eq!(bench.refusal(&bench.spec(1)), "its author's key was revoked");
}

#[test]
fn the_records_of_a_revoked_key_are_dropped_and_not_taken_again() {
    let mut bench = Bench::new();
    let (old, new, operator) = (bench.spec(1), bench.spec(2), bench.papers.operator.public());
    bench.accept(&old);
    assert_eq!(bench.records.bar(&mut bench.ctx, operator), [old.id().clone()]);
    assert_eq!(bench.accept(&new), None);
}
