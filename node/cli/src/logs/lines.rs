//! Reassembles guest log lines. A long line arrives in chunks, interleaved with other lines.

use orbweave_api::log::LogEntry;
use orbweave_api::types::{LogLine, LogStream};
use orbweave_model::{InstanceId, NodeId};
use std::collections::BTreeMap;

/// Maximum total size of the incomplete log lines that are buffered, in bytes. Above this limit, the longest
/// line is emitted truncated.
const PENDING_LINE_BYTES_MAX: usize = 64 << 20;

/// The key that identifies the log line to which a chunk belongs: the node, the instance and the line's id.
type LineKey = (NodeId, InstanceId, u64);

/// A reassembled log line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AssembledLine {
    /// The line's time, source and text.
    pub line: LogLine,
    /// The raw bytes that the guest wrote.
    pub bytes: Vec<u8>,
    /// Whether the end of the line is missing.
    pub is_truncated: bool,
}

/// Buffers incomplete lines until their remaining chunks arrive.
#[derive(Debug, Default)]
pub struct LineAssembler {
    pending_lines: BTreeMap<LineKey, AssembledLine>,
    pending_bytes: usize,
}

impl LineAssembler {
    /// Adds the next entry, and returns the lines that are ready to print.
    pub fn push(&mut self, entry: LogEntry) -> Vec<AssembledLine> {
        let (node, instance, bytes) = (entry.line.node, entry.line.instance, entry.bytes());
        let Some(number) = entry.piece_of else {
            // A host line about an instance may report that the rest of its output was dropped.
            let mut lines = Vec::new();
            if entry.line.stream == LogStream::Host {
                lines = self.flush_matching(|key| (key.0, key.1) == (node, instance));
            }
            lines.push(AssembledLine { line: entry.line, bytes, is_truncated: false });
            return lines;
        };
        let (key, is_last_chunk) = ((node, instance, number), !entry.continues);
        self.pending_bytes += bytes.len();
        match self.pending_lines.get_mut(&key) {
            Some(line) => line.bytes.extend_from_slice(&bytes),
            None => drop(
                self.pending_lines
                    .insert(key, AssembledLine { line: entry.line, bytes, is_truncated: false }),
            ),
        }
        if is_last_chunk {
            return self.remove(&key).into_iter().collect();
        }
        let longest = self.pending_lines.iter().max_by_key(|(_, line)| line.bytes.len()).map(|(key, _)| *key);
        let is_over_limit = self.pending_bytes > PENDING_LINE_BYTES_MAX;
        longest
            .filter(|_| is_over_limit)
            .map(|longest| self.flush_matching(|key| *key == longest))
            .unwrap_or_default()
    }

    /// Returns all incomplete lines as truncated. Called when no more chunks will arrive.
    pub fn flush(&mut self) -> Vec<AssembledLine> {
        self.flush_matching(|_| true)
    }

    fn flush_matching(&mut self, predicate: impl Fn(&LineKey) -> bool) -> Vec<AssembledLine> {
        let keys: Vec<LineKey> = self.pending_lines.keys().filter(|key| predicate(key)).copied().collect();
        let cut = keys.iter().filter_map(|key| self.remove(key));
        cut.map(|line| AssembledLine { is_truncated: true, ..line }).collect()
    }

    fn remove(&mut self, key: &LineKey) -> Option<AssembledLine> {
        let mut line = self.pending_lines.remove(key)?;
        self.pending_bytes -= line.bytes.len();
        let text = line.bytes.strip_suffix(b"\n").unwrap_or(&line.bytes);
        line.line.text = String::from_utf8_lossy(text).trim_end_matches('\r').to_owned();
        Some(line)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(stream: LogStream, text: &str, line_id: Option<u64>, continues: bool) -> LogEntry {
        let line = LogLine {
            at_ms: 1,
            node: NodeId([1; 32]),
            workload: "hello".parse().unwrap(),
            instance: InstanceId(7),
            stream,
            text: text.to_owned(),
        };
        let end = if continues { "" } else { "\n" };
        LogEntry::new(line, format!("{text}{end}").as_bytes(), line_id, continues)
    }

    fn texts(lines: Vec<AssembledLine>) -> Vec<(String, bool)> {
        lines.into_iter().map(|line| (String::from_utf8(line.bytes).unwrap(), line.is_truncated)).collect()
    }

    #[test]
    fn interleaved_chunks_are_reassembled_into_lines() {
        let mut lines = LineAssembler::default();
        let mut take = |text: &str, of: Option<u64>, continues: bool| {
            texts(lines.push(entry(LogStream::Stdout, text, of, continues)))
        };
        assert_eq!(take("a", Some(1), true), []);
        assert_eq!(take("b", Some(2), true), []);
        assert_eq!(take("short", None, false), [("short\n".to_owned(), false)]);
        assert_eq!(take("B", Some(2), false), [("bB\n".to_owned(), false)]);
        assert_eq!(take("A", Some(1), false), [("aA\n".to_owned(), false)]);
        assert_eq!((lines.flush(), lines.pending_bytes), (Vec::new(), 0));
    }

    #[test]
    fn a_line_whose_rest_was_dropped_is_emitted_truncated() {
        let mut lines = LineAssembler::default();
        assert_eq!(lines.push(entry(LogStream::Stderr, "begun", Some(1), true)), []);
        let shown = texts(lines.push(entry(LogStream::Host, "lines are dropped", None, false)));
        assert_eq!(shown, [("begun".to_owned(), true), ("lines are dropped\n".to_owned(), false)]);
        lines.push(entry(LogStream::Stderr, "again", Some(2), true));
        assert_eq!(texts(lines.flush()), [("again".to_owned(), true)]);
    }

    #[test]
    fn unterminated_lines_use_bounded_memory() {
        let (mut lines, chunk) = (LineAssembler::default(), "x".repeat(1 << 20));
        let mut shown = 0;
        for n in 0..200 {
            let cut = lines.push(entry(LogStream::Stdout, &chunk, Some(n % 3), true));
            shown += cut.iter().map(|line| line.bytes.len()).sum::<usize>();
            assert!(lines.pending_bytes <= PENDING_LINE_BYTES_MAX);
        }
        assert_eq!(shown + lines.pending_bytes, 200 << 20);
    }
}
