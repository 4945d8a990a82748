//! Unit tests of the rules by which a node accepts records.

use super::{AuthorisationView, MergeOutcome, Records};
use crate::claim::Claim;
use crate::context::Context;
use crate::node_info::NodeInfo;
use crate::testing::{START_TIME, TestMesh, node_info};
use crate::zones::Zones;
use orbweave_model::{Hlc, NodeId};
use orbweave_state::membership::Timing;
use orbweave_state::record::{Record, RecordKind};
use orbweave_state::store::Store;
use orbweave_trust::SecretKey;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

struct Fixture {
    credentials: TestMesh,
    ctx: Context,
    records: Records,
    nodes: BTreeMap<NodeId, Arc<NodeInfo>>,
    zones: Zones,
}

impl Fixture {
    fn new() -> Self {
        let papers = TestMesh::new();
        let (ctx, records) = (papers.context(1), Records::new(Store::new(1)));
        Self {
            credentials: papers,
            ctx,
            records,
            nodes: BTreeMap::new(),
            zones: Zones::new(Timing::default()),
        }
    }

    /// Returns a record signed by `signer`, dated `second` seconds after the start of the test.
    fn record(&self, signer: &SecretKey, second: u64, kind: RecordKind, key: &str, body: Vec<u8>) -> Record {
        let hlc = Hlc { wall: START_TIME.wall + Duration::from_secs(second), count: 0 };
        let bytes = Record::sign(signer, self.credentials.mesh, kind, key, hlc, body);
        Record::open(&bytes, self.credentials.mesh, &*self.ctx.signature_verifier).unwrap()
    }

    /// Returns a workload record signed by the operator, dated `second` seconds after the start of the test.
    fn spec(&self, second: u64) -> Record {
        let body = self.credentials.spec(second as u32).encode();
        self.record(&self.credentials.operator, second, RecordKind::WORKLOAD, "shop", body)
    }

    /// Returns another node's node record, dated at the start of the test.
    fn node_record(&self) -> Record {
        let key = SecretKey::from_bytes([7; 32]);
        self.record(&key, 0, RecordKind::NODE, &key.node_id().to_string(), node_info("here").encode())
    }

    fn accept(&mut self, record: &Record) -> Option<MergeOutcome> {
        self.records.accept_from_peer(&mut self.ctx, record)
    }

    fn is_stored(&self, record: &Record) -> bool {
        self.records.store().get(record.id()).is_some_and(|held| held.digest() == record.digest())
    }

    fn advance_secs(&mut self, seconds: u64) {
        let time = Duration::from_secs(seconds);
        self.ctx.now.mono = self.ctx.now.mono + time;
        self.ctx.now.wall = self.ctx.now.wall + time;
    }

    fn rejection_reason(&self, record: &Record) -> String {
        let view = AuthorisationView {
            authority: &self.credentials.authority,
            nodes: &self.nodes,
            zones: &self.zones,
            own_zone: "",
        };
        view.authorise(&self.ctx, record).err().map(|error| error.to_string()).unwrap_or_default()
    }
}

#[test]
fn the_newer_version_of_a_record_wins() {
    let mut fixture = Fixture::new();
    let (old, new) = (fixture.spec(1), fixture.spec(2));
    assert_eq!(fixture.accept(&old), Some(MergeOutcome { changes_content: true, is_first_version: true }));
    assert!(
        fixture.records.is_newer_than_known(&fixture.ctx, &new)
            && !fixture.records.is_outdated(&fixture.ctx, &new)
    );
    assert_eq!(fixture.accept(&new), Some(MergeOutcome { changes_content: true, is_first_version: false }));
    assert!(
        !fixture.records.is_newer_than_known(&fixture.ctx, &old)
            && fixture.records.is_outdated(&fixture.ctx, &old)
    );
    assert_eq!(fixture.accept(&old), None);
    assert!(fixture.is_stored(&new));
}

#[test]
fn a_refresh_is_accepted_but_is_not_an_update() {
    let mut fixture = Fixture::new();
    let body = fixture.credentials.spec(1).encode();
    let [first, again] = [1, 2].map(|second| {
        fixture.record(&fixture.credentials.operator, second, RecordKind::WORKLOAD, "shop", body.clone())
    });
    fixture.accept(&first);
    assert_eq!(
        fixture.accept(&again),
        Some(MergeOutcome { changes_content: false, is_first_version: false })
    );
}

#[test]
fn a_staged_record_blocks_older_versions_and_takes_effect_once_durable() {
    let mut fixture = Fixture::new();
    let (old, new) = (fixture.spec(1), fixture.spec(2));
    fixture.records.stage(&mut fixture.ctx, new.clone(), Vec::new(), false);
    assert!(
        fixture.records.store().get(new.id()).is_none()
            && !fixture.records.is_newer_than_known(&fixture.ctx, &old)
    );
    let batch = fixture.ctx.commit_batch();
    fixture.records.assign_staged_to_batch(batch);
    assert!(fixture.records.has_unpersisted_records());
    for staged in fixture.records.take_persisted_batch(batch).unwrap() {
        assert!(fixture.records.on_record_durable(&fixture.ctx, &staged).is_some());
    }
    assert!(!fixture.records.has_unpersisted_records());
    assert!(fixture.is_stored(&new));
}

#[test]
fn an_expired_record_is_accepted_only_while_clocks_disagree() {
    let mut fixture = Fixture::new();
    let record = fixture.node_record();
    fixture.advance_secs(20 * 60);
    assert_eq!(fixture.accept(&record), None);
    // With only two clocks, it is impossible to determine which one is right.
    let peer = NodeId([9; 32]);
    fixture.ctx.clock.on_peer_time(peer, fixture.ctx.now, START_TIME.wall);
    assert!(fixture.accept(&record).is_some());
}

