//! A site that commits while it is cut off, and the mirror of its database in the cloud.

use super::{attempt, cut_off, database_files, query, run, wait_for_deletion, write_links, write_migration};
use crate::support::{CHANGE_TIMEOUT, Fleet, Node, acquire_permit, is_nightly, manifest, wait_for};
use serde_json::Value;

const TILL: &str = "till.mesh";
const OFFICE: &str = "office.mesh";
/// Each item fills a page.
const SCHEMA: &str = "
CREATE TABLE sales (id INTEGER PRIMARY KEY, receipt BLOB);
CREATE TABLE stock (item INTEGER PRIMARY KEY, sold INTEGER, photo BLOB);
INSERT INTO stock WITH RECURSIVE n(item) AS (SELECT 1 UNION ALL SELECT item + 1 FROM n WHERE item < 64)
    SELECT item, 0, randomblob(3000) FROM n;";
/// A sale changes pages in several chunks, and adds more than one chunk.
const SALE: [&str; 5] = [
    "BEGIN",
    "UPDATE stock SET sold = sold + 1 WHERE item <= 32",
    "INSERT INTO sales VALUES (NULL, randomblob(250000))",
    "UPDATE stock SET sold = sold + 1 WHERE item > 32",
    "COMMIT",
];
/// The first three values are equal between transactions.
const REPORT: &str = "SELECT (SELECT count(*) FROM sales), min(sold), max(sold), \
    (SELECT group_concat(integrity_check) FROM pragma_integrity_check) FROM stock";
const SLOW_LINK: &str = "[[link]]\nbetween = [\"ship\"]\nbits-per-s = 4_000_000\n";

/// The cloud's reader of the mirror, which checks every result.
#[derive(Default)]
struct Office {
    sales: u64,
}

impl Office {
    /// Returns the number of sales, or `None` if no replica responded or the mirror is unavailable.
    async fn report(&mut self, cloud: &Node) -> Option<u64> {
        let output = attempt(cloud.ingress(), OFFICE, &[REPORT]).await.ok()?;
        if let Some(error) = output.error {
            assert!(self.sales == 0 && error.starts_with("unavailable: "), "{error}");
            return None;
        }
        let sales: u64 = output.lines[0].split(',').next().unwrap().parse().unwrap();
        assert_eq!(output.lines[0], format!("{sales},{sales},{sales},ok"));
        assert!(sales >= std::mem::replace(&mut self.sales, sales), "the mirror went back to {sales}");
        Some(sales)
    }

    async fn wait_for_sales(&mut self, cloud: &Node, sales: u64) {
        wait_for(&format!("{sales} sales in the mirror"), CHANGE_TIMEOUT, async || {
            (self.report(cloud).await? == sales).then_some(())
        })
        .await;
    }
}

async fn sell(ship: &Node, count: u64) {
    for _ in 0..count {
        run(ship, TILL, &SALE).await.unwrap();
    }
}

