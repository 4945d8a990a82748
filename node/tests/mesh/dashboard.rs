//! Tests the dashboard in a real browser, against real nodes.

use crate::support::{
    Browser, Keys, Mesh, Node, acquire_all_permits, component_path, http_request, is_nightly, manifest,
    now_ms, secs,
};
use orbweave_core::cordon::{Cordon, Service};
use orbweave_model::{Hlc, Wall};
use orbweave_node::api::client::Item;
use orbweave_node::api::types::{NodeState, NodeView, WorkloadView};
use orbweave_requires::requires;
use orbweave_state::record::{Record, RecordKind};
use serde_json::{Value, json};
use std::cell::Cell;
use std::time::{Duration, Instant};

/// Maximum delay before the page shows a change.
const UPDATE_DELAY_MAX: Duration = secs(2);
/// Maximum delay from the first failed request until the page shows the service as failing.
const FAILURE_DELAY_MAX: Duration = secs(10);
const XSS_PAYLOAD: &str = "<img src=x onerror=window.hit=1>";

/// Returns the URL that `orbweave ui` prints.
async fn dashboard_url(node: &Node) -> String {
    let output: Value = node.run(&["ui", "-o", "json"]).await.json();
    output["url"].as_str().unwrap().to_owned()
}

fn texts_by_attribute_js(attribute: &str) -> String {
    format!(
        "Object.fromEntries([...document.querySelectorAll('[data-{attribute}]')].map((e) => [e.dataset.{attribute}, e.innerText]))"
    )
}

#[requires("chromium")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn page_matches_the_api_and_updates_when_a_node_is_killed() {
    let _permit = acquire_all_permits().await;
    let mut page = Browser::start().await;
    let mut mesh = Mesh::start(&[("n1", &[]), ("n2", &[]), ("n3", &[]), ("n4", &[]), ("n5", &[])]).await;
    mesh.nodes[0].deploy(&manifest("hello", "hello-http", "replicas: 3\n")).await;
    let url = dashboard_url(&mesh.nodes[0]).await;
    page.open(&url).await;
    page.wait_for("document.querySelector('[data-workload=hello]')?.innerText.includes('3 of 3')").await;

    assert_eq!(page.evaluate("document.querySelector('main').dataset.picture").await, "medium");

    // The token has been removed from the URL.
    assert_eq!(page.evaluate("location.hash").await, "#/");
    let nodes: Vec<NodeView> = mesh.nodes[0].get("/v1/nodes").await;
    let on_page = page.evaluate(&texts_by_attribute_js("node")).await;
    for node in &nodes {
        let row = on_page[node.id.to_string()].as_str().unwrap();
        let replicas = mesh.nodes[0].holders("hello").await.iter().filter(|id| **id == node.id).count();
        assert!(row.contains(&node.name) && row.contains(&format!("{replicas} replica")), "{row}");
        if !node.this {
            let row = format!("document.querySelector('[data-node=\"{}\"]')", node.id);
            page.wait_for(&format!("{row}?.innerText.includes('direct')")).await;
        }
    }
    assert_eq!(on_page.as_object().unwrap().len(), nodes.len());
    let workloads: Vec<WorkloadView> = mesh.nodes[0].get("/v1/workloads").await;
    assert_eq!(
        page.evaluate(&texts_by_attribute_js("workload")).await.as_object().unwrap().len(),
        workloads.len()
    );

    let mut delay = Vec::new();
    for victim in [2, 3] {
        let Node { name, .. } = &mesh.nodes[victim];
        let id = nodes.iter().find(|node| node.name == *name).unwrap().id;
        let started = Instant::now();
        mesh.nodes[victim].kill();
        page.wait_for(&format!("document.querySelector('[data-node=\"{id}\"][data-state=Down]')")).await;
        delay.push(started.elapsed());
        let seen: Vec<NodeView> = mesh.nodes[0].get("/v1/nodes").await;
        assert!(seen.iter().any(|node| node.id == id && node.state == NodeState::Down));
    }
    println!("the page shows that a node is dead {delay:?} after it was killed");
    // Check only the shortest delay, because other processes may have slowed the machine.
    assert!(delay.iter().min().unwrap() < &UPDATE_DELAY_MAX, "{delay:?}");
    // The event list reports the failure too.
    page.wait_for("document.querySelector('.events')?.innerText.includes('n3 is down')").await;

    let started = Instant::now();
    mesh.nodes[0].kill();
    page.wait_for("document.querySelector('[role=alert]')?.innerText.includes('n1 is not responding')").await;
    let delay = started.elapsed();
    println!("the page says that its own node is dead {delay:?} after that was killed");
    assert!(delay < UPDATE_DELAY_MAX, "{delay:?}");
    assert_eq!(page.errors, Vec::<String>::new());
}

