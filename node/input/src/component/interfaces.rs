//! What a component imports and exports: for its release statement, and for a clear
//! word when the file is something else. Nothing is trusted because of it.

use wasmparser::{Encoding, Parser, Payload};

/// The interfaces of a component, by name.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Interfaces {
    /// What it needs of its host.
    pub imports: Vec<String>,
    /// What it offers.
    pub exports: Vec<String>,
}

/// The exports by which a component answers HTTP requests, for an error message.
const HTTP_HANDLERS: &str = "wasi:http/incoming-handler@0.2.x or wasi:http/handler@0.3.x";

/// How every module and component begins.
const MAGIC: &[u8] = b"\0asm";

impl Interfaces {
    /// Whether it runs to its end, as a job does.
    pub fn is_command(&self) -> bool {
        self.exports.iter().any(|export| orbweave_wasm::is_program(export))
    }

    /// Whether it imports this interface; without a version, in any.
    pub fn imports(&self, interface: &str) -> bool {
        let is = |import: &String| import == interface || import.split('@').next() == Some(interface);
        self.imports.iter().any(is)
    }

    /// What it imports beside WASI: no node has it, another workload may.
    pub fn of_others(&self) -> impl Iterator<Item = &str> {
        self.imports.iter().map(String::as_str).filter(|import| !import.starts_with("wasi:"))
    }

    /// What it imports beside WASI, for an error message.
    pub fn imports_in_words(&self) -> String {
        let own: Vec<&str> = self.of_others().collect();
        if own.is_empty() { "nothing but WASI".to_owned() } else { own.join(", ") }
    }

    /// What speaks against a route to this component, with what to do, if anything does.
    pub fn unroutable(&self) -> Option<(String, &'static str)> {
        if self.exports.iter().any(|export| orbweave_wasm::is_http_handler(export)) {
            return None;
        }
        let exports = if self.exports.is_empty() { "nothing".to_owned() } else { self.exports.join(", ") };
        let why = format!("it cannot answer HTTP requests: it exports no {HTTP_HANDLERS}, but {exports}");
        if self.is_command() && self.exports.len() == 1 {
            return Some((
                why,
                "it runs to its end: run it with `orbweave job run`, or build a component that handles HTTP",
            ));
        }
        Some((why, "leave that out and use `orbweave call`, or build a component that handles HTTP"))
    }
}

/// Why a file is no component.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InterfacesError {
    /// Something else.
    #[error("this is not WebAssembly; name the component that the build made, a .wasm file")]
    Foreign,
    /// WebAssembly, but broken.
    #[error("this WebAssembly is broken: {0}")]
    Malformed(String),
    /// A core module.
    #[error(
        "this is a core module, not a component; build it for wasm32-wasip2, or use `wasm-tools component new`"
    )]
    CoreModule,
}

/// Reads the names at the outermost level of a component.
pub fn of(bytes: &[u8]) -> Result<Interfaces, InterfacesError> {
    if !bytes.starts_with(MAGIC) {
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

/// The custom sections at the outermost level of a component, as far as it can be read.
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
    fn what_is_no_component_is_told_apart() {
        assert_eq!(of(b"\0asm\x01\0\0\0"), Err(InterfacesError::CoreModule));
        assert_eq!(of(b"\0asm\x0d\0\x01\0"), Ok(Interfaces::default()));
        assert_eq!(of(b"<html>"), Err(InterfacesError::Foreign));
        assert_eq!(of(b""), Err(InterfacesError::Foreign));
    }

    #[test]
    fn a_component_that_is_cut_off_is_refused() {
        // An export section that promises more than there is.
        assert!(matches!(of(b"\0asm\x0d\0\x01\0\x0b\x7f"), Err(InterfacesError::Malformed(_))));
    }

    #[test]
    fn a_program_with_a_route_is_sent_to_job_run() {
        let fix = |export: &str| {
            Interfaces { imports: Vec::new(), exports: vec![export.to_owned()] }.unroutable().unwrap().1
        };
        assert!(fix("wasi:cli/run@0.2.0").contains("`orbweave job run`"));
        assert!(fix("team:app/sums").contains("`orbweave call`"));
    }
}
