//! Reads a component's imports and exports, for its release statement and for clear errors when a file is not
//! a component. No trust decision depends on the result.

use wasmparser::{Encoding, Parser, Payload};

/// The names of the interfaces that a component imports and exports.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Interfaces {
    /// The names of the imported interfaces.
    pub imports: Vec<String>,
    /// The names of the exported interfaces.
    pub exports: Vec<String>,
}

/// The names of the exports through which a component can handle HTTP requests, formatted for error messages.
const HTTP_HANDLER_EXPORT_NAMES: &str = "wasi:http/incoming-handler@0.2.x or wasi:http/handler@0.3.x";

/// The interfaces through which a component reads `uses.config` and secrets.
pub(crate) const CONFIG_INTERFACES: &[&str] =
    &["wasi:config/store", "wasi:config/runtime", "fermyon:spin/variables", "spin:variables/variables"];

/// The interfaces through which a component opens the stores of `uses.keyvalue`.
pub(crate) const KEYVALUE_INTERFACES: &[&str] =
    &["wasi:keyvalue/store", "fermyon:spin/key-value", "spin:key-value/key-value"];

/// The interfaces through which a component opens the databases of `uses.sqlite`.
pub(crate) const SQLITE_INTERFACES: &[&str] = &["spin:sqlite/sqlite", "fermyon:spin/sqlite"];

/// The interfaces through which a component opens the databases of `uses.postgres`.
pub(crate) const POSTGRES_INTERFACES: &[&str] = &[
    "spin:postgres/postgres",
    "fermyon:spin/postgres",
    "wasmcloud:postgres/query",
    "wasmcloud:postgres/prepared",
];

/// The exports that toolchains add for their own use. componentize-py initialises the interpreter through `exports`.
const TOOLCHAIN_EXPORTS: &[&str] = &["exports"];

/// The magic bytes at the start of every module and component.
const WASM_MAGIC: &[u8] = b"\0asm";

impl Interfaces {
    /// Returns whether the component is a command that runs to completion, like a job.
    pub fn is_command(&self) -> bool {
        self.exports.iter().any(|export| orbweave_wasm::is_program(export))
    }

    /// Returns whether a service with this component is a program: it exports `wasi:cli/run`, and nothing that
    /// receives requests, messages or calls.
    #[doc(hidden)]
    pub fn is_program(&self) -> bool {
        let is_entry_point = |export: &String| orbweave_wasm::is_program(export);
        self.is_command()
            && self
                .exports
                .iter()
                .all(|export| is_entry_point(export) || TOOLCHAIN_EXPORTS.contains(&export.as_str()))
    }

    /// Returns whether the component imports `interface`. A name without a version matches any version.
    pub fn imports(&self, interface: &str) -> bool {
        let is_match = |import: &String| import == interface || import.split('@').next() == Some(interface);
        self.imports.iter().any(is_match)
    }

    /// Returns the non-WASI imports, which another workload may provide.
    pub fn of_others(&self) -> impl Iterator<Item = &str> {
        self.imports.iter().map(String::as_str).filter(|import| !import.starts_with("wasi:"))
    }

    /// Formats the non-WASI imports for an error message.
    pub fn imports_in_words(&self) -> String {
        let non_wasi: Vec<&str> = self.of_others().collect();
        if non_wasi.is_empty() { "nothing but WASI".to_owned() } else { non_wasi.join(", ") }
    }

    /// Returns the reason and a suggested fix if the component cannot serve an HTTP route.
    pub fn unroutable(&self) -> Option<(String, &'static str)> {
        if self.exports.iter().any(|export| orbweave_wasm::is_http_handler(export)) {
            return None;
        }
        let exports = if self.exports.is_empty() { "nothing".to_owned() } else { self.exports.join(", ") };
        let why = format!(
            "it cannot handle HTTP requests: it does not export {HTTP_HANDLER_EXPORT_NAMES}; it exports {exports}"
        );
        Some((why, "remove that field and use `orbweave call`, or build a component that handles HTTP"))
    }
}

