//! Gives the preview 1 adapter a region of memory that the program cannot see.
//!
//! The adapter keeps its stack and state in the program's memory. Some allocators, such as AssemblyScript's,
//! use everything up to `memory.size` for their heap and overwrite both. The program is therefore moved up by
//! three pages: that offset is added to every address that it uses, and [shims](shims) translate the pointers
//! that it passes to WASI.

mod shims;

use wasm_encoder::reencode::{Error, Reencode, utils};
use wasm_encoder::{
    CodeSection, ConstExpr, DataSection, ExportKind, ExportSection, Function, FunctionSection, MemArg,
    MemoryType, TypeSection, ValType,
};
use wasmparser::{DataKind, Operator, Parser, Payload, TypeRef};

const WASM_PAGE_BYTES: i32 = 1 << 16;
/// Number of WebAssembly pages that are reserved at the start of the program's memory: one for the
/// address-translating shim functions, and two for the WASI adapter.
const RESERVED_MEMORY_PAGES: i32 = 3;
const RELOCATION_OFFSET_BYTES: i32 = RESERVED_MEMORY_PAGES * WASM_PAGE_BYTES;
/// Number of WebAssembly pages in a 32-bit address space.
const MEMORY_PAGES_MAX: u64 = 1 << 16;
/// Name of the export that the adapter calls to allocate its memory.
const ADAPTER_ALLOCATOR_EXPORT: &str = "cabi_realloc_adapter";

/// Rewrites a program so that its data lies above the memory pages reserved for the WASI adapter. The program
/// must import only WASI functions. Returns `None` if the program already exports an allocator for the
/// adapter, or if its layout is unsupported.
pub fn relocate_program(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut module = wasm_encoder::Module::new();
    MemoryRelocator::read(bytes)?.parse_core_module(&mut module, Parser::new(0), bytes).ok()?;
    Some(module.finish())
}

/// A rewriter that moves a module's data to higher memory addresses. It appends one shim function per import
/// after the module's own functions, followed by the adapter's allocator.
#[derive(Default)]
struct MemoryRelocator {
    /// The number of parameters of each function type, by type index.
    param_count_by_type_index: Vec<u32>,
    /// The name and the type of each imported function.
    imported_functions: Vec<(String, u32)>,
    /// The type index of each function that the module defines.
    function_type_indices: Vec<u32>,
}

/// The error returned when a module's layout prevents relocation.
#[derive(Debug)]
struct UnsupportedLayout;

type Result<T = ()> = std::result::Result<T, Error<UnsupportedLayout>>;

impl MemoryRelocator {
    fn read(bytes: &[u8]) -> Option<Self> {
        let (mut module, mut memories) = (Self::default(), 0);
        for payload in Parser::new(0).parse_all(bytes) {
            match payload.ok()? {
                Payload::TypeSection(section) => {
                    for ty in section.into_iter_err_on_gc_types() {
                        module.param_count_by_type_index.push(ty.ok()?.params().len() as u32);
                    }
                }
                Payload::ImportSection(section) => {
                    for import in section.into_imports() {
                        let import = import.ok()?;
                        let TypeRef::Func(ty) = import.ty else { return None };
                        module.imported_functions.push((import.name.to_owned(), ty));
                    }
                }
                Payload::FunctionSection(section) => {
                    module.function_type_indices =
                        section.into_iter().map(|ty| ty.ok()).collect::<Option<_>>()?;
                }
                Payload::MemorySection(section) => memories = section.count(),
                Payload::ExportSection(section) => {
                    for export in section {
                        if export.ok()?.name.starts_with("cabi_realloc") {
                            return None;
                        }
                    }
                }
                _ => {}
            }
        }
        // The shims get the number of pointers to translate from the `*_sizes_get` calls.
        let imports = |name: String| module.imported_functions.iter().any(|(import, _)| *import == name);
        let imports_sizes =
            |prefix| !imports(format!("{prefix}_get")) || imports(format!("{prefix}_sizes_get"));
        (imports_sizes("args")
            && imports_sizes("environ")
            && memories == 1
            && !module.function_type_indices.is_empty())
        .then_some(module)
    }

    fn first_shim_function_index(&self) -> u32 {
        (self.imported_functions.len() + self.function_type_indices.len()) as u32
    }

    fn param_count(&self, ty: u32) -> Result<u32> {
        self.param_count_by_type_index.get(ty as usize).copied().ok_or(Error::UserError(UnsupportedLayout))
    }

