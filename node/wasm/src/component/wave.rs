//! Parses arguments and formats results in WAVE, the human-readable WebAssembly value encoding.

use super::wit;
use crate::error::{CallError, truncate_text};
use crate::limit;
use wasmtime::component::wasm_wave::untyped::UntypedFuncCall;
use wasmtime::component::{Type, Val};

/// Parses arguments such as `"text", 7, {field: true}` for a function with the given parameters.
pub(crate) fn parse_arguments(text: &str, params: &[(String, Type)]) -> Result<Vec<Val>, CallError> {
    if text.len() > limit::WAVE_BYTES_MAX {
        return Err(CallError::BadArguments(format!(
            "the arguments are too long: {} bytes, but the limit is {}",
            text.len(),
            limit::WAVE_BYTES_MAX
        )));
    }
    // The WAVE parser reads function calls, so wrap the arguments in one.
    let call = format!("f({text})");
    let bad_arguments = |reason: String| {
        CallError::BadArguments(format!(
            "the arguments {:?} do not match {}: {reason}",
            truncate_text(text, 200),
            format_params(params)
        ))
    };
    let parsed = UntypedFuncCall::parse(&call)
        .map_err(|e| bad_arguments(format!("{e}{}", quoting_hint(text, params))))?;
    let nodes: Vec<_> = match parsed.params_node() {
        Some(node) => node.as_tuple().map_err(|e| bad_arguments(e.to_string()))?.collect(),
        None => Vec::new(),
    };
    let optional = params.iter().rev().take_while(|(_, ty)| matches!(ty, Type::Option(_))).count();
    if nodes.len() > params.len() || nodes.len() + optional < params.len() {
        return Err(bad_arguments(format!("wrong number of arguments ({})", nodes.len())));
    }
    let mut values = Vec::with_capacity(params.len());
    for (index, (name, ty)) in params.iter().enumerate() {
        let value = match nodes.get(index) {
            Some(node) => node.to_wasm_value(ty, parsed.source()).map_err(|e| {
                bad_arguments(format!(
                    "parameter {name} is not a valid {}: {e}{}",
                    wit::format_type(ty),
                    quoting_hint(text, params)
                ))
            })?,
            None => Val::Option(None),
        };
        values.push(value);
    }
    Ok(values)
}

/// Formats a function's results as WAVE.
pub(crate) fn format_results(values: &[Val]) -> Result<String, CallError> {
    let texts: Result<Vec<_>, _> = values.iter().map(Val::to_wave).collect();
    texts
        .map(|texts| texts.join(", "))
        .map_err(|e| CallError::Host(format!("cannot format the result as WAVE: {e}")))
}

fn format_params(params: &[(String, Type)]) -> String {
    let params: Vec<_> =
        params.iter().map(|(name, ty)| format!("{name}: {}", wit::format_type(ty))).collect();
    format!("({})", params.join(", "))
}

/// Returns a hint for the most common mistake: the shell removed the quotes around a string.
fn quoting_hint(text: &str, params: &[(String, Type)]) -> &'static str {
    let text_expected = params.iter().any(|(_, ty)| *ty == Type::String);
    if text_expected && !text.contains('"') { "; strings need double quotes, as in '\"text\"'" } else { "" }
}
