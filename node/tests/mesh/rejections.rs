//! Tests that invalid releases, records, components and tickets are rejected with an error that gives the
//! reason.

use crate::support::{Keys, Mesh, Node, acquire_permit, component_bytes, now_ms, secs, wait_for};
use orbweave_core::workload::WorkloadSpec;
use orbweave_model::{Hlc, MeshId, Wall};
use orbweave_node::api::event::NodeEventKind;
use orbweave_node::api::types::WorkloadView;
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::{ReleaseStatement, SecretKey, Ticket};
use std::time::Duration;

const HOUR: Duration = Duration::from_secs(3_600);

async fn assert_rejected(node: &Node, keys: &Keys, release: Vec<u8>, expected: &str) {
    let error = node.submit(keys.record("forged", &keys.spec(1, release))).await;
    let error = error.expect_err(expected);
    assert!(error.starts_with("422: ") && error.contains(expected), "{expected:?} is not in: {error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_or_modified_releases_are_rejected() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let node = &mesh.nodes[0];
    let keys = Keys::load(node).await;
    let component = component_bytes("hello-http");
    node.upload(&component).await.unwrap();
    let valid = keys.statement("forged", &component);
    let now = Wall(now_ms());
    let untrusted_key = SecretKey::from_bytes([7; 32]);

    assert_rejected(node, &keys, valid.unsigned(), "unsigned").await;
    assert_rejected(node, &keys, valid.sign(&untrusted_key), "wrongly signed").await;
    let untrusted = ReleaseStatement { publisher: untrusted_key.public(), ..valid.clone() };
    assert_rejected(node, &keys, untrusted.sign(&untrusted_key), "not trusted").await;
    let expired = ReleaseStatement { expires: now - Duration::from_secs(1), ..valid.clone() };
    assert_rejected(node, &keys, expired.sign(&keys.publisher), "has expired").await;
    let early = ReleaseStatement { not_before: now + HOUR, expires: now + 2 * HOUR, ..valid.clone() };
    assert_rejected(node, &keys, early.sign(&keys.publisher), "not yet valid").await;
    let other_mesh = ReleaseStatement { mesh: Some(MeshId([9; 32])), ..valid.clone() };
    assert_rejected(node, &keys, other_mesh.sign(&keys.publisher), "is for mesh").await;
    assert_rejected(node, &keys, b"nonsense".to_vec(), "malformed").await;
    assert_rejected(node, &keys, Vec::new(), "malformed").await;

    // The uploaded component differs from the one that was signed.
    let mut other = component.clone();
    other[5_000] ^= 1;
    node.upload(&other).await.unwrap();
    let signed = keys.statement("forged", b"what nobody handed in").sign(&keys.publisher);
    assert_rejected(node, &keys, signed, "is not on this node").await;
    let mismatched = ReleaseStatement { sha256: [0; 32], ..valid.clone() };
    assert_rejected(node, &keys, mismatched.sign(&keys.publisher), "SHA-256").await;
    let mismatched = ReleaseStatement { size: 17, ..valid.clone() };
    assert_rejected(node, &keys, mismatched.sign(&keys.publisher), "bytes").await;

    // The valid release is accepted. Older releases are then rejected, even after a restart.
    node.submit(keys.record("honest", &keys.spec(1, valid.sign(&keys.publisher)))).await.unwrap();
    let older = ReleaseStatement { sequence: valid.sequence - 1, ..valid };
    assert_rejected(node, &keys, older.sign(&keys.publisher), "rolled back").await;
    let mut mesh = mesh;
    let node = &mut mesh.nodes[0];
    node.kill();
    node.up().await;
    assert_rejected(node, &keys, older.sign(&keys.publisher), "rolled back").await;

    let views: Vec<WorkloadView> = node.get("/v1/workloads").await;
    assert!(views.iter().all(|w| w.name.as_str() != "forged"), "{views:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn modified_or_unauthorized_records_are_rejected() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let node = &mesh.nodes[0];
    let keys = Keys::load(node).await;
    node.upload(&component_bytes("hello-http")).await.unwrap();
    let valid = keys.record("forged", &keys.spec(1, keys.release("forged", "hello-http")));
    for position in 0..valid.len() {
        let mut forged = valid.clone();
        forged[position] ^= 1;
        let error = node.submit(forged).await.expect_err("a record with a byte changed");
        assert!(error.starts_with("422: ") && error.contains("record"), "byte {position}: {error}");
    }
    let error = node.submit(valid[..valid.len() - 1].to_vec()).await.unwrap_err();
    assert!(error.contains("malformed"), "{error}");
    let error = node.submit(vec![0; 70_000]).await.unwrap_err();
    assert!(error.starts_with("413"), "{error}");

    let untrusted_key = SecretKey::from_bytes([7; 32]);
    let deletion = WorkloadSpec::deletion(9).encode();
    let hlc = Hlc { wall: Wall(now_ms()), count: 0 };
    for author in [&untrusted_key, &keys.publisher] {
        let record = Record::sign(author, keys.mesh, RecordKind::WORKLOAD, "forged", hlc, deletion.clone());
        let error = node.submit(record).await.unwrap_err();
        assert!(error.contains("not authorised to deploy"), "{error}");
    }
    let other = Record::sign(&keys.operator, MeshId([9; 32]), RecordKind::WORKLOAD, "forged", hlc, deletion);
    assert!(node.submit(other).await.unwrap_err().contains("signature"));
    let ahead = Hlc { wall: Wall(now_ms() + 3_600_000), count: 0 };
    let error = node.submit(keys.record_at("forged", &WorkloadSpec::deletion(9), ahead)).await.unwrap_err();
    assert!(error.contains("ahead of this node's clock"), "{error}");

    node.submit(valid.clone()).await.unwrap();
    // Resubmitting succeeds, so a client that got no response can retry.
    node.submit(valid).await.unwrap();
    let before = Hlc { wall: Wall(now_ms() - 3_600_000), count: 0 };
    let error = node.submit(keys.record_at("forged", &WorkloadSpec::deletion(9), before)).await.unwrap_err();
    assert!(error.contains("newer specification"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn signed_invalid_component_does_not_run_and_the_error_is_reported() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let node = &mesh.nodes[0];
    let keys = Keys::load(node).await;
    let junk = b"this is no WebAssembly".to_vec();
    node.upload(&junk).await.unwrap();
    let release = keys.statement("junk", &junk).sign(&keys.publisher);
    node.submit(keys.record("junk", &keys.spec(1, release))).await.unwrap();
    let failed = wait_for("the refusal to compile", secs(20), async || {
        node.events().await.into_iter().find(|e| e.kind == NodeEventKind::Failed)
    })
    .await;
    let cause = failed.cause.unwrap_or_default();
    assert!(cause.contains("does not compile"), "{cause}");
    let described = node.run(&["describe", "junk"]).await.ok();
    assert!(described.contains("does not compile"), "{described}");
    assert!(node.holders("junk").await.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn used_expired_or_modified_tickets_are_rejected() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("n1", &[]), ("n2", &[]), ("n3", &[])]);
    mesh.init().await;
    let text = mesh.ticket(1, secs(600)).await;
    let chars: Vec<char> = text.chars().collect();
    for position in 0..chars.len() {
        let mut changed = chars.clone();
        changed[position] = if changed[position] == 'a' { 'b' } else { 'a' };
        let changed: String = changed.into_iter().collect();
        assert!(changed.parse::<Ticket>().is_err(), "character {position}");
    }
    let port = mesh.nodes[2].port.to_string();
    let changed = text.replacen(&text[40..41], if &text[40..41] == "a" { "b" } else { "a" }, 1);
    let error = mesh.nodes[2].run(&["join", &changed, "--port", &port]).await.failed();
    assert!(error.contains("ticket"), "{error}");

    // The ticket is valid for one node, so a second node is rejected.
    mesh.nodes[1].spawn(&["join", &text, "--name", "n2"]);
    mesh.nodes[1].wait_until_ready().await;
    let error = mesh.nodes[2].run(&["join", &text, "--name", "n3", "--port", &port]).await.failed();
    assert!(error.contains("has been used by all") && error.contains("fix:"), "{error}");
    assert!(!mesh.nodes[2].dir.is_member());

    // Expiry is checked by the joining node, and also by the issuer in case the joining node's clock is
    // wrong.
    let short_lived = mesh.ticket(1, Duration::from_millis(1)).await;
    let mut ticket: Ticket = short_lived.parse().unwrap();
    wait_for("its end", secs(5), async || (now_ms() > ticket.expires.0).then_some(())).await;
    let error = mesh.nodes[2].run(&["join", &short_lived, "--port", &port]).await.failed();
    assert!(error.contains("the ticket expired at") && error.contains("fix:"), "{error}");
    ticket.expires = Wall(now_ms() + 600_000);
    let error = mesh.nodes[2].run(&["join", &ticket.to_string(), "--port", &port]).await.failed();
    assert!(error.contains("the ticket has expired"), "{error}");

    // A token that was never issued.
    ticket.token = [1; 32];
    let error = mesh.nodes[2].run(&["join", &ticket.to_string(), "--port", &port]).await.failed();
    assert!(error.contains("the ticket is unknown"), "{error}");
    // Another mesh at the same address.
    let other_mesh = Ticket { mesh: MeshId([9; 32]), ..text.parse().unwrap() };
    let error = mesh.nodes[2].run(&["join", &other_mesh.to_string(), "--port", &port]).await.failed();
    assert!(error.contains("belongs to the mesh"), "{error}");
    // Another node at the same address.
    let impostor = Ticket { issuer: SecretKey::from_bytes([7; 32]).node_id(), ..text.parse().unwrap() };
    let error = mesh.nodes[2].run(&["join", &impostor.to_string(), "--port", &port]).await.failed();
    assert!(error.contains("cannot join"), "{error}");
    assert!(!mesh.nodes[2].dir.is_member());
}
