//! Tests with real components, for every supported interface version.

use crate::blobs::{S3, directory_providers};
use crate::names::{LOOPBACK, http, node, tcp};
use crate::nats::Nats;
use crate::redis::{Redis, sessions};
use crate::server::Server;
use crate::support::{Bench, LIMITS, SECOND, bench, built_guest, capture_log, guest, verified};
use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt, Empty};
use orbweave_model::uses::{StoreUse, Uses};
use orbweave_requires::requires;
use orbweave_trust::Component;
use orbweave_wasm::{HostBindings, LogLine, LogStream, Program, Providers, Service};
use std::sync::{Arc, Mutex};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

type Lines = Arc<Mutex<Vec<LogLine>>>;

async fn start(bench: &Bench, component: &Component, providers: Providers) -> (Service, Lines) {
    let loaded = bench.runtime.load(component).await.unwrap();
    let ((sink, lines), mut bindings) = (capture_log(), HostBindings::default());
    bindings.providers = providers;
    (bench.runtime.start_with(&loaded, LIMITS, Vec::new(), sink, bindings).unwrap(), lines)
}

async fn http_get(service: &Service, path: &str) -> (u16, String) {
    let request = Request::get(format!("http://guest{path}")).body(Empty::<Bytes>::new()).unwrap();
    let response = service.http(request, 5 * SECOND).await.unwrap();
    let status = response.status().as_u16();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    (status, String::from_utf8(body.to_vec()).unwrap())
}

async fn run(service: &Service, args: &[&str]) -> String {
    let args = ["guest"].iter().chain(args).map(|&arg| arg.to_owned()).collect();
    let exit = service.run(Program { args, output_max: 1 << 12, ..Program::default() }, 10 * SECOND).await;
    let exit = exit.unwrap();
    assert_eq!(exit.status, 0, "{exit:?}");
    String::from_utf8(exit.stdout.to_vec()).unwrap()
}

fn log_contains(lines: &Lines, text: &str) -> bool {
    lines.lock().unwrap().iter().any(|line| line.text.contains(text))
}

