//! Parses TOML into the same tree as YAML, so that both share deserializers and error positions.

use super::error::ManifestError;
use super::tree::{self, Place, YamlKey, YamlNode, YamlValue};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// Parses a TOML document.
pub(super) fn parse(text: &str) -> Result<YamlNode, ManifestError> {
    tree::check_manifest_size(text)?;
    let at = |offset: usize| Place { line: 1, column: 1 }.advanced_by(text.get(..offset).unwrap_or(text));
    let table = DeTable::parse(text).map_err(|error| {
        let place = at(error.span().map_or(0, |span| span.start));
        ManifestError::at_position(place, format!("invalid TOML: {}", error.message().trim()))
    })?;
    let place = at(0);
    Ok(YamlNode {
        position: place,
        value: convert_table(table.into_inner(), &at),
        first_confusable_char: None,
    })
}

fn convert_table(table: DeTable<'_>, at: &impl Fn(usize) -> Place) -> YamlValue {
    let entry = |(key, value): (Spanned<_>, _)| {
        let place = at(key.span().start);
        (
            YamlKey { position: place, name: String::from(key.into_inner()), first_confusable_char: None },
            convert_value(value, at),
        )
    };
    YamlValue::Map(table.into_iter().map(entry).collect())
}

fn convert_value(value: Spanned<DeValue<'_>>, at: &impl Fn(usize) -> Place) -> YamlNode {
    let place = at(value.span().start);
    let value = match value.into_inner() {
        DeValue::String(text) => YamlValue::Scalar(text.into_owned(), false),
        DeValue::Integer(number) => {
            let digits = number.as_str();
            // Convert other bases to decimal. A number that overflows is kept as written.
            let decimal = i64::from_str_radix(digits, number.radix()).map(|number| number.to_string());
            YamlValue::Scalar(decimal.unwrap_or_else(|_| digits.to_owned()), true)
        }
        DeValue::Float(number) => YamlValue::Scalar(number.as_str().to_owned(), true),
        DeValue::Boolean(flag) => YamlValue::Scalar(flag.to_string(), true),
        DeValue::Datetime(time) => YamlValue::Scalar(time.to_string(), true),
        DeValue::Array(items) => {
            YamlValue::List(items.into_iter().map(|item| convert_value(item, at)).collect())
        }
        DeValue::Table(table) => convert_table(table, at),
    };
    YamlNode { position: place, value, first_confusable_char: None }
}
