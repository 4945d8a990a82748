//! OPA's `glob.match` and `glob.quote_meta`. The interpreter's own versions use the globs of file systems, in
//! which `**` and the delimiters mean something else.

use regex::Regex;
use regorus::Value;
use std::str::Chars;

const SPECIAL_CHARACTERS: &str = "*?\\[]{}";

#[derive(Debug, thiserror::Error)]
pub(super) enum GlobError {
    #[error("invalid glob {0:?}: close each bracket and brace, and put one range or one list in brackets")]
    Pattern(String),
    #[error("the delimiters of a glob must be null, or an array of single characters")]
    Delimiters,
}

pub(super) fn quote(text: &str) -> String {
    text.chars().flat_map(|c| SPECIAL_CHARACTERS.contains(c).then_some('\\').into_iter().chain([c])).collect()
}

pub(super) fn delimiters(value: &Value) -> Result<Vec<char>, GlobError> {
    match value {
        Value::Null => Ok(Vec::new()),
        Value::Array(items) if items.is_empty() => Ok(vec!['.']),
        Value::Array(items) => {
            let single = |item: &Value| item.as_string().ok()?.parse::<char>().ok();
            items.iter().map(single).collect::<Option<_>>().ok_or(GlobError::Delimiters)
        }
        _ => Err(GlobError::Delimiters),
    }
}

pub(super) fn compile(pattern: &str, delimiters: &[char]) -> Result<Regex, GlobError> {
    let regex = translate(pattern, delimiters).and_then(|body| Regex::new(&format!("(?s)^(?:{body})$")).ok());
    regex.ok_or_else(|| GlobError::Pattern(pattern.to_owned()))
}

fn translate(pattern: &str, delimiters: &[char]) -> Option<String> {
    let any = match delimiters {
        [] => ".".to_owned(),
        _ => format!("[^{}]", delimiters.iter().copied().map(literal).collect::<String>()),
    };
    let (mut regex, mut open_braces, mut rest) = (String::new(), 0_usize, pattern.chars());
    while let Some(next) = rest.next() {
        regex += &match next {
            '*' if skip(&mut rest, '*') => ".*".to_owned(),
            '*' => format!("{any}*"),
            '?' => any.clone(),
            '[' => translate_class(&mut rest)?,
            '{' => {
                open_braces += 1;
                "(?:".to_owned()
            }
            ',' if open_braces > 0 => "|".to_owned(),
            '}' if open_braces > 0 => {
                open_braces -= 1;
                ")".to_owned()
            }
            '\\' => literal(rest.next()?),
            other => literal(other),
        };
    }
    (open_braces == 0).then_some(regex)
}

/// Translates what follows `[`: an optional `!`, either a range or a list, and `]`.
fn translate_class(rest: &mut Chars<'_>) -> Option<String> {
    let negation = if skip(rest, '!') { "^" } else { "" };
    if rest.clone().nth(1) == Some('-') {
        let (low, high) = (rest.next()?, rest.nth(1)?);
        return skip(rest, ']').then(|| format!("[{negation}{}-{}]", literal(low), literal(high)));
    }
    let mut list = String::new();
    loop {
        match rest.next()? {
            ']' => return (!list.is_empty()).then(|| format!("[{negation}{list}]")),
            '\\' => list += &literal(rest.next()?),
            other => list += &literal(other),
        }
    }
}

fn skip(rest: &mut Chars<'_>, expected: char) -> bool {
    rest.as_str().starts_with(expected) && rest.next().is_some()
}

fn literal(character: char) -> String {
    format!("\\u{{{:x}}}", u32::from(character))
}
