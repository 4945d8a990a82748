//! Tests which core modules can be adapted into components, and the errors reported for the others.

use super::adapt::adapt_core_module;
use super::unmet::{self, Role};
use super::{Component, interfaces};
use std::path::PathBuf;

fn read_guest(name: &str) -> Vec<u8> {
    let dist = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../components/dist");
    std::fs::read(dist.join(format!("{name}.wasm"))).unwrap()
}

/// Builds a core module that imports parameterless functions and exports the first one as `export`.
fn module_with_imports(imports: &[(&str, &str)], export: &str) -> Vec<u8> {
    use wasm_encoder::{EntityType, ExportKind, ExportSection, ImportSection, Module, TypeSection};
    let (mut types, mut section, mut exports) =
        (TypeSection::new(), ImportSection::new(), ExportSection::new());
    types.ty().function([], []);
    for (module, name) in imports {
        section.import(module, name, EntityType::Function(0));
    }
    exports.export(export, ExportKind::Func, 0);
    let mut module = Module::new();
    module.section(&types).section(&section).section(&exports);
    module.finish()
}

#[test]
fn adapting_a_module_is_deterministic() {
    for name in ["word-count", "unstable-snapshot"] {
        let module = read_guest(name);
        let component = adapt_core_module(&module).unwrap().component_bytes;
        assert_eq!(adapt_core_module(&module).unwrap().component_bytes, component, "{name}");
        let interfaces = interfaces::of(&component).unwrap();
        assert!(interfaces.is_command(), "{interfaces:?}");
        assert!(interfaces.of_others().next().is_none(), "{interfaces:?}");
    }
}

#[test]
fn error_for_an_unsupported_module_names_its_toolchain_and_a_fix() {
    for (imports, expected) in [
        (&[("wbg", "__wbindgen_throw")][..], "wasm-bindgen"),
        (&[("./app_bg.js", "__wbg_log_1")], "wasm-bindgen"),
        (&[("gojs", "runtime.wasmExit")], "GOOS=wasip1 GOARCH=wasm"),
        (&[("go", "runtime.wasmExit")], "GOOS=wasip1 GOARCH=wasm"),
        (&[("env", "emscripten_resize_heap"), ("wasi_snapshot_preview1", "fd_write")], "Emscripten"),
        (&[("a", "a"), ("a", "b")], "Emscripten"),
        (&[("env", "log")], "has imports that nodes do not provide: env.log"),
        (&[("wasi", "thread-spawn")], "has imports that nodes do not provide: wasi.thread-spawn"),
        (&[("wasi_snapshot_preview1", "sock_open")], "sock_open"),
    ] {
        let message = adapt_core_module(&module_with_imports(imports, "_start"))
            .map(|adapted| adapted.module_description)
            .unwrap_err()
            .to_string();
        assert!(message.contains(expected) && message.contains("fix:"), "{imports:?}: {message}");
    }
    let library =
        adapt_core_module(&module_with_imports(&[("wasi_snapshot_preview1", "sched_yield")], "work"));
    let message = library.map(|adapted| adapted.module_description).unwrap_err().to_string();
    assert!(message.contains("neither a `main` to run nor an embedded component type"), "{message}");
}

#[test]
fn import_is_rejected_unless_a_link_or_the_workload_class_satisfies_it() {
    let error_for = |name: &str, role| {
        let bytes = read_guest(name);
        let interfaces = interfaces::of(&bytes).unwrap();
        let component =
            Component { bytes: bytes.into(), interfaces, name: name.to_owned(), user_notes: Vec::new() };
        unmet::check(&component, role).err().map(|failure| failure.to_string())
    };
    let service = |links, exclusive| Role::Service { links, exclusive };
    let unlinked = error_for("welcome", service(&[], false)).unwrap();
    assert!(unlinked.contains("orbweave:examples/greeter") && unlinked.contains("links"), "{unlinked}");
    assert_eq!(error_for("welcome", service(&["orbweave:examples/greeter"], false)), None);
    assert!(error_for("welcome", Role::Job).unwrap().contains("jobs have neither links nor topics"));
    let shared = error_for("counter", service(&[], false)).unwrap();
    assert_eq!(shared.matches("names no store").count(), 1, "each reason is listed once: {shared}");
    assert_eq!(error_for("counter", service(&[], true)), None);
    assert_eq!(error_for("hash-input", Role::Job), None);
    let no_topic = error_for("publish-request", service(&[], false)).unwrap();
    assert!(no_topic.contains("names no topic: add `messages: { publish: [orders.new] }`"), "{no_topic}");
}

#[test]
fn corrupt_module_is_rejected_or_adapts_to_a_readable_component() {
    let module = read_guest("unstable-snapshot");
    for at in (8..module.len()).step_by(7) {
        for bit in [0, 3, 7] {
            let mut damaged = module.clone();
            damaged[at] ^= 1 << bit;
            if let Ok(adapted) = adapt_core_module(&damaged) {
                interfaces::of(&adapted.component_bytes).unwrap();
            }
        }
        let _ = adapt_core_module(&module[..at]);
    }
}
