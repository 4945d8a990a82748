//! Detects confusable characters, which editors, web pages and keyboards substitute for the intended ones.
//! Many look identical to the intended character, so error messages must name them.

use super::tree::Place;
use std::borrow::Cow;
use std::fmt;

/// A character that looks like another one and was probably not intended, with its position in the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ConfusableChar {
    pub(super) position: Place,
    pub(super) character: char,
}

/// Non-Latin letters that look like Latin ones.
const LATIN_LOOKALIKE_LETTERS: &str = "аеорсухіјѕԁһԛԝАВЕЅІЈКМНОРСТХУΑΒΕΖΗΙΚΜΝΟΡΤΥΧο";

impl ConfusableChar {
    /// Finds the first confusable character in the source text of a key or value that starts at `start`.
    pub(super) fn find_in_value(start: Place, source: &str) -> Option<Self> {
        let is_latin = |c: char| c.is_ascii_alphabetic();
        Self::find_first(start, source, |before, character, after| {
            // A whole word in another alphabet is intentional.
            let is_within_word = before.ends_with(is_latin) || after.starts_with(is_latin);
            lookup_confusable(character).is_some()
                || is_within_word && LATIN_LOOKALIKE_LETTERS.contains(character)
        })
    }

    /// Finds the first look-alike space or punctuation character in a line. Such a character can change how
    /// the line is parsed as YAML.
    pub(super) fn find_in_line(number: usize, line: &str) -> Option<Self> {
        Self::find_first(Place { line: number, column: 1 }, line, |_, c, _| lookup_confusable(c).is_some())
    }

    fn find_first(
        start: Place,
        source: &str,
        is_confusable: impl Fn(&str, char, &str) -> bool,
    ) -> Option<Self> {
        let (at, character) = source.char_indices().find(|(at, c)| {
            !c.is_ascii() && is_confusable(&source[..*at], *c, &source[at + c.len_utf8()..])
        })?;
        Some(Self { position: start.advanced_by(&source[..at]), character })
    }

    /// Returns whether the character is invisible.
    pub(super) fn is_invisible(self) -> bool {
        lookup_confusable(self.character).is_some_and(|(_, intended)| intended.is_empty())
    }
}

impl fmt::Display for ConfusableChar {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, intended) = lookup_confusable(self.character)
            .unwrap_or(("a letter of another alphabet", "a Latin letter".into()));
        let code = u32::from(self.character);
        write!(f, "{name} (U+{code:04X}): ")?;
        match &*intended {
            "" => f.write_str("delete it"),
            " " => f.write_str("write an ordinary space"),
            "\n" => f.write_str("write an ordinary line break"),
            ": " => f.write_str("write : and a space"),
            ", " => f.write_str("write , and a space"),
            other => write!(f, "write {other}"),
        }
    }
}

/// Replaces each confusable space or punctuation character in `text` with its ASCII equivalent, and removes
/// invisible ones.
pub(super) fn replace_confusables(text: &str) -> String {
    text.chars()
        .map(|c| lookup_confusable(c).map_or_else(|| c.to_string().into(), |(_, intended)| intended))
        .collect()
}

/// Returns the leading spaces of a line, including non-ASCII spaces.
pub(super) fn indentation(line: &str) -> &str {
    let is_blank = |c: char| c == ' ' || lookup_confusable(c).is_some_and(|(_, intended)| intended == " ");
    &line[..line.len() - line.trim_start_matches(is_blank).len()]
}

/// Returns the description and the intended replacement of a confusable character, or `None` for any other
/// character.
fn lookup_confusable(character: char) -> Option<(&'static str, Cow<'static, str>)> {
    let (name, intended) = match character {
        '\u{a0}' | '\u{202f}' => ("a no-break space", " "),
        '\u{3000}' => ("a full-width space", " "),
        '\u{1680}' | '\u{2000}'..='\u{200a}' | '\u{205f}' => ("a typographic space", " "),
        '\u{200b}' => ("a zero-width space", ""),
        '\u{feff}' => ("a byte-order mark", ""),
        '\u{ad}' => ("a soft hyphen", ""),
        '\u{2060}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
            ("an invisible character", "")
        }
        '\u{85}' | '\u{2028}' | '\u{2029}' => ("an unusual line separator", "\n"),
        '“' | '”' | '„' | '‟' | '«' | '»' | '＂' => ("a typographic quote", "\""),
        '‘' | '’' | '‚' | '‛' | '‹' | '›' | '＇' => ("a typographic quote", "'"),
        '‐' | '‑' | '‒' | '–' | '—' | '―' | '−' | '－' => ("a typographic dash", "-"),
        '：' => ("a full-width colon", ": "),
        '，' | '、' => ("a full-width comma", ", "),
        '！'..='～' => {
            // The full-width block has the same order as ASCII.
            let ascii = char::from_u32(u32::from(character) - 0xfee0)?;
            return Some(("a full-width character", ascii.to_string().into()));
        }
        _ => return None,
    };
    Some((name, intended.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Place = Place { line: 2, column: 5 };

    #[test]
    fn each_confusable_is_reported_with_its_replacement() {
        for (character, expected) in [
            ('\u{a0}', "a no-break space (U+00A0): write an ordinary space"),
            ('\u{200b}', "a zero-width space (U+200B): delete it"),
            ('“', "a typographic quote (U+201C): write \""),
            ('Ｓ', "a full-width character (U+FF33): write S"),
            ('：', "a full-width colon (U+FF1A): write : and a space"),
            ('е', "a letter of another alphabet (U+0435): write a Latin letter"),
        ] {
            let confusable = ConfusableChar::find_in_value(START, &format!("\"é\nx{character}y\"")).unwrap();
            assert_eq!(
                (confusable.position, confusable.to_string().as_str()),
                (Place { line: 3, column: 2 }, expected)
            );
            let confusable = ConfusableChar::find_in_value(START, &format!("x{character}")).unwrap();
            assert_eq!(confusable.position, Place { line: 2, column: 6 });
        }
        assert_eq!(
            ConfusableChar::find_in_value(START, "Привет, où"),
            None,
            "whole words in another alphabet are accepted"
        );
    }
}
