//! Large transactions, compaction, the cache and the store's limit.

use crate::{Memory, Node, TABLE, TIMEOUT, fill, until};
use orbweave_sql::sqlite::Error;
use orbweave_sqlite::protocol::BlobId;
use orbweave_sqlite::{Database, Options};
use std::sync::atomic::Ordering::SeqCst;

#[tokio::test(flavor = "multi_thread")]
async fn compaction_costs_what_changed_and_the_cache_survives_a_restart() {
    let memory = Memory::new(256 << 20, 0);
    let node = Node::with(&memory, |options| options.limits.log_bytes = 128 << 10);
    let sql = node.sql();
    sql.ok(&format!("{TABLE}; {}", fill(3000, 4000))).await;
    let compacted =
        async || until(async || node.database.usage(TIMEOUT).await.unwrap().log_bytes < 64 << 10).await;
    compacted().await;
    let before = memory.values.lock().unwrap().written_bytes;
    for _ in 0..8 {
        sql.ok("UPDATE t SET data = randomblob(4000) WHERE id BETWEEN 100 AND 110").await;
    }
    compacted().await;
    assert!(memory.values.lock().unwrap().written_bytes - before < 2 << 20);
    sql.assert_intact().await;
    let before = memory.read_bytes.load(SeqCst);
    let restarted = Database::open(memory.link(), Options::new(node.directory.path(), 256 << 20)).unwrap();
    crate::Sql(restarted.connect(), TIMEOUT).assert_intact().await;
    Node::start(&memory).sql().ok("UPDATE t SET n = 1 WHERE id = 2000").await;
    assert!(memory.read_bytes.load(SeqCst) - before < 1 << 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_can_be_deleted_from_a_full_database() {
    let memory = Memory::new(4 << 20, 0);
    let node = Node::start(&memory);
    let sql = node.sql();
    sql.ok(TABLE).await;
    assert!(matches!(sql.run(&fill(400, 4000)).await, Err(Error::Full(text)) if text.contains("split")));
    for _ in 0..3 {
        let error = loop {
            if let Err(error) = sql.run(&fill(40, 1000)).await {
                break error;
            }
        };
        assert!(matches!(&error, Error::Full(text) if text.contains("delete rows")), "{error}");
        assert!(sql.number("SELECT count(*) FROM t").await > 1500);
        sql.ok("DELETE FROM t WHERE id % 2 = 0; DELETE FROM t").await;
    }
    Node::start(&memory).sql().assert_intact().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_that_a_crashed_writer_left_are_deleted() {
    let memory = Memory::new(4 << 20, 0);
    Node::start(&memory).sql().ok(TABLE).await;
    let strays: Vec<_> = (0..60).map(|nonce| BlobId { epoch: 1, nonce }.key()).collect();
    for key in &strays {
        memory.put(&mut memory.values.lock().unwrap(), key.clone(), Some(vec![0; 69_000])).unwrap();
    }
    let node = Node::start(&memory);
    until(async || node.sql().run(&fill(100, 4000)).await.is_ok()).await;
    until(async || strays.iter().all(|key| !memory.values.lock().unwrap().map.contains_key(key))).await;
    Node::start(&memory).sql().assert_intact().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_rows_are_read_and_written_over_a_slow_link() {
    let memory = Memory::new(64 << 20, 0);
    let (near, far) = (Node::start(&memory), Node::start(&memory));
    far.link.bytes_per_second.store(32_000, SeqCst);
    near.sql().ok(&format!("{TABLE}; {}", fill(1, 200_000))).await;
    assert_eq!(far.sql().number("SELECT length(data) FROM t").await, 200_000);
    far.sql().ok(&fill(1, 200_000)).await;
    assert_eq!(near.sql().number("SELECT count(*) FROM t").await, 2);

    // Each of these needs several timeouts in all.
    near.sql().ok(&fill(20, 200_000)).await;
    far.sql().ok(&fill(20, 200_000)).await;
    far.database.export(far.directory.path().join("export"), TIMEOUT).await.unwrap();
    assert_eq!(near.sql().number("SELECT count(*) FROM t").await, 42);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_that_makes_slow_progress_ends_at_its_deadline() {
    let memory = Memory::new(64 << 20, 0);
    let near = Node::start(&memory);
    near.sql().ok(&format!("{TABLE}; {}", fill(15, 200_000))).await;
    until(async || near.database.usage(TIMEOUT).await.unwrap().log_bytes < 64 << 10).await;
    let far = Node::start(&memory);
    far.database.usage(TIMEOUT).await.unwrap();
    // The chunks need six batches.
    memory.latency_ms.store(300, SeqCst);
    let path = far.directory.path().join("export");
    let error = far.database.export(path.clone(), std::time::Duration::from_secs(1)).await.unwrap_err();
    assert!(error.to_string().contains("in time") && !path.exists(), "{error}");
}