#[requires("chromium")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn service_that_starts_to_fail_turns_red_with_the_reason_one_click_away() {
    let _permit = acquire_all_permits().await;
    let mut page = Browser::start().await;
    let mesh = Mesh::start(&[("n1", &[]), ("n2", &[])]).await;
    // The requests enter at one node, and the other node serves the page.
    let (viewer, entry) = (&mesh.nodes[0], &mesh.nodes[1]);
    viewer.deploy(&manifest("shop", "answer-as-asked", "replicas: 1\nroute: { host: shop.mesh }\n")).await;
    entry.wait_for_response("shop.mesh", secs(30)).await;
    page.open(&dashboard_url(viewer).await).await;

    let status = Cell::new(200);
    let row = "document.querySelector('[data-workload=shop]')";
    let watch = async {
        page.wait_for(&format!("parseFloat({row}?.querySelector('.metric').innerText) > 0")).await;
        // Fill the health window with successes, which the failures then have to outweigh.
        tokio::time::sleep(FAILURE_DELAY_MAX).await;
        assert_eq!(page.evaluate(&format!("{row}.dataset.health")).await, "well");

        status.set(500);
        let started = Instant::now();
        page.wait_for(&format!("{row}.dataset.health === 'error'")).await;
        let delay = started.elapsed();
        println!("the page shows the service as failing {delay:?} after it started to fail");
        assert!(delay < FAILURE_DELAY_MAX, "{delay:?}");
        let rgb = format!("getComputedStyle({row}.querySelector('b')).color.match(/[0-9]+/g)");
        let is_red = format!("(([r, g, b]) => r > 1.5 * Math.max(g, b))({rgb})");
        assert_eq!(page.evaluate(&is_red).await, true);
        assert_eq!(page.evaluate("document.querySelector('h1').innerText.trim()").await, "shop is failing.");

        page.evaluate(&format!("{row}.click()")).await;
        let reason = page.wait_for("document.querySelector('article .concerns .error')?.innerText").await;
        let (_, error) = reason.as_str().unwrap().split_once("most often with: ").unwrap();
        assert!(error.contains("500"), "{reason}");
        page.wait_for("document.querySelectorAll('.chart').length === 3").await;

        status.set(200);
        page.wait_for("!document.querySelector('article .concerns .error')").await;
    };
    tokio::select! {
        () = send_steady_load(entry, &status) => {}
        () = watch => {}
    }
    assert_eq!(page.errors, Vec::<String>::new());
}

/// Requests responses with the current `status` from `shop.mesh`, until the future is dropped.
async fn send_steady_load(node: &Node, status: &Cell<u16>) {
    loop {
        let path = format!("/?status={}", status.get());
        http_request(node.ingress(), "shop.mesh", &path, "").await.unwrap();
        tokio::time::sleep(Duration::from_millis(25)).await;
    }
}

#[requires("chromium")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timeline_shows_passes_and_planned_work_once_a_node_is_scheduled() {
    let _permit = acquire_all_permits().await;
    let mut page = Browser::start().await;
    let mut mesh = Mesh::start(&[("svalbard", &[]), ("sat", &["--label=tier=orbit"])]).await;
    page.open(&dashboard_url(&mesh.nodes[0]).await).await;
    page.wait_for("document.querySelectorAll('[data-node]').length === 2").await;
    assert_eq!(page.evaluate("document.querySelector('.passes')").await, Value::Null);

    // A full table, with a pass of ten minutes every hour. The test ends long before the first.
    let first = now_ms() + 20 * 60_000;
    let utc = |ms: u64| format!("{}Z", Wall(ms).to_string().replace(' ', "T"));
    let pass = |begins: u64| json!({ "begins": utc(begins), "ends": utc(begins + 600_000) });
    let passes: Vec<Value> = (0..64).map(|hour| pass(first + hour * 3_600_000)).collect();
    let file = mesh.root.path().join("contacts.yaml");
    std::fs::write(&file, json!({ "passes": passes }).to_string()).unwrap();
    mesh.nodes[1].run(&["down"]).await.ok();
    mesh.nodes[1].kill();
    mesh.nodes[1].flags.push(format!("--contacts={}", file.display()));
    mesh.nodes[1].up().await;
    let row = "document.querySelector('[data-passes]')";
    page.wait_for(&format!("{row}?.innerText.includes('svalbard in')")).await;
    assert_eq!(page.evaluate(&format!("{row}.querySelectorAll('.pass').length")).await, 2);

    // Without link emulation, the link would stay open between passes and carry the job immediately.
    mesh.nodes[1].kill();
    let (ground, component) = (&mesh.nodes[0], component_path("hash-input").display().to_string());
    let flags = ["--name=urgent", "--requires=tier=orbit", "--deadline=1h", "--detach"];
    ground.run(&[&["job", "run", &component], &flags[..]].concat()).await.ok();
    let work = "document.querySelector('[data-work=urgent][data-late=false]')";
    let text = page.wait_for(&format!("{work}?.innerText")).await;
    let contacts: Value = ground.get("/v1/contacts").await;
    let result = Wall(contacts["work"][0]["resultMs"].as_u64().unwrap()).to_string();
    let expected = format!("to be uploaded, result at {} through svalbard", &result[11..16]);
    assert!(text.as_str().unwrap().contains(&expected), "{text} lacks {expected}");
    let marks =
        page.evaluate(&format!("[...{work}.querySelectorAll('[aria-label]')].map((e) => e.className)")).await;
    assert_eq!(marks, json!(["up", "down", "run", "result", "deadline"]));
    assert_eq!(page.errors, Vec::<String>::new());
}

