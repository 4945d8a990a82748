//! Log entries from which the exact bytes that a guest wrote can be reconstructed.

use crate::types::LogLine;
use data_encoding::BASE64;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A log line with the data needed to reconstruct the guest's exact output.
///
/// The original bytes are `raw` or `rawBase64` if either is present. Otherwise they are `text`, followed by a
/// line feed unless `continues` is set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct LogEntry {
    /// The line, or one chunk of a line that is longer than 4 KiB.
    #[serde(flatten)]
    pub line: LogLine,
    /// The original bytes, if they are valid UTF-8 and cannot be derived from the line's text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub raw: Option<String>,
    /// The original bytes in base64, if they are not valid UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub raw_base64: Option<String>,
    /// The id of the long log line that this entry is a chunk of, or `None` if the line was not split. The id
    /// is unique on the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub piece_of: Option<u64>,
    /// Whether another chunk of the same log line follows. If chunks are dropped, the node replaces them with
    /// a line that reports the loss.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub continues: bool,
}

impl From<LogLine> for LogEntry {
    fn from(line: LogLine) -> Self {
        Self { line, raw: None, raw_base64: None, piece_of: None, continues: false }
    }
}

impl LogEntry {
    /// Creates an entry for the original `bytes`, whose text is in `line`.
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

    /// Returns the bytes that the guest wrote.
    pub fn bytes(&self) -> Vec<u8> {
        let raw = self.raw_base64.as_ref().and_then(|raw| BASE64.decode(raw.as_bytes()).ok());
        let text = || match &self.raw {
            Some(raw) => raw.clone().into_bytes(),
            None if self.continues => self.line.text.clone().into_bytes(),
            None => format!("{}\n", self.line.text).into_bytes(),
        };
        raw.unwrap_or_else(text)
    }

    /// Returns the approximate memory size of the entry in bytes.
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
    fn entries_preserve_bytes_and_ordinary_lines_add_no_fields() {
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
                "older clients can still parse the line"
            );
        }
    }
}
