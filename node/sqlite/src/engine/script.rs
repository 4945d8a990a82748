//! Splits a script where `sqlite3_complete` would, but in one pass.

use super::settings::SQL_BYTES_MAX;
use super::text::skip_blank;

/// The position within a statement. Only the body of a trigger contains semicolons.
#[derive(Clone, Copy)]
enum Position {
    Start,
    AfterExplain,
    AfterCreate,
    Ordinary,
    Trigger,
    TriggerAfterSemicolon,
    TriggerAfterEnd,
}

/// Splits a script into its statements, for a connection that runs one at a time. The last may be incomplete.
///
/// A statement that is too long for SQLite includes the rest of the script.
pub fn split_statements(script: &str) -> Vec<&str> {
    statements(script).collect()
}

pub(crate) fn statements(mut script: &str) -> impl Iterator<Item = &str> {
    let pieces = std::iter::from_fn(move || {
        let rest = Some(script.trim_start()).filter(|rest| !rest.is_empty())?;
        let allowed = &rest.as_bytes()[..rest.len().min(SQL_BYTES_MAX as usize + 1)];
        let piece;
        (piece, script) = rest.split_at(statement_length(allowed).unwrap_or(rest.len()));
        Some(piece.trim_end())
    });
    pieces.filter(|piece| !skip_blank(piece).is_empty())
}

/// Returns the line on which one of a script's [`statements`] starts, after its comments.
pub(crate) fn line_of(script: &str, statement: &str) -> usize {
    let offset = skip_blank(statement).as_ptr().addr().saturating_sub(script.as_ptr().addr());
    1 + script.bytes().take(offset).filter(|byte| *byte == b'\n').count()
}

/// Returns the length of the first statement with its semicolon, if it is complete.
fn statement_length(text: &[u8]) -> Option<usize> {
    let (mut position, mut length) = (Position::Start, 0);
    loop {
        let token = first_token(&text[length..])?;
        length += token.len();
        let is = |word: &str| token.eq_ignore_ascii_case(word.as_bytes());
        position = match position {
            _ if token[0].is_ascii_whitespace() || token.starts_with(b"--") || token.starts_with(b"/*") => {
                position
            }
            Position::Trigger | Position::TriggerAfterSemicolon if is(";") => Position::TriggerAfterSemicolon,
            _ if is(";") => return Some(length),
            Position::Start if is("explain") => Position::AfterExplain,
            Position::Start | Position::AfterExplain if is("create") => Position::AfterCreate,
            Position::AfterExplain if is("query") || is("plan") => position,
            Position::AfterCreate if is("temp") || is("temporary") => position,
            Position::AfterCreate if is("trigger") => Position::Trigger,
            Position::TriggerAfterSemicolon if is("end") => Position::TriggerAfterEnd,
            Position::Trigger | Position::TriggerAfterSemicolon | Position::TriggerAfterEnd => {
                Position::Trigger
            }
            _ => Position::Ordinary,
        };
    }
}

/// Returns a comment, a quoted text, a word or one byte, unless the text ends first.
fn first_token(text: &[u8]) -> Option<&[u8]> {
    let is_word = |byte: &u8| byte.is_ascii_alphanumeric() || b"_$".contains(byte) || !byte.is_ascii();
    let through = |end: u8| Some(text[1..].iter().position(|byte| *byte == end)? + 2);
    let length = match text {
        [] => return None,
        [b'-', b'-', ..] => through(b'\n')?,
        [b'/', b'*', rest @ ..] => rest.windows(2).position(|pair| pair == b"*/")? + 4,
        [b'[', ..] => through(b']')?,
        [quote @ (b'\'' | b'"' | b'`'), ..] => through(*quote)?,
        _ => text.iter().take_while(|byte| is_word(byte)).count().max(1),
    };
    Some(&text[..length])
}
