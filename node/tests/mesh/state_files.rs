//! Tests recovery from corrupted or missing files in the state directory. The node either recovers
//! automatically, or reports the file and a fix that works.

use crate::support::{CommandOutput, Mesh, Node, acquire_permit, secs, wait_for};
use orbweave_model::NodeId;
use orbweave_node::api::types::NodeView;
use orbweave_node::state_dir::KeyFile;
use std::path::{Path, PathBuf};

/// Flags that restrict the test nodes to loopback.
const LOOPBACK_FLAGS: [&str; 3] = ["--listen", "127.0.0.1", "--no-mdns"];

async fn run_on_loopback(node: &Node, args: &[&str]) -> CommandOutput {
    let port = format!("--port={}", node.port);
    node.run(&[args, &[port.as_str()], &LOOPBACK_FLAGS].concat()).await
}

fn truncate_file(path: &Path) {
    assert!(path.exists(), "{} is not there to be emptied", path.display());
    std::fs::write(path, "").unwrap();
}

/// Returns the files in the state directory whose names start with `prefix`.
fn files_with_prefix(node: &Node, prefix: &str) -> Vec<PathBuf> {
    let files = std::fs::read_dir(node.dir.path()).unwrap().map(|file| file.unwrap().path());
    files.filter(|path| path.file_name().unwrap().to_string_lossy().starts_with(prefix)).collect()
}

