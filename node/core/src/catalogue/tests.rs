//! What holds, rule by rule.

use super::view::View;
use super::{Catalogue, Changes};
use crate::claim::{Claim, ClaimRange};
use crate::context::Context;
use crate::cordon::{Cordon, Service};
use crate::quota::Quota;
use crate::records::View as Rights;
use crate::testing::{BEGIN, Names, Papers};
use crate::workload::{Rollout, WorkloadSpec};
use crate::zones::Zones;
use orbweave_golden::pinned;
use orbweave_model::{Hlc, NodeId, PublicKey, Resources, Wall, WorkloadName};
use orbweave_scheduler::policy::Policy;
use orbweave_scheduler::quota::Bounds;
use orbweave_scheduler::rivals::Phase;
use orbweave_state::membership::Timing;
use orbweave_state::record::{Record, RecordKind};
use orbweave_state::store::Store;
use orbweave_trust::{Release, Roles, RollbackGuard, SecretKey, TrustStatement};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

struct Bench {
    papers: Papers,
    store: Store,
    ctx: Context,
    catalogue: Catalogue,
}

impl Bench {
    fn new() -> Self {
        let papers = Papers::new();
        let (ctx, catalogue) = (papers.context(1), Catalogue::new(RollbackGuard::new()));
        Self { papers, store: Store::new(1), ctx, catalogue }
    }

