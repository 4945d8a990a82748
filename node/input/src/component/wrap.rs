//! Wraps exports of the WASI preview 1 adapter in generated functions.

use std::collections::BTreeMap;
use wasm_encoder::reencode::{Error, Reencode, utils};
use wasm_encoder::{CodeSection, ExportSection, Function, FunctionSection};
use wasmparser::{ExternalKind, Parser, Payload, TypeRef};

/// The WASI preview 1 adapter module, and the wrapper functions to add to it.
pub struct AdapterPatcher<'a> {
    original_module: &'a [u8],
    /// The type index of each function. The wrappers come last.
    function_type_indices: Vec<u32>,
    /// The function index of each export. For a wrapped export, this is the outermost wrapper.
    function_index_by_export: BTreeMap<&'a str, u32>,
    /// The type index and body of each wrapper.
    wrappers: Vec<(u32, Function)>,
}

impl<'a> AdapterPatcher<'a> {
    pub fn read(module: &'a [u8]) -> wasmparser::Result<Self> {
        let (mut types, mut exports) = (Vec::new(), BTreeMap::new());
        for payload in Parser::new(0).parse_all(module) {
            match payload? {
                Payload::ImportSection(section) => {
                    for import in section.into_imports() {
                        if let TypeRef::Func(ty) = import?.ty {
                            types.push(ty);
                        }
                    }
                }
                Payload::FunctionSection(section) => {
                    for ty in section {
                        types.push(ty?);
                    }
                }
                Payload::ExportSection(section) => {
                    for export in section {
                        let export = export?;
                        if export.kind == ExternalKind::Func {
                            exports.insert(export.name, export.index);
                        }
                    }
                }
                _ => {}
            }
        }
        Ok(Self {
            original_module: module,
            function_type_indices: types,
            function_index_by_export: exports,
            wrappers: Vec::new(),
        })
    }

    /// Returns the index of the exported function `name`.
    pub fn exported_function_index(&self, name: &str) -> Option<u32> {
        self.function_index_by_export.get(name).copied()
    }

    /// Replaces the export `name` with a wrapper of the same type. `body` builds the wrapper from the index
    /// of the wrapped function. Does nothing if there is no such export.
    pub fn wrap_export(&mut self, name: &str, body: impl FnOnce(u32) -> Function) {
        let Some(index) = self.function_index_by_export.get_mut(name) else { return };
        let ty = self.function_type_indices[*index as usize];
        self.wrappers.push((ty, body(*index)));
        *index = self.function_type_indices.len() as u32;
        self.function_type_indices.push(ty);
    }

    pub fn finish(mut self) -> Result<Vec<u8>, Error> {
        let (original, mut module) = (self.original_module, wasm_encoder::Module::new());
        self.parse_core_module(&mut module, Parser::new(0), original)?;
        Ok(module.finish())
    }
}

impl Reencode for AdapterPatcher<'_> {
    type Error = std::convert::Infallible;

    fn parse_function_section(
        &mut self,
        functions: &mut FunctionSection,
        section: wasmparser::FunctionSectionReader<'_>,
    ) -> Result<(), Error> {
        utils::parse_function_section(self, functions, section)?;
        for (ty, _) in &self.wrappers {
            functions.function(*ty);
        }
        Ok(())
    }

    fn parse_export(
        &mut self,
        exports: &mut ExportSection,
        export: wasmparser::Export<'_>,
    ) -> Result<(), Error> {
        let index = self.exported_function_index(export.name).unwrap_or(export.index);
        utils::parse_export(self, exports, wasmparser::Export { index, ..export })
    }

    fn parse_code_section(
        &mut self,
        code: &mut CodeSection,
        section: wasmparser::CodeSectionReader<'_>,
    ) -> Result<(), Error> {
        utils::parse_code_section(self, code, section)?;
        for (_, body) in &self.wrappers {
            code.function(body);
        }
        Ok(())
    }
}
