//! Tests what operators see of messages: those that were set aside, and full queues.

use crate::support::{Fleet, Mesh, Node, User, acquire_permit, http_request, manifest, secs, wait_for};
use orbweave_node::api::finding::Finding;
use orbweave_node::api::message::{AsideList, AsideOutcome, QueueDetails};
use std::time::Duration;

const TIMEOUT: Duration = secs(60);

fn desk_manifest(topics: &str) -> String {
    let spec = format!(
        "messages: {{ publish: {topics} }}\nplacement: {{ requires: [site=here] }}\n\
         route: {{ host: desk.mesh }}\n"
    );
    manifest("desk", "publish-request", &spec)
}

fn kitchen_manifest(refused_text: &str) -> String {
    let spec = format!(
        "messages: {{ subscribe: [orders.new], ordered: true, attempts: 2 }}\n\
         placement: {{ requires: [site=there] }}\nenv: {{ REFUSES: {refused_text} }}\n"
    );
    manifest("kitchen", "print-sequence", &spec)
}

async fn publish(node: &Node, topic: &str, text: &str) -> Result<(), String> {
    let response = http_request(node.ingress(), "desk.mesh", &format!("/{topic}"), text.to_owned()).await?;
    if response.status == 202 { Ok(()) } else { Err(response.text()) }
}

/// Waits until a workload has printed `count` messages, and returns the number and the text of each.
async fn wait_for_printed(node: &Node, workload: &str, count: usize) -> Vec<String> {
    wait_for(&format!("{workload} prints {count} messages"), TIMEOUT, async || {
        let output = node.run(&["logs", workload, "--here", "--raw"]).await.ok();
        let message = |line: &str| match line.split(' ').collect::<Vec<_>>()[..] {
            [_, number, topic, text] if topic.ends_with(".new") => Some(format!("{number} {text}")),
            _ => None,
        };
        let printed: Vec<String> = output.lines().filter_map(message).collect();
        (printed.len() >= count).then_some(printed)
    })
    .await
}

async fn wait_for_aside(node: &Node, count: usize) -> AsideList {
    wait_for(&format!("{count} messages are set aside"), TIMEOUT, async || {
        let list: AsideList = node.run(&["messages", "aside", "kitchen", "-o", "json"]).await.json();
        (list.messages.len() == count && list.total == count as u64).then_some(list)
    })
    .await
}

async fn metric(node: &Node, series: &str) -> f64 {
    let text = String::from_utf8(node.client.get_bytes("/metrics").await.unwrap().into()).unwrap();
    let value = text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    value.unwrap_or_else(|| panic!("no {series} in {text}")).parse().unwrap()
}

