//! Writes YAML in which any text stays text.

use std::fmt::Write;

/// A YAML value. Maps keep the order of their entries.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Yaml {
    Text(String),
    Number(u64),
    True,
    List(Vec<Yaml>),
    Map(Vec<(String, Yaml)>),
}

impl From<&str> for Yaml {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl Yaml {
    pub fn map<const N: usize>(entries: [(&str, Self); N]) -> Self {
        Self::Map(entries.into_iter().map(|(key, value)| (key.to_owned(), value)).collect())
    }

    /// Returns `text` as a number if it is one. Other text is kept, for the manifest parser to reject.
    pub fn number(text: &str) -> Self {
        text.parse().map_or_else(|_| text.into(), Self::Number)
    }

    /// Returns this value inside one map for each of `keys`, the outermost first.
    pub fn under(self, keys: &[&str]) -> Self {
        keys.iter().rev().fold(self, |value, key| Self::map([(*key, value)]))
    }

    /// Returns the value of `key`, if this is a map that contains it.
    pub fn get(&self, key: &str) -> Option<&Self> {
        let Self::Map(entries) = self else { return None };
        entries.iter().find(|(name, _)| name == key).map(|(_, value)| value)
    }

    /// Adds the entries of a map and the new items of a list. Any other value is replaced.
    pub fn merge(&mut self, other: Self) {
        match (self, other) {
            (Self::Map(entries), Self::Map(added)) => {
                for (key, value) in added {
                    match entries.iter().position(|(name, _)| *name == key) {
                        Some(index) => entries[index].1.merge(value),
                        None => entries.push((key, value)),
                    }
                }
            }
            (Self::List(items), Self::List(mut added)) => {
                added.retain(|item| !items.contains(item));
                items.extend(added);
            }
            (this, other) => *this = other,
        }
    }

    /// Formats a map as a document.
    pub fn to_document(&self) -> String {
        let mut text = String::new();
        self.write_entries(&mut text, 0);
        text
    }

    fn write_entries(&self, text: &mut String, indent: usize) {
        let Self::Map(entries) = self else { return };
        for (key, value) in entries {
            let _ = write!(text, "{:indent$}{}:", "", quote(key));
            if matches!(value, Self::Map(entries) if !entries.is_empty()) {
                text.push('\n');
                value.write_entries(text, indent + 2);
            } else {
                let _ = writeln!(text, " {}", value.inline());
            }
        }
    }

    fn inline(&self) -> String {
        match self {
            Self::Text(text) => quote(text),
            Self::Number(number) => number.to_string(),
            Self::True => "true".to_owned(),
            Self::List(items) => {
                format!("[{}]", items.iter().map(Self::inline).collect::<Vec<_>>().join(", "))
            }
            Self::Map(entries) => {
                let entries =
                    entries.iter().map(|(key, value)| format!("{}: {}", quote(key), value.inline()));
                format!("{{ {} }}", entries.collect::<Vec<_>>().join(", "))
            }
        }
    }
}

/// Quotes `text`, unless every YAML parser reads it as the same string without quotes.
fn quote(text: &str) -> String {
    const KEYWORDS: [&str; 9] = ["true", "false", "null", "yes", "no", "on", "off", "y", "n"];
    let is_plain = (text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/')
        || text.starts_with("./"))
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_./".contains(c))
        && !KEYWORDS.iter().any(|keyword| text.eq_ignore_ascii_case(keyword));
    if is_plain {
        return text.to_owned();
    }
    let escape = |c: char| match c {
        '"' | '\\' => format!("\\{c}"),
        '\n' => "\\n".to_owned(),
        '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}' => format!("\\u{:04x}", u32::from(c)),
        _ if c.is_control() => format!("\\u{:04x}", u32::from(c)),
        _ => c.to_string(),
    };
    format!("\"{}\"", text.chars().map(escape).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn any_text_is_read_back_unchanged() {
        let texts =
            ["", "~", "null", "No", "1.10", "a: b # c", "\"\\\n\r\t", "\u{85}\u{2028}\u{1b}", "*a", "é 🤖 "];
        let map = Yaml::Map(texts.iter().map(|text| ((*text).to_owned(), (*text).into())).collect());
        let read: BTreeMap<String, String> = crate::manifest::parse_yaml(&map.to_document()).unwrap();
        assert_eq!(read, texts.iter().map(|text| ((*text).to_owned(), (*text).to_owned())).collect());
    }
}