/// Waits until the node is up and all nodes see each other. Returns the node's ID and name.
async fn wait_for_rejoin(mesh: &mut Mesh, index: usize) -> (NodeId, String) {
    let status = mesh.nodes[index].wait_until_ready().await;
    mesh.wait_until_connected(secs(60)).await;
    (status.node, status.name)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn empty_settings_are_restored_from_the_last_start_or_reported() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::prepare(&[("n1", &[])]);
    let node = &mesh.nodes[0];
    node.run(&["init", "fleet"]).await.ok();
    run_on_loopback(node, &["up", "-d", "--label=tier=edge"]).await.ok();
    node.run(&["down"]).await.ok();
    for damage in [&b""[..], b"\n", &[0; 300]] {
        std::fs::write(node.dir.settings(), damage).unwrap();
        let output = node.run(&["up", "-d"]).await;
        assert!(output.stderr.contains("with its previous settings"), "{output:?}");
        output.ok();
        let output = node.run(&["status"]).await.ok();
        assert!(output.contains("tier=edge") && output.contains("mDNS off"), "{output}");
        node.run(&["down"]).await.ok();
        std::fs::write(node.dir.settings(), damage).unwrap();
        std::fs::remove_file(node.dir.last_settings()).unwrap();
        // Passing flags does not help, because the settings that are not passed again would be lost.
        let output = run_on_loopback(node, &["up", "-d"]).await.failed();
        let fix = format!("rm {}", node.dir.settings().display());
        assert!(output.contains("node.yaml is empty") && output.contains(&fix), "{output}");
        std::fs::remove_file(node.dir.settings()).unwrap();
        run_on_loopback(node, &["up", "-d", "--label=tier=edge"]).await.ok();
        node.run(&["down"]).await.ok();
    }
    std::fs::write(node.dir.settings(), "").unwrap();
    std::fs::remove_file(node.dir.last_settings()).unwrap();
    run_on_loopback(node, &["up", "-d"]).await.failed();
    let output = node.run(&["status"]).await.failed();
    assert!(output.contains("it exited ") && output.contains("node.yaml is empty"), "{output}");
    std::fs::remove_file(node.dir.settings()).unwrap();
    run_on_loopback(node, &["up", "-d", "--label=tier=cloud"]).await.ok();
    let output = node.run(&["status"]).await.ok();
    assert!(output.contains("tier=cloud") && output.contains("mDNS off"), "{output}");
    node.run(&["down"]).await.ok();
    let output = node.run(&["status"]).await.failed();
    assert!(!output.contains("it exited") && !output.contains("killed"), "it ended in order: {output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_certificate_or_genesis_is_restored_from_the_database_or_with_a_ticket() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::start(&[("n1", &[]), ("n2", &[])]).await;
    let ticket = mesh.ticket(1, secs(600)).await;
    let id = mesh.ids().await[1];
    let identity = (id, "n2".to_owned());
    let dir = mesh.nodes[1].dir.clone();
    mesh.nodes[1].kill();

    // The certificate is restored from the database.
    for damage in [None, Some(""), Some("no certificate")] {
        std::fs::remove_file(dir.certificate()).unwrap();
        if let Some(text) = damage {
            std::fs::write(dir.certificate(), text).unwrap();
        }
        assert!(!dir.is_member(), "{damage:?}");
        mesh.nodes[1].spawn(&["up"]);
        assert_eq!(wait_for_rejoin(&mut mesh, 1).await, identity, "{damage:?}");
        mesh.nodes[1].kill();
    }

    // The database is lost too. A join that fails to start the node does not consume the ticket.
    truncate_file(&dir.certificate());
    truncate_file(&dir.database());
    let output = run_on_loopback(&mesh.nodes[1], &["up", "-d"]).await.failed();
    assert!(output.contains("certificate is empty") && output.contains(" join TICKET"), "{output}");
    let output = run_on_loopback(&mesh.nodes[1], &["join", &ticket, "-d"]).await.failed();
    assert!(output.contains("state.redb") && output.contains("--fresh-store"), "{output}");
    mesh.nodes[1].spawn(&["join", &ticket, "--name", "n2", "--fresh-store"]);
    assert_eq!(wait_for_rejoin(&mut mesh, 1).await, identity);
    mesh.nodes[1].kill();

    // The genesis document is lost. The node keeps its name, with or without its certificate.
    for damage in [None, Some(""), Some("no genesis")] {
        std::fs::remove_file(dir.genesis()).unwrap();
        if let Some(text) = damage {
            std::fs::write(dir.genesis(), text).unwrap();
        } else {
            std::fs::remove_file(dir.certificate()).unwrap();
        }
        let output = run_on_loopback(&mesh.nodes[1], &["up", "-d"]).await.failed();
        assert!(output.contains("genesis") && output.contains(" join TICKET"), "{output}");
        mesh.nodes[1].spawn(&["join", &ticket]);
        assert_eq!(wait_for_rejoin(&mut mesh, 1).await, identity, "{damage:?}");
        mesh.nodes[1].kill();
    }
    // The genesis document can also be copied from another member.
    truncate_file(&dir.genesis());
    std::fs::copy(mesh.nodes[0].dir.genesis(), dir.genesis()).unwrap();
    mesh.nodes[1].spawn(&["up"]);
    assert_eq!(wait_for_rejoin(&mut mesh, 1).await, identity);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fresh_store_moves_an_empty_database_aside_and_the_node_rejoins() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::start(&[("n1", &[]), ("n2", &[])]).await;
    let id = mesh.ids().await[1];
    let dir = mesh.nodes[1].dir.clone();
    mesh.nodes[1].kill();
    let output = mesh.nodes[1].run(&["status"]).await.failed();
    assert!(output.contains("it was killed, or the machine lost power"), "{output}");
    let earlier = std::fs::read(dir.database()).unwrap();
    truncate_file(&dir.database());
    for args in [&["up"][..], &["up", "-d"]] {
        let output = run_on_loopback(&mesh.nodes[1], args).await.failed();
        assert!(output.contains("state.redb") && output.contains("--fresh-store"), "{output}");
    }
    let output = mesh.nodes[1].run(&["status"]).await.failed();
    assert!(output.contains("it exited ") && output.contains("--fresh-store"), "{output}");
    mesh.nodes[1].spawn(&["up", "--fresh-store"]);
    assert_eq!(wait_for_rejoin(&mut mesh, 1).await, (id, "n2".to_owned()));
    assert_eq!(files_with_prefix(&mesh.nodes[1], "state.redb.damaged-").len(), 1);
    assert!(!dir.ended().exists(), "it is up again");
    assert!(!std::fs::read_to_string(dir.settings()).unwrap().contains("fresh"));

    // An older database, such as one restored from a backup, works too.
    mesh.nodes[1].kill();
    std::fs::write(dir.database(), earlier).unwrap();
    mesh.nodes[1].spawn(&["up"]);
    assert_eq!(wait_for_rejoin(&mut mesh, 1).await.0, id);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cloned_disk_or_node_without_its_key_joins_as_a_new_node() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::start(&[("n1", &[]), ("n2", &["--label=tier=edge"])]).await;
    let ticket = mesh.ticket(2, secs(600)).await;
    let first = mesh.ids().await[1];
    mesh.nodes[1].kill();
    mesh.nodes[1].flags.clear();
    mesh.nodes[1].spawn(&["join", &ticket, "--new-key", "--name", "n3"]);
    let (second, name) = wait_for_rejoin(&mut mesh, 1).await;
    assert!(second != first && name == "n3", "{second} {name}");
    let node = &mesh.nodes[1];
    let former = node.dir.path().join(format!("former-{}", first.short()));
    for file in ["node.key", "certificate", "genesis", "state.redb"] {
        assert!(former.join(file).exists(), "{file}");
    }
    assert!(node.run(&["status"]).await.ok().contains("tier=edge"), "settings stay");

    // A lost key cannot be recovered, so the error also recommends `--new-key`.
    mesh.nodes[1].kill();
    let dir = &mesh.nodes[1].dir;
    let another_key = std::fs::read(mesh.nodes[0].dir.key(KeyFile::Operator)).unwrap();
    dir.write(&dir.key(KeyFile::Node), &another_key).unwrap();
    let output = run_on_loopback(&mesh.nodes[1], &["up", "-d"]).await.failed();
    assert!(output.contains("node.key is damaged") && output.contains("from a backup"), "{output}");
    truncate_file(&mesh.nodes[1].dir.key(KeyFile::Node));
    let output = run_on_loopback(&mesh.nodes[1], &["up", "-d"]).await.failed();
    assert!(
        output.contains("node.key does not contain a secret key") && output.contains("join TICKET --new-key"),
        "{output}"
    );
    mesh.nodes[1].spawn(&["join", &ticket, "--new-key", "--name", "n4"]);
    let (third, name) = wait_for_rejoin(&mut mesh, 1).await;
    assert!(third != second && name == "n4", "{third} {name}");
    wait_for("the new node among the others", secs(30), async || {
        let nodes: Vec<NodeView> = mesh.nodes[0].run(&["nodes", "-o", "json"]).await.json();
        nodes.iter().any(|node| node.id == third).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn founder_restarts_after_losing_files_that_can_be_recreated() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("n1", &["--admin-tcp"])]);
    mesh.init().await;
    mesh.ticket(1, secs(600)).await;
    let dir = mesh.nodes[0].dir.clone();
    let admission = std::fs::read(dir.key(KeyFile::Admission)).unwrap();
    mesh.nodes[0].kill();
    // No other node could readmit the founder.
    std::fs::remove_file(dir.certificate()).unwrap();
    std::fs::remove_file(dir.database()).unwrap();
    for file in [dir.tickets(), dir.token(), dir.path().join("pid"), dir.path().join("lock")] {
        truncate_file(&file);
    }
    mesh.nodes[0].up().await;
    assert_eq!(std::fs::read_to_string(dir.token()).unwrap().trim().len(), 64, "a new token");
    mesh.ticket(1, secs(600)).await;
    mesh.nodes[0].kill();

    // Without its admission key the node still runs, and `ticket create` reports the missing key.
    truncate_file(&dir.key(KeyFile::Admission));
    mesh.nodes[0].up().await;
    let output = mesh.nodes[0].run(&["ticket", "create"]).await.failed();
    assert!(output.contains("admission.key does not contain a secret key"), "{output}");
    std::fs::write(dir.key(KeyFile::Admission), admission).unwrap();
    mesh.nodes[0].run(&["ticket", "create"]).await.ok();
    mesh.nodes[0].kill();

    std::fs::write(dir.blobs().join("blobs.db"), "no index").unwrap();
    mesh.nodes[0].up().await;
    let output = mesh.nodes[0].run(&["doctor"]).await.stdout;
    assert!(output.contains(&format!("rm -r {}.corrupt", dir.blobs().display())), "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn relative_contacts_path_is_saved_and_a_failed_start_does_not_consume_a_ticket() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::prepare(&[("n1", &[]), ("n2", &[]), ("n3", &[])]);
    mesh.nodes[0].run(&["init", "fleet"]).await.ok();
    let dir = mesh.root.path().join("orbits");
    std::fs::create_dir(&dir).unwrap();
    std::fs::write(
        dir.join("site.yaml"),
        "site: { latitude: 47.37, longitude: 8.54, altitudeM: 408, minElevation: 10 }\n",
    )
    .unwrap();
    let run_in_dir = async |node: &Node, args: &[&str]| {
        let mut command = node.command(&[], args);
        command.args(LOOPBACK_FLAGS).args(["--contacts", "site.yaml"]).current_dir(&dir);
        command.env_remove("ORBWEAVE_DIR").env("XDG_CACHE_HOME", mesh.root.path().join("cache"));
        let output = tokio::process::Command::from(command).output().await.unwrap();
        assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    };
    run_in_dir(&mesh.nodes[0], &["up", "-d"]).await;
    // Restart from a different working directory, without the flag.
    mesh.nodes[0].run(&["down"]).await.ok();
    mesh.nodes[0].run(&["up", "-d"]).await.ok();

    let ticket = mesh.ticket(1, secs(600)).await;
    let node = &mesh.nodes[1];
    let [free_port, busy_port] = [node.port, mesh.nodes[0].port].map(|port| format!("--port={port}"));
    for (port, bad_flags, expected) in [
        (&free_port, &["--contacts", "nowhere.yaml"][..], "nowhere.yaml"),
        (&free_port, &["--tls-cert", "nowhere.pem"], "nowhere.pem"),
        (&busy_port, &[], "cannot listen"),
    ] {
        let error =
            node.run(&[&["join", &ticket, "-d", port], bad_flags, &LOOPBACK_FLAGS].concat()).await.failed();
        assert!(error.contains(expected), "{error}");
    }
    // The single-use ticket is still valid, so another node can join with it.
    run_in_dir(&mesh.nodes[2], &["join", &ticket, "-d"]).await;
    assert!(mesh.nodes[2].dir.is_member() && !node.dir.is_member());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_listening_on_all_addresses_prints_a_usable_url() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("n1", &["--no-mdns", "--listen=0.0.0.0"])]);
    let node = &mut mesh.nodes[0];
    node.run(&["init", "fleet"]).await.ok();
    // Use a private network namespace, because the node listens on all addresses.
    let unshare = ["unshare", "--map-root-user", "--net"];
    if !std::process::Command::new(unshare[0])
        .args(&unshare[1..])
        .arg("true")
        .status()
        .is_ok_and(|s| s.success())
    {
        return eprintln!("not tried: this user may make no network namespace");
    }
    let command = node.command(&unshare, &["up"]);
    node.spawn_command(command);
    let status = node.wait_until_ready().await;
    assert!(status.ports.http.ip().is_unspecified(), "programs are told where it listens");
    let output = node.run(&["status"]).await.ok();
    assert!(output.contains(&format!("http://127.0.0.1:{}\n", node.port)), "{output}");
}
