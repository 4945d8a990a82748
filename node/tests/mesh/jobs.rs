//! Tests jobs on real node processes: every task completes exactly once, despite node failures.

use crate::support::{
    Mesh, acquire_all_permits, acquire_permit, component_path, expected_guest_output, secs, wait_for,
};
use orbweave_node::api::job::{JobState, JobView};
use orbweave_node::api::types::{NodeState, NodeView};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::path::Path;

const TASKS: usize = 1_000;
const INPUT_BYTES: usize = 64 << 10;

fn input(task: usize) -> Vec<u8> {
    (0..INPUT_BYTES).map(|i| (i * 31 + task * 7 + i / 251) as u8).collect()
}

/// Returns the output of the `hash-input` component for `bytes`.
fn hash_line(bytes: &[u8]) -> String {
    format!("{}\n", data_encoding::HEXLOWER.encode(&Sha256::digest(bytes)))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_task_completes_once_although_one_node_is_killed_and_another_freezes() {
    let _permit = acquire_all_permits().await;
    let names = ["n1", "n2", "n3", "n4", "n5"];
    let nodes: Vec<(&str, &[&str])> = names.iter().map(|name| (*name, &[][..])).collect();
    let mut mesh = Mesh::start(&nodes).await;
    let files: Vec<String> = (0..TASKS)
        .map(|task| {
            let path = mesh.root.path().join(format!("input-{task}"));
            std::fs::write(&path, input(task)).unwrap();
            path.to_str().unwrap().to_owned()
        })
        .collect();
    let program = component_path("hash-input");
    let mut args = vec!["job", "run", program.to_str().unwrap(), "--name", "hashes", "--detach", "--input"];
    args.extend(files.iter().map(String::as_str));
    mesh.nodes[0].run(&args).await.ok();
    let view = async |node: &crate::support::Node| node.client.get::<JobView>("/v1/jobs/hashes").await.ok();
    let job = wait_for("some tasks are over", secs(60), async || {
        view(&mesh.nodes[0]).await.filter(|job| job.tasks_over > 0)
    })
    .await;
    // The job must tolerate the loss of one of its three coordinators and of any other node.
    let ids = mesh.ids().await;
    let is_coordinator = |i: &usize| job.stewards.contains(&ids[*i]);
    let killed = (1..5).find(is_coordinator).unwrap();
    let frozen = (1..5).find(|i| !is_coordinator(i)).unwrap();
    let last = (1..5).find(|i| ![killed, frozen].contains(i)).unwrap();
    mesh.nodes[killed].kill();
    let frozen = mesh.nodes[frozen].get::<orbweave_node::api::types::Status>("/v1/status").await.pid;
    let frozen = Pid::from_raw(frozen.cast_signed()).unwrap();
    kill_process(frozen, Signal::STOP).unwrap();
    let job = wait_for("all tasks are over", secs(120), async || {
        view(&mesh.nodes[0]).await.filter(|job| job.tasks_over as usize == TASKS)
    })
    .await;
    kill_process(frozen, Signal::CONT).unwrap();
    assert_eq!((job.state, job.tasks_failed), (JobState::Succeeded, 0), "{job:?}");
    let expected: String = (0..TASKS).map(|task| hash_line(&input(task))).collect();
    // Any node returns the same output.
    for node in [0, last] {
        assert_eq!(mesh.nodes[node].run(&["job", "logs", "hashes"]).await.ok(), expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn job_survives_the_node_that_accepted_it_although_another_node_was_down() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::start(&[("n1", &[]), ("n2", &[]), ("n3", &[])]).await;
    mesh.nodes[2].kill();
    wait_for("n3 is down", secs(60), async || {
        let nodes: Vec<NodeView> = mesh.nodes[0].client.get("/v1/nodes").await.ok()?;
        nodes.iter().any(|node| node.state == NodeState::Down).then_some(())
    })
    .await;
    let program = component_path("hash-input");
    let args = ["job", "run", program.to_str().unwrap(), "--requires", "tier=moon", "--detach"];
    let name = mesh.nodes[0].run(&args).await.ok();
    mesh.nodes[0].kill();
    let listed: Vec<JobView> = mesh.nodes[1].run(&["job", "ls", "-o", "json"]).await.json();
    assert_eq!(listed.len(), 1);
    assert_eq!((listed[0].name.as_str(), listed[0].stewards.len()), (name.trim(), 3));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn job_submitted_concurrently_on_two_nodes_runs_once_and_both_print_its_output() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::start(&[("n1", &[]), ("n2", &[]), ("n3", &[])]).await;
    let (program, root) = (component_path("hash-input"), mesh.root.path().to_owned());
    let key = |name: &str| mesh.nodes[0].dir.path().join(name).to_str().unwrap().to_owned();
    let keys = [key("operator.key"), key("publisher.key")];
    let lines = ["one\n", "two\n"];
    let files = lines.map(|line| {
        let path = root.join(line.trim());
        std::fs::write(&path, line).unwrap();
        path.to_str().unwrap().to_owned()
    });
    for round in 0..16 {
        if round == 12 {
            // Kill one of the three coordinators. The next submissions start before the failure is detected.
            mesh.nodes[2].kill();
        }
        let name = format!("nightly-{round}");
        let call = async |node: usize, file: &str| {
            let args = ["job", "run", program.to_str().unwrap(), "--name", &name, "--lines", file];
            let args = [&args[..], &["--operator-key", &keys[0], "--key", &keys[1]]].concat();
            mesh.nodes[node].run(&args).await.ok()
        };
        // In every second round the two lists differ.
        let (one, other) = tokio::join!(call(0, &files[0]), call(1, &files[round % 2]));
        assert_eq!(one, other, "round {round}");
        assert!(lines.iter().any(|line| one == hash_line(line.as_bytes())), "round {round}: {one}");
    }
    // This holds even if a coordinator had accepted the competing submission.
    wait_for("there is one job of each name", secs(30), async || {
        let listed: Vec<JobView> = mesh.nodes[1].run(&["job", "ls", "-o", "json"]).await.json();
        (listed.len() == 16).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn job_prints_the_output_of_its_tasks_and_fails_if_they_fail() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let node = &mesh.nodes[0];
    let program = component_path("hash-input");
    let program = program.to_str().unwrap();
    let lines = mesh.root.path().join("lines");
    std::fs::write(&lines, "one\ntwo\n").unwrap();
    let result =
        node.run(&["job", "run", program, "--lines", lines.to_str().unwrap(), "--name", "two"]).await;
    assert_eq!(result.ok(), hash_line(b"one\n") + &hash_line(b"two\n"));
    let again = node.run(&["job", "run", program, "--lines", lines.to_str().unwrap(), "--name", "two"]).await;
    assert!(again.stderr.contains("two already exists"), "{}", again.stderr);
    assert_eq!(again.ok(), hash_line(b"one\n") + &hash_line(b"two\n"));

    let hashes = [hash_line(b"one\n"), hash_line(b"two\n")];
    let each = node.run(&["job", "run", program, "--from", "two", "--name", "each"]).await.ok();
    assert_eq!(each, hashes.each_ref().map(|hash| hash_line(hash.as_bytes())).concat());
    let all = node.run(&["job", "run", program, "--from", "two", "--tasks", "1", "--name", "all"]).await.ok();
    assert_eq!(all, hash_line(hashes.concat().as_bytes()));
    let odd = node.run(&["job", "run", program, "--from", "two", "--tasks", "3"]).await.failed();
    assert!(odd.contains("two has 2 tasks"), "{odd}");

    // A manifest can chain jobs too. Only output that no other job reads is printed.
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples");
    let file = examples.join("jobs.yaml");
    let result = node.run(&["job", "run", "-f", file.to_str().unwrap()]).await.ok();
    let read = ["hello", "greeter", "welcome"].map(|name| examples.join(format!("{name}.yaml")));
    let hashes = read.map(|path| hash_line(&std::fs::read(path).unwrap()));
    assert_eq!(result, hash_line(hashes.concat().as_bytes()));

    let result = node.run(&["job", "run", program, "--name", "bad", "--retries", "1", "--", "fail"]).await;
    assert!(result.stderr.contains("asked to fail"), "{}", result.stderr);
    assert!(result.failed().contains("1 of 1 tasks of bad failed"));
    let listed: Vec<JobView> = node.run(&["job", "ls", "-o", "json"]).await.json();
    let states: Vec<_> = listed.iter().map(|job| (job.name.as_str(), job.state)).collect();
    let good = ["hashes-all", "hashes-each", "all", "each", "two"].map(|name| (name, JobState::Succeeded));
    assert_eq!(states, [&[("bad", JobState::Failed)][..], &good].concat());

    // The component may follow its inputs on the command line, and the JSON includes the tasks' output.
    let lines = lines.to_str().unwrap();
    let result: Value = node.run(&["job", "run", "--input", lines, program, "-o", "json"]).await.json();
    let output =
        json!({ "task": 0, "status": 0, "runs": 1, "stdout": hash_line(b"one\ntwo\n"), "stderr": "" });
    assert_eq!((&result["outputs"], &result["ends"][0]["receipt"]["failed"]), (&json!([output]), &json!(0)));
    let failed = node.run(&["job", "logs", "bad", "-o", "json"]).await.ok();
    let failed: Value = serde_json::from_str(&failed).unwrap();
    assert!(failed["runs"] == 2 && failed["stderr"].as_str().unwrap().contains("asked to fail"), "{failed}");

    node.run(&["job", "run", program, "--name", "endless", "--detach", "--", "spin"]).await.ok();
    assert_eq!(node.run(&["job", "cancel", "endless"]).await.ok(), "Cancelled endless\n");
    let job = wait_for("it is over", secs(20), async || {
        node.client.get::<JobView>("/v1/jobs/endless").await.ok().filter(|job| job.tasks_over == job.tasks)
    })
    .await;
    assert_eq!(job.state, JobState::Cancelled);

    let service = component_path("hello-http");
    let refused = node.run(&["job", "run", service.to_str().unwrap()]).await.failed();
    assert!(refused.contains("does not export wasi:cli/run"), "{refused}");
    let unknown = node.run(&["job", "get", "nothing"]).await.failed();
    assert!(unknown.contains("no job is called nothing"), "{unknown}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_task_output_arrives_complete() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[]), ("n2", &[]), ("n3", &[])]).await;
    let (writer, hasher) = (component_path("write-output"), component_path("hash-input"));
    let (writer, hasher) = (writer.to_str().unwrap(), hasher.to_str().unwrap());
    // Each task writes more than 16 MiB, and the total exceeds the memory of the task that reads it. The
    // guest ignores write errors.
    let guest_args = ["--", "stdout", "17825792", "lines", "stderr", "300000", "bytes"];
    let run =
        [&["job", "run", writer, "--name", "large", "--tasks", "4", "--detach"][..], &guest_args].concat();
    mesh.nodes[0].run(&run).await.ok();
    wait_for("all are over", secs(60), async || {
        let job = mesh.nodes[0].client.get::<JobView>("/v1/jobs/large").await.ok()?;
        (job.state == JobState::Succeeded).then_some(())
    })
    .await;
    let stdout = expected_guest_output(17_825_792, "lines");
    for node in &mesh.nodes {
        let output = node.run_raw(&["job", "logs", "large"]).await;
        assert!(output.status.success() && output.stdout == stdout.repeat(4), "{}", node.name);
        assert!(output.stderr == expected_guest_output(300_000, "bytes").repeat(4), "{}", node.name);
    }
    let one = mesh.nodes[1].run_raw(&["job", "logs", "large", "--task", "1"]).await;
    assert!(one.stdout == stdout);

    // Other jobs read the output unchanged: either one task per output, or one task for all outputs.
    let each = mesh.nodes[0].run(&["job", "run", hasher, "--from", "large"]).await.ok();
    assert_eq!(each, hash_line(&stdout).repeat(4));
    let all = mesh.nodes[0].run(&["job", "run", hasher, "--from", "large", "--tasks", "1"]).await.ok();
    assert_eq!(all, hash_line(&stdout.repeat(4)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn task_that_exceeds_the_output_limit_fails_with_advice() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &[])]).await;
    let program = component_path("write-output");
    let run = async |max: &str, guest_args: &str| {
        let args = ["job", "run", program.to_str().unwrap(), "--max-output", max, "--"];
        let guest_args: Vec<&str> = guest_args.split(' ').collect();
        mesh.nodes[0].run(&[&args[..], &guest_args].concat()).await
    };
    assert_eq!(run("100Ki", "stdout 102400 flat").await.ok().len(), 102_400);
    for (guest_args, output) in [("stdout 102401 flat", "output"), ("stderr 102401 flat", "error")] {
        let result = run("100Ki", guest_args).await;
        assert_eq!(result.stdout, "", "no part of it passes for the whole");
        let failure = result.failed();
        let expected = format!("task 0 failed: the task wrote more than 100.0 KiB to its standard {output}");
        assert!(failure.contains(&expected) && failure.contains("--max-output SIZE"), "{failure}");
    }
    // Output written before any other kind of failure is shown, because it usually explains the failure.
    let failure = run("100Ki", "stdout 3 flat stderr 5 flat trap").await;
    assert_eq!(failure.stdout, "aaa");
    assert!(failure.failed().contains("aaaaatask 0 failed: the component trapped"));
    assert!(run("65Gi", "stdout 1 flat").await.failed().contains("64Gi"));
}
