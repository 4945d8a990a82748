//! Characters that an editor, a web page or a keyboard put in the place of the one that was meant.
//! Many cannot be told from it by eye, so that a message has to name them.

use super::tree::Place;
use std::borrow::Cow;
use std::fmt;

/// A character that is probably not meant, and where it stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Stray {
    pub(super) place: Place,
    pub(super) character: char,
}

/// Letters of other alphabets that look like Latin ones.
const LIKE_LATIN: &str = "аеорсухіјѕԁһԛԝАВЕЅІЈКМНОРСТХУΑΒΕΖΗΙΚΜΝΟΡΤΥΧο";

impl Stray {
    /// The first such character of a name or a value as it is written in the file, from here on.
    pub(super) fn in_value(begins: Place, written: &str) -> Option<Self> {
        let is_latin = |c: char| c.is_ascii_alphabetic();
        Self::first(begins, written, |before, character, after| {
            // A whole word in another alphabet is meant.
            let is_within_word = before.ends_with(is_latin) || after.starts_with(is_latin);
            meant(character).is_some() || is_within_word && LIKE_LATIN.contains(character)
        })
    }

    /// The first one of a line in which more than values may be wrong.
    pub(super) fn in_line(number: usize, line: &str) -> Option<Self> {
        Self::first(Place { line: number, column: 1 }, line, |_, c, _| meant(c).is_some())
    }

    fn first(begins: Place, written: &str, is_stray: impl Fn(&str, char, &str) -> bool) -> Option<Self> {
        let (at, character) = written
            .char_indices()
            .find(|(at, c)| !c.is_ascii() && is_stray(&written[..*at], *c, &written[at + c.len_utf8()..]))?;
        Some(Self { place: begins.after(&written[..at]), character })
    }

    /// Whether it cannot be seen at all.
    pub(super) fn is_invisible(self) -> bool {
        meant(self.character).is_some_and(|(_, written)| written.is_empty())
    }
}

impl fmt::Display for Stray {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, written) =
            meant(self.character).unwrap_or(("a letter of another alphabet", "a Latin letter".into()));
        let code = u32::from(self.character);
        write!(f, "{name} (U+{code:04X}): ")?;
        match &*written {
            "" => f.write_str("delete it"),
            " " => f.write_str("write an ordinary one"),
            "\n" => f.write_str("write an ordinary line end"),
            ": " => f.write_str("write : and a blank"),
            ", " => f.write_str("write , and a blank"),
            other => write!(f, "write {other}"),
        }
    }
}

/// The text with what was meant in the place of each such character.
pub(super) fn as_meant(text: &str) -> String {
    text.chars().map(|c| meant(c).map_or_else(|| c.to_string().into(), |(_, written)| written)).collect()
}

/// The blanks of any kind that a line begins with.
pub(super) fn indentation(line: &str) -> &str {
    let is_blank = |c: char| c == ' ' || meant(c).is_some_and(|(_, written)| written == " ");
    &line[..line.len() - line.trim_start_matches(is_blank).len()]
}

/// What a character is called, and what was meant by it; nothing, where it is none of these.
fn meant(character: char) -> Option<(&'static str, Cow<'static, str>)> {
    let (name, written) = match character {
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
            // The block has the characters of ASCII in their order.
            let ascii = char::from_u32(u32::from(character) - 0xfee0)?;
            return Some(("a full-width character", ascii.to_string().into()));
        }
        _ => return None,
    };
    Some((name, written.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEGINS: Place = Place { line: 2, column: 5 };

    #[test]
    fn each_kind_is_named_with_what_to_write() {
        for (character, said) in [
            ('\u{a0}', "a no-break space (U+00A0): write an ordinary one"),
            ('\u{200b}', "a zero-width space (U+200B): delete it"),
            ('“', "a typographic quote (U+201C): write \""),
            ('Ｓ', "a full-width character (U+FF33): write S"),
            ('：', "a full-width colon (U+FF1A): write : and a blank"),
            ('е', "a letter of another alphabet (U+0435): write a Latin letter"),
        ] {
            let stray = Stray::in_value(BEGINS, &format!("\"é\nx{character}y\"")).unwrap();
            assert_eq!((stray.place, stray.to_string().as_str()), (Place { line: 3, column: 2 }, said));
            let stray = Stray::in_value(BEGINS, &format!("x{character}")).unwrap();
            assert_eq!(stray.place, Place { line: 2, column: 6 });
        }
        assert_eq!(Stray::in_value(BEGINS, "Привет, où"), None, "words in their own letters");
    }
}
