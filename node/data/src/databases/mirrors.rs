//! Keeps a whole version of each database in this node's mirrors, which are no snapshots.
//!
//! A copy is the directory `WORKLOAD/DATA-ID/NAME`. It outlives its mirror while it may be the last of its data.

use super::store::HomeStore;
use super::{DatabaseId, Databases, entries, lock, remove_directory};
use orbweave_core::{Node, OwnMirror};
use orbweave_model::uses::{DatabaseKind, MIRROR_SUFFIX, is_plain_name};
use orbweave_model::{Wall, WorkloadName};
use orbweave_sqlite::protocol::HEAD_KEY;
use orbweave_sqlite::{Follower, Progress, Store};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

/// The file in a copy's directory that holds its [`MirrorCopy::as_of`], in decimal milliseconds.
const AS_OF_FILE: &str = "as-of";
/// The file that holds its [`MirrorCopy::recovery_count`], unless that is 0.
const RECOVERIES_FILE: &str = "recoveries";
/// Interval at which a copy is checked although its mirror seems unchanged. This replaces damaged files.
const RECHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Minimum delay between two attempts on a copy, as a multiple of the first one's duration.
const DELAY_TO_DURATION_RATIO: u32 = 2;
const CONCURRENT_SYNCS_MAX: usize = 4;
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// This node's copy of a mirrored database.
#[derive(Clone)]
pub struct MirrorCopy {
    /// The workload that owns the database.
    pub workload: WorkloadName,
    /// The ID of its stores.
    pub data_id: Wall,
    /// Its name in the manifest.
    pub name: String,
    /// The time up to which the copy has all transactions. `None` until it has a whole version.
    pub as_of: Option<Wall>,
    /// The number of recoveries of the home before its version. Revisions can be compared only if this is equal.
    pub recovery_count: u64,
    /// The time since which it has not had the mirror's version.
    pub behind_since: Option<Instant>,
    /// The reason why the last attempt failed, unless the mirror merely lacked keys.
    pub failure: Option<String>,
    /// Whether this node has the mirror that the copy follows.
    pub has_mirror: bool,
    /// The copy. It has no version if the database was never written.
    pub follower: Follower,
}

type Key = (WorkloadName, String, Wall);

struct Entry {
    copy: MirrorCopy,
    /// Whether reads of the mirror go to the copy.
    is_serving: bool,
    has_version: bool,
    is_syncing: bool,
    /// The state of the mirror at the last attempt, and the earliest and the latest time of the next.
    last_attempt: Option<(OwnMirror, Instant, Instant)>,
    /// The hash of the head that the copy last reached.
    head: Option<blake3::Hash>,
}

pub(super) struct Copies {
    root: PathBuf,
    entries: Mutex<BTreeMap<Key, Entry>>,
    permits: Semaphore,
}

impl Copies {
    pub fn open(root: PathBuf) -> Self {
        let mut found = BTreeMap::new();
        for (workload, path) in entries::<WorkloadName>(&root) {
            for (data_id, path) in entries::<u64>(&path) {
                for (name, path) in entries::<String>(&path) {
                    let key = (workload.clone(), name, Wall(data_id));
                    found.extend(Entry::open(&key, &path).map(|entry| (key, entry)));
                }
            }
        }
        Self { root, entries: Mutex::new(found), permits: Semaphore::new(CONCURRENT_SYNCS_MAX) }
    }

    pub fn serving(&self, workload: &WorkloadName, name: &str) -> Option<Follower> {
        let key = |id| (workload.clone(), name.to_owned(), Wall(id));
        let all = lock(&self.entries);
        let serving = all.range(key(0)..=key(u64::MAX)).rfind(|(_, of)| of.is_serving && of.has_version);
        serving.map(|(_, entry)| entry.copy.follower.clone())
    }

    fn path(&self, (workload, name, data_id): &Key) -> PathBuf {
        self.root.join(format!("{workload}/{}/{name}", data_id.0))
    }
}

