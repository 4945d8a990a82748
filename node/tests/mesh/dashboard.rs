//! The dashboard in a real browser, over real nodes.

use crate::support::{Browser, Keys, Mesh, Node, by_night, manifest, now_ms, secs, turn_alone};
use orbweave_core::cordon::{Cordon, Service};
use orbweave_model::{Hlc, Wall};
use orbweave_node::api::client::Item;
use orbweave_node::api::types::{NodeState, NodeView, WorkloadView};
use orbweave_state::record::{Record, RecordKind};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// The page follows what happens within this time.
const FOLLOWS: Duration = secs(2);
const HOSTILE: &str = "<img src=x onerror=window.hit=1>";

/// The address that `orbweave ui` prints.
async fn address(node: &Node) -> String {
    let said: Value = node.run(&["ui", "-o", "json"]).await.json();
    said["url"].as_str().unwrap().to_owned()
}

fn shown(of: &str) -> String {
    format!(
        "Object.fromEntries([...document.querySelectorAll('[data-{of}]')].map((e) => [e.dataset.{of}, e.innerText]))"
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_page_shows_what_the_api_says_and_follows_a_kill() {
    let Some(mut page) = Browser::start().await else { return };
    let _turn = turn_alone().await;
    let mut mesh = Mesh::start(&[("n1", &[]), ("n2", &[]), ("n3", &[]), ("n4", &[]), ("n5", &[])]).await;
    mesh.nodes[0].deploy(&manifest("hello", "hello-http", "replicas: 3\n")).await;
    let url = address(&mesh.nodes[0]).await;
    page.open(&url).await;
    page.until("document.querySelector('[data-workload=hello]')?.innerText.includes('3 of 3')").await;

    // The token is in nobody's way any more.
    assert_eq!(page.value("location.hash").await, "#/");
    let nodes: Vec<NodeView> = mesh.nodes[0].get("/v1/nodes").await;
    let on_page = page.value(&shown("node")).await;
    for node in &nodes {
        let row = on_page[node.id.to_string()].as_str().unwrap();
        let replicas = mesh.nodes[0].holders("hello").await.iter().filter(|id| **id == node.id).count();
        assert!(row.contains(&node.name) && row.contains(&format!("{replicas} replica")), "{row}");
        if !node.this {
            let row = format!("document.querySelector('[data-node=\"{}\"]')", node.id);
            page.until(&format!("{row}?.innerText.includes('direct')")).await;
        }
    }
    assert_eq!(on_page.as_object().unwrap().len(), nodes.len());
    let workloads: Vec<WorkloadView> = mesh.nodes[0].get("/v1/workloads").await;
    assert_eq!(page.value(&shown("workload")).await.as_object().unwrap().len(), workloads.len());

    let mut took = Vec::new();
    for victim in [2, 3] {
        let Node { name, .. } = &mesh.nodes[victim];
        let id = nodes.iter().find(|node| node.name == *name).unwrap().id;
        let begun = Instant::now();
        mesh.nodes[victim].kill();
        page.until(&format!("document.querySelector('[data-node=\"{id}\"][data-state=Down]')")).await;
        took.push(begun.elapsed());
        let seen: Vec<NodeView> = mesh.nodes[0].get("/v1/nodes").await;
        assert!(seen.iter().any(|node| node.id == id && node.state == NodeState::Down));
    }
    println!("the page shows that a node is dead {took:?} after it was killed");
    // One of them: something else may have had the machine.
    assert!(took.iter().min().unwrap() < &FOLLOWS, "{took:?}");
    // It is told what became of it, too.
    page.until("document.querySelector('.events')?.innerText.includes('n3 is down')").await;

    let begun = Instant::now();
    mesh.nodes[0].kill();
    page.until("document.querySelector('[role=alert]')?.innerText.includes('n1 is not responding')").await;
    let took = begun.elapsed();
    println!("the page says that its own node is dead {took:?} after that was killed");
    assert!(took < FOLLOWS, "{took:?}");
    assert_eq!(page.errors, Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_guests_write_and_people_type_stays_text() {
    let Some(mut page) = Browser::start().await else { return };
    let _turn = turn_alone().await;
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let node = &mesh.nodes[0];
    node.deploy(&manifest("lines", "print-lines", "replicas: 1\n")).await;
    node.run(&["call", "lines", "run", &format!("\"{HOSTILE}\"")]).await.ok();
    page.open(&address(node).await).await;
    page.until("document.querySelector('[data-workload=lines]')").await;
    page.value("document.querySelector('[data-workload=lines]').click()").await;
    let text = json!(HOSTILE);
    page.until(&format!("document.querySelector('.log')?.innerText.includes({text})")).await;
    // What somebody searches for is text, too.
    let search = format!(
        "(input => {{ input.value = {text}; input.dispatchEvent(new Event('input', {{ bubbles: true }})) }})"
    );
    page.value(&format!("{search}(document.querySelector('.search input'))")).await;
    page.until(&format!("document.querySelector('#found')?.innerText.includes({text})")).await;
    assert_eq!(page.value("[document.images.length, window.hit ?? 0]").await, json!([1, 0]));
    assert_eq!(page.errors, Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_page_does_not_grow_however_much_happens() {
    let Some(mut page) = Browser::start().await else { return };
    let _turn = turn_alone().await;
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let node = &mesh.nodes[0];
    let (keys, id) = (Keys::of(node).await, mesh.ids().await[0]);
    page.open(&address(node).await).await;
    let mut generation = 0;
    let mut heap = Vec::new();
    for _ in 0..4 {
        // Ten minutes in all.
        if by_night() {
            tokio::time::sleep(secs(150)).await;
        }
        // Each is an event, and another state of the node.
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
        page.until("document.querySelectorAll('.events li').length > 0").await;
        page.call("HeapProfiler.collectGarbage", json!({})).await;
        heap.push(page.call("Runtime.getHeapUsage", json!({})).await["usedSize"].as_f64().unwrap());
    }
    println!("bytes on the heap after each 1,500 events: {heap:?}");
    assert!(heap[3] < heap[1] * 1.1 + 1e6, "{heap:?}");
    assert_eq!(page.errors, Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_tells_of_the_nodes_of_other_zones() {
    let _turn = turn_alone().await;
    let (north, south): (&[&str], &[&str]) = (&["--zone", "north"], &["--zone", "south"]);
    // One more in the north than a zone has gateways.
    let nodes = [("n1", north), ("n2", north), ("n3", north), ("n4", north), ("s1", south)];
    let mut mesh = Mesh::prepare(&nodes);
    mesh.found().await;
    let ticket = mesh.ticket(nodes.len() as u32 - 1, secs(600)).await;
    for node in &mut mesh.nodes[1..] {
        let name = node.name.clone();
        node.spawn(&["join", &ticket, "--name", &name]);
        node.ready().await;
    }
    for node in &mesh.nodes[..4] {
        let mut lines = node.client.lines("/v1/live").await.unwrap();
        let told = tokio::time::timeout(secs(60), async {
            while let Some(Item::Value(line)) = lines.next::<Value>().await.unwrap() {
                if line["kind"] == "node" && line["value"]["name"] == "s1" {
                    return line["value"]["zone"].clone();
                }
            }
            panic!("the stream ended");
        });
        assert_eq!(told.await.unwrap_or_else(|_| panic!("{} tells nothing of s1", node.name)), "south");
    }
}
