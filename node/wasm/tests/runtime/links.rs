//! Tests imports that are linked to another workload.

use crate::support::{LIMITS, SECOND, bench, wat_component};
use orbweave_wasm::{Answer, Answered, CallError, Link, StartError, Surroundings};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// A component that calls `shop:prices/lookup`: the infallible `price` and the fallible `offer`.
const SHOP: &str = r#"
(component
  (import "shop:prices/lookup@1.2.0" (instance $prices
    (export "price" (func (param "item" u32) (result u32)))
    (export "offer" (func (param "item" string) (result (result u32 (error string)))))))
  (core module $libc
    (memory (export "memory") 1)
    (global $next (mut i32) (i32.const 1024))
    (func (export "realloc") (param i32 i32 i32 i32) (result i32)
      (local $at i32)
      (local.set $at (i32.and (i32.add (global.get $next) (i32.const 7)) (i32.const -8)))
      (global.set $next (i32.add (local.get $at) (local.get 3)))
      (local.get $at)))
  (core instance $libc (instantiate $libc))
  (core func $price (canon lower (func $prices "price")))
  (core func $offer (canon lower (func $prices "offer") (memory $libc "memory") (realloc (func $libc "realloc"))))
  (core module $m
    (import "prices" "price" (func $price (param i32) (result i32)))
    (import "prices" "offer" (func $offer (param i32 i32 i32)))
    (func (export "total") (param i32 i32) (result i32)
      (i32.mul (call $price (local.get 0)) (local.get 1)))
    (func (export "ask") (param i32 i32) (result i32)
      (call $offer (local.get 0) (local.get 1) (i32.const 64))
      (i32.const 64)))
  (core instance $i (instantiate $m
    (with "prices" (instance (export "price" (func $price)) (export "offer" (func $offer))))))
  (func (export "total") (param "item" u32) (param "count" u32) (result u32) (canon lift (core func $i "total")))
  (func (export "ask") (param "item" string) (result (result u32 (error string)))
    (canon lift (core func $i "ask") (memory $libc "memory") (realloc (func $libc "realloc"))))
)"#;

type RecordedCalls = Arc<Mutex<Vec<(String, Vec<u8>)>>>;

/// A link handler that records each call and returns a fixed response.
struct FixedResponse(Result<Vec<u8>, String>, RecordedCalls);

impl Answer for FixedResponse {
    fn call(&self, function: String, params: Vec<u8>, within: Duration) -> Answered {
        assert!(within <= SECOND, "the timeout exceeds the caller's: {within:?}");
        self.1.lock().unwrap().push((function, params));
        let response = self.0.clone();
        Box::pin(async move {
            tokio::time::sleep(Duration::from_millis(2)).await;
            response
        })
    }
}

fn links(import: &str, response: Result<Vec<u8>, String>) -> (Vec<Link>, RecordedCalls) {
    let calls = RecordedCalls::default();
    (
        vec![Link { import: import.into(), answer: Arc::new(FixedResponse(response, Arc::clone(&calls))) }],
        calls,
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn import_is_served_by_its_link() {
    let bench = bench();
    let loaded = bench.runtime.load(&wat_component("shop", SHOP)).await.unwrap();
    for import in ["shop:prices/lookup", "shop:prices/lookup@1.2.0"] {
        let (links, calls) = links(import, Ok(vec![21]));
        let service = bench
            .runtime
            .start_in(
                &loaded,
                LIMITS,
                Vec::new(),
                Arc::new(|_| {}),
                Surroundings { links: &links, ..Surroundings::default() },
            )
            .unwrap();
        assert_eq!(service.call("total", "7, 2", SECOND).await.unwrap(), "42");
        assert_eq!(*calls.lock().unwrap(), [("shop:prices/lookup.price".to_owned(), vec![7])]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_linked_call_returns_an_interface_error_or_traps() {
    let bench = bench();
    let loaded = bench.runtime.load(&wat_component("shop", SHOP)).await.unwrap();
    let (links, _) = links("shop:prices/lookup", Err("no replica is alive".into()));
    let service = bench
        .runtime
        .start_in(
            &loaded,
            LIMITS,
            Vec::new(),
            Arc::new(|_| {}),
            Surroundings { links: &links, ..Surroundings::default() },
        )
        .unwrap();
    let result = service.call("ask", "\"tea\"", SECOND).await.unwrap();
    assert_eq!(result, "err(\"the call to shop:prices/lookup.offer failed: no replica is alive\")");
    let error = service.call("total", "7, 2", SECOND).await.unwrap_err();
    assert!(matches!(&error, CallError::Trapped(why) if why.contains("no replica is alive")), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn response_of_the_wrong_type_traps_only_the_call() {
    let bench = bench();
    let loaded = bench.runtime.load(&wat_component("shop", SHOP)).await.unwrap();
    let (links, _) = links("shop:prices/lookup", Ok(b"\x05other".to_vec()));
    let service = bench
        .runtime
        .start_in(
            &loaded,
            LIMITS,
            Vec::new(),
            Arc::new(|_| {}),
            Surroundings { links: &links, ..Surroundings::default() },
        )
        .unwrap();
    let error = service.call("total", "7, 2", SECOND).await.unwrap_err();
    assert!(matches!(error, CallError::Trapped(_)), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn component_with_an_unlinked_import_does_not_start() {
    let bench = bench();
    let loaded = bench.runtime.load(&wat_component("shop", SHOP)).await.unwrap();
    let (links, _) = links("shop:stock/lookup", Ok(Vec::new()));
    let refused = bench.runtime.start_in(
        &loaded,
        LIMITS,
        Vec::new(),
        Arc::new(|_| {}),
        Surroundings { links: &links, ..Surroundings::default() },
    );
    let Err(StartError::MissingImports { missing, .. }) = refused else { panic!("the component started") };
    assert!(
        missing[0].starts_with("shop:prices/lookup@1.2.0 (no workload is linked to this import"),
        "{missing:?}"
    );
}
