//! A buffer of recent guest logs, limited in bytes. When the buffer is full, the workload that uses the most
//! space loses its oldest lines, so a verbose workload does not evict the lines of others.

use orbweave_api::log::LogEntry;
use orbweave_api::types::{LogLine, LogStream};
use orbweave_model::WorkloadName;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, PoisonError};
use tokio::sync::broadcast;

/// Maximum number of log lines queued for a subscriber. A subscriber that falls further behind misses lines,
/// and is notified of the gap.
const SUBSCRIBER_LAG_MAX: usize = 4_096;
/// The IDs of restored long lines start here, because each process numbers its own from the beginning.
const FIRST_RESTORED_LINE_ID: u64 = 1 << 52;

/// A bounded buffer of guest log lines, which also passes new lines to subscribers.
pub struct GuestLogBuffer {
    retained_logs: Mutex<RetainedLogs>,
    bytes_max: usize,
    sender: broadcast::Sender<LogEntry>,
}

#[derive(Default)]
struct RetainedLogs {
    by_workload: BTreeMap<WorkloadName, WorkloadLog>,
    total_bytes: usize,
    next_sequence_number: u64,
}

/// The retained log lines of one workload, each with its sequence number among the lines of all workloads.
#[derive(Default)]
struct WorkloadLog {
    entries: VecDeque<(u64, LogEntry)>,
    total_bytes: usize,
    evicted_line_count: u64,
}

impl GuestLogBuffer {
    /// Creates a buffer that retains about `bytes_max` bytes.
    pub fn new(bytes_max: usize) -> Self {
        let sender = broadcast::channel(SUBSCRIBER_LAG_MAX).0;
        Self { retained_logs: Mutex::default(), bytes_max, sender }
    }

    /// Appends a log entry and sends it to subscribers.
    pub fn push(&self, entry: LogEntry) {
        let mut retained = self.retained_logs.lock().unwrap_or_else(PoisonError::into_inner);
        let (size, count) = (entry.size(), retained.next_sequence_number);
        retained.next_sequence_number += 1;
        retained.total_bytes += size;
        let log = retained.by_workload.entry(entry.line.workload.clone()).or_default();
        log.total_bytes += size;
        log.entries.push_back((count, entry.clone()));
        if retained.total_bytes > self.bytes_max {
            // Evict more than necessary, so that not every line causes an eviction.
            retained.shrink_to(self.bytes_max - self.bytes_max / 8);
        }
        // Send under the lock, so that a new subscriber receives every line exactly once.
        let _ = self.sender.send(entry);
    }

    /// Appends the entries of earlier processes, and returns the next sequence number.
    pub(super) fn restore(&self, entries: Vec<LogEntry>) -> u64 {
        let (mut ids, count) = (BTreeMap::new(), entries.len() as u64);
        for (index, mut entry) in (0..).zip(entries) {
            if let Some(old) = entry.piece_of {
                entry.piece_of = Some(*ids.entry(old).or_insert(FIRST_RESTORED_LINE_ID + index));
                if !entry.continues {
                    ids.remove(&old);
                }
            }
            self.push(entry);
        }
        count
    }

    /// Returns the retained entries from a sequence number on, and the next number.
    pub(super) fn entries_from(&self, first: u64) -> (Vec<LogEntry>, u64) {
        let retained = self.retained_logs.lock().unwrap_or_else(PoisonError::into_inner);
        let logs = retained.by_workload.values();
        let mut entries: Vec<_> =
            logs.flat_map(|log| log.entries.iter().rev().take_while(|(at, _)| *at >= first)).collect();
        entries.sort_unstable_by_key(|(at, _)| *at);
        (entries.into_iter().map(|(_, entry)| entry.clone()).collect(), retained.next_sequence_number)
    }

    /// Returns the retained log lines of one workload or of all workloads, oldest first, and a receiver for
    /// all later lines. If older lines were evicted, the result includes a notice from the host that gives
    /// their number.
    pub fn subscribe(
        &self,
        workload: Option<&WorkloadName>,
    ) -> (Vec<LogEntry>, broadcast::Receiver<LogEntry>) {
        let retained = self.retained_logs.lock().unwrap_or_else(PoisonError::into_inner);
        let mut entries = Vec::new();
        for (name, log) in &retained.by_workload {
            if workload.is_some_and(|workload| workload != name) {
                continue;
            }
            if let Some((at, first)) = log.entries.front().filter(|_| log.evicted_line_count > 0) {
                let text = format!("{} earlier lines were discarded", log.evicted_line_count);
                entries.push((*at, create_node_log_entry(&first.line, text)));
            }
            entries.extend(log.entries.iter().cloned());
        }
        // The sort is stable, so an eviction notice precedes the line with the same sequence number.
        entries.sort_by_key(|(at, _)| *at);
        (entries.into_iter().map(|(_, entry)| entry).collect(), self.sender.subscribe())
    }
}

impl RetainedLogs {
    fn shrink_to(&mut self, bytes: usize) {
        while self.total_bytes > bytes {
            let Some(log) = self.by_workload.values_mut().max_by_key(|log| log.total_bytes) else { return };
            // Evict at most half, because another workload may then use more space.
            let floor = log.total_bytes / 2;
            while self.total_bytes > bytes && log.total_bytes > floor {
                let Some((_, entry)) = log.entries.pop_front() else { return };
                let mut size = entry.size();
                if entry.continues {
                    // Also evict the line's other chunks, which would look like a complete line.
                    let is_rest = |other: &LogEntry| other.piece_of == entry.piece_of;
                    let rest = log.entries.iter().filter(|(_, other)| is_rest(other));
                    size += rest.map(|(_, other)| other.size()).sum::<usize>();
                    log.entries.retain(|(_, other)| !is_rest(other));
                }
                log.total_bytes -= size;
                self.total_bytes -= size;
                log.evicted_line_count += 1;
            }
        }
    }
}

/// Creates a log line that the host emits with the given text. Its other fields are copied from `guest_line`.
pub fn create_node_log_entry(guest_line: &LogLine, text: String) -> LogEntry {
    LogLine { stream: LogStream::Host, text, ..guest_line.clone() }.into()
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
    async fn verbose_workload_evicts_only_its_own_lines_with_a_notice() {
        let journal = GuestLogBuffer::new(100 * entry("chatty", "1000").size());
        journal.push(entry("quiet", "first"));
        let (_, mut receiver) = journal.subscribe(None);
        for n in 1_000..3_000 {
            journal.push(entry("chatty", &n.to_string()));
        }
        journal.push(entry("quiet", "last"));
        let (quiet, _) = journal.subscribe(Some(&"quiet".parse().unwrap()));
        assert_eq!(texts(&quiet), ["first", "last"]);
        let (chatty, _) = journal.subscribe(Some(&"chatty".parse().unwrap()));
        let lines = chatty.len() - 1;
        assert!((80..100).contains(&lines), "{lines}");
        let eviction_notice = format!("{} earlier lines were discarded", 2_000 - lines);
        assert_eq!(texts(&chatty)[..2], [&eviction_notice, &(3_000 - lines).to_string()]);
        assert_eq!((chatty[0].line.stream, texts(&chatty)[lines]), (LogStream::Host, "2999"));
        let (all, _) = journal.subscribe(None);
        assert_eq!(all.len(), quiet.len() + chatty.len());
        assert_eq!((texts(&all)[0], texts(&all)[all.len() - 1]), ("first", "last"));
        assert_eq!(receiver.recv().await.unwrap().line.text, "1000");
    }
}
