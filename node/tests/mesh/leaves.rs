//! Tests of leaves: their one link, what works over it, and its budget.

use crate::replacement::{get, put};
use crate::support::{
    CHANGE_TIMEOUT, Fleet, Node, acquire_permit, component_bytes, http_put, manifest, wait_for,
};
use orbweave_node::api::types::Status;
use orbweave_node::api::uplink::{LeafUplink, UplinkView};

/// Adds a node to a zone, with its name as the label `node`.
pub async fn join(fleet: &mut Fleet, name: &str, zone: &str, flags: &[&str]) {
    let ticket = fleet.any().run(&["ticket", "create"]).await.ok();
    let own = [format!("--zone={zone}"), format!("--label=node={name}"), format!("--label=site={zone}")];
    let mut node = Node::new(fleet.mesh.root.path(), name, &own.each_ref().map(String::as_str));
    node.spawn(&[&["join", ticket.split_whitespace().last().unwrap(), "--name", name], flags].concat());
    node.wait_until_ready().await;
    for key in ["operator.key", "publisher.key"] {
        std::fs::copy(fleet.any().dir.path().join(key), node.dir.path().join(key)).unwrap();
    }
    fleet.mesh.nodes.push(node);
}

pub async fn wait_for_uplink(node: &Node, what: &str, fits: impl Fn(&LeafUplink) -> bool) -> LeafUplink {
    wait_for(&format!("{what} on {}", node.name), CHANGE_TIMEOUT, async || {
        node.get::<UplinkView>("/v1/uplink").await.leaf.filter(&fits)
    })
    .await
}

async fn wait_for_body(node: &Node, host: &str, path: &str, body: &str) {
    wait_for(&format!("{body} from {host} on {}", node.name), CHANGE_TIMEOUT, async || {
        (get(node, host, path).await.1.trim_ascii_end() == body.as_bytes()).then_some(())
    })
    .await;
}

/// Deploys without waiting.
async fn submit(node: &Node, manifest: &str) {
    let file = node.dir.path().join("service.yaml");
    std::fs::write(&file, manifest).unwrap();
    node.run_line(&format!("deploy -f {}", file.display())).await.ok();
}

