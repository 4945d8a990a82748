//! Classifies a core module by its imports and exports, to determine whether it can be converted to a
//! component.

use orbweave_failure::Failure;
use std::collections::BTreeSet;
use wasmparser::{Parser, Payload};

/// The import module name of WASI preview 1.
pub const WASI_PREVIEW_1_MODULE: &str = "wasi_snapshot_preview1";
/// The import module name of the WASI snapshot before preview 1.
pub const WASI_PREVIEW_0_MODULE: &str = "wasi_unstable";
/// Name prefix of the custom sections that contain the component type. `wasm-tools component embed` uses just
/// the prefix as the section name, whereas `wit-bindgen` appends the name of the WIT world.
const COMPONENT_TYPE_SECTION_PREFIX: &str = "component-type";
/// Name of the export that is a WASI command's entry point.
const ENTRY_POINT_EXPORT: &str = "_start";
/// Maximum number of imports listed in an error.
const LISTED_IMPORTS_MAX: usize = 5;

/// The kind of component that a core module can be converted to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A command, which has a `main`.
    Program,
    /// A library, which is called through the component type embedded in the module.
    Library,
}

/// The imports, exports and metadata of a core module.
#[derive(Debug, Default)]
pub struct CoreModuleInfo {
    /// The imports, as pairs of module and name.
    pub imports: BTreeSet<(String, String)>,
    exports: BTreeSet<String>,
    /// Whether the module embeds a component type.
    pub has_component_type: bool,
}

/// A predicate on an import's module and name that recognizes a toolchain.
type ImportMatcher = fn(&str, &str) -> bool;

/// Toolchains whose modules require a JavaScript host: name, import matcher and suggested fix.
const JAVASCRIPT_TOOLCHAINS: &[(&str, ImportMatcher, &str)] = &[
    (
        "wasm-bindgen",
        |module, _| module == "wbg" || module.starts_with("__wbindgen") || module.ends_with("_bg.js"),
        "build the program without wasm-bindgen: `cargo build --release --target wasm32-wasip2`",
    ),
    (
        "Go for JavaScript (GOOS=js)",
        |module, name| module == "gojs" || (module == "go" && name.contains('.')),
        "build the program for WASI: `GOOS=wasip1 GOARCH=wasm go build -o main.wasm`",
    ),
    (
        "Emscripten",
        |module, name| {
            let is_runtime = name.contains("emscripten") || name.starts_with("__syscall_");
            // Optimized builds minify the names to single letters.
            (module == "env" && (is_runtime || name.starts_with("invoke_")))
                || (module == "a" && name.len() <= 2)
        },
        "build the program for WASI with wasi-sdk's clang: `clang --target=wasm32-wasip1 main.c -o \
         main.wasm`",
    ),
];

impl CoreModuleInfo {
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
                    module.has_component_type |= section.name().starts_with(COMPONENT_TYPE_SECTION_PREFIX);
                }
                _ => {}
            }
        }
        Ok(module)
    }

    /// Returns the kind of component that the module can be converted to, or an error with a suggested fix.
    pub fn detect_module_kind(&self) -> Result<Kind, Failure> {
        if let Some((tool, _, fix)) =
            JAVASCRIPT_TOOLCHAINS.iter().find(|(_, matcher, _)| self.has_import(matcher))
        {
            return Err(Failure::new(format!(
                "this core module was built by {tool} and needs a JavaScript host, which nodes do not \
                 provide"
            ))
            .fix(fix));
        }
        if self.has_component_type {
            return Ok(if self.exports.contains(ENTRY_POINT_EXPORT) { Kind::Program } else { Kind::Library });
        }
        let unsupported: Vec<String> = self
            .imports
            .iter()
            .filter(|(module, _)| module != WASI_PREVIEW_1_MODULE && module != WASI_PREVIEW_0_MODULE)
            .map(|(module, name)| format!("{module}.{name}"))
            .collect();
        if !unsupported.is_empty() {
            let more = unsupported.len().saturating_sub(LISTED_IMPORTS_MAX);
            let listed = unsupported[..unsupported.len().min(LISTED_IMPORTS_MAX)].join(", ");
            let more = if more == 0 { String::new() } else { format!(" and {more} more") };
            return Err(Failure::new(format!(
                "this is a core module, not a component, and has imports that nodes do not provide: \
                 {listed}{more}"
            ))
            .fix(
                "build the program for WASI without these imports, or as a component: `cargo build \
                 --release --target wasm32-wasip2`",
            ));
        }
        if self.exports.contains(ENTRY_POINT_EXPORT) {
            return Ok(Kind::Program);
        }
        Err(Failure::new(
            "this is a core module, not a component: it has neither a `main` to run nor an embedded \
             component type",
        )
        .fix(
            "add a `main` function, or build the program as a component: `cargo build --release --target \
             wasm32-wasip2`",
        ))
    }

    fn has_import(&self, matcher: impl Fn(&str, &str) -> bool) -> bool {
        self.imports.iter().any(|(module, name)| matcher(module, name))
    }
}
