//! Tests schedules on real node processes. The simulator tests long runs and the policies.

use crate::support::{Mesh, acquire_permit, component_path, secs, wait_for};
use orbweave_node::api::job::{JobState, JobView};
use serde_json::Value;
use sha2::{Digest, Sha256};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tick_runs_without_the_node_that_received_the_schedule() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::start(&[("a", &[]), ("b", &[]), ("c", &[])]).await;
    let (program, input) = (component_path("hash-input"), mesh.root.path().join("input"));
    std::fs::write(&input, "scheduled").unwrap();
    let set = ["schedule", "set", "digest", program.to_str().unwrap(), "--input", input.to_str().unwrap()];
    for (flags, problem) in [
        (&["--cron", "0 0 30 2 *"][..], "matches no date"),
        (&["--cron", "* * * * * *"], "cron expression is invalid"),
        (&["--cron", "@daily", "--time-zone", "Mars/Olympus"], "is unknown"),
    ] {
        let error = mesh.nodes[0].run(&[&set[..], flags].concat()).await.failed();
        assert!(error.contains(problem), "{error}");
    }
    let flags = ["--cron", "* * * * *", "--time-zone", "Asia/Kathmandu", "--missed", "latest", "-o", "json"];
    let created: Value = mesh.nodes[0].run(&[&set[..], &flags].concat()).await.json();
    assert_eq!(created["coordinators"].as_array().unwrap().len(), 3, "{created}");
    mesh.nodes[0].run(&["schedule", "set", "broken", set[3], "--cron", "* * * * *", "--", "fail"]).await.ok();
    mesh.nodes[0].kill();

    let list =
        async |node: &crate::support::Node| node.run(&["schedule", "ls", "-o", "json"]).await.json::<Value>();
    let job = wait_for("a job of the schedule succeeds", secs(200), async || {
        let schedule: Value = mesh.nodes[1].get("/v1/schedules/digest").await;
        let path = format!("/v1/jobs/{}", schedule["lastJob"].as_str()?);
        mesh.nodes[2].client.get::<JobView>(&path).await.ok().filter(|job| job.state == JobState::Succeeded)
    })
    .await;
    let digest = data_encoding::HEXLOWER.encode(&Sha256::digest("scheduled"));
    assert_eq!(mesh.nodes[2].run(&["job", "logs", job.name.as_str()]).await.ok(), format!("{digest}\n"));
    let doctor = wait_for("doctor reports the failed job", secs(200), async || {
        let output = mesh.nodes[1].run(&["doctor"]).await;
        output.stdout.contains("the last job of the schedule broken failed").then_some(output)
    })
    .await;
    assert!(doctor.code != Some(0) && !doctor.stdout.contains("digest failed"), "{}", doctor.stdout);
    wait_for("doctor reports the lost coordinator", secs(60), async || {
        let findings = mesh.nodes[1].run_raw(&["doctor"]).await.stdout;
        String::from_utf8_lossy(&findings).contains("a, a coordinator of the schedule digest").then_some(())
    })
    .await;
    for command in [&["status", "-o", "json"][..], &["schedule", "ls", "-o", "json"]] {
        let output = String::from_utf8(mesh.nodes[1].run_raw(command).await.stdout).unwrap();
        assert!(output.contains("a, a coordinator of the schedule digest"), "{output}");
    }
    assert_eq!(list(&mesh.nodes[1]).await[1]["timing"]["timeZone"], "Asia/Kathmandu");

    mesh.nodes[0].up().await;
    mesh.wait_until_connected(secs(60)).await;
    for name in ["digest", "broken"] {
        wait_for("the schedule is removed", secs(60), async || {
            mesh.nodes[0].run_raw(&["schedule", "rm", name]).await.status.success().then_some(())
        })
        .await;
    }
    assert_eq!(list(&mesh.nodes[0]).await, serde_json::json!([]));
    let error = mesh.nodes[0].run(&["schedule", "rm", "digest"]).await.failed();
    assert!(error.contains("there is no schedule named digest"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_schedule_survives_drained_coordinators_and_a_revoked_publisher() {
    let _permit = acquire_permit().await;
    let mut mesh = Mesh::prepare(&[("a", &[]), ("b", &[]), ("c", &[]), ("d", &[])]);
    mesh.init().await;
    let (program, key) = (component_path("hash-input"), mesh.root.path().join("leaver.key"));
    let (program, key) = (program.to_str().unwrap(), key.to_str().unwrap());
    mesh.nodes[0].run(&["grant", "--role", "publish", "--key-file", key]).await.ok();
    let set = ["schedule", "set", "report", program, "--cron", "@yearly", "--key", key];
    wait_for("the schedule is set", secs(60), async || {
        mesh.nodes[0].run_raw(&set).await.status.success().then_some(())
    })
    .await;

    let error = mesh.nodes[0].run(&["drain", "a", "--wait"]).await.failed();
    assert!(error.contains("schedule report: the coordinators have no quorum without a"), "{error}");
    for index in 1..4 {
        mesh.join(index).await;
    }
    mesh.wait_until_connected(secs(60)).await;
    mesh.nodes[0].run(&["drain", "a", "--wait"]).await.ok();
    let is_sound = async || {
        let schedule: Value = mesh.nodes[1].get("/v1/schedules/report").await;
        (schedule["confirmed"] == true && schedule["problems"] == serde_json::json!([])).then_some(schedule)
    };
    // A handover that began before all nodes had joined has chosen only one of them.
    let moved = wait_for("three new coordinators have the component", secs(120), async || {
        is_sound().await.filter(|schedule| schedule["coordinators"].as_array().unwrap().len() == 3)
    })
    .await;
    let mut coordinators: Vec<String> = serde_json::from_value(moved["coordinators"].clone()).unwrap();
    coordinators.sort();
    assert_eq!(coordinators, ["b", "c", "d"]);

    let leaver =
        orbweave_node::state_dir::read_key_file(std::path::Path::new(key)).unwrap().public().to_string();
    let report = mesh.nodes[0].run(&["revoke", &leaver, "--resign"]).await.ok();
    assert!(report.contains("report") && report.contains("signed again"), "{report}");
    wait_for("the schedule is signed again", secs(60), async || {
        is_sound().await.filter(|schedule| schedule["generation"] != moved["generation"])
    })
    .await;
}