async fn finding(node: &Node, code: &str) -> Option<Finding> {
    node.get::<Vec<Finding>>("/v1/doctor").await.into_iter().find(|finding| finding.code == code)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_that_keeps_failing_is_set_aside_and_retried_from_another_node() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &["--label=site=here"]), ("n2", &["--label=site=there"])]).await;
    let [first, second] = &mesh.nodes[..] else { unreachable!() };
    first.deploy(&desk_manifest("[orders.new]")).await;
    first.deploy(&kitchen_manifest("snails")).await;
    for text in ["tea", "snails", "soup", "snails", "cake"] {
        publish(first, "orders.new", text).await.unwrap();
    }
    assert_eq!(wait_for_printed(second, "kitchen", 3).await, ["1 tea", "3 soup", "5 cake"]);

    let list = wait_for_aside(first, 2).await;
    assert!(!list.cut && list.missing.is_empty(), "{list:?}");
    let [kept, unwanted] = [0, 1].map(|index| list.messages[index].id.to_string()[..12].to_owned());
    let table = first.run(&["messages", "aside", "kitchen"]).await.ok();
    for text in [&kept, "n2", "orders.new", "desk", "snails is refused here"] {
        assert!(table.contains(text), "{text}: {table}");
    }
    assert_eq!(first.run(&["messages", "show", "kitchen", &kept]).await.ok(), "snails");
    assert_eq!(metric(second, "orbweave_messages_set_aside{workload=\"kitchen\"}").await, 2.0);
    assert!(finding(second, "messages-set-aside").await.unwrap().what.starts_with("kitchen "));

    for (line, error) in [
        ("messages retry kitchen 000000000000", "found no message"),
        ("messages retry kitchen", "required"),
        ("messages aside kitchn", "no workload"),
        ("messages discard kitchen --all", "run the command on n2"),
    ] {
        let printed = first.run_line(line).await.failed();
        assert!(printed.contains(error), "{line}: {printed}");
    }
    let viewer = User::new("vera").invited(first, "--role viewer").await;
    assert_eq!(viewer.run(&format!("messages show kitchen {kept}")).await.ok(), "snails");
    for verb in ["retry", "discard"] {
        let refusal = viewer.run(&format!("messages {verb} kitchen --all")).await.failed();
        assert!(refusal.contains("needs the role deployer"), "{refusal}");
    }
    second.run(&["messages", "discard", "kitchen", &unwanted]).await.ok();
    assert!(wait_for_aside(first, 1).await.messages[0].id.to_string().starts_with(&kept));

    first.deploy(&kitchen_manifest("nothing")).await;
    first.run(&["rollout", "status", "kitchen", "--wait"]).await.ok();
    let outcome: AsideOutcome =
        first.run(&["messages", "retry", "kitchen", &kept, "-o", "json"]).await.json();
    assert_eq!(outcome.messages, 1);
    assert_eq!(wait_for_printed(second, "kitchen", 4).await[3..], ["2 snails"]);
    wait_for_aside(first, 0).await;
    assert_eq!(finding(second, "messages-set-aside").await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_fails_if_a_leaf_that_was_not_searched_may_have_a_copy() {
    let _permit = acquire_permit().await;
    let mut fleet = Fleet::create("cloud", &["--zone=cloud", "--label=site=here"]).await;
    crate::leaves::join(&mut fleet, "ship", "ship", &["--leaf"]).await;
    let spec = "replicas: each-node\nenv: { REFUSES: snails }\n\
                messages: { subscribe: [orders.new], ordered: true, attempts: 1, deliverTo: each-site }\n";
    fleet["cloud"].deploy(&desk_manifest("[orders.new]")).await;
    fleet["cloud"].deploy(&manifest("kitchen", "print-sequence", spec)).await;
    wait_for("the ship has reported its replica", TIMEOUT, async || {
        fleet["cloud"].run_line("ps").await.stdout.contains("1 of 1 running").then_some(())
    })
    .await;
    publish(&fleet["cloud"], "orders.new", "snails").await.unwrap();
    let id = wait_for_aside(&fleet["cloud"], 2).await.messages[0].id;
    fleet.down("ship").await;
    let retry = fleet["cloud"].run_line(&format!("messages retry kitchen {id} -o json")).await;
    let outcome: AsideOutcome = serde_json::from_str(&retry.stdout).unwrap();
    assert_eq!((outcome.messages, outcome.missing.len(), outcome.remaining.len()), (1, 1, 1));
    assert!(retry.failed().contains("ship (not searched, and may have a copy)"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_queue_refuses_or_drops_the_oldest_while_another_topic_works() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &["--label=site=here", "--message-storage=16Mi"])]).await;
    let node = &mesh.nodes[0];
    node.deploy(&desk_manifest("[orders.new, alarms.new, { topic: readings.new, whenFull: drop-oldest }]"))
        .await;
    node.deploy(&manifest("siren", "print-sequence", "messages: { subscribe: [alarms.new] }\n")).await;
    let spec =
        "messages: { subscribe: [orders.new, readings.new] }\nplacement: { requires: [site=nowhere] }\n";
    let path = mesh.root.path().join("absent.yaml");
    std::fs::write(&path, manifest("absent", "print-sequence", spec)).unwrap();
    node.run(&["deploy", "-f", path.to_str().unwrap()]).await.ok();

    // Random text, so that compression cannot make it fit.
    let mut rng = crate::support::SeededRng(7);
    let body: String = (0..500_000).map(|_| char::from(b'!' + rng.below(90) as u8)).collect();
    let mut accepted = 0;
    let refusal = loop {
        match publish(node, "orders.new", &body).await {
            Ok(()) => accepted += 1,
            Err(refusal) => break refusal,
        }
        assert!(accepted < 50, "the limit does not apply");
    };
    assert!(accepted >= 20 && refusal.contains("already queued"), "after {accepted}: {refusal}");
    assert!(finding(node, "messages").await.unwrap().fix.unwrap().contains("--message-storage"));
    assert!(metric(node, "orbweave_messages_used_ratio{workload=\"absent\"}").await > 0.9);
    assert_eq!(metric(node, "orbweave_messages_given_up_total").await, 0.0);

    for _ in 0..20 {
        publish(node, "readings.new", &body).await.unwrap();
    }
    wait_for("every reading is queued or counted as lost", TIMEOUT, async || {
        let queues: Vec<QueueDetails> = node.run(&["messages", "-o", "json"]).await.json();
        let queued: u64 = queues.iter().map(|of| of.queue.messages).sum();
        let lost = metric(node, "orbweave_messages_lost_total{cause=\"displaced\"}").await as u64;
        (lost > 0 && queued + lost == accepted + 20).then_some(())
    })
    .await;
    wait_for("the loss is reported", TIMEOUT, async || finding(node, "messages-lost").await).await;
    let table = node.run(&["messages"]).await.ok();
    assert!(table.contains("Storage: ") && table.contains(" displaced"), "{table}");
    assert_eq!(metric(node, "orbweave_message_storage_limit_bytes").await, f64::from(16 << 20));

    publish(node, "alarms.new", "fire").await.unwrap();
    assert!(wait_for_printed(node, "siren", 1).await[0].ends_with(" fire"));
}
