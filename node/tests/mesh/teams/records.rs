//! Every role signs every kind of record by hand, for its own namespace and for others.

use super::member::Member;
use super::{assert_has, two_namespaces, user};
use crate::support::{Keys, User, acquire_permit, component_bytes, now_ms, secs};
use orbweave_core::WorkloadSpec;
use orbweave_core::cordon::{Cordon, Service};
use orbweave_core::job::ticket::JobSpec;
use orbweave_core::schedules::{Schedule, Term};
use orbweave_core::secrets::Secret;
use orbweave_core::workload::PartOf;
use orbweave_model::isolation::{ISOLATION_LABEL, full_name};
use orbweave_model::{Hash, Hlc, MeshId, NodeId, Wall};
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::access::{Policy, Role, Scope, Statement, Terms};
use orbweave_trust::{Roles, TrustStatement};

pub fn keys_of(user: &User, mesh: MeshId) -> Keys {
    Keys { mesh, publisher: user.key(), operator: user.key() }
}

/// Returns a specification that is valid in the namespace.
pub fn service(keys: &Keys, namespace: &str, name: &str, guest: &str) -> WorkloadSpec {
    let spec = keys.spec(now_ms() % 1_000_000_000, keys.release(name, guest));
    WorkloadSpec { namespace: namespace.parse().ok(), requires: ISOLATION_LABEL.parse().unwrap(), ..spec }
}

pub fn sign(keys: &Keys, kind: RecordKind, name: &str, body: Vec<u8>) -> Vec<u8> {
    Record::sign(&keys.operator, keys.mesh, kind, name, Hlc { wall: Wall(now_ms()), count: 0 }, body)
}

pub fn sign_statement(keys: &Keys, statement: Statement) -> Vec<u8> {
    let wall = Wall(now_ms());
    let body = statement.sign(keys.mesh, wall, &[&keys.operator]);
    Record::sign(
        &keys.operator,
        keys.mesh,
        RecordKind::TRUST,
        &Hash::of(&body).to_string(),
        Hlc { wall, count: 0 },
        body,
    )
}

