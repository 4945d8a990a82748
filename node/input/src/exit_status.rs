//! Patches the WASI preview 1 adapter to pass on a program's exit status.
//!
//! The original adapter reports only success or failure to the host. Since 0.2.12, WASI has a function that
//! takes the status code, as `proc_exit_index` does. The patched adapter calls that function.

use wasm_encoder::reencode::{Error, Reencode, utils};
use wasm_encoder::{CodeSection, Function, ImportSection};
use wasmparser::{ExternalKind, Parser, Payload, TypeRef};

/// Name prefix of the WASI exit interface. The adapter is patched to import `exit-with-code` from this
/// interface instead of `exit`. In core WebAssembly both functions take one integer.
const EXIT_INTERFACE_PREFIX: &str = "wasi:cli/exit@0.2.";
const EXIT_FUNCTION: &str = "exit";
const EXIT_WITH_CODE_FUNCTION: &str = "exit-with-code";
/// The preview 1 function that programs call to exit.
const PROC_EXIT: &str = "proc_exit";

/// Returns a copy of the adapter module that passes a program's exit status to the host.
pub fn adapter(original: &[u8]) -> Result<Vec<u8>, String> {
    let failed = |e: &dyn std::fmt::Display| format!("cannot patch the WASI preview 1 adapter: {e}");
    let mut exit = ExitFunctions::read(original).map_err(|e| failed(&e))?;
    let mut module = wasm_encoder::Module::new();
    exit.parse_core_module(&mut module, Parser::new(0), original).map_err(|e| failed(&e))?;
    Ok(module.finish())
}

/// The indices of the exit functions in the adapter module.
#[derive(Default)]
struct ExitFunctions {
    imported_function_count: u32,
    imported_exit_function_index: Option<u32>,
    proc_exit_index: Option<u32>,
}

impl ExitFunctions {
    fn read(module: &[u8]) -> wasmparser::Result<Self> {
        let mut exit = Self::default();
        for payload in Parser::new(0).parse_all(module) {
            match payload? {
                Payload::ImportSection(section) => {
                    for import in section.into_imports() {
                        let import = import?;
                        if is_exit_import(&import) {
                            exit.imported_exit_function_index = Some(exit.imported_function_count);
                        }
                        exit.imported_function_count += u32::from(matches!(import.ty, TypeRef::Func(_)));
                    }
                }
                Payload::ExportSection(section) => {
                    for export in section {
                        let export = export?;
                        if export.kind == ExternalKind::Func && export.name == PROC_EXIT {
                            exit.proc_exit_index = Some(export.index);
                        }
                    }
                }
                _ => {}
            }
        }
        Ok(exit)
    }
}

fn is_exit_import(import: &wasmparser::Import<'_>) -> bool {
    import.module.starts_with(EXIT_INTERFACE_PREFIX) && import.name == EXIT_FUNCTION
}

impl Reencode for ExitFunctions {
    type Error = std::convert::Infallible;

    fn parse_import_section(
        &mut self,
        imports: &mut ImportSection,
        section: wasmparser::ImportSectionReader<'_>,
    ) -> Result<(), Error> {
        for import in section.into_imports() {
            let import = import?;
            let name = if is_exit_import(&import) { EXIT_WITH_CODE_FUNCTION } else { import.name };
            imports.import(import.module, name, self.entity_type(import.ty)?);
        }
        Ok(())
    }

    fn parse_code_section(
        &mut self,
        code: &mut CodeSection,
        section: wasmparser::CodeSectionReader<'_>,
    ) -> Result<(), Error> {
        for (index, body) in (self.imported_function_count..).zip(section) {
            match self.imported_exit_function_index.filter(|_| self.proc_exit_index == Some(index)) {
                Some(host) => {
                    let mut function = Function::new([]);
                    function.instructions().local_get(0).call(host).unreachable().end();
                    code.function(&function);
                }
                None => utils::parse_function_body(self, code, body?)?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wasi_preview1_component_adapter_provider::{
        WASI_SNAPSHOT_PREVIEW1_COMMAND_ADAPTER as COMMAND, WASI_SNAPSHOT_PREVIEW1_REACTOR_ADAPTER as REACTOR,
    };

    #[test]
    fn patched_adapter_calls_exit_with_code() {
        for original in [COMMAND, REACTOR] {
            let changed = adapter(original).unwrap();
            let exit = ExitFunctions::read(&changed).unwrap();
            assert!(
                ExitFunctions::read(original).unwrap().imported_exit_function_index.is_some()
                    && exit.imported_exit_function_index.is_none()
            );
            assert!(exit.proc_exit_index.is_some());
            wasmparser::validate(&changed).unwrap();
        }
    }
}
