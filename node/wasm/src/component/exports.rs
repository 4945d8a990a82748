//! Inspects a component's exports and resolves its functions by name.

use super::wit;
use crate::error::CallError;
use std::collections::BTreeMap;
use wasmtime::Engine;
use wasmtime::component::types::{ComponentFunc, ComponentItem};
use wasmtime::component::{Component, ComponentExportIndex, Type};

/// The exports that make a component an HTTP service.
const HTTP_HANDLER_EXPORTS: [(&str, WasiVersion); 2] =
    [("wasi:http/incoming-handler@0.2.", WasiVersion::P2), ("wasi:http/handler@0.3.", WasiVersion::P3)];
/// The exports that make a component a program.
const PROGRAM_EXPORTS: [(&str, WasiVersion); 2] =
    [("wasi:cli/run@0.2.", WasiVersion::P2), ("wasi:cli/run@0.3.", WasiVersion::P3)];
/// The exports that make a component a message handler.
const MESSAGE_HANDLER_EXPORTS: [(&str, WasiVersion); 2] = [
    ("wasmcloud:messaging/handler@0.2.", WasiVersion::P2),
    ("wasmcloud:messaging/handler@0.3.", WasiVersion::P3),
];
/// Maximum number of function names suggested in an error.
const SUGGESTED_FUNCTIONS_MAX: usize = 20;

/// A WASI version series.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WasiVersion {
    /// WASI 0.2.
    P2,
    /// WASI 0.3.
    P3,
}

/// Returns whether a component with this export handles HTTP requests.
pub fn is_http_handler(export: &str) -> bool {
    export_wasi_version(export, HTTP_HANDLER_EXPORTS).is_some()
}

/// Returns whether a component with this export is a program that runs to completion.
pub fn is_program(export: &str) -> bool {
    export_wasi_version(export, PROGRAM_EXPORTS).is_some()
}

/// Returns whether a component with this export receives messages.
pub fn is_message_handler(export: &str) -> bool {
    export_wasi_version(export, MESSAGE_HANDLER_EXPORTS).is_some()
}

/// Description of a service's exports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exports {
    /// Whether the component handles HTTP requests.
    pub http: bool,
    /// Whether the component is a program that runs to completion.
    pub program: bool,
    /// The exported functions, sorted by name.
    pub functions: Vec<FunctionInfo>,
}

/// Description of an exported function.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FunctionInfo {
    /// The function's full name: `package:ns/iface@version.func` or `func`.
    pub name: String,
    /// Name and WIT type of each parameter.
    pub params: Vec<(String, String)>,
    /// The WIT type of the function's result, if it has one.
    pub result: Option<String>,
    /// Whether the function can be called by name. False if it takes or returns a resource or stream.
    pub callable: bool,
}

impl std::fmt::Display for FunctionInfo {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: func(", self.name)?;
        for (i, (name, ty)) in self.params.iter().enumerate() {
            write!(f, "{}{name}: {ty}", if i == 0 { "" } else { ", " })?;
        }
        write!(f, ")")?;
        self.result.as_ref().map_or(Ok(()), |ty| write!(f, " -> {ty}"))
    }
}

/// Identifies a resolved function of a service. Valid for every replica of the same release.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FunctionId(pub u32);

/// The export index and types needed to call a function.
pub(crate) struct ExportedFunction {
    pub(crate) export_index: ComponentExportIndex,
    pub(crate) params: Vec<(String, Type)>,
    pub(crate) results: Vec<Type>,
    pub(crate) typed_call_signature: TypedCallSignature,
}

/// The common function signatures that are called through wasmtime's typed API. This avoids creating a
/// dynamic value for each byte of an argument or result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TypedCallSignature {
    StringToString,
    StringToBytes,
    BytesToBytes,
    BytesToString,
    BytesToBytesOrError,
    StringToStringOrError,
    Other,
}

