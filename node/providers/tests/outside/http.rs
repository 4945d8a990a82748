//! HTTP requests, without a guest.

use crate::names::{LOOPBACK, http, node, node_with};
use crate::server::{Server, certificate};
use bytes::Bytes;
use http::{Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt, Empty, Full, StreamBody};
use orbweave_model::uses::StoreUse;
use orbweave_wasm::{Caller, HttpBody, HttpError, HttpFailure, Providers, Timeouts};
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const SOON: Duration = Duration::from_secs(10);
const SHORT: Duration = Duration::from_millis(200);

async fn send(providers: &Providers, url: &str, within: Duration) -> Result<Response<HttpBody>, HttpFailure> {
    let body = Empty::<Bytes>::new().map_err(|e| match e {}).boxed_unsync();
    let request = Request::builder().uri(url).body(body).unwrap();
    providers.http.as_ref().unwrap().send(request, Timeouts::each(within)).await
}

async fn text(response: Response<HttpBody>) -> String {
    String::from_utf8(response.into_body().collect().await.unwrap().to_bytes().to_vec()).unwrap()
}

async fn refused(providers: &Providers, url: &str) -> HttpFailure {
    match send(providers, url, SOON).await {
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
        let response = send(&providers, &format!("http://{host}:{port}/a?b"), SOON).await.unwrap();
        assert!(text(response).await.starts_with("GET /a?b of "), "{host}");
    }
    let count = recorder.seen().len();
    for url in [
        format!("http://other.test:{port}/"),
        format!("http://127.0.0.1:{port}/"),
        format!("http://below.test:{port}/"),
        format!("http://api.test:{}/", other.port),
        "http://api.test/".to_owned(),
    ] {
        let HttpFailure { code, why } = refused(&providers, &url).await;
        assert!(matches!(code, HttpError::HttpRequestDenied), "{url}: {code:?}");
        assert!(why.unwrap().contains("say `uses: { http: ["), "{url}");
    }
    let misleading = refused(&providers, &format!("http://api.test:{port}@127.0.0.1:{port}/")).await;
    assert!(matches!(misleading.code, HttpError::HttpRequestUriInvalid));
    assert_eq!((recorder.seen().len(), other.connections()), (count, 0));
    // What is taken back holds from the next request on.
    node.grant("shop", &http(&[]));
    refused(&providers, &format!("http://api.test:{port}/")).await;
}

#[tokio::test]
async fn a_name_that_leads_to_a_private_address_is_refused_before_anything_is_connected() {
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
        let HttpFailure { code, why } = refused(&providers, &format!("http://{name}/")).await;
        assert!(matches!(code, HttpError::DestinationIpProhibited), "{name}: {code:?}");
        assert!(why.unwrap().contains("--allow-network"), "{name}");
    }
    assert_eq!(recorder.seen(), []);
    // Naming the address opens a private network, and not this machine or a metadata service.
    let port = server.port;
    let addresses = ["127.0.0.1", "169.254.169.254", "10.0.0.1"].map(|address| format!("{address}:{port}"));
    let providers = node.grant("shop", &http(&[&all[..], &addresses].concat()));
    for name in [&all[0], &all[1], &addresses[0], &addresses[1]] {
        let HttpFailure { code, .. } = refused(&providers, &format!("http://{name}/")).await;
        assert!(matches!(code, HttpError::DestinationIpProhibited), "{name}: {code:?}");
    }
    assert_eq!(recorder.seen(), []);
    for name in [&all[2], &addresses[2]] {
        refused(&providers, &format!("http://{name}/")).await;
        assert!(recorder.seen().last().unwrap().ip().to_canonical().to_string() == "10.0.0.1", "{name}");
    }
}

