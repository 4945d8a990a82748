use super::*;
use crate::catalogue::{Catalogue, view::View};
use crate::context::Context;
use crate::job::ticket::{JobOptions, JobSpec};
use crate::node_info::NodeInfo;
use crate::testing::{BEGIN, Believe, Names, Papers, node_info};
use crate::workload::{WorkloadOptions, WorkloadSpec};
use crate::zone::{ZoneReport, ZoneState};
use orbweave_model::uses::{SecretUse, Uses};
use orbweave_model::{Label, Resources, Wall};
use orbweave_state::record::{Record, RecordKind};
use orbweave_state::store::Store;
use orbweave_trust::{Certificate, SecretKey};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const HASH: Hash = Hash([7; 32]);
const ORIGIN: u8 = 9;

fn key(number: u8) -> SecretKey {
    SecretKey::from_bytes([number; 32])
}

fn uses(secret: &str) -> Option<Uses> {
    let mut uses = Uses::default();
    uses.secrets.insert(secret.to_owned(), SecretUse::default());
    Some(uses)
}

/// Node 1 in the north, where `token` was set, which a workload for `tier=cloud` names.
struct Bench {
    papers: Papers,
    ctx: Context,
    store: Store,
    catalogue: Catalogue,
    own: NodeInfo,
    nodes: BTreeMap<NodeId, Arc<NodeInfo>>,
}

impl Bench {
    fn new() -> Self {
        let papers = Papers::new();
        let (mut ctx, mut store, mut catalogue) =
            (papers.context(1), Store::new(1), Catalogue::new(orbweave_trust::RollbackGuard::new()));
        let secret =
            Secret { version: 1, hash: Some(HASH), origin: key(ORIGIN).node_id(), zone: "north".into() };
        let spec = WorkloadSpec { requires: "tier=cloud".parse().unwrap(), ..papers.spec(1) };
        let spec = spec.encode_with(&WorkloadOptions { uses: uses("token"), ..WorkloadOptions::default() });
        for (kind, key, body) in
            [(RecordKind::SECRET, "token", secret.encode()), (RecordKind::WORKLOAD, "shop", spec)]
        {
            let record = papers.record(&papers.operator, kind, key, body);
            store.merge(Record::open(&record, papers.mesh, &Believe).unwrap());
        }
        let view = View { store: &store, authority: &papers.authority, is_many_zones: false, others: &Names };
        catalogue.review_workload(&mut ctx, &view, &"shop".parse().unwrap());
        Self { papers, ctx, store, catalogue, own: node_info("north"), nodes: BTreeMap::new() }
    }

    fn secrets(&self) -> Secrets<'_> {
        let Self { papers, ctx, store, catalogue, own, nodes } = self;
        Secrets { ctx, store, authority: &papers.authority, catalogue, own, nodes }
    }

    fn info(&self, number: u8, tier: &str) -> NodeInfo {
        let Papers { authority, admission, .. } = &self.papers;
        let draft = Certificate::draft(
            authority,
            key(number).node_id(),
            "n",
            admission.public(),
            BEGIN.wall,
            None,
            1,
        );
        let labels = [Label { key: "tier".into(), value: tier.into() }].into_iter().collect();
        NodeInfo { labels, certificate: draft.unwrap().issue(admission).into(), ..node_info("north") }
    }

    fn request(&self, number: u8, info: &NodeInfo) -> Request {
        let id = key(number).node_id();
        let node = self.papers.record(&key(number), RecordKind::NODE, &id.to_string(), info.encode()).into();
        let (name, zone) = ("token".to_owned(), "north".to_owned());
        Request { name, hash: HASH, node, ticket: None, zone, attempt: 0, path: vec![id] }
    }
}

#[test]
fn a_value_is_sealed_only_to_members_that_may_run_a_workload_which_names_it() {
    let mut bench = Bench::new();
    let good = bench.request(2, &bench.info(2, "cloud"));
    assert_eq!(bench.secrets().recipient(&good), Some(key(2).node_id()));
    for (request, why) in [
        (bench.request(2, &bench.info(2, "edge")), "other labels"),
        (bench.request(3, &bench.info(2, "cloud")), "another node's certificate"),
        (Request { hash: Hash([8; 32]), ..good.clone() }, "another value"),
        (Request { name: "other".into(), ..good.clone() }, "another secret"),
    ] {
        assert_eq!(bench.secrets().recipient(&request), None, "{why}");
    }
    bench.nodes.insert(key(2).node_id(), Arc::new(bench.info(2, "edge")));
    assert_eq!(bench.secrets().recipient(&good), None, "its labels changed since");
    bench.nodes.clear();
    bench.papers.revoke(key(2).public());
    assert_eq!(bench.secrets().recipient(&good), None, "revoked");
    let keeps = |bench: &Bench, origin_lives| bench.secrets().duties(|_| origin_lives).next().unwrap().3;
    assert_eq!((keeps(&bench, true), keeps(&bench, false)), (Keep::No, Keep::IfSaved));
    bench.own = bench.info(1, "cloud");
    assert_eq!(keeps(&bench, true), Keep::Yes);
}

