//! Extracts a summary of a component without compiling it: its top-level imports, and whether any part of it
//! runs concurrent tasks.
//!
//! Code sections are skipped, so this takes microseconds regardless of size. Validation is left to the
//! compiler.

use super::imports::needs_concurrency;
use super::release_candidate;
use crate::limit;
use std::ops::Range;
use wasmparser::{
    BinaryReader, BinaryReaderError, CanonicalFunction, CanonicalOption, Chunk, ComponentAlias,
    ComponentDefinedType, ComponentExternName, ComponentExternalKind, ComponentImport,
    ComponentOuterAliasKind, ComponentType, ComponentTypeRef, CoreType, Encoding, Parser, Payload,
    TypeBounds,
};

/// Maximum nesting depth of types, the same as in wasmtime's validator.
const TYPE_DEPTH_MAX: u32 = 100;

/// A summary of a component that is available before compilation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ComponentSummary {
    /// The component's imports, except type-only imports, which need no implementation.
    pub imports: Vec<Import>,
    /// Whether the component has async functions, streams or futures, or imports WASI 0.3, which is built on
    /// them.
    pub needs_concurrency: bool,
    /// Location of the embedded assets, if there are any.
    pub assets: Option<AssetsLocation>,
    /// Offsets of the bytes that [`release_candidate::rename`] must replace.
    pub release_candidate_hyphens: Vec<usize>,
}

/// The location of embedded assets within a component's bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AssetsLocation {
    /// Length in bytes of the component without its trailing assets section. These bytes form a valid
    /// component on their own.
    pub len_without_assets: usize,
    pub byte_range: Range<usize>,
}

/// A top-level import of a component.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Import {
    pub name: String,
    pub kind: ImportKind,
}

/// The kind of an import, which determines whether it can be linked to another workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ImportKind {
    /// An interface whose functions pass only plain values, so that it can be linked to another workload.
    InterfaceWithoutHandles,
    /// An interface with resources, streams or futures.
    InterfaceWithHandles,
    /// An item outside any interface: a function, a module or a component.
    NonInterface,
}

/// An error from reading the imports of a component.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ImportsError {
    /// The bytes are a core module, not a component.
    #[error(
        "the file is a core module, not a component; build it for wasm32-wasip2, or use `wasm-tools \
         component new`"
    )]
    CoreModule,
    /// The bytes are not WebAssembly, or are corrupt.
    #[error("the file is not a valid component: {0}")]
    Malformed(String),
    /// The component has more than [`limit::IMPORTS_MAX`] imports.
    #[error("the component has more than {} imports", limit::IMPORTS_MAX)]
    TooMany,
}

impl From<BinaryReaderError> for ImportsError {
    fn from(error: BinaryReaderError) -> Self {
        Self::Malformed(error.to_string())
    }
}

impl ComponentSummary {
    pub(crate) fn parse(component: &[u8]) -> Result<Self, ImportsError> {
        let mut outline = Self::default();
        let mut inner = Vec::new();
        outline.read_component(component, 0..component.len(), Some(Vec::new()), &mut inner)?;
        while let Some(range) = inner.pop() {
            outline.read_component(component, range, None, &mut inner)?;
        }
        Ok(outline)
    }

    /// Reads one component, and adds the ranges of its nested components to `inner`. For the outermost
    /// component, `types` holds the types seen so far by index; for nested components it is `None`.
    fn read_component(
        &mut self,
        file: &[u8],
        range: Range<usize>,
        mut types: Option<Vec<InterfaceProperties>>,
        inner: &mut Vec<Range<usize>>,
    ) -> Result<(), ImportsError> {
        let truncated = || ImportsError::Malformed("the file is truncated".into());
        let mut parser = Parser::new(range.start as u64);
        let mut offset = range.start;
        loop {
            let rest = file.get(offset..range.end).ok_or_else(truncated)?;
            let Chunk::Parsed { consumed, payload } = parser.parse(rest, true)? else {
                return Err(truncated());
            };
            let section_start = offset;
            offset += consumed;
            match payload {
                Payload::CustomSection(section)
                    if section.name() == ASSETS_SECTION_NAME && types.is_some() && offset == file.len() =>
                {
                    let start = section.data_offset();
                    self.assets = Some(AssetsLocation {
                        len_without_assets: section_start,
                        byte_range: start..start + section.data().len(),
                    });
                }
                Payload::End(_) => return Ok(()),
                Payload::Version { encoding: Encoding::Module, .. } => return Err(ImportsError::CoreModule),
                Payload::ModuleSection { unchecked_range, .. } => offset = unchecked_range.end,
                Payload::ComponentSection { unchecked_range, .. } => {
                    offset = unchecked_range.end;
                    inner.push(unchecked_range);
                }
                Payload::ComponentTypeSection(section) => {
                    let bytes = file.get(section.range()).ok_or_else(truncated)?;
                    let mut reader = BinaryReader::new(bytes, section.range().start);
                    for _ in 0..reader.read_var_u32()? {
                        let ty = self.read_type(&mut reader, 0)?;
                        types.iter_mut().for_each(|types| types.push(ty));
                    }
                }
                Payload::ComponentCanonicalSection(section) => {
                    for function in section {
                        self.needs_concurrency |= requires_concurrency_support(&function?);
                    }
                }
                payload => {
                    if let Some(types) = &mut types {
                        self.record_imports_and_types(file, payload, types)?;
                    }
                }
            }
        }
    }

