//! Parses TOML into the same tree as YAML, so that both share deserializers and error positions.

use super::error::ManifestError;
use super::tree::{self, Key, Node, Place, Value};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// Parses a TOML document.
pub(super) fn parse(text: &str) -> Result<Node, ManifestError> {
    tree::check_size(text)?;
    let at = |offset: usize| Place { line: 1, column: 1 }.after(text.get(..offset).unwrap_or(text));
    let table = DeTable::parse(text).map_err(|error| {
        let place = at(error.span().map_or(0, |span| span.start));
        ManifestError::at(place, format!("invalid TOML: {}", error.message().trim()))
    })?;
    let place = at(0);
    Ok(Node { place, value: convert_table(table.into_inner(), &at), confusable: None })
}

fn convert_table(table: DeTable<'_>, at: &impl Fn(usize) -> Place) -> Value {
    let entry = |(key, value): (Spanned<_>, _)| {
        let place = at(key.span().start);
        (Key { place, name: String::from(key.into_inner()), confusable: None }, convert_value(value, at))
    };
    Value::Map(table.into_iter().map(entry).collect())
}

fn convert_value(value: Spanned<DeValue<'_>>, at: &impl Fn(usize) -> Place) -> Node {
    let place = at(value.span().start);
    let value = match value.into_inner() {
        DeValue::String(text) => Value::Scalar(text.into_owned(), false),
        DeValue::Integer(number) => {
            let digits = number.as_str();
            // Convert other bases to decimal. A number that overflows is kept as written.
            let decimal = i64::from_str_radix(digits, number.radix()).map(|number| number.to_string());
            Value::Scalar(decimal.unwrap_or_else(|_| digits.to_owned()), true)
        }
        DeValue::Float(number) => Value::Scalar(number.as_str().to_owned(), true),
        DeValue::Boolean(flag) => Value::Scalar(flag.to_string(), true),
        DeValue::Datetime(time) => Value::Scalar(time.to_string(), true),
        DeValue::Array(items) => Value::List(items.into_iter().map(|item| convert_value(item, at)).collect()),
        DeValue::Table(table) => convert_table(table, at),
    };
    Node { place, value, confusable: None }
}
