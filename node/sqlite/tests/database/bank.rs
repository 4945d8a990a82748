//! Transfers between accounts from three nodes, with a checker outside them.

use crate::memory::Defect;
use crate::{Memory, Node, Sql, TABLE, integer, until};
use futures::future::join_all;
use orbweave_sql::sqlite::Error;
use std::collections::BTreeSet;
use std::io::{Seek, SeekFrom, Write};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The padding spreads the accounts over several chunks, and makes the log grow.
const SCHEMA: &str = "
    CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance INTEGER, padding BLOB);
    WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n LIMIT 100)
        INSERT INTO accounts SELECT i, 0, randomblob(3000) FROM n;
    CREATE TABLE transfers (id INTEGER, source INTEGER, target INTEGER, padding BLOB);
    CREATE INDEX by_id ON transfers (id);
    CREATE VIEW orders AS SELECT id, source, target FROM transfers;
    CREATE TRIGGER move INSTEAD OF INSERT ON orders BEGIN
        INSERT INTO transfers VALUES (new.id, new.source, new.target, randomblob(1500));
        UPDATE accounts SET balance = balance - 1 WHERE id = new.source;
        UPDATE accounts SET balance = balance + 1 WHERE id = new.target;
    END;";
const WRONG_BALANCES: &str = "SELECT count(*) FROM accounts a WHERE balance !=
    (SELECT count(*) FROM transfers WHERE target = a.id) - (SELECT count(*) FROM transfers WHERE source = a.id)";

#[derive(Default)]
struct History {
    next_id: i64,
    /// The transfers that were acknowledged, or that a result has shown.
    committed: BTreeSet<i64>,
    failed: BTreeSet<i64>,
    violations: Vec<String>,
    commits_by_node: [u32; 3],
}

async fn transfer(sql: &Sql, memory: &Memory, history: &Mutex<History>, node: usize) {
    let (source, target) = (memory.random(50), 50 + memory.random(50));
    let id = {
        let mut history = history.lock().unwrap();
        history.next_id += 1;
        history.next_id
    };
    let interactive = async {
        sql.run(if memory.random(8) == 0 { "BEGIN DEFERRED" } else { "BEGIN" }).await?;
        let last = sql.run("SELECT id FROM transfers ORDER BY rowid DESC LIMIT 1").await?;
        history.lock().unwrap().committed.extend(last.rows.concat().iter().map(integer));
        for (account, change) in [(source, -1), (target, 1)] {
            let old = sql.run(&format!("SELECT balance FROM accounts WHERE id = {account}")).await?;
            let new = integer(&old.rows[0][0]) + change;
            sql.run(&format!("UPDATE accounts SET balance = {new} WHERE id = {account}")).await?;
        }
        sql.run(&format!("INSERT INTO transfers VALUES ({id}, {source}, {target}, randomblob(1500))"))
            .await?;
        sql.run("COMMIT").await
    };
    let result = match memory.random(2) {
        0 => interactive.await,
        _ => sql.run(&format!("INSERT INTO orders VALUES ({id}, {source}, {target})")).await,
    };
    sql.0.abandon_transaction();
    let mut history = history.lock().unwrap();
    match result {
        Ok(_) => {
            history.committed.insert(id);
            history.commits_by_node[node] += 1;
        }
        Err(Error::NotApplied(_)) => drop(history.failed.insert(id)),
        Err(Error::Indeterminate(_)) => {}
        Err(error) => history.violations.push(format!("unexpected error: {error}")),
    }
}

async fn audit(sql: &Sql, history: &Mutex<History>) -> Result<(), Error> {
    let earlier = history.lock().unwrap().committed.clone();
    let rows =
        sql.run("SELECT sum(balance) FROM accounts UNION ALL SELECT id FROM transfers").await?.rows.concat();
    let seen: BTreeSet<i64> = rows[1..].iter().map(integer).collect();
    let mut history = history.lock().unwrap();
    let problems = [
        (integer(&rows[0]) != 0, "partial transfer"),
        (seen.len() != rows.len() - 1, "repeated transfer"),
        (!seen.is_superset(&earlier), "lost transfer or stale read"),
        (!seen.is_disjoint(&history.failed), "failed transfer was applied"),
    ];
    history
        .violations
        .extend(problems.iter().filter(|(is_found, _)| *is_found).map(|(_, text)| text.to_string()));
    history.committed.extend(seen);
    Ok(())
}

