//! Distinguishes a catalogue's error notice from a malformed contacts file. A notice that contains a colon
//! also parses as YAML fields.

use super::{FIELDS, elements, has_fields};
use crate::manifest::tree::{Node, Value};

/// Words that servers use in the name of the field that reports an error.
const ERROR_KEY_WORDS: [&str; 8] =
    ["error", "message", "msg", "detail", "status", "reason", "warning", "login"];

/// Returns whether `text` is a catalogue's error notice. `tree` is the parsed text, if it is valid YAML.
pub(super) fn is_notice(text: &str, tree: Option<&Node>) -> bool {
    if has_fields(&text.to_lowercase()) || tree.is_some_and(may_be_contacts_file) {
        return false;
    }
    tree.is_some_and(has_error_key) || (starts_with_prose(text) && !elements::looks_like_elements(text))
}

/// Returns whether `tree` may be a contacts file. A plain string may be a TLE, whose parser detects notices
/// itself.
fn may_be_contacts_file(tree: &Node) -> bool {
    tree.text().is_some()
        || FIELDS.iter().any(|name| tree.get(name).is_some())
        || elements::from_tree(tree).is_some()
}

fn has_error_key(node: &Node) -> bool {
    match &node.value {
        Value::Map(entries) => entries.iter().any(|(key, _)| is_error_key(&key.name)),
        Value::List(items) => items.iter().any(has_error_key),
        Value::Null | Value::Scalar(..) => false,
    }
}

fn is_error_key(name: &str) -> bool {
    let name = name.to_lowercase();
    ERROR_KEY_WORDS.iter().any(|word| name.contains(*word))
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
    is_error_key(name) || (is_phrase && !has_nested_value)
}
