//! Tests the interfaces of wasmCloud 1 and Spin, the WASI 0.3 release candidate, and stubs for unknown imports.

use crate::support::{LIMITS, SECOND, bench, wat_component};
use orbweave_wasm::{HostBindings, Lacking, StartError, unmet_imports};
use std::sync::Arc;

/// Imports unknown interfaces with their own, each other's and WASI's resources.
const UNKNOWN_IMPORTS: &str = r#"
(component
  (import "wasi:io/error@0.2.0" (instance $io (export "error" (type (sub resource)))))
  (alias export $io "error" (type $error))
  (import "acme:db/types@1.0.0" (instance $types (export "connection" (type (sub resource)))))
  (alias export $types "connection" (type $connection))
  (import "acme:db/query@1.0.0" (instance $query
    (alias outer 1 $error (type $e))
    (export "error" (type (eq $e)))
    (alias outer 1 $connection (type $c))
    (export "connection" (type $own (eq $c)))
    (export "open" (func (result (own $own))))
    (export "later" (func async))))
  (import "bare" (func))
  MORE
  (core func $open (canon lower (func $query "open")))
  (core module $m
    (import "" "open" (func $open (result i32)))
    (func (export "query") (drop (call $open)))
    (func (export "seven") (result i32) (i32.const 7)))
  (core instance $i (instantiate $m (with "" (instance (export "open" (func $open))))))
  (func (export "query") (canon lift (core func $i "query")))
  (func (export "seven") (result u32) (canon lift (core func $i "seven"))))"#;

#[tokio::test(flavor = "multi_thread")]
async fn stubs_fail_by_name_and_replace_no_grant() {
    let bench = bench();
    let start = async |more: &str, stubs_unknown_imports| {
        let component = wat_component("stubbed", &UNKNOWN_IMPORTS.replace("MORE", more));
        let loaded = bench.runtime.load(&component).await.unwrap();
        let mut bindings = HostBindings::default();
        bindings.stubs_unknown_imports = stubs_unknown_imports;
        bench.runtime.start_with(&loaded, LIMITS, Vec::new(), Arc::new(|_| {}), bindings)
    };
    assert!(matches!(start("", false).await, Err(StartError::MissingImports { .. })));

    let service = start("", true).await.unwrap();
    let error = service.call("query", "", 30 * SECOND).await.unwrap_err().to_string();
    assert!(error.contains("acme:db/query@1.0.0#open") && error.contains("stubUnknownImports"), "{error}");
    assert_eq!(service.call("seven", "", 30 * SECOND).await.unwrap(), "7");

    let store =
        r#"(import "fermyon:spin/key-value@2.0.0" (instance (export "store" (type (sub resource)))))"#;
    let error = start(store, true).await.err().unwrap().to_string();
    assert!(error.contains("the manifest names no store") && !error.contains("acme"), "{error}");
}

#[test]
fn interfaces_of_other_hosts_need_the_same_grants_as_their_wasi_equivalents() {
    for (import, lacks) in [
        ("wasi:logging/logging", None),
        ("wasi:http/client@0.3.0-rc-2026-03-15", None),
        ("wasi:http/client@0.3.0-rc-2026-01-06", Some(Lacking::Version("0.3".into()))),
        ("wasi:blobstore/blobstore", Some(Lacking::Containers)),
        ("wasi:blobstore/blobstore@0.1.0", Some(Lacking::Version("0.2.0-draft".into()))),
        ("wasi:config/runtime@0.2.0-draft", Some(Lacking::Config)),
        ("fermyon:spin/variables@2.0.0", Some(Lacking::Config)),
        ("spin:variables/variables@3.0.0", Some(Lacking::Config)),
        ("fermyon:spin/key-value@2.0.0", Some(Lacking::Data)),
        ("spin:key-value/key-value@3.0.0", Some(Lacking::Data)),
    ] {
        let wat = format!(r#"(component (import "{import}" (instance (export "f" (func)))))"#);
        let unmet = unmet_imports(&wat::parse_str(wat).unwrap()).unwrap();
        assert_eq!(unmet.first().map(|import| import.lacks.clone()), lacks, "{import}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn release_candidate_is_linked_beside_the_release() {
    let wat = r#"
    (component
      (import "wasi:logging/logging" (instance
        (type $l (enum "trace" "debug" "info" "warn" "error" "critical"))
        (export "level" (type $level (eq $l)))
        (export "log" (func (param "level" $level) (param "context" string) (param "message" string)))))
      (import "wasi:random/random@0.3.0" (instance (export "get-random-u64" (func (result u64)))))
      (import "wasi:random/random@0.3.0-rc-2026-03-15" (instance $random
        (export "get-random-u64" (func (result u64)))))
      (core func $random (canon lower (func $random "get-random-u64")))
      (core module $m
        (import "" "random" (func $random (result i64)))
        (func (export "run") (result i32) (i32.const 0))
        (func (export "differs") (result i32) (i64.ne (call $random) (call $random))))
      (core instance $i (instantiate $m (with "" (instance (export "random" (func $random))))))
      (func $run async (result (result)) (canon lift (core func $i "run")))
      (instance (export "wasi:cli/run@0.3.0-rc-2026-03-15") (export "run" (func $run)))
      (func (export "differs") (result bool) (canon lift (core func $i "differs"))))"#;
    let bench = bench();
    let service = bench.serve(&wat_component("candidate", wat), LIMITS).await;
    assert!(service.exports().program);
    assert_eq!(service.call("differs", "", 30 * SECOND).await.unwrap(), "true");
}
