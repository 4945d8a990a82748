//! The memory and the threads that transactions and databases share.

use crate::{Memory, Node, Sql, TABLE, fill, until};
use orbweave_sql::sqlite::Error;
use orbweave_sqlite::Capacity;
use std::time::Duration;

fn sort(megabytes: u32) -> String {
    format!(
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {megabytes} * 10) \
         SELECT count(*) FROM (SELECT DISTINCT hex(zeroblob(5e4)) || i FROM n)"
    )
}

fn lacks_memory<T>(result: &Result<T, Error>) -> bool {
    matches!(result, Err(Error::NotApplied(reason)) if reason.contains("--memory"))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_database_that_holds_the_nodes_memory_stops_only_the_large_statements_of_others() {
    let capacity = Capacity::with_budget(16 << 20);
    let [greedy, other] = [(); 2]
        .map(|()| Node::with(&Memory::new(256 << 20, 0), |options| options.capacity = capacity.clone()));
    let (holder, sql) = (greedy.sql(), other.sql());
    sql.ok(&format!("{TABLE}; {}; {}", fill(1000, 4000), sort(20))).await;
    assert!(lacks_memory(&holder.run(&sort(40)).await));
    holder.ok(&format!("{TABLE}; BEGIN; {}", fill(220, 100_000))).await;

    assert!(lacks_memory(&sql.run(&sort(20)).await));
    assert!(lacks_memory(&sql.run("SELECT data FROM t, (VALUES (1), (2), (3), (4))").await));
    sql.ok("BEGIN DEFERRED; SELECT sum(length(hex(data))) FROM t; UPDATE t SET n = 1 WHERE id = 5; COMMIT")
        .await;

    assert!(lacks_memory(&holder.run(&fill(100, 100_000)).await));
    assert!(holder.run("COMMIT").await.is_err());
    until(async || sql.run(&sort(20)).await.is_ok()).await;
    assert_eq!(holder.number("SELECT count(*) FROM t").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_transactions_block_no_statement_and_are_limited_in_number() {
    let node = Node::start(&Memory::new(64 << 20, 0));
    node.sql().ok(&format!("{TABLE}; {}", fill(300, 3000))).await;
    let idle: Vec<Sql> = (0..256).map(|_| node.sql()).collect();
    for sql in &idle {
        sql.ok("BEGIN DEFERRED; SELECT sum(n) FROM t").await;
    }
    node.sql().ok("UPDATE t SET n = 1").await;
    assert_eq!(node.sql().number("SELECT sum(n) FROM t").await, 300);
    let refused = Sql(node.database.connect(), Duration::from_millis(20)).run("BEGIN DEFERRED").await;
    assert!(matches!(refused, Err(Error::NotApplied(reason)) if reason.contains("open transactions")));
    assert_eq!(idle[255].number("SELECT sum(n) FROM t").await, 0);
    idle[0].ok("COMMIT").await;
    node.sql().ok("BEGIN DEFERRED").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_memory_of_idle_transactions_is_counted() {
    let node = Node::with(&Memory::new(64 << 20, 0), |options| options.capacity = Capacity::with_budget(0));
    let (idle, mut open_count): (Vec<Sql>, _) = ((0..100).map(|_| node.sql()).collect(), 0);
    for sql in &idle {
        open_count += u32::from(!lacks_memory(&sql.run("BEGIN DEFERRED").await));
    }
    assert!((16..100).contains(&open_count), "{open_count}");
    assert_eq!(node.sql().number("SELECT 1").await, 1);
}
