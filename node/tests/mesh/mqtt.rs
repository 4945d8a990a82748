//! Tests bridges against mosquitto.

use crate::mqtt_broker::{Broker, Client, USER, certificate};
use crate::support::{
    CHANGE_TIMEOUT, Fleet, Mesh, Node, PASSWORD, acquire_permit, is_nightly, secs, wait_for,
};
use orbweave_node::api::types::{InstanceView, Phase, Status};
use orbweave_requires::requires;
use serde_json::Value;
use std::time::Instant;

const LOOPBACK: &str = "--allow-network=127.0.0.0/8";
const SENSORS: u64 = 16;
/// Number of readings that are published together. It is within the broker's limit on messages in flight.
const CHUNK: u64 = 100;

/// Returns the manifest of a bridge. `mqtt` holds the fields beside the broker, and `spec` further lines.
fn bridge(name: &str, url: &str, mqtt: &str, spec: &[&str]) -> String {
    let spec: String = spec.iter().map(|line| format!("  {line}\n")).collect();
    format!(
        "apiVersion: orbweave.dev/v1alpha1\nkind: Service\nmetadata:\n  name: {name}\nspec:\n  \
         component: builtin:mqtt\n  version: 1.0.0\n  mqtt: {{ broker: \"{url}\", {mqtt} }}\n{spec}"
    )
}

fn url(broker: &Broker) -> String {
    format!("mqtt://127.0.0.1:{}", broker.port)
}

const IN: &str = r#"in: [{ from: "plant/+/temp", to: "readings.*" }]"#;
const OUT: &str = r#"out: [{ from: "readings.*", to: "cloud/+" }]"#;
const ORDERED: &str = "messages: { ordered: true }";

async fn wait_for_log(node: &Node, workload: &str, text: &str) {
    wait_for(&format!("{workload} logs {text:?}"), CHANGE_TIMEOUT, async || {
        node.run(&["logs", workload, "--here"]).await.stdout.contains(text).then_some(())
    })
    .await;
}

async fn expect(subscriber: &mut Client, topic: &str, payload: &str) {
    let (found_topic, found) = subscriber.receive().await;
    assert!(
        found_topic == topic && found == payload,
        "{found_topic}: {found:.80}, not {topic}: {payload:.80}"
    );
}

/// Receives a message, after any repeats of the one before it.
async fn expect_after(subscriber: &mut Client, previous: &str, payload: &str) {
    loop {
        match subscriber.receive().await.1 {
            found if found == previous => {}
            found => return assert_eq!(found, payload),
        }
    }
}

/// Waits until a running node has an instance whose workload starts with `name`. Returns the node's name.
async fn holder(fleet: &Fleet, name: &str) -> String {
    wait_for(&format!("{name} runs"), CHANGE_TIMEOUT, async || {
        for node in fleet.running() {
            let id = node.get::<Status>("/v1/status").await.node;
            let instances: Vec<InstanceView> = node.get("/v1/instances").await;
            let is_here = |of: &InstanceView| of.node == Some(id) && of.phase == Phase::Running;
            if instances.iter().any(|of| of.workload.as_str().starts_with(name) && is_here(of)) {
                return Some(node.name.clone());
            }
        }
        None
    })
    .await
}