#[requires("chromium")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guest_output_and_user_input_are_not_interpreted_as_html() {
    let _permit = acquire_all_permits().await;
    let mut page = Browser::start().await;
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let node = &mesh.nodes[0];
    node.deploy(&manifest("lines", "print-lines", "replicas: 1\n")).await;
    node.run(&["call", "lines", "run", &format!("\"{XSS_PAYLOAD}\"")]).await.ok();
    node.run(&["call", "lines", "run", r#""photo\u{202e}gpj.exe""#]).await.ok();
    page.open(&dashboard_url(node).await).await;
    page.wait_for("document.querySelector('[data-workload=lines]')").await;
    page.evaluate("document.querySelector('[data-workload=lines]').click()").await;
    let text = json!(XSS_PAYLOAD);
    page.wait_for(&format!("document.querySelector('.log')?.innerText.includes({text})")).await;
    let escaped = json!(r"photo\u{202e}gpj.exe");
    page.wait_for(&format!("document.querySelector('.log').innerText.includes({escaped})")).await;
    // Search terms are also rendered as text.
    let search = format!(
        "(input => {{ input.value = {text}; input.dispatchEvent(new Event('input', {{ bubbles: true }})) }})"
    );
    page.evaluate(&format!("{search}(document.querySelector('.search input'))")).await;
    page.wait_for(&format!("document.querySelector('#found')?.innerText.includes({text})")).await;
    assert_eq!(page.evaluate("[document.images.length, window.hit ?? 0]").await, json!([1, 0]));
    assert_eq!(page.errors, Vec::<String>::new());
}

#[requires("chromium")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn page_heap_does_not_grow_with_the_number_of_events() {
    let _permit = acquire_all_permits().await;
    let mut page = Browser::start().await;
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let node = &mesh.nodes[0];
    let (keys, id) = (Keys::load(node).await, mesh.ids().await[0]);
    page.open(&dashboard_url(node).await).await;
    let mut generation = 0;
    let mut heap = Vec::new();
    for _ in 0..4 {
        // The nightly run waits ten minutes in total.
        if is_nightly() {
            tokio::time::sleep(secs(150)).await;
        }
        // Each record produces an event and changes the node's state.
        for _ in 0..1_500 {
            generation += 1;
            let service = if generation % 2 == 0 { Service::Open } else { Service::Cordoned };
            let body = Cordon { generation, service }.encode();
            let hlc = Hlc { wall: Wall(now_ms()), count: generation as u32 };
            let record =
                Record::sign(&keys.operator, keys.mesh, RecordKind::CORDON, &id.to_string(), hlc, body);
            node.submit(record).await.unwrap();
        }
        let last: NodeView = node.get::<Vec<NodeView>>("/v1/nodes").await.remove(0);
        assert_eq!(last.service_generation, generation);
        page.wait_for("document.querySelectorAll('.events li').length > 0").await;
        page.call("HeapProfiler.collectGarbage", json!({})).await;
        heap.push(page.call("Runtime.getHeapUsage", json!({})).await["usedSize"].as_f64().unwrap());
    }
    println!("bytes on the heap after each 1,500 events: {heap:?}");
    assert!(heap[3] < heap[1] * 1.1 + 1e6, "{heap:?}");
    assert_eq!(page.errors, Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_reports_the_nodes_of_other_zones() {
    let _permit = acquire_all_permits().await;
    let (north, south): (&[&str], &[&str]) = (&["--zone", "north"], &["--zone", "south"]);
    // The north zone has one node more than the maximum number of gateways.
    let nodes = [("n1", north), ("n2", north), ("n3", north), ("n4", north), ("s1", south)];
    let mut mesh = Mesh::prepare(&nodes);
    mesh.init().await;
    let ticket = mesh.ticket(nodes.len() as u32 - 1, secs(600)).await;
    for node in &mut mesh.nodes[1..] {
        let name = node.name.clone();
        node.spawn(&["join", &ticket, "--name", &name]);
        node.wait_until_ready().await;
    }
    for node in &mesh.nodes[..4] {
        let mut lines = node.client.lines("/v1/live").await.unwrap();
        let zone = tokio::time::timeout(secs(60), async {
            while let Some(Item::Value(line)) = lines.next::<Value>().await.unwrap() {
                if line["kind"] == "node" && line["value"]["name"] == "s1" {
                    return line["value"]["zone"].clone();
                }
            }
            panic!("the stream ended");
        });
        assert_eq!(zone.await.unwrap_or_else(|_| panic!("{} tells nothing of s1", node.name)), "south");
    }
}
