//! Tests of production bucket setups: buckets shared with other programs, and different addressing styles.

use crate::blobs::S3;
use crate::container::{FULL_RANGE, assert_container_conformance, get, names, put};
use crate::process::{Process, TestNode, free_port, wait_until};
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::{HttpRequest, HttpRequestBody};
use orbweave_model::uses::{ContainerUse, Uses};
use orbweave_requires::requires;
use orbweave_wasm::Container;
use std::sync::Arc;

fn open(node: &TestNode, url: &str, secret: Option<String>) -> Arc<dyn Container> {
    let (mut bucket, mut uses) = (ContainerUse::default(), Uses::default());
    (bucket.s3, bucket.secret) = (Some(url.to_owned()), secret);
    uses.containers.insert("images".to_owned(), bucket);
    node.providers.grant("shop", &uses).containers.unwrap().open("images").unwrap()
}

/// Starts SeaweedFS with the access key `key` and the secret `sec/ret`.
async fn seaweedfs() -> Process {
    let port = free_port();
    let mut line =
        "weed server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.peers=none -master.telemetry=false \
        -master.volumeSizeLimitMB=64 -volume.max=20 -volume.minFreeSpace=0 -filer.localSocket=filer.sock -s3 \
        -s3.localSocket=s3.sock -s3.config=config -s3.domainName=s3.test -s3.port.iceberg=0"
            .to_owned();
    for flag in [
        "master.port",
        "master.port.grpc",
        "volume.port",
        "volume.port.grpc",
        "filer.port",
        "filer.port.grpc",
        "s3.port.grpc",
    ] {
        line.push_str(&format!(" -{flag}={}", free_port()));
    }
    let config = r#"{"identities": [{"name": "test", "actions": ["Admin"],
        "credentials": [{"accessKey": "key", "secretKey": "sec/ret"}]}]}"#;
    Process::start(&format!("{line} -s3.port={port}"), config, port).await
}

/// Sends an empty PUT directly to the server, as another program would. Returns whether it succeeded.
async fn put_raw(server: &Process, path: &str) -> bool {
    let mut request = HttpRequest::new(HttpRequestBody::empty());
    *request.method_mut() = http::Method::PUT;
    *request.uri_mut() = format!("http://127.0.0.1:{}{path}", server.port).parse().unwrap();
    let keys = AwsCredential { key_id: "key".into(), secret_key: "sec/ret".into(), token: None };
    AwsAuthorizer::new(&keys, "s3", "us-east-1").try_authorize(&mut request, None).unwrap();
    let client =
        hyper_util::client::legacy::Client::builder(hyper_util::rt::TokioExecutor::new()).build_http();
    client.request(request).await.is_ok_and(|response| response.status().is_success())
}

#[requires("weed")]
#[tokio::test(flavor = "multi_thread")]
async fn a_real_server_is_reached_by_path_or_by_host_and_below_a_prefix() {
    let (server, node) = (seaweedfs().await, TestNode::new());
    wait_until("a bucket", async || put_raw(&server, "/photos").await).await;
    let at = |host: &str, path: &str| {
        let host = format!("{host}:{}", server.port);
        open(&node, &format!("http://{host}{path}"), node.login(&format!("http://key:sec%2Fret@{host}"), ""))
    };
    assert_container_conformance(&at("photos.s3.test", "//all kinds")).await;
    assert!(put_raw(&server, "/photos/small/folder/").await);
    let small = at("s3.test", "/photos/small");
    put(&small, "a+b c&ü", "one").await;
    assert_eq!(names(&small).await, ["a+b c&ü"]);
    assert_eq!(get(&at("photos.s3.test", ""), "small/a+b c&ü", FULL_RANGE).await.unwrap(), b"one");

    let mistyped = at("s3.test", "/fotos");
    let error = mistyped.info("a".into()).await.unwrap_err();
    assert!(error.contains("has no bucket") && error.contains("/fotos"), "{error}");
    assert_eq!(node.providers.outages().pop().map(|outage| outage.reason), Some(error));
    assert!(put_raw(&server, "/fotos").await);
    wait_until("the probe to succeed", async || {
        node.providers.probe_outages().await;
        node.providers.outages().is_empty()
    })
    .await;
}

/// Uses the test S3 server, because SeaweedFS normalises unusual keys and does not issue session tokens
/// itself.
#[requires("toolchains")]
#[tokio::test(flavor = "multi_thread")]
async fn a_session_token_is_sent_and_odd_keys_do_not_break_a_list() {
    let s3 = S3::start();
    let (node, origin) = (TestNode::new(), format!("http://s3.test:{}", s3.port));
    let shared = open(&node, &format!("{origin}/shared"), node.login(&origin, &s3.session));
    assert_eq!(names(&shared).await, [" spaced ", "folder/file", "plus+percent%41"]);
    assert_eq!(get(&shared, "plus+percent%41", FULL_RANGE).await.unwrap(), b"other");
    node.login(&origin, &s3.session.replace("SessionToken", "Unused"));
    assert!(shared.info("folder/file".into()).await.unwrap_err().contains("check the credentials"));
}

#[tokio::test]
async fn an_object_is_deleted_without_the_batch_call() {
    // This server responds to every request with status 200 and a body that is not a valid batch delete
    // result.
    let server = crate::server::Server::start().await;
    let bucket = open(&TestNode::new(), &format!("http://s3.test:{}/photos", server.port), None);
    assert_eq!(bucket.delete(vec!["a".into()]).await, Ok(()));
    assert_eq!(server.connections(), 1);
}
