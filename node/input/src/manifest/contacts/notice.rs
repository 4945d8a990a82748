//! Tells a catalogue's notice from a file of contacts with a mistake: with a colon, both look like fields.

use super::{FIELDS, elements, has_fields};
use crate::manifest::tree::{Node, Value};

/// What servers have in the name of the field that says why they give nothing.
const WORDS: [&str; 8] = ["error", "message", "msg", "detail", "status", "reason", "warning", "login"];

/// Whether a text is a notice; it comes with its tree, where it is YAML.
pub(super) fn is_notice(text: &str, tree: Option<&Node>) -> bool {
    if has_fields(&text.to_lowercase()) || tree.is_some_and(may_be_ours) {
        return false;
    }
    tree.is_some_and(has_complaint) || (begins_as_prose(text) && !elements::is_likely(text))
}

/// A plain text may be elements: what reads those names a notice itself.
fn may_be_ours(tree: &Node) -> bool {
    tree.text().is_some()
        || FIELDS.iter().any(|name| tree.get(name).is_some())
        || elements::of_tree(tree).is_some()
}

fn has_complaint(node: &Node) -> bool {
    match &node.value {
        Value::Map(entries) => entries.iter().any(|(key, _)| is_complaint(&key.name)),
        Value::List(items) => items.iter().any(has_complaint),
        Value::Null | Value::Scalar(..) => false,
    }
}

fn is_complaint(name: &str) -> bool {
    let name = name.to_lowercase();
    WORDS.iter().any(|word| name.contains(*word))
}

/// Whether the first line is a sentence or of a web page, and no field with more below or within it.
fn begins_as_prose(text: &str) -> bool {
    let line = text.trim_start().lines().next().unwrap_or_default();
    if !line.starts_with(char::is_alphanumeric) {
        return line.starts_with('<');
    }
    let Some((name, value)) = line.split_once(':') else { return line.contains(' ') };
    let (name, value) = (name.trim_end(), value.trim());
    let is_phrase = !name.starts_with(char::is_lowercase) || name.contains(' ');
    let opens_more = value.is_empty() || value.starts_with(['{', '[', '|', '>', '#', '&']);
    is_complaint(name) || (is_phrase && !opens_more)
}
