//! Deterministic keys and signed documents for a simulated mesh: genesis, certificates, releases and records.

use orbweave_core::WorkloadSpec;
use orbweave_core::cordon::Cordon;
use orbweave_core::durability::VoterChangeRequest;
use orbweave_core::job::source::Source;
use orbweave_core::job::ticket::JobSpec;
use orbweave_core::quota::Quota;
use orbweave_core::workload::WorkloadOptions;
pub use orbweave_links::BEGIN;
use orbweave_model::{
    Hash, Hlc, MeshId, Namespace, NodeId, PublicKey, Resources, Selector, Wall, WorkloadName,
};
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::{
    Authority, Certificate, Genesis, Grant, ReleaseStatement, Roles, SecretKey, Strict, TrustStatement,
};
use std::time::Duration;

const DAY: Duration = Duration::from_secs(24 * 3_600);

/// The keys and signed documents of one simulated mesh.
#[derive(Debug)]
pub struct World {
    /// The genesis document.
    pub genesis: Vec<u8>,
    /// The mesh's ID.
    pub mesh: MeshId,
    /// The operator key, which may deploy workloads.
    pub operator: SecretKey,
    root_key: SecretKey,
    admission_key: SecretKey,
    publisher_key: SecretKey,
    second_publisher_key: SecretKey,
}

impl World {
    /// Derives a mesh's keys and genesis document from a seed.
    pub fn new(seed: u64) -> Self {
        let key = |role: &str| {
            SecretKey::from_bytes(Hash::of(format!("{role} of simulated mesh {seed}").as_bytes()).0)
        };
        let (root, admission, publisher, operator) =
            (key("root"), key("admission"), key("publisher"), key("operator"));
        let second_publisher = key("second publisher");
        let genesis = Genesis {
            name: "simulated".into(),
            roots: vec![root.public()],
            threshold: 1,
            grants: vec![
                Grant { key: admission.public(), roles: Roles::ADMIT },
                Grant { key: publisher.public(), roles: Roles::PUBLISH },
                Grant { key: second_publisher.public(), roles: Roles::PUBLISH },
                Grant { key: operator.public(), roles: Roles::OPERATE },
            ],
            partition_max_ms: 7 * 24 * 3_600 * 1_000,
            created: BEGIN - DAY,
            salt: [1; 16],
        };
        let genesis = genesis.sign(&[&root]);
        let mesh =
            Genesis::verify(&genesis, None, &Strict).expect("a freshly signed genesis document is valid").0;
        Self {
            genesis,
            mesh,
            operator,
            root_key: root,
            admission_key: admission,
            publisher_key: publisher,
            second_publisher_key: second_publisher,
        }
    }

    /// Returns the key of the node with this name.
    pub fn node_key(&self, name: &str) -> SecretKey {
        SecretKey::from_bytes(Hash::of(&[self.mesh.as_bytes(), name.as_bytes()].concat()).0)
    }

    /// Returns a 90-day node certificate, issued `ago` before the start of the run.
    pub fn certificate(&self, name: &str, ago: Duration) -> Vec<u8> {
        let (mesh, genesis) = Genesis::verify(&self.genesis, None, &Strict)
            .expect("a freshly signed genesis document is valid");
        let authority = Authority::new(mesh, genesis);
        let node = self.node_key(name).node_id();
        Certificate::draft(
            &authority,
            node,
            name,
            self.admission_key.public(),
            BEGIN - ago,
            Some(DAY * 90),
            1,
        )
        .expect("the certificate is within the limits")
        .issue(&self.admission_key)
    }

    /// Returns the admission key, which signs certificates.
    pub fn admission_key(&self) -> SecretKey {
        self.admission_key.clone()
    }

    /// Returns the public key of the publisher that signs releases.
    pub fn publisher_key(&self) -> PublicKey {
        self.publisher_key.public()
    }

    /// Returns the public key of a second publisher, which can be revoked without affecting other releases.
    pub fn second_publisher_key(&self) -> PublicKey {
        self.second_publisher_key.public()
    }

    /// Returns a release signed by the first publisher.
    pub fn release(&self, name: &str, sequence: u64, not_before: Wall, expires: Wall) -> Vec<u8> {
        self.release_statement(name, sequence, not_before, expires).sign(&self.publisher_key)
    }

    /// Returns a release of a component of `size` bytes that is valid for the whole run. It is signed by the
    /// second publisher if `second` is set, and otherwise by the first.
    pub fn release_of(&self, name: &str, sequence: u64, size: u64, second: bool) -> Vec<u8> {
        let signer = if second { &self.second_publisher_key } else { &self.publisher_key };
        let statement = self.release_statement(name, sequence, BEGIN - DAY, BEGIN + DAY * 30);
        ReleaseStatement { size, publisher: signer.public(), ..statement }.sign(signer)
    }

    fn release_statement(
        &self,
        name: &str,
        sequence: u64,
        not_before: Wall,
        expires: Wall,
    ) -> ReleaseStatement {
        ReleaseStatement {
            name: name.into(),
            version: format!("1.0.{sequence}"),
            blake3: Hash::of(format!("{name} {sequence}").as_bytes()),
            sha256: [0; 32],
            size: 1_000,
            imports: Vec::new(),
            exports: vec!["wasi:http/incoming-handler@0.2.3".into()],
            publisher: self.publisher_key.public(),
            not_before,
            expires,
            sequence,
            mesh: Some(self.mesh),
        }
    }

