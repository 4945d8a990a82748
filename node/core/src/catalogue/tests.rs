//! Unit tests of the catalogue.

use super::view::CatalogueView;
use super::{Catalogue, CatalogueChanges};
use crate::claim::{Claim, ClaimRange};
use crate::context::Context;
use crate::cordon::{Cordon, Service};
use crate::quota::Quota;
use crate::records::AuthorisationView as Rights;
use crate::testing::{START_TIME, ShortIdNames, TestMesh};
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
    papers: TestMesh,
    store: Store,
    ctx: Context,
    catalogue: Catalogue,
}

impl Bench {
    fn new() -> Self {
        let papers = TestMesh::new();
        let (ctx, catalogue) = (papers.context(1), Catalogue::new(RollbackGuard::new()));
        Self { papers, store: Store::new(1), ctx, catalogue }
    }

    fn with_view<T>(&mut self, act: impl FnOnce(&mut Catalogue, &mut Context, &CatalogueView<'_>) -> T) -> T {
        let view = CatalogueView {
            record_store: &self.store,
            authority: &self.papers.authority,
            is_multi_zone: false,
            node_names: &ShortIdNames,
        };
        act(&mut self.catalogue, &mut self.ctx, &view)
    }

    /// Stores a record signed by `by`, dated `second` seconds after the start of the test.
    fn store_record(&mut self, by: &SecretKey, second: u64, kind: RecordKind, key: &str, body: Vec<u8>) {
        let hlc = Hlc { wall: START_TIME.wall + Duration::from_secs(second), count: 0 };
        let bytes = Record::sign(by, self.papers.mesh, kind, key, hlc, body);
        self.store.merge(Record::open(&bytes, self.papers.mesh, &*self.ctx.signature_verifier).unwrap());
    }

    /// Submits a specification signed by `by`, and returns the resulting changes.
    fn deploy(&mut self, by: &SecretKey, second: u64, name: &str, spec: &WorkloadSpec) -> CatalogueChanges {
        self.store_record(by, second, RecordKind::WORKLOAD, name, spec.encode());
        let name = workload(name);
        self.with_view(|catalogue, ctx, view| catalogue.resolve_effective_spec(ctx, view, &name));
        self.catalogue.take_changes()
    }

    fn spec(&self, generation: u64, replicas: u32) -> WorkloadSpec {
        let release = self.papers.release("program", START_TIME.wall);
        let need = Resources { instances: 1, ..Resources::default() };
        WorkloadSpec { deleted: false, replicas, release, need, ..WorkloadSpec::deletion(generation) }
    }

    /// Applies a revocation that was signed at the given second, as `Node::evict_revoked_key` does.
    fn revoke(&mut self, key: PublicKey, second: u64) {
        self.papers.revoke(key);
        self.catalogue.retain_records_of_revoked_authors(&self.papers.authority, || {
            START_TIME.wall + Duration::from_secs(second)
        });
        self.store.bar(key);
        self.with_view(|catalogue, ctx, view| catalogue.resolve_effective_spec(ctx, view, &workload("shop")));
    }

    fn replicas(&self, name: &str) -> Option<u32> {
        self.catalogue.workloads().get(&workload(name)).map(|desired| desired.slot_count())
    }
}

fn workload(name: &str) -> WorkloadName {
    name.parse().unwrap()
}

#[test]
fn conflicting_specifications_are_resolved_by_generation_then_time() {
    let mut bench = Bench::new();
    let (one, other) = (bench.papers.operator.clone(), bench.papers.second_operator.clone());
    bench.deploy(&one, 1, "shop", &bench.spec(2, 2));
    bench.deploy(&other, 5, "shop", &bench.spec(1, 1));
    assert_eq!(bench.replicas("shop"), Some(2));
    bench.deploy(&other, 6, "shop", &bench.spec(2, 3));
    assert_eq!(bench.replicas("shop"), Some(3));
    bench.deploy(&one, 7, "shop", &WorkloadSpec::deletion(3));
    assert_eq!(bench.replicas("shop"), Some(0));
}

#[test]
fn specification_from_an_unauthorized_key_is_ignored() {
    let mut bench = Bench::new();
    let unauthorized = SecretKey::from_bytes([9; 32]);
    let changes = bench.deploy(&unauthorized, 1, "shop", &bench.spec(1, 1));
    assert_eq!(bench.replicas("shop"), None);
    assert!(changes.removed_workloads.contains(&workload("shop")));
}

#[test]
fn future_dated_release_is_accepted_once_it_becomes_valid() {
    let mut bench = Bench::new();
    let (operator, later) = (bench.papers.operator.clone(), Duration::from_secs(60));
    let release = bench.papers.release("program", START_TIME.wall + later);
    bench.deploy(&operator, 1, "shop", &WorkloadSpec { release, ..bench.spec(1, 1) });
    let is_good = |bench: &Bench| bench.catalogue.workloads()[&workload("shop")].release.is_ok();
    assert!(!is_good(&bench));
    bench.with_view(|catalogue, ctx, view| catalogue.recheck_refused_releases(ctx, view));
    assert!(!is_good(&bench));
    bench.ctx.now.wall = START_TIME.wall + later;
    bench.with_view(|catalogue, ctx, view| catalogue.recheck_refused_releases(ctx, view));
    assert!(is_good(&bench));
}

#[test]
fn workloads_that_must_be_kept_apart_are_evaluated_together() {
    let mut bench = Bench::new();
    let operator = bench.papers.operator.clone();
    let policy = Some(Policy { apart_from: vec![workload("noisy")], ..Policy::default() });
    bench.deploy(&operator, 1, "quiet", &WorkloadSpec { policy, ..bench.spec(1, 1) });
    let changes = bench.deploy(&operator, 2, "noisy", &bench.spec(1, 1));
    assert_eq!(
        changes.workloads_to_evaluate.into_iter().collect::<Vec<_>>(),
        [workload("noisy"), workload("quiet")]
    );
    let changes = bench.deploy(&operator, 3, "other", &bench.spec(1, 1));
    assert_eq!(changes.workloads_to_evaluate.into_iter().collect::<Vec<_>>(), [workload("other")]);
}

#[test]
fn quota_covers_workloads_in_request_order() {
    let mut bench = Bench::new();
    let (operator, admission) = (bench.papers.operator.clone(), bench.papers.admission.clone());
    bench.deploy(&operator, 1, "late", &requested_at(bench.spec(1, 4), 9));
    bench.deploy(&operator, 2, "early", &requested_at(bench.spec(1, 4), 1));
    let quota = Quota { generation: 1, bounds: Bounds { instances: Some(5), ..Bounds::default() } };
    let namespace = bench.spec(1, 1).namespace();
    bench.store_record(&operator, 3, RecordKind::QUOTA, namespace.as_str(), quota.encode());
    bench.with_view(|catalogue, ctx, view| catalogue.resolve_quota(ctx, view, &namespace));
    assert_eq!(
        (bench.replicas("early"), bench.replicas("late")),
        (Some(4), Some(4)),
        "an operator key may not set a quota"
    );
    bench.store_record(&admission, 4, RecordKind::QUOTA, namespace.as_str(), quota.encode());
    bench.with_view(|catalogue, ctx, view| catalogue.resolve_quota(ctx, view, &namespace));
    assert_eq!((bench.replicas("early"), bench.replicas("late")), (Some(4), Some(1)));
    let why = bench.catalogue.quota_refusal_reason(&workload("late"), 1).unwrap();
    assert!(why.contains("covers 1 of 4 replicas"), "{why}");
    assert_eq!(bench.catalogue.quota_refusal_reason(&workload("late"), 0), None);
}

/// Returns `spec` with its replicas marked as requested at the given second.
fn requested_at(mut spec: WorkloadSpec, second: u64) -> WorkloadSpec {
    spec.grow_from(None, Wall(START_TIME.wall.0 + second));
    spec
}

#[test]
fn conflicting_cordons_are_resolved_by_generation() {
    let mut bench = Bench::new();
    let (one, other) = (bench.papers.operator.clone(), bench.papers.second_operator.clone());
    let node = NodeId([7; 32]);
    let mut apply = |by: &SecretKey, second, generation, service| {
        let body = Cordon { generation, service }.encode();
        bench.store_record(by, second, RecordKind::CORDON, &node.to_string(), body);
        bench.with_view(|catalogue, ctx, view| catalogue.resolve_cordon(ctx, view, node));
        (
            bench.catalogue.cordon_state(node),
            bench.catalogue.take_changes().nodes_with_changed_cordon.contains(&node),
        )
    };
    assert_eq!(apply(&one, 1, 2, Service::Drained), (Service::Drained, true));
    assert_eq!(apply(&other, 5, 1, Service::Open), (Service::Drained, false));
    assert_eq!(apply(&other, 6, 3, Service::Open), (Service::Open, true));
}

#[test]
fn claims_are_indexed_by_workload_and_holder_until_released() {
    let mut bench = Bench::new();
    let (name, node) = (workload("shop"), NodeId([7; 32]));
    let claim = |epoch| Claim::of((0..3).map(|slot| ClaimRange::one(slot, epoch, Phase::Running, 0, None)));
    let mut take = |claim: Claim| {
        bench.catalogue.on_claim(&mut bench.ctx, name.clone(), node, Arc::new(claim));
        let catalogue = &bench.catalogue;
        (
            catalogue.claimed_slot_count(&name, node),
            catalogue.highest_epoch(&name, 2),
            catalogue.workloads_claimed_by(node).len(),
        )
    };
    assert_eq!(take(claim(4)), (3, 4, 1));
    assert_eq!(take(claim(5)), (3, 5, 1));
    assert_eq!(take(Claim::default()), (0, 0, 0));
}

#[test]
fn a_revoked_operators_workload_is_stopped_until_a_valid_key_deploys_it() {
    let mut bench = Bench::new();
    let (valid_key, revoked_key) = (bench.papers.operator.clone(), bench.papers.second_operator.clone());
    bench.deploy(&valid_key, 1, "shop", &bench.spec(1, 1));
    bench.deploy(&revoked_key, 2, "shop", &bench.spec(u64::MAX, 2));
    bench.revoke(revoked_key.public(), 3);
    let stopped = bench.catalogue.workloads()[&workload("shop")].clone();
    assert_eq!((stopped.slot_count(), stopped.revoked_key), (0, Some(revoked_key.public())));
    assert_eq!(stopped.spec.original_before_revocation().map(|spec| spec.replicas), Some(2));
    assert_eq!(bench.catalogue.components().len(), 1);
    bench.deploy(&valid_key, 4, "shop", &bench.spec(stopped.spec.generation + 1, 3));
    assert_eq!(bench.replicas("shop"), Some(3));
}

#[test]
fn a_backdated_record_that_arrived_after_its_revocation_was_signed_has_no_lasting_effect() {
    let mut bench = Bench::new();
    let (valid_key, revoked_key) = (bench.papers.operator.clone(), bench.papers.second_operator.clone());
    bench.deploy(&valid_key, 1, "shop", &bench.spec(1, 1));
    bench.ctx.now.wall = START_TIME.wall + Duration::from_secs(10);
    bench.deploy(&revoked_key, 2, "shop", &WorkloadSpec::deletion(2));
    bench.revoke(revoked_key.public(), 5);
    assert_eq!(bench.replicas("shop"), Some(1));
}

#[test]
fn a_revoked_release_does_not_roll_back() {
    let mut bench = Bench::new();
    let (operator, revoked_key) = (bench.papers.operator.clone(), SecretKey::from_bytes([9; 32]));
    delegate(&mut bench, &revoked_key, Roles::PUBLISH, 100);
    let before = bench.spec(1, 1);
    let mut statement = Release::read(&before.release, &*bench.ctx.signature_verifier).unwrap();
    statement.publisher = revoked_key.public();
    let previous = Some(before.revision());
    let rollout =
        Rollout { max_unavailable: 1, settle_ms: 0, paused: false, previous, attempt: None, proven: None };
    let spec =
        WorkloadSpec { release: statement.sign(&revoked_key), rollout: Some(rollout), ..bench.spec(2, 1) };
    bench.deploy(&operator, 1, "shop", &spec);
    let releases = |bench: &Bench| bench.catalogue.workloads()[&workload("shop")].releases().count();
    assert_eq!(releases(&bench), 2);
    bench.revoke(revoked_key.public(), 2);
    assert_eq!(releases(&bench), 0);
}

fn delegate(bench: &mut Bench, key: &SecretKey, roles: Roles, seconds: u64) {
    let not_after = START_TIME.wall + Duration::from_secs(seconds);
    let root = SecretKey::from_bytes([201; 32]);
    let document =
        TrustStatement::Delegate { key: key.public(), roles, not_after }.sign(bench.papers.mesh, &[&root]);
    bench.papers.authority.apply(&document, &*bench.ctx.signature_verifier).unwrap();
}

#[test]
fn an_expired_delegation_covers_older_records_from_peers_but_no_submission() {
    let mut bench = Bench::new();
    let key = SecretKey::from_bytes([9; 32]);
    delegate(&mut bench, &key, Roles::OPERATE, 100);
    bench.ctx.now.wall = START_TIME.wall + Duration::from_secs(200);
    let (nodes, zones) = (BTreeMap::new(), Zones::new(Timing::default()));
    let rights = Rights { authority: &bench.papers.authority, nodes: &nodes, zones: &zones, own_zone: "" };
    let accepts = |second| {
        let hlc = Hlc { wall: START_TIME.wall + Duration::from_secs(second), count: 0 };
        let bytes = Record::sign(
            &key,
            bench.papers.mesh,
            RecordKind::WORKLOAD,
            "shop",
            hlc,
            bench.spec(1, 1).encode(),
        );
        let record = Record::open(&bytes, bench.papers.mesh, &*bench.ctx.signature_verifier).unwrap();
        (
            rights.authorise(&bench.ctx, &record).is_ok(),
            rights.authorise_submission(&bench.ctx, &record).is_ok(),
        )
    };
    assert_eq!((accepts(50), accepts(150)), ((true, false), (false, false)));
}

#[test]
fn stop_marker_encoding_is_stable_and_is_not_a_valid_release() {
    let bench = Bench::new();
    let spec = bench.spec(1, 2);
    let release = pinned!("stop-marker", &spec.to_stopped_by_revocation(PublicKey([4; 32])).release);
    assert!(Release::read(&release, &*bench.ctx.signature_verifier).is_err());
    assert_eq!(WorkloadSpec { release, ..bench.spec(1, 0) }.original_before_revocation(), Some(spec));
}