#[requires("mosquitto")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_cross_in_both_directions_with_both_protocol_versions() {
    let _permit = acquire_permit().await;
    let (mesh, mut broker) = (Mesh::start(&[("n1", &[LOOPBACK])]).await, Broker::start().await);
    let node = &mesh.nodes[0];
    // Each bridge sends everything to the broker, except what it has published itself.
    let bridges = [("old", "3.1.1", "new"), ("new", "5", "old")];
    for (name, protocol, _) in bridges {
        let mqtt = format!(
            "protocol: \"{protocol}\", in: [{{ from: \"to/{name}/#\", to: \"data.>\" }}], \
             out: [{{ from: \"data.>\", to: \"from/{name}/#\" }}]"
        );
        node.deploy(&bridge(name, &url(&broker), &mqtt, &[ORDERED])).await;
        wait_for_log(node, name, "started a new session").await;
    }
    let (mut publisher, mut subscriber) = (broker.client().await, broker.subscriber("from/#").await);
    let large = "x".repeat(1_000_000);
    for (name, _, other) in bridges {
        let (to, from) = (format!("to/{name}/Kühl raum/v1.2"), format!("from/{other}/Kühl raum/v1.2"));
        publisher.publish(&to, &large).await;
        // None of these three can enter the mesh, and none holds up the next.
        publisher.publish(&to, &large.repeat(3)).await;
        publisher.publish(&to, &format!("{large}x")).await;
        publisher.publish(&format!("to/{name}/{}", "long".repeat(500)), "lost").await;
        publisher.retain(&to, "retained").await;
        publisher.publish(&to, "last").await;
        for payload in [&*large, "retained", "last"] {
            expect(&mut subscriber, &from, payload).await;
        }
        wait_for_log(node, name, "skipped a message").await;
    }

    broker.stop().await;
    wait_for("doctor reports the broker", CHANGE_TIMEOUT, async || {
        node.run(&["doctor"]).await.stdout.contains(&url(&broker)).then_some(())
    })
    .await;
    broker.resume().await;
    let (mut publisher, mut subscriber) = (broker.client().await, broker.subscriber("from/#").await);
    for (name, _, other) in bridges {
        wait_for_log(node, name, "resumed the session").await;
        wait_for_log(node, other, "resumed the session").await;
        // A retained message that was published again would arrive first.
        publisher.publish(&format!("to/{name}/Kühl raum/v1.2"), name).await;
        expect_after(&mut subscriber, "last", name).await;
    }
}

#[requires("mosquitto")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bridge_logs_in_over_tls_once_its_password_is_corrected() {
    let _permit = acquire_permit().await;
    let (mesh, broker) = (Mesh::start(&[("n1", &[LOOPBACK])]).await, Broker::start().await);
    let (node, tls_url) = (&mesh.nodes[0], format!("mqtts://127.0.0.1:{}", broker.port + 1));
    node.set_secret("login", &format!("{USER}:wrong")).await;
    let ca = Value::from(std::fs::read_to_string(certificate("root.pem")).unwrap());
    node.deploy(&bridge("sensors", &tls_url, &format!("secret: login, ca: {ca}, {IN}"), &[])).await;
    node.deploy(&bridge("doubter", &tls_url, &format!("secret: login, {IN}"), &[])).await;
    node.deploy(&bridge("export", &url(&broker), OUT, &[])).await;
    wait_for_log(node, "sensors", "the broker refused the connection").await;
    node.set_secret("login", &format!("{USER}:{PASSWORD}")).await;
    wait_for_log(node, "sensors", "started a new session").await;
    let mut subscriber = broker.subscriber("cloud/#").await;
    broker.client().await.publish("plant/oven/temp", "180").await;
    expect(&mut subscriber, "cloud/oven", "180").await;
    wait_for_log(node, "doubter", "the TLS handshake failed").await;
}

#[requires("mosquitto")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_node_takes_over_the_session_with_the_messages_that_waited() {
    let _permit = acquire_permit().await;
    let (mut fleet, broker) =
        (Fleet::create("n1", &[LOOPBACK, "--label=job=export"]).await, Broker::start().await);
    for name in ["n2", "n3"] {
        fleet.join(name, &[LOOPBACK, "--label=job=import"]).await;
    }
    let mut publisher = broker.client().await;
    let mut subscriber = broker.subscriber("cloud/#").await;
    publisher.retain("plant/oven/temp", "retained").await;
    let spec = [ORDERED, "placement: { requires: [job=export] }"];
    fleet["n1"].deploy(&bridge("export", &url(&broker), OUT, &spec)).await;
    let (mqtt, spec) = (format!("protocol: \"5\", {IN}"), ["placement: { requires: [job=import] }"]);
    fleet["n1"].deploy(&bridge("sensors", &url(&broker), &mqtt, &spec)).await;
    expect(&mut subscriber, "cloud/oven", "retained").await;

    let first = holder(&fleet, "sensors").await;
    fleet[&*first].kill();
    publisher.publish("plant/oven/temp", "meanwhile").await;
    expect_after(&mut subscriber, "retained", "meanwhile").await;
    wait_for_log(&fleet[&*holder(&fleet, "sensors").await], "sensors", "resumed the session").await;
}

