//! Distinguishes an error notice, which a satellite catalogue returned instead of orbital elements, from a
//! malformed contacts file. The two can be confused because a notice that contains a colon also parses as
//! YAML fields.

use super::{TOP_LEVEL_FIELDS, elements, has_contacts_fields};
use crate::manifest::tree::{YamlNode, YamlValue};

/// Words that identify a field name as an error field in a server's response.
const ERROR_FIELD_NAME_WORDS: [&str; 8] =
    ["error", "message", "msg", "detail", "status", "reason", "warning", "login"];

/// Returns whether `text` is an error notice from a satellite catalogue. `tree` is the parsed text, if it is
/// valid YAML.
pub(super) fn is_catalogue_error_response(text: &str, tree: Option<&YamlNode>) -> bool {
    if has_contacts_fields(&text.to_lowercase()) || tree.is_some_and(may_be_contacts_file) {
        return false;
    }
    tree.is_some_and(has_error_field)
        || (starts_with_prose(text) && !elements::looks_like_orbital_elements(text))
}

/// Returns whether `tree` may be a contacts file. Also returns `true` for a plain string, which may be a
/// two-line element set; the TLE parser detects error responses itself.
fn may_be_contacts_file(tree: &YamlNode) -> bool {
    tree.scalar_text().is_some()
        || TOP_LEVEL_FIELDS.iter().any(|name| tree.get(name).is_some())
        || elements::orbital_elements_from_tree(tree).is_some()
}

fn has_error_field(node: &YamlNode) -> bool {
    match &node.value {
        YamlValue::Map(entries) => entries.iter().any(|(key, _)| is_error_field_name(&key.name)),
        YamlValue::List(items) => items.iter().any(has_error_field),
        YamlValue::Null | YamlValue::Scalar(..) => false,
    }
}

fn is_error_field_name(name: &str) -> bool {
    let name = name.to_lowercase();
    ERROR_FIELD_NAME_WORDS.iter().any(|word| name.contains(*word))
}

/// Returns whether the first line looks like a sentence or HTML, and not like a field with nested content.
fn starts_with_prose(text: &str) -> bool {
    let line = text.trim_start().lines().next().unwrap_or_default();
    if !line.starts_with(char::is_alphanumeric) {
        return line.starts_with('<');
    }
    let Some((name, value)) = line.split_once(':') else { return line.contains(' ') };
    let (name, value) = (name.trim_end(), value.trim());
    let is_phrase = !name.starts_with(char::is_lowercase) || name.contains(' ');
    let has_nested_value = value.is_empty() || value.starts_with(['{', '[', '|', '>', '#', '&']);
    is_error_field_name(name) || (is_phrase && !has_nested_value)
}
