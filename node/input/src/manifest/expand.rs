//! Expands `${NAME}` in manifest values from the environment. If expansion is off, variables produce warnings
//! instead.
//!
//! The syntax is that of Compose and the shell. Expansion happens after YAML parsing, so a variable always
//! yields a value and never a field.

use super::error::ManifestError;
use super::tree::{MANIFEST_BYTES_MAX, Place, YamlNode, YamlValue};
use std::ffi::OsString;

/// A function that returns the value of an environment variable, if it is set.
pub type Environment<'a> = dyn Fn(&str) -> Option<OsString> + 'a;

/// Maximum nesting depth of variable references within default values, as in `${A:-${B}}`.
const VARIABLE_NESTING_DEPTH_MAX: usize = 8;

/// Expands the variables in all values of the tree.
pub(super) fn expand_variables(
    node: &mut YamlNode,
    environment: &Environment<'_>,
) -> Result<(), ManifestError> {
    expand_node(node, &mut VariableExpander { environment, substituted_bytes: 0 })
}

fn expand_node(node: &mut YamlNode, expansion: &mut VariableExpander<'_>) -> Result<(), ManifestError> {
    match &mut node.value {
        YamlValue::Null => {}
        YamlValue::Scalar(text, _) if !text.contains('$') => {}
        YamlValue::Scalar(text, _) => {
            *text = expansion.expand_text(text, 0)?;
            node.first_confusable_char = None;
        }
        YamlValue::List(items) => {
            for (index, item) in items.iter_mut().enumerate() {
                let place = item.position;
                expand_node(item, expansion)
                    .map_err(|e| e.with_field_prefix(&format!("[{index}]"), place))?;
            }
        }
        YamlValue::Map(entries) => {
            for (key, value) in entries {
                let place = value.position;
                expand_node(value, expansion).map_err(|e| e.with_field_prefix(&key.name, place))?;
            }
        }
    }
    Ok(())
}

struct VariableExpander<'a> {
    environment: &'a Environment<'a>,
    /// Total size of the variable values substituted so far. The total is limited, because a short text can
    /// reference a long variable many times.
    substituted_bytes: usize,
}