/// Publishes the readings with these numbers, each to the topic of its sensor.
async fn publish_readings(broker: &Broker, numbers: std::ops::Range<u64>) {
    let mut publisher = broker.client().await;
    let reading =
        |n: u64| (format!("plant/{}/temp", n % SENSORS), format!(r#"{{"n":{n},"celsius":21.{}}}"#, n % 7));
    for first in numbers.clone().step_by(CHUNK as usize) {
        publisher
            .publish_all(&(first..numbers.end.min(first + CHUNK)).map(reading).collect::<Vec<_>>())
            .await;
    }
}

/// Waits until the running nodes hold at least `count` messages, each with a second copy. Returns their number.
async fn wait_until_stored(fleet: &Fleet, count: u64) -> u64 {
    let timeout = CHANGE_TIMEOUT + secs(count / 500);
    wait_for(&format!("the site stores {count} readings twice"), timeout, async || {
        let mut queues = Vec::new();
        for node in fleet.running() {
            queues.extend(node.get::<Vec<Value>>("/v1/messages").await);
        }
        let sum = |field: &str| queues.iter().filter_map(|queue| queue[field].as_u64()).sum::<u64>();
        (sum("messages") >= count && sum("uncopied") == 0).then(|| sum("messages"))
    })
    .await
}

fn report_memory(fleet: &Fleet, count: u64, started: Instant) {
    for node in fleet.running() {
        let field = |file: &str, name: &str| {
            let text = std::fs::read_to_string(format!("/proc/{}/{file}", node.pid())).unwrap_or_default();
            text.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().trim().to_owned()
        };
        let (memory, written) = (field("status", "RssAnon:"), field("io", "write_bytes:"));
        println!(
            "{count} readings after {:.1?}: {} has {memory} of anonymous memory, and has written {written} bytes",
            started.elapsed(),
            node.name
        );
    }
}

#[requires("mosquitto")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readings_of_a_cut_off_site_arrive_whole_and_in_order() {
    let _permit = acquire_permit().await;
    let total: u64 = if is_nightly() { 1_000_000 } else { 3_000 };
    let tenths = |from: u64, to: u64| total / 10 * from..total / 10 * to;
    let (mut site_broker, cloud_broker) = (Broker::start().await, Broker::start().await);
    let mut fleet = Fleet::create("cloud", &[LOOPBACK, "--zone=cloud", "--label=tier=cloud"]).await;
    for name in ["s1", "s2", "s3"] {
        fleet.join(name, &[LOOPBACK, "--zone=plant", "--label=tier=site", "--message-storage=2Gi"]).await;
    }
    fleet.wait_until_connected().await;
    let mut subscriber = cloud_broker.subscriber("cloud/#").await;
    let spec = [ORDERED, "placement: { requires: [tier=cloud] }"];
    fleet["cloud"].deploy(&bridge("export", &url(&cloud_broker), OUT, &spec)).await;
    let spec = ["perSite: true", "placement: { requires: [tier=site] }"];
    site_broker.client().await.retain("plant/probe/temp", "probe").await;
    fleet["cloud"].deploy(&bridge("sensors", &url(&site_broker), IN, &spec)).await;
    expect(&mut subscriber, "cloud/probe", "probe").await;
    fleet["cloud"].kill();

    let started = Instant::now();
    publish_readings(&site_broker, tenths(0, 1)).await;
    wait_until_stored(&fleet, total / 10).await;
    report_memory(&fleet, total / 10, started);
    // Each fault follows a burst, so that it meets readings on their way.
    publish_readings(&site_broker, tenths(1, 3)).await;
    site_broker.stop().await;
    site_broker.resume().await;
    for (from, hits_bridge) in [(3, true), (5, false)] {
        let holder = holder(&fleet, "sensors").await;
        let victim = fleet.running().find(|node| (node.name == holder) == hits_bridge).unwrap().name.clone();
        publish_readings(&site_broker, tenths(from, from + 1)).await;
        fleet[&*victim].kill();
        publish_readings(&site_broker, tenths(from + 1, from + 2)).await;
        fleet[&*victim].up().await;
    }
    wait_until_stored(&fleet, total / 10 * 7).await;
    let victim = holder(&fleet, "sensors").await;
    publish_readings(&site_broker, tenths(7, 8)).await;
    fleet.destroy(&victim);
    publish_readings(&site_broker, tenths(8, 10)).await;
    // Both holders count a queue until one has taken it over, so the sum must settle before memory is measured.
    let (mut before, mut stored) = (0, wait_until_stored(&fleet, total).await);
    while is_nightly() && stored != before {
        tokio::time::sleep(secs(5)).await;
        (before, stored) = (stored, wait_until_stored(&fleet, total).await);
    }
    println!("the site has stored {stored} messages");
    report_memory(&fleet, total, started);

    let started = Instant::now();
    fleet["cloud"].up().await;
    let (mut next, mut arrived, mut repeats): (Vec<u64>, _, _) = ((0..SENSORS).collect(), 0, 0);
    while arrived < total {
        let (topic, payload) = subscriber.receive().await;
        if payload == "probe" {
            continue;
        }
        let n = serde_json::from_str::<Value>(&payload).unwrap()["n"].as_u64().unwrap();
        let expected = &mut next[(n % SENSORS) as usize];
        assert_eq!(topic, format!("cloud/{}", n % SENSORS));
        assert!(n <= *expected, "reading {n} arrived before {expected}");
        if n == *expected {
            (*expected, arrived) = (n + SENSORS, arrived + 1);
        } else {
            repeats += 1;
        }
    }
    println!("{total} readings reached the cloud in {:.1?}, with {repeats} repeats", started.elapsed());
}

#[requires("mosquitto")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_queue_leaves_its_messages_at_the_broker_and_holds_up_no_other_topic() {
    let _permit = acquire_permit().await;
    let (mesh, broker) =
        (Mesh::start(&[("n1", &[LOOPBACK, "--message-storage=1Mi"])]).await, Broker::start().await);
    let (node, mut subscriber) = (&mesh.nodes[0], broker.subscriber("cloud/#").await);
    let mut stopped = Broker::start().await;
    stopped.stop().await;
    node.deploy(&bridge("export", &url(&stopped), OUT, &[ORDERED])).await;
    node.deploy(&bridge("siren", &url(&broker), r#"out: [{ from: alarm, to: cloud/alarm }]"#, &[])).await;
    let mut publisher = broker.client().await;
    publisher.retain("plant/alarm", "test").await;
    publisher.retain("plant/oven/temp", "first").await;
    let mqtt = r#"in: [{ from: "plant/+/temp", to: "readings.*" }, { from: plant/alarm, to: alarm }]"#;
    node.deploy(&bridge("sensors", &url(&broker), mqtt, &[])).await;
    expect(&mut subscriber, "cloud/alarm", "test").await;
    wait_for("the first reading is queued", CHANGE_TIMEOUT, async || {
        node.run(&["messages"]).await.stdout.contains("readings.oven").then_some(())
    })
    .await;
    let reading = |n: u32| format!("{n:50000}");
    for n in 0..40 {
        publisher.publish("plant/oven/temp", &reading(n)).await;
    }
    wait_for_log(node, "sensors", "messages wait at the broker").await;
    publisher.publish("plant/alarm", "fire").await;
    expect(&mut subscriber, "cloud/alarm", "fire").await;
    node.deploy(&bridge("export", &url(&broker), OUT, &[ORDERED])).await;
    expect(&mut subscriber, "cloud/oven", "first").await;
    for n in 0..40 {
        expect(&mut subscriber, "cloud/oven", &reading(n)).await;
    }
}