fn service(name: &str, guest: &str, label: &str, spec: &str) -> String {
    manifest(
        name,
        guest,
        &format!("placement: {{ requires: [{label}] }}\nroute: {{ host: {name}.mesh }}\n{spec}\n"),
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leaf_works_with_both_hubs_over_one_link_and_fails_over() {
    let _permit = acquire_permit().await;
    let mut fleet = Fleet::create("east", &["--zone=east", "--label=site=east"]).await;
    join(&mut fleet, "west", "west", &[]).await;
    join(&mut fleet, "bridge", "ship", &["--leaf"]).await;
    join(&mut fleet, "engine", "ship", &[]).await;
    let uplink = wait_for_uplink(&fleet["engine"], "an uplink", |of| of.carrier_zone.is_some()).await;
    wait_for("one link leaves the ship", CHANGE_TIMEOUT, async || {
        let peers = async |name: &str| fleet[name].get::<Status>("/v1/status").await.peers;
        (peers("bridge").await + peers("engine").await == 3).then_some(())
    })
    .await;
    let attached = wait_for_uplink(&fleet["engine"], "an uplink", |of| of.carrier_zone.is_some()).await;
    let carrier = attached.carrier_zone.unwrap();
    let other = if carrier == "east" { "west" } else { "east" };
    let inner = if attached.holder.as_deref() == Some("bridge") { "engine" } else { "bridge" };
    let (ashore, aboard) = (format!("site={other}"), format!("node={inner}"));

    fleet[other].set_secret("token", "opensesame").await;
    for text in [
        service("office", "read-config", &ashore, "uses: { config: { port: Bergen } }"),
        service("till", "read-config", &aboard, "uses: { secrets: [token] }"),
        service("meter", "publish-request", &aboard, "messages: { publish: [reading] }"),
        service("archive", "print-message", &ashore, "messages: { subscribe: [reading] }")
            .replace("route: { host: archive.mesh }", ""),
    ] {
        fleet[other].deploy(&text).await;
    }
    wait_for_body(&fleet[inner], "office.mesh", "/port", "Bergen").await;
    wait_for_body(&fleet[other], "till.mesh", "/token", "opensesame").await;
    wait_for("a message arrives ashore", CHANGE_TIMEOUT, async || {
        http_put(fleet[inner].ingress(), "meter.mesh", "/reading", b"21.5".to_vec()).await.ok()?;
        fleet[other].run_line("logs archive --here").await.stdout.contains("21.5").then_some(())
    })
    .await;
    let purposes = ["components", "records", "messages", "requests", "admin", "overhead"];
    let counted = wait_for_uplink(&fleet[inner], "bytes of each purpose", |of| {
        purposes.iter().all(|purpose| of.bytes_by_purpose.contains_key(*purpose))
    });
    assert!(counted.await.used_bytes > uplink.used_bytes);

    fleet.down(&carrier).await;
    wait_for_uplink(&fleet[inner], "the second hub", |of| of.carrier_zone.as_deref() == Some(other)).await;
    wait_for_body(&fleet[other], "till.mesh", "/token", "opensesame").await;
    fleet.down(other).await;
    wait_for("doctor reports the missing uplink", CHANGE_TIMEOUT, async || {
        fleet[inner].run_line("doctor").await.stdout.contains("this leaf has no uplink").then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_store_of_a_leaf_is_mirrored_in_the_cloud() {
    let _permit = acquire_permit().await;
    let mut fleet = Fleet::create("cloud", &["--zone=cloud"]).await;
    join(&mut fleet, "vault", "cloud", &[]).await;
    join(&mut fleet, "ship", "ship", &["--leaf"]).await;
    let spec = "perSite: true\nuses: { keyvalue: { default: { mirrorTo: [node=vault] } } }";
    fleet["cloud"].deploy(&service("till", "keep-value", "site=ship", spec)).await;
    put(&fleet["ship"], "till.mesh", "/sale", b"coffee").await;
    wait_for("the mirror", CHANGE_TIMEOUT, async || {
        (fleet["vault"].run_line("store get till-at-ship@mirror /sale").await.stdout == "coffee")
            .then_some(())
    })
    .await;
    wait_for_uplink(&fleet["ship"], "bytes of stores", |of| of.bytes_by_purpose.contains_key("stores")).await;
    let status: Status = fleet["ship"].get("/v1/status").await;
    assert_eq!(status.counters.get("net.libp2pSentBytes").copied().unwrap_or(0), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_used_up_budget_pauses_only_downloads_and_outlasts_the_gateway() {
    let _permit = acquire_permit().await;
    let mut fleet = Fleet::create("cloud", &["--zone=cloud", "--label=site=cloud"]).await;
    let refusal = fleet["cloud"].run_line("up --metered 500").await;
    assert!(refusal.stderr.contains("at least 1MB"), "{}", refusal.stderr);
    join(&mut fleet, "bridge", "ship", &["--metered=2MB"]).await;
    join(&mut fleet, "engine", "ship", &[]).await;
    let spec = "replicas: each-node\nuses: { config: { menu: coffee } }";
    let till = service("till", "read-config", "site=ship", spec);
    submit(&fleet["cloud"], &till).await;
    fleet["cloud"]
        .deploy(&service("office", "keep-value", "site=cloud", "uses: { keyvalue: { default: mesh } }"))
        .await;
    wait_for("both replicas", CHANGE_TIMEOUT, async || {
        (fleet["engine"].holders("till").await.len() == 2).then_some(())
    })
    .await;
    for name in ["bridge", "engine"] {
        wait_for_body(&fleet[name], "till.mesh", "/menu", "coffee").await;
    }
    for _ in 0..5 {
        put(&fleet["engine"], "office.mesh", "/photo", &vec![7; 400_000]).await;
    }
    for name in ["bridge", "engine"] {
        wait_for_uplink(&fleet[name], "the pause", |of| of.downloads_paused).await;
    }

    // A custom section of 64 kB of noise makes it another component, with a patch of that size.
    let file = fleet.mesh.root.path().join("till.wasm");
    let mut random = crate::support::SeededRng(1);
    let noise: Vec<u8> = (0..65_534).map(|_| random.below(256) as u8).collect();
    std::fs::write(&file, [&component_bytes("read-config")[..], b"\0\x80\x80\x04\x01v", &noise].concat())
        .unwrap();
    let path = crate::support::component_path("read-config").display().to_string();
    submit(&fleet["cloud"], &till.replace(&path, &file.display().to_string())).await;
    put(&fleet["engine"], "office.mesh", "/note", b"calm").await;
    let status = fleet["engine"].run_line("status").await.ok();
    assert!(
        status.contains("component downloads are paused") && !status.contains("orbweave.dev"),
        "{status}"
    );
    let metrics = fleet["engine"].client.get_bytes("/metrics").await.unwrap();
    assert!(String::from_utf8_lossy(&metrics).contains("orbweave_uplink_budget_bytes 2000000"));

    let before = wait_for_uplink(&fleet["engine"], "the usage", |of| of.downloads_paused).await;
    let component_bytes = |of: &LeafUplink| of.bytes_by_purpose.get("components").copied().unwrap_or(0);
    let downloaded = |of: &LeafUplink| component_bytes(of) > component_bytes(&before) + 60_000;
    for (stopped, running) in [("engine", "bridge"), ("bridge", "engine")] {
        fleet.down(stopped).await;
        let holds = |of: &LeafUplink| of.holder.as_deref() == Some(running) && of.carrier.is_some();
        let after = wait_for_uplink(&fleet[running], "the uplink", holds).await;
        assert!(after.downloads_paused && after.used_bytes >= before.used_bytes, "{after:?}");
        assert!(after.used_bytes < before.used_bytes * 3 / 2, "{after:?}");
        wait_for_body(&fleet[running], "till.mesh", "/menu", "coffee").await;
        assert!(!downloaded(&after), "{after:?}");
        if stopped == "engine" {
            fleet["engine"].up().await;
        }
    }
    fleet["bridge"].spawn(&["up", "--metered=1GB"]);
    fleet["bridge"].wait_until_ready().await;
    for name in ["bridge", "engine"] {
        wait_for_uplink(&fleet[name], "the download", |of| downloaded(of) && !of.downloads_paused).await;
    }

    fleet.down("bridge").await;
    fleet["bridge"].spawn(&["up", "--forget=metered"]);
    wait_for("the zone is a hub again", CHANGE_TIMEOUT, async || {
        fleet["engine"].get::<UplinkView>("/v1/uplink").await.leaf.is_none().then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_hubs_back_up_the_secret_and_the_fix_of_a_leaf() {
    let _permit = acquire_permit().await;
    let mut fleet = Fleet::create("east", &["--zone=east"]).await;
    join(&mut fleet, "west", "west", &[]).await;
    join(&mut fleet, "ship", "ship", &["--leaf"]).await;
    let (ship, root) = (&fleet["ship"], fleet.mesh.root.path().display());
    wait_for_uplink(ship, "an uplink", |of| of.carrier_zone.is_some()).await;
    let till = |guest: &str| service("till", guest, "site=ship", "perSite: true");
    fleet["east"].deploy(&till("hello-http")).await;
    let (value, fix) = (format!("{root}/value"), format!("{root}/fix.yaml"));
    std::fs::write(&value, "opensesame").unwrap();
    std::fs::write(&fix, till("read-config") + "  uses: { config: { menu: tea } }\n").unwrap();
    ship.run_line(&format!("secret set token --requires site=ship --file {value}")).await.ok();
    ship.run_line(&format!("deploy -f {fix} --site ship --wait")).await.ok();
    let refusal = ship.run_line(&format!("deploy -f {fix} --site east")).await.failed();
    assert!(refusal.contains("this node is in a leaf"), "{refusal}");

    let admission = fleet["east"].dir.path().join("admission.key");
    for hub in [&fleet["west"], &fleet["east"]] {
        wait_for("the hub knows the secret and the fix", CHANGE_TIMEOUT, async || {
            let (secrets, doctor) =
                (hub.run_line("secret ls").await.ok(), hub.run_line("doctor").await.stdout);
            assert!(!doctor.contains("no reachable node has a copy"), "{doctor}");
            (secrets.contains("token") && doctor.contains("deviat")).then_some(())
        })
        .await;
        let backup = format!(
            "backup {root}/{0}.backup --key {root}/{0}.key --admission-key {1} -o json",
            hub.name,
            admission.display()
        );
        assert_eq!(hub.run_line(&backup).await.json::<serde_json::Value>()["secrets"], 1);
    }
}
