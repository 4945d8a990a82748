//! Only a ticket gives a node a trusted label, and a secret stays on the nodes that have it.

use super::member::Member;
use super::{assert_has, expect_output, expect_response};
use crate::support::{Mesh, User, acquire_permit, manifest, now_ms, secs};
use orbweave_model::{Hlc, Labels, Wall};
use orbweave_state::record::{Record, RecordKind};

const LABEL: &str = "trusted.orbweave.dev/region=eu";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trusted_label_comes_only_from_the_ticket_and_gates_placement_and_secrets() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("n1", &[]), ("eu1", &[]), ("eu2", &[])]);
    mesh.init().await;
    let ticket = mesh.nodes[0].run_line(&format!("ticket create --uses 2 --label {LABEL}")).await.ok();
    for node in &mut mesh.nodes[1..] {
        node.spawn(&["join", ticket.trim(), "--name", &node.name.clone()]);
        node.wait_until_ready().await;
    }
    mesh.wait_until_connected(secs(60)).await;
    let node = &mesh.nodes[0];
    let ada = User::new("ada").invited(node, "--role deployer").await;
    expect_output(&mesh.nodes[1], "access ls", "Active").await;

    ada.write("value", "battery-staple");
    ada.run(&format!("--via eu1 secret set token --file value --requires {LABEL}")).await.ok();
    expect_output(node, "secret ls -o json", LABEL).await;
    assert_has(&ada.run("--via n1 secret set token --file value").await.failed(), "may not receive");
    let spec = |name, requires| {
        format!(
            "uses: {{ secrets: [token] }}\nroute: {{ host: {name}.mesh }}\nplacement: {{ requires: [{requires}] }}"
        )
    };
    ada.write(
        "outside.yaml",
        manifest("outside", "read-config", &spec("outside", "'!trusted.orbweave.dev/region'")),
    );
    let outside = ada.run("deploy -f outside.yaml").await;
    assert_has(&outside.stderr, "add that to `placement.requires`");
    outside.ok();
    ada.deploy(&manifest("inside", "read-config", &spec("inside", LABEL))).await.ok();
    expect_response(node, "inside.mesh/token", "battery-staple").await;
    assert!(!node.holders("inside").await.contains(&mesh.ids().await[0]));
    assert_eq!(std::fs::read_dir(node.dir.sealed()).map_or(0, Iterator::count), 0);

    let member = Member::start(&mesh).await;
    let info = orbweave_core::node_info::NodeInfo {
        labels: Labels::from_iter([LABEL, "honest=no"].map(|label| label.parse().unwrap())),
        certificate: member.certificate.clone().into(),
        zone: "default".to_owned(),
        generation: 1,
        addresses: Default::default(),
        capacity: Default::default(),
        version: Default::default(),
        plan: None,
        lives_ms: None,
        denies: None,
        coordinate: None,
        left: None,
    };
    let (id, hlc) = (member.key.node_id().to_string(), Hlc { wall: Wall(now_ms()), count: 0 });
    member.send(&Record::sign(&member.key, member.mesh, RecordKind::NODE, &id, hlc, info.encode()));
    assert!(!expect_output(node, "describe modified -o json", "honest").await.contains("trusted"));
}
