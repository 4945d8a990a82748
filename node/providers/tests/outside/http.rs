//! Tests of outbound HTTP requests, without a guest.

use crate::names::{LOOPBACK, http, node, node_with};
use crate::server::{Server, certificate};
use bytes::Bytes;
use http::{Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt, Empty, Full, StreamBody};
use orbweave_model::uses::StoreUse;
use orbweave_wasm::{CallingInstance, HttpBody, HttpError, HttpFailure, Providers, Timeouts};
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const LONG_TIMEOUT: Duration = Duration::from_secs(10);
const SHORT_TIMEOUT: Duration = Duration::from_millis(200);

async fn send(
    providers: &Providers,
    url: &str,
    timeout: Duration,
) -> Result<Response<HttpBody>, HttpFailure> {
    let body = Empty::<Bytes>::new().map_err(|e| match e {}).boxed_unsync();
    let request = Request::builder().uri(url).body(body).unwrap();
    providers.http.as_ref().unwrap().send(request, Timeouts::each(timeout)).await
}

async fn body_text(response: Response<HttpBody>) -> String {
    String::from_utf8(response.into_body().collect().await.unwrap().to_bytes().to_vec()).unwrap()
}

async fn expect_failure(providers: &Providers, url: &str) -> HttpFailure {
    match send(providers, url, LONG_TIMEOUT).await {
        Err(failure) => failure,
        Ok(response) => panic!("{url}: {}", response.status()),
    }
}

#[tokio::test]
async fn a_request_goes_to_a_host_and_port_that_the_manifest_names_and_nowhere_else() {
    let (server, other) = (Server::start().await, Server::start().await);
    let port = server.port;
    let names = [("api.test", "127.0.0.1"), ("a.below.test", "127.0.0.1"), ("other.test", "127.0.0.1")];
    let (node, recorder) = node(&names, &[LOOPBACK]);
    let named = [format!("api.test:{port}"), format!("*.below.test:{port}")];
    let providers = node.grant("shop", &http(&named));
    for host in ["api.test", "API.test", "a.below.test"] {
        let response = send(&providers, &format!("http://{host}:{port}/a?b"), LONG_TIMEOUT).await.unwrap();
        assert!(body_text(response).await.starts_with("GET /a?b of "), "{host}");
    }
    let count = recorder.addresses().len();
    for url in [
        format!("http://other.test:{port}/"),
        format!("http://127.0.0.1:{port}/"),
        format!("http://below.test:{port}/"),
        format!("http://api.test:{}/", other.port),
        "http://api.test/".to_owned(),
    ] {
        let HttpFailure { code, why } = expect_failure(&providers, &url).await;
        assert!(matches!(code, HttpError::HttpRequestDenied), "{url}: {code:?}");
        assert!(why.unwrap().contains("add `uses: { http: ["), "{url}");
    }
    let misleading = expect_failure(&providers, &format!("http://api.test:{port}@127.0.0.1:{port}/")).await;
    assert!(matches!(misleading.code, HttpError::HttpRequestUriInvalid));
    assert_eq!((recorder.addresses().len(), other.connections()), (count, 0));
    // Revoking a destination takes effect on the next request.
    node.grant("shop", &http(&[]));
    expect_failure(&providers, &format!("http://api.test:{port}/")).await;
}

#[tokio::test]
async fn host_that_resolves_to_a_private_address_is_rejected_before_connecting() {
    let names = [
        ("metadata.test", "169.254.169.254"),
        ("self.test", "127.0.0.1"),
        ("mapped.test", "::ffff:10.0.0.1"),
        ("inner.test", "fd00::1"),
    ];
    let server = Server::start().await;
    let (node, recorder) = node(&names, &[]);
    let all = names.map(|(name, _)| format!("{name}:{}", server.port));
    let providers = node.grant("shop", &http(&all));
    for name in &all {
        let HttpFailure { code, why } = expect_failure(&providers, &format!("http://{name}/")).await;
        assert!(matches!(code, HttpError::DestinationIpProhibited), "{name}: {code:?}");
        assert!(why.unwrap().contains("--allow-network"), "{name}");
    }
    assert_eq!(recorder.addresses(), []);
    // Listing an IP address in the manifest allows a private network, but not loopback or a metadata service.
    let port = server.port;
    let addresses = ["127.0.0.1", "169.254.169.254", "10.0.0.1"].map(|address| format!("{address}:{port}"));
    let providers = node.grant("shop", &http(&[&all[..], &addresses].concat()));
    for name in [&all[0], &all[1], &addresses[0], &addresses[1]] {
        let HttpFailure { code, .. } = expect_failure(&providers, &format!("http://{name}/")).await;
        assert!(matches!(code, HttpError::DestinationIpProhibited), "{name}: {code:?}");
    }
    assert_eq!(recorder.addresses(), []);
    for name in [&all[2], &addresses[2]] {
        expect_failure(&providers, &format!("http://{name}/")).await;
        assert!(recorder.addresses().last().unwrap().ip().to_canonical().to_string() == "10.0.0.1", "{name}");
    }
}

