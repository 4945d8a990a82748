//! Mirrors of databases, and the commands that continue after a loss.

use super::{Piped, assert_contains, fill, rows, service, wait_for_line, write_backup};
use crate::support::{CHANGE_TIMEOUT, Fleet, Node, acquire_permit, manifest, wait_for};
use orbweave_requires::requires;
use rustix::process::Signal;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::process::Command;

const COUNT: &str = "SELECT (SELECT count(*) FROM sales), * FROM pragma_integrity_check";

/// Writes keys as an export of release 0.4 does, which takes a database for a key-value store.
fn write_as_keys(path: &Path, keys: &BTreeMap<String, Vec<u8>>) {
    write_backup(path, "sqlite:default", keys);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_mirror_of_a_lost_site_is_queried_with_its_age_and_restored() {
    const SHIP: &[&str] = &["--zone=ship", "--label=tier=site"];
    let _permit = acquire_permit().await;
    let mut fleet = Fleet::create("cloud", &["--zone=cloud", "--label=tier=cloud"]).await;
    fleet.join("spare", &["--zone=spare", "--label=tier=cloud"]).await;
    fleet.join("old", SHIP).await;
    let spec = "perSite: true\nplacement: { requires: [tier=site] }\n\
                uses: { sqlite: { default: { mirrorTo: [tier=cloud] } } }\n";
    fleet["cloud"].deploy(&manifest("till", "run-sql", spec)).await;
    assert_contains(&fleet["cloud"].run(&["sql", "till", "SELECT 1"]).await.failed(), &["till-at-ship"]);
    fleet["cloud"].run(&["sql", "till-at-ship", &fill("sales", 700)]).await.ok();
    let wait_for_copy = async |name: &str, sales: &str| {
        wait_for("the mirror has the sales", CHANGE_TIMEOUT, async || {
            let copies = fleet[name].dir.path().join("databases/mirrors/till-at-ship");
            let copy = std::fs::read_dir(copies).ok()?.flatten().next()?.path().join("default");
            copy.join("head").exists().then_some(())?;
            fleet[name]
                .run(&["sql", "till-at-ship@mirror", COUNT])
                .await
                .stdout
                .contains(sales)
                .then_some(copy)
        })
        .await
    };
    // The cloud can no longer write its whole copy, which falls behind its mirror and the spare's copy.
    let copy = wait_for_copy("cloud", "700").await;
    wait_for("a pause in the copy's writes", CHANGE_TIMEOUT, async || {
        std::fs::create_dir(copy.join("incomplete")).ok()
    })
    .await;
    fleet["cloud"]
        .run(&["sql", "till-at-ship", "INSERT INTO sales SELECT * FROM sales LIMIT 345"])
        .await
        .ok();
    wait_for_copy("spare", "1045").await;

    fleet.destroy("old");
    let cloud = &fleet["cloud"];
    wait_for("the mirror ages", CHANGE_TIMEOUT, async || {
        let result: Value = cloud.run(&["sql", "till-at-ship@mirror", COUNT, "-o", "json"]).await.json();
        assert_eq!(result["rows"], json!([[700, "ok"]]));
        (result["mirrorAgeMs"].as_u64().unwrap() > 2_000).then_some(())
    })
    .await;
    let refusal = cloud.run(&["sql", "till-at-ship@mirror", "SELECT 1; DELETE FROM sales"]).await.failed();
    assert_contains(&refusal, &["The mirror is ", "read-only", "omit @mirror"]);

    fleet.join("new", SHIP).await;
    let cloud = &fleet["cloud"];
    let files = std::fs::read_dir(copy).unwrap().flatten().filter(|file| file.path().is_file());
    let mut keys: BTreeMap<_, _> = files
        .map(|file| (file.file_name().into_string().unwrap(), std::fs::read(file.path()).unwrap()))
        .collect();
    let restored = wait_for("the restore starts", CHANGE_TIMEOUT, async || {
        let output = cloud.run_line("store restore till-at-ship --yes").await;
        let is_early =
            ["still has a quorum", "is in reach to hold"].iter().any(|text| output.stderr.contains(text));
        (!is_early).then_some(output)
    })
    .await;
    assert_contains(&restored.stderr, &["has its last whole version on spare"]);
    restored.ok();
    assert_eq!(rows(cloud, "till-at-ship", COUNT).await, json!([[1_045, "ok"]]));
    cloud.run(&["sql", "till-at-ship", "DELETE FROM sales WHERE rowid > 5"]).await.ok();
    wait_for("the mirror follows the restored database", CHANGE_TIMEOUT, async || {
        let count = cloud.run(&["sql", "till-at-ship@mirror", COUNT, "-o", "json"]).await.stdout;
        count.contains("[[5,").then_some(())
    })
    .await;

    // A lower size is checked in each site.
    let smaller = fleet.mesh.root.path().join("smaller.yaml");
    std::fs::write(&smaller, manifest("till", "run-sql", &spec.replace("mirrorTo", "mesh: 4Mi, mirrorTo")))
        .unwrap();
    cloud.run(&["sql", "till-at-ship", &fill("more", 2_200)]).await.ok();
    let refusal = cloud.run(&["deploy", "-f", smaller.to_str().unwrap()]).await.failed();
    assert_contains(&refusal, &["till-at-ship/sqlite:default has", "would limit it"]);

    // The keys that an earlier release has exported are imported only if they are a whole version.
    let file = fleet.mesh.root.path().join("keys.backup");
    let import = format!("store import till-at-ship {} --replace", file.display());
    write_as_keys(&file, &keys);
    cloud.run_line(&import).await.ok();
    keys.retain(|key, _| key == "head");
    write_as_keys(&file, &keys);
    assert_contains(&cloud.run_line(&import).await.failed(), &["no whole database"]);
    assert_eq!(rows(cloud, "till-at-ship", COUNT).await, json!([[700, "ok"]]));
}

#[requires("script")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_that_is_confirmed_after_the_site_has_returned_changes_nothing() {
    const SHIP: &[&str] = &["--zone=ship", "--label=tier=site"];
    let _permit = acquire_permit().await;
    let mut fleet = Fleet::create("cloud", &["--zone=cloud", "--label=tier=cloud"]).await;
    fleet.join("old", SHIP).await;
    let spec = "perSite: true\nplacement: { requires: [tier=site] }\n\
                uses: { sqlite: { default: { mirrorTo: [tier=cloud] } } }\n";
    fleet["cloud"].deploy(&manifest("till", "run-sql", spec)).await;
    let wait_for_sales = async |cloud: &Node, database: &str, count: &str| {
        wait_for("the sales are readable", CHANGE_TIMEOUT, async || {
            cloud.run(&["sql", database, COUNT]).await.stdout.contains(count).then_some(())
        })
        .await
    };
    wait_for("the site has its database", CHANGE_TIMEOUT, async || {
        (fleet["cloud"].run(&["sql", "till-at-ship", &fill("sales", 70)]).await.code == Some(0)).then_some(())
    })
    .await;
    wait_for_sales(&fleet["cloud"], "till-at-ship@mirror", "70").await;
    fleet["old"].kill();
    fleet.join("new", SHIP).await;
    wait_for("the restore would start", CHANGE_TIMEOUT, async || {
        let refusal = fleet["cloud"].run_line("store restore till-at-ship").await.failed();
        refusal.contains("needs a confirmation").then_some(())
    })
    .await;

    let (program, dir) = (&fleet["cloud"].program, fleet["cloud"].dir.path());
    let line = format!("exec {program:?} --dir {dir:?} store restore till-at-ship");
    let mut terminal = Command::new("script");
    terminal.env("SHELL", "/bin/sh").args(["-qefc", &line, "/dev/null"]).kill_on_drop(true);
    let mut terminal = terminal.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let (mut keyboard, mut screen) =
        (terminal.stdin.take().unwrap(), BufReader::new(terminal.stdout.take().unwrap()));
    wait_for_line(&mut screen, "press Enter").await;
    fleet["old"].up().await;
    wait_for("the site is back", CHANGE_TIMEOUT, async || {
        (fleet.voters("till-at-ship").await["group"]["health"] != "unavailable").then_some(())
    })
    .await;
    fleet["old"].run(&["sql", "till-at-ship", "DELETE FROM sales WHERE i > 55"]).await.ok();
    keyboard.write_all(b"till-at-ship\n").await.unwrap();
    wait_for_line(&mut screen, "nothing was restored").await;
    assert_eq!(terminal.wait().await.unwrap().code(), Some(1));
    wait_for_sales(&fleet["cloud"], "till-at-ship", "55").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_reports_a_database_that_its_voter_lacks_and_an_import_repairs_it() {
    let _permit = acquire_permit().await;
    let mut fleet = Fleet::create("a", &[]).await;
    for name in ["b", "c"] {
        fleet.join(name, &[]).await;
    }
    fleet.wait_until_connected().await;
    for name in ["shop", "logged", "whole"] {
        fleet["a"].deploy(&service(name, "sqlite: { default: mesh }")).await;
        fleet.wait_for_three_copies(name).await;
    }
    fleet["c"].run(&["sql", "whole", &fill("sales", 3)]).await.ok();
    let file = fleet.mesh.root.path().join("shop.db").display().to_string();

    // The voter c misses the chunks of one database and the log of another, and then receives their heads.
    fleet["c"].kill();
    fleet["a"].run(&["sql", "shop", &fill("sales", 3_000)]).await.ok();
    fleet["a"].run(&["sql", "logged", &fill("sales", 100)]).await.ok();
    fleet["a"].run(&["store", "export", "shop", &file]).await.ok();
    fleet.destroy("b");
    fleet["c"].up().await;
    fleet.wait_until_connected().await;
    for name in ["logged", "shop"] {
        fleet["a"].run(&["sql", name, "DELETE FROM sales WHERE i = 1"]).await.ok();
    }

    // Without a quorum, the outcome of a commit is unknown, and a new transaction is not applied.
    let mut writer = Piped::start(&fleet["a"], "shop", &["--timeout", "5s"]);
    writer.run("BEGIN").await;
    writer.run("DELETE FROM sales WHERE i = 2").await;
    fleet["c"].signal(Signal::STOP);
    writer.send("COMMIT").await;
    let commit = writer.finish().await;
    assert!(commit.code == Some(3) && commit.stderr.contains("indeterminate: statement 3"), "{commit:?}");
    let later = fleet["a"].run(&["sql", "shop", "BEGIN; DELETE FROM sales", "--timeout", "1s"]).await;
    assert_contains(&later.failed(), &["not applied"]);
    fleet.destroy("a");
    fleet["c"].signal(Signal::CONT);

    let survivor = &fleet["c"];
    let recover = async |name: &str| {
        wait_for("the lost quorum is noticed", CHANGE_TIMEOUT, async || {
            (fleet.voters(name).await["group"]["health"] == "unavailable").then_some(())
        })
        .await;
        survivor.run(&["store", "recover", name, "--yes"]).await
    };
    recover("whole").await.ok();
    let advice = |name| format!("store import {name}/sqlite:default FILE --replace");
    for name in ["shop", "logged"] {
        assert_contains(&recover(name).await.failed(), &["lacks parts of", &advice(name)]);
    }
    assert_contains(
        &survivor.run(&["sql", "logged", "SELECT 1"]).await.failed(),
        &["the store lacks the key"],
    );
    let backup =
        survivor.run_line(&format!("backup {file}.backup --key {file}.key --skip-unreadable")).await.ok();
    assert_contains(&backup, &["Skipped shop/sqlite:default", "Exported whole/sqlite:default", "except for"]);
    for name in ["shop", "logged"] {
        survivor.run_line(&advice(name).replace("FILE", &file)).await.ok();
        assert_eq!(rows(survivor, name, COUNT).await, json!([[3_000, "ok"]]));
    }
}
