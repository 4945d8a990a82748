//! Tests of `sites export` and `sites import`. The cloud and the ship take turns to run, so they have no link.

use crate::replacement::get;
use crate::support::{
    CHANGE_TIMEOUT, CommandOutput, Fleet, Mesh, Node, User, acquire_permit, component_bytes, component_path,
    faketime, manifest, now_ms, secs, wait_for,
};
use data_encoding::BASE64;
use orbweave_host::site_file::Writer;
use orbweave_model::{Hash, Wall};
use orbweave_node::api::site_file::SiteExportPlan;
use orbweave_node::state_dir::read_key_file;
use orbweave_requires::requires;
use orbweave_trust::SecretKey;
use serde_json::{Value, json};

const AT_SITES: &str = "perSite: true\nplacement: { requires: [tier=site] }\n";

/// Starts a cloud, and a ship whose nodes have none of the mesh's keys.
async fn cloud_and_ship(nodes: &[&str]) -> Fleet {
    let mut fleet = Fleet::create("cloud", &["--zone=cloud", "--label=tier=cloud"]).await;
    for name in nodes {
        let mut node =
            Node::new(fleet.mesh.root.path(), name, &["--zone=ship", "--label=tier=site", "--leaf"]);
        let ticket = fleet["cloud"].run_line("ticket create").await.ok();
        node.spawn(&["join", ticket.split_whitespace().last().unwrap(), "--name", name]);
        node.wait_until_ready().await;
        fleet.mesh.nodes.push(node);
    }
    fleet
}

/// Returns a path beside the node's state directory.
fn path(node: &Node, file: &str) -> String {
    node.dir.path().with_file_name(file).to_str().unwrap().to_owned()
}

/// Deploys a guest. Each version has its own component, because it is added as a custom section.
async fn deploy(cloud: &Node, (name, guest, version): (&str, &str, &str), spec: &str, flags: &str) {
    let (file, spec) = (path(cloud, "manifest.yaml"), format!("route: {{ host: {name}.mesh }}\n{spec}"));
    let component = path(cloud, &format!("{guest}-{version}.wasm"));
    std::fs::write(&component, [&component_bytes(guest), &[0, 6, 5][..], version.as_bytes()].concat())
        .unwrap();
    let text = manifest(name, guest, &spec).replace("version: 1.0.0", &format!("version: {version}"));
    std::fs::write(&file, text.replace(component_path(guest).to_str().unwrap(), &component)).unwrap();
    cloud.run_line(format!("deploy -f {file} {flags}").trim()).await.ok();
}

async fn export(cloud: &Node, file: &str, flags: &str) -> Value {
    cloud.run_line(format!("sites export ship {} -o json {flags}", path(cloud, file)).trim()).await.json()
}

async fn import(node: &Node, file: &str) -> CommandOutput {
    node.run(&["sites", "import", &path(node, file)]).await
}

async fn assert_refused(node: &Node, file: &str, reason: &str) {
    let error = import(node, file).await.failed();
    assert!(error.contains(reason), "{file} on {}: {error}", node.name);
}

/// Returns `NAME FIELD` for each item of a list in a summary.
fn listed(summary: &Value, list: &str, field: &str) -> Vec<String> {
    let text = |item: &Value| {
        let name = item["name"].as_str().or(item["workload"].as_str()).unwrap();
        format!("{name} {}", item[field].as_str().unwrap())
    };
    summary[list].as_array().unwrap().iter().map(text).collect()
}

async fn wait_until_reported(cloud: &Node, effects: &[&str]) {
    wait_for("the ship reports its workloads", CHANGE_TIMEOUT, async || {
        let output = cloud.run(&["sites", "export", "ship", &path(cloud, "probe"), "-o", "json"]).await;
        (listed(&serde_json::from_str(&output.stdout).ok()?, "workloads", "effect") == effects).then_some(())
    })
    .await;
}

async fn wait_for_text(node: &Node, host: &str, path: &str, text: &str) {
    wait_for(&format!("{text} from {host}{path} on {}", node.name), CHANGE_TIMEOUT, async || {
        let (status, body) = get(node, host, path).await;
        (status == 200 && String::from_utf8_lossy(&body).contains(text)).then_some(())
    })
    .await;
}

async fn audited(node: &Node, action: &str) -> Vec<String> {
    let log: Value = node.run_line("audit -o json").await.json();
    let entries = log["entries"].as_array().unwrap().iter().filter(|entry| entry["action"] == action);
    entries.filter(|entry| entry["authorised"] == true).map(|entry| entry["detail"].to_string()).collect()
}

