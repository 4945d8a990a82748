//! Redacts secrets from text that will be shared with others.

use orbweave_api::Client;
use orbweave_api::types::{WorkloadDetails, WorkloadView};
use orbweave_dir::{KeyFile, StateDir};

/// The placeholder for a redacted secret.
const REDACTED_PLACEHOLDER: &str = "[hidden]";
/// Minimum length of a secret value that is redacted, in bytes. Shorter values, such as `1`, are left alone
/// because they would match everywhere and reveal nothing.
const REDACTED_VALUE_BYTES_MIN: usize = 4;
/// Minimum number of characters after the prefix `ow1` for a word to be redacted as a join ticket. Real
/// tickets have a few hundred characters.
const REDACTED_TICKET_LENGTH_MIN: usize = 40;
/// Keywords that introduce a secret in text. The value that follows such a keyword is redacted.
const SECRET_KEYWORDS: [&str; 8] =
    ["authorization", "bearer", "password", "passwd", "secret", "token", "credential", "api_key"];

/// Redacts a list of known secrets, and any text that looks like a secret.
#[derive(Debug, Default)]
pub struct Redactor(Vec<String>);

impl Redactor {
    /// Collects the secrets in the state directory and the values of workloads' environment variables. A
    /// value that occurs as a word in `public`, such as a name or a port, is not treated as a secret.
    pub async fn load(client: &Client, dir: &StateDir, public: &str) -> Self {
        let mut secrets = Self::default();
        let keys = [KeyFile::Node, KeyFile::Root, KeyFile::Admission, KeyFile::Publisher, KeyFile::Operator];
        for file in keys.map(|key| dir.key(key)).into_iter().chain([dir.token()]) {
            let bytes = dir.read(&file).unwrap_or_default();
            secrets.add_secret(&String::from_utf8_lossy(&bytes));
        }
        secrets.add_secret(&std::env::var("ORBWEAVE_TOKEN").unwrap_or_default());
        let workloads: Vec<WorkloadView> = client.get("/v1/workloads").await.unwrap_or_default();
        for WorkloadView { name, .. } in workloads {
            let Ok(described) = client.get::<WorkloadDetails>(&format!("/v1/workloads/{name}")).await else {
                continue;
            };
            let values = described.env.values().filter(|value| !has_word(public, value));
            values.for_each(|value| secrets.add_secret(value));
        }
        secrets
    }

    /// Adds a secret to the list of values to redact. Each line is added separately, because a log may split
    /// the lines, and is added both verbatim and JSON-escaped.
    fn add_secret(&mut self, secret: &str) {
        for line in secret.lines().map(str::trim).filter(|line| line.len() >= REDACTED_VALUE_BYTES_MIN) {
            let json = serde_json::to_string(line).unwrap_or_default();
            self.0.extend([line.to_owned(), json.trim_matches('"').to_owned()]);
        }
        // Longest first, so that a secret that contains another is redacted whole.
        self.0.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
        self.0.dedup();
    }

    /// Returns `text` with all secrets redacted.
    pub fn redact(&self, text: &str) -> String {
        let known =
            self.0.iter().fold(text.to_owned(), |text, secret| text.replace(secret, REDACTED_PLACEHOLDER));
        let mut in_key = false;
        let mut hidden = String::with_capacity(known.len());
        for line in known.lines() {
            let starts_key = line.contains("-----BEGIN") && line.contains("PRIVATE KEY");
            in_key |= starts_key;
            if !in_key {
                hidden.push_str(&redact_tickets_and_urls(&redact_keyword_values(line)));
                hidden.push('\n');
            } else if starts_key {
                hidden.push_str(REDACTED_PLACEHOLDER);
                hidden.push('\n');
            }
            in_key &= !line.contains("-----END");
        }
        hidden
    }
}

/// Returns whether `text` contains `word` as a whole word, and not only inside another one.
fn has_word(text: &str, word: &str) -> bool {
    let is_boundary = |next: Option<char>| next.is_none_or(|next| !next.is_alphanumeric());
    text.match_indices(word).any(|(at, _)| {
        is_boundary(text[..at].chars().next_back()) && is_boundary(text[at + word.len()..].chars().next())
    })
}

