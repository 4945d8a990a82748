mod certificates;
mod changes;

use super::*;
use crate::catalogue::{Catalogue, view::CatalogueView};
use crate::context::Context;
use crate::job::ticket::{JobOptions, JobSpec};
use crate::node_info::NodeInfo;
use crate::testing::{AcceptAllSignatures, START_TIME, ShortIdNames, TestMesh, node_info};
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

/// Node 1 in zone `north`, where the secret `token` was set. A workload that requires `tier=cloud` uses the
/// secret.
struct Fixture {
    credentials: TestMesh,
    ctx: Context,
    store: Store,
    catalogue: Catalogue,
    own_info: NodeInfo,
    nodes: BTreeMap<NodeId, Arc<NodeInfo>>,
}

impl Fixture {
    fn new() -> Self {
        let papers = TestMesh::new();
        let (mut ctx, mut store, mut catalogue) =
            (papers.context(1), Store::new(1), Catalogue::new(orbweave_trust::RollbackGuard::new()));
        let secret =
            Secret { version: 1, hash: Some(HASH), origin: key(ORIGIN).node_id(), zone: "north".into() };
        let spec = WorkloadSpec { requires: "tier=cloud".parse().unwrap(), ..papers.spec(1) };
        let spec = spec.encode_with(&WorkloadOptions { uses: uses("token"), ..WorkloadOptions::default() });
        for (kind, key, body) in
            [(RecordKind::SECRET, "token", secret.encode()), (RecordKind::WORKLOAD, "shop", spec)]
        {
            let record = papers.sign_record(&papers.operator, kind, key, body);
            store.merge(Record::open(&record, papers.mesh, &AcceptAllSignatures).unwrap());
        }
        let view = CatalogueView {
            record_store: &store,
            authority: &papers.authority,
            is_multi_zone: false,
            node_names: &ShortIdNames,
        };
        catalogue.resolve_effective_spec(&mut ctx, &view, &"shop".parse().unwrap());
        Self {
            credentials: papers,
            ctx,
            store,
            catalogue,
            own_info: node_info("north"),
            nodes: BTreeMap::new(),
        }
    }

    fn secrets(&self) -> Secrets<'_> {
        let Self { credentials: papers, ctx, store, catalogue, own_info: own, nodes } = self;
        Secrets {
            ctx,
            store,
            authority: &papers.authority,
            catalogue,
            own_info: own,
            nodes,
            is_in_leaf: false,
        }
    }

    fn info(&self, number: u8, tier: &str) -> NodeInfo {
        let TestMesh { authority, admission, .. } = &self.credentials;
        let draft = Certificate::draft(
            authority,
            key(number).node_id(),
            "n",
            admission.public(),
            START_TIME.wall,
            None,
            1,
        );
        let labels = [Label { key: "tier".into(), value: tier.into() }].into_iter().collect();
        NodeInfo { labels, certificate: draft.unwrap().issue(admission).into(), ..node_info("north") }
    }

    fn request(&self, number: u8, info: &NodeInfo) -> Request {
        let id = key(number).node_id();
        let node = self
            .credentials
            .sign_record(&key(number), RecordKind::NODE, &id.to_string(), info.encode())
            .into();
        let (name, zone) = ("token".to_owned(), "north".to_owned());
        Request { name, hash: HASH, node, ticket: None, zone, attempt: 0, path: vec![id] }
    }
}

#[test]
fn a_value_is_sent_only_to_members_that_may_run_a_workload_that_uses_it() {
    let mut fixture = Fixture::new();
    let good = fixture.request(2, &fixture.info(2, "cloud"));
    assert_eq!(fixture.secrets().recipient(&good), Some(key(2).node_id()));
    for (request, why) in [
        (fixture.request(2, &fixture.info(2, "edge")), "other labels"),
        (fixture.request(3, &fixture.info(2, "cloud")), "another node's certificate"),
        (Request { hash: Hash([8; 32]), ..good.clone() }, "another value"),
        (Request { name: "other".into(), ..good.clone() }, "another secret"),
    ] {
        assert_eq!(fixture.secrets().recipient(&request), None, "{why}");
    }
    fixture.nodes.insert(key(2).node_id(), Arc::new(fixture.info(2, "edge")));
    assert_eq!(fixture.secrets().recipient(&good), None, "the node's labels have changed");
    fixture.nodes.clear();
    fixture.credentials.revoke(key(2).public());
    assert_eq!(fixture.secrets().recipient(&good), None, "revoked");
    let keeps =
        |fixture: &Fixture, origin_lives| fixture.secrets().duties(|_| origin_lives).next().unwrap().3;
    assert_eq!((keeps(&fixture, true), keeps(&fixture, false)), (Keep::No, Keep::IfSaved));
    fixture.own_info = fixture.info(1, "cloud");
    assert_eq!(keeps(&fixture, true), Keep::Yes);
}