#[test]
fn an_expired_node_record_is_not_accepted_again() {
    let mut fixture = Fixture::new();
    let record = fixture.node_record();
    assert!(fixture.accept(&record).is_some());
    fixture.advance_secs(20 * 60);
    assert_eq!(fixture.records.take_expired(&fixture.ctx, |_| false).len(), 1);
    fixture.records.drop_expired(&mut fixture.ctx, &record, Duration::from_secs(3_600));
    assert!(!fixture.records.is_newer_than_known(&fixture.ctx, &record));
    assert!(fixture.records.restore_prematurely_expired(&fixture.ctx).is_empty(), "the record has expired");
}

#[test]
fn a_prematurely_expired_node_record_is_restored_when_the_clock_is_corrected() {
    let mut fixture = Fixture::new();
    let record = fixture.node_record();
    assert!(fixture.accept(&record).is_some());
    let before = fixture.ctx.now;
    fixture.advance_secs(12 * 3_600);
    assert_eq!(fixture.records.take_expired(&fixture.ctx, |_| false).len(), 1);
    fixture.records.drop_expired(&mut fixture.ctx, &record, Duration::from_secs(24 * 3_600));
    assert!(!fixture.is_stored(&record));
    fixture.ctx.now = before;
    assert_eq!(fixture.records.restore_prematurely_expired(&fixture.ctx).len(), 1);
    assert!(fixture.is_stored(&record) && fixture.records.retained_expired_count() == 0);
}

#[test]
fn a_future_dated_record_is_held_back_until_its_timestamp() {
    let mut fixture = Fixture::new();
    let (soon, later, never) = (fixture.spec(1), fixture.spec(600), fixture.spec(2 * 3_600));
    assert!(!fixture.records.hold_back_if_future_dated(&fixture.ctx, &soon));
    assert!(fixture.records.hold_back_if_future_dated(&fixture.ctx, &later));
    assert!(fixture.records.hold_back_if_future_dated(&fixture.ctx, &never), "the record is dropped");
    assert_eq!(
        (fixture.records.take_due_future_dated(&fixture.ctx).len(), fixture.records.future_dated_count()),
        (0, 1)
    );
    fixture.advance_secs(600);
    assert_eq!(
        (fixture.records.take_due_future_dated(&fixture.ctx).len(), fixture.records.future_dated_count()),
        (1, 0)
    );
}

#[test]
fn a_version_must_be_exceeded_once_it_is_no_longer_future_dated() {
    let mut fixture = Fixture::new();
    let ahead = fixture.spec(32);
    fixture.records.stage(&mut fixture.ctx, ahead.clone(), Vec::new(), false);
    assert_eq!(fixture.records.timestamp_to_exceed(&fixture.ctx, ahead.id()), None);
    fixture.advance_secs(3);
    assert_eq!(fixture.records.timestamp_to_exceed(&fixture.ctx, ahead.id()), Some(ahead.hlc()));
}

#[test]
fn only_members_and_authorised_keys_may_publish() {
    let mut fixture = Fixture::new();
    let (unknown_key, operator) = (SecretKey::from_bytes([7; 32]), fixture.credentials.operator.clone());
    let body = fixture.credentials.spec(1).encode();
    let refusal =
        fixture.rejection_reason(&fixture.record(&unknown_key, 1, RecordKind::WORKLOAD, "shop", body));
    assert_eq!(refusal, "the author is not authorised to deploy workloads");
    let claim = fixture.record(&unknown_key, 1, RecordKind::CLAIM, "shop", Claim::default().encode());
    assert_eq!(
        fixture.rejection_reason(&claim),
        "the author is not a known member: this node has no node record for it"
    );
    fixture.nodes.insert(unknown_key.node_id(), Arc::new(node_info("here")));
    assert_eq!(fixture.rejection_reason(&claim), "");
    assert_eq!(fixture.rejection_reason(&fixture.spec(1)), "");
    fixture.credentials.revoke(operator.public());
    assert_eq!(fixture.rejection_reason(&fixture.spec(1)), "the author's key was revoked");
}

#[test]
fn the_records_of_a_revoked_key_are_dropped_and_not_accepted_again() {
    let mut fixture = Fixture::new();
    let (old, new, operator) = (fixture.spec(1), fixture.spec(2), fixture.credentials.operator.public());
    fixture.accept(&old);
    assert_eq!(fixture.records.ban_author(&mut fixture.ctx, operator), [old.id().clone()]);
    assert_eq!(fixture.accept(&new), None);
}

#[test]
fn the_last_write_takes_effect_if_the_clock_moves_back_and_forth_while_it_is_pending() {
    let mut fixture = Fixture::new();
    let (earlier_time, first, last) = (fixture.ctx.now, fixture.spec(2_400), fixture.spec(1));
    fixture.advance_secs(2_400);
    fixture.records.stage(&mut fixture.ctx, first, Vec::new(), false);
    fixture.ctx.now = earlier_time;
    fixture.records.stage(&mut fixture.ctx, last.clone(), Vec::new(), false);
    fixture.advance_secs(2_400);
    let batch = fixture.ctx.next_batch_id();
    fixture.records.assign_staged_to_batch(batch);
    for staged in fixture.records.take_persisted_batch(batch).unwrap() {
        fixture.records.on_record_durable(&fixture.ctx, &staged);
    }
    assert!(fixture.is_stored(&last), "the disk has this version");
}
