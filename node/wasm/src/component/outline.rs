//! The outline of a component, read from its bytes without compiling them: what its outermost
//! level imports, and whether any part of it runs tasks concurrently.
//!
//! Code is skipped, so this takes microseconds whatever the size. Nothing is validated: the
//! compiler does that.

use super::imports::needs_concurrency;
use crate::limit;
use std::ops::Range;
use wasmparser::{
    BinaryReader, BinaryReaderError, CanonicalFunction, CanonicalOption, Chunk, ComponentAlias,
    ComponentDefinedType, ComponentExternName, ComponentExternalKind, ComponentImport,
    ComponentOuterAliasKind, ComponentType, ComponentTypeRef, CoreType, Encoding, Parser, Payload,
    TypeBounds,
};

/// How deep types may nest: the bound of wasmtime's own validator.
const TYPE_DEPTH_MAX: u32 = 100;

/// What is known of a component before it is compiled.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Outline {
    /// Its imports but those that hold types alone, which need nobody who answers.
    pub imports: Vec<Import>,
    /// Whether it has async functions, streams or futures, or imports WASI 0.3, which is made of them.
    pub concurrent: bool,
    /// The files that travel with it, if any do.
    pub assets: Option<AssetsAt>,
}

/// Where a component has files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AssetsAt {
    /// All that is before them: a component too, and the same one whatever the files are.
    pub code_len: usize,
    pub at: Range<usize>,
}

/// One import.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Import {
    pub name: String,
    pub kind: Kind,
}

/// What an import asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// An interface whose functions pass plain values, so that another workload may answer them.
    Plain,
    /// An interface with resources, streams or futures.
    Local,
    /// Something outside an interface: a bare function, a module, a component.
    Bare,
}

/// Why bytes are no component that can be looked into.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ImportsError {
    /// They are a core module.
    #[error(
        "it is a core module, not a component; build it for wasm32-wasip2, or use `wasm-tools component new`"
    )]
    CoreModule,
    /// They are no WebAssembly, or broken.
    #[error("it is no component: {0}")]
    Malformed(String),
    /// It has more imports than [`limit::IMPORTS_MAX`].
    #[error("it has more than {} imports", limit::IMPORTS_MAX)]
    TooMany,
}

impl From<BinaryReaderError> for ImportsError {
    fn from(error: BinaryReaderError) -> Self {
        Self::Malformed(error.to_string())
    }
}

impl Outline {
    pub(crate) fn of(component: &[u8]) -> Result<Self, ImportsError> {
        let mut outline = Self::default();
        let mut inner = Vec::new();
        outline.read(component, 0..component.len(), Some(Vec::new()), &mut inner)?;
        while let Some(range) = inner.pop() {
            outline.read(component, range, None, &mut inner)?;
        }
        Ok(outline)
    }

    /// Reads one component, the outermost, of which the types so far are known by index, or one
    /// within it.
    fn read(
        &mut self,
        file: &[u8],
        range: Range<usize>,
        mut types: Option<Vec<Interface>>,
        inner: &mut Vec<Range<usize>>,
    ) -> Result<(), ImportsError> {
        let cut_off = || ImportsError::Malformed("it is cut off".into());
        let mut parser = Parser::new(range.start as u64);
        let mut at = range.start;
        loop {
            let rest = file.get(at..range.end).ok_or_else(cut_off)?;
            let Chunk::Parsed { consumed, payload } = parser.parse(rest, true)? else {
                return Err(cut_off());
            };
            let begun = at;
            at += consumed;
            match payload {
                Payload::CustomSection(section)
                    if section.name() == SECTION && types.is_some() && at == file.len() =>
                {
                    let start = section.data_offset();
                    self.assets = Some(AssetsAt { code_len: begun, at: start..start + section.data().len() });
                }
                Payload::End(_) => return Ok(()),
                Payload::Version { encoding: Encoding::Module, .. } => return Err(ImportsError::CoreModule),
                Payload::ModuleSection { unchecked_range, .. } => at = unchecked_range.end,
                Payload::ComponentSection { unchecked_range, .. } => {
                    at = unchecked_range.end;
                    inner.push(unchecked_range);
                }
                Payload::ComponentTypeSection(section) => {
                    let bytes = file.get(section.range()).ok_or_else(cut_off)?;
                    let mut reader = BinaryReader::new(bytes, section.range().start);
                    for _ in 0..reader.read_var_u32()? {
                        let ty = self.read_type(&mut reader, 0)?;
                        types.iter_mut().for_each(|types| types.push(ty));
                    }
                }
                Payload::ComponentCanonicalSection(section) => {
                    for function in section {
                        self.concurrent |= is_concurrent(&function?);
                    }
                }
                payload => {
                    if let Some(types) = &mut types {
                        self.read_names(payload, types)?;
                    }
                }
            }
        }
    }