#[test]
fn the_ticket_of_a_job_entitles_its_workers_until_its_deadline() {
    let bench = Bench::new();
    let entitles = |signer: &SecretKey, secret, requires: &str, deadline| {
        let spec = JobSpec {
            release: Vec::new().into(),
            args: Vec::new(),
            env: Vec::new(),
            tasks: 1,
            lot: 1,
            inputs: Vec::new(),
            requires: requires.parse().unwrap(),
            need: Resources::default(),
            task_ms: 1,
            deadline,
            retries: 0,
            stewards: Vec::new(),
            cancelled: false,
            source: None,
        };
        let body = spec.encode_with(&JobOptions { uses: uses(secret), ..JobOptions::default() });
        let ticket = Some(bench.papers.record(signer, RecordKind::JOB, "sums", body).into());
        bench.secrets().recipient(&Request { ticket, ..bench.request(2, &bench.info(2, "edge")) }).is_some()
    };
    let (operator, later) = (&bench.papers.operator, Wall(BEGIN.wall.0 + 1));
    assert!(entitles(operator, "token", "tier=edge", later));
    assert!(!entitles(&key(2), "token", "tier=edge", later));
    assert!(!entitles(operator, "other", "tier=edge", later));
    assert!(!entitles(operator, "token", "tier=orbit", later));
    assert!(!entitles(operator, "token", "tier=edge", BEGIN.wall));
}

#[test]
fn attempts_reach_every_likely_holder_and_other_zones_by_gateways() {
    let mut bench = Bench::new();
    for (number, tier) in [(2, "cloud"), (3, "cloud"), (4, "cloud"), (5, "edge")] {
        bench.nodes.insert(key(number).node_id(), Arc::new(bench.info(number, tier)));
    }
    let ids = |numbers: &[u8]| numbers.iter().map(|number| key(*number).node_id()).collect::<BTreeSet<_>>();
    let zones = [("north", 5), ("south", 6)].map(|(name, gateway)| ZoneReport {
        name: name.to_owned(),
        own: name == "north",
        state: ZoneState::Alive,
        leaders: Vec::new(),
        gateways: vec![key(gateway).node_id()],
        members: 1,
        replicas: 0,
        running: 0,
    });
    let hops = |request: &Request, peers: &[u8]| {
        let hop =
            |attempt| bench.secrets().next_hop(&Request { attempt, ..request.clone() }, &zones, &ids(peers));
        (0..40).filter(|attempt| attempt % 5 != 4).filter_map(hop).collect::<BTreeSet<_>>()
    };
    let north = bench.request(2, &bench.info(2, "cloud"));
    let south = Request { zone: "south".into(), ..north.clone() };
    assert_eq!(hops(&north, &[2, 3, 4, 5, 6, ORIGIN]), ids(&[3, 4, ORIGIN]));
    assert_eq!(hops(&south, &[3, 5, 6]), ids(&[6]));
    assert_eq!(hops(&south, &[3, 5]), ids(&[5]));
    assert_eq!(hops(&north, &[5]), ids(&[]));
    let fifth = Request { attempt: 4, ..north.clone() };
    assert_eq!(bench.secrets().next_hop(&fifth, &zones, &ids(&[5, 6])), Some(key(5).node_id()));
    assert_eq!(hops(&Request { path: Vec::new(), ..north.clone() }, &[5]), ids(&[5]), "a satellite's own");
    assert_eq!(hops(&Request { path: north.path.repeat(HOPS_MAX), ..north }, &[3]), ids(&[]));
}

#[test]
fn copies_and_withheld_values_keep_their_encoding() {
    use copies::{Control, Extent, Inventory, SealedCopy};
    use orbweave_golden::pinned;
    let (node, revoked) = (NodeId([4; 32]), PublicKey([5; 32]));
    let copy = Some(SealedCopy { to: node, name: "token".into(), sealed: vec![1].into() });
    let control = pinned!("secret-control", &wire::encode(&Control { census: Some(Extent::Zone), copy }));
    assert!(wire::decode_open::<Request>("it", &control, 1_000).is_err(), "released nodes refuse it");
    let (name, zone) = ("n1".to_owned(), "north".to_owned());
    let (saved, needed) = ([HASH].into(), BTreeSet::new());
    let inventory = Inventory { node, name, zone, saved, needed, accepts: true, is_assumed: false };
    pinned!("secret-inventory", &wire::encode(&inventory));

    let secret = Secret { version: 2, hash: Some(HASH), origin: node, zone: inventory.zone };
    let withheld = pinned!("secret-withheld", &secret.encode_withheld(revoked));
    assert_eq!(Secret::decode(&withheld).unwrap().hash, None);
    assert_eq!(Secret::decode_stored(&withheld), Ok((secret, Some(revoked))));
}

#[test]
fn no_copy_is_sealed_to_a_node_that_only_a_peer_reports() {
    let mut bench = Bench::new();
    bench.nodes.insert(key(2).node_id(), Arc::new(bench.info(2, "edge")));
    let inventory = |number| copies::Inventory {
        node: key(number).node_id(),
        ..bench.secrets().inventory(String::new(), BTreeSet::new())
    };
    let census = bench.secrets().census(vec![inventory(2), inventory(2), inventory(3)], &[]);
    assert_eq!(census.targets(HASH, "north"), [key(2).node_id()]);
    assert_eq!(census.wanted(HASH), 2, "it gets a copy from its own zone, or when it becomes a gateway");
}
