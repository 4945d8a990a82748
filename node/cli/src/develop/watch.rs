//! Detects changes to a project's files by polling.
//!
//! Files are compared by content, so a build that rewrites a lock file unchanged does not start another build.
//! The manifest's modification time counts too, which lets `touch` force a build.

use super::source::Source;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::watch;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The coarsest resolution of modification times. A file that is younger than this can change again without a
/// new modification time.
const TIMESTAMP_RESOLUTION: Duration = Duration::from_secs(2);

/// A state of the project's files.
#[derive(Clone)]
pub(super) struct Change {
    /// 1 for the initial state, and one more for each change.
    pub number: u64,
    /// The time of the change.
    pub at: Instant,
    /// One of the changed files, or `None` for the initial state.
    pub path: Option<PathBuf>,
}

/// Watches one project.
pub(super) struct Watcher {
    dir: PathBuf,
    manifest: PathBuf,
    last_scan: Mutex<Scan>,
    changes: watch::Sender<Change>,
}

struct Scan {
    started_at: Instant,
    files: BTreeMap<PathBuf, FileState>,
}

#[derive(Clone, Copy)]
struct FileState {
    length: u64,
    modified: Option<SystemTime>,
    /// `None` if the file cannot be read.
    content: Option<blake3::Hash>,
    /// Whether a later change is certain to alter `modified`.
    is_settled: bool,
}

impl Watcher {
    /// Records the initial state of the project in `dir`.
    pub fn new(dir: &Path, manifest: PathBuf) -> Arc<Self> {
        let now = Instant::now();
        let watcher = Self {
            dir: dir.to_owned(),
            manifest,
            last_scan: Mutex::new(Scan { started_at: now, files: BTreeMap::new() }),
            changes: watch::Sender::new(Change { number: 0, at: now, path: None }),
        };
        watcher.scan(Instant::now());
        watcher.changes.send_replace(Change { number: 1, at: now, path: None });
        Arc::new(watcher)
    }

    /// Returns the latest change, after looking at the files.
    pub async fn check(self: &Arc<Self>) -> Change {
        let (watcher, now) = (Arc::clone(self), Instant::now());
        let _ = tokio::task::spawn_blocking(move || watcher.scan(now)).await;
        self.changes.borrow().clone()
    }

    /// Completes when there is a later change than `change`.
    pub async fn changed_since(self: &Arc<Self>, change: &Change) {
        let mut changes = self.changes.subscribe();
        while self.check().await.number == change.number {
            let _ = tokio::time::timeout(POLL_INTERVAL, changes.changed()).await;
        }
    }

    /// Compares the files with the last scan, unless that one started after `requested_at`.
    fn scan(&self, requested_at: Instant) {
        let mut last = self.last_scan.lock().unwrap_or_else(PoisonError::into_inner);
        if last.started_at > requested_at {
            return;
        }
        let started_at = Instant::now();
        let listed = Source::open(&self.dir).and_then(|source| source.files());
        // While the manifest is invalid, the files that were known remain watched.
        let mut paths = listed.unwrap_or_else(|_| last.files.keys().cloned().collect());
        paths.push(self.manifest.clone());
        paths.sort();
        paths.dedup();
        let read = |path: PathBuf| FileState::read(&path, last.files.get(&path)).map(|state| (path, state));
        let files: BTreeMap<PathBuf, FileState> = paths.into_iter().filter_map(read).collect();
        let differs = |path: &&PathBuf| match (files.get(*path), last.files.get(*path)) {
            (Some(new), Some(old)) => {
                new.content != old.content || (**path == self.manifest && new.modified != old.modified)
            }
            _ => true,
        };
        if let Some(path) = files.keys().chain(last.files.keys()).find(differs) {
            let age = files.get(path).and_then(|file| file.modified?.elapsed().ok()).unwrap_or_default();
            let at = Instant::now().checked_sub(age).unwrap_or(started_at).max(last.started_at);
            let path = Some(path.strip_prefix(&self.dir).unwrap_or(path).to_owned());
            self.changes.send_modify(|change| *change = Change { number: change.number + 1, at, path });
        }
        *last = Scan { started_at, files };
    }
}

impl FileState {
    /// Returns the state of a regular file, or `None` if there is none at `path`.
    fn read(path: &Path, known: Option<&Self>) -> Option<Self> {
        let metadata = fs::metadata(path).ok().filter(fs::Metadata::is_file)?;
        let (length, modified) = (metadata.len(), metadata.modified().ok());
        if let Some(known) =
            known.filter(|old| old.is_settled && (old.length, old.modified) == (length, modified))
        {
            return Some(*known);
        }
        let age = modified.map(|modified| modified.elapsed().unwrap_or_else(|future| future.duration()));
        let content =
            File::open(path).and_then(|file| Ok(blake3::Hasher::new().update_reader(file)?.finalize())).ok();
        let is_settled = content.is_some() && age.is_some_and(|age| age > TIMESTAMP_RESOLUTION);
        Some(Self { length, modified, content, is_settled })
    }
}
