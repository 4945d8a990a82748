//! What passes, and what does not pass, from one user of a session to the next.

use crate::fixture::*;
use orbweave_requires::requires;
use orbweave_sql::postgres::{Databases, Error, Value};

#[requires("pg_ctlcluster")]
#[tokio::test]
async fn a_session_is_reused_without_its_state() {
    let server = Postgres::start();
    let connection = Node::new().grant(&(server.url() + "&pool_max_conns=1")).open(None, None).unwrap();
    let setup = "CREATE TABLE t (n int PRIMARY KEY); CREATE ROLE other; CREATE SEQUENCE s; \
        CREATE TYPE a AS ENUM ('a'); CREATE TYPE b AS ENUM ('b'); CREATE TYPE c AS ENUM ('c')";
    run(&connection, setup).await;
    assert_eq!(cell(&connection, "SELECT 'a'::a").await, Ok(text("a")));
    let process = cell(&connection, "SELECT pg_backend_pid()").await;
    for (change, is_clean) in [
        ("BEGIN; INSERT INTO t VALUES (1)", "NOT EXISTS (SELECT FROM t)"),
        ("BEGIN; SELECT 1 / 0", "true"),
        ("SET search_path = x", "current_setting('search_path') <> 'x'"),
        ("SELECT set_config('app.tenant', '7', false)", "current_setting('app.tenant') = ''"),
        ("SET ROLE other", "current_user = 'admin'"),
        ("SET SESSION AUTHORIZATION other", "session_user = 'admin'"),
        ("SET default_transaction_read_only = on", "current_setting('transaction_read_only') = 'off'"),
        ("CREATE TEMP TABLE scratch ()", "to_regclass('scratch') IS NULL"),
        ("SELECT pg_advisory_lock(1)", "NOT EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory')"),
        ("LISTEN news", "NOT EXISTS (SELECT FROM pg_listening_channels())"),
        ("DECLARE c CURSOR WITH HOLD FOR SELECT 1", "NOT EXISTS (SELECT FROM pg_cursors WHERE name = 'c')"),
    ] {
        let result = connection.execute_batch(change.into(), TIMEOUT).await;
        assert_eq!(result.is_err(), change.contains("1 / 0"), "{change}");
        connection.end_session();
        assert_eq!(cell(&connection, &format!("SELECT {is_clean}")).await, Ok(Value::Bool(true)), "{change}");
        assert_eq!(cell(&connection, "SELECT pg_backend_pid()").await, process, "{change}");
    }
    run(&connection, "SELECT nextval('s')").await;
    connection.end_session();
    assert_fails(cell(&connection, "SELECT lastval()").await, "postgres 55000", "");
    assert_eq!(cell(&connection, "SELECT 'b'::b").await, Ok(text("b")), "types can still be looked up");
    for change in ["DISCARD ALL", "PREPARE p AS SELECT 1", "PREPARE p AS SELECT 2"] {
        run(&connection, change).await;
        connection.end_session();
        assert_eq!(cell(&connection, "SELECT 'c'::c").await, Ok(text("c")), "{change}");
    }
}

#[requires("pg_ctlcluster")]
#[tokio::test]
async fn errors_have_their_fields_and_keep_the_transaction() {
    let server = Postgres::start();
    let connection = server.admin();
    run(&connection, "CREATE TABLE t (s text PRIMARY KEY)").await;
    let insert = |values| connection.execute("INSERT INTO t VALUES ($1)".into(), values, TIMEOUT);
    let awkward = text("'); DROP TABLE t; --\\");
    run(&connection, "BEGIN").await;
    assert_eq!(insert(vec![awkward.clone()]).await, Ok(1));
    assert_fails(insert(vec![]).await, "parameter", "needs 1");
    assert_fails(insert(vec![Value::Array(vec![])]).await, "parameter", "$1 (text)");
    assert_fails(cell(&connection, "SELECT '\0'").await, "parameter", "NUL");
    run(&connection, "SAVEPOINT p").await;
    let Err(Error::Server(error)) = insert(vec![awkward.clone()]).await else { panic!("no error") };
    assert_eq!((&*error.code, &*error.severity, error.detail.is_some()), ("23505", "ERROR", true));
    assert!(error.extras.contains(&("constraint".into(), "t_pkey".into())));
    run(&connection, "ROLLBACK TO p; COMMIT").await;
    assert_eq!(connection.check("DELETE FROM t".into(), TIMEOUT).await, Ok(()));
    assert_fails(connection.check("DELETE FROM u".into(), TIMEOUT).await, "postgres 42P01", "");
    assert_fails(cell(&connection, "SELECT 1; DELETE FROM t").await, "postgres 42601", "");
    assert_fails(cell(&connection, "COPY t FROM STDIN").await, "indeterminate", "");
    assert_eq!(cell(&server.admin(), "SELECT s FROM t").await, Ok(awkward));

    // A statement must not continue without the transaction or the settings that preceded it.
    for start in ["BEGIN", "SET search_path = public"] {
        run(&connection, start).await;
        assert_fails(
            cell(&connection, "SELECT pg_terminate_backend(pg_backend_pid())").await,
            "indeterminate",
            "57P01",
        );
        assert_fails(insert(vec![text("alone")]).await, "unavailable", "ROLLBACK");
        run(&connection, "rollback;").await;
        assert_eq!(cell(&connection, "SELECT count(*) FROM t").await, Ok(Value::Int64(1)));
    }
}