#[requires("libfaketime")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_ship_without_keys_and_with_expired_certificates_applies_only_an_intact_and_current_file() {
    let _permit = acquire_permit().await;
    let mut fleet = cloud_and_ship(&["bridge", "engine"]).await;
    let each_node = "replicas: each-node\nplacement: { requires: [tier=site] }\n";
    let till = |currency: &str| {
        format!("{AT_SITES}uses: {{ config: {{ currency: {currency} }}, secrets: [token] }}\n")
    };
    let cloud = &fleet["cloud"];
    cloud.set_secret("token", "first").await;
    deploy(cloud, ("till", "read-config", "1.0.0"), &till("EUR"), "").await;
    deploy(cloud, ("web", "hello-http", "1.0.0"), each_node, "").await;
    deploy(cloud, ("office", "trap-on-call", "1.0.0"), "placement: { requires: [tier=nowhere] }\n", "").await;
    wait_until_reported(cloud, &["till current", "web current"]).await;
    wait_for_text(&fleet["bridge"], "till.mesh", "/token", "first").await;
    // The nodes can find each other without the cloud only if they have met.
    for name in ["bridge", "engine"] {
        wait_for("both nodes run web", CHANGE_TIMEOUT, async || {
            (fleet[name].holders("web").await.len() == 2).then_some(())
        })
        .await;
    }
    fleet["bridge"].kill();
    fleet["engine"].kill();

    let cloud = &fleet["cloud"];
    assert_eq!(export(cloud, "old", "").await["components"], json!([]));
    cloud.set_secret("token", "second").await;
    deploy(cloud, ("till", "read-config", "1.0.1"), &till("USD"), "").await;
    let with_config = format!("{each_node}uses: {{ config: {{ mode: fast }} }}\n");
    deploy(cloud, ("web", "read-config", "2.0.0"), &with_config, "").await;
    let exclusive = format!("{AT_SITES}partition: {{ class: exclusive, lease: 5s }}\n");
    deploy(cloud, ("count", "counter", "1.0.0"), &exclusive, "").await;
    let new = export(cloud, "new", "").await;
    assert_eq!(listed(&new, "components", "version"), ["count 1.0.0", "till 1.0.1", "web 2.0.0"]);
    assert_eq!(listed(&new, "workloads", "effect"), ["count updates", "till updates", "web updates"]);
    let sizes = new["components"].as_array().unwrap().iter().map(|of| of["bytes"].as_u64().unwrap());
    assert!(new["bytes"].as_u64().unwrap() < sizes.sum::<u64>() / 2, "{new}");
    export(cloud, "brief", "--valid-for 7d").await;
    let id = new["id"].as_str().unwrap();
    assert!(audited(cloud, "sites export").await.iter().any(|detail| detail.contains(id)));
    let whole = std::fs::read(path(cloud, "new")).unwrap();
    fleet["cloud"].kill();

    for name in ["bridge", "engine"] {
        fleet[name].clock = Some((faketime(), 40 * 86_400));
        fleet[name].spawn(&["up"]);
    }
    for name in ["bridge", "engine"] {
        fleet[name].wait_until_ready().await;
    }
    let (bridge, engine) = (&fleet["bridge"], &fleet["engine"]);
    let end = whole.len();
    let flipped = [30, 56, 60, end / 2, end - 200, end - 100, end - 10, end - 1].map(|at| {
        let mut bytes = whole.clone();
        bytes[at] ^= 1;
        bytes
    });
    let cut = [21, 40, 55, end / 2, end - 1].map(|length| whole[..length].to_vec());
    for bytes in flipped.into_iter().chain(cut).chain([[&whole[..], &[0]].concat()]) {
        std::fs::write(path(engine, "damaged"), bytes).unwrap();
        assert_refused(engine, "damaged", "altered or cut short").await;
    }
    std::fs::write(path(engine, "empty"), "").unwrap();
    assert_refused(engine, "empty", "not a file that").await;
    assert_refused(engine, "brief", "expired at").await;
    assert!(!engine.run_line("get").await.ok().contains("count"));

    let applied = import(engine, "new").await.ok();
    for text in ["Applied", "new components: 3", "secret values (token)", "starts it"] {
        assert!(applied.contains(text), "{applied}");
    }
    for node in [bridge, engine] {
        wait_for_text(node, "till.mesh", "/currency", "USD").await;
        wait_for_text(node, "web.mesh", "/mode", "fast").await;
        node.wait_for_response("count.mesh", CHANGE_TIMEOUT).await;
    }
    wait_for_text(bridge, "till.mesh", "/token", "first").await;
    assert!(import(engine, "new").await.ok().contains("already applied"));
    let imports = audited(engine, "sites import").await;
    assert!(imports.len() == 1 && imports[0].contains(id), "{imports:?}");

    // The other node knows the last file, also alone and after a crash.
    assert_refused(bridge, "old", "older than the last").await;
    fleet["engine"].kill();
    fleet["bridge"].kill();
    fleet["bridge"].up().await;
    assert_refused(&fleet["bridge"], "old", "older than the last").await;
    assert!(import(&fleet["bridge"], "new").await.ok().contains("already applied"));
}

