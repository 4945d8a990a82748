//! Limits on connections, time and size.

use crate::fixture::*;
use futures::future::join_all;
use orbweave_requires::requires;
use orbweave_sql::postgres::{Databases, Value};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

#[requires("pg_ctlcluster")]
#[tokio::test]
async fn connections_are_limited_and_abandoned_statements_are_cancelled() {
    let (server, node) = (Postgres::start(), Node::new());
    let (catalog, admin) = (node.grant(&(server.url() + "&pool_max_conns=2")), server.admin());
    let open = || catalog.open(None, None).unwrap();
    let results = join_all((0..100).map(async |_| cell(&open(), "SELECT 1").await)).await;
    assert!(results.iter().all(|result| *result == Ok(Value::Int32(1))));
    assert_eq!(node.connections_opened.load(Relaxed), 2);
    let (one, two) = (open(), open());
    run(&one, "CREATE TABLE t (n int)").await;
    run(&two, "").await;
    assert_fails(
        open().check("".into(), Duration::from_millis(50)).await,
        "unavailable",
        "all 2 connections",
    );

    let slow = || "INSERT INTO t SELECT 1 FROM pg_sleep(600)".to_owned();
    let has_stopped = format!("NOT {IS_SLEEPING}");
    assert_fails(one.execute(slow(), vec![], Duration::from_millis(500)).await, "timeout", "");
    wait_until(&admin, &has_stopped).await;

    // The caller neither polls nor drops this future, and the statement survives its first cancellation.
    let stubborn =
        "DO $$ BEGIN PERFORM pg_sleep(600); EXCEPTION WHEN query_canceled THEN PERFORM pg_sleep(600); END $$";
    let mut running = one.execute_batch(stubborn.into(), Duration::MAX);
    assert!(futures::poll!(&mut running).is_pending());
    wait_until(&admin, IS_SLEEPING).await;
    one.end_session();
    wait_until(&admin, &has_stopped).await;
    assert_fails(running.await, "indeterminate", "closed");
    assert_eq!(cell(&one, "SELECT count(*) FROM t").await, Ok(Value::Int64(0)));
    assert_eq!(node.health(), "Writable");
}

#[requires("pg_ctlcluster")]
#[tokio::test]
async fn oversized_responses_fail_and_leave_the_pool_usable() {
    let server = Postgres::start();
    let connection = Node::new().grant(&(server.url() + "&pool_max_conns=1")).open(None, None).unwrap();
    let nested = "CREATE DOMAIN d0 AS int; DO $$ BEGIN FOR i IN 1..300 LOOP \
        EXECUTE format('CREATE DOMAIN d%s AS d%s', i, i - 1); END LOOP; END $$";
    run(&connection, nested).await;
    for (sql, limit) in [
        ("SELECT repeat('x', 17000000)", "16 MiB"),
        ("SELECT repeat('x', 100000), generate_series(1, 1000000000)", "16 MiB"),
        ("DO $$ BEGIN RAISE '%', repeat('x', 17000000); END $$", "16 MiB"),
        ("DO $$ BEGIN LOOP RAISE NOTICE '%', repeat('x', 100000); END LOOP; END $$", "16 MiB"),
        ("SELECT array_fill(NULL::int, ARRAY[2000000])", "32 MiB"),
        ("SELECT 1e131071 FROM generate_series(1, 1000)", "32 MiB"),
        ("SELECT '{}'::d300[]", "types"),
    ] {
        assert_fails(cell(&connection, sql).await, "too-large", limit);
        assert_eq!(cell(&connection, "SELECT 1").await, Ok(Value::Int32(1)), "{sql}");
    }
    assert!(cell(&connection, "SELECT repeat('x', 16000000)").await.is_ok());
    wait_until(&connection, "count(*) = 1 FROM pg_stat_activity WHERE application_name = 'orbweave'").await;
}
