//! Selects the cache directory for a runtime: the shared directory, the runtime's private one, or none.

use super::{CompilationCache, parse_file_name, shared};
use crate::config::RuntimeConfig;
use crate::limit;
use orbweave_model::Hash;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use std::{fs, io};

/// The candidate directories for caching compiled components.
pub(crate) struct CacheDirs {
    shared_dir: Option<PathBuf>,
    private_dir: PathBuf,
    private_mac_key: [u8; 32],
    /// The most recent warning, kept to avoid logging it repeatedly.
    last_warning: Mutex<Option<String>>,
    /// The cache key of each component that this runtime loaded.
    cache_keys_by_component: Mutex<BTreeMap<Hash, Hash>>,
}

impl CacheDirs {
    /// Creates a `CacheDirs` that uses only the runtime's private directory. Fails if that directory cannot
    /// be created or read.
    pub(crate) fn with_private_dir_only(config: &RuntimeConfig) -> io::Result<Self> {
        let store = Self::new(config, None);
        store.open_private()?.evict_to_size_limit(None)?;
        Ok(store)
    }

    /// Creates a `CacheDirs` that prefers the shared directory `dir` over the runtime's private directory. If
    /// the shared directory is usable, removes old cache files from the private directory.
    pub(crate) fn with_shared_dir(config: &RuntimeConfig, dir: Option<PathBuf>) -> Self {
        let store = Self::new(config, dir);
        if store.open_usable_cache().is_some_and(|cache| !is_same_dir(&cache.dir, &store.private_dir)) {
            let leftovers =
                fs::read_dir(&store.private_dir).into_iter().flatten().flatten().map(|entry| entry.path());
            leftovers
                .filter(|path| parse_file_name(path).is_some())
                .for_each(|path| drop(fs::remove_file(path)));
        }
        store
    }

    fn new(config: &RuntimeConfig, shared: Option<PathBuf>) -> Self {
        let (private_dir, private_mac_key) = (config.cache_dir.clone(), config.mac_key);
        Self {
            shared_dir: shared,
            private_dir,
            private_mac_key,
            last_warning: Mutex::default(),
            cache_keys_by_component: Mutex::default(),
        }
    }

    /// Records the cache key of a component.
    pub(crate) fn record_cache_key(&self, component: Hash, key: Hash) {
        self.cache_keys_by_component.lock().unwrap_or_else(PoisonError::into_inner).insert(component, key);
    }

    /// Marks the cached machine code of the `live` components as used, and removes cached code that has not
    /// been used for `unused_for`.
    pub(crate) fn remove_unused_entries(&self, live: &BTreeSet<Hash>, unused_for: Duration) {
        let mut keys = self.cache_keys_by_component.lock().unwrap_or_else(PoisonError::into_inner);
        keys.retain(|component, _| live.contains(component));
        let needed = keys.values().copied().collect();
        drop(keys);
        if let Some(Err(error)) =
            self.open_usable_cache().map(|cache| cache.remove_unused_entries(&needed, unused_for))
        {
            tracing::warn!(%error, "cannot remove unused compiled components");
        }
    }

    /// Opens the first usable cache directory, if any. The choice is made again for each component, because
    /// caches may be cleared and disks may fill up while a node runs.
    pub(crate) fn open_usable_cache(&self) -> Option<CompilationCache> {
        let mut problems = Vec::new();
        let cache = self.open_first_usable(&mut problems);
        let warning = (!problems.is_empty()).then(|| match &cache {
            Some(cache) => {
                format!("compiled components are cached in {}: {}", cache.dir.display(), problems.join("; "))
            }
            None => format!("compiled components are not cached: {}", problems.join("; ")),
        });
        let mut last = self.last_warning.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(warning) = warning.as_ref().filter(|&new| last.as_ref() != Some(new)) {
            tracing::warn!("{warning}");
        }
        *last = warning;
        cache
    }

    fn open_first_usable(&self, problems: &mut Vec<String>) -> Option<CompilationCache> {
        if let Some(dir) = &self.shared_dir {
            match shared::load_or_create_mac_key(dir, &self.private_mac_key) {
                Ok(mac_key) => {
                    return Some(CompilationCache {
                        dir: dir.clone(),
                        mac_key,
                        bytes_max: limit::CACHE_BYTES_MAX,
                    });
                }
                Err(unusable) => problems.push(unusable.to_string()),
            }
        }
        let unusable = |error: &io::Error| {
            problems.push(format!("cannot create {}: {error}", self.private_dir.display()))
        };
        self.open_private().inspect_err(unusable).ok()
    }

    fn open_private(&self) -> io::Result<CompilationCache> {
        CompilationCache::open(&self.private_dir, self.private_mac_key, limit::CACHE_BYTES_MAX)
    }
}

fn is_same_dir(one: &std::path::Path, other: &std::path::Path) -> bool {
    matches!((one.canonicalize(), other.canonicalize()), (Ok(one), Ok(other)) if one == other)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;

    fn config(private_dir: &std::path::Path) -> RuntimeConfig {
        RuntimeConfig {
            cache_dir: private_dir.to_owned(),
            mac_key: [3; 32],
            compiler: "compiler".into(),
            compile_memory_bytes: 1,
            compile_time: Duration::from_secs(1),
            instances_max: 1,
        }
    }

    #[test]
    fn falls_back_to_the_private_directory_and_then_to_no_cache() {
        let temp = tempfile::tempdir().unwrap();
        let [shared, private_dir, file] = ["shared", "own", "file"].map(|name| temp.path().join(name));
        let dir_of = |store: &CacheDirs| store.open_usable_cache().map(|cache| cache.dir);
        let store = CacheDirs::with_shared_dir(&config(&private_dir), Some(shared.clone()));
        assert_eq!(dir_of(&store), Some(shared.clone()));
        fs::set_permissions(&shared, Permissions::from_mode(0o777)).unwrap();
        assert_eq!(dir_of(&store), Some(private_dir));
        assert!(store.last_warning.lock().unwrap().as_ref().unwrap().contains("chmod go-w"));
        // The directory is fixed or cleared while the node runs.
        fs::remove_dir_all(&shared).unwrap();
        assert_eq!(dir_of(&store), Some(shared.clone()));
        fs::write(&file, "").unwrap();
        assert_eq!(
            dir_of(&CacheDirs::with_shared_dir(&config(&file.join("own")), Some(file.join("shared")))),
            None
        );
        assert!(CacheDirs::with_private_dir_only(&config(&file.join("own"))).is_err());
    }

    #[test]
    fn private_cache_files_are_removed_once_the_shared_directory_is_usable() {
        let temp = tempfile::tempdir().unwrap();
        let [shared, private_dir] = ["shared", "own"].map(|name| temp.path().join(name));
        let key = Hash([5; 32]);
        let before =
            CacheDirs::with_private_dir_only(&config(&private_dir)).unwrap().open_usable_cache().unwrap();
        before.put(&key, b"code").unwrap();
        fs::write(private_dir.join("notes"), "").unwrap();
        CacheDirs::with_shared_dir(&config(&private_dir), Some(shared));
        assert_eq!(before.get(&key), None);
        assert!(private_dir.join("notes").exists());
        // Nothing is removed if the shared and private directories are the same.
        let store = CacheDirs::with_shared_dir(&config(&private_dir), Some(private_dir.clone()));
        store.open_usable_cache().unwrap().put(&key, b"code").unwrap();
        let again = CacheDirs::with_shared_dir(&config(&private_dir), Some(private_dir.clone()));
        assert_eq!(again.open_usable_cache().unwrap().get(&key).as_deref(), Some(&b"code"[..]));
    }
}