/// Runs until each node has committed `commits` transfers, or the checker finds a violation.
async fn run(seed: u64, fault_percent: u64, commits: u32, defect: Option<Defect>) -> History {
    let memory = Memory::new(64 << 20, seed);
    let start = || {
        Arc::new(Node::with(&memory, |options| {
            (options.limits.log_bytes, options.limits.step_chunks) = (96 << 10, 3);
        }))
    };
    let (nodes, history) = ([(); 3].map(|()| Mutex::new(start())), Mutex::new(History::default()));
    Node::start(&memory).sql().ok(SCHEMA).await;
    memory.fault_percent.store(fault_percent, SeqCst);
    memory.values.lock().unwrap().defect = defect;
    let is_running = || {
        let history = history.lock().unwrap();
        history.violations.is_empty() && history.commits_by_node.iter().any(|count| *count < commits)
    };
    let client = async |number: usize| {
        while is_running() {
            let mut sql = nodes[number % 3].lock().unwrap().sql();
            if fault_percent > 0 {
                // A client of a crashed node may wait for its whole timeout.
                sql.1 = Duration::from_millis(if memory.random(10) == 0 { memory.random(20) } else { 3000 });
            }
            if number < 9 {
                transfer(&sql, &memory, &history, number % 3).await;
            } else if let Err(error @ Error::Statement(..)) = audit(&sql, &history).await {
                history.lock().unwrap().violations.push(format!("unexpected error: {error}"));
            }
            tokio::time::sleep(Duration::from_millis(if number < 9 { 1 } else { 10 })).await;
        }
    };
    let faults = async {
        while fault_percent > 0 && is_running() {
            tokio::time::sleep(Duration::from_millis(memory.random(300))).await;
            let mut node = nodes[memory.random(3) as usize].lock().unwrap();
            if memory.random(4) == 0 {
                node.link.is_cut.store(true, SeqCst);
                let new = start();
                std::fs::copy(node.directory.path().join("pages"), new.directory.path().join("pages"))
                    .unwrap();
                *node = new;
            } else {
                let mut file =
                    std::fs::File::options().write(true).open(node.directory.path().join("pages")).unwrap();
                file.seek(SeekFrom::Start(memory.random(400_000))).unwrap();
                file.write_all(&[7; 9000]).unwrap();
                file.set_len(memory.random(1_000_000)).unwrap();
            }
        }
    };
    let all = futures::future::join(join_all((0..12).map(client)), faults);
    tokio::time::timeout(Duration::from_secs(90), all).await.expect("a node starves");
    memory.fault_percent.store(0, SeqCst);
    let node = Node::start(&memory);
    if defect.is_none() {
        audit(&node.sql(), &history).await.unwrap();
        assert_eq!(node.sql().number(WRONG_BALANCES).await, 0, "seed {seed}");
        node.sql().assert_intact().await;
    }
    history.into_inner().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn transfers_survive_faults_of_the_store_the_nodes_and_their_caches() {
    let first = std::env::var("ORBWEAVE_SEED").map_or(0, |seed| seed.parse().unwrap());
    for (seed, history) in
        (first..).zip(join_all((first..first + 4).map(|seed| run(seed, 10, 60, None))).await)
    {
        assert_eq!(history.violations, [""; 0], "seed {seed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn contending_nodes_mostly_succeed_and_none_starves() {
    let history = run(1, 0, 100, None).await;
    assert_eq!(history.violations, [""; 0]);
    assert!(history.failed.len() * 8 < history.committed.len(), "{} failed", history.failed.len());
    assert!(history.commits_by_node.iter().all(|count| *count < 500), "{:?}", history.commits_by_node);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_checker_finds_the_injected_defects() {
    for (defect, symptoms) in [
        (Defect::LostSwapCountsAsFailed, &["repeated transfer", "failed transfer was applied"][..]),
        (
            Defect::StaleHead,
            &["lost transfer or stale read", "repeated transfer", "failed transfer was applied"],
        ),
    ] {
        let found = run(1, 15, 1000, Some(defect)).await.violations;
        assert!(found.iter().any(|found| symptoms.contains(&found.as_str())), "{defect:?}: {found:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_result_reveals_a_commit_that_the_store_lacks() {
    let memory = Memory::new(64 << 20, 0);
    let node = Node::start(&memory);
    let (first, second) = (node.sql(), node.sql());
    first.ok(&format!("{TABLE}; BEGIN; INSERT INTO t (id) VALUES (1)")).await;
    let mut reader = Box::pin(async {
        second.run("BEGIN").await?;
        second.run("SELECT * FROM t").await
    });
    let pause = Duration::from_millis(100);
    assert!(tokio::time::timeout(pause, &mut reader).await.is_err());
    memory.holds_swaps.store(true, SeqCst);
    let commit = tokio::spawn(first.0.execute("COMMIT".to_owned(), Vec::new(), first.1));
    assert!(tokio::time::timeout(pause, &mut reader).await.is_err());
    memory.holds_swaps.store(false, SeqCst);
    assert_eq!(reader.await.unwrap().rows.len(), 1);
    commit.await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_writer_that_was_cut_off_is_replaced_and_fenced() {
    let memory = Memory::new(64 << 20, 0);
    let (old, new) = (Node::start(&memory), Node::start(&memory));
    let sql = old.sql();
    sql.ok(&format!("{TABLE}; BEGIN; CREATE TABLE lost (a)")).await;
    old.link.is_cut.store(true, SeqCst);
    new.sql().ok("CREATE TABLE kept (b, c)").await;
    assert!(matches!(old.sql().run("SELECT * FROM t").await, Err(Error::NotApplied(_))));
    old.link.is_cut.store(false, SeqCst);
    assert!(matches!(sql.run("COMMIT").await, Err(Error::NotApplied(_))));
    until(async || sql.run("SELECT c FROM kept").await.is_ok()).await;
    assert!(sql.run("SELECT * FROM lost").await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_commits_share_swaps() {
    let memory = Memory::new(64 << 20, 0);
    let node = Node::start(&memory);
    node.sql().ok(TABLE).await;
    memory.latency_ms.store(50, SeqCst);
    join_all((0..100).map(async |_| node.sql().ok("INSERT INTO t DEFAULT VALUES").await)).await;
    assert!(memory.swap_count.load(SeqCst) < 50);
    assert_eq!(Node::start(&memory).sql().number("SELECT count(*) FROM t").await, 100);
}
