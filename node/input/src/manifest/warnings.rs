//! Warnings about manifest values that are valid but probably unintended. Strings are passed to components
//! unchanged, so a mistake in one would otherwise show only at run time.

use super::error::ManifestError;
use super::expand::first_variable_reference;
use super::tree::{YamlNode, YamlValue};

/// Maximum number of warnings that are reported per manifest, to keep the output readable.
const WARNINGS_MAX: usize = 16;

/// Returns warnings about suspicious values in a parsed manifest. If `warn_on_variables` is set, also warns
/// about unexpanded variable references.
pub(super) fn warnings_for_tree(tree: &YamlNode, warn_on_variables: bool) -> Vec<ManifestError> {
    let mut warnings = Vec::new();
    collect_warnings(tree, warn_on_variables, &mut warnings);
    warnings
}

fn collect_warnings(node: &YamlNode, warn_on_variables: bool, warnings: &mut Vec<ManifestError>) {
    let mut visit_child = |segment: &str, value: &YamlNode| {
        let previous_len = warnings.len();
        if previous_len < WARNINGS_MAX {
            collect_warnings(value, warn_on_variables, warnings);
            let new = warnings.split_off(previous_len);
            warnings
                .extend(new.into_iter().map(|warning| warning.with_field_prefix(segment, value.position)));
        }
    };
    match &node.value {
        YamlValue::Null => {}
        YamlValue::List(items) => {
            items.iter().enumerate().for_each(|(index, item)| visit_child(&format!("[{index}]"), item));
        }
        YamlValue::Map(entries) => entries.iter().for_each(|(key, value)| visit_child(&key.name, value)),
        YamlValue::Scalar(text, is_plain) => {
            if let Some(name) = first_variable_reference(text).filter(|_| warn_on_variables) {
                let message =
                    format!("the variable `{name}` is not expanded, and stays in the value as text");
                let help = "`--expand-env` replaces the variable with its value from the environment";
                warnings.push(ManifestError::at_position(node.position, message).help(help));
            } else if let Some(confusable) = node.first_confusable_char {
                let quotes = |c: char| "“”„«»‘’‚‹›".contains(c);
                let is_quoted = *is_plain && text.starts_with(quotes) && text.ends_with(quotes);
                if is_quoted || confusable.is_invisible() {
                    let message = "the value contains a character that is probably unintended";
                    warnings.push(
                        ManifestError::at_position(confusable.position, message)
                            .help(format!("found {confusable}")),
                    );
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tree;
    use super::*;

    fn warnings_for(text: &str) -> Vec<String> {
        warnings_for_tree(&tree::parse(text).unwrap(), true).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn unexpanded_variables_and_confusables_produce_warnings() {
        assert_eq!(
            warnings_for(
                "spec:\n  env: { A: a, B: \"${TOKEN}\" }\n  args: [x\u{200b}y, “quoted”, “Who?” he said]\n"
            ),
            [
                "manifest:2:19: spec.env.B: the variable `TOKEN` is not expanded, and stays in the value as \
                 text; `--expand-env` replaces the variable with its value from the environment",
                "manifest:3:11: spec.args[0]: the value contains a character that is probably unintended; \
                 found a zero-width space (U+200B): delete it",
                "manifest:3:15: spec.args[1]: the value contains a character that is probably unintended; \
                 found a typographic quote (U+201C): write \"",
            ]
        );
        assert_eq!(warnings_for(&"- $HOME\n".repeat(100)).len(), WARNINGS_MAX);
        assert!(warnings_for_tree(&tree::parse("a: $HOME").unwrap(), false).is_empty());
    }
}
