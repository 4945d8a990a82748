//! Keeps the retained events and guest logs on disk, so that they survive a restart.
//!
//! Each has a file with one JSON object per line. New entries are appended periodically. A file that has grown too large
//! is replaced by the entries that are retained in memory, so the same policy decides what is kept.

use super::{EventLog, GuestLogBuffer, SharedFailureReason};
use crate::disk::check_free_space;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// Interval between saves. A crash loses the entries of that time.
const SAVE_INTERVAL: Duration = Duration::from_secs(5);
/// Interval after a save has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
const LOG_FILE_BYTES_MAX: u64 = 64 << 20;
const EVENT_FILE_BYTES_MAX: u64 = 4 << 20;

/// The files of the events and the guest logs.
pub struct Archive {
    events: (EventLog, ArchiveFile),
    logs: (Arc<GuestLogBuffer>, ArchiveFile),
}

struct ArchiveFile {
    path: PathBuf,
    bytes_max: u64,
    /// The sequence number of the first entry that is not saved.
    next_unsaved: u64,
    /// Whether the file ends with a complete line, and holds all entries before `next_unsaved`.
    can_append: bool,
}

impl Archive {
    /// Restores the saved entries. Damaged lines are skipped.
    pub fn open(dir: &Path, events: EventLog, logs: Arc<GuestLogBuffer>) -> Self {
        let file = |name, bytes_max| ArchiveFile {
            path: dir.join(name),
            bytes_max,
            next_unsaved: 0,
            can_append: false,
        };
        let (mut event_file, mut log_file) =
            (file("events.jsonl", EVENT_FILE_BYTES_MAX), file("logs.jsonl", LOG_FILE_BYTES_MAX));
        let saved = event_file.read();
        event_file.next_unsaved = events.restore(saved);
        let saved = log_file.read();
        log_file.next_unsaved = logs.restore(saved);
        Self { events: (events, event_file), logs: (logs, log_file) }
    }

    /// Saves new entries until `stop` is cancelled, and then once more. Sets `fault` while saves fail.
    pub async fn save_until(mut self, stop: CancellationToken, fault: SharedFailureReason) {
        let mut was_failing = false;
        loop {
            let is_last = timeout(if was_failing { RETRY_INTERVAL } else { SAVE_INTERVAL }, stop.cancelled())
                .await
                .is_ok();
            let Ok((result, archive)) = spawn_blocking(move || (self.save(), self)).await else { return };
            if let (Err(error), false) = (&result, was_failing) {
                tracing::warn!(
                    "cannot save logs and events, so a restart would lose the newest ones: {error}"
                );
            }
            (self, was_failing) = (archive, result.is_err());
            fault.set(result.err().map(|error| error.to_string()));
            if is_last {
                return;
            }
        }
    }

    fn save(&mut self) -> io::Result<()> {
        let Self { events: (events, event_file), logs: (logs, log_file) } = self;
        event_file
            .save(|first| events.entries_from(first))
            .and(log_file.save(|first| logs.entries_from(first)))
    }
}

impl ArchiveFile {
    fn read<T: DeserializeOwned>(&mut self) -> Vec<T> {
        let Ok(file) = File::open(&self.path) else { return Vec::new() };
        let (mut reader, mut line) = (BufReader::new(file.take(self.bytes_max)), Vec::new());
        let mut entries = Vec::new();
        while reader.read_until(b'\n', &mut line).is_ok_and(|length| length > 0) {
            entries.extend(serde_json::from_slice(&line).ok());
            self.can_append = line.ends_with(b"\n");
            line.clear();
        }
        entries
    }