impl Entry {
    fn open((workload, name, data_id): &Key, path: &Path) -> Option<Self> {
        let warn =
            |error: &_| tracing::warn!("cannot keep a copy of a database in {}: {error}", path.display());
        let follower = Follower::open(path).inspect_err(warn).ok()?;
        let has_version = follower.revision().is_some();
        let read = |name| fs::read_to_string(path.join(name)).ok().and_then(|text| text.parse().ok());
        let copy = MirrorCopy {
            workload: workload.clone(),
            data_id: *data_id,
            name: name.clone(),
            // No version is older than its store.
            as_of: has_version.then(|| read(AS_OF_FILE).map_or(*data_id, Wall)),
            recovery_count: read(RECOVERIES_FILE).unwrap_or(0),
            behind_since: None,
            failure: None,
            has_mirror: true,
            follower,
        };
        Some(Self { copy, is_serving: true, has_version, is_syncing: false, last_attempt: None, head: None })
    }

    /// Returns whether an attempt is due, and if so whether it must also check an unchanged version.
    fn due(&self, mirror: &OwnMirror, now: Instant) -> Option<bool> {
        match &self.last_attempt {
            _ if self.is_syncing => None,
            None => Some(true),
            Some((.., latest)) if now >= *latest => Some(true),
            Some((last, earliest, _)) => {
                (now >= *earliest && (last != mirror || self.copy.behind_since.is_some())).then_some(false)
            }
        }
    }
}

/// What to do with a copy whose mirror does not serve here.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Orphan {
    Serve,
    Keep,
    Delete,
}

fn survey(node: &Node, held: Vec<Key>) -> (BTreeMap<Key, OwnMirror>, Vec<(Key, Orphan)>) {
    let mut followed = BTreeMap::new();
    for mirror in node.serving_mirrors() {
        let uses = node.uses_of_data(&mirror.workload);
        let declared = uses.iter().flat_map(|uses| uses.databases(DatabaseKind::Sqlite));
        let declared = declared.filter(|(name, used)| used.is_of_mesh() && is_plain_name(name));
        followed.extend(
            declared.map(|(name, _)| {
                ((mirror.workload.clone(), name.to_owned(), mirror.data_id), mirror.clone())
            }),
        );
    }
    let judge = |key: Key| match node.mirror_location(&key.0) {
        _ if node.may_discard_mirror_copy(&key.0, key.2) => (key, Orphan::Delete),
        None => (key, Orphan::Serve),
        Some(_) => (key, Orphan::Keep),
    };
    let orphans = held.into_iter().filter(|key| !followed.contains_key(key)).map(judge).collect();
    (followed, orphans)
}

impl Databases {
    /// Returns this node's copies of mirrored databases.
    pub fn mirror_copies(&self) -> Vec<MirrorCopy> {
        lock(&self.mirrors.entries).values().map(|entry| entry.copy.clone()).collect()
    }

    /// Returns this node's copy of one database.
    pub fn mirror_copy(&self, workload: WorkloadName, name: String, data_id: Wall) -> Option<MirrorCopy> {
        lock(&self.mirrors.entries).get(&(workload, name, data_id)).map(|entry| entry.copy.clone())
    }

    /// Starts the work that is due. Returns `None` if the node is stopping.
    pub(super) async fn follow_mirrors(&self) -> Option<()> {
        let copies = &self.mirrors;
        let held = lock(&copies.entries).keys().cloned().collect();
        let (followed, orphans) = self.stores.query_node(|node| survey(node, held)).await?;
        for (key, verdict) in orphans {
            let is_deleted = lock(&copies.entries).get_mut(&key).is_some_and(|entry| {
                (entry.is_serving, entry.copy.has_mirror) = (verdict == Orphan::Serve, false);
                verdict == Orphan::Delete && !entry.is_syncing
            });
            if is_deleted {
                let path = copies.path(&key);
                lock(&copies.entries).remove(&key);
                let delete = move || {
                    remove_directory(&path);
                    // These fail while they have other entries.
                    path.ancestors().skip(1).take(2).try_for_each(fs::remove_dir)
                };
                drop(spawn_blocking(delete).await);
            }
        }
        for (key, mirror) in followed {
            if !lock(&copies.entries).contains_key(&key) {
                let (opened, path) = (key.clone(), copies.path(&key));
                let entry = spawn_blocking(move || Entry::open(&opened, &path)).await.ok()?;
                lock(&copies.entries).extend(entry.map(|entry| (key.clone(), entry)));
            }
            let mut all = lock(&copies.entries);
            let Some(entry) = all.get_mut(&key) else { continue };
            (entry.is_serving, entry.copy.has_mirror) = (true, true);
            if let Some(is_recheck) = entry.due(&mirror, Instant::now()) {
                entry.is_syncing = true;
                let known = (entry.copy.clone(), entry.head.filter(|_| !is_recheck));
                tokio::spawn(self.clone().sync_copy(key, mirror, known));
            }
        }
        Some(())
    }