impl VariableExpander<'_> {
    /// Returns `text` with its variables expanded.
    fn expand_text(&mut self, text: &str, depth: usize) -> Result<String, ManifestError> {
        if depth > VARIABLE_NESTING_DEPTH_MAX {
            return Err(ManifestError::new(format!(
                "default values of variables are nested deeper than {VARIABLE_NESTING_DEPTH_MAX} levels"
            )));
        }
        let (mut expanded, mut rest) = (String::new(), text);
        while let Some((before, after)) = rest.split_once('$') {
            expanded.push_str(before);
            rest = if let Some(after) = after.strip_prefix('$') {
                expanded.push('$');
                after
            } else if let Some(inner) = after.strip_prefix('{') {
                let Some(end) = find_closing_brace(inner) else {
                    return Err(ManifestError::new("a `${` has no closing `}`")
                        .help("add the closing `}`, or write `$${` for a literal `${`"));
                };
                expanded.push_str(&self.expand_braced_expression(&inner[..end], depth)?);
                &inner[end + 1..]
            } else {
                let name = leading_variable_name(after);
                if name.is_empty() {
                    return Err(ManifestError::new("`$` is not followed by a variable name")
                        .help("write `$$` for a dollar sign"));
                }
                expanded.push_str(&self.lookup_required_variable(name)?);
                &after[name.len()..]
            };
        }
        expanded.push_str(rest);
        Ok(expanded)
    }

    /// Expands the expression between `${` and `}`.
    fn expand_braced_expression(&mut self, inner: &str, depth: usize) -> Result<String, ManifestError> {
        let name = leading_variable_name(inner);
        let rest = &inner[name.len()..];
        // With a colon, an empty variable is treated as unset.
        let (allows_empty, form) = match rest.strip_prefix(':') {
            Some(form) => (false, form),
            None => (true, rest),
        };
        let (operator, word) = form.split_at_checked(1).unwrap_or_default();
        if name.is_empty() || !matches!(operator, "-" | "+" | "?") && !rest.is_empty() {
            let shown: String = inner.chars().take(40).collect();
            return Err(ManifestError::new(format!("`${{{shown}}}` is not a valid variable reference"))
                .help(
                    "write ${NAME}, ${NAME:-default}, ${NAME:+instead} or ${NAME:?message}; `$$` is a dollar \
                 sign",
                ));
        }
        if rest.is_empty() {
            return self.lookup_required_variable(name);
        }
        let value = self.lookup_variable(name)?.filter(|value| allows_empty || !value.is_empty());
        match (operator, value) {
            ("+", Some(_)) => self.expand_text(word, depth + 1),
            ("+", None) => Ok(String::new()),
            (_, Some(value)) => Ok(value),
            ("-", None) => self.expand_text(word, depth + 1),
            (_, None) => {
                Err(unset_variable_error(name).help(if word.is_empty() { "set the variable" } else { word }))
            }
        }
    }

    fn lookup_required_variable(&mut self, name: &str) -> Result<String, ManifestError> {
        self.lookup_variable(name)?.ok_or_else(|| {
            unset_variable_error(name)
                .help(format!("set the variable, or write a default: ${{{name}:-default}}"))
        })
    }

    fn lookup_variable(&mut self, name: &str) -> Result<Option<String>, ManifestError> {
        let Some(value) = (self.environment)(name) else { return Ok(None) };
        let Ok(value) = value.into_string() else {
            return Err(ManifestError::new(format!("the variable `{name}` is not valid UTF-8"))
                .help("set the variable to a UTF-8 value"));
        };
        self.substituted_bytes += value.len();
        if self.substituted_bytes > MANIFEST_BYTES_MAX {
            return Err(ManifestError::new(format!(
                "the expanded variables exceed the manifest's limit of {MANIFEST_BYTES_MAX} bytes"
            ))
            .help("shorten the values of the variables"));
        }
        Ok(Some(value))
    }
}

fn unset_variable_error(name: &str) -> ManifestError {
    ManifestError::new(format!("the variable `{name}` is not set"))
}

/// Returns the variable name at the start of `text`, or an empty string if there is none.
fn leading_variable_name(text: &str) -> &str {
    let end = text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len());
    if text.starts_with(|c: char| c.is_ascii_digit()) { "" } else { &text[..end] }
}

/// Returns the offset of the `}` that closes the `${` preceding `text`.
fn find_closing_brace(text: &str) -> Option<usize> {
    let mut open = 0_usize;
    for (at, character) in text.char_indices() {
        match character {
            '{' if text[..at].ends_with('$') => open += 1,
            '}' if open == 0 => return Some(at),
            '}' => open -= 1,
            _ => {}
        }
    }
    None
}

/// Adds a hint about `--expand-env` if the error is in a value that references a variable.
pub(super) fn add_expand_env_hint(error: ManifestError, tree: &YamlNode) -> ManifestError {
    match error.place.and_then(|place| scalar_text_at(tree, place)).and_then(first_variable_reference) {
        Some(name) => error.help(format!("use `--expand-env` to substitute the variable `{name}`")),
        None => error,
    }
}

fn scalar_text_at(node: &YamlNode, place: Place) -> Option<&str> {
    match &node.value {
        YamlValue::List(items) => items.iter().find_map(|item| scalar_text_at(item, place)),
        YamlValue::Map(entries) => entries.iter().find_map(|(_, value)| scalar_text_at(value, place)),
        YamlValue::Null | YamlValue::Scalar(..) => node.scalar_text().filter(|_| node.position == place),
    }
}