    /// Saves the new entries. `entries_from` returns those from a sequence number on, and the next number.
    fn save<T: Serialize>(&mut self, entries_from: impl Fn(u64) -> (Vec<T>, u64)) -> io::Result<()> {
        let (entries, next) = entries_from(self.next_unsaved);
        if entries.is_empty() {
            return Ok(());
        }
        let lines = newest_lines(&entries, self.bytes_max);
        let added: u64 = lines.iter().map(|line| line.len() as u64).sum();
        let fits = fs::metadata(&self.path).is_ok_and(|file| file.len() + added <= self.bytes_max);
        self.next_unsaved = if std::mem::take(&mut self.can_append) && fits {
            self.write_lines(&File::options().append(true).open(&self.path)?, &lines)?;
            next
        } else {
            let (entries, next) = entries_from(0);
            self.replace(&newest_lines(&entries, self.bytes_max / 4 * 3))?;
            next
        };
        self.can_append = true;
        Ok(())
    }

    /// Writes lines, unless they would take the space that the database needs.
    fn write_lines(&self, file: &File, lines: &[Vec<u8>]) -> io::Result<()> {
        let bytes = lines.iter().map(|line| line.len() as u64).sum();
        check_free_space(self.path.parent().unwrap_or(&self.path), bytes).map_err(io::Error::other)?;
        let mut writer = BufWriter::new(file);
        lines.iter().try_for_each(|line| writer.write_all(line))?;
        writer.flush()
    }

    fn replace(&self, lines: &[Vec<u8>]) -> io::Result<()> {
        let dir = self.path.parent().ok_or(io::ErrorKind::NotFound)?;
        // The state directory itself may have been removed.
        fs::create_dir(dir).or_else(|error| if dir.is_dir() { Ok(()) } else { Err(error) })?;
        // A fixed name, so that crashes leave at most one such file behind.
        let temporary = self.path.with_extension("new");
        let _ = fs::remove_file(&temporary);
        let name = temporary.file_name().unwrap_or_default();
        let file = tempfile::Builder::new().prefix(name).rand_bytes(0).tempfile_in(dir)?;
        self.write_lines(file.as_file(), lines)?;
        file.as_file().sync_data()?;
        file.persist(&self.path)?;
        Ok(())
    }
}

/// Encodes as many of the last entries as fit into `bytes_max`, oldest first.
fn newest_lines<T: Serialize>(entries: &[T], mut bytes_max: u64) -> Vec<Vec<u8>> {
    let encode = |entry: &T| {
        let mut line = serde_json::to_vec(entry).ok()?;
        line.push(b'\n');
        bytes_max = bytes_max.checked_sub(line.len() as u64)?;
        Some(line)
    };
    let mut lines: Vec<Vec<u8>> = entries.iter().rev().map_while(encode).collect();
    lines.reverse();
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(dir: &Path) -> (ArchiveFile, Vec<u64>) {
        let mut file =
            ArchiveFile { path: dir.join("a/b.jsonl"), bytes_max: 400, next_unsaved: 0, can_append: false };
        let entries = file.read();
        file.next_unsaved = entries.len() as u64;
        (file, entries)
    }

    fn save(file: &mut ArchiveFile, all: &[u64]) {
        file.save(|first| (all[first as usize..].to_vec(), all.len() as u64)).unwrap();
    }

    #[test]
    fn the_newest_entries_are_kept_once_and_within_the_limit() {
        let dir = tempfile::tempdir().unwrap();
        let (mut file, mut all) = open(dir.path());
        for number in 100..400 {
            all.push(number);
            save(&mut file, &all);
            let saved = open(dir.path()).1;
            assert!(all.ends_with(&saved) && (all.len().min(75)..=100).contains(&saved.len()), "{saved:?}");
        }
    }

    #[test]
    fn a_damaged_line_and_a_torn_end_lose_nothing_else() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("a")).unwrap();
        fs::write(dir.path().join("a/b.jsonl"), b"1\n\xff\n3\n[4").unwrap();
        let (mut file, mut all) = open(dir.path());
        all.push(5);
        save(&mut file, &all);
        assert_eq!(open(dir.path()).1, [1, 3, 5]);
    }
}
