//! Measurements on a store in memory.

use crate::{Memory, Node, TABLE, TIMEOUT, fill};
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement: set DATABASE_MB, and run it with --release --ignored --nocapture"]
async fn throughput_and_failover() {
    let rows = std::env::var("DATABASE_MB").map_or(100, |mb| mb.parse().unwrap()) * 1000;
    let memory = Memory::new(4 << 30, 0);
    let nodes = [(); 3].map(|()| Node::start(&memory));
    let file = nodes[0].directory.path().join("file");
    let script = format!("PRAGMA synchronous = OFF; {TABLE}; {}", fill(rows, 1000));
    rusqlite::Connection::open(&file).unwrap().execute_batch(&script).unwrap();
    nodes[0].database.import(file, 10 * TIMEOUT).await.unwrap();
    for node in &nodes {
        node.sql().ok("SELECT sum(n) FROM t").await;
    }
    memory.latency_ms.store(1, SeqCst);
    let update = "UPDATE t SET n = n + 1 WHERE id = ?";
    for (statements, node_count) in [
        (&["SELECT n FROM t WHERE id = ?"][..], 1),
        (&[update], 1),
        (&[update], 3),
        (&["BEGIN", update, update, "COMMIT"], 1),
    ] {
        let started = Instant::now();
        let clients = (0..64).map(|client| {
            let (sql, statements) = (nodes[client % node_count].sql(), statements.to_vec());
            tokio::spawn(async move {
                let mut count = 0;
                while started.elapsed() < Duration::from_secs(2) {
                    for statement in &statements {
                        let id = orbweave_sql::sqlite::Value::Integer(fastrand::i64(1..=rows as i64));
                        let parameters = statement.contains('?').then_some(id).into_iter().collect();
                        sql.0.execute(statement.to_string(), parameters, TIMEOUT).await.unwrap();
                    }
                    count += 1;
                }
                count
            })
        });
        let count: u32 = futures::future::join_all(clients).await.into_iter().map(Result::unwrap).sum();
        println!(
            "{statements:?}, {node_count} nodes: {:.0}/s",
            f64::from(count) / started.elapsed().as_secs_f64()
        );
    }
    let writer = nodes[0].sql();
    writer.ok("BEGIN").await;
    nodes[0].link.is_cut.store(true, SeqCst);
    let started = Instant::now();
    Node::start(&memory).sql().ok("UPDATE t SET n = 0 WHERE id = 1").await;
    println!("next commit, on a node with no cache: {:?}", started.elapsed());
    println!(
        "the store, which is in this process, holds {} MB",
        memory.values.lock().unwrap().bytes / 1_000_000
    );
}