async fn mirrored_bytes(cloud: &Node) -> u64 {
    let mirrors: Vec<Value> = cloud.get("/v1/mirrors").await;
    mirrors.iter().filter_map(|mirror| mirror["bytes"].as_u64()).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_off_site_commits_and_reboots_and_its_mirror_shows_only_whole_transactions() {
    let _permit = acquire_permit().await;
    let directory = tempfile::tempdir().unwrap();
    let (root, mut office) = (directory.path(), Office::default());
    let links = write_links(root, "");
    let mut fleet = Fleet::create("cloud", &["--zone=cloud", "--label=tier=cloud", &links]).await;
    fleet.join("ship", &["--zone=ship", "--label=tier=site", &links]).await;
    wait_for("the cloud lists the site", CHANGE_TIMEOUT, async || {
        fleet["cloud"].run(&["sites"]).await.stdout.contains("ship").then_some(())
    })
    .await;
    let migrations = write_migration(root, "1.sql", SCHEMA);
    let till = format!(
        "perSite: true\nplacement: {{ requires: [tier=site] }}\nroute: {{ host: {TILL} }}\n\
         uses: {{ sqlite: {{ default: {{ shared: sales, mirrorTo: [tier=cloud], migrations: {migrations} }} }} }}"
    );
    fleet["cloud"].deploy(&manifest("till", "run-sql", &till)).await;
    sell(&fleet["ship"], 3).await;
    let reader = format!(
        "placement: {{ requires: [tier=cloud] }}\nroute: {{ host: {OFFICE} }}\n\
         uses: {{ sqlite: {{ default: {{ mirror: sales-at-ship }} }} }}"
    );
    fleet["cloud"].deploy(&manifest("office", "run-sql", &reader)).await;
    office.wait_for_sales(&fleet["cloud"], 3).await;
    let refusal = run(&fleet["cloud"], OFFICE, &["DELETE FROM sales"]).await.unwrap_err();
    assert!(refusal.contains("read-only mirror"), "{refusal}");

    write_links(root, &cut_off("ship"));
    wait_for("the mirror has lost its home", CHANGE_TIMEOUT, async || {
        let mirrors: Vec<Value> = fleet["cloud"].get("/v1/mirrors").await;
        mirrors.iter().all(|mirror| mirror["inSync"] == false).then_some(())
    })
    .await;
    sell(&fleet["ship"], 4).await;
    fleet["ship"].kill();
    fleet["ship"].up().await;
    sell(&fleet["ship"], 5).await;
    assert_eq!(query(&fleet["ship"], TILL, REPORT).await, "12,12,12,ok");
    assert_eq!(office.report(&fleet["cloud"]).await, Some(3));

    // The link fails again after a part of the 2 MB, and the cloud restarts with that part.
    let before = mirrored_bytes(&fleet["cloud"]).await;
    write_links(root, SLOW_LINK);
    wait_for("a part of the changes", CHANGE_TIMEOUT, async || {
        office.report(&fleet["cloud"]).await.unwrap();
        (mirrored_bytes(&fleet["cloud"]).await.abs_diff(before) > 300_000).then_some(())
    })
    .await;
    write_links(root, &cut_off("ship"));
    fleet["cloud"].kill();
    fleet["cloud"].up().await;
    office.wait_for_sales(&fleet["cloud"], 3).await;
    println!("the mirror went from {before} to {} bytes", mirrored_bytes(&fleet["cloud"]).await);

    // The site keeps selling while the mirror catches up.
    write_links(root, SLOW_LINK);
    for _ in 0..if is_nightly() { 60 } else { 4 } {
        sell(&fleet["ship"], 1).await;
        office.report(&fleet["cloud"]).await.unwrap();
    }
    let sales = query(&fleet["ship"], TILL, "SELECT count(*) FROM sales").await.parse().unwrap();
    office.wait_for_sales(&fleet["cloud"], sales).await;

    let report = fleet["cloud"].run(&["sql", "shared:sales-at-ship@mirror", REPORT, "-o", "json"]).await.ok();
    let report: String = report.split_whitespace().collect();
    assert!(report.contains(&format!("[{sales},{sales},{sales},\"ok\"]")), "{report}");

    assert_ne!(database_files(&fleet["cloud"], "mirrors").len(), 0);
    for line in ["delete office", "delete till --data", "delete shared:sales --data"] {
        fleet["cloud"].run_line(line).await.ok();
    }
    for node in fleet.running() {
        wait_for_deletion(node).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_behind_a_slow_link_reads_and_writes_large_rows() {
    const INSERT: &str = "INSERT INTO photos VALUES (randomblob(200000))";
    let _permit = acquire_permit().await;
    let directory = tempfile::tempdir().unwrap();
    let links = write_links(directory.path(), "[[link]]\nbetween = [\"ship\"]\nbits-per-s = 1_000_000\n");
    let cloud = ["--zone=cloud", &links];
    let mut fleet = Fleet::create("a", &cloud).await;
    for name in ["b", "c"] {
        fleet.join(name, &cloud).await;
    }
    fleet.wait_until_connected().await;
    fleet["a"].deploy(&manifest("album", "run-sql", "uses: { sqlite: { default: mesh } }\n")).await;
    fleet.wait_for_three_copies("album").await;
    fleet["a"].run(&["sql", "album", "CREATE TABLE photos (data)"]).await.ok();
    fleet.join("ship", &["--zone=ship", &links]).await;
    let key = fleet["a"].dir.path().join("operator.key");
    let on_ship = async |statement: &str| {
        fleet["ship"].run(&["sql", "album", statement, "--operator-key", key.to_str().unwrap()]).await
    };
    wait_for("the ship reaches the database", CHANGE_TIMEOUT, async || {
        (on_ship("SELECT * FROM photos").await.code == Some(0)).then_some(())
    })
    .await;

    fleet["a"].run(&["sql", "album", INSERT]).await.ok();
    assert!(on_ship("SELECT length(data) FROM photos").await.ok().contains("200000"));
    on_ship(INSERT).await.ok();
    let total = fleet["a"].run(&["sql", "album", "SELECT sum(length(data)) FROM photos"]).await.ok();
    assert!(total.contains("400000"), "{total}");
}