    /// Records the imports in a section. Also appends an entry to `types` for each import, export or alias
    /// that occupies a type index.
    fn record_imports_and_types(
        &mut self,
        file: &[u8],
        payload: Payload<'_>,
        types: &mut Vec<InterfaceProperties>,
    ) -> Result<(), ImportsError> {
        match payload {
            Payload::ComponentAliasSection(section) => {
                for alias in section {
                    if is_type_alias(&alias?) {
                        types.push(UNKNOWN_TYPE_PROPERTIES);
                    }
                }
            }
            Payload::ComponentExportSection(section) => {
                for export in section {
                    let export = export?;
                    let hyphen = release_candidate::hyphen_of_export(file, export.name.name);
                    self.release_candidate_hyphens.extend(hyphen);
                    if export.kind == ComponentExternalKind::Type {
                        types.push(UNKNOWN_TYPE_PROPERTIES);
                    }
                }
            }
            Payload::ComponentImportSection(section) => {
                for import in section {
                    let ComponentImport { name, ty } = import?;
                    self.release_candidate_hyphens
                        .extend(release_candidate::hyphen_of_import(file, name.name));
                    let kind = match ty {
                        ComponentTypeRef::Type(bounds) => {
                            types.push(UNKNOWN_TYPE_PROPERTIES);
                            (bounds == TypeBounds::SubResource).then_some(ImportKind::NonInterface)
                        }
                        ComponentTypeRef::Instance(ty) => {
                            types.get(ty as usize).unwrap_or(&UNKNOWN_TYPE_PROPERTIES).import_kind()
                        }
                        _ => Some(ImportKind::NonInterface),
                    };
                    let Some(kind) = kind else { continue };
                    if self.imports.len() == limit::IMPORTS_MAX {
                        return Err(ImportsError::TooMany);
                    }
                    self.needs_concurrency |= needs_concurrency(name.name);
                    self.imports.push(Import { name: name.name.to_owned(), kind });
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Reads one type. wasmparser's reader recurses into nested types without a limit; this function stops at
    /// the validator's depth limit.
    fn read_type(
        &mut self,
        reader: &mut BinaryReader<'_>,
        depth: u32,
    ) -> Result<InterfaceProperties, ImportsError> {
        const COMPONENT_TYPE_TAG: u8 = 0x41;
        const INSTANCE_TYPE_TAG: u8 = 0x42;
        let mut interface = InterfaceProperties::default();
        if !matches!(reader.clone().read_u8()?, COMPONENT_TYPE_TAG | INSTANCE_TYPE_TAG) {
            let ty = reader.read::<ComponentType<'_>>()?;
            interface.uses_handle_types = is_handle_type(&ty);
            self.needs_concurrency |= is_async(&ty);
            return Ok(interface);
        }
        if depth == TYPE_DEPTH_MAX {
            return Err(ImportsError::Malformed(format!(
                "types are nested more than {TYPE_DEPTH_MAX} levels deep"
            )));
        }
        reader.read_u8()?;
        for _ in 0..reader.read_var_u32()? {
            match reader.read_u8()? {
                0x00 => {
                    reader.read::<CoreType<'_>>()?;
                }
                0x01 => interface.uses_handle_types |= self.read_type(reader, depth + 1)?.uses_handle_types,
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
                        ComponentTypeRef::Func(_) => interface.needs_implementation = true,
                        _ => (interface.needs_implementation, interface.uses_handle_types) = (true, true),
                    }
                }
                other => {
                    return Err(ImportsError::Malformed(format!(
                        "a type contains the unknown declaration {other:#x}"
                    )));
                }
            }
        }
        Ok(interface)
    }
}

/// The properties of an imported interface type. They determine whether the import needs an implementation,
/// and whether it can be linked to another workload.
#[derive(Clone, Copy, Default)]
struct InterfaceProperties {
    needs_implementation: bool,
    uses_handle_types: bool,
}

/// Conservative properties for a type that is aliased, imported or exported instead of defined.
const UNKNOWN_TYPE_PROPERTIES: InterfaceProperties =
    InterfaceProperties { needs_implementation: true, uses_handle_types: true };

impl InterfaceProperties {
    fn import_kind(self) -> Option<ImportKind> {
        let kind = if self.uses_handle_types {
            ImportKind::InterfaceWithHandles
        } else {
            ImportKind::InterfaceWithoutHandles
        };
        self.needs_implementation.then_some(kind)
    }
}

/// Returns whether values of the type are handles, which are valid only on the host that created them.
fn is_handle_type(ty: &ComponentType<'_>) -> bool {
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

fn requires_concurrency_support(function: &CanonicalFunction) -> bool {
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

fn is_type_alias(alias: &ComponentAlias<'_>) -> bool {
    match alias {
        ComponentAlias::InstanceExport { kind, .. } => *kind == ComponentExternalKind::Type,
        ComponentAlias::Outer { kind, .. } => *kind == ComponentOuterAliasKind::Type,
        ComponentAlias::CoreInstanceExport { .. } => false,
    }
}

/// Name of the custom section that holds the assets. It is the component's last section.
pub(crate) const ASSETS_SECTION_NAME: &str = "orbweave:files";
