//! Addresses, logins and TLS.

use crate::fixture::*;
use orbweave_postgres::Login;
use orbweave_requires::requires;
use orbweave_sql::postgres::{Address, Databases};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::sync::atomic::Ordering::Relaxed;

fn login(user: &str, password: &str) -> Option<Login> {
    Some(Login { user: Some(user.into()), password: Some(password.into()), root_certificates: None })
}

#[tokio::test]
async fn an_address_must_match_a_granted_database() {
    let node = Node::new();
    let catalog = node.grant("postgres://one.test,[::1]:6000/shop?sslmode=disable");
    for address in [
        "main",
        "postgresql://me:p%40ss@ONE.test:5432/shop?connect_timeout=3",
        "postgres://shop@[0::1]:6000",
        "host=one.test dbname = 'shop' password='a \\' b' sslmode=prefer",
        "host=::1,one.test port=6000,5432 user=shop",
    ] {
        assert!(catalog.open(Some(address), None).is_ok(), "{address}");
    }
    for address in [
        "",
        "default",
        "postgres://me:hunter2@one.test/other",
        "postgres://me:hunter2@one.test:5433/shop",
        "postgres://me:hunter2@one.test,two.test/shop",
        "postgres://me:hunter2@one.test/shop?host=two.test",
        "postgres://me:hunter2@one.test/shop?sslmode=require",
        "host=one.test dbname=shop password=hunter2 hostaddr=127.0.0.2",
        "host=one.test dbname=shop password='hunter2",
        "host=/tmp dbname=shop",
    ] {
        let error = catalog.open(Some(address), None).err().expect(address).to_string();
        assert!(error.starts_with("denied") && !error.contains("hunter2"), "{error}");
    }
    assert_eq!(node.connections_opened.load(Relaxed), 0);
}

#[test]
fn a_manifest_has_no_password_and_no_option_without_effect() {
    for rest in
        ["me:pw@a/b", "a/b?password=pw", "a", "a/b?sslmode=prefer", "a/b?pool_max_conns=0", "*/b", "a:0/b"]
    {
        assert!(Address::of_manifest(&format!("postgres://{rest}")).is_err(), "{rest}");
    }
    assert!(Address::of_manifest("postgres://me@a/b?pool_max_conns=2").unwrap().uses_tls());
    let mut random = fastrand::Rng::with_seed(65);
    let parts = [
        "postgres://",
        "host",
        "port",
        "=",
        "'",
        "\\",
        " ",
        ",",
        ":",
        "@",
        "/",
        "?",
        "%",
        "[",
        "]",
        "é",
        "1",
    ];
    for _ in 0..20_000 {
        _ = Address::parse(
            &(0..random.usize(..12)).map(|_| parts[random.usize(..parts.len())]).collect::<String>(),
        );
    }
}

#[requires("pg_ctlcluster")]
#[tokio::test]
async fn tls_is_verified_and_a_guest_cannot_weaken_it() {
    let server = Postgres::start();
    let url = format!("postgres://admin@127.0.0.1:{}/postgres", server.port);
    let weaker = server.url();
    let is_encrypted = async |node: &std::sync::Arc<Node>, url: &str, address: &str, roots: Option<&str>| {
        let connection = node.grant(url).open(Some(address), roots).unwrap();
        cell(&connection, "SELECT ssl::text FROM pg_stat_ssl WHERE pid = pg_backend_pid()").await
    };
    let node = Node::new();
    assert_fails(is_encrypted(&node, &url, &weaker, None).await, "unavailable", "does not offer TLS");
    let pem = server.enable_tls();
    assert_fails(is_encrypted(&node, &url, &weaker, None).await, "unavailable", "UnknownIssuer");
    assert_eq!(is_encrypted(&node, &url, &weaker, Some(&pem)).await, Ok(text("true")));

    run(&server.admin(), "CREATE USER app PASSWORD 'pw'").await;
    *node.secret.lock().unwrap() = login("app", "pw");
    assert_fails(is_encrypted(&node, &url, &weaker, Some(&pem)).await, "unavailable", "UnknownIssuer");
    node.roots.lock().unwrap().push(CertificateDer::from_pem_slice(pem.as_bytes()).unwrap());
    assert_eq!(is_encrypted(&node, &url, &weaker, None).await, Ok(text("true")));
    let other_name = url.replace("127.0.0.1", "other.test");
    assert_fails(is_encrypted(&node, &other_name, "main", None).await, "unavailable", "not valid for name");

    let (connection, admin) = (node.grant(&url).open(None, None).unwrap(), server.admin());
    let sleep = tokio::spawn(connection.execute("SELECT pg_sleep(600)".into(), vec![], TIMEOUT));
    wait_until(&admin, IS_SLEEPING).await;
    sleep.abort();
    wait_until(&admin, &format!("NOT {IS_SLEEPING}")).await;
}

#[requires("pg_ctlcluster")]
#[tokio::test]
async fn logins_change_and_never_share_a_session() {
    let server = Postgres::start();
    run(&server.admin(), "CREATE USER one PASSWORD 'p@1'; CREATE USER two PASSWORD 'p2'").await;
    let url = server.url().replace("admin@", "") + "&pool_max_conns=1";
    let address = |login: &str| server.url().replace("admin", login);
    let catalog = Node::new().grant(&url);
    let user = async |address: &str| cell(&catalog.open(Some(address), None)?, "SELECT current_user").await;
    assert_eq!(user(&address("one:p%401")).await, Ok(text("one")));
    assert_fails(user(&address("one:wrong")).await, "unavailable", "28P01");
    assert_eq!(user(&address("two:p2")).await, Ok(text("two")));
    assert_fails(user("main").await, "unavailable", "no user");

    let node = Node::new();
    *node.secret.lock().unwrap() = login("one", "wrong");
    let connection = node.grant(&url).open(Some(&server.url()), None).unwrap();
    assert_fails(cell(&connection, "SELECT 1").await, "unavailable", "refused the login");
    assert!(node.health().starts_with("Failed"));
    for (user, password) in [("one", "p@1"), ("two", "p2")] {
        *node.secret.lock().unwrap() = login(user, password);
        wait_until(&connection, &format!("current_user = '{user}'")).await;
    }
    assert_eq!(node.health(), "Writable");
}
