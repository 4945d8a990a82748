//! Fixtures for unit tests: the keys and trust documents of a mesh, and node contexts.

use crate::catalogue::{self, Catalogue};
use crate::context::Context;
use crate::context::clock::Clock;
use crate::node_info::NodeInfo;
use crate::workload::WorkloadSpec;
use orbweave_model::{
    Hash, Hlc, HlcClock, Labels, MeshId, Mono, NodeId, Now, PublicKey, Resources, Signature, Wall,
    WorkloadName,
};
use orbweave_state::record::{Opener, Record, RecordKind};
use orbweave_state::store::Store;
use orbweave_trust::{
    Authority, Domain, Genesis, Grant, ReleaseStatement, Roles, SecretKey, SignatureCheck, TrustStatement,
};
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use std::sync::Arc;
use std::time::Duration;

/// The time at which every test starts.
pub const START_TIME: Now = Now { mono: Mono(7_200_000_000_000), wall: Wall(1_800_000_000_000) };
const DAY: Duration = Duration::from_secs(24 * 3_600);

/// A signature check that accepts everything, because real verification would dominate the test time.
pub struct AcceptAllSignatures;

impl SignatureCheck for AcceptAllSignatures {
    fn check(&self, _: &PublicKey, _: Domain, _: &[u8], _: &Signature) -> bool {
        true
    }
}

impl Opener for AcceptAllSignatures {}

/// Uses each node's short id as its name.
pub struct ShortIdNames;

impl catalogue::view::NodeNames for ShortIdNames {
    fn name(&self, node: NodeId) -> String {
        node.short()
    }
}

/// Returns a default `NodeInfo` for a node in `zone`.
pub fn node_info(zone: &str) -> NodeInfo {
    let capacity = Resources { cpu_milli: 100, memory_bytes: 100, instances: 100, ..Resources::default() };
    NodeInfo {
        generation: 1,
        addresses: Vec::new(),
        zone: zone.to_owned(),
        labels: Labels::default(),
        capacity,
        certificate: Vec::new().into(),
        version: String::new(),
        plan: None,
        lives_ms: Some(1),
        denies: None,
        coordinate: None,
        left: None,
    }
}

pub struct TestMesh {
    pub mesh: MeshId,
    pub authority: Authority,
    /// Key that may submit workloads.
    pub operator: SecretKey,
    pub second_operator: SecretKey,
    /// Key that may admit nodes and set namespace quotas.
    pub admission: SecretKey,
    publisher: SecretKey,
    root: SecretKey,
}

impl TestMesh {
    pub fn new() -> Self {
        let [root, operator, second_operator, admission, publisher] =
            [201, 202, 203, 204, 205].map(|n| SecretKey::from_bytes([n; 32]));
        let genesis = Genesis {
            name: "test".into(),
            roots: vec![root.public()],
            threshold: 1,
            grants: vec![
                Grant { key: publisher.public(), roles: Roles::PUBLISH },
                Grant { key: operator.public(), roles: Roles::OPERATE },
                Grant { key: second_operator.public(), roles: Roles::OPERATE },
                Grant { key: admission.public(), roles: Roles::ADMIT },
            ],
            partition_max_ms: 7 * DAY.as_millis() as u64,
            created: Wall(START_TIME.wall.0 - DAY.as_millis() as u64),
            salt: [1; 16],
        };
        let (mesh, genesis) = Genesis::verify(&genesis.sign(&[&root]), None, &AcceptAllSignatures).unwrap();
        Self {
            mesh,
            authority: Authority::new(mesh, genesis),
            operator,
            second_operator,
            admission,
            publisher,
            root,
        }
    }

    /// Revokes `key` in the shared authority.
    pub fn revoke(&mut self, key: PublicKey) {
        let statement = TrustStatement::Revoke { key }.sign(self.mesh, &[&self.root]);
        self.authority.apply(&statement, &AcceptAllSignatures).unwrap();
    }

    /// Returns a node context whose key and random seed are derived from `number`.
    pub fn context(&self, number: u8) -> Context {
        let key = SecretKey::from_bytes([number; 32]);
        let rng = ChaCha8Rng::from_seed([number; 32]);
        let clocks = (START_TIME, Clock::new(Wall(0)), HlcClock::after(Hlc::default()));
        Context::new((key, self.mesh), Arc::new(AcceptAllSignatures), rng, clocks)
    }

    /// Returns a signed release that is valid from `not_before`.
    pub fn release(&self, name: &str, not_before: Wall) -> Vec<u8> {
        let statement = ReleaseStatement {
            name: name.into(),
            version: "1.0.0".into(),
            blake3: Hash::of(name.as_bytes()),
            sha256: [0; 32],
            size: 1_000,
            imports: Vec::new(),
            exports: Vec::new(),
            publisher: self.publisher.public(),
            not_before,
            expires: START_TIME.wall + DAY * 30,
            sequence: 1,
            mesh: Some(self.mesh),
        };
        statement.sign(&self.publisher)
    }

    /// Returns a specification with `replicas` replicas that need one instance each.
    pub fn spec(&self, replicas: u32) -> WorkloadSpec {
        let release = self.release("program", START_TIME.wall);
        let need = Resources { instances: 1, ..Resources::default() };
        WorkloadSpec { deleted: false, replicas, release, need, ..WorkloadSpec::deletion(1) }
    }

    /// Submits an operator-signed specification to the catalogue. `is_many_zones` selects a multi-zone mesh.
    pub fn submit_spec(
        &self,
        (ctx, catalogue): (&mut Context, &mut Catalogue),
        name: &WorkloadName,
        spec: &WorkloadSpec,
        is_many_zones: bool,
    ) {
        let bytes = self.sign_record(&self.operator, RecordKind::WORKLOAD, name.as_str(), spec.encode());
        let mut store = Store::new(1);
        store.merge(Record::open(&bytes, self.mesh, &*ctx.signature_verifier).unwrap());
        let view = catalogue::view::CatalogueView {
            record_store: &store,
            authority: &self.authority,
            is_multi_zone: is_many_zones,
            node_names: &ShortIdNames,
        };
        catalogue.resolve_effective_spec(ctx, &view, name);
    }

    /// Returns a record signed by `signer` and timestamped at the start of the test.
    pub fn sign_record(&self, signer: &SecretKey, kind: RecordKind, key: &str, body: Vec<u8>) -> Vec<u8> {
        Record::sign(signer, self.mesh, kind, key, Hlc { wall: START_TIME.wall, count: 0 }, body)
    }
}

/// A mesh without isolated namespaces.
pub static NO_ISOLATION: std::sync::LazyLock<orbweave_model::isolation::Isolation> =
    std::sync::LazyLock::new(Default::default);