    /// Rewrites a function body for the relocated memory. Handles the memory instructions without an offset
    /// immediate; `mem_arg` adjusts ordinary loads and stores.
    fn relocate_function(&mut self, ty: u32, body: &wasmparser::FunctionBody<'_>) -> Result<Function> {
        let (mut locals, mut count) = (Vec::new(), self.param_count(ty)?);
        for local in body.get_locals_reader()? {
            let (more, ty) = local?;
            locals.push((more, self.val_type(ty)?));
            count = count.saturating_add(more);
        }
        locals.push((2, ValType::I32));
        let (second, third) = (count, count.saturating_add(1));
        let mut function = Function::new(locals);
        for operator in body.get_operators_reader()? {
            let (operator, mut code) = (operator?, function.instructions());
            match operator {
                Operator::MemorySize { mem } => {
                    code.memory_size(mem).i32_const(RESERVED_MEMORY_PAGES).i32_sub();
                    continue;
                }
                Operator::MemoryGrow { mem } => {
                    // A failure stays -1.
                    code.memory_grow(mem)
                        .local_tee(second)
                        .i32_const(RESERVED_MEMORY_PAGES)
                        .i32_sub()
                        .i32_const(-1);
                    code.local_get(second).i32_const(-1).i32_ne().select();
                    continue;
                }
                Operator::MemoryCopy { .. } | Operator::MemoryFill { .. } | Operator::MemoryInit { .. } => {
                    code.local_set(third)
                        .local_set(second)
                        .i32_const(RELOCATION_OFFSET_BYTES)
                        .i32_add()
                        .local_get(second);
                    if matches!(operator, Operator::MemoryCopy { .. }) {
                        code.i32_const(RELOCATION_OFFSET_BYTES).i32_add();
                    }
                    code.local_get(third);
                }
                _ => {}
            }
            function.instruction(&self.instruction(operator)?);
        }
        Ok(function)
    }
}

impl Reencode for MemoryRelocator {
    type Error = UnsupportedLayout;

    fn function_index(&mut self, index: u32) -> Result<u32> {
        Ok(if (index as usize) < self.imported_functions.len() {
            self.first_shim_function_index() + index
        } else {
            index
        })
    }

    fn mem_arg(&mut self, arg: wasmparser::MemArg) -> Result<MemArg> {
        let offset = arg.offset.saturating_add(RELOCATION_OFFSET_BYTES as u64).min(u32::MAX.into());
        Ok(MemArg { offset, ..utils::mem_arg(self, arg)? })
    }

    fn memory_type(&mut self, ty: wasmparser::MemoryType) -> Result<MemoryType> {
        if ty.memory64 || ty.page_size_log2.is_some() {
            return Err(Error::UserError(UnsupportedLayout));
        }
        let add_reserved =
            |pages: u64| pages.saturating_add(RESERVED_MEMORY_PAGES as u64).min(MEMORY_PAGES_MAX);
        Ok(MemoryType {
            minimum: add_reserved(ty.initial),
            maximum: ty.maximum.map(add_reserved),
            ..utils::memory_type(self, ty)
        })
    }

    fn parse_data(&mut self, section: &mut DataSection, data: wasmparser::Data<'_>) -> Result {
        let DataKind::Active { memory_index, offset_expr } = &data.kind else {
            return utils::parse_data(self, section, data);
        };
        let mut address = offset_expr.get_operators_reader();
        let (Operator::I32Const { value }, Operator::End) = (address.read()?, address.read()?) else {
            return Err(Error::UserError(UnsupportedLayout));
        };
        section.active(
            *memory_index,
            &ConstExpr::i32_const(value.wrapping_add(RELOCATION_OFFSET_BYTES)),
            data.data.iter().copied(),
        );
        Ok(())
    }

    fn parse_type_section(
        &mut self,
        types: &mut TypeSection,
        section: wasmparser::TypeSectionReader<'_>,
    ) -> Result {
        utils::parse_type_section(self, types, section)?;
        types.ty().function([ValType::I32; 4], [ValType::I32]);
        Ok(())
    }

    fn parse_function_section(
        &mut self,
        functions: &mut FunctionSection,
        section: wasmparser::FunctionSectionReader<'_>,
    ) -> Result {
        utils::parse_function_section(self, functions, section)?;
        for (_, ty) in &self.imported_functions {
            functions.function(*ty);
        }
        functions.function(self.param_count_by_type_index.len() as u32);
        Ok(())
    }

    fn parse_export_section(
        &mut self,
        exports: &mut ExportSection,
        section: wasmparser::ExportSectionReader<'_>,
    ) -> Result {
        utils::parse_export_section(self, exports, section)?;
        exports.export(
            ADAPTER_ALLOCATOR_EXPORT,
            ExportKind::Func,
            self.first_shim_function_index() + self.imported_functions.len() as u32,
        );
        Ok(())
    }

    fn parse_code_section(
        &mut self,
        code: &mut CodeSection,
        section: wasmparser::CodeSectionReader<'_>,
    ) -> Result {
        for (ty, body) in self.function_type_indices.clone().into_iter().zip(section) {
            code.function(&self.relocate_function(ty, &body?)?);
        }
        for (index, (name, ty)) in (0..).zip(&self.imported_functions) {
            code.function(&shims::build_shim(name, index, self.param_count(*ty)?));
        }
        code.function(&shims::build_allocator());
        Ok(())
    }

    /// Copies a custom section, unless it contains debug information or code hints, which would point to the
    /// wrong instructions after relocation. The name section stays valid.
    fn parse_custom_section(
        &mut self,
        module: &mut wasm_encoder::Module,
        section: wasmparser::CustomSectionReader<'_>,
    ) -> Result {
        if ![".debug_", "metadata.code."].iter().any(|prefix| section.name().starts_with(prefix)) {
            module.section(&self.custom_section(section)?);
        }
        Ok(())
    }
}
