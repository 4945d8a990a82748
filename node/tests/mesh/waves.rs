//! Tests of updates across sites: waves, holds, deviations and canaries.

use crate::replacement::get;
use crate::support::{
    CHANGE_TIMEOUT, CommandOutput, Fleet, Node, acquire_all_permits, acquire_permit, is_nightly, manifest,
    wait_for,
};
use orbweave_node::api::fleet::{self, FleetWorkload, SiteRevision, SiteStage};
use serde_json::Value;
use std::time::Instant;

const PER_SITE: &str = "perSite: true\nplacement: { requires: [tier=site] }\nroute: { host: till.mesh }";
const EACH_NODE: &str =
    "replicas: each-node\nplacement: { requires: [tier=site] }\nroute: { host: till.mesh }";
const WAIT: &str = "--wait --timeout 4m";

/// Creates a cloud and sites of one node. Each has its name as the label `ring`.
async fn cloud_and_sites(sites: &[&str]) -> Fleet {
    let mut fleet = Fleet::create("cloud", &["--zone=cloud"]).await;
    for site in sites {
        fleet
            .join(site, &[&format!("--zone={site}"), "--label=tier=site", &format!("--label=ring={site}")])
            .await;
    }
    wait_for_reports(&fleet["cloud"], sites.len() + 1).await;
    fleet
}

async fn wait_for_reports(hub: &Node, count: usize) {
    wait_for("all sites report", CHANGE_TIMEOUT, async || {
        let view: fleet::Fleet = hub.get("/v1/fleet").await;
        (view.sites.iter().filter(|site| site.in_reach && site.reported_ms.is_some()).count() == count)
            .then_some(())
    })
    .await;
}

async fn run_with_manifest(node: &Node, command: &str, guest: &str, spec: &str) -> CommandOutput {
    let file = node.dir.path().join("till.yaml");
    std::fs::write(&file, manifest("till", guest, spec)).unwrap();
    node.run_line(&format!("{command} -f {}", file.display())).await
}

/// Deploys `till`, waits for it, and returns the notes.
async fn deploy(node: &Node, guest: &str, spec: &str) -> String {
    let output = run_with_manifest(node, &format!("deploy {WAIT}"), guest, spec).await;
    assert_eq!(output.code, Some(0), "{}", output.stderr);
    output.stderr
}

async fn till(node: &Node) -> FleetWorkload {
    node.get::<fleet::Fleet>("/v1/fleet?workload=till").await.workloads.remove(0)
}

async fn wait_for_site(hub: &Node, site: &str, is_expected: impl Fn(&SiteRevision) -> bool) {
    wait_for(&format!("the report of {site}"), CHANGE_TIMEOUT, async || {
        till(hub).await.sites.iter().any(|of| of.site == site && is_expected(of)).then_some(())
    })
    .await;
}

async fn answers(node: &Node, path: &str, start: &str) -> bool {
    get(node, "till.mesh", path).await.1.starts_with(start.as_bytes())
}

async fn wait_for_answer(node: &Node, path: &str, start: &str) {
    let description = format!("{} answers {start}", node.name);
    wait_for(&description, CHANGE_TIMEOUT, async || answers(node, path, start).await.then_some(())).await;
}

