//! Replaces the interpreter's built-in functions where their results differ from OPA's.

use super::glob;
use regex::Regex;
use regorus::{Engine, Value};
use semver::Version;
use std::error::Error;

#[derive(Debug, thiserror::Error)]
#[error("invalid template {0:?}: its delimiters must be single characters that enclose regular expressions")]
struct TemplateError(String);

pub(super) fn register(engine: &mut Engine) -> Result<(), Box<dyn Error>> {
    let glob_match = |args: Vec<Value>| {
        let regex = glob::compile(args[0].as_string()?, &glob::delimiters(&args[1])?)?;
        Ok(Value::from(regex.is_match(args[2].as_string()?)))
    };
    let quote_meta = |args: Vec<Value>| Ok(Value::from(glob::quote(args[0].as_string()?)));
    let template_match = |args: Vec<Value>| {
        let template = args[0].as_string()?;
        let regex = compile_template(template, args[2].as_string()?, args[3].as_string()?);
        Ok(Value::from(
            regex.ok_or_else(|| TemplateError(template.to_string()))?.is_match(args[1].as_string()?),
        ))
    };
    let replace_n = |args: Vec<Value>| {
        let mut pairs = Vec::new();
        for (old, new) in args[0].as_object()?.iter() {
            pairs.push((&**old.as_string()?, &**new.as_string()?));
        }
        Ok(Value::from(replace_in_one_pass(args[1].as_string()?, &pairs)))
    };
    let is_valid =
        |args: Vec<Value>| Ok(Value::from(args[0].as_string().is_ok_and(|text| parse_version(text).is_ok())));
    let compare = |args: Vec<Value>| {
        let order =
            parse_version(args[0].as_string()?)?.cmp_precedence(&parse_version(args[1].as_string()?)?);
        Ok(Value::from(order as i64))
    };
    engine.add_extension("glob.match".to_owned(), 3, Box::new(glob_match))?;
    engine.add_extension("glob.quote_meta".to_owned(), 1, Box::new(quote_meta))?;
    engine.add_extension("regex.template_match".to_owned(), 4, Box::new(template_match))?;
    engine.add_extension("strings.replace_n".to_owned(), 2, Box::new(replace_n))?;
    engine.add_extension("semver.is_valid".to_owned(), 1, Box::new(is_valid))?;
    Ok(engine.add_extension("semver.compare".to_owned(), 2, Box::new(compare))?)
}

/// Compiles literal text in which `open` and `close` enclose regular expressions.
fn compile_template(template: &str, open: &str, close: &str) -> Option<Regex> {
    let (open, close): (char, char) = (open.parse().ok()?, close.parse().ok()?);
    let (mut regex, mut depth) = (String::new(), 0_usize);
    for next in template.chars() {
        let depth_before = depth;
        depth = (depth + usize::from(next == open)).checked_sub(usize::from(next == close))?;
        match (depth_before, depth) {
            (0, 0) => regex += &regex::escape(&next.to_string()),
            (0, _) => regex.push('('),
            (_, 0) => regex.push(')'),
            _ => regex.push(next),
        }
    }
    Regex::new(&format!("^{regex}$")).ok().filter(|_| depth == 0)
}

/// Replaces text without searching the replacements again. At each position, the first pair that matches wins.
fn replace_in_one_pass(mut text: &str, pairs: &[(&str, &str)]) -> String {
    let mut result = String::new();
    loop {
        result.extend(pairs.iter().find(|(old, _)| old.is_empty()).map(|(_, new)| *new));
        let Some(next) = text.chars().next() else { return result };
        let unchanged = &text[..next.len_utf8()];
        let found = pairs.iter().find(|(old, _)| !old.is_empty() && text.starts_with(old));
        let (old, new) = found.copied().unwrap_or((unchanged, unchanged));
        result += new;
        text = &text[old.len()..];
    }
}

fn parse_version(text: &str) -> Result<Version, semver::Error> {
    text.strip_prefix('v').unwrap_or(text).parse()
}
