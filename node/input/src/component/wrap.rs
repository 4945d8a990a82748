//! Puts functions of our own around exports of the adapter of preview 1.

use std::collections::BTreeMap;
use wasm_encoder::reencode::{Error, Reencode, utils};
use wasm_encoder::{CodeSection, ExportSection, Function, FunctionSection};
use wasmparser::{ExternalKind, Parser, Payload, TypeRef};

/// The adapter, and the wrappers that it gets.
pub struct Adapter<'a> {
    module: &'a [u8],
    /// The type of each function, the wrappers last.
    types: Vec<u32>,
    /// The function behind each export: its outermost wrapper, where it has one.
    exports: BTreeMap<&'a str, u32>,
    /// The type and the body of each wrapper.
    wrappers: Vec<(u32, Function)>,
}

impl<'a> Adapter<'a> {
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
        Ok(Self { module, types, exports, wrappers: Vec::new() })
    }

    /// The index of an exported function.
    pub fn function(&self, name: &str) -> Option<u32> {
        self.exports.get(name).copied()
    }

    /// Exports under this name a function of the same type, whose body is made from the index of the former.
    pub fn wrap(&mut self, name: &str, body: impl FnOnce(u32) -> Function) {
        let Some(index) = self.exports.get_mut(name) else { return };
        let ty = self.types[*index as usize];
        self.wrappers.push((ty, body(*index)));
        *index = self.types.len() as u32;
        self.types.push(ty);
    }

    pub fn finish(mut self) -> Result<Vec<u8>, Error> {
        let (original, mut module) = (self.module, wasm_encoder::Module::new());
        self.parse_core_module(&mut module, Parser::new(0), original)?;
        Ok(module.finish())
    }
}

impl Reencode for Adapter<'_> {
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
        let index = self.function(export.name).unwrap_or(export.index);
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
