//! The ingress as clients and proxies know it: versions of HTTP, TLS, hosts, and what a guest
//! learns of who asks.

use crate::support::{Mesh, Node, ROUTES, component, secs, turn, until, web};
use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Empty, Full};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use orbweave_node::api::types::Status;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// Another address of this machine, for a proxy that is trusted.
const PROXY: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
const CLIENT: Ipv4Addr = Ipv4Addr::LOCALHOST;

fn test_file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/certificates").join(name)
}

/// Puts a certificate and its key where a node reads them; each is there whole or not at all.
fn install(folder: &Path, certificate: &str, key: &str) {
    for (from, to, mode) in [(certificate, "service.pem", 0o644), (key, "service.key", 0o600)] {
        let fresh = folder.join("fresh");
        std::fs::copy(test_file(from), &fresh).unwrap();
        std::fs::set_permissions(&fresh, std::fs::Permissions::from_mode(mode)).unwrap();
        std::fs::rename(&fresh, folder.join(to)).unwrap();
    }
}

async fn connect(from: Ipv4Addr, to: SocketAddr) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((from, 0).into()).unwrap();
    socket.connect(to).await.unwrap()
}

/// A connection with TLS to the node's last port, which its certificate is checked for.
async fn connect_tls(node: &Node, protocol: &str) -> TlsStream<TcpStream> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(test_file("root.pem")).unwrap()).unwrap();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let mut config = config.unwrap().with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = vec![protocol.as_bytes().to_vec()];
    let socket = connect(CLIENT, (Ipv4Addr::LOCALHOST, node.port + 3).into()).await;
    let name = ServerName::try_from("localhost").unwrap();
    let stream = TlsConnector::from(Arc::new(config)).connect(name, socket).await.unwrap();
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(protocol.as_bytes()));
    stream
}

async fn whole(answer: Response<Incoming>) -> (StatusCode, String) {
    let status = answer.status();
    let body = answer.into_body().collect().await.unwrap().to_bytes();
    (status, String::from_utf8_lossy(&body).into_owned())
}

fn request(uri: &str, headers: &[(&str, &str)]) -> Request<Empty<Bytes>> {
    let request =
        headers.iter().fold(Request::get(uri), |request, (name, value)| request.header(*name, *value));
    request.body(Empty::new()).unwrap()
}

async fn http1<S>(stream: S, host: &str, headers: &[(&str, &str)]) -> (StatusCode, String)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    let headers = [&[("host", host)], headers].concat();
    whole(sender.send_request(request("/hello/x?y=1", &headers)).await.unwrap()).await
}

async fn http2<S>(stream: S, origin: &str, headers: &[(&str, &str)]) -> (StatusCode, String)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let shaken = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
    let (mut sender, connection) = shaken.unwrap();
    tokio::spawn(connection);
    let uri = format!("{origin}/hello/x?y=1");
    whole(sender.send_request(request(&uri, headers)).await.unwrap()).await
}

/// All that the node says to these bytes before it closes the connection.
async fn raw(node: &Node, head: &str) -> String {
    let mut stream = connect(CLIENT, node.ingress()).await;
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut said = String::new();
    tokio::time::timeout(secs(20), stream.read_to_string(&mut said)).await.unwrap().unwrap();
    said
}

/// A mesh with the guest that shows its request, on routes written as another platform writes them.
async fn showing(flags: &[&str]) -> Mesh {
    Mesh::with_both_routes(&component("show-request"), flags, "", "path: /hello/...").await
}