/// Returns each record with its name and the role that it needs. No role suffices for those with `None`.
fn records(
    keys: &Keys,
    namespace: &str,
    node: NodeId,
    viewers_grant: Hash,
) -> Vec<(&'static str, Option<Role>, Vec<u8>)> {
    let name = &full_name(namespace, &format!("x{}", keys.operator.public().short())).into_owned();
    let (now, zone, scope) =
        (Wall(now_ms()), "default".to_owned(), Scope(Some([namespace.parse().unwrap()].into())));
    let spec = service(keys, namespace, name, "hello-http");
    let workload = |spec: WorkloadSpec| keys.record(name, &spec);
    let job = JobSpec {
        release: keys.release(&format!("job/{name}"), "hash-input").into(),
        args: Vec::new(),
        env: Vec::new(),
        tasks: 1,
        lot: 1,
        inputs: Vec::new(),
        requires: spec.requires.clone(),
        need: Default::default(),
        task_ms: 1_000,
        deadline: now + secs(600),
        retries: 0,
        stewards: vec![node],
        cancelled: false,
        source: None,
    };
    let secret = Secret { version: 1, hash: None, origin: node, zone: zone.clone() };
    let term = Term {
        generation: now.0,
        starts_after: now,
        zone,
        origin: node,
        coordinators: vec![node],
        predecessors: Vec::new(),
        is_per_site: None,
    };
    let schedule = Schedule { name: name.parse().unwrap(), term, plan: None };
    let (key, not_after) = (orbweave_model::PublicKey([9; 32]), now + secs(600));
    let grant = |role, scope| {
        Statement::Grant(Terms {
            name: "x".parse().unwrap(),
            key,
            role,
            scope,
            not_after,
            accept_by: Some(not_after),
        })
    };
    let policy = |scope| {
        Statement::Policy(Policy {
            name: "x".parse().unwrap(),
            scope,
            source: String::new(),
            warn_only: false,
        })
    };
    let trust = |statement: TrustStatement| {
        let body = statement.sign(keys.mesh, &[&keys.operator]);
        sign(keys, RecordKind::TRUST, &Hash::of(&body).to_string(), body)
    };
    let mut apart = spec.policy().clone();
    apart.apart_from.push("blue--api".parse().unwrap());
    let application = PartOf { application: "blue--shop".parse().unwrap(), generation: 1 };
    let (deployer, admin, id) = (Some(Role::Deployer), Some(Role::Admin), &node.to_string());
    let mut all = vec![
        (
            "another namespace's quota",
            None,
            workload(WorkloadSpec { namespace: "blue".parse().ok(), ..spec.clone() }),
        ),
        ("older nodes", None, workload(WorkloadSpec { requires: Default::default(), ..spec.clone() })),
        ("apart from another's", None, workload(WorkloadSpec { policy: Some(apart), ..spec.clone() })),
        (
            "another's application",
            None,
            workload(WorkloadSpec { part_of: Some(application), ..spec.clone() }),
        ),
        ("deploy", deployer, workload(spec)),
        ("delete", deployer, keys.record(&format!("{name}-2"), &WorkloadSpec::deletion(1))),
        (
            "shared store",
            deployer,
            keys.record(&format!("shared--{namespace}--s{}", now.0), &WorkloadSpec::deletion(1)),
        ),
        ("job", deployer, sign(keys, RecordKind::JOB, name, job.encode())),
        ("secret", deployer, sign(keys, RecordKind::SECRET, name, secret.encode())),
        ("schedule", deployer, schedule.sign(&keys.operator, keys.mesh)),
        ("invite", admin, sign_statement(keys, grant(Role::Deployer, scope.clone()))),
        ("withdraw", admin, sign_statement(keys, Statement::Withdrawal(viewers_grant))),
        ("policy", admin, sign_statement(keys, policy(scope.clone()))),
        ("appoint an admin", None, sign_statement(keys, grant(Role::Admin, scope))),
        ("invite to all", None, sign_statement(keys, grant(Role::Viewer, Scope::ALL))),
        ("policy for all", None, sign_statement(keys, policy(Scope::ALL))),
        (
            "namespace",
            None,
            sign_statement(keys, Statement::Namespace("red".parse().unwrap(), Default::default())),
        ),
        ("grant", None, trust(TrustStatement::Delegate { key, roles: Roles::ALL, not_after })),
        ("revoke", None, trust(TrustStatement::Revoke { key })),
        (
            "drain",
            None,
            sign(keys, RecordKind::CORDON, id, Cordon { generation: 1, service: Service::Drained }.encode()),
        ),
        ("quota", None, sign(keys, RecordKind::QUOTA, namespace, Vec::new())),
        ("contact plan", None, sign(keys, RecordKind::CONTACT_PLAN, id, Vec::new())),
    ];
    all.extend(
        (namespace != "red")
            .then(|| ("voters", deployer, sign(keys, RecordKind::VOTER_CHANGE_REQUEST, name, Vec::new()))),
    );
    all
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_beyond_its_authors_grant_is_refused_from_the_admin_socket_and_from_a_peer() {
    let _permit = acquire_permit().await;
    let mesh = two_namespaces().await;
    let (node, id, member) = (&mesh.nodes[0], mesh.ids().await[0], Member::start(&mesh).await);
    for guest in ["hello-http", "hash-input"] {
        node.upload(&component_bytes(guest)).await.unwrap();
    }
    let mut grants = Vec::new();
    for namespace in ["red", "blue", "default"] {
        node.run_line(&format!("invite guest --role viewer -n {namespace}")).await.ok();
        let listed: serde_json::Value =
            node.run_line(&format!("access ls -o json -n {namespace}")).await.json();
        grants.push((namespace, listed[0]["id"].as_str().unwrap().parse().unwrap()));
    }
    let mut refused = 0;
    for role in [Role::Viewer, Role::Deployer, Role::Admin] {
        let keys = keys_of(&user(&mesh, "red", &role.to_string()).await, member.mesh);
        for &(namespace, grant) in &grants {
            for (name, needed, record) in records(&keys, namespace, id, grant) {
                let (case, result) =
                    (format!("{name} by {role} in {namespace}"), node.submit(record.clone()).await);
                println!("{case}: {result:?}");
                assert_eq!(
                    result.is_ok(),
                    namespace == "red" && needed.is_some_and(|needed| role >= needed),
                    "{case}"
                );
                let Err(reason) = result else { continue };
                assert!(
                    ["may not", "not authorised", "not signed by a root"]
                        .iter()
                        .any(|part| reason.contains(part)),
                    "{case}"
                );
                // A job's ticket is not replicated as a record.
                if name != "job" {
                    assert_has(&reason, &member.refusal(node, &record).await);
                }
                refused += 1;
            }
        }
    }
    let greedy = User::new("greedy").invited(node, "-n red --role deployer").await;
    super::expect_output(node, "access ls", &greedy.key().public().short()).await;
    let last = keys_of(&greedy, member.mesh).record("red--last", &WorkloadSpec::deletion(u64::MAX));
    assert_has(&node.submit(last).await.unwrap_err(), "successor");
    println!("{refused} records were refused");
}