    /// Returns the specification of a workload that can run on any node.
    pub fn spec(&self, name: &str, replicas: u32) -> WorkloadSpec {
        WorkloadSpec {
            deleted: false,
            release: self.release(name, 1, BEGIN - DAY, BEGIN + DAY * 30),
            replicas,
            need: Resources {
                cpu_milli: 100,
                memory_bytes: 16 << 20,
                instances: 1,
                accelerator_milli: 0,
                power_milliwatt: None,
            },
            call_time_ms: 10_000,
            concurrency: 8,
            ..WorkloadSpec::deletion(1)
        }
    }

    /// Returns a workload record signed by the operator.
    pub fn record(&self, name: &str, spec: &WorkloadSpec, at: Wall) -> Vec<u8> {
        self.record_with(name, spec, &WorkloadOptions::default(), at)
    }

    /// Like [`record`](Self::record), but with additional workload options.
    pub fn record_with(
        &self,
        name: &str,
        spec: &WorkloadSpec,
        options: &WorkloadOptions,
        at: Wall,
    ) -> Vec<u8> {
        self.sign_workload(name, spec.encode_with(options), at)
    }

    pub(crate) fn sign_workload(&self, name: &str, body: Vec<u8>, at: Wall) -> Vec<u8> {
        Record::sign(&self.operator, self.mesh, RecordKind::WORKLOAD, name, Hlc { wall: at, count: 0 }, body)
    }

    /// Returns the specification of a job that can run on any node, with the given batch size and
    /// coordinators.
    pub fn job(&self, tasks: u32, batch_size: u32, coordinators: Vec<NodeId>) -> JobSpec {
        JobSpec {
            release: self.release("program", 1, BEGIN - DAY, BEGIN + DAY * 30).into(),
            args: Vec::new(),
            env: Vec::new(),
            tasks,
            lot: batch_size,
            inputs: Vec::new(),
            requires: Selector::default(),
            need: Resources { cpu_milli: 1_000, ..self.spec("program", 1).need },
            task_ms: 10_000,
            deadline: BEGIN + DAY,
            retries: 0,
            stewards: coordinators,
            cancelled: false,
            source: None,
        }
    }

    /// Returns a reference to the output of the job `name`, for use as the input of another job.
    pub fn source(&self, name: &str, spec: &JobSpec) -> Option<Source> {
        let identity = spec.identity(&self.operator.public());
        Some(Source { job: name.parse().ok()?, identity, stewards: spec.stewards.clone() })
    }

    /// Returns a job ticket (the job's specification as a record), signed by the operator.
    pub fn job_ticket(&self, name: &str, spec: &JobSpec, at: Wall) -> Vec<u8> {
        let hlc = Hlc { wall: at, count: 0 };
        Record::sign(&self.operator, self.mesh, RecordKind::JOB, name, hlc, spec.encode())
    }

    /// Returns a namespace's quota record, signed by the admission key.
    pub fn quota(&self, namespace: &Namespace, quota: &Quota, at: Wall) -> Vec<u8> {
        let hlc = Hlc { wall: at, count: 0 };
        let body = quota.encode();
        Record::sign(&self.admission_key, self.mesh, RecordKind::QUOTA, namespace.as_str(), hlc, body)
    }

    /// Returns a node's cordon record, signed by the operator.
    pub fn cordon(&self, node: NodeId, cordon: &Cordon, at: Wall) -> Vec<u8> {
        let (hlc, key) = (Hlc { wall: at, count: 0 }, node.to_string());
        Record::sign(&self.operator, self.mesh, RecordKind::CORDON, &key, hlc, cordon.encode())
    }

    pub(crate) fn sign_as_operator(&self, kind: RecordKind, key: &str, body: Vec<u8>, at: Wall) -> Vec<u8> {
        Record::sign(&self.operator, self.mesh, kind, key, Hlc { wall: at, count: 0 }, body)
    }

    /// Returns a record, signed by the operator, that requests specific voters for a workload.
    #[doc(hidden)]
    pub fn sign_voter_change_request(
        &self,
        workload: &WorkloadName,
        order: &VoterChangeRequest,
        at: Wall,
    ) -> Vec<u8> {
        let hlc = Hlc { wall: at, count: 0 };
        Record::sign(
            &self.operator,
            self.mesh,
            RecordKind::VOTER_CHANGE_REQUEST,
            workload.as_str(),
            hlc,
            order.encode(),
        )
    }

    /// Returns a trust record that revokes `key`, signed by the root key.
    pub fn revocation(&self, key: PublicKey, at: Wall) -> Vec<u8> {
        let document = TrustStatement::Revoke { key }.sign(self.mesh, &[&self.root_key]);
        let hlc = Hlc { wall: at, count: 0 };
        let name = Hash::of(&document).to_string();
        Record::sign(&self.root_key, self.mesh, RecordKind::TRUST, &name, hlc, document)
    }
}
