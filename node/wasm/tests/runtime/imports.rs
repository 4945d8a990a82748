//! Tests the detection of unmet imports, from a component's bytes and at start-up.

use crate::support::{LIMITS, bench, built_guest, verified, wat_component};
use orbweave_wasm::{ImportsError, Lacking, StartError, unmet_imports};
use std::fmt::Write;
use std::sync::Arc;

fn unmet(wat: &str) -> Vec<(String, Lacking)> {
    let imports = unmet_imports(&wat::parse_str(wat).unwrap()).unwrap();
    imports.into_iter().map(|import| (import.name, import.lacks)).collect()
}

#[test]
fn each_unmet_import_is_reported_with_its_missing_requirement() {
    let function = r#"(instance (export "f" (func)))"#;
    let resource = r#"(instance (export "r" (type (sub resource))) (export "f" (func)))"#;
    let wat = format!(
        r#"(component
          (import "wasi:cli/environment@0.2.0" {function})
          (import "wasi:sockets/tcp@0.2.9" {function})
          (import "wasi:http/types@0.2.0-rc-2023-12-05" {resource})
          (import "wasi:keyvalue/store@0.2.0-draft" {resource})
          (import "wasi:keyvalue/store@0.2.0-draft2" {resource})
          (import "wasi:keyvalue/store@0.2.0-draft3" {resource})
          (import "wasi:blobstore/blobstore@0.2.0-draft" {function})
          (import "wasi:config/store@0.2.0-rc.1" {function})
          (import "wasi:logging/logging@0.1.0-draft" {function})
          (import "shop:prices/lookup@1.2.0" {function})
          (import "wasi:nn/graph@0.2.0" {resource})
          (import "bare" (func)))"#
    );
    assert_eq!(
        unmet(&wat),
        [
            ("wasi:http/types@0.2.0-rc-2023-12-05".into(), Lacking::Version("0.2 and 0.3".into())),
            ("wasi:keyvalue/store@0.2.0-draft".into(), Lacking::Data),
            ("wasi:keyvalue/store@0.2.0-draft2".into(), Lacking::Data),
            (
                "wasi:keyvalue/store@0.2.0-draft3".into(),
                Lacking::Version("0.2.0-draft and 0.2.0-draft2".into()),
            ),
            ("wasi:blobstore/blobstore@0.2.0-draft".into(), Lacking::Containers),
            ("wasi:config/store@0.2.0-rc.1".into(), Lacking::Config),
            ("shop:prices/lookup@1.2.0".into(), Lacking::Link),
            ("wasi:nn/graph@0.2.0".into(), Lacking::Host),
            ("bare".into(), Lacking::Interface),
        ]
    );
}

#[test]
fn type_only_import_needs_no_implementation() {
    // `uses` only refers to the resource that `defines` declares.
    let wat = r#"
    (component
      (import "demo:pkg/types@1.0.0" (instance
        (type (record (field "a" u32)))
        (export "point" (type (eq 0)))))
      (import "demo:pkg/defines@1.0.0" (instance $i (export "r" (type (sub resource)))))
      (alias export $i "r" (type $r))
      (import "demo:pkg/uses@1.0.0" (instance
        (alias outer 1 $r (type $outer))
        (export "r" (type (eq $outer)))))
      (import "demo:pkg/empty@1.0.0" (instance)))"#;
    assert_eq!(unmet(wat), [("demo:pkg/defines@1.0.0".into(), Lacking::Host)]);
}

#[test]
fn links_and_exclusive_work_satisfy_imports() {
    let wat = r#"
    (component
      (import "shop:prices/lookup@1.2.0" (instance (export "f" (func))))
      (import "wasi:keyvalue/atomics@0.2.0-draft" (instance (export "f" (func)))))"#;
    let imports = unmet_imports(&wat::parse_str(wat).unwrap()).unwrap();
    let still_unmet = |links: &[&str], exclusive| {
        let unmet = imports.iter().filter(|import| !import.is_answered(links.iter().copied(), exclusive));
        unmet.map(ToString::to_string).collect::<Vec<_>>()
    };
    assert_eq!(
        still_unmet(&[], false),
        [
            "shop:prices/lookup@1.2.0 (no workload is linked to this import: see `links` and `uses.plugins` in the manifest)",
            "wasi:keyvalue/atomics@0.2.0-draft (the manifest names no store: add `uses: { keyvalue: { \
             default: memory } }`, or make the work exclusive)",
        ]
    );
    assert_eq!(still_unmet(&["shop:prices/lookup"], true), [""; 0]);
    assert_eq!(still_unmet(&["shop:prices/lookup@1.2.0", "shop:prices/lookup@1.3.0"], true), [""; 0]);
    assert_eq!(still_unmet(&["shop:prices/lookup@1.3.0", "shop:prices"], true).len(), 1);
}

#[test]
fn invalid_component_or_too_many_imports_is_rejected() {
    assert_eq!(unmet_imports(b"\0asm\x01\0\0\0"), Err(ImportsError::CoreModule));
    for broken in [&b""[..], b"<html>", b"\0asm\x0d\0\x01\0\x0a\x7f", b"\0asm\x0d\0\x01\0\x01\x7f"] {
        assert!(matches!(unmet_imports(broken), Err(ImportsError::Malformed(_))), "{broken:?}");
    }
    // Deeply nested types, which would overflow the stack of a recursive reader.
    let mut nested = b"\0asm\x0d\0\x01\0\x07\x80\x80\x80\x01\x01".to_vec();
    nested.resize(nested.len() + (1 << 21) - 1, 0);
    let (header, types) = nested.split_at_mut(14);
    assert_eq!(header.last(), Some(&1));
    types.chunks_mut(3).for_each(|ty| ty.copy_from_slice(&[0x42, 0x01, 0x01][..ty.len()]));
    let refused = unmet_imports(&nested).unwrap_err();
    assert!(refused.to_string().contains("nested more than 100 levels deep"), "{refused}");

    let mut many = String::from("(component");
    (0..=1_000).for_each(|n| write!(many, "(import \"a:b/c{n}\" (instance (export \"f\" (func))))").unwrap());
    many.push(')');
    assert_eq!(unmet_imports(&wat::parse_str(&many).unwrap()), Err(ImportsError::TooMany));
}

#[tokio::test(flavor = "multi_thread")]
async fn static_check_and_start_report_the_same_unmet_imports() {
    let bench = bench();
    let wat = r#"
    (component
      (import "wasi:cli/environment@0.2.0" (instance))
      (import "wasi:sockets/tcp@0.1.0" (instance (export "f" (func))))
      (import "demo:pkg/thing@1.0.0" (instance (export "f" (func))))
      (import "demo:pkg/none@1.0.0" (instance)))"#;
    let component = wat_component("greedy", wat);
    let loaded = bench.runtime.load(&component).await.unwrap();
    let error = bench.runtime.start(&loaded, LIMITS, Vec::new(), Arc::new(|_| {})).err().unwrap();
    let StartError::MissingImports { missing, .. } = &error else { panic!("{error}") };
    let unmet: Vec<_> = unmet_imports(component.bytes()).unwrap().iter().map(ToString::to_string).collect();
    assert_eq!((missing, missing.len()), (&unmet, 2));
    assert!(error.to_string().contains("wasi:sockets"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn all_interfaces_of_the_wasi_worlds_are_linked() {
    let bench = bench();
    for name in ["all-of-0.2", "all-of-0.3"] {
        let component = verified(name, built_guest(name));
        assert_eq!(unmet_imports(component.bytes()).unwrap(), [], "{name}");
        bench.serve(&component, LIMITS).await;
    }
}
