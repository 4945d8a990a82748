//! Formats types in WIT syntax, for display.

use wasmtime::component::Type;

/// Formats a type in WIT syntax. Named types are expanded, because a component does not carry their names.
pub(crate) fn format_type(ty: &Type) -> String {
    match ty {
        Type::Bool => "bool".into(),
        Type::S8 => "s8".into(),
        Type::U8 => "u8".into(),
        Type::S16 => "s16".into(),
        Type::U16 => "u16".into(),
        Type::S32 => "s32".into(),
        Type::U32 => "u32".into(),
        Type::S64 => "s64".into(),
        Type::U64 => "u64".into(),
        Type::Float32 => "f32".into(),
        Type::Float64 => "f64".into(),
        Type::Char => "char".into(),
        Type::String => "string".into(),
        Type::List(list) => format!("list<{}>", format_type(&list.ty())),
        Type::FixedLengthList(list) => format!("list<{}, {}>", format_type(&list.ty()), list.len()),
        Type::Map(map) => format!("map<{}, {}>", format_type(&map.key()), format_type(&map.value())),
        Type::Record(record) => format_braced_type(
            "record",
            record.fields().map(|f| format!("{}: {}", f.name, format_type(&f.ty))),
        ),
        Type::Tuple(tuple) => format!("tuple<{}>", join_with_commas(tuple.types().map(|t| format_type(&t)))),
        Type::Variant(variant) => format_braced_type(
            "variant",
            variant.cases().map(|case| match &case.ty {
                Some(ty) => format!("{}({})", case.name, format_type(ty)),
                None => case.name.to_owned(),
            }),
        ),
        Type::Enum(cases) => format_braced_type("enum", cases.names().map(str::to_owned)),
        Type::Flags(flags) => format_braced_type("flags", flags.names().map(str::to_owned)),
        Type::Option(option) => format!("option<{}>", format_type(&option.ty())),
        Type::Result(result) => match (result.ok(), result.err()) {
            (None, None) => "result".into(),
            (Some(ok), None) => format!("result<{}>", format_type(&ok)),
            (ok, Some(err)) => {
                format!("result<{}, {}>", ok.map_or("_".into(), |t| format_type(&t)), format_type(&err))
            }
        },
        Type::Own(_) => "own<resource>".into(),
        Type::Borrow(_) => "borrow<resource>".into(),
        Type::Future(_) => "future".into(),
        Type::Stream(_) => "stream".into(),
        Type::ErrorContext => "error-context".into(),
    }
}

/// Returns whether values of the type can be serialized, and therefore sent between nodes.
pub(crate) fn is_serializable(ty: &Type) -> bool {
    match ty {
        Type::List(list) => is_serializable(&list.ty()),
        Type::FixedLengthList(list) => is_serializable(&list.ty()),
        Type::Record(record) => record.fields().all(|f| is_serializable(&f.ty)),
        Type::Tuple(tuple) => tuple.types().all(|t| is_serializable(&t)),
        Type::Variant(variant) => variant.cases().all(|case| case.ty.as_ref().is_none_or(is_serializable)),
        Type::Option(option) => is_serializable(&option.ty()),
        Type::Result(result) => {
            result.ok().as_ref().is_none_or(is_serializable)
                && result.err().as_ref().is_none_or(is_serializable)
        }
        Type::Map(_)
        | Type::Own(_)
        | Type::Borrow(_)
        | Type::Future(_)
        | Type::Stream(_)
        | Type::ErrorContext => false,
        _ => true,
    }
}

fn join_with_commas(parts: impl Iterator<Item = String>) -> String {
    parts.collect::<Vec<_>>().join(", ")
}

fn format_braced_type(keyword: &str, parts: impl Iterator<Item = String>) -> String {
    format!("{keyword} {{ {} }}", join_with_commas(parts))
}