/// Lookup table of a component's callable exports.
pub(crate) struct ExportTable {
    pub(crate) exports: Exports,
    /// WASI version of the HTTP handler, if the component exports one.
    pub(crate) http_handler_wasi_version: Option<WasiVersion>,
    /// WASI version of the program entry point, if the component exports one.
    pub(crate) program_wasi_version: Option<WasiVersion>,
    /// WASI version of the message handler, if the component exports one.
    pub(crate) message_handler_wasi_version: Option<WasiVersion>,
    functions: Vec<ExportedFunction>,
    /// Maps every accepted spelling of a name to the IDs of the matching functions.
    function_ids_by_name: BTreeMap<String, Vec<u32>>,
}

impl ExportTable {
    pub(crate) fn from_component(component: &Component, engine: &Engine) -> Self {
        let mut found = Vec::new();
        let (mut http, mut program, mut messages) = (None, None, None);
        for (name, item) in component.component_type().exports(engine) {
            messages = messages.max(export_wasi_version(name, MESSAGE_HANDLER_EXPORTS));
            match item.ty {
                ComponentItem::ComponentFunc(ty) => found.push((None, name.to_owned(), ty)),
                ComponentItem::ComponentInstance(_)
                    if export_wasi_version(name, HTTP_HANDLER_EXPORTS).is_some() =>
                {
                    http = http.max(export_wasi_version(name, HTTP_HANDLER_EXPORTS));
                }
                ComponentItem::ComponentInstance(_)
                    if export_wasi_version(name, PROGRAM_EXPORTS).is_some() =>
                {
                    program = program.max(export_wasi_version(name, PROGRAM_EXPORTS));
                }
                ComponentItem::ComponentInstance(instance) => {
                    for (func, item) in instance.exports(engine) {
                        if let ComponentItem::ComponentFunc(ty) = item.ty {
                            found.push((Some(name.to_owned()), func.to_owned(), ty));
                        }
                    }
                }
                _ => {}
            }
        }
        found.sort_by(|a, b| (&a.0, &a.1).cmp(&(&b.0, &b.1)));
        let mut table = Self {
            exports: Exports { http: http.is_some(), program: program.is_some(), functions: Vec::new() },
            http_handler_wasi_version: http,
            program_wasi_version: program,
            message_handler_wasi_version: messages,
            functions: Vec::new(),
            function_ids_by_name: BTreeMap::new(),
        };
        for (interface, func, ty) in found {
            let instance = match &interface {
                Some(name) => component.get_export_index(None, name.as_str()),
                None => None,
            };
            if let Some(index) = component.get_export_index(instance.as_ref(), func.as_str()) {
                table.add_function(interface.as_deref(), &func, &ty, index);
            }
        }
        table
    }

    fn add_function(
        &mut self,
        interface: Option<&str>,
        func: &str,
        ty: &ComponentFunc,
        index: ComponentExportIndex,
    ) {
        let params: Vec<(String, Type)> = ty.params().map(|(name, ty)| (name.to_owned(), ty)).collect();
        let results: Vec<Type> = ty.results().collect();
        let callable = params.iter().map(|p| &p.1).chain(&results).all(wit::is_serializable);
        let names = function_name_aliases(interface, func);
        let id = u32::try_from(self.functions.len()).unwrap_or(u32::MAX);
        self.exports.functions.push(FunctionInfo {
            name: names[0].clone(),
            params: params.iter().map(|(name, ty)| (name.clone(), wit::format_type(ty))).collect(),
            result: results.first().map(wit::format_type),
            callable,
        });
        for name in names {
            self.function_ids_by_name.entry(name).or_default().push(id);
        }
        let shape = TypedCallSignature::from_types(&params, &results);
        self.functions.push(ExportedFunction {
            export_index: index,
            params,
            results,
            typed_call_signature: shape,
        });
    }

    /// Finds a function by any of its names.
    pub(crate) fn resolve_function(&self, name: &str) -> Result<FunctionId, CallError> {
        let ids =
            self.function_ids_by_name.get(&name.replace('#', ".")).map(Vec::as_slice).unwrap_or_default();
        let full = |id: &u32| self.exports.functions.get(*id as usize).map(|f| f.name.clone());
        match ids {
            [id] => {
                let info = &self.exports.functions[*id as usize];
                if info.callable {
                    return Ok(FunctionId(*id));
                }
                Err(CallError::NoSuchFunction(format!(
                    "{info} takes or returns a resource or stream and cannot be called by name"
                )))
            }
            [] => Err(CallError::NoSuchFunction(self.not_found_message(name))),
            several => Err(CallError::NoSuchFunction(format!(
                "{name:?} is ambiguous and may be any of {}: use the full name",
                several.iter().filter_map(full).collect::<Vec<_>>().join(", ")
            ))),
        }
    }

