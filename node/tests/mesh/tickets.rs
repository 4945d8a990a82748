//! Tests join tickets: with several admitting nodes, from files and the environment, and `ticket ls` and `rm`.

use crate::support::{Mesh, Node, acquire_permit, now_ms, released_program, secs, wait_for};
use orbweave_model::{Hash, Hlc, Wall};
use orbweave_node::api::types::Status;
use orbweave_node::state_dir::KeyFile;
use orbweave_node::state_dir::admission_grants::AdmissionGrants;
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::{Ticket, TicketBook, TrustStatement};
use serde_json::Value;
use std::process::Stdio;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_ticket_works_through_any_member_while_its_issuer_is_down() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&["issuer", "second", "plain", "a", "b", "c"].map(|name| (name, &[][..])));
    mesh.init().await;
    // The ticket is older than the second admitting node, so it has only the issuer's address.
    let ticket = mesh.ticket(2, secs(600)).await;
    join_as_admitter(&mut mesh, 1).await;
    mesh.join(2).await;
    mesh.wait_until_connected(secs(60)).await;
    wait_for_ticket(&mesh.nodes[1], &ticket).await;
    mesh.nodes[0].run(&["down"]).await.ok();
    mesh.nodes[0].kill();

    let [at_second, at_plain] = [1, 2].map(|index| with_address(&ticket, &mesh.nodes[index]));
    let file = mesh.root.path().join("ticket");
    std::fs::write(&file, format!("{at_plain}\n")).unwrap();
    mesh.nodes[3].spawn(&["join", "--ticket-file", file.to_str().unwrap(), "--name", "a"]);
    let mut command = mesh.nodes[4].command(&[], &["join", "--name", "b", "--listen=127.0.0.1", "--no-mdns"]);
    command.env("ORBWEAVE_TICKET", &at_second);
    mesh.nodes[4].spawn_command(command);
    for index in [3, 4] {
        mesh.nodes[index].wait_until_ready().await;
    }
    mesh.wait_until_connected(secs(60)).await;
    assert!(!mesh.nodes[2].dir.tickets().exists(), "a member that may not admit stores nothing");
    let error = refused_join(&mesh.nodes[5], &at_plain).await;
    assert!(error.contains("error: cannot join: the ticket has been used by all"), "{error}");

    // The issuer missed both uses.
    mesh.nodes[0].up().await;
    mesh.wait_until_connected(secs(60)).await;
    let error = refused_join(&mesh.nodes[5], &ticket).await;
    assert!(error.contains("has been used by all"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_admitted_by_a_granted_key_works_until_the_key_is_revoked() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("founder", &[]), ("second", &[]), ("late", &[])]);
    mesh.init().await;
    mesh.join(1).await;
    let key_file = mesh.nodes[1].dir.key(KeyFile::Admission);
    mesh.nodes[0].run(&["grant", "--role", "admit", "--key-file", key_file.to_str().unwrap()]).await.ok();
    let grants = |node: &Node| std::fs::read(AdmissionGrants::path(&node.dir)).ok();
    wait_for("the grant on the second node", secs(60), async || grants(&mesh.nodes[1])).await;
    mesh.nodes[0].run(&["down"]).await.ok();
    mesh.nodes[0].kill();

    let ticket = mesh.nodes[1].run(&["ticket", "create"]).await.ok();
    let join = ["join", ticket.trim(), "--name", "late"];
    for args in [&join[..], &["up"], &["up", "--fresh-store"]] {
        mesh.nodes[2].kill();
        mesh.nodes[2].spawn(args);
        mesh.nodes[2].wait_until_ready().await;
        mesh.wait_until_connected(secs(60)).await;
    }
    let mesh_id = mesh.nodes[0].up().await.mesh;
    mesh.wait_until_connected(secs(60)).await;

    // Submit the revocation at the node itself, because peers that have it refuse the node's links.
    let root = mesh.nodes[0].dir.read_key(KeyFile::Root).unwrap();
    let key = mesh.nodes[1].dir.read_key(KeyFile::Admission).unwrap().public();
    let document = TrustStatement::Revoke { key }.sign(mesh_id, &[&root]);
    let (name, hlc) = (Hash::of(&document).to_string(), Hlc { wall: Wall(now_ms()), count: 0 });
    let revocation = Record::sign(&root, mesh_id, RecordKind::TRUST, &name, hlc, document);
    let late = &mut mesh.nodes[2];
    let before = grants(late);
    late.submit(revocation).await.unwrap();
    wait_for("the saved revocation", secs(60), async || (grants(late) != before).then_some(())).await;
    late.kill();
    std::fs::remove_file(late.dir.database()).unwrap();
    late.spawn(&["up"]);
    let output = late.wait_for_error_exit(secs(60)).await;
    assert!(output.contains("which was revoked"), "{output}");

    // The node can join again at a node whose key is valid.
    mesh.join(2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_names_the_unreached_nodes_and_reaches_them_later_across_zones() {
    let _permit = acquire_permit().await;
    let north: &[&str] = &["--zone=north"];
    let mut mesh = Mesh::prepare(&[("issuer", &[]), ("second", north), ("plain", north), ("late", &[])]);
    mesh.init().await;
    join_as_admitter(&mut mesh, 1).await;
    mesh.join(2).await;
    let (ticket, other) = (mesh.ticket(1, secs(600)).await, mesh.ticket(3, secs(900)).await);
    let id = id_of(&ticket).short();
    wait_for("both tickets on the second node", secs(60), async || {
        let list: Value = mesh.nodes[1].run(&["ticket", "ls", "-o", "json"]).await.json();
        list["tickets"].as_array()?.iter().any(|t| t["id"] == id_of(&other).to_string()).then_some(())
    })
    .await;
    let table = mesh.nodes[1].run(&["ticket", "ls"]).await.ok();
    let row = table.lines().find(|line| line.contains(&id)).unwrap();
    assert!(row.contains("Valid") && row.contains("0/1") && !table.contains("ow1"), "{table}");
    let error = mesh.nodes[2].run(&["ticket", "ls"]).await.failed();
    assert!(error.contains("valid admission.key"), "{error}");
    for (id, reason) in [("0123", "at least 10"), ("0123456789", "0123456789"), ("nonsense", "not a ticket")]
    {
        let error = mesh.nodes[0].run(&["ticket", "rm", id]).await.failed();
        assert!(error.contains(reason) && error.contains("ticket ls"), "{error}");
    }
    remove_everywhere(&mesh.nodes[1], &other).await;
    let error = refused_join(&mesh.nodes[3], &other).await;
    assert!(error.contains("the ticket was removed"), "{error}");

    let second = mesh.nodes[1].get::<Status>("/v1/status").await.node;
    mesh.nodes[1].run(&["down"]).await.ok();
    mesh.nodes[1].kill();
    let removal = mesh.nodes[0].run(&["ticket", "rm", &id, "-o", "json"]).await;
    assert!(removal.stdout.contains(&second.to_string()), "{removal:?}");
    assert!(removal.failed().contains("but cannot reach"));

    // The second node receives the removal by itself, and enforces it alone.
    let before = std::fs::read(mesh.nodes[1].dir.tickets()).unwrap();
    mesh.nodes[1].up().await;
    let has_changed = async || (std::fs::read(mesh.nodes[1].dir.tickets()).ok()? != before).then_some(());
    wait_for("the removal on the second node", secs(90), has_changed).await;
    mesh.nodes[0].run(&["down"]).await.ok();
    mesh.nodes[0].kill();
    let error = refused_join(&mesh.nodes[3], &with_address(&ticket, &mesh.nodes[1])).await;
    assert!(error.contains("the ticket was removed"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_reaches_a_leaf_from_every_hub_and_fails_while_the_leaf_is_down() {
    let _permit = acquire_permit().await;
    let (north, ship): (&[&str], &[&str]) = (&["--zone=north"], &["--zone=ship", "--leaf"]);
    let mut mesh = Mesh::prepare(&[("issuer", &[]), ("second", north), ("bridge", ship)]);
    mesh.init().await;
    join_as_admitter(&mut mesh, 1).await;
    let tickets = [mesh.ticket(1, secs(600)).await, mesh.ticket(1, secs(600)).await];
    join_as_admitter(&mut mesh, 2).await;
    wait_for_ticket(&mesh.nodes[2], &tickets[0]).await;
    // Only one of the hubs carries the leaf.
    for hub in &mesh.nodes[..2] {
        remove_everywhere(hub, &tickets[0]).await;
    }
    mesh.nodes[2].run(&["down"]).await.ok();
    for hub in &mesh.nodes[..2] {
        let error = hub.run(&["ticket", "rm", &tickets[1]]).await.failed();
        assert!(error.contains("but cannot reach node"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_ticket_in_a_released_file_works_from_standard_input_and_errors_hide_tickets() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("n1", &[]), ("n2", &[])]);
    mesh.init().await;
    let ticket: Ticket = mesh.ticket(1, secs(600)).await.parse().unwrap();
    mesh.nodes[0].kill();
    let (token, mut book) = ([7; 32], TicketBook::new());
    book.issue(token, 1, Wall(now_ms() + 600_000)).unwrap();
    std::fs::write(mesh.nodes[0].dir.tickets(), book.encode()).unwrap();
    mesh.nodes[0].up().await;

    let (ticket, node) = (Ticket { token, ..ticket }.to_string(), &mesh.nodes[1]);
    let file = mesh.root.path().join("ticket");
    let (path, damaged) = (file.to_str().unwrap(), &ticket[..ticket.len() - 8]);
    assert!(
        node.run(&["join", "--ticket-file", path]).await.failed().contains("cannot read the ticket from")
    );
    assert!(node.run(&["join"]).await.failed().contains("--ticket-file"));
    assert!(node.run(&["join", &ticket, "--ticket-file", path]).await.failed().contains("either"));
    std::fs::write(&file, damaged).unwrap();
    for args in [
        &["join", "--ticket-file", path][..],
        &["join", "--ticket-file", &ticket],
        &["join", damaged],
        &["join", &format!("{ticket}@x")],
    ] {
        let error = node.run(args).await.failed();
        assert!(error.contains("the ticket") && !error.contains(&ticket[3..40]), "{error}");
    }

    std::fs::write(&file, format!(" {ticket}\r\n")).unwrap();
    let mut command =
        node.command(&[], &["join", "-d", "--ticket-file=-", "--listen=127.0.0.1", "--no-mdns"]);
    command.env("ORBWEAVE_TICKET", "overridden").env("XDG_CACHE_HOME", mesh.root.path());
    command.stdin(Stdio::from(std::fs::File::open(&file).unwrap()));
    let output = tokio::process::Command::from(command).output().await.unwrap();
    assert!(output.status.success(), "{output:?}");
    let table = mesh.nodes[0].run(&["ticket", "ls"]).await.ok();
    assert!(table.contains("UsedUp") && table.contains("1/1"), "{table}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released program: .ci/night mixed-mesh"]
async fn tickets_work_between_the_released_414e7c5_and_this_program() {
    check_tickets_with("414e7c5").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released program: .ci/night mixed-mesh"]
async fn tickets_work_between_the_released_fb974a9_and_this_program() {
    check_tickets_with("fb974a9").await;
}

async fn check_tickets_with(release: &str) {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("old1", &[]), ("new", &[]), ("old2", &[])]);
    for index in [0, 2] {
        mesh.nodes[index].program = released_program(release);
    }
    mesh.init().await;
    join_as_admitter(&mut mesh, 1).await;
    mesh.wait_until_connected(secs(60)).await;
    let ticket = mesh.nodes[1].run(&["ticket", "create"]).await.ok();
    mesh.nodes[2].spawn(&["join", ticket.trim(), "--name", "old2"]);
    mesh.nodes[2].wait_until_ready().await;
    if release == "414e7c5" {
        // The released admitting node never had the ticket, so it need not confirm.
        mesh.nodes[1].run(&["ticket", "rm", ticket.trim()]).await.ok();
    } else {
        remove_everywhere(&mesh.nodes[1], ticket.trim()).await;
    }
}

/// Joins the prepared node at `index`, with a copy of the founder's admission key.
async fn join_as_admitter(mesh: &mut Mesh, index: usize) {
    let key = |node: &Node| node.dir.key(KeyFile::Admission);
    mesh.nodes[index].dir.create().unwrap();
    std::fs::copy(key(&mesh.nodes[0]), key(&mesh.nodes[index])).unwrap();
    mesh.join(index).await;
}

/// Waits until the periodic exchange has brought a ticket to a new admitting node. `ticket ls` would start an exchange.
async fn wait_for_ticket(node: &Node, ticket: &str) {
    let id = id_of(ticket).0;
    let has_ticket = |ledger: &Vec<u8>| ledger.windows(id.len()).any(|bytes| bytes == id);
    wait_for("the ticket", secs(90), async || std::fs::read(node.dir.tickets()).ok().filter(has_ticket))
        .await;
}

/// Repeats `ticket rm` until all admitting nodes have confirmed.
async fn remove_everywhere(node: &Node, ticket: &str) {
    let is_confirmed = async || (node.run(&["ticket", "rm", ticket]).await.code == Some(0)).then_some(());
    wait_for("a confirmed removal", secs(60), is_confirmed).await;
}

/// Runs a `join` that must fail, and returns its error.
async fn refused_join(node: &Node, ticket: &str) -> String {
    let port = format!("--port={}", node.port);
    node.run(&["join", ticket, "-d", &port, "--listen=127.0.0.1", "--no-mdns"]).await.failed()
}

fn with_address(ticket: &str, member: &Node) -> String {
    format!("{ticket}@localhost:{}", member.port + 1)
}

fn id_of(ticket: &str) -> Hash {
    Hash::of(&ticket.parse::<Ticket>().unwrap().token)
}