/// Returns the name of the first variable that `text` references. `$NAME` without braces is recognized only
/// if the name is upper case, because `$` is common in passwords and patterns.
pub(super) fn first_variable_reference(text: &str) -> Option<&str> {
    let mut rest = text;
    while let Some((_, after)) = rest.split_once('$') {
        let braced = after.strip_prefix('{').map(leading_variable_name).filter(|name| !name.is_empty());
        let plain = leading_variable_name(after);
        let is_plain = plain.len() > 1 && !plain.contains(|c: char| c.is_ascii_lowercase());
        if let Some(name) = braced.or(is_plain.then_some(plain)) {
            return Some(name);
        }
        rest = after.strip_prefix('$').unwrap_or(after);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::super::tree;
    use super::*;

    fn environment(name: &str) -> Option<OsString> {
        let value = match name {
            "TOKEN" => "a: b # \"c\"",
            "EMPTY" => "",
            "N" => "3",
            "LONG" => return Some("x".repeat(1_000).into()),
            _ => return None,
        };
        Some(value.into())
    }

    fn expanded(text: &str) -> Result<String, String> {
        let mut node = tree::parse(&format!("spec:\n  - env: {text}\n")).unwrap();
        expand_variables(&mut node, &environment).map_err(|e| e.to_string())?;
        let YamlValue::List(items) = &node.get("spec").unwrap().value else { panic!("no list") };
        Ok(items[0].get("env").unwrap().scalar_text().unwrap().to_owned())
    }

    #[test]
    fn each_form_expands_as_in_compose() {
        for (text, value) in [
            ("${TOKEN}", "a: b # \"c\""),
            ("$N-$N.", "3-3."),
            ("'$$N and $${N}'", "$N and ${N}"),
            ("${NONE:-x}${EMPTY:-y}${N:-z}", "xy3"),
            ("${NONE-x}${EMPTY-y}${N-z}", "x3"),
            ("${NONE:+x}${EMPTY:+y}${N:+z}", "z"),
            ("${NONE+x}${EMPTY+y}${N+z}", "yz"),
            ("${NONE:-${N}}${N:?why}", "33"),
            ("${NONE:-}", ""),
            ("plain", "plain"),
        ] {
            assert_eq!(expanded(text).as_deref(), Ok(value), "{text}");
        }
    }

    #[test]
    fn expansion_errors_give_the_line_and_field() {
        for (text, expected) in [
            (
                "${NONE}",
                "the variable `NONE` is not set; set the variable, or write a default: ${NONE:-default}",
            ),
            (
                "$NONE",
                "the variable `NONE` is not set; set the variable, or write a default: ${NONE:-default}",
            ),
            ("${EMPTY:?say who}", "the variable `EMPTY` is not set; say who"),
            ("^a$", "`$` is not followed by a variable name; write `$$` for a dollar sign"),
            ("$5", "`$` is not followed by a variable name; write `$$` for a dollar sign"),
            ("${N", "a `${` has no closing `}`; add the closing `}`, or write `$${` for a literal `${`"),
        ] {
            assert_eq!(expanded(text), Err(format!("manifest:2:10: spec[0].env: {expected}")), "{text}");
        }
        for text in ["${}", "${N/x/y}", "${N:}", "${5}"] {
            assert!(
                expanded(text).unwrap_err().contains("is not a valid variable reference; write ${NAME}"),
                "{text}"
            );
        }
        let deep = format!("{}x{}", "${A:-".repeat(9), "}".repeat(9));
        assert!(expanded(&deep).unwrap_err().contains("deeper than 8"));
        assert!(expanded(&"$LONG ".repeat(300)).unwrap_err().contains("limit of 262144 bytes"));
    }

    #[test]
    fn variable_is_distinguished_from_a_dollar_sign_in_a_password() {
        for (text, variable) in [
            ("x ${TOKEN} y", Some("TOKEN")),
            ("${a:-${b}}", Some("a")),
            ("$HOME/data", Some("HOME")),
            ("pa$$word", None),
            ("$2b$12$abcDEF", None),
            ("^a$", None),
            ("${", None),
        ] {
            assert_eq!(first_variable_reference(text), variable, "{text}");
        }
    }
}
