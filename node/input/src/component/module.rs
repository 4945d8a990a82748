//! What a core module was made for, told by its imports and exports: not every one can become a
//! component.

use orbweave_failure::Failure;
use std::collections::BTreeSet;
use wasmparser::{Parser, Payload};

/// The modules that functions of WASI preview 1 are imported from, the older one last.
pub const PREVIEW_1: &str = "wasi_snapshot_preview1";
/// What preview 1 was called before.
pub const PREVIEW_0: &str = "wasi_unstable";
/// How the names of custom sections begin that hold the type of the component: `wasm-tools component embed` adds
/// nothing to it, `wit-bindgen` the name of the world.
const COMPONENT_TYPE: &str = "component-type";
/// The export with which a program begins.
const START: &str = "_start";
/// Imports that an error names.
const NAMED_MAX: usize = 5;

/// What a core module can become.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A command, which has a `main`.
    Program,
    /// What is called, by the component type that the module carries.
    Library,
}

/// What is read of a core module.
#[derive(Debug, Default)]
pub struct Module {
    /// What it imports, as module and name.
    pub imports: BTreeSet<(String, String)>,
    exports: BTreeSet<String>,
    /// Whether it carries the type of a component.
    pub has_component_type: bool,
}

/// Whether an import, by module and name, is a toolchain's own.
type IsOwn = fn(&str, &str) -> bool;

/// Toolchains whose modules run beside JavaScript alone, how their imports tell them, and what to do.
const FOREIGN: &[(&str, IsOwn, &str)] = &[
    (
        "wasm-bindgen",
        |module, _| module == "wbg" || module.starts_with("__wbindgen") || module.ends_with("_bg.js"),
        "build it without wasm-bindgen: `cargo build --release --target wasm32-wasip2`",
    ),
    (
        "Go for JavaScript (GOOS=js)",
        |module, name| module == "gojs" || (module == "go" && name.contains('.')),
        "build it for WASI: `GOOS=wasip1 GOARCH=wasm go build -o main.wasm`",
    ),
    (
        "Emscripten",
        |module, name| {
            let is_runtime = name.contains("emscripten") || name.starts_with("__syscall_");
            // Optimised, its names are single letters.
            (module == "env" && (is_runtime || name.starts_with("invoke_")))
                || (module == "a" && name.len() <= 2)
        },
        "build it for WASI, with the clang of wasi-sdk: `clang --target=wasm32-wasip1 main.c -o main.wasm`",
    ),
];

impl Module {
    /// Reads the imports, exports and custom sections of a core module.
    pub fn read(bytes: &[u8]) -> Result<Self, wasmparser::BinaryReaderError> {
        let mut module = Self::default();
        for payload in Parser::new(0).parse_all(bytes) {
            match payload? {
                Payload::ImportSection(section) => {
                    for import in section.into_imports() {
                        let import = import?;
                        module.imports.insert((import.module.to_owned(), import.name.to_owned()));
                    }
                }
                Payload::ExportSection(section) => {
                    for export in section {
                        module.exports.insert(export?.name.to_owned());
                    }
                }
                Payload::CustomSection(section) => {
                    module.has_component_type |= section.name().starts_with(COMPONENT_TYPE);
                }
                _ => {}
            }
        }
        Ok(module)
    }

    /// What it can become; or why nothing, and what to do.
    pub fn kind(&self) -> Result<Kind, Failure> {
        if let Some((tool, _, fix)) = FOREIGN.iter().find(|(_, is_theirs, _)| self.any(is_theirs)) {
            return Err(Failure::new(format!(
                "this is a core module that {tool} made to run beside JavaScript, which no node has"
            ))
            .fix(fix));
        }
        if self.has_component_type {
            return Ok(if self.exports.contains(START) { Kind::Program } else { Kind::Library });
        }
        let foreign: Vec<String> = self
            .imports
            .iter()
            .filter(|(module, _)| module != PREVIEW_1 && module != PREVIEW_0)
            .map(|(module, name)| format!("{module}.{name}"))
            .collect();
        if !foreign.is_empty() {
            let more = foreign.len().saturating_sub(NAMED_MAX);
            let named = foreign[..foreign.len().min(NAMED_MAX)].join(", ");
            let more = if more == 0 { String::new() } else { format!(" and {more} more") };
            return Err(Failure::new(format!(
                "this is a core module, not a component, and imports what no node has: {named}{more}"
            ))
            .fix("build it for WASI without these, or as a component: `cargo build --release --target wasm32-wasip2`"));
        }
        if self.exports.contains(START) {
            return Ok(Kind::Program);
        }
        Err(Failure::new(
            "this is a core module, not a component: it has no `main` to run and no type by which it could be called",
        )
        .fix("give it a `main`, or build it as a component: `cargo build --release --target wasm32-wasip2`"))
    }

    fn any(&self, is_theirs: impl Fn(&str, &str) -> bool) -> bool {
        self.imports.iter().any(|(module, name)| is_theirs(module, name))
    }
}