/// Starts tinyproxy with the login `user:secret`, and returns its port.
pub async fn start_proxy(dir: &std::path::Path) -> (tokio::process::Child, u16) {
    let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let settings = format!("Port {port}\nListen 127.0.0.1\nBasicAuth user secret\nLogLevel Critical\n");
    std::fs::write(dir.join("proxy.conf"), settings).unwrap();
    let mut command = tokio::process::Command::new("tinyproxy");
    let mut child =
        command.arg("-d").arg("-c").arg(dir.join("proxy.conf")).kill_on_drop(true).spawn().unwrap();
    while tokio::net::TcpStream::connect(("127.0.0.1", port)).await.is_err() {
        assert!(child.try_wait().unwrap().is_none(), "tinyproxy has exited");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    (child, port)
}

#[orbweave_requires::requires("tinyproxy")]
#[tokio::test]
async fn a_proxy_is_asked_by_name_for_the_hosts_that_the_manifest_names() {
    let (dir, plain, tls) = (tempfile::tempdir().unwrap(), Server::start().await, Server::start_tls().await);
    let (_proxy, port) = start_proxy(dir.path()).await;
    // Only the proxy can resolve `localhost`.
    let behind_proxy = |login: &str| {
        let settings =
            orbweave_providers::ProxySettings::builder().all(format!("http://{login}@127.0.0.1:{port}"));
        node_with(&[("near.test", "127.0.0.1")], &[LOOPBACK], |options| {
            options.proxy = Some(settings.build())
        })
    };
    let (node, recorder) = behind_proxy("user:secret");
    let [far, secure, near] = [("localhost", plain.port), ("localhost", tls.port), ("near.test", plain.port)]
        .map(|(host, port)| format!("{host}:{port}"));
    let uses = http(&[far.clone(), secure.clone(), near.clone()]);
    let providers = node.grant("shop", &uses);
    for (host, direct_connections) in [(&far, 0), (&far, 0), (&near, 1)] {
        let response = send(&providers, &format!("http://{host}/a?b"), LONG_TIMEOUT).await.unwrap();
        assert!(body_text(response).await.starts_with("GET /a?b of "), "{host}");
        assert_eq!(recorder.addresses().len(), direct_connections, "{host}");
    }
    // The tunnel reaches the server, whose certificate this node does not trust.
    let failure = expect_failure(&providers, &format!("https://{secure}/")).await;
    assert!(failure.why.as_ref().unwrap().starts_with("TLS") && tls.connections() == 1, "{failure:?}");

    let connections = plain.connections();
    let any = node.grant("any", &http(&[format!("*:{}", plain.port)]));
    assert!(matches!(expect_failure(&any, &format!("http://{far}/")).await.code, HttpError::DnsError { .. }));
    let (stranger, _) = behind_proxy("user:wrong");
    let failure = expect_failure(&stranger.grant("shop", &uses), &format!("https://{secure}/")).await;
    assert!(failure.why.as_ref().unwrap().contains("through this node's proxy"), "{failure:?}");
    assert_eq!((plain.connections(), tls.connections()), (connections, 1));
}

#[tokio::test]
async fn a_connection_on_which_a_proxy_forwarded_a_request_is_not_reused() {
    let proxy = Server::start().await;
    let settings =
        orbweave_providers::ProxySettings::builder().all(format!("http://127.0.0.1:{}", proxy.port));
    let (node, _) = node_with(&[], &[LOOPBACK], |options| options.proxy = Some(settings.build()));
    let providers = node.grant("shop", &http(&["far.test:80".to_owned()]));
    for _ in 0..3 {
        body_text(send(&providers, "http://far.test/", LONG_TIMEOUT).await.unwrap()).await;
    }
    assert_eq!(proxy.connections(), 3);
}

#[tokio::test]
async fn node_connection_limit_is_shared_by_all_protocols() {
    let server = Server::start().await;
    let (node, _) =
        node_with(&[("api.test", "127.0.0.1")], &[LOOPBACK], |options| options.connections_max = 4);
    let target = format!("api.test:{}", server.port);
    let mut uses = http(std::slice::from_ref(&target));
    let mut store = StoreUse::default();
    store.url = Some(format!("redis://{target}"));
    uses.stores.insert("sessions".to_owned(), store);
    let stall = format!("http://{target}/stall");
    let mut open = Vec::new();
    for name in ["a", "b", "c", "d"] {
        open.push(send(&node.grant(name, &uses), &stall, LONG_TIMEOUT).await.unwrap());
    }
    let other = node.grant("other", &uses);
    let failure = send(&other, &stall, SHORT_TIMEOUT).await.err().unwrap();
    assert!(matches!(failure.code, HttpError::ConnectionLimitReached), "{failure:?}");
    assert!(failure.why.unwrap().contains("the node's limit of 4 connections"));
    assert!(other.network.as_ref().unwrap().socket().is_none());
    let sessions = other.stores.as_ref().unwrap().open("sessions").unwrap();
    assert!(sessions.get(vec!["a".into()], SHORT_TIMEOUT).await.unwrap_err().contains("in time"));
    assert_eq!(server.connections(), 4);
    drop(open);
    assert!(send(&other, &stall, LONG_TIMEOUT).await.is_ok());
}

#[tokio::test]
async fn timeout_errors_identify_the_stage_that_timed_out() {
    let server = Server::start().await;
    let (node, _) = node(&[("api.test", "127.0.0.1")], &[LOOPBACK]);
    let target = format!("api.test:{}", server.port);
    let named = [target.clone(), "never.test".to_owned(), "gone.test".to_owned()];
    let providers = node.grant("shop", &http(&named));
    let failure = send(&providers, &format!("http://{target}/never"), SHORT_TIMEOUT).await.err().unwrap();
    assert!(matches!(failure.code, HttpError::HttpResponseTimeout), "{failure:?}");
    let failure = send(&providers, "http://never.test/", SHORT_TIMEOUT).await.err().unwrap();
    assert!(matches!(failure.code, HttpError::DnsTimeout | HttpError::ConnectionTimeout), "{failure:?}");
    let unknown = send(&providers, "http://gone.test/", SHORT_TIMEOUT).await.err().unwrap();
    assert!(matches!(unknown.code, HttpError::DnsError { .. }), "{unknown:?}");
    let stalled = send(&providers, &format!("http://{target}/stall"), SHORT_TIMEOUT).await.unwrap();
    let broken = stalled.into_body().collect().await.err().unwrap();
    assert!(matches!(broken, HttpError::ConnectionReadTimeout), "{broken:?}");
}

#[tokio::test]
async fn connections_are_reused_and_limited_per_workload() {
    let server = Server::start().await;
    let (node, _) = node(&[("api.test", "127.0.0.1")], &[LOOPBACK]);
    let target = format!("http://api.test:{}", server.port);
    let providers = node.grant("shop", &http(&[target.trim_start_matches("http://").to_owned()]));
    for _ in 0..20 {
        body_text(send(&providers, &target, LONG_TIMEOUT).await.unwrap()).await;
    }
    assert_eq!(server.connections(), 1);
    let max_connections = orbweave_providers::limit::CONNECTIONS_EACH_MAX;
    let mut open = Vec::new();
    for _ in 0..max_connections {
        open.push(send(&providers, &format!("{target}/stall"), LONG_TIMEOUT).await.unwrap());
    }
    let failure = send(&providers, &target, SHORT_TIMEOUT).await.err().unwrap();
    assert!(matches!(failure.code, HttpError::ConnectionLimitReached), "{failure:?}");
    assert!(failure.why.unwrap().contains("the workload's limit of 64 connections"));
    open.pop();
    body_text(send(&providers, &target, LONG_TIMEOUT).await.unwrap()).await;
    assert_eq!(server.connections(), max_connections + 1);
}

#[tokio::test]
async fn waiting_request_gets_the_permit_of_a_finished_connection() {
    let server = Server::start().await;
    let names = [("api.test", "127.0.0.1"), ("other.test", "127.0.0.1")];
    let (node, _) = node(&names, &[LOOPBACK]);
    let named = names.map(|(name, _)| format!("{name}:{}", server.port));
    let providers = node.grant("shop", &http(&named));
    let [first_url, second_url] = named.map(|host| format!("http://{host}/"));
    let mut open = Vec::new();
    for _ in 0..orbweave_providers::limit::CONNECTIONS_EACH_MAX {
        open.push(send(&providers, &format!("{first_url}large"), LONG_TIMEOUT).await.unwrap());
    }
    let waiting = send(&providers, &second_url, LONG_TIMEOUT);
    let done = async {
        tokio::time::sleep(SHORT_TIMEOUT).await;
        body_text(open.pop().unwrap()).await
    };
    let (result, _) = tokio::join!(waiting, done);
    assert!(result.is_ok());
}

#[tokio::test]
async fn unread_small_responses_hold_no_connection_and_one_call_cannot_take_all() {
    let server = Server::start().await;
    let (node, _) = node(&[("api.test", "127.0.0.1")], &[LOOPBACK]);
    let host = format!("api.test:{}", server.port);
    let client = node.grant("shop", &http(std::slice::from_ref(&host))).http.unwrap();
    let send = |caller: &CallingInstance, path: &str, timeout| {
        let body = Empty::<Bytes>::new().map_err(|e| match e {}).boxed_unsync();
        let request = Request::get(format!("http://{host}{path}")).extension(caller.clone()).body(body);
        client.send(request.unwrap(), Timeouts::each(timeout))
    };
    let (greedy, other) = (CallingInstance::default(), CallingInstance::default());
    for (path, ending) in [("/", host.as_str()), ("/chunked", "second")] {
        let unread = futures::future::try_join_all((0..200).map(|_| send(&greedy, path, LONG_TIMEOUT))).await;
        for response in unread.unwrap() {
            assert!(body_text(response).await.ends_with(ending));
        }
    }
    let open =
        futures::future::try_join_all((0..49).map(|_| send(&greedy, "/stall", LONG_TIMEOUT))).await.unwrap();
    let refused = send(&greedy, "/", SHORT_TIMEOUT).await.err().unwrap();
    assert!(refused.why.unwrap().contains("the workload's limit of 48 parallel requests"));
    for _ in 0..3 {
        body_text(send(&other, "/", LONG_TIMEOUT).await.unwrap()).await;
    }
    drop(open);
}

#[tokio::test]
async fn https_requires_a_trusted_certificate_that_matches_the_host() {
    let server = Server::start_tls().await;
    let names = [("localhost", "127.0.0.1"), ("other.test", "127.0.0.1")];
    let named = names.map(|(name, _)| format!("{name}:{}", server.port));
    let roots = || {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(certificate("root.pem")).unwrap()).unwrap();
        roots
    };
    let (node, _) = node_with(&names, &[LOOPBACK], |options| options.roots = Some(roots()));
    let trusting = node.grant("shop", &http(&named));
    let url = format!("https://{}/a", named[0]);
    assert_eq!(
        body_text(send(&trusting, &url, LONG_TIMEOUT).await.unwrap()).await,
        format!("GET /a of {}", named[0])
    );
    let other = expect_failure(&trusting, &format!("https://{}/a", named[1])).await;
    assert!(matches!(other.code, HttpError::TlsCertificateError), "{other:?}");
    let (node, _) = node_with(&names, &[LOOPBACK], |options| options.roots = Some(RootCertStore::empty()));
    let unknown = expect_failure(&node.grant("shop", &http(&named)), &url).await;
    assert!(matches!(unknown.code, HttpError::TlsCertificateError), "{unknown:?}");
}

