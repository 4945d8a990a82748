//! Detects changes to configuration files by polling their metadata.

use orbweave_model::Wall;
use orbweave_platform::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

/// The files from which a configuration was read, each with its metadata from just before it was read.
#[derive(Debug, Clone, Default)]
pub struct FileWatch {
    files: Vec<(PathBuf, Option<FileVersion>)>,
}

impl FileWatch {
    /// Adds a file, which need not exist. Call this before reading the file, so that no change is missed.
    pub fn add(&mut self, path: &Path) {
        self.files.push((path.to_owned(), FileVersion::read(path)));
    }

    /// Returns whether one of the files was empty.
    pub fn has_empty_file(&self) -> bool {
        self.versions().any(|version| version.length == 0)
    }

    /// Returns when the newest of the files was written.
    pub fn written_at(&self) -> Wall {
        self.versions().map(FileVersion::written_at).max().unwrap_or_default()
    }

    /// If a file has changed, calls `read` on a blocking thread with an empty watch, to which it must add its
    /// files. If those change again within `quiet_period`, they were half-written: the result is discarded, and
    /// the next call reads them again.
    pub async fn reload_if_changed<T: Send + 'static>(
        &mut self,
        quiet_period: Duration,
        read: impl FnOnce(&mut Self) -> T + Send + 'static,
    ) -> Option<T> {
        let before = self.clone();
        let reload = move || {
            let mut watch = Self::default();
            let value = before.has_changed().then(|| read(&mut watch))?;
            Some((watch, value))
        };
        let (watch, value) = spawn_blocking(reload).await.ok()??;
        sleep(quiet_period).await;
        *self = spawn_blocking(move || (!watch.has_changed()).then_some(watch)).await.ok()??;
        Some(value)
    }

    fn has_changed(&self) -> bool {
        self.files.iter().any(|(path, version)| FileVersion::read(path) != *version)
    }

    fn versions(&self) -> impl Iterator<Item = &FileVersion> {
        self.files.iter().filter_map(|(_, version)| version.as_ref())
    }
}

/// The metadata that differs after a file was written or replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct FileVersion {
    inode: u64,
    length: u64,
    modified_at: Option<SystemTime>,
    /// The time of the inode's last change, in seconds and nanoseconds. It is zero on Windows.
    changed_at: (i64, i64),
}

impl FileVersion {
    fn read(path: &Path) -> Option<Self> {
        let meta = std::fs::metadata(path).ok()?;
        let changed_at = (meta.ctime(), meta.ctime_nsec());
        Some(Self { inode: meta.ino(), length: meta.len(), modified_at: meta.modified().ok(), changed_at })
    }

    /// Returns the modification time, but no later than the inode's last change: a copy may keep a time from
    /// another machine's clock.
    fn written_at(&self) -> Wall {
        let modified = self.modified_at.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        let modified_ms = modified.and_then(|since| u64::try_from(since.as_millis()).ok());
        let (seconds, nanos) = self.changed_at;
        let changed_ms = u64::try_from(seconds.saturating_mul(1_000).saturating_add(nanos / 1_000_000));
        Wall(modified_ms.into_iter().chain(changed_ms.ok().filter(|ms| *ms > 0)).min().unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reloads `path`, and writes `next` to it right after reading it.
    async fn reload(watch: &mut FileWatch, path: &Path, next: Option<&'static str>) -> Option<String> {
        let path = path.to_owned();
        let read = move |watch: &mut FileWatch| {
            watch.add(&path);
            let text = std::fs::read_to_string(&path).unwrap_or_else(|_| "missing".to_owned());
            if let Some(next) = next {
                std::fs::write(&path, next).unwrap();
            }
            text
        };
        watch.reload_if_changed(Duration::ZERO, read).await
    }

    #[tokio::test]
    async fn each_version_is_reported_once_unless_it_is_still_being_written() {
        let dir = tempfile::tempdir().unwrap();
        let (path, mut watch) = (dir.path().join("file"), FileWatch::default());
        watch.add(&path);
        assert_eq!(reload(&mut watch, &path, None).await, None);
        std::fs::write(&path, "half").unwrap();
        assert_eq!(reload(&mut watch, &path, Some("half and half")).await, None);
        assert_eq!(reload(&mut watch, &path, None).await.as_deref(), Some("half and half"));
        assert_eq!(reload(&mut watch, &path, None).await, None);
        std::fs::remove_file(&path).unwrap();
        assert_eq!(reload(&mut watch, &path, None).await.as_deref(), Some("missing"));
    }

    #[test]
    fn modification_time_in_the_future_is_limited_to_the_last_change() {
        let version = |modified_s, changed_s| FileVersion {
            inode: 1,
            length: 1,
            modified_at: Some(UNIX_EPOCH + Duration::from_secs(modified_s)),
            changed_at: (changed_s, 0),
        };
        let times = [version(5, 7), version(9, 7), version(9, 0)].map(|version| version.written_at().0);
        assert_eq!(times, [5_000, 7_000, 9_000]);
    }
}