    /// Takes note of imports, and of what else has a type's index.
    fn read_names(&mut self, payload: Payload<'_>, types: &mut Vec<Interface>) -> Result<(), ImportsError> {
        match payload {
            Payload::ComponentAliasSection(section) => {
                for alias in section {
                    if is_type(&alias?) {
                        types.push(UNKNOWN);
                    }
                }
            }
            Payload::ComponentExportSection(section) => {
                for export in section {
                    if export?.kind == ComponentExternalKind::Type {
                        types.push(UNKNOWN);
                    }
                }
            }
            Payload::ComponentImportSection(section) => {
                for import in section {
                    let ComponentImport { name, ty } = import?;
                    let kind = match ty {
                        ComponentTypeRef::Type(bounds) => {
                            types.push(UNKNOWN);
                            (bounds == TypeBounds::SubResource).then_some(Kind::Bare)
                        }
                        ComponentTypeRef::Instance(ty) => types.get(ty as usize).unwrap_or(&UNKNOWN).kind(),
                        _ => Some(Kind::Bare),
                    };
                    let Some(kind) = kind else { continue };
                    if self.imports.len() == limit::IMPORTS_MAX {
                        return Err(ImportsError::TooMany);
                    }
                    self.concurrent |= needs_concurrency(name.name);
                    self.imports.push(Import { name: name.name.to_owned(), kind });
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Reads one type. wasmparser's own reader follows nested types on the stack, however deep
    /// they are; this one ends where the validator would.
    fn read_type(&mut self, reader: &mut BinaryReader<'_>, depth: u32) -> Result<Interface, ImportsError> {
        const COMPONENT: u8 = 0x41;
        const INSTANCE: u8 = 0x42;
        let mut interface = Interface::default();
        if !matches!(reader.clone().read_u8()?, COMPONENT | INSTANCE) {
            let ty = reader.read::<ComponentType<'_>>()?;
            interface.passes_handles = passes_handles(&ty);
            self.concurrent |= is_async(&ty);
            return Ok(interface);
        }
        if depth == TYPE_DEPTH_MAX {
            return Err(ImportsError::Malformed(format!("its types nest deeper than {TYPE_DEPTH_MAX}")));
        }
        reader.read_u8()?;
        for _ in 0..reader.read_var_u32()? {
            match reader.read_u8()? {
                0x00 => {
                    reader.read::<CoreType<'_>>()?;
                }
                0x01 => interface.passes_handles |= self.read_type(reader, depth + 1)?.passes_handles,
                0x02 => {
                    reader.read::<ComponentAlias<'_>>()?;
                }
                0x03 => {
                    reader.read::<ComponentImport<'_>>()?;
                }
                0x04 => {
                    reader.read::<ComponentExternName<'_>>()?;
                    match reader.read::<ComponentTypeRef>()? {
                        ComponentTypeRef::Type(TypeBounds::Eq(_)) => {}
                        ComponentTypeRef::Func(_) => interface.needs_answer = true,
                        _ => (interface.needs_answer, interface.passes_handles) = (true, true),
                    }
                }
                other => {
                    return Err(ImportsError::Malformed(format!("a type has the declaration {other:#x}")));
                }
            }
        }
        Ok(interface)
    }
}

/// What the type of an interface holds. Other types hold nothing.
#[derive(Clone, Copy, Default)]
struct Interface {
    needs_answer: bool,
    passes_handles: bool,
}

/// A type that comes by another way than its definition.
const UNKNOWN: Interface = Interface { needs_answer: true, passes_handles: true };

impl Interface {
    fn kind(self) -> Option<Kind> {
        let kind = if self.passes_handles { Kind::Local } else { Kind::Plain };
        self.needs_answer.then_some(kind)
    }
}

/// Whether values of the type are bound to the host that made them.
fn passes_handles(ty: &ComponentType<'_>) -> bool {
    use ComponentDefinedType::{Borrow, Future, Own, Stream};
    matches!(ty, ComponentType::Defined(Own(_) | Borrow(_) | Future(_) | Stream(_)))
}

fn is_async(ty: &ComponentType<'_>) -> bool {
    use ComponentDefinedType::{Future, Stream};
    match ty {
        ComponentType::Func(function) => function.async_,
        ComponentType::Defined(ty) => matches!(ty, Future(_) | Stream(_)),
        _ => false,
    }
}

fn is_concurrent(function: &CanonicalFunction) -> bool {
    match function {
        CanonicalFunction::Lift { options, .. } | CanonicalFunction::Lower { options, .. } => {
            options.contains(&CanonicalOption::Async)
        }
        CanonicalFunction::ResourceNew { .. }
        | CanonicalFunction::ResourceDrop { .. }
        | CanonicalFunction::ResourceRep { .. } => false,
        _ => true,
    }
}

fn is_type(alias: &ComponentAlias<'_>) -> bool {
    match alias {
        ComponentAlias::InstanceExport { kind, .. } => *kind == ComponentExternalKind::Type,
        ComponentAlias::Outer { kind, .. } => *kind == ComponentOuterAliasKind::Type,
        ComponentAlias::CoreInstanceExport { .. } => false,
    }
}

/// The custom section that holds them: the last one of a component.
pub(crate) const SECTION: &str = "orbweave:files";
