//! Removes compiled components that no node uses.
//!
//! Nodes that share a directory do not coordinate. Each one refreshes the modification time of the files that
//! it needs, and removes files that no node has refreshed.

use super::{CACHE_FILE_SUFFIX, CompilationCache, parse_file_name};
use orbweave_model::Hash;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::time::{Duration, SystemTime};

impl CompilationCache {
    /// Refreshes the modification time of the cache files whose keys are in `needed`, and removes other cache
    /// files that have not been used for `unused_for`.
    pub(super) fn remove_unused_entries(
        &self,
        needed: &BTreeSet<Hash>,
        unused_for: Duration,
    ) -> io::Result<()> {
        for entry in fs::read_dir(&self.dir)?.flatten() {
            let path = entry.path();
            let Some((key, CACHE_FILE_SUFFIX)) = parse_file_name(&path) else { continue };
            let age = || entry.metadata().ok()?.modified().ok()?.elapsed().ok();
            // Another node may remove the file at any moment.
            if needed.contains(&key) {
                let _ = File::open(&path).and_then(|file| file.set_modified(SystemTime::now()));
            } else if age().is_some_and(|age| age >= unused_for) {
                let _ = fs::remove_file(&path);
            }
        }
        self.evict_to_size_limit(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_stays_while_any_node_needs_it() {
        let dir = tempfile::tempdir().unwrap();
        let cache = CompilationCache::open(dir.path(), [1; 32], u64::MAX).unwrap();
        let [ours, theirs, unused, recent] = [1, 2, 3, 4].map(|n| Hash([n; 32]));
        let hour = Duration::from_secs(3_600);
        for (key, age) in [(ours, 2 * hour), (theirs, 2 * hour), (unused, 2 * hour), (recent, hour / 2)] {
            cache.put(&key, b"code").unwrap();
            File::open(cache.entry_path(&key)).unwrap().set_modified(SystemTime::now() - age).unwrap();
        }
        cache.remove_unused_entries(&BTreeSet::from([theirs]), Duration::MAX).unwrap();
        cache.remove_unused_entries(&BTreeSet::from([ours]), hour).unwrap();
        let exist = [ours, theirs, unused, recent].map(|key| cache.entry_path(&key).exists());
        assert_eq!(exist, [true, true, false, true]);
    }
}