#[test]
fn a_job_ticket_authorises_workers_until_the_deadline() {
    let fixture = Fixture::new();
    let is_authorised = |signer: &SecretKey, secret, requires: &str, deadline| {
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
        let ticket = Some(fixture.credentials.sign_record(signer, RecordKind::JOB, "sums", body).into());
        fixture
            .secrets()
            .recipient(&Request { ticket, ..fixture.request(2, &fixture.info(2, "edge")) })
            .is_some()
    };
    let (operator, later) = (&fixture.credentials.operator, Wall(START_TIME.wall.0 + 1));
    assert!(is_authorised(operator, "token", "tier=edge", later));
    assert!(!is_authorised(&key(2), "token", "tier=edge", later));
    assert!(!is_authorised(operator, "other", "tier=edge", later));
    assert!(!is_authorised(operator, "token", "tier=orbit", later));
    assert!(!is_authorised(operator, "token", "tier=edge", START_TIME.wall));
}

#[test]
fn attempts_reach_every_likely_holder_and_other_zones_by_gateways() {
    let mut fixture = Fixture::new();
    for (number, tier) in [(2, "cloud"), (3, "cloud"), (4, "cloud"), (5, "edge")] {
        fixture.nodes.insert(key(number).node_id(), Arc::new(fixture.info(number, tier)));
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
        let hop = |attempt| {
            fixture.secrets().next_hop(&Request { attempt, ..request.clone() }, &zones, &ids(peers))
        };
        (0..40).filter(|attempt| attempt % 5 != 4).filter_map(hop).collect::<BTreeSet<_>>()
    };
    let north = fixture.request(2, &fixture.info(2, "cloud"));
    let south = Request { zone: "south".into(), ..north.clone() };
    assert_eq!(hops(&north, &[2, 3, 4, 5, 6, ORIGIN]), ids(&[3, 4, ORIGIN]));
    assert_eq!(hops(&south, &[3, 5, 6]), ids(&[6]));
    assert_eq!(hops(&south, &[3, 5]), ids(&[5]));
    assert_eq!(hops(&north, &[5]), ids(&[]));
    let fifth = Request { attempt: 4, ..north.clone() };
    assert_eq!(fixture.secrets().next_hop(&fifth, &zones, &ids(&[5, 6])), Some(key(5).node_id()));
    assert_eq!(
        hops(&Request { path: Vec::new(), ..north.clone() }, &[5]),
        ids(&[5]),
        "a satellite's own request"
    );
    assert_eq!(hops(&Request { path: north.path.repeat(HOPS_MAX), ..north }, &[3]), ids(&[]));
}

#[test]
fn copies_and_withheld_values_keep_their_encoding() {
    use copies::{CensusScope, EncryptedSecretCopy, SecretControlMessage, SecretInventory};
    use orbweave_golden::pinned;
    let (node, revoked) = (NodeId([4; 32]), PublicKey([5; 32]));
    let copy = Some(EncryptedSecretCopy {
        recipient: node,
        secret_name: "token".into(),
        encrypted_value: vec![1].into(),
    });
    let control = pinned!(
        "secret-control",
        &wire::encode(&SecretControlMessage {
            census_scope: Some(CensusScope::Zone),
            copy_to_store: copy,
            export_permission: None
        })
    );
    assert!(wire::decode_open::<Request>("it", &control, 1_000).is_err(), "older nodes reject it");
    let (name, zone) = ("n1".to_owned(), "north".to_owned());
    let (saved, needed) = ([HASH].into(), BTreeSet::new());
    let inventory = SecretInventory {
        node,
        node_name: name,
        zone,
        value_hashes_on_disk: saved,
        required_value_hashes: needed,
        accepts_secret_copies: true,
        is_assumed_for_legacy_node: false,
        exported_value: None,
    };
    pinned!("secret-inventory", &wire::encode(&inventory));

    let secret = Secret { version: 2, hash: Some(HASH), origin: node, zone: inventory.zone };
    let withheld = pinned!("secret-withheld", &secret.encode_withheld(revoked));
    assert_eq!(Secret::decode(&withheld).unwrap().hash, None);
    assert_eq!(Secret::decode_including_withheld(&withheld), Ok((secret, Some(revoked))));
}

#[test]
fn no_copy_is_sealed_to_a_node_that_only_a_peer_reports() {
    let mut fixture = Fixture::new();
    fixture.nodes.insert(key(2).node_id(), Arc::new(fixture.info(2, "edge")));
    let inventory = |number| copies::SecretInventory {
        node: key(number).node_id(),
        ..fixture.secrets().own_inventory(String::new(), BTreeSet::new())
    };
    let census = fixture.secrets().build_census(vec![inventory(2), inventory(2), inventory(3)], &[]);
    assert_eq!(census.copy_recipients(HASH, "north"), [key(2).node_id()]);
    assert_eq!(
        census.target_copy_count(HASH),
        2,
        "the node gets a copy from its own zone, or when it becomes a gateway"
    );
}