#[tokio::test(flavor = "multi_thread")]
async fn guest_reads_configuration_and_logs_with_levels() {
    let bench = bench();
    let (node, _) = node(&[], &[]);
    let mut uses = Uses::default();
    uses.config =
        [("region", "eu-central"), ("level", "3")].map(|(k, v)| (k.to_owned(), v.to_owned())).into();
    let (service, lines) = start(&bench, &guest("read-config"), node.grant("shop", &uses)).await;
    assert_eq!(http_get(&service, "/region").await, (200, "eu-central\n".to_owned()));
    assert_eq!(http_get(&service, "/").await, (200, "level=3\nregion=eu-central\n".to_owned()));
    assert_eq!(http_get(&service, "/none").await.0, 404);
    let line = |text: &str| LogLine { stream: LogStream::Stderr, text: text.to_owned() };
    let written = lines.lock().unwrap().clone();
    assert!(written.contains(&line("INFO read-config: asked for /region")), "{written:?}");
    assert!(written.contains(&line("WARN there is no none")), "{written:?}");
    // Configuration changes apply to running services.
    uses.config.insert("region".into(), "us-east".into());
    node.grant("shop", &uses);
    assert_eq!(http_get(&service, "/region").await.1, "us-east\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn guests_of_both_versions_send_requests_to_named_hosts_and_follow_no_redirect_elsewhere() {
    let (bench, server) = (bench(), Server::start().await);
    let port = server.port;
    let names = [("api.test", "127.0.0.1"), ("other.test", "127.0.0.1")];
    let (node, recorder) = node(&names, &[LOOPBACK]);
    let uses = http(&[format!("api.test:{port}")]);
    for (component, path_prefix) in
        [(guest("fetch-url"), ""), (verified("async", built_guest("serve-async")), "/fetch")]
    {
        let (service, lines) = start(&bench, &component, node.grant("shop", &uses)).await;
        let allowed_url = format!("{path_prefix}/http://api.test:{port}");
        let expected = format!("GET /a of api.test:{port}");
        assert_eq!(http_get(&service, &format!("{allowed_url}/a")).await, (200, expected));
        let denied_url = format!("http://other.test:{port}/a");
        if path_prefix.is_empty() {
            let body = http_get(&service, &format!("{allowed_url}/to/{denied_url}")).await.1;
            assert_eq!(
                body,
                format!("302 to {denied_url}\n"),
                "the host must not follow redirects for the guest"
            );
            assert!(http_get(&service, &format!("/{denied_url}")).await.1.contains("HttpRequestDenied"));
        } else {
            let request = Request::get(format!("http://guest{path_prefix}/{denied_url}"));
            let request = request.body(Empty::<Bytes>::new()).unwrap();
            let error = service.http(request, 5 * SECOND).await.err().unwrap().to_string();
            assert!(error.contains("HttpRequestDenied"), "{error}");
        }
        let advice = format!("add `uses: {{ http: [\"other.test:{port}\"] }}`");
        assert!(log_contains(&lines, &advice), "{:?}", lines.lock().unwrap());
    }
    assert!(recorder.addresses().iter().all(|address| address.port() == port));
    assert_eq!(server.connections(), recorder.addresses().len());
}

#[tokio::test(flavor = "multi_thread")]
async fn guests_of_both_versions_connect_to_named_hosts_and_cannot_listen() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut text = [0; 64];
            let len = stream.read(&mut text).await.unwrap_or(0);
            let _ = stream.write_all(&[b"you said ", &text[..len]].concat()).await;
        }
    });
    let bench = bench();
    let (node, _) = node(&[("db.test", "127.0.0.1"), ("other.test", "127.0.0.1")], &[LOOPBACK]);
    let providers = node.grant("shop", &tcp(&[format!("db.test:{port}")]));
    let port = port.to_string();
    for name in ["try-sockets", "run-async"] {
        let (service, lines) = start(&bench, &verified(name, built_guest(name)), providers.clone()).await;
        let output = run(&service, &["say", "db.test", &port, "hello"]).await;
        assert!(output.contains("you said hello"), "{name}: {output}");
        let denied = |output: String| output.replace('-', "").to_lowercase().contains("accessdenied");
        assert!(denied(run(&service, &["say", "db.test", "1", "hello"]).await), "{name}: another port");
        let unknown = run(&service, &["say", "other.test", &port, "hello"]).await;
        assert!(
            unknown.replace('-', "").to_lowercase().contains("permanentresolverfailure"),
            "{name}: {unknown}"
        );
        assert!(log_contains(&lines, "127.0.0.1:1 was denied"), "{:?}", lines.lock().unwrap());
        if name == "try-sockets" {
            assert!(denied(run(&service, &["listen"]).await), "listening must be denied");
        }
        assert!(denied(run(&service, &["udp", &port]).await), "{name}: UDP must be denied");
    }
}

/// Exercises a store through both drafts of `wasi:keyvalue`, independently of its provider.
async fn exercise_store(service: &Service, store: &str) {
    for draft in ["1", "2"] {
        let run = async |args: &[&str]| run(service, &[&[draft, store], args].concat()).await;
        assert_eq!(run(&["get", "a"]).await, "none");
        run(&["set", "a", "40"]).await;
        assert_eq!(run(&["add", "a", "2"]).await, "42");
        assert_eq!(run(&["get", "a"]).await, "42");
        run(&["set", "b", "x"]).await;
        assert_eq!(run(&["keys"]).await, "a b");
        if draft == "2" {
            assert_eq!(run(&["swap", "b", "y"]).await, "swapped x");
            assert_eq!(run(&["late-swap", "b", "z"]).await, "it is meanwhile now");
            assert_eq!(run(&["add", "a", "-50"]).await, "-8");
        }
        run(&["delete", "a"]).await;
        run(&["delete", "b"]).await;
        assert_eq!(run(&["keys"]).await, "");
    }
}

