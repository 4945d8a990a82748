//! Tests that guests which exceed their limits do not affect other workloads on the same node.

use crate::support::{
    Keys, Mesh, Node, acquire_permit, compile_bomb, http_request, manifest, secs, wait_for,
};
use orbweave_node::api::event::NodeEventKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::task::JoinHandle;

/// A background task that sends requests to a well-behaved service until it is stopped or a request fails.
struct NeighbourLoad {
    stop: Arc<AtomicBool>,
    successes: Arc<AtomicU64>,
    task: JoinHandle<Option<String>>,
}

impl NeighbourLoad {
    fn start(node: &Node, host: &'static str, pause: Duration) -> Self {
        let (stop, successes) = (Arc::<AtomicBool>::default(), Arc::<AtomicU64>::default());
        let (at, stopped, count) = (node.ingress(), stop.clone(), successes.clone());
        let task = tokio::spawn(async move {
            while !stopped.load(Relaxed) {
                match http_request(at, host, "/", "").await {
                    Ok(response) if response.status == 200 => count.fetch_add(1, Relaxed),
                    other => return Some(format!("{other:?}")),
                };
                tokio::time::sleep(pause).await;
            }
            None
        });
        Self { stop, successes, task }
    }

    /// Stops the task, asserts that no request failed, and returns the number of responses.
    async fn stop_and_check(self) -> u64 {
        self.stop.store(true, Relaxed);
        assert_eq!(self.task.await.unwrap(), None);
        self.successes.load(Relaxed)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guest_that_loops_or_allocates_forever_affects_only_its_caller() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let node = &mesh.nodes[0];
    node.deploy(&manifest("hello", "hello-http", "route: { host: hello.mesh }\n")).await;
    // Allocating 32 MiB can be slow on a busy machine, and the memory limit must trigger before the time
    // limit.
    for (guest, time) in [("spin-forever", "400ms"), ("allocate-without-end", "8s")] {
        let spec = format!(
            "resources: {{ memory: 32Mi }}\nlimits: {{ callTime: {time}, concurrency: 2 }}\n\
             route: {{ host: {guest}.mesh }}\n"
        );
        node.deploy(&manifest(guest, guest, &spec)).await;
    }
    let neighbour = NeighbourLoad::start(node, "hello.mesh", Duration::from_millis(2));
    let at = node.ingress();
    for round in 0..5 {
        let (spinning, allocating) = tokio::join!(
            async {
                tokio::join!(
                    http_request(at, "spin-forever.mesh", "/", ""),
                    http_request(at, "spin-forever.mesh", "/", "")
                )
            },
            http_request(at, "allocate-without-end.mesh", "/", "")
        );
        for response in [spinning.0, spinning.1] {
            let response = response.unwrap();
            // Once five calls have used up their time, one that cannot start immediately is shed.
            match (response.status.as_u16(), response.header("orbweave-error"), round) {
                (504, "deadline-exceeded", _) | (503, "no-capacity", 3..) => {}
                _ => panic!("round {round}: {response:?}"),
            }
        }
        let response = allocating.unwrap();
        assert_eq!(response.status, 502, "round {round}: {response:?}");
        assert!(response.text().contains("32 MiB of memory"), "{}", response.text());
    }
    let output = node.run(&["call", "spin-forever", "run", "\"x\""]).await.failed();
    assert!(output.contains("deadline") && output.contains("fix:"), "{output}");
    let output = node.run(&["call", "allocate-without-end", "run", "\"x\""]).await.failed();
    assert!(output.contains("32 MiB of memory"), "{output}");
    let responses = neighbour.stop_and_check().await;
    assert!(responses >= 20, "only {responses} answers of the neighbour");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_compilation_is_aborted_while_other_services_keep_responding() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &["--compile-time=10s"])]).await;
    let node = &mesh.nodes[0];
    node.deploy(&manifest("hello", "hello-http", "route: { host: hello.mesh }\n")).await;
    let keys = Keys::load(node).await;
    let bomb = compile_bomb(100_000);
    node.upload(&bomb).await.unwrap();
    let release = keys.statement("bomb", &bomb).sign(&keys.publisher);
    node.submit(keys.record("bomb", &keys.spec(1, release))).await.unwrap();

    let neighbour = NeighbourLoad::start(node, "hello.mesh", Duration::from_millis(20));
    let failed = wait_for("the end of the compilation", secs(600), async || {
        let mut events = node.events().await.into_iter();
        events.find(|e| {
            e.kind == NodeEventKind::Failed && e.workload.as_ref().is_some_and(|w| w.as_str() == "bomb")
        })
    })
    .await;
    let cause = failed.cause.unwrap_or_default();
    assert!(cause.contains("exceeded the limit of 10 s of CPU time and was stopped"), "{cause}");
    assert!(cause.ends_with("start the node with a higher --compile-time"), "{cause}");
    let response = http_request(node.ingress(), "bomb.mesh", "/", "").await.unwrap();
    assert_eq!((response.status.as_u16(), response.header("orbweave-error")), (503, "no-replica"));
    node.run(&["delete", "bomb"]).await.ok();
    let responses = neighbour.stop_and_check().await;
    assert!(responses >= 200, "only {responses} answers of the neighbour");
}