#[tokio::test]
async fn bodies_stream_both_ways() {
    let server = Server::start().await;
    let (node, _) = node(&[("api.test", "127.0.0.1")], &[LOOPBACK]);
    let target = format!("api.test:{}", server.port);
    let providers = node.grant("shop", &http(std::slice::from_ref(&target)));
    let sent = Bytes::from(vec![7; 8 << 20]);
    let body = Full::new(sent.clone()).map_err(|e| match e {}).boxed_unsync();
    let request = Request::post(format!("http://{target}/echo")).body(body).unwrap();
    let response =
        providers.http.as_ref().unwrap().send(request, Timeouts::each(LONG_TIMEOUT)).await.unwrap();
    assert!(response.into_body().collect().await.unwrap().to_bytes() == sent);
}

#[tokio::test]
async fn unfinished_upload_does_not_block_other_requests() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = format!("api.test:{}", listener.local_addr().unwrap().port());
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                // Respond before the whole request has been read.
                while stream.read(&mut [0; 4_096]).await.is_ok_and(|len| len > 0) {
                    let _ = stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await;
                }
            });
        }
    });
    let (node, _) = node(&[("api.test", "127.0.0.1")], &[LOOPBACK]);
    let providers = node.grant("shop", &http(std::slice::from_ref(&target)));
    let endless = futures::stream::pending::<Result<Frame<Bytes>, HttpError>>();
    let upload =
        Request::post(format!("http://{target}/")).body(StreamBody::new(endless).boxed_unsync()).unwrap();
    let response = providers.http.as_ref().unwrap().send(upload, Timeouts::each(LONG_TIMEOUT)).await.unwrap();
    body_text(response).await;
    let next =
        tokio::time::timeout(LONG_TIMEOUT, send(&providers, &format!("http://{target}/"), SHORT_TIMEOUT))
            .await;
    assert!(next.unwrap().is_ok());
}