    async fn sync_copy(self, key: Key, mirror: OwnMirror, (copy, head): (MirrorCopy, Option<blake3::Hash>)) {
        let copies = &self.mirrors;
        let (_permit, started) = (copies.permits.acquire().await, Instant::now());
        let result = self.copy_version(&copy, &mirror, head).await;
        let (path, follower) = (copies.path(&key), copy.follower);
        let reached = matches!(result, Ok(Some(_))).then_some(&mirror);
        let as_of = reached.map(|of| of.as_of).filter(|new| Some(*new) != copy.as_of);
        let recovery_count = reached.map(|of| of.recovery_count).filter(|new| *new != copy.recovery_count);
        let finish = move || {
            // If these are lost, the copy only seems older than it is.
            drop(as_of.map(|as_of| fs::write(path.join(AS_OF_FILE), as_of.0.to_string())));
            drop(recovery_count.map(|count| fs::write(path.join(RECOVERIES_FILE), count.to_string())));
            follower.revision().is_some()
        };
        let has_version = spawn_blocking(finish).await.unwrap_or(false);
        let (mut all, now) = (lock(&copies.entries), Instant::now());
        let Some(entry) = all.get_mut(&key) else { return };
        (entry.is_syncing, entry.has_version) = (false, has_version);
        entry.copy.as_of = as_of.or(entry.copy.as_of);
        entry.copy.recovery_count = recovery_count.unwrap_or(entry.copy.recovery_count);
        entry.head = result.as_ref().ok().copied().flatten();
        entry.copy.behind_since = entry.head.is_none().then(|| entry.copy.behind_since.unwrap_or(started));
        entry.copy.failure = result.err();
        // A mirror whose link has failed stays incomplete for long, so retries slow down.
        let is_stalled = entry.last_attempt.as_ref().is_some_and(|(last, ..)| *last == mirror);
        let stalled_for =
            entry.copy.behind_since.filter(|_| is_stalled).map_or(Duration::ZERO, |since| now - since);
        let delay = ((now - started) * DELAY_TO_DURATION_RATIO).max(stalled_for / 10).min(RECHECK_INTERVAL);
        let latest = entry.last_attempt.as_ref().filter(|_| head.is_some()).map(|(.., latest)| *latest);
        entry.last_attempt = Some((mirror, now + delay, latest.unwrap_or(now + RECHECK_INTERVAL)));
    }

    /// Returns the hash of the mirror's head once the copy has that version, or `None` if the mirror lacks keys of it.
    async fn copy_version(
        &self,
        copy: &MirrorCopy,
        mirror: &OwnMirror,
        known_head: Option<blake3::Hash>,
    ) -> Result<Option<blake3::Hash>, String> {
        let mut id = DatabaseId::new(copy.workload.clone(), &copy.name);
        id.store += MIRROR_SUFFIX;
        let source = Arc::new(HomeStore::new(&self.stores, &id, None, Arc::default()));
        let head = source.get(vec![HEAD_KEY.to_owned()], READ_TIMEOUT).await.map_err(|e| e.to_string())?;
        let head = head.into_iter().flatten().next();
        let hash = blake3::hash(head.as_deref().unwrap_or_default());
        // A database that was never written has no head.
        if known_head == Some(hash) || (head.is_none() && copy.follower.revision().is_none()) {
            return Ok(Some(hash));
        }
        self.check_space(if copy.as_of.is_none() { mirror.size.1 } else { 0 })?;
        // A node's own mirror goes back only when its home was recovered, and the copy must then follow.
        let progress = copy.follower.sync(source).await.map_err(|error| error.to_string())?;
        Ok((progress == Progress::Current).then_some(hash))
    }
}
