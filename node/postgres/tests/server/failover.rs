//! Restarts, silent servers and changes of the primary.

use crate::fixture::*;
use orbweave_requires::requires;
use orbweave_sql::postgres::{Databases, Value};
use std::process::Command;
use std::time::Duration;

#[requires("pg_ctlcluster")]
#[tokio::test]
async fn a_restart_repeats_no_statement_and_shows_as_an_outage() {
    let (server, node) = (Postgres::start(), Node::new());
    let catalog = node.grant(&server.url());
    let connection = catalog.open(None, None).unwrap();
    run(&connection, "CREATE TABLE t (n int)").await;
    connection.end_session();
    wait_until(
        &server.admin(),
        "EXISTS (SELECT FROM pg_stat_activity WHERE query LIKE 'SET%' AND state = 'idle')",
    )
    .await;
    server.stop();
    server.launch();
    assert_eq!(cell(&connection, "SELECT 1").await, Ok(Value::Int32(1)), "the idle session is replaced");

    let commits_first = "DO $$ BEGIN INSERT INTO t VALUES (1); COMMIT; PERFORM pg_sleep(600); END $$";
    let running = tokio::spawn(connection.execute(commits_first.into(), vec![], TIMEOUT));
    wait_until(&server.admin(), IS_SLEEPING).await;
    server.stop();
    assert_fails(running.await.unwrap(), "indeterminate", "");
    assert_fails(cell(&connection, "INSERT INTO t VALUES (2)").await, "unavailable", "refused");
    assert!(node.health().starts_with("Failed"));
    server.launch();
    let recovered = async {
        while node.health() != "Writable" {
            catalog.get("main").unwrap().probe().await;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, recovered).await.unwrap();
    assert_eq!(cell(&connection, "SELECT sum(n) FROM t").await, Ok(Value::Int64(1)));
}

#[requires("pg_ctlcluster")]
#[tokio::test]
async fn writes_follow_the_primary() {
    let (primary, node) = (Postgres::start(), Node::new());
    run(&primary.admin(), "CREATE TABLE t (n int)").await;
    let standby = primary.start_standby();
    let url =
        format!("postgres://admin@a.test:{},b.test:{}/postgres?sslmode=disable", standby.port, primary.port);
    let catalog = node.grant(&(url + "&pool_max_conns=1"));
    let request = async |sql| cell(&catalog.open(None, None)?, sql).await;
    let insert = "INSERT INTO t VALUES (1) RETURNING inet_server_port()";
    assert_eq!(request(insert).await, Ok(Value::Int32(primary.port.into())));
    wait_until(&standby.admin(), "EXISTS (SELECT FROM t)").await;

    primary.stop();
    assert_eq!(request("SELECT count(*) FROM t").await, Ok(Value::Int64(1)));
    let process = request("SELECT pg_backend_pid()").await;
    assert_eq!(request("SELECT pg_backend_pid()").await, process, "a standby's session can be reset");
    assert_fails(request(insert).await, "postgres 25006", "");
    assert!(node.health().starts_with("WriteRefused"));
    standby.run("pg_ctl", "promote -w");
    assert_eq!(request(insert).await, Ok(Value::Int32(standby.port.into())));
    assert_eq!(node.health(), "Writable");

    // The new primary becomes read-only, and keeps its connections open.
    primary.launch();
    let admin = standby.admin();
    run(&admin, "ALTER SYSTEM SET default_transaction_read_only = on").await;
    run(&admin, "SELECT pg_reload_conf()").await;
    wait_until(&admin, "current_setting('transaction_read_only') = 'on'").await;
    wait_until(&catalog.open(None, None).unwrap(), &format!("inet_server_port() = {}", primary.port)).await;
    assert_eq!(request(insert).await, Ok(Value::Int32(primary.port.into())));
}

#[requires("pg_ctlcluster", "kill")]
#[tokio::test]
async fn silent_servers_and_sessions_are_skipped() {
    let (server, silent) = (Postgres::start(), listen());
    let url = server.url().replace('@', &format!("@a.test:{},", silent.local_addr().unwrap().port()));
    let connection = Node::new().grant(&(url + "&pool_max_conns=1")).open(None, None).unwrap();
    let Ok(Value::Int32(process)) = cell(&connection, "SELECT pg_backend_pid()").await else {
        panic!("no session")
    };
    connection.end_session();
    let is_reset =
        format!("state = 'idle' AND query LIKE 'SET%' FROM pg_stat_activity WHERE pid = {process}");
    wait_until(&server.admin(), &is_reset).await;
    let signal = |name: &str| {
        assert!(Command::new("kill").args([name, &process.to_string()]).status().unwrap().success())
    };
    signal("-STOP");
    let result = cell(&connection, "SELECT 1").await;
    signal("-CONT");
    assert_eq!(result, Ok(Value::Int32(1)));
}
