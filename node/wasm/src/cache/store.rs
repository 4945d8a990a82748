//! Which directory a runtime uses: the one that nodes share, or its own, or none.

use super::{Cache, parts_of_name, shared};
use crate::config::RuntimeConfig;
use crate::limit;
use orbweave_model::Hash;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use std::{fs, io};

/// Where compiled components may be kept.
pub(crate) struct Store {
    shared: Option<PathBuf>,
    own: PathBuf,
    own_key: [u8; 32],
    /// What was complained of last, so that it is said once.
    complaint: Mutex<Option<String>>,
    /// The cache key of each component that this runtime loaded.
    keys: Mutex<BTreeMap<Hash, Hash>>,
}

impl Store {
    /// The runtime's own directory alone, which must be there.
    pub(crate) fn own(config: &RuntimeConfig) -> io::Result<Self> {
        let store = Self::new(config, None);
        store.open_own()?.tidy(None)?;
        Ok(store)
    }

    /// A directory that nodes share. Where it cannot be used, the runtime's own takes its place,
    /// and otherwise what that holds from before is removed.
    pub(crate) fn shared(config: &RuntimeConfig, dir: Option<PathBuf>) -> Self {
        let store = Self::new(config, dir);
        if store.open().is_some_and(|cache| !is_same(&cache.dir, &store.own)) {
            let left = fs::read_dir(&store.own).into_iter().flatten().flatten().map(|entry| entry.path());
            left.filter(|path| parts_of_name(path).is_some()).for_each(|path| drop(fs::remove_file(path)));
        }
        store
    }

    fn new(config: &RuntimeConfig, shared: Option<PathBuf>) -> Self {
        let (own, own_key) = (config.cache_dir.clone(), config.mac_key);
        Self { shared, own, own_key, complaint: Mutex::default(), keys: Mutex::default() }
    }

    /// Records the cache key of a component.
    pub(crate) fn note_key(&self, component: Hash, key: Hash) {
        self.keys.lock().unwrap_or_else(PoisonError::into_inner).insert(component, key);
    }

    /// Marks the compiled forms of `live` components as used, and removes others that were unused for `unused_for`.
    pub(crate) fn reclaim(&self, live: &BTreeSet<Hash>, unused_for: Duration) {
        let mut keys = self.keys.lock().unwrap_or_else(PoisonError::into_inner);
        keys.retain(|component, _| live.contains(component));
        let needed = keys.values().copied().collect();
        drop(keys);
        if let Some(Err(error)) = self.open().map(|cache| cache.reclaim(&needed, unused_for)) {
            tracing::warn!(%error, "cannot remove unused compiled components");
        }
    }

    /// The directory that can be used now. Asked for each component: people empty caches while
    /// nodes run, and disks fill up.
    pub(crate) fn open(&self) -> Option<Cache> {
        let mut why = Vec::new();
        let cache = self.choose(&mut why);
        let complaint = (!why.is_empty()).then(|| match &cache {
            Some(cache) => {
                format!("compiled components are kept in {}: {}", cache.dir.display(), why.join("; "))
            }
            None => format!("compiled components are not kept: {}", why.join("; ")),
        });
        let mut last = self.complaint.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(complaint) = complaint.as_ref().filter(|&new| last.as_ref() != Some(new)) {
            tracing::warn!("{complaint}");
        }
        *last = complaint;
        cache
    }

    fn choose(&self, why: &mut Vec<String>) -> Option<Cache> {
        if let Some(dir) = &self.shared {
            match shared::key(dir, &self.own_key) {
                Ok(mac_key) => {
                    return Some(Cache { dir: dir.clone(), mac_key, bytes_max: limit::CACHE_BYTES_MAX });
                }
                Err(unusable) => why.push(unusable.to_string()),
            }
        }
        let unusable = |error: &io::Error| why.push(format!("cannot make {}: {error}", self.own.display()));
        self.open_own().inspect_err(unusable).ok()
    }

    fn open_own(&self) -> io::Result<Cache> {
        Cache::open(&self.own, self.own_key, limit::CACHE_BYTES_MAX)
    }
}

fn is_same(one: &std::path::Path, other: &std::path::Path) -> bool {
    matches!((one.canonicalize(), other.canonicalize()), (Ok(one), Ok(other)) if one == other)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;

    fn config(own: &std::path::Path) -> RuntimeConfig {
        RuntimeConfig {
            cache_dir: own.to_owned(),
            mac_key: [3; 32],
            compiler: "compiler".into(),
            compile_memory_bytes: 1,
            compile_time: Duration::from_secs(1),
            instances_max: 1,
        }
    }

    #[test]
    fn the_own_directory_serves_where_the_shared_one_cannot_and_none_where_neither_can() {
        let temp = tempfile::tempdir().unwrap();
        let [shared, own, file] = ["shared", "own", "file"].map(|name| temp.path().join(name));
        let dir_of = |store: &Store| store.open().map(|cache| cache.dir);
        let store = Store::shared(&config(&own), Some(shared.clone()));
        assert_eq!(dir_of(&store), Some(shared.clone()));
        fs::set_permissions(&shared, Permissions::from_mode(0o777)).unwrap();
        assert_eq!(dir_of(&store), Some(own));
        assert!(store.complaint.lock().unwrap().as_ref().unwrap().contains("chmod go-w"));
        // Mended, or emptied, while the node runs.
        fs::remove_dir_all(&shared).unwrap();
        assert_eq!(dir_of(&store), Some(shared.clone()));
        fs::write(&file, "").unwrap();
        assert_eq!(dir_of(&Store::shared(&config(&file.join("own")), Some(file.join("shared")))), None);
        assert!(Store::own(&config(&file.join("own"))).is_err());
    }

    #[test]
    fn what_the_own_directory_holds_from_before_is_removed_once_the_shared_one_serves() {
        let temp = tempfile::tempdir().unwrap();
        let [shared, own] = ["shared", "own"].map(|name| temp.path().join(name));
        let key = Hash([5; 32]);
        let before = Store::own(&config(&own)).unwrap().open().unwrap();
        before.put(&key, b"code").unwrap();
        fs::write(own.join("notes"), "").unwrap();
        Store::shared(&config(&own), Some(shared));
        assert_eq!(before.get(&key), None);
        assert!(own.join("notes").exists());
        // One and the same directory is not emptied.
        let store = Store::shared(&config(&own), Some(own.clone()));
        store.open().unwrap().put(&key, b"code").unwrap();
        let again = Store::shared(&config(&own), Some(own.clone()));
        assert_eq!(again.open().unwrap().get(&key).as_deref(), Some(&b"code"[..]));
    }
}