#[tokio::test]
async fn all_connections_of_a_node_have_one_bound_whatever_they_are_for() {
    let server = Server::start().await;
    let (node, _) =
        node_with(&[("api.test", "127.0.0.1")], &[LOOPBACK], |options| options.connections_max = 4);
    let here = format!("api.test:{}", server.port);
    let mut uses = http(std::slice::from_ref(&here));
    let mut store = StoreUse::default();
    store.url = Some(format!("redis://{here}"));
    uses.stores.insert("sessions".to_owned(), store);
    let stall = format!("http://{here}/stall");
    let mut open = Vec::new();
    for name in ["a", "b", "c", "d"] {
        open.push(send(&node.grant(name, &uses), &stall, SOON).await.unwrap());
    }
    let other = node.grant("other", &uses);
    let late = send(&other, &stall, SHORT).await.err().unwrap();
    assert!(matches!(late.code, HttpError::ConnectionLimitReached), "{late:?}");
    assert!(late.why.unwrap().contains("the node's limit of 4 connections"));
    assert!(other.network.as_ref().unwrap().socket().is_none());
    let sessions = other.stores.as_ref().unwrap().open("sessions").unwrap();
    assert!(sessions.get(vec!["a".into()], SHORT).await.unwrap_err().contains("in time"));
    assert_eq!(server.connections(), 4);
    drop(open);
    assert!(send(&other, &stall, SOON).await.is_ok());
}

#[tokio::test]
async fn what_does_not_answer_in_time_says_what_was_waited_for() {
    let server = Server::start().await;
    let (node, _) = node(&[("api.test", "127.0.0.1")], &[LOOPBACK]);
    let here = format!("api.test:{}", server.port);
    let named = [here.clone(), "never.test".to_owned(), "gone.test".to_owned()];
    let providers = node.grant("shop", &http(&named));
    let late = send(&providers, &format!("http://{here}/never"), SHORT).await.err().unwrap();
    assert!(matches!(late.code, HttpError::HttpResponseTimeout), "{late:?}");
    let late = send(&providers, "http://never.test/", SHORT).await.err().unwrap();
    assert!(matches!(late.code, HttpError::DnsTimeout | HttpError::ConnectionTimeout), "{late:?}");
    let unknown = send(&providers, "http://gone.test/", SHORT).await.err().unwrap();
    assert!(matches!(unknown.code, HttpError::DnsError { .. }), "{unknown:?}");
    let begun = send(&providers, &format!("http://{here}/stall"), SHORT).await.unwrap();
    let broken = begun.into_body().collect().await.err().unwrap();
    assert!(matches!(broken, HttpError::ConnectionReadTimeout), "{broken:?}");
}

#[tokio::test]
async fn a_connection_is_used_again_and_there_is_a_bounded_number() {
    let server = Server::start().await;
    let (node, _) = node(&[("api.test", "127.0.0.1")], &[LOOPBACK]);
    let here = format!("http://api.test:{}", server.port);
    let providers = node.grant("shop", &http(&[here.trim_start_matches("http://").to_owned()]));
    for _ in 0..20 {
        text(send(&providers, &here, SOON).await.unwrap()).await;
    }
    assert_eq!(server.connections(), 1);
    let most = orbweave_providers::limit::CONNECTIONS_EACH_MAX;
    let mut open = Vec::new();
    for _ in 0..most {
        open.push(send(&providers, &format!("{here}/stall"), SOON).await.unwrap());
    }
    let late = send(&providers, &here, SHORT).await.err().unwrap();
    assert!(matches!(late.code, HttpError::ConnectionLimitReached), "{late:?}");
    assert!(late.why.unwrap().contains("the workload's limit of 64 connections"));
    open.pop();
    text(send(&providers, &here, SOON).await.unwrap()).await;
    assert_eq!(server.connections(), most + 1);
}

#[tokio::test]
async fn a_request_that_waits_for_a_connection_gets_the_place_of_one_that_is_done() {
    let server = Server::start().await;
    let names = [("api.test", "127.0.0.1"), ("other.test", "127.0.0.1")];
    let (node, _) = node(&names, &[LOOPBACK]);
    let named = names.map(|(name, _)| format!("{name}:{}", server.port));
    let providers = node.grant("shop", &http(&named));
    let [here, there] = named.map(|host| format!("http://{host}/"));
    let mut open = Vec::new();
    for _ in 0..orbweave_providers::limit::CONNECTIONS_EACH_MAX {
        open.push(send(&providers, &format!("{here}large"), SOON).await.unwrap());
    }
    let waiting = send(&providers, &there, SOON);
    let done = async {
        tokio::time::sleep(SHORT).await;
        text(open.pop().unwrap()).await
    };
    let (answer, _) = tokio::join!(waiting, done);
    assert!(answer.is_ok());
}