    fn not_found_message(&self, name: &str) -> String {
        let suggestions: Vec<_> = self
            .exports
            .functions
            .iter()
            .filter(|f| f.callable)
            .take(SUGGESTED_FUNCTIONS_MAX)
            .map(|f| f.name.as_str())
            .collect();
        let shown: String = name.chars().take(120).collect();
        match (suggestions.is_empty(), self.exports.http) {
            (true, true) => format!("no function {shown:?}: this component only handles HTTP requests"),
            (true, false) => format!("no function {shown:?}: this component exports no callable functions"),
            (false, _) => format!("no function {shown:?}; available functions: {}", suggestions.join(", ")),
        }
    }

    pub(crate) fn get_callable_function(
        &self,
        id: FunctionId,
    ) -> Result<(&FunctionInfo, &ExportedFunction), CallError> {
        let index = id.0 as usize;
        match (self.exports.functions.get(index), self.functions.get(index)) {
            (Some(info), Some(function)) if info.callable => Ok((info, function)),
            _ => Err(CallError::NoSuchFunction(format!("no function has the ID {}", id.0))),
        }
    }
}

/// Returns the WASI version of `export` if it starts with one of the export name prefixes in `entries`.
fn export_wasi_version(export: &str, entries: [(&str, WasiVersion); 2]) -> Option<WasiVersion> {
    entries.iter().find(|(name, _)| export.starts_with(name)).map(|(_, version)| *version)
}

/// Returns all accepted spellings of a function's name, with the full name first.
fn function_name_aliases(interface: Option<&str>, func: &str) -> Vec<String> {
    let Some(interface) = interface else { return vec![func.to_owned()] };
    let unversioned = interface.split('@').next().unwrap_or(interface);
    let short = unversioned.rsplit('/').next().unwrap_or(unversioned);
    let mut names = vec![format!("{interface}.{func}")];
    for name in [format!("{unversioned}.{func}"), format!("{short}.{func}"), func.to_owned()] {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names
}

impl TypedCallSignature {
    fn from_types(params: &[(String, Type)], results: &[Type]) -> Self {
        let ([(_, param)], [result]) = (params, results) else { return TypedCallSignature::Other };
        match (type_kind(param), result) {
            (TypeKind::String, Type::Result(r)) => match (r.ok(), r.err()) {
                (Some(Type::String), Some(Type::String)) => TypedCallSignature::StringToStringOrError,
                _ => TypedCallSignature::Other,
            },
            (TypeKind::Bytes, Type::Result(r)) => match (r.ok(), r.err()) {
                (Some(ok), Some(Type::String)) if type_kind(&ok) == TypeKind::Bytes => {
                    TypedCallSignature::BytesToBytesOrError
                }
                _ => TypedCallSignature::Other,
            },
            (param, result) => match (param, type_kind(result)) {
                (TypeKind::String, TypeKind::String) => TypedCallSignature::StringToString,
                (TypeKind::String, TypeKind::Bytes) => TypedCallSignature::StringToBytes,
                (TypeKind::Bytes, TypeKind::Bytes) => TypedCallSignature::BytesToBytes,
                (TypeKind::Bytes, TypeKind::String) => TypedCallSignature::BytesToString,
                _ => TypedCallSignature::Other,
            },
        }
    }
}

#[derive(PartialEq, Eq)]
enum TypeKind {
    String,
    Bytes,
    Other,
}

fn type_kind(ty: &Type) -> TypeKind {
    match ty {
        Type::String => TypeKind::String,
        Type::List(list) if list.ty() == Type::U8 => TypeKind::Bytes,
        _ => TypeKind::Other,
    }
}