#[requires("redis-server", "nats-server")]
#[tokio::test(flavor = "multi_thread")]
async fn both_drafts_of_key_value_stores_work_in_memory_and_on_a_server() {
    let (bench, component) = (bench(), verified("stores", built_guest("try-stores")));
    let (node, _) = node(&[], &[]);
    let mut uses = Uses::default();
    uses.stores = ["default", "other"].map(|name| (name.to_owned(), StoreUse::default())).into();
    let (service, lines) = start(&bench, &component, node.grant("shop", &uses)).await;
    exercise_store(&service, "").await;
    run(&service, &["2", "default", "set", "a", "kept"]).await;
    assert_eq!(run(&service, &["1", "other", "get", "a"]).await, "none", "stores are apart");
    assert!(run(&service, &["1", "none", "get", "a"]).await.contains("NoSuchStore"));
    assert!(log_contains(&lines, "no store named \"none\""), "{:?}", lines.lock().unwrap());
    let (second, _) = start(&bench, &component, node.grant("shop", &uses)).await;
    assert_eq!(run(&second, &["1", "", "get", "a"]).await, "kept", "replicas share it");
    let (other_workload, _) = start(&bench, &component, node.grant("stranger", &uses)).await;
    assert_eq!(run(&other_workload, &["1", "", "get", "a"]).await, "none");

    let nats = Nats::start();
    let (service, _) = start(&bench, &component, nats.grant(&[LOOPBACK], "sessions")).await;
    exercise_store(&service, "sessions").await;
    let redis = Redis::start();
    let providers = redis.grant(&[LOOPBACK]);
    while sessions(&providers).get(vec!["a".into()], SECOND).await.is_err() {
        tokio::time::sleep(SECOND / 20).await;
    }
    let (service, _) = start(&bench, &component, providers).await;
    exercise_store(&service, "sessions").await;
}

/// Exercises a container from a guest, independently of its provider.
async fn exercise_container(service: &Service) {
    let run = async |args: &[&str]| run(service, &[&["images"], args].concat()).await;
    assert_eq!(run(&["put", "a/1", "hello world"]).await, "written");
    assert_eq!(run(&["late-put", "b", "later"]).await, "written");
    assert_eq!(run(&["get", "a/1", "6", "7"]).await, "wo", "both ends are meant");
    assert_eq!(run(&["get", "b", "0", "999"]).await, "later");
    assert_eq!(run(&["info", "a/1"]).await, "images a/1 11");
    run(&["drop", "b", "never"]).await;
    assert_eq!(run(&["get", "b", "0", "999"]).await, "later", "what is not finished is not written");
    assert_eq!(run(&["copy", "b", "images", "c"]).await, "()");
    assert_eq!(run(&["move", "a/1", "images", "d"]).await, "()");
    assert_eq!(run(&["list"]).await, "b|c|d");
    assert!(run(&["get", "a/1", "0", "9"]).await.contains("has no object \"a/1\""));
    // Larger than the host is willing to buffer.
    assert_eq!(run(&["fill", "large", "20"]).await, "written");
    assert_eq!(run(&["sum", "large"]).await, format!("{} {}", 20 << 20, 140 << 20));
    assert!(run(&["get", "large", "0", "99999999"]).await.contains("read the object as a stream"));
    assert!(run(&["early-fill", "e", "17"]).await.contains("call `write-data` first"));
    assert_eq!(run(&["delete", "b", "none"]).await, "()");
    assert_eq!(run(&["clear"]).await, "()");
    assert_eq!(run(&["list"]).await, "");
}

#[requires("toolchains")]
#[tokio::test(flavor = "multi_thread")]
async fn objects_stream_between_guests_and_their_containers() {
    let (bench, component) = (bench(), verified("blobs", built_guest("try-blobs")));
    let dir = tempfile::tempdir().unwrap();
    let (service, lines) = start(&bench, &component, directory_providers(Some(dir.path()))).await;
    exercise_container(&service).await;
    assert!(
        log_contains(&lines, "dropped its outgoing value without calling `finish`"),
        "{:?}",
        lines.lock().unwrap()
    );
    assert!(run(&service, &["other", "list"]).await.contains("add it to `uses.blobstore`"));
    let s3 = S3::start();
    let (service, _) = start(&bench, &component, s3.grant(&[LOOPBACK], "shop")).await;
    exercise_container(&service).await;
}