#[tokio::test]
async fn unread_small_responses_hold_no_connection_and_one_call_cannot_take_all() {
    let server = Server::start().await;
    let (node, _) = node(&[("api.test", "127.0.0.1")], &[LOOPBACK]);
    let host = format!("api.test:{}", server.port);
    let client = node.grant("shop", &http(std::slice::from_ref(&host))).http.unwrap();
    let send = |caller: &Caller, path: &str, within| {
        let body = Empty::<Bytes>::new().map_err(|e| match e {}).boxed_unsync();
        let request = Request::get(format!("http://{host}{path}")).extension(caller.clone()).body(body);
        client.send(request.unwrap(), Timeouts::each(within))
    };
    let (greedy, other) = (Caller::default(), Caller::default());
    for (path, ending) in [("/", host.as_str()), ("/chunked", "second")] {
        let unread = futures::future::try_join_all((0..200).map(|_| send(&greedy, path, SOON))).await;
        for response in unread.unwrap() {
            assert!(text(response).await.ends_with(ending));
        }
    }
    let open = futures::future::try_join_all((0..49).map(|_| send(&greedy, "/stall", SOON))).await.unwrap();
    let refused = send(&greedy, "/", SHORT).await.err().unwrap();
    assert!(refused.why.unwrap().contains("the limit of 48 parallel requests"));
    for _ in 0..3 {
        text(send(&other, "/", SOON).await.unwrap()).await;
    }
    drop(open);
}

#[tokio::test]
async fn https_asks_for_a_certificate_of_the_host_by_somebody_who_is_trusted() {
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
    assert_eq!(text(send(&trusting, &url, SOON).await.unwrap()).await, format!("GET /a of {}", named[0]));
    let other = refused(&trusting, &format!("https://{}/a", named[1])).await;
    assert!(matches!(other.code, HttpError::TlsCertificateError), "{other:?}");
    let (node, _) = node_with(&names, &[LOOPBACK], |options| options.roots = Some(RootCertStore::empty()));
    let unknown = refused(&node.grant("shop", &http(&named)), &url).await;
    assert!(matches!(unknown.code, HttpError::TlsCertificateError), "{unknown:?}");
}

#[tokio::test]
async fn bodies_stream_both_ways() {
    let server = Server::start().await;
    let (node, _) = node(&[("api.test", "127.0.0.1")], &[LOOPBACK]);
    let here = format!("api.test:{}", server.port);
    let providers = node.grant("shop", &http(std::slice::from_ref(&here)));
    let sent = Bytes::from(vec![7; 8 << 20]);
    let body = Full::new(sent.clone()).map_err(|e| match e {}).boxed_unsync();
    let request = Request::post(format!("http://{here}/echo")).body(body).unwrap();
    let response = providers.http.as_ref().unwrap().send(request, Timeouts::each(SOON)).await.unwrap();
    assert!(response.into_body().collect().await.unwrap().to_bytes() == sent);
}

#[tokio::test]
async fn a_connection_that_still_uploads_holds_up_no_other_request() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let here = format!("api.test:{}", listener.local_addr().unwrap().port());
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                // It answers before it has read all.
                while stream.read(&mut [0; 4_096]).await.is_ok_and(|len| len > 0) {
                    let _ = stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await;
                }
            });
        }
    });
    let (node, _) = node(&[("api.test", "127.0.0.1")], &[LOOPBACK]);
    let providers = node.grant("shop", &http(std::slice::from_ref(&here)));
    let endless = futures::stream::pending::<Result<Frame<Bytes>, HttpError>>();
    let upload =
        Request::post(format!("http://{here}/")).body(StreamBody::new(endless).boxed_unsync()).unwrap();
    let answer = providers.http.as_ref().unwrap().send(upload, Timeouts::each(SOON)).await.unwrap();
    text(answer).await;
    let next = tokio::time::timeout(SOON, send(&providers, &format!("http://{here}/"), SHORT)).await;
    assert!(next.unwrap().is_ok());
}