/// Each node with each route.
fn ways(mesh: &Mesh) -> impl Iterator<Item = (&Node, &'static str)> {
    mesh.nodes.iter().flat_map(|node| ROUTES.map(|host| (node, host)))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_guest_learns_who_asks_and_how_on_whichever_node_it_runs() {
    let _turn = turn().await;
    let files = tempfile::tempdir().unwrap();
    install(files.path(), "service.pem", "service.key");
    let file = |name: &str| files.path().join(name).display().to_string();
    let flags = [format!("--tls-cert={}", file("service.pem")), format!("--tls-key={}", file("service.key"))];
    let mesh = showing(&[&flags[0], &flags[1], "--trusted-proxy=127.0.0.2"]).await;
    let claims =
        [("x-forwarded-for", "192.0.2.1"), ("x-forwarded-proto", "https"), ("forwarded", "for=192.0.2.1")];
    for (node, host) in ways(&mesh) {
        let (http, https) = (format!("http://{host}"), format!("https://{host}"));
        let shown = |(status, text): (StatusCode, String), scheme: &str, lines: &[&str]| {
            assert_eq!(status, 200, "{}: {text}", node.name);
            assert_eq!(
                text.lines().next(),
                Some(&*format!("GET {scheme}://{host}/hello/x?y=1")),
                "{}",
                node.name
            );
            for line in lines {
                assert!(text.lines().any(|l| l == *line), "{}: no {line:?} in:\n{text}", node.name);
            }
        };
        let of_client = &*format!("forwarded: for=127.0.0.1;host={host};proto=http");
        let answer = http1(connect(CLIENT, node.ingress()).await, host, &claims).await;
        shown(answer, "http", &["x-forwarded-for: 127.0.0.1", of_client, "via: 1.1 orbweave"]);
        let answer = http2(connect(CLIENT, node.ingress()).await, &http, &claims).await;
        shown(answer, "http", &["x-forwarded-for: 127.0.0.1", of_client, "via: 2.0 orbweave"]);
        let answer = http1(connect(PROXY, node.ingress()).await, host, &claims).await;
        let of_proxy =
            &*format!("forwarded: for=192.0.2.1;proto=https, for=127.0.0.2;host={host};proto=http");
        shown(
            answer,
            "https",
            &["x-forwarded-for: 192.0.2.1, 127.0.0.2", of_proxy, "x-forwarded-proto: https"],
        );
        let of_host = format!("x-forwarded-host: {host}");
        let encrypted = ["x-forwarded-proto: https", &of_host];
        shown(http1(connect_tls(node, "http/1.1").await, host, &[]).await, "https", &encrypted);
        shown(http2(connect_tls(node, "h2").await, &https, &[]).await, "https", &encrypted);

        let posted = web(node.ingress(), host, "/hello/x?y=1", "abc").await.unwrap().text();
        assert!(posted.lines().any(|line| line == "content-length: 3"), "{host} at {}: {posted}", node.name);
        assert_eq!(web(node.ingress(), host, "/hellox", "").await.unwrap().status, 404);

        let status: Status = node.get("/v1/status").await;
        assert_eq!(status.ports.https.map(|at| at.port()), Some(node.port + 3));
        let said = node.run(&["status"]).await.ok();
        for words in ["HTTPS ingress https://127.0.0.1", "service.pem", "127.0.0.2/32 are trusted"] {
            assert!(said.contains(words), "{words:?} is not in: {said}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_that_two_could_read_in_two_ways_or_that_want_more_than_http_are_refused() {
    let _turn = turn().await;
    let mesh = showing(&[]).await;
    for (node, host) in ways(&mesh) {
        for (head, status, words) in [
            ("GET /hello/ HTTP/1.1\r\n", 400, "has a Host header, and this one has none"),
            ("GET /hello/ HTTP/1.1\r\nHost: HOST\r\nHost: HOST\r\n", 400, "2 Host headers"),
            ("GET /hello/ HTTP/1.1\r\nHost: show mesh\r\n", 400, "which is no host"),
            ("GET http://HOST/hello/z HTTP/1.1\r\nHost: nobody.mesh\r\n", 200, "GET http://HOST/hello/z\n"),
            ("GET /hello/ HTTP/1.0\r\n", 404, "no service here answers"),
            (
                "GET /hello/ HTTP/1.1\r\nHost: HOST\r\nConnection: Upgrade, close\r\nUpgrade: websocket\r\n",
                501,
                "websocket is not served",
            ),
            (
                "GET /hello/ HTTP/1.1\r\nHost: HOST\r\nConnection: Upgrade, close\r\nUpgrade: h2c\r\n",
                200,
                "GET http://HOST/hello/\n",
            ),
        ] {
            let (head, words) = (head.replace("HOST", host), words.replace("HOST", host));
            let close = if head.contains("Connection:") { "" } else { "Connection: close\r\n" };
            let said = raw(node, &format!("{head}{close}\r\n")).await;
            assert!(said.split(' ').nth(1) == Some(&status.to_string()), "{head}: {said}");
            assert!(said.contains(&words), "{head}: {said}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn heads_uploads_and_events_are_whole_over_http_2() {
    let _turn = turn().await;
    let mesh = Mesh::with_both_routes(&component("answer-as-asked"), &[], "", "").await;
    for (node, host) in ways(&mesh) {
        let stream = TokioIo::new(connect(CLIENT, node.ingress()).await);
        let (mut sender, connection) =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
        tokio::spawn(connection);
        for (method, query, upload, status, length, bytes) in [
            ("HEAD", "bytes=70000", 0, 200, Some("70000"), 0),
            ("GET", "bytes=70000&status=204", 0, 204, None, 0),
            ("GET", "bytes=300000&then=trap", 0, 200, Some("300000"), 300_000),
            ("GET", "events=3&every=10", 0, 200, None, 27),
            ("POST", "bytes=9&read", 3_000_000, 200, Some("9"), 9),
            ("POST", "bytes=9", 3_000_000, 200, Some("9"), 9),
        ] {
            let way = format!("{method} {host}/?{query} at {}", node.name);
            let request = Request::builder().method(method).uri(format!("http://{host}/?{query}"));
            let request = request.body(Full::new(Bytes::from(vec![7; upload]))).unwrap();
            let answer = sender.send_request(request).await.unwrap_or_else(|e| panic!("{way}: {e}"));
            let said = answer.headers().get("content-length").map(|length| length.to_str().unwrap());
            assert_eq!(said, length, "{way}");
            let (got, body) = whole(answer).await;
            assert_eq!((got.as_u16(), body.len()), (status, bytes), "{way}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_is_renewed_without_a_restart_and_a_broken_one_is_not_taken() {
    let _turn = turn().await;
    let mesh = Mesh::prepare(&[("n1", &[])]);
    let root = mesh.root.path().to_owned();
    mesh.nodes[0].run(&["init", "test", "--name", "n1"]).await.ok();

    // Refused before anything runs, and with relative paths from another folder than the state's.
    install(&root, "service.pem", "renewed.key");
    let mut up = mesh.nodes[0].command(&[], &["up", "-d"]);
    up.args(["--listen=127.0.0.1", "--no-mdns", "--tls-cert=service.pem", "--tls-key=service.key"]);
    up.current_dir(&root).env_remove("ORBWEAVE_DIR").stdin(Stdio::null());
    let mut up = tokio::process::Command::from(up);
    let refused = up.output().await.unwrap();
    let said = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(!refused.status.success() && said.contains("is not that of the certificate"), "{said}");
    install(&root, "service.pem", "service.key");
    let started = up.output().await.unwrap();
    assert!(started.status.success(), "{}", String::from_utf8_lossy(&started.stderr));

    let node = &mesh.nodes[0];
    let names = |stream: &TlsStream<TcpStream>| stream.get_ref().1.peer_certificates().unwrap()[0].to_vec();
    let open = connect_tls(node, "http/1.1").await;
    let first = names(&open);
    install(&root, "renewed.pem", "renewed.key");
    until("the new certificate", secs(20), async || {
        (names(&connect_tls(node, "http/1.1").await) != first).then_some(())
    })
    .await;
    let (status, _) = http1(open, "nobody.mesh", &[]).await;
    assert_eq!(status, 404, "what was open stays so");

    let log = || std::fs::read_to_string(node.dir.log()).unwrap();
    for (certificate, key, words) in [
        ("expired.pem", "service.key", "the new certificate"),
        ("service.pem", "encrypted.key", "under a passphrase"),
    ] {
        let renewed = names(&connect_tls(node, "http/1.1").await);
        install(&root, certificate, key);
        until(words, secs(20), async || log().contains(words).then_some(())).await;
        assert_eq!(names(&connect_tls(node, "http/1.1").await), renewed, "the one before stays");
    }
    // Who speaks plain HTTP there is told where it is.
    let mut plain = connect(CLIENT, (Ipv4Addr::LOCALHOST, node.port + 3).into()).await;
    plain.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
    let mut said = String::new();
    plain.read_to_string(&mut said).await.unwrap();
    assert!(said.starts_with("HTTP/1.1 400 ") && said.contains("speaks HTTPS"), "{said}");
    node.run(&["down"]).await.ok();
}