    fn act<T>(&mut self, act: impl FnOnce(&mut Catalogue, &mut Context, &View<'_>) -> T) -> T {
        let view = View {
            store: &self.store,
            authority: &self.papers.authority,
            is_many_zones: false,
            others: &Names,
        };
        act(&mut self.catalogue, &mut self.ctx, &view)
    }

    /// A key says something so many seconds after the beginning.
    fn say(&mut self, by: &SecretKey, second: u64, kind: RecordKind, key: &str, body: Vec<u8>) {
        let hlc = Hlc { wall: BEGIN.wall + Duration::from_secs(second), count: 0 };
        let bytes = Record::sign(by, self.papers.mesh, kind, key, hlc, body);
        self.store.merge(Record::open(&bytes, self.papers.mesh, &*self.ctx.check).unwrap());
    }

    /// A key hands in a specification, and what changes by that.
    fn specify(&mut self, by: &SecretKey, second: u64, name: &str, spec: &WorkloadSpec) -> Changes {
        self.say(by, second, RecordKind::WORKLOAD, name, spec.encode());
        let name = workload(name);
        self.act(|catalogue, ctx, view| catalogue.review_workload(ctx, view, &name));
        self.catalogue.take_changes()
    }

    fn spec(&self, generation: u64, replicas: u32) -> WorkloadSpec {
        let release = self.papers.release("program", BEGIN.wall);
        let need = Resources { instances: 1, ..Resources::default() };
        WorkloadSpec { deleted: false, replicas, release, need, ..WorkloadSpec::deletion(generation) }
    }

    /// Applies a revocation that was signed in this second, as `Node::evict` does.
    fn revoke(&mut self, key: PublicKey, second: u64) {
        self.papers.revoke(key);
        self.catalogue.adopt_orphans(&self.papers.authority, || BEGIN.wall + Duration::from_secs(second));
        self.store.bar(key);
        self.act(|catalogue, ctx, view| catalogue.review_workload(ctx, view, &workload("shop")));
    }

    fn replicas(&self, name: &str) -> Option<u32> {
        self.catalogue.workloads().get(&workload(name)).map(|desired| desired.slots())
    }
}

fn workload(name: &str) -> WorkloadName {
    name.parse().unwrap()
}

#[test]
fn of_rival_specifications_the_highest_generation_holds_and_then_the_latest() {
    let mut bench = Bench::new();
    let (one, other) = (bench.papers.operator.clone(), bench.papers.second_operator.clone());
    bench.specify(&one, 1, "shop", &bench.spec(2, 2));
    bench.specify(&other, 5, "shop", &bench.spec(1, 1));
    assert_eq!(bench.replicas("shop"), Some(2));
    bench.specify(&other, 6, "shop", &bench.spec(2, 3));
    assert_eq!(bench.replicas("shop"), Some(3));
    bench.specify(&one, 7, "shop", &WorkloadSpec::deletion(3));
    assert_eq!(bench.replicas("shop"), Some(0));
}

#[test]
fn what_a_stranger_says_does_not_count() {
    let mut bench = Bench::new();
    let stranger = SecretKey::from_bytes([9; 32]);
    let changes = bench.specify(&stranger, 1, "shop", &bench.spec(1, 1));
    assert_eq!(bench.replicas("shop"), None);
    assert!(changes.forgotten.contains(&workload("shop")));
}

#[test]
fn a_release_whose_time_has_not_come_is_accepted_once_it_has() {
    let mut bench = Bench::new();
    let (operator, later) = (bench.papers.operator.clone(), Duration::from_secs(60));
    let release = bench.papers.release("program", BEGIN.wall + later);
    bench.specify(&operator, 1, "shop", &WorkloadSpec { release, ..bench.spec(1, 1) });
    let is_good = |bench: &Bench| bench.catalogue.workloads()[&workload("shop")].release.is_ok();
    assert!(!is_good(&bench));
    bench.act(|catalogue, ctx, view| catalogue.tick_releases(ctx, view));
    assert!(!is_good(&bench));
    bench.ctx.now.wall = BEGIN.wall + later;
    bench.act(|catalogue, ctx, view| catalogue.tick_releases(ctx, view));
    assert!(is_good(&bench));
}

#[test]
fn workloads_that_keep_apart_are_looked_at_together() {
    let mut bench = Bench::new();
    let operator = bench.papers.operator.clone();
    let policy = Some(Policy { apart_from: vec![workload("noisy")], ..Policy::default() });
    bench.specify(&operator, 1, "quiet", &WorkloadSpec { policy, ..bench.spec(1, 1) });
    let changes = bench.specify(&operator, 2, "noisy", &bench.spec(1, 1));
    assert_eq!(changes.touched.into_iter().collect::<Vec<_>>(), [workload("noisy"), workload("quiet")]);
    let changes = bench.specify(&operator, 3, "other", &bench.spec(1, 1));
    assert_eq!(changes.touched.into_iter().collect::<Vec<_>>(), [workload("other")]);
}

#[test]
fn a_quota_covers_workloads_in_the_order_in_which_they_asked() {
    let mut bench = Bench::new();
    let (operator, admission) = (bench.papers.operator.clone(), bench.papers.admission.clone());
    bench.specify(&operator, 1, "late", &grown(bench.spec(1, 4), 9));
    bench.specify(&operator, 2, "early", &grown(bench.spec(1, 4), 1));
    let quota = Quota { generation: 1, bounds: Bounds { instances: Some(5), ..Bounds::default() } };
    let namespace = bench.spec(1, 1).namespace();
    bench.say(&operator, 3, RecordKind::QUOTA, namespace.as_str(), quota.encode());
    bench.act(|catalogue, ctx, view| catalogue.review_quota(ctx, view, &namespace));
    assert_eq!((bench.replicas("early"), bench.replicas("late")), (Some(4), Some(4)), "no right to bound it");
    bench.say(&admission, 4, RecordKind::QUOTA, namespace.as_str(), quota.encode());
    bench.act(|catalogue, ctx, view| catalogue.review_quota(ctx, view, &namespace));
    assert_eq!((bench.replicas("early"), bench.replicas("late")), (Some(4), Some(1)));
    let why = bench.catalogue.uncovered_in_words(&workload("late"), 1).unwrap();
    assert!(why.contains("covers 1 of 4 replicas"), "{why}");
    assert_eq!(bench.catalogue.uncovered_in_words(&workload("late"), 0), None);
}

/// The same, asked for in this second.
fn grown(mut spec: WorkloadSpec, second: u64) -> WorkloadSpec {
    spec.grow_from(None, Wall(BEGIN.wall.0 + second));
    spec
}

#[test]
fn of_rival_cordons_the_highest_generation_holds() {
    let mut bench = Bench::new();
    let (one, other) = (bench.papers.operator.clone(), bench.papers.second_operator.clone());
    let node = NodeId([7; 32]);
    let mut say = |by: &SecretKey, second, generation, service| {
        let body = Cordon { generation, service }.encode();
        bench.say(by, second, RecordKind::CORDON, &node.to_string(), body);
        bench.act(|catalogue, ctx, view| catalogue.review_cordon(ctx, view, node));
        (bench.catalogue.service(node), bench.catalogue.take_changes().services.contains(&node))
    };
    assert_eq!(say(&one, 1, 2, Service::Drained), (Service::Drained, true));
    assert_eq!(say(&other, 5, 1, Service::Open), (Service::Drained, false));
    assert_eq!(say(&other, 6, 3, Service::Open), (Service::Open, true));
}

#[test]
fn claims_are_known_by_workload_and_by_holder_until_they_are_given_up() {
    let mut bench = Bench::new();
    let (name, node) = (workload("shop"), NodeId([7; 32]));
    let claim = |epoch| Claim::of((0..3).map(|slot| ClaimRange::one(slot, epoch, Phase::Running, 0, None)));
    let mut take = |claim: Claim| {
        bench.catalogue.on_claim(&mut bench.ctx, name.clone(), node, Arc::new(claim));
        let catalogue = &bench.catalogue;
        (catalogue.held_by(&name, node), catalogue.epoch_seen(&name, 2), catalogue.claimed_by(node).len())
    };
    assert_eq!(take(claim(4)), (3, 4, 1));
    assert_eq!(take(claim(5)), (3, 5, 1));
    assert_eq!(take(Claim::default()), (0, 0, 0));
}

#[test]
fn a_revoked_operators_workload_is_stopped_until_a_valid_key_deploys_it() {
    let mut bench = Bench::new();
    let (stays, leaves) = (bench.papers.operator.clone(), bench.papers.second_operator.clone());
    bench.specify(&stays, 1, "shop", &bench.spec(1, 1));
    bench.specify(&leaves, 2, "shop", &bench.spec(u64::MAX, 2));
    bench.revoke(leaves.public(), 3);
    let stopped = bench.catalogue.workloads()[&workload("shop")].clone();
    assert_eq!((stopped.slots(), stopped.revoked), (0, Some(leaves.public())));
    assert_eq!(stopped.spec.before_stop().map(|spec| spec.replicas), Some(2));
    assert_eq!(bench.catalogue.components().len(), 1);
    bench.specify(&stays, 4, "shop", &bench.spec(stopped.spec.generation + 1, 3));
    assert_eq!(bench.replicas("shop"), Some(3));
}

#[test]
fn a_backdated_record_that_arrived_after_its_revocation_was_signed_has_no_lasting_effect() {
    let mut bench = Bench::new();
    let (stays, leaves) = (bench.papers.operator.clone(), bench.papers.second_operator.clone());
    bench.specify(&stays, 1, "shop", &bench.spec(1, 1));
    bench.ctx.now.wall = BEGIN.wall + Duration::from_secs(10);
    bench.specify(&leaves, 2, "shop", &WorkloadSpec::deletion(2));
    bench.revoke(leaves.public(), 5);
    assert_eq!(bench.replicas("shop"), Some(1));
}

#[test]
fn a_revoked_release_does_not_roll_back() {
    let mut bench = Bench::new();
    let (operator, leaves) = (bench.papers.operator.clone(), SecretKey::from_bytes([9; 32]));
    delegate(&mut bench, &leaves, Roles::PUBLISH, 100);
    let before = bench.spec(1, 1);
    let mut statement = Release::read(&before.release, &*bench.ctx.check).unwrap();
    statement.publisher = leaves.public();
    let previous = Some(before.revision());
    let rollout =
        Rollout { max_unavailable: 1, settle_ms: 0, paused: false, previous, attempt: None, proven: None };
    let spec = WorkloadSpec { release: statement.sign(&leaves), rollout: Some(rollout), ..bench.spec(2, 1) };
    bench.specify(&operator, 1, "shop", &spec);
    let releases = |bench: &Bench| bench.catalogue.workloads()[&workload("shop")].releases().count();
    assert_eq!(releases(&bench), 2);
    bench.revoke(leaves.public(), 2);
    assert_eq!(releases(&bench), 0);
}

fn delegate(bench: &mut Bench, key: &SecretKey, roles: Roles, seconds: u64) {
    let not_after = BEGIN.wall + Duration::from_secs(seconds);
    let root = SecretKey::from_bytes([201; 32]);
    let document =
        TrustStatement::Delegate { key: key.public(), roles, not_after }.sign(bench.papers.mesh, &[&root]);
    bench.papers.authority.apply(&document, &*bench.ctx.check).unwrap();
}

#[test]
fn an_expired_delegation_covers_older_records_from_peers_but_no_submission() {
    let mut bench = Bench::new();
    let key = SecretKey::from_bytes([9; 32]);
    delegate(&mut bench, &key, Roles::OPERATE, 100);
    bench.ctx.now.wall = BEGIN.wall + Duration::from_secs(200);
    let (nodes, zones) = (BTreeMap::new(), Zones::new(Timing::default()));
    let rights = Rights { authority: &bench.papers.authority, nodes: &nodes, zones: &zones };
    let accepts = |second| {
        let hlc = Hlc { wall: BEGIN.wall + Duration::from_secs(second), count: 0 };
        let bytes = Record::sign(
            &key,
            bench.papers.mesh,
            RecordKind::WORKLOAD,
            "shop",
            hlc,
            bench.spec(1, 1).encode(),
        );
        let record = Record::open(&bytes, bench.papers.mesh, &*bench.ctx.check).unwrap();
        (
            rights.authorise(&bench.ctx, &record).is_ok(),
            rights.authorise_submission(&bench.ctx, &record).is_ok(),
        )
    };
    assert_eq!((accepts(50), accepts(150)), ((true, false), (false, false)));
}

#[test]
fn the_stop_marker_keeps_its_encoding_and_is_no_release() {
    let bench = Bench::new();
    let spec = bench.spec(1, 2);
    let release = pinned!("stop-marker", &spec.stopped_by(PublicKey([4; 32])).release);
    assert!(Release::read(&release, &*bench.ctx.check).is_err());
    assert_eq!(WorkloadSpec { release, ..bench.spec(1, 0) }.before_stop(), Some(spec));
}