/// Returns whether a node has ever tried to start a revision that fails.
async fn has_seen_failure(node: &Node) -> bool {
    node.events()
        .await
        .iter()
        .any(|event| event.text.contains("is rolled back") && !event.text.contains("all sites"))
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in:\n{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waves_wait_for_an_approval_and_a_bad_revision_stays_in_the_first() {
    let _permit = acquire_permit().await;
    let mut fleet = cloud_and_sites(&["lab", "ship", "plant"]).await;
    let spec = |greeting: &str| {
        let waves = "[{ name: lab, labels: [ring=lab] }, { sites: 1, approve: true }]";
        format!(
            "{EACH_NODE}\nhealth: /\nenv: {{ GREETING: {greeting} }}\nupdate: {{ settle: 200ms, waves: {waves} }}"
        )
    };
    let cloud = &fleet["cloud"];
    assert_has(
        &run_with_manifest(cloud, "plan", "hello-http", &spec("one")).await.stdout,
        "sites 1, needs approval",
    );
    assert_has(&deploy(cloud, "hello-http", &spec("one")).await, "3 of 3 sites");
    assert_has(&deploy(cloud, "hello-http", &spec("two")).await, "rollout approve till");
    assert!(answers(&fleet["lab"], "/", "two").await && answers(&fleet["ship"], "/", "one").await);
    assert_has(&deploy(cloud, "hello-http", &spec("three")).await, "had not passed its waves");
    assert_eq!(till(cloud).await.previous_generation, Some(1));
    assert_has(&cloud.run_line("rollout status till").await.ok(), "needs approval");
    assert!(answers(&fleet["ship"], "/", "one").await && answers(&fleet["plant"], "/", "one").await);
    cloud.run_line("rollout approve till").await.ok();
    cloud.run_line("rollout approve till").await.failed();
    assert_has(&run_with_manifest(cloud, "deploy", "hello-http", &spec("three")).await.ok(), "unchanged");
    let status: Value = cloud.run_line(&format!("rollout status till {WAIT} -o json")).await.json();
    assert_eq!(
        (&status["state"], &status["outlook"]["state"]),
        (&"complete".into(), &"complete".into()),
        "{status}"
    );
    assert!(answers(&fleet["ship"], "/", "three").await && answers(&fleet["plant"], "/", "three").await);

    fleet["ship"].kill();
    let failure =
        run_with_manifest(&fleet["cloud"], &format!("deploy {WAIT}"), "trap-on-call", &spec("bad")).await;
    assert_has(&failure.failed(), "failed in lab, and the sites are rolled back to generation 4");
    fleet["cloud"].run_line("rollout skip till").await.failed();
    fleet["ship"].up().await;
    for site in ["ship", "plant", "lab"] {
        let stage = if site == "lab" { SiteStage::Failed } else { SiteStage::Stopped };
        wait_for_site(&fleet["cloud"], site, |of| of.stage == Some(stage)).await;
        wait_for_answer(&fleet[site], "/", "three").await;
        assert_eq!(has_seen_failure(&fleet[site]).await, site == "lab", "{site}");
    }
    fleet["cloud"].run_line("rollout undo till").await.ok();
    assert_eq!(till(&fleet["cloud"]).await.previous_generation, Some(4));
    assert_has(&fleet["cloud"].run_line(&format!("rollout status till {WAIT}")).await.ok(), "is rolled out");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_of_the_configuration_goes_through_the_waves_and_can_be_undone() {
    let _permit = acquire_permit().await;
    let fleet = cloud_and_sites(&["lab", "ship"]).await;
    let (cloud, lab, ship) = (&fleet["cloud"], &fleet["lab"], &fleet["ship"]);
    let spec = |unit: &str| {
        let update = "update: { settle: 200ms, waves: [{ labels: [ring=lab], wait: 1h }] }";
        format!("{PER_SITE}\nuses: {{ config: {{ unit: {unit} }} }}\n{update}")
    };
    deploy(cloud, "read-config", &spec("knots")).await;
    run_with_manifest(cloud, "deploy", "read-config", &spec("miles")).await.ok();
    wait_for_answer(lab, "/unit", "miles").await;
    cloud.run_line("scale till 2").await.ok();
    wait_for_site(cloud, "ship", |of| of.stage == Some(SiteStage::Waiting) && of.running == 2).await;
    wait_for("the wave's wait is shown", CHANGE_TIMEOUT, async || {
        cloud.run_line("rollout status till").await.ok().contains("must stay healthy").then_some(())
    })
    .await;
    assert!(answers(ship, "/unit", "knots").await);
    cloud.run_line("rollout skip till").await.ok();
    cloud.run_line(&format!("rollout status till {WAIT}")).await.ok();
    assert!(answers(ship, "/unit", "miles").await);
    cloud.run_line("rollout undo till").await.ok();
    wait_for_answer(lab, "/unit", "knots").await;
    assert!(answers(ship, "/unit", "miles").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_site_holds_updates_while_it_downloads_and_deviates_while_it_is_cut_off() {
    let _permit = acquire_permit().await;
    let mut fleet = cloud_and_sites(&["ship", "plant"]).await;
    let spec =
        |greeting: &str| format!("{PER_SITE}\nenv: {{ GREETING: {greeting} }}\nupdate: {{ settle: 200ms }}");
    let (cloud, ship, plant) = (&fleet["cloud"], &fleet["ship"], &fleet["plant"]);
    deploy(cloud, "echo-body", &spec("one")).await;
    assert_has(&cloud.run_line("sites hold shop").await.failed(), "there is no site");
    cloud.run_line("sites hold ship --reason storm").await.ok();
    cloud
        .run(&["sites", "window", "plant", "--cron", "0 0 29 2 *", "--for", "1m", "--timezone", "Asia/Tokyo"])
        .await
        .ok();
    let notes = deploy(cloud, "hello-http", &spec("two")).await;
    assert_has(&notes, "holding updates: ship");
    assert_has(&notes, "outside their update window: plant");
    wait_for_site(cloud, "ship", |of| of.download_percent == Some(100)).await;
    assert!(!answers(ship, "/", "two").await && !answers(plant, "/", "two").await);
    assert_has(&cloud.run_line("rollout status till").await.ok(), "held: storm");
    assert_has(&cloud.run_line("get").await.stderr, "1 held");
    for (line, site) in [("sites window plant --none", plant), ("sites release ship", ship)] {
        cloud.run_line(line).await.ok();
        wait_for_answer(site, "/", "two").await;
    }

    let wider = format!("{}\nreplicas: 2", spec("two").replace("till.mesh", "shop.mesh"));
    let refusal = run_with_manifest(cloud, "deploy --site plant", "hello-http", &wider).await.failed();
    assert_has(&refusal, "cannot differ in one site: spec.route.host, spec.replicas (in each site)");
    let fix = format!("{}\nuses: {{ config: {{ unit: fixed }} }}", spec("two"));
    run_with_manifest(cloud, &format!("deploy --site plant {WAIT}"), "read-config", &fix).await.ok();
    assert!(answers(plant, "/unit", "fixed").await && answers(ship, "/", "two").await);
    let broken = format!("{}\nhealth: /", spec("two"));
    run_with_manifest(cloud, "deploy --site plant --wait --timeout 5s", "trap-on-call", &broken)
        .await
        .failed();
    assert_has(&cloud.run_line("rollout status till").await.ok(), "the fix does not run");
    assert_has(&cloud.run_line("doctor").await.stdout, "the fix does not run");
    fleet["plant"].kill();
    fleet["plant"].up().await;
    let (cloud, plant) = (&fleet["cloud"], &fleet["plant"]);
    // The first fix runs again, with the configuration of the second.
    wait_for_answer(plant, "/unit", "there is no unit").await;
    assert_has(&cloud.run_line("doctor").await.stdout, "rollout rejoin till --site plant`");
    cloud.run_line("rollout rejoin till --site plant").await.ok();
    wait_for_answer(plant, "/", "two").await;

    fleet["cloud"].kill();
    fleet["plant"].kill();
    run_with_manifest(&fleet["ship"], &format!("deploy --site ship {WAIT}"), "hello-http", &spec("local"))
        .await
        .ok();
    fleet["cloud"].up().await;
    wait_for_site(&fleet["cloud"], "ship", |of| of.deviation.is_some()).await;
    let notes = run_with_manifest(&fleet["cloud"], "deploy", "hello-http", &spec("three")).await.stderr;
    assert_has(&notes, "rollout rejoin till --site ZONE`: ship");
    wait_for_site(&fleet["cloud"], "ship", |of| of.stage == Some(SiteStage::Deviating)).await;
    assert!(answers(&fleet["ship"], "/", "local").await);
    fleet["cloud"].run_line("rollout rejoin till --site ship").await.ok();
    wait_for_answer(&fleet["ship"], "/", "three").await;
    let audit = fleet["cloud"].run_line("audit").await.ok();
    for action in ["sites hold", "sites release", "sites window", "deploy --site", "rollout rejoin"] {
        assert_has(&audit, action);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holds_and_deviations_outlast_their_key_and_a_restore_but_deviations_no_deletion() {
    let _permit = acquire_permit().await;
    let mut fleet = Fleet::create("ship", &["--zone=ship", "--label=tier=site"]).await;
    let (ship, root) = (&fleet["ship"], fleet.mesh.root.path().display().to_string());
    deploy(ship, "echo-body", EACH_NODE).await;
    let granted = ship.run_line(&format!("grant --role operate --key-file {root}/leaver.key")).await.ok();
    let as_leaver = format!("--operator-key {root}/leaver.key");
    ship.run_line(&format!("sites hold ship --reason storm {as_leaver}")).await.ok();
    run_with_manifest(ship, &format!("deploy --site ship {as_leaver} {WAIT}"), "hello-http", EACH_NODE)
        .await
        .ok();
    let leaver = granted.split(' ').next().unwrap();
    assert_has(&ship.run_line(&format!("revoke {leaver} --resign")).await.ok(), "till@ship");
    ship.run_line(&format!("backup {root}/mesh.backup --key {root}/backup.key")).await.ok();
    fleet["ship"].kill();

    let mut restored = Node::new(fleet.mesh.root.path(), "restored", &["--zone=ship", "--label=tier=site"]);
    restored.spawn(&["restore", &format!("{root}/mesh.backup"), "--key", &format!("{root}/backup.key")]);
    restored.wait_until_ready().await;
    wait_for_answer(&restored, "/", "Hello").await;
    assert_has(&restored.run_line("sites hold ship").await.ok(), "already holds");
    restored.run_line("delete till").await.ok();
    deploy(&restored, "echo-body", EACH_NODE).await;
    assert_eq!(till(&restored).await.sites[0].deviation, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_site_falls_back_to_its_earlier_revision_until_that_revisions_author_is_revoked() {
    let _permit = acquire_permit().await;
    let mut fleet = Fleet::create("ship", &["--zone=ship", "--label=tier=site"]).await;
    let (ship, root) = (&fleet["ship"], fleet.mesh.root.path().display().to_string());
    deploy(ship, "echo-body", EACH_NODE).await;
    let grant = async |name: &str| {
        let granted = ship.run_line(&format!("grant --role operate --key-file {root}/{name}.key")).await.ok();
        granted.split(' ').next().unwrap().to_owned()
    };
    let (author, other) = (grant("author").await, grant("other").await);
    let as_author = format!("deploy --site ship --operator-key {root}/author.key {WAIT}");
    run_with_manifest(ship, &as_author, "hello-http", EACH_NODE).await.ok();
    let broken = format!("{EACH_NODE}\nhealth: /");
    run_with_manifest(ship, "deploy --site ship --wait --timeout 5s", "trap-on-call", &broken).await.failed();
    ship.run_line(&format!("revoke {other}")).await.ok();
    fleet["ship"].kill();
    fleet["ship"].up().await;
    let ship = &fleet["ship"];
    wait_for_answer(ship, "/", "Hello").await;

    ship.run_line(&format!("revoke {author}")).await.ok();
    fleet["ship"].kill();
    fleet["ship"].up().await;
    let ship = &fleet["ship"];
    wait_for("status to report the outage", CHANGE_TIMEOUT, async || {
        let status = ship.run_line("status").await;
        (status.stdout + &status.stderr).contains("till is down in ship").then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_canary_gets_its_share_of_the_requests_until_it_is_promoted() {
    const REQUESTS: usize = 400;
    let _permit = acquire_permit().await;
    let mut fleet = Fleet::create("a", &["--zone=cloud", "--label=tier=cloud"]).await;
    fleet.join("b", &["--zone=cloud", "--label=tier=cloud"]).await;
    fleet.join("far", &["--zone=far"]).await;
    let spec = |greeting: &str| {
        let update = "update: { maxUnavailable: 1, settle: 200ms, canary: 70% }";
        format!(
            "replicas: 4\nplacement: {{ requires: [tier=cloud] }}\nroute: {{ host: till.mesh }}\nenv: {{ GREETING: {greeting} }}\n{update}"
        )
    };
    deploy(&fleet["a"], "hello-http", &spec("old")).await;
    assert_has(&deploy(&fleet["a"], "hello-http", &spec("new")).await, "canary in 1 of 4 replicas, with 70%");
    for node in fleet.running() {
        wait_for_answer(node, "/", "new").await;
        let mut count = 0;
        for _ in 0..REQUESTS {
            count += usize::from(answers(node, "/", "new").await);
        }
        // The standard deviation is 9. Without a share, the canary would get at most half.
        println!("{count} of {REQUESTS} requests through {} reached the canary", node.name);
        assert!((235..=325).contains(&count), "{count} through {}", node.name);
    }
    assert_has(&fleet["a"].run_line("scale till 1").await.failed(), "would get all requests");
    fleet["a"].run_line("rollout promote till").await.ok();
    assert_has(
        &fleet["a"].run_line(&format!("rollout status till {WAIT}")).await.ok(),
        "4 of 4 replicas run it",
    );
}

/// At night there are 20 leaves, of which a fifth are offline. A wave waits 90 seconds for those.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaves_take_only_good_revisions_while_some_are_offline_and_a_cloud_is_lost() {
    let _permit = if is_nightly() { acquire_all_permits().await } else { acquire_permit().await };
    let sites: Vec<String> =
        (0..if is_nightly() { 20 } else { 2 }).map(|number| format!("site{number}")).collect();
    let offline = || sites.iter().skip(4).step_by(5);
    let mut fleet = Fleet::create("east", &["--zone=east"]).await;
    fleet.join("west", &["--zone=west"]).await;
    for (number, site) in sites.iter().enumerate() {
        let (zone, ring) = (format!("--zone={site}"), format!("--label=ring={number}"));
        let mut node =
            Node::new(fleet.mesh.root.path(), site, &[&zone, &ring, "--label=tier=site", "--leaf"]);
        let ticket = fleet["east"].run_line("ticket create").await.ok();
        node.spawn(&["join", ticket.split_whitespace().last().unwrap(), "--name", site]);
        node.wait_until_ready().await;
        fleet.mesh.nodes.push(node);
    }
    wait_for_reports(&fleet["east"], sites.len() + 2).await;
    let spec = |greeting: &str| {
        let waves = "[{ name: lab, labels: [ring=0] }, { share: 25%, wait: 2s }]";
        format!(
            "{PER_SITE}\nhealth: /\nenv: {{ GREETING: {greeting} }}\nupdate: {{ settle: 200ms, waves: {waves} }}"
        )
    };
    let started = Instant::now();
    deploy(&fleet["east"], "hello-http", &spec("one")).await;
    for site in &sites {
        wait_for_answer(&fleet[site.as_str()], "/", "one").await;
    }

    offline().for_each(|site| fleet[site.as_str()].kill());
    run_with_manifest(&fleet["east"], "deploy", "hello-http", &spec("two")).await.ok();
    wait_for_site(&fleet["west"], "site0", |of| of.generation == Some(2)).await;
    assert!(till(&fleet["west"]).await.current_wave < Some(3), "the rollout is not over");
    fleet["east"].kill();
    let status = fleet["west"].run_line(&format!("rollout status till {WAIT}")).await.ok();
    assert_has(&status, "is rolled out");
    println!("after {:?}:\n{status}", started.elapsed());

    let failure =
        run_with_manifest(&fleet["west"], &format!("deploy {WAIT}"), "trap-on-call", &spec("bad")).await;
    assert_has(&failure.failed(), "failed in site0, and the sites are rolled back to generation 2");
    for site in offline() {
        fleet[site.as_str()].up().await;
    }
    for site in &sites {
        let stage = if site == "site0" { SiteStage::Failed } else { SiteStage::Stopped };
        wait_for_site(&fleet["west"], site, |of| of.stage == Some(stage) && of.generation == Some(2)).await;
        wait_for_answer(&fleet[site.as_str()], "/", "two").await;
        assert_eq!(has_seen_failure(&fleet[site.as_str()]).await, site == "site0", "{site}");
    }
    println!("after {:?}:\n{}", started.elapsed(), fleet["west"].run_line("rollout status till").await.ok());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_that_left_its_application_stays_until_the_waves_are_over() {
    let _permit = acquire_permit().await;
    let fleet = cloud_and_sites(&["lab", "ship"]).await;
    let (cloud, component) = (&fleet["cloud"], crate::support::component_path("hello-http"));
    let deploy = async |greeting: &str, services: &[&str]| {
        let mut text = "apiVersion: orbweave.dev/v1alpha1\nkind: Application\nmetadata: { name: shop }\n\
                        spec:\n  components:\n"
            .to_owned();
        for name in services {
            text += &format!(
                "    {name}: {{ component: {}, version: 1.0.0, env: {{ GREETING: {greeting} }}, replicas: each-node, \
                 placement: {{ requires: [tier=site] }}, route: {{ host: {name}.mesh }}, \
                 update: {{ settle: 200ms, waves: [{{ labels: [ring=lab] }}, {{ sites: 1, approve: true }}] }} }}\n",
                component.display()
            );
        }
        let file = cloud.dir.path().join("shop.yaml");
        std::fs::write(&file, text).unwrap();
        let output = cloud.run_line(&format!("deploy {WAIT} -f {}", file.display())).await;
        assert_eq!(output.code, Some(0), "{}", output.stderr);
        output.stdout + &output.stderr
    };
    deploy("one", &["till", "prices"]).await;
    assert_has(&deploy("two", &["till"]).await, "shop-prices is not deleted yet");
    assert_eq!(get(&fleet["ship"], "prices.mesh", "/").await.0, 200);
    cloud.run_line("rollout approve shop-till").await.ok();
    cloud.run_line(&format!("rollout status shop-till {WAIT}")).await.ok();
    assert_has(&deploy("two", &["till"]).await, "Deleted shop-prices");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_fails_if_no_site_can_run_the_service() {
    let _permit = acquire_permit().await;
    let fleet = cloud_and_sites(&["ship"]).await;
    fleet["ship"].run_line("drain ship --wait").await.ok();
    let deploy = "deploy --wait --timeout 20s";
    assert_has(
        &run_with_manifest(&fleet["cloud"], deploy, "hello-http", EACH_NODE).await.failed(),
        "timed out",
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_names_a_label_without_sites_and_does_not_wait_for_a_lost_site() {
    let _permit = acquire_permit().await;
    let mut fleet = cloud_and_sites(&["lab", "ship"]).await;
    let spec = |greeting: &str| {
        format!(
            "{PER_SITE}\nenv: {{ GREETING: {greeting} }}\nupdate: {{ settle: 200ms, waves: [{{ labels: [ring={greeting}] }}] }}"
        )
    };
    deploy(&fleet["cloud"], "hello-http", &spec("one")).await;
    let typo =
        run_with_manifest(&fleet["cloud"], "deploy --wait --timeout 5s", "hello-http", &spec("lba")).await;
    assert_has(&typo.failed(), "no known site matches");
    fleet["ship"].kill();
    let notes = deploy(&fleet["cloud"], "hello-http", &spec("lab")).await;
    assert_has(&notes, "in all sites in reach");
    assert_has(&notes, "updated on their return: ship");
}
