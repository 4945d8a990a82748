//! A minimal Rust lexer that blanks out comments, literals and tests while preserving line numbers.

/// Returns the source with comments, strings and character literals blanked out.
pub fn code_only(source: &str) -> String {
    let chars: Vec<char> = source.chars().collect();
    let mut out = String::with_capacity(source.len());
    let mut i = 0;
    while i < chars.len() {
        let end = literal_or_comment_end(&chars, i);
        if end == i {
            out.push(chars[i]);
            i += 1;
        } else {
            out.extend(chars[i..end].iter().map(|&c| if c == '\n' { '\n' } else { ' ' }));
            i = end;
        }
    }
    out
}

/// Blanks out all `#[cfg(test)]` items in the output of [`code_only`].
pub fn without_tests(code: &str) -> String {
    const MARK: &str = "#[cfg(test)]";
    let mut out = String::with_capacity(code.len());
    let mut rest = code;
    while let Some(at) = rest.find(MARK) {
        out.push_str(&rest[..at]);
        let end = at + MARK.len() + item_end(&rest[at + MARK.len()..]);
        out.extend(rest[at..end].chars().map(|c| if c == '\n' { '\n' } else { ' ' }));
        rest = &rest[end..];
    }
    out.push_str(rest);
    out
}

/// Returns the 1-based numbers of the lines that contain `word`. A match that is part of a longer identifier
/// is ignored.
pub fn lines_with(code: &str, word: &str) -> Vec<usize> {
    let inside = |c: Option<char>| c.is_some_and(is_word_char);
    let starts_with_word_char = inside(word.chars().next());
    let ends_with_word_char = inside(word.chars().next_back());
    code.lines()
        .enumerate()
        .filter(|(_, line)| {
            line.match_indices(word).any(|(at, _)| {
                let before = inside(line[..at].chars().next_back());
                let after = inside(line[at + word.len()..].chars().next());
                let is_part_of_longer = (starts_with_word_char && before) || (ends_with_word_char && after);
                !is_part_of_longer
            })
        })
        .map(|(i, _)| i + 1)
        .collect()
}

pub(crate) fn is_word_char(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Returns the end of the comment or literal that starts at `i`, or `i` if none starts there.
fn literal_or_comment_end(chars: &[char], i: usize) -> usize {
    let at = |k: usize| chars.get(k).copied();
    match (chars[i], at(i + 1)) {
        ('/', Some('/')) => find(chars, i, |k| chars[k] == '\n'),
        ('/', Some('*')) => block_comment_end(chars, i),
        ('"', _) => quoted_end(chars, i + 1, '"'),
        // A character literal, unless this is a lifetime or a label.
        ('\'', Some('\\')) => quoted_end(chars, i + 1, '\''),
        ('\'', Some(_)) if at(i + 2) == Some('\'') => i + 3,
        ('r', Some('"' | '#')) if !within_word(chars, i) => raw_string_end(chars, i),
        _ => i,
    }
}

/// Returns whether the `r` at `i` is the end of an identifier. The prefixes in `br"…"` and `cr"…"` do not
/// count, since these are raw strings too.
fn within_word(chars: &[char], i: usize) -> bool {
    let before = |n: usize| i.checked_sub(n).and_then(|k| chars.get(k)).copied();
    match before(1) {
        Some('b' | 'c') => before(2).is_some_and(is_word_char),
        other => other.is_some_and(is_word_char),
    }
}

fn find(chars: &[char], from: usize, mut stop: impl FnMut(usize) -> bool) -> usize {
    (from..chars.len()).find(|&k| stop(k)).unwrap_or(chars.len())
}

fn quoted_end(chars: &[char], from: usize, quote: char) -> usize {
    let mut escaped = false;
    let end = find(chars, from, |k| {
        let closes = chars[k] == quote && !escaped;
        escaped = chars[k] == '\\' && !escaped;
        closes
    });
    (end + 1).min(chars.len())
}

fn block_comment_end(chars: &[char], from: usize) -> usize {
    let mut depth = 0usize;
    let mut i = from;
    while i + 1 < chars.len() {
        match (chars[i], chars[i + 1]) {
            ('/', '*') => depth += 1,
            ('*', '/') => depth -= 1,
            _ => {
                i += 1;
                continue;
            }
        }
        i += 2;
        if depth == 0 {
            return i;
        }
    }
    chars.len()
}

/// Returns the end of `r"…"` or `r#"…"#`, or `from` for a raw identifier such as `r#type`.
fn raw_string_end(chars: &[char], from: usize) -> usize {
    let open = find(chars, from + 1, |k| chars[k] != '#');
    if chars.get(open) != Some(&'"') {
        return from;
    }
    let hashes = open - from - 1;
    let end = find(chars, open + 1, |k| {
        chars[k] == '"' && chars[k + 1..].iter().take(hashes).filter(|&&c| c == '#').count() == hashes
    });
    (end + 1 + hashes).min(chars.len())
}

/// Returns the length of the item at the start of `code`, up to its `;` or closing brace.
fn item_end(code: &str) -> usize {
    let (mut brackets, mut braces) = (0usize, 0usize);
    for (i, c) in code.char_indices() {
        match c {
            '(' | '[' => brackets += 1,
            ')' | ']' => brackets = brackets.saturating_sub(1),
            '{' => braces += 1,
            '}' => {
                braces = braces.saturating_sub(1);
                if braces == 0 {
                    return i + 1;
                }
            }
            ';' if brackets == 0 && braces == 0 => return i + 1,
            _ => {}
        }
    }
    code.len()
}