/// Writes a file with the cloud's records, which `sites export` would refuse to write.
async fn write_file(
    cloud: &Node,
    file: &str,
    (key, created): (&SecretKey, u64),
    component: Option<(Hash, &[u8])>,
) {
    let operator = read_key_file(&cloud.dir.path().join("operator.key")).unwrap().public();
    let plan: SiteExportPlan = cloud.get(&format!("/v1/site-exports/ship?signer={operator}")).await;
    let records: Vec<_> =
        plan.records.iter().map(|record| BASE64.decode(record.as_bytes()).unwrap()).collect();
    let mut out = std::fs::File::create(path(cloud, file)).unwrap();
    let mut writer = Writer::start(&mut out, plan.mesh, &records).unwrap();
    if let Some((hash, bytes)) = component {
        writer.start_component(hash, bytes.len() as u64).unwrap();
        writer.write_chunk(bytes).unwrap();
    }
    writer.finish(key, "ship", Wall(created), Wall(created) + secs(3_600)).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_node_checks_the_mesh_the_zone_the_signer_and_each_component() {
    let _permit = acquire_permit().await;
    let mut fleet = cloud_and_ship(&["ship"]).await;
    deploy(&fleet["cloud"], ("web", "hello-http", "1.0.0"), AT_SITES, "").await;
    wait_until_reported(&fleet["cloud"], &["web current"]).await;
    let cloud = &fleet["cloud"];
    let grant = async |file: &str| {
        cloud.run_line(&format!("grant --role operate --key-file {}", path(cloud, file))).await.ok();
        read_key_file(path(cloud, file).as_ref()).unwrap()
    };
    let stolen = grant("stolen.key").await;
    wait_for("the ship has the grant", CHANGE_TIMEOUT, async || {
        let report: Value = fleet["ship"].get(&format!("/v1/keys/{}", stolen.public())).await;
        (report["isUnknown"] == false).then_some(())
    })
    .await;
    fleet.down("ship").await;

    let cloud = &fleet["cloud"];
    let signed_by = |file: &str| format!("--operator-key {}", path(cloud, file));
    export(cloud, "before-revocation", &signed_by("stolen.key")).await;
    cloud.run_line(&format!("revoke {}", stolen.public())).await.ok();
    let refusal =
        cloud.run_line(&format!("sites export ship {} {}", path(cloud, "x"), signed_by("stolen.key"))).await;
    assert!(refusal.failed().contains("it was revoked"));
    write_file(cloud, "with-revocation", (&stolen, now_ms()), None).await;
    write_file(cloud, "stranger", (&SecretKey::from_bytes([7; 32]), now_ms()), None).await;
    let operator = read_key_file(&cloud.dir.path().join("operator.key")).unwrap();
    write_file(cloud, "future", (&operator, now_ms() + 3_600_000), None).await;
    write_file(cloud, "unnamed", (&operator, now_ms()), Some((Hash::of(b"x"), b"x"))).await;
    let mut component = std::fs::read(path(cloud, "hello-http-1.0.0.wasm")).unwrap();
    let hash = Hash::of(&component);
    component[1_000] ^= 1;
    write_file(cloud, "swapped", (&operator, now_ms()), Some((hash, &component))).await;
    cloud.run_line(&format!("sites export cloud {}", path(cloud, "other-zone"))).await.ok();
    assert!(
        cloud
            .run_line(&format!("sites export shop {}", path(cloud, "x")))
            .await
            .failed()
            .contains("no report")
    );
    let occupied = cloud.run_line(&format!("sites export ship {}", path(cloud, "stolen.key"))).await.failed();
    assert!(occupied.contains("exists and is not"), "{occupied}");
    cloud.run_line(&format!("grant --role operate --key-file {}", path(cloud, "new.key"))).await.ok();
    export(cloud, "granted", &signed_by("new.key")).await;
    let other = Mesh::start(&[("other", &["--zone=ship"])]).await;
    other.nodes[0].run_line(&format!("sites export ship {}", path(cloud, "other-mesh"))).await.ok();

    for (role, is_allowed) in [("deployer", false), ("admin", true)] {
        let user = User::new(role).invited(cloud, &format!("--role {role} --all-namespaces")).await;
        let export = user.run(&format!("sites export cloud own {}", signed_by("new.key"))).await;
        let import = user.run(&format!("sites import {}", path(cloud, "other-zone"))).await;
        for output in [export, import] {
            assert_eq!(
                (output.code == Some(0), output.stderr.contains("may not")),
                (is_allowed, !is_allowed),
                "{output:?}"
            );
        }
        assert!(user.run("sites export ship own").await.failed().contains("may not"));
    }
    fleet["cloud"].kill();

    fleet["ship"].up().await;
    let ship = &fleet["ship"];
    for (file, reason) in [
        ("other-mesh", "for another mesh"),
        ("other-zone", "for the zone \"cloud\""),
        ("stranger", "no operator key"),
        ("with-revocation", "it was revoked"),
        ("future", "correct the clocks"),
        ("unnamed", "no release names"),
        ("swapped", "does not match its signed hash"),
    ] {
        assert_refused(ship, file, reason).await;
    }
    let report: Value = ship.get(&format!("/v1/keys/{}", stolen.public())).await;
    assert_eq!(report["isRevoked"], false, "a refused file has changed the node");
    import(ship, "granted").await.ok();
    assert_refused(ship, "before-revocation", "it was revoked").await;

    // A node without any records has nothing but the file.
    fleet["ship"].kill();
    fleet["ship"].spawn(&["up", "--fresh-store"]);
    fleet["ship"].wait_until_ready().await;
    import(&fleet["ship"], "granted").await.ok();
    fleet["ship"].wait_for_response("web.mesh", CHANGE_TIMEOUT).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_follows_holds_waves_and_deviations_and_names_the_components_that_are_missing() {
    let _permit = acquire_permit().await;
    let mut fleet = cloud_and_ship(&["ship"]).await;
    let cloud = &fleet["cloud"];
    let with_config = format!("{AT_SITES}uses: {{ config: {{ mode: fast }} }}\n");
    for name in ["fixed", "waved", "web"] {
        deploy(cloud, (name, "read-config", "1.0.0"), &with_config.replace("fast", "slow"), "").await;
    }
    wait_until_reported(cloud, &["fixed current", "waved current", "web current"]).await;
    fleet.down("ship").await;

    let cloud = &fleet["cloud"];
    export(cloud, "lean", "").await;
    assert_eq!(listed(&export(cloud, "all", "--all").await, "components", "version"), ["fixed 1.0.0"]);
    deploy(cloud, ("fixed", "read-config", "1.0.1"), &with_config, "--site ship").await;
    let waves = format!("{with_config}update: {{ waves: [{{ labels: [ring=lab], approve: true }}] }}\n");
    deploy(cloud, ("waved", "read-config", "2.0.0"), &waves, "").await;
    cloud.run_line("sites hold ship").await.ok();
    deploy(cloud, ("web", "read-config", "2.0.0"), &with_config, "").await;
    let held = export(cloud, "held", "").await;
    assert_eq!(listed(&held, "workloads", "effect"), ["fixed deviates", "waved held", "web held"]);
    assert_eq!(listed(&held, "components", "version"), ["fixed 1.0.1", "waved 2.0.0"]);
    cloud.run_line("sites release ship").await.ok();
    let effects = ["fixed deviates", "waved waiting", "web updates"];
    assert_eq!(listed(&export(cloud, "released", "").await, "workloads", "effect"), effects);

    for name in ["cloud", "ship"] {
        fleet[name].kill();
        std::fs::remove_dir_all(fleet[name].dir.blobs()).unwrap();
    }
    fleet["ship"].up().await;
    let ship = &fleet["ship"];
    assert_refused(ship, "lean", "sites export ship FILE --all").await;
    import(ship, "all").await.ok();
    wait_for_text(ship, "web.mesh", "/mode", "slow").await;
    let result: Value = ship.run(&["sites", "import", &path(ship, "held"), "-o", "json"]).await.json();
    assert_eq!(result["workloads"], held["workloads"]);
    wait_for_text(ship, "fixed.mesh", "/mode", "fast").await;
    wait_for_text(ship, "web.mesh", "/mode", "slow").await;
    let result: Value = ship.run(&["sites", "import", &path(ship, "released"), "-o", "json"]).await.json();
    assert_eq!(listed(&result, "workloads", "effect"), effects);
    wait_for_text(ship, "web.mesh", "/mode", "fast").await;
    wait_for_text(ship, "waved.mesh", "/mode", "slow").await;
    fleet["ship"].kill();

    fleet["cloud"].up().await;
    let file = path(&fleet["cloud"], "incomplete");
    let error = fleet["cloud"].run(&["sites", "export", "ship", &file]).await.failed();
    assert!(error.contains("cannot get the component of fixed 1.0.1"), "{error}");
    assert!(!std::path::Path::new(&file).exists());
}
