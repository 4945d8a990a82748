//! Tests of services, stores and schedules that exist in each site. The guide `sites` covers outages.

use crate::replacement::{get, put};
use crate::support::{CHANGE_TIMEOUT, Fleet, Node, acquire_permit, http_put, manifest, secs, wait_for};
use orbweave_node::api::types::Status;
use serde_json::Value;

const AT_SITES: &str = "perSite: true\nplacement: { requires: [tier=site] }\n";

async fn cloud_and_sites(sites: &[&str]) -> Fleet {
    let mut fleet = Fleet::create("cloud", &["--zone=cloud", "--label=tier=cloud"]).await;
    for site in sites {
        join_site(&mut fleet, site).await;
    }
    fleet
}

async fn join_site(fleet: &mut Fleet, site: &str) {
    fleet.join(site, &[&format!("--zone={site}"), "--label=tier=site"]).await;
    wait_for("the cloud lists the site", CHANGE_TIMEOUT, async || {
        fleet["cloud"].run(&["sites"]).await.stdout.contains(site).then_some(())
    })
    .await;
}

async fn wait_for_body(node: &Node, host: &str, path: &str, (status, body): (u16, &[u8])) {
    wait_for(&format!("{status} from {host}{path} on {}", node.name), CHANGE_TIMEOUT, async || {
        let (found, bytes) = get(node, host, path).await;
        (found == status && (status != 200 || bytes.trim_ascii_end() == body)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_site_has_its_own_settings_and_exclusive_work_and_rolls_back_by_itself() {
    let _permit = acquire_permit().await;
    let mut fleet = cloud_and_sites(&["ship"]).await;
    for site in ["ship", "plant"] {
        fleet["cloud"].set_secret(&format!("token-at-{site}"), &format!("of {site}")).await;
    }
    let spec = format!(
        "{AT_SITES}route: {{ host: till.mesh }}\nsites: {{ ship: {{ config: {{ currency: USD }} }} }}\n\
         uses: {{ config: {{ currency: EUR }}, secrets: [{{ name: token, perSite: true }}] }}\n"
    );
    fleet["cloud"].deploy(&manifest("till", "read-config", &spec)).await;
    let spec =
        format!("{AT_SITES}partition: {{ class: exclusive, lease: 2s }}\nroute: {{ host: count.mesh }}\n");
    fleet["cloud"].deploy(&manifest("count", "counter", &spec)).await;
    join_site(&mut fleet, "plant").await;
    for (site, currency) in [("ship", "USD"), ("plant", "EUR")] {
        for (key, value) in
            [("/currency", currency), ("/orbweave.site", site), ("/token", &format!("of {site}"))]
        {
            wait_for_body(&fleet[site], "till.mesh", key, (200, value.as_bytes())).await;
        }
        assert_eq!(fleet[site].wait_for_response("count.mesh", CHANGE_TIMEOUT).await.trim(), "1", "{site}");
    }

    let (cloud, file) = (&fleet["cloud"], fleet.mesh.root.path().join("till.yaml"));
    let broken = format!("{AT_SITES}route: {{ host: till.mesh }}\nhealth: /\n");
    std::fs::write(&file, manifest("till", "trap-on-call", &broken)).unwrap();
    cloud.run_line(&format!("deploy -f {}", file.display())).await.ok();
    let status = cloud.run_line("rollout status till --wait").await;
    assert!(status.code == Some(1) && status.stdout.contains("rolled back"), "{}", status.stdout);

    std::fs::write(
        &file,
        manifest("typo", "hello-http", "perSite: true\nplacement: { requires: [tier=sit] }\n"),
    )
    .unwrap();
    let warning = cloud.run_line(&format!("deploy -f {}", file.display())).await.stderr;
    assert!(warning.contains("no site in reach has a node"), "{warning}");
    assert!(cloud.run_line("doctor").await.stdout.contains("no site has a node for typo"));

    cloud.run_line("delete count --data").await.ok();
    let left: Value = cloud.get("/v1/site-workloads").await;
    assert!(!left.to_string().contains("count-at"), "{left}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn containers_are_mirrored_with_their_deletions_and_backed_up_from_the_mirror() {
    let _permit = acquire_permit().await;
    let mut fleet = cloud_and_sites(&["ship"]).await;
    let service = |name: &str, place: &str, container: &str| {
        let spec = format!(
            "{place}uses: {{ blobstore: {{ objects: {container} }} }}\nroute: {{ host: {name}.mesh }}\n"
        );
        manifest(name, "keep-object", &spec)
    };
    let in_cloud = "placement: { requires: [tier=cloud] }\n";
    for text in [
        service("office", in_cloud, "{ shared: charts }"),
        service("charts", AT_SITES, "{ mirror: charts }"),
        service("log", AT_SITES, "{ mirrorTo: [tier=cloud] }"),
    ] {
        fleet["cloud"].deploy(&text).await;
    }
    let (cloud, ship, chart) = (&fleet["cloud"], &fleet["ship"], vec![7; 3 << 20]);
    for name in ["/north", "/south"] {
        put(cloud, "office.mesh", name, &chart).await;
        wait_for_body(ship, "charts.mesh", name, (200, &chart)).await;
    }
    crate::support::http_with_method(cloud.ingress(), "office.mesh", "DELETE", "/south").await.unwrap();
    wait_for_body(ship, "charts.mesh", "/south", (404, b"")).await;
    let refusal = http_put(ship.ingress(), "charts.mesh", "/east", vec![1]).await.unwrap().text();
    assert!(refusal.contains("the zone cloud"), "{refusal}");
    put(ship, "log.mesh", "/monday", b"calm").await;
    let read = "store get log-at-ship@mirror/objects monday";
    wait_for("the cloud's mirror", CHANGE_TIMEOUT, async || {
        (cloud.run_line(read).await.stdout == "calm").then_some(())
    })
    .await;

    fleet["cloud"].kill();
    fleet["ship"].kill();
    fleet["ship"].up().await;
    wait_for_body(&fleet["ship"], "charts.mesh", "/north", (200, &chart)).await;
    fleet["ship"].kill();
    fleet["cloud"].up().await;
    wait_for("the mirror's age is shown", CHANGE_TIMEOUT, async || {
        let mirrors: Vec<Value> = fleet["cloud"].get("/v1/mirrors").await;
        mirrors.iter().all(|mirror| mirror["inSync"] == false).then_some(())
    })
    .await;
    let doctor = fleet["cloud"].run(&["doctor"]).await.stdout;
    assert!(!doctor.contains("--data"), "{doctor}");
    let root = fleet.mesh.root.path().display();
    let backup = format!("backup {root}/mesh.backup --key {root}/backup.key --skip-unreadable -o json");
    let summary: Value = fleet["cloud"].run_line(&backup).await.json();
    assert!(summary["omitted"].to_string().contains("its mirror is used"), "{summary}");
    assert!(summary["stores"].as_array().unwrap().iter().all(|store| store["keys"] == 1), "{summary}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drain_hands_over_the_last_mirror_of_a_lost_site_or_says_to_keep_the_disk() {
    const VAULT: &[&str] = &["--zone=cloud", "--label=tier=vault"];
    let _permit = acquire_permit().await;
    let mut fleet = cloud_and_sites(&["ship"]).await;
    fleet.join("old", VAULT).await;
    let old = fleet["old"].get::<Status>("/v1/status").await.node;
    let uses = "uses: { keyvalue: { default: { mirrorTo: [tier=vault] } } }";
    let spec = format!("{AT_SITES}route: {{ host: till.mesh }}\n{uses}\n");
    fleet["cloud"].deploy(&manifest("till", "keep-value", &spec)).await;
    put(&fleet["ship"], "till.mesh", "/sale", b"coffee").await;
    let read = "store get till-at-ship@mirror /sale";
    wait_for("the mirror", CHANGE_TIMEOUT, async || {
        (fleet["old"].run_line(read).await.stdout == "coffee").then_some(())
    })
    .await;
    fleet["ship"].kill();
    let drain = async |fleet: &Fleet| fleet["cloud"].run_line("drain old --wait").await;
    wait_for("the drain names the mirror", CHANGE_TIMEOUT, async || {
        let notes = drain(&fleet).await.stderr;
        notes.contains("the mirror of till-at-ship: keep the disk of old").then_some(())
    })
    .await;
    fleet.down("old").await;
    wait_for("the drain of the stopped node names it too", CHANGE_TIMEOUT, async || {
        let notes = fleet["cloud"].get::<Value>(&format!("/v1/nodes/{old}/drain")).await["notes"].to_string();
        notes.contains("the data of the mirror of till-at-ship").then_some(())
    })
    .await;

    fleet["old"].up().await;
    fleet.join("new", VAULT).await;
    wait_for("the drain needs no disk", CHANGE_TIMEOUT, async || {
        drain(&fleet).await.stderr.contains("no data is lost").then_some(())
    })
    .await;
    fleet["old"].kill();
    assert_eq!(fleet["new"].run_line(read).await.ok(), "coffee");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_schedule_runs_in_each_site_with_the_store_of_that_site() {
    let _permit = acquire_permit().await;
    let mut fleet = cloud_and_sites(&["ship"]).await;
    let uses = "uses: { keyvalue: { default: { shared: sales } } }";
    let spec = format!("{AT_SITES}route: {{ host: till.mesh }}\n{uses}\n");
    fleet["cloud"].deploy(&manifest("till", "keep-value", &spec)).await;
    let program = concat!(env!("CARGO_MANIFEST_DIR"), "/wasm/tests/guests/built/try-stores.wasm");
    let job = format!(
        "{{ component: {program}, args: ['1', '', set, /total, '7'], requires: [tier=site], {uses} }}"
    );
    let file = fleet.mesh.root.path().join("sum.yaml");
    let head = "apiVersion: orbweave.dev/v1alpha1\nkind: Jobs\nmetadata: { name: sum }";
    std::fs::write(&file, format!("{head}\nspec: {{ jobs: {{ sum: {job} }} }}\n")).unwrap();
    let set = ["schedule", "set", "sum", "--cron", "* * * * *", "-f", file.to_str().unwrap(), "--per-site"];
    assert!(fleet["cloud"].run(&set).await.ok().contains("in each site"));
    assert!(fleet["cloud"].run(&set[..7]).await.failed().contains("--per-site"));
    join_site(&mut fleet, "plant").await;
    for site in ["ship", "plant"] {
        wait_for("the site has started the schedule", CHANGE_TIMEOUT, async || {
            (fleet[site].get::<Value>("/v1/schedules").await[0]["zone"] == site).then_some(())
        })
        .await;
        put(&fleet[site], "till.mesh", "/total", b"0").await;
    }
    fleet["cloud"].kill();
    for site in ["ship", "plant"] {
        wait_for("a job has written the total", secs(150), async || {
            (get(&fleet[site], "till.mesh", "/total").await.1 == b"7").then_some(())
        })
        .await;
    }
}
