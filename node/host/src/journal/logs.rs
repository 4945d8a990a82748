//! What guests wrote lately. It is bounded in bytes, and where there is no more room the workload that
//! has most of it loses its oldest lines: a chatty one takes none of the others'.

use orbweave_api::log::LogEntry;
use orbweave_api::types::{LogLine, LogStream};
use orbweave_model::WorkloadName;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, PoisonError};
use tokio::sync::broadcast;

/// Lines that wait for a listener; one that is slower misses some, and is told.
const LISTENERS_BEHIND_MAX: usize = 4_096;

/// A bounded memory of lines, with listeners.
pub struct Journal {
    kept: Mutex<Kept>,
    bytes_max: usize,
    sender: broadcast::Sender<LogEntry>,
}

#[derive(Default)]
struct Kept {
    by_workload: BTreeMap<WorkloadName, Shelf>,
    bytes: usize,
    count: u64,
}

/// The lines of one workload, each with its place among all.
#[derive(Default)]
struct Shelf {
    entries: VecDeque<(u64, LogEntry)>,
    bytes: usize,
    forgotten: u64,
}

impl Journal {
    /// Keeps about so many bytes.
    pub fn new(bytes_max: usize) -> Self {
        let sender = broadcast::channel(LISTENERS_BEHIND_MAX).0;
        Self { kept: Mutex::default(), bytes_max, sender }
    }

    /// Adds one.
    pub fn push(&self, entry: LogEntry) {
        let mut kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        let (size, count) = (entry.size(), kept.count);
        kept.count += 1;
        kept.bytes += size;
        let shelf = kept.by_workload.entry(entry.line.workload.clone()).or_default();
        shelf.bytes += size;
        shelf.entries.push_back((count, entry.clone()));
        if kept.bytes > self.bytes_max {
            // Some more than is needed, so that not each line has to look for room.
            kept.shrink_to(self.bytes_max - self.bytes_max / 8);
        }
        // Sent under the lock, so that whoever begins to listen misses none and sees none twice.
        let _ = self.sender.send(entry);
    }

    /// Those that are kept of one workload, or of all, oldest first, and all that follow. Where older
    /// ones were forgotten, a line of the host says so.
    pub fn listen(&self, workload: Option<&WorkloadName>) -> (Vec<LogEntry>, broadcast::Receiver<LogEntry>) {
        let kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        let mut entries = Vec::new();
        for (name, shelf) in &kept.by_workload {
            if workload.is_some_and(|workload| workload != name) {
                continue;
            }
            if let Some((at, first)) = shelf.entries.front().filter(|_| shelf.forgotten > 0) {
                let text = format!("{} earlier lines are not remembered any more", shelf.forgotten);
                entries.push((*at, notice(&first.line, text)));
            }
            entries.extend(shelf.entries.iter().cloned());
        }
        // The word on what was forgotten stands before the line that has its place.
        entries.sort_by_key(|(at, _)| *at);
        (entries.into_iter().map(|(_, entry)| entry).collect(), self.sender.subscribe())
    }
}

impl Kept {
    fn shrink_to(&mut self, bytes: usize) {
        while self.bytes > bytes {
            let Some(shelf) = self.by_workload.values_mut().max_by_key(|shelf| shelf.bytes) else { return };
            // Down to half at most: then another one may have more.
            let least = shelf.bytes / 2;
            while self.bytes > bytes && shelf.bytes > least {
                let Some((_, entry)) = shelf.entries.pop_front() else { return };
                let mut size = entry.size();
                if entry.continues {
                    // The rest of its line would pass for the whole of it.
                    let is_rest = |other: &LogEntry| other.piece_of == entry.piece_of;
                    let rest = shelf.entries.iter().filter(|(_, other)| is_rest(other));
                    size += rest.map(|(_, other)| other.size()).sum::<usize>();
                    shelf.entries.retain(|(_, other)| !is_rest(other));
                }
                shelf.bytes -= size;
                self.bytes -= size;
                shelf.forgotten += 1;
            }
        }
    }
}

/// A line of the host beside one of a guest.
pub fn notice(beside: &LogLine, text: String) -> LogEntry {
    LogLine { stream: LogStream::Host, text, ..beside.clone() }.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_model::{InstanceId, NodeId};

    fn entry(workload: &str, text: &str) -> LogEntry {
        let line = LogLine {
            at_ms: 1,
            node: NodeId([1; 32]),
            workload: workload.parse().unwrap(),
            instance: InstanceId(7),
            stream: LogStream::Stdout,
            text: text.to_owned(),
        };
        line.into()
    }

    fn texts(entries: &[LogEntry]) -> Vec<&str> {
        entries.iter().map(|entry| entry.line.text.as_str()).collect()
    }

    #[tokio::test]
    async fn a_chatty_workload_forgets_its_own_lines_and_says_so() {
        let journal = Journal::new(100 * entry("chatty", "1000").size());
        journal.push(entry("quiet", "first"));
        let (_, mut follows) = journal.listen(None);
        for n in 1_000..3_000 {
            journal.push(entry("chatty", &n.to_string()));
        }
        journal.push(entry("quiet", "last"));
        let (quiet, _) = journal.listen(Some(&"quiet".parse().unwrap()));
        assert_eq!(texts(&quiet), ["first", "last"]);
        let (chatty, _) = journal.listen(Some(&"chatty".parse().unwrap()));
        let lines = chatty.len() - 1;
        assert!((80..100).contains(&lines), "{lines}");
        let forgotten = format!("{} earlier lines are not remembered any more", 2_000 - lines);
        assert_eq!(texts(&chatty)[..2], [&forgotten, &(3_000 - lines).to_string()]);
        assert_eq!((chatty[0].line.stream, texts(&chatty)[lines]), (LogStream::Host, "2999"));
        let (all, _) = journal.listen(None);
        assert_eq!(all.len(), quiet.len() + chatty.len());
        assert_eq!((texts(&all)[0], texts(&all)[all.len() - 1]), ("first", "last"));
        assert_eq!(follows.recv().await.unwrap().line.text, "1000");
    }
}