/// Calls `get-many` for one key, and exits with 0 if it gets one element whose value is present.
const SPIN_GET_MANY: &str = r#"(component
  (import "wasi:keyvalue/store@0.2.0-draft2" (instance $store
    (export "bucket" (type $b (sub resource)))
    (type $e0 (variant (case "no-such-store") (case "access-denied") (case "other" string)))
    (export "error" (type $e (eq $e0)))
    (export "open" (func (param "identifier" string) (result (result (own $b) (error $e)))))))
  (alias export $store "bucket" (type $bucket))
  (alias export $store "error" (type $error))
  (import "wasi:keyvalue/batch@0.2.0-draft2" (instance $batch
    (alias outer 1 $bucket (type $b0)) (export "bucket" (type $b (eq $b0)))
    (alias outer 1 $error (type $e0)) (export "error" (type $e (eq $e0)))
    (export "get-many" (func (param "bucket" (borrow $b)) (param "keys" (list string))
      (result (result (list (tuple string (option (list u8)))) (error $e)))))
    (export "set-many" (func (param "bucket" (borrow $b)) (param "key-values" (list (tuple string (list u8))))
      (result (result (error $e)))))))
  (core module $heap
    (memory (export "memory") 1)
    (global $top (mut i32) (i32.const 1024))
    (func (export "realloc") (param i32 i32 i32 i32) (result i32)
      (global.set $top (i32.add (global.get $top) (i32.const 256))) (global.get $top)))
  (core instance $heap (instantiate $heap))
  (alias core export $heap "memory" (core memory $memory))
  (alias core export $heap "realloc" (core func $realloc))
  (core func $open (canon lower (func $store "open") (memory $memory) (realloc $realloc)))
  (core func $get (canon lower (func $batch "get-many") (memory $memory) (realloc $realloc)))
  (core func $set (canon lower (func $batch "set-many") (memory $memory) (realloc $realloc)))
  (core module $main
    (import "heap" "memory" (memory 1))
    (import "host" "open" (func $open (param i32 i32 i32)))
    (import "host" "get" (func $get (param i32 i32 i32 i32)))
    (import "host" "set" (func $set (param i32 i32 i32 i32)))
    ;; The name serves as store, key and value. At 16 are two strings that point to it.
    (data (i32.const 0) "sessions")
    (data (i32.const 16) "\00\00\00\00\08\00\00\00\00\00\00\00\08\00\00\00")
    (func (export "run") (result i32)
      (call $open (i32.const 0) (i32.const 8) (i32.const 64))
      (call $set (i32.load (i32.const 68)) (i32.const 16) (i32.const 1) (i32.const 96))
      (call $get (i32.load (i32.const 68)) (i32.const 16) (i32.const 1) (i32.const 128))
      (i32.eqz (i32.and (i32.eq (i32.load (i32.const 136)) (i32.const 1))
        (i32.load8_u offset=8 (i32.load (i32.const 132)))))))
  (core instance $main (instantiate $main (with "heap" (instance $heap))
    (with "host" (instance (export "open" (func $open)) (export "get" (func $get)) (export "set" (func $set))))))
  (func $run (result (result)) (canon lift (core func $main "run")))
  (instance $cli (export "run" (func $run)))
  (export "wasi:cli/run@0.2.0" (instance $cli)))"#;

#[tokio::test(flavor = "multi_thread")]
async fn get_many_works_as_spin_declares_it() {
    let (bench, (node, _), mut uses) = (bench(), node(&[], &[]), Uses::default());
    uses.stores.insert("sessions".to_owned(), StoreUse::default());
    let component = crate::support::wat_component("spin", SPIN_GET_MANY);
    let (service, _) = start(&bench, &component, node.grant("shop", &uses)).await;
    assert_eq!(run(&service, &[]).await, "");
}