/// The reason why a file is not a valid component.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InterfacesError {
    /// The file is not WebAssembly.
    #[error("this is not WebAssembly; specify the .wasm file that the build produced")]
    Foreign,
    /// The file is malformed WebAssembly.
    #[error("invalid WebAssembly: {0}")]
    Malformed(String),
    /// The file is a core module.
    #[error(
        "this is a core module, not a component; build it for wasm32-wasip2, or use `wasm-tools component new`"
    )]
    CoreModule,
}

/// Reads the names of a component's top-level imports and exports.
pub fn of(bytes: &[u8]) -> Result<Interfaces, InterfacesError> {
    if !bytes.starts_with(WASM_MAGIC) {
        return Err(InterfacesError::Foreign);
    }
    let malformed = |e: wasmparser::BinaryReaderError| InterfacesError::Malformed(e.to_string());
    let mut interfaces = Interfaces::default();
    let mut depth = 0_usize;
    for payload in Parser::new(0).parse_all(bytes) {
        match payload.map_err(malformed)? {
            Payload::Version { encoding: Encoding::Module, .. } if depth == 0 => {
                return Err(InterfacesError::CoreModule);
            }
            Payload::ModuleSection { .. } | Payload::ComponentSection { .. } => depth += 1,
            Payload::End(_) => depth = depth.saturating_sub(1),
            Payload::ComponentImportSection(section) if depth == 0 => {
                for import in section {
                    interfaces.imports.push(import.map_err(malformed)?.name.name.to_owned());
                }
            }
            Payload::ComponentExportSection(section) if depth == 0 => {
                for export in section {
                    interfaces.exports.push(export.map_err(malformed)?.name.name.to_owned());
                }
            }
            _ => {}
        }
    }
    Ok(interfaces)
}

/// Returns a component's top-level custom sections, stopping at the first parse error.
pub fn custom_sections(bytes: &[u8]) -> Vec<(&str, &[u8])> {
    let (mut sections, mut depth) = (Vec::new(), 0_usize);
    for payload in Parser::new(0).parse_all(bytes).map_while(Result::ok) {
        match payload {
            Payload::ModuleSection { .. } | Payload::ComponentSection { .. } => depth += 1,
            Payload::End(_) => depth = depth.saturating_sub(1),
            Payload::CustomSection(section) if depth == 0 => sections.push((section.name(), section.data())),
            _ => {}
        }
    }
    sections
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_exports_of_a_toolchain_do_not_hide_a_program() {
        let is_program = |exports: &[&str]| {
            Interfaces { imports: Vec::new(), exports: exports.iter().map(ToString::to_string).collect() }
                .is_program()
        };
        let run = "wasi:cli/run@0.2.12";
        assert!(
            is_program(&[run]) && is_program(&["exports", run]) && is_program(&[run, "wasi:cli/run@0.3.0"])
        );
        assert!(!is_program(&["exports"]) && !is_program(&[run, "greet"]));
        assert!(!is_program(&[run, "wasi:http/incoming-handler@0.2.12"]));
    }

    #[test]
    fn components_are_distinguished_from_other_files() {
        assert_eq!(of(b"\0asm\x01\0\0\0"), Err(InterfacesError::CoreModule));
        assert_eq!(of(b"\0asm\x0d\0\x01\0"), Ok(Interfaces::default()));
        assert_eq!(of(b"<html>"), Err(InterfacesError::Foreign));
        assert_eq!(of(b""), Err(InterfacesError::Foreign));
    }

    #[test]
    fn a_truncated_component_is_rejected() {
        // An export section whose declared length exceeds the input.
        assert!(matches!(of(b"\0asm\x0d\0\x01\0\x0b\x7f"), Err(InterfacesError::Malformed(_))));
    }

    #[test]
    fn the_fix_for_a_library_with_a_route_suggests_call() {
        let fix = |export: &str| {
            Interfaces { imports: Vec::new(), exports: vec![export.to_owned()] }.unroutable().unwrap().1
        };
        assert!(fix("team:app/sums").contains("`orbweave call`"));
    }
}
