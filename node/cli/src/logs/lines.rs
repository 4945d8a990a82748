//! Lines of guests put together again: a long one comes in pieces, between those of others.

use orbweave_api::log::LogEntry;
use orbweave_api::types::{LogLine, LogStream};
use orbweave_model::{InstanceId, NodeId};
use std::collections::BTreeMap;

/// What waits of lines that are not complete. Beyond it the longest one is handed out as it is.
const WAITING_BYTES_MAX: usize = 64 << 20;

/// Which line a piece belongs to.
type Key = (NodeId, InstanceId, u64);

/// A line with all that was written of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Line {
    /// When it came, from where, and its text.
    pub line: LogLine,
    /// What the guest wrote.
    pub bytes: Vec<u8>,
    /// Whether some of it is not here.
    pub is_cut: bool,
}

/// Lines of which pieces are still to come.
#[derive(Debug, Default)]
pub struct Lines {
    waiting: BTreeMap<Key, Line>,
    bytes: usize,
}

impl Lines {
    /// Takes what came next, and gives the lines that can be shown now.
    pub fn take(&mut self, entry: LogEntry) -> Vec<Line> {
        let (node, instance, bytes) = (entry.line.node, entry.line.instance, entry.bytes());
        let Some(number) = entry.piece_of else {
            // What the host says of an instance may be that the rest was dropped.
            let mut lines = Vec::new();
            if entry.line.stream == LogStream::Host {
                lines = self.cut(|key| (key.0, key.1) == (node, instance));
            }
            lines.push(Line { line: entry.line, bytes, is_cut: false });
            return lines;
        };
        let (key, is_whole) = ((node, instance, number), !entry.continues);
        self.bytes += bytes.len();
        match self.waiting.get_mut(&key) {
            Some(line) => line.bytes.extend_from_slice(&bytes),
            None => drop(self.waiting.insert(key, Line { line: entry.line, bytes, is_cut: false })),
        }
        if is_whole {
            return self.remove(&key).into_iter().collect();
        }
        let longest = self.waiting.iter().max_by_key(|(_, line)| line.bytes.len()).map(|(key, _)| *key);
        let is_too_much = self.bytes > WAITING_BYTES_MAX;
        longest.filter(|_| is_too_much).map(|longest| self.cut(|key| *key == longest)).unwrap_or_default()
    }

    /// Nothing more comes: what there is of lines that have no end.
    pub fn rest(&mut self) -> Vec<Line> {
        self.cut(|_| true)
    }

    fn cut(&mut self, which: impl Fn(&Key) -> bool) -> Vec<Line> {
        let keys: Vec<Key> = self.waiting.keys().filter(|key| which(key)).copied().collect();
        let cut = keys.iter().filter_map(|key| self.remove(key));
        cut.map(|line| Line { is_cut: true, ..line }).collect()
    }

    fn remove(&mut self, key: &Key) -> Option<Line> {
        let mut line = self.waiting.remove(key)?;
        self.bytes -= line.bytes.len();
        let text = line.bytes.strip_suffix(b"\n").unwrap_or(&line.bytes);
        line.line.text = String::from_utf8_lossy(text).trim_end_matches('\r').to_owned();
        Some(line)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(stream: LogStream, text: &str, piece_of: Option<u64>, continues: bool) -> LogEntry {
        let line = LogLine {
            at_ms: 1,
            node: NodeId([1; 32]),
            workload: "hello".parse().unwrap(),
            instance: InstanceId(7),
            stream,
            text: text.to_owned(),
        };
        let end = if continues { "" } else { "\n" };
        LogEntry::new(line, format!("{text}{end}").as_bytes(), piece_of, continues)
    }

    fn texts(lines: Vec<Line>) -> Vec<(String, bool)> {
        lines.into_iter().map(|line| (String::from_utf8(line.bytes).unwrap(), line.is_cut)).collect()
    }

    #[test]
    fn a_long_line_is_one_again_though_others_come_between() {
        let mut lines = Lines::default();
        let mut take = |text: &str, of: Option<u64>, continues: bool| {
            texts(lines.take(entry(LogStream::Stdout, text, of, continues)))
        };
        assert_eq!(take("a", Some(1), true), []);
        assert_eq!(take("b", Some(2), true), []);
        assert_eq!(take("short", None, false), [("short\n".to_owned(), false)]);
        assert_eq!(take("B", Some(2), false), [("bB\n".to_owned(), false)]);
        assert_eq!(take("A", Some(1), false), [("aA\n".to_owned(), false)]);
        assert_eq!((lines.rest(), lines.bytes), (Vec::new(), 0));
    }

    #[test]
    fn a_line_whose_rest_was_dropped_is_shown_as_far_as_it_goes() {
        let mut lines = Lines::default();
        assert_eq!(lines.take(entry(LogStream::Stderr, "begun", Some(1), true)), []);
        let shown = texts(lines.take(entry(LogStream::Host, "lines are dropped", None, false)));
        assert_eq!(shown, [("begun".to_owned(), true), ("lines are dropped\n".to_owned(), false)]);
        lines.take(entry(LogStream::Stderr, "again", Some(2), true));
        assert_eq!(texts(lines.rest()), [("again".to_owned(), true)]);
    }

    #[test]
    fn lines_without_end_do_not_fill_the_memory() {
        let (mut lines, piece) = (Lines::default(), "x".repeat(1 << 20));
        let mut shown = 0;
        for n in 0..200 {
            let cut = lines.take(entry(LogStream::Stdout, &piece, Some(n % 3), true));
            shown += cut.iter().map(|line| line.bytes.len()).sum::<usize>();
            assert!(lines.bytes <= WAITING_BYTES_MAX);
        }
        assert_eq!(shown + lines.bytes, 200 << 20);
    }
}
