//! What guests wrote, as a stream of lines from which their very bytes can be told.

use crate::types::LogLine;
use data_encoding::BASE64;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A [`LogLine`], and what it does not say. The bytes that the guest wrote are `raw` or `rawBase64`
/// where there is one of these, and otherwise `text` with a line feed behind it, or without where the
/// line `continues`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct LogEntry {
    /// The line, or a piece of one that is longer than 4 KiB.
    #[serde(flatten)]
    pub line: LogLine,
    /// Its bytes where they are text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub raw: Option<String>,
    /// Its bytes where they are no UTF-8, in base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub raw_base64: Option<String>,
    /// Of a piece: the number of its line, which no other line of the node has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub piece_of: Option<u64>,
    /// Whether more of its line follows. What was dropped does not, and a line of the host says so.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub continues: bool,
}

impl From<LogLine> for LogEntry {
    fn from(line: LogLine) -> Self {
        Self { line, raw: None, raw_base64: None, piece_of: None, continues: false }
    }
}

impl LogEntry {
    /// What was written as these bytes, of which `line` has the text.
    pub fn new(line: LogLine, bytes: &[u8], piece_of: Option<u64>, continues: bool) -> Self {
        let mut entry = Self { piece_of, continues, ..line.into() };
        if entry.bytes() != bytes {
            match std::str::from_utf8(bytes) {
                Ok(text) => entry.raw = Some(text.to_owned()),
                Err(_) => entry.raw_base64 = Some(BASE64.encode(bytes)),
            }
        }
        entry
    }

    /// The bytes that the guest wrote.
    pub fn bytes(&self) -> Vec<u8> {
        let raw = self.raw_base64.as_ref().and_then(|raw| BASE64.decode(raw.as_bytes()).ok());
        let text = || match &self.raw {
            Some(raw) => raw.clone().into_bytes(),
            None if self.continues => self.line.text.clone().into_bytes(),
            None => format!("{}\n", self.line.text).into_bytes(),
        };
        raw.unwrap_or_else(text)
    }

    /// What it takes in memory, about.
    pub fn size(&self) -> usize {
        let raw = |raw: &Option<String>| raw.as_ref().map_or(0, String::len);
        size_of::<Self>() + self.line.text.len() + raw(&self.raw) + raw(&self.raw_base64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::LogStream;
    use orbweave_model::{InstanceId, NodeId};

    fn entry(bytes: &[u8], text: &str, continues: bool) -> LogEntry {
        let line = LogLine {
            at_ms: 1_500,
            node: NodeId([1; 32]),
            workload: "hello".parse().unwrap(),
            instance: InstanceId(7),
            stream: LogStream::Stdout,
            text: text.to_owned(),
        };
        LogEntry::new(line, bytes, continues.then_some(3), continues)
    }

    #[test]
    fn a_line_says_its_bytes_and_an_ordinary_one_no_more_than_it_did() {
        let cases: [(&[u8], &str, bool, &str); 6] = [
            (b"a\n", "a", false, ""),
            (b"a\r\n", "a", false, r#","raw":"a\r\n""#),
            (b"a", "a", false, r#","raw":"a""#),
            (b"a", "a", true, r#","pieceOf":3,"continues":true"#),
            (b"a\r", "a", true, r#","raw":"a\r","pieceOf":3,"continues":true"#),
            (b"a\xff\n", "a\u{fffd}", false, r#","rawBase64":"Yf8K""#),
        ];
        for (bytes, text, continues, more) in cases {
            let entry = entry(bytes, text, continues);
            assert_eq!(entry.bytes(), bytes);
            let (json, line) =
                (serde_json::to_string(&entry).unwrap(), serde_json::to_string(&entry.line).unwrap());
            assert_eq!(json, format!("{}{more}}}", line.strip_suffix('}').unwrap()));
            assert_eq!(serde_json::from_str::<LogEntry>(&json).unwrap(), entry);
            assert_eq!(
                serde_json::from_str::<LogLine>(&json).unwrap(),
                entry.line,
                "as older programs read it"
            );
        }
    }
}