/// Redacts the values that follow a secret keyword: `password=…`, `"token": "…"`, `Bearer …`.
fn redact_keyword_values(line: &str) -> String {
    let lower = line.to_ascii_lowercase();
    let (mut out, mut at) = (String::new(), 0);
    let next = |from: usize| {
        let found = SECRET_KEYWORDS.iter().filter_map(|name| Some((from + lower[from..].find(name)?, *name)));
        found.min()
    };
    while let Some((begin, name)) = next(at) {
        let end = begin + name.len();
        let value = line[end..].trim_start_matches(['"', '\'', ' ', '=', ':']);
        let between = &line[end..line.len() - value.len()];
        out.push_str(&line[at..end]);
        out.push_str(between);
        at = line.len() - value.len();
        let is_named = between.contains(['=', ':']) || (name == "bearer" && !between.is_empty());
        if value.is_empty() || !is_named {
            continue;
        }
        let length = match between.chars().next_back() {
            // The value has several words, as in `Basic …`, so redact the rest of the line.
            _ if name == "authorization" => None,
            Some(quote @ ('"' | '\'')) => value.find(quote),
            _ => value.find(|c: char| c.is_whitespace() || c == '"'),
        };
        out.push_str(REDACTED_PLACEHOLDER);
        at += length.unwrap_or(value.len());
    }
    out + &line[at..]
}

/// Redacts join tickets, and user names and passwords in URLs (`https://me:word@host`).
fn redact_tickets_and_urls(line: &str) -> String {
    let word = |word: &str| {
        let ticket = word.find("ow1").filter(|at| {
            let letters = word[at + 3..].bytes().take_while(u8::is_ascii_alphanumeric);
            letters.count() >= REDACTED_TICKET_LENGTH_MIN
        });
        match (ticket, word.split_once("://")) {
            (Some(at), _) => format!("{}{REDACTED_PLACEHOLDER}", &word[..at]),
            (None, Some((scheme, rest))) => match rest.split_once('@') {
                Some((user, host)) if !user.contains('/') => {
                    format!("{scheme}://{REDACTED_PLACEHOLDER}@{host}")
                }
                _ => word.to_owned(),
            },
            _ => word.to_owned(),
        }
    };
    line.split(' ').map(word).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn has_word_matches_only_whole_words() {
        let public = r#"{"name": "hello", "address": "127.0.0.1:8080", "up": true}"#;
        assert!(["hello", "8080", "true", "127.0.0.1"].iter().all(|word| has_word(public, word)));
        assert!(["hell", "808", "hunter2"].iter().all(|word| !has_word(public, word)));
    }

    #[test]
    fn only_known_and_likely_secrets_are_redacted() {
        let mut secrets = Redactor::default();
        secrets.add_secret("hunter\"2\n");
        secrets.add_secret("one line\nanother line");
        secrets.add_secret("1");
        let hidden = |text: &str| secrets.redact(text).trim_end().to_owned();
        for (text, expected) in [
            ("it said hunter\"2, 1 time", "it said [hidden], 1 time"),
            (r#"{"cause":"hunter\"2"}"#, r#"{"cause":"[hidden]"}"#),
            ("x another line y", "x [hidden] y"),
            ("PASSWORD=abc:d next", "PASSWORD=[hidden] next"),
            (r#"{"token": "a b", "uses": 1}"#, r#"{"token": "[hidden]", "uses": 1}"#),
            ("Authorization: Basic YTpi", "Authorization: [hidden]"),
            ("sent Bearer abcdef to it", "sent Bearer [hidden] to it"),
            ("a token is needed", "a token is needed"),
            ("GET https://me:word@host/x y", "GET https://[hidden]@host/x y"),
            ("GET https://host/x@y", "GET https://host/x@y"),
        ] {
            assert_eq!(hidden(text), expected);
        }
        let ticket = format!("join ow1{} now", "ab2".repeat(40));
        assert_eq!(hidden(&ticket), "join [hidden] now");
        let key = "a\n-----BEGIN PRIVATE KEY-----\nMC4CAQ\n-----END PRIVATE KEY-----\nb";
        assert_eq!(hidden(key), "a\n[hidden]\nb");
    }
}
