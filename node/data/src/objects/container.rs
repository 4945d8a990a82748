//! Client for an object container, used by guests and the admin API.

use super::download::Download;
use super::index::{INDEX_TIMEOUT, Index};
use super::upload::Upload;
use super::wire::node_has_upload;
use crate::StoreDriver;
use crate::files::Place;
use crate::keyvalue::into_guest_future;
use futures::{StreamExt, TryStreamExt, future, stream};
use orbweave_core::Node;
use orbweave_core::durability::StoreError::{self, NotApplied, Refused};
use orbweave_core::durability::UploadQuorum;
use orbweave_core::object::{OBJECT_BYTES_MAX, ObjectChange, PIECE_BYTES, Version, full};
use orbweave_model::uses::{MIRROR_AGE_KEY, MIRROR_SUFFIX, RESTORE_SUFFIX};
use orbweave_model::{Hash, NodeId, UploadId, WorkloadName};
use orbweave_providers::Parts;
use orbweave_wasm::{Chunks, Container, Later, Names, Object, ObjectInfo};
use std::ops::Range;
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::Semaphore;

/// Maximum number of concurrent uploads per node. Each holds a few chunks in memory.
const CONCURRENT_UPLOADS_MAX: usize = 64;
/// Delay before retrying the commit of an upload.
const COMMIT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// Timeout for checking whether a new voter has an upload.
const UPLOAD_CHECK_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of voter changes that one upload tolerates before it is committed. After each change, the
/// upload is sent to the new voters.
const VOTER_CHANGES_PER_UPLOAD_MAX: usize = 4;

static UPLOAD_PERMITS: Semaphore = Semaphore::const_new(CONCURRENT_UPLOADS_MAX);

/// A handle to a workload's container that is replicated on voters in the mesh.
#[derive(Clone)]
pub struct MeshContainer {
    driver: StoreDriver,
    workload: WorkloadName,
    name: String,
    index: Index,
}

/// A container's current identity, voters and size limit.
struct ContainerLocation {
    container_id: Place,
    quorum: UploadQuorum,
    container_bytes_max: Option<u64>,
}

impl MeshContainer {
    /// Creates a handle to the container `name` of a workload.
    pub fn new(driver: &StoreDriver, workload: WorkloadName, name: String) -> Self {
        let index = Index::new(driver, workload.clone(), &name);
        Self { driver: driver.clone(), workload, name, index }
    }

    async fn current_location(&self) -> Result<ContainerLocation, StoreError> {
        let (workload, container) = (self.workload.clone(), self.name.clone());
        let locate = move |node: &Node| {
            if let Some(container) = container.strip_suffix(MIRROR_SUFFIX).map(str::to_owned) {
                // Without a mirror, the index refuses every request, with the reason.
                let (since, voters) = node.mirror_location(&workload).unwrap_or_default();
                let (place, quorum) =
                    (Place { workload, container, since }, UploadQuorum { voters, learners: Vec::new() });
                return Some(ContainerLocation { container_id: place, quorum, container_bytes_max: Some(0) });
            }
            let container = container.trim_end_matches(RESTORE_SUFFIX).to_owned();
            if let Some((container, since, voters)) = node.set_aside_container(&workload, &container) {
                let (place, quorum) =
                    (Place { workload, container, since }, UploadQuorum { voters, learners: Vec::new() });
                return Some(ContainerLocation { container_id: place, quorum, container_bytes_max: None });
            }
            let (report, quorum) = (node.container(&workload, &container)?, node.upload_quorum(&workload)?);
            let place = Place { workload, container, since: report.since? };
            Some(ContainerLocation { container_id: place, quorum, container_bytes_max: report.bytes_max })
        };
        let found =
            self.driver.query_node(locate).await.ok_or_else(|| NotApplied("the node is stopping".into()))?;
        let reason =
            "this container has no voters: deploy the workload again so that voters are chosen for it";
        found.ok_or_else(|| Refused(reason.into()))
    }

    /// Creates or replaces an object.
    pub async fn write(&self, name: String, chunks: Chunks) -> Result<(), StoreError> {
        let mut parts = Parts::new(chunks, PIECE_BYTES);
        // Read the first chunk before starting the upload, in case the input fails immediately or is slow to
        // start.
        let mut chunk = parts.next().await.map_err(NotApplied)?;
        let _permit = UPLOAD_PERMITS.acquire().await.map_err(|e| NotApplied(e.to_string()))?;
        let ContainerLocation { container_id: place, quorum, container_bytes_max: bytes_max } =
            self.current_location().await?;
        let bytes_max =
            bytes_max.ok_or_else(|| Refused("this container has been removed from the manifest".into()))?;
        let id = self.driver.host().new_upload_id().map_err(|e| NotApplied(e.to_string()))?;
        let mut guard =
            PendingUpload { index: self.index.clone(), object_name: Some(name.clone()), upload_id: id };
        let size_max = self.index.register_upload(name.clone(), id).await?;
        let mut upload = Upload::start(&self.driver, (&place, id, &name), (quorum, Vec::new()), bytes_max);
        let (mut size, mut hashes) = (0, Vec::new());
        loop {
            size += chunk.len() as u64;
            if size > OBJECT_BYTES_MAX {
                return Err(Refused(format!(
                    "the object exceeds the size limit of {} GiB",
                    OBJECT_BYTES_MAX >> 30
                )));
            }
            if size > size_max {
                return Err(Refused(full(bytes_max)));
            }
            if !chunk.is_empty() {
                hashes.extend(Hash::of(&chunk).0);
                upload.send_chunk(&chunk).await?;
            }
            if chunk.len() < PIECE_BYTES {
                break;
            }
            chunk = parts.next().await.map_err(NotApplied)?;
        }
        let hash = Hash::of(&hashes);
        let holders = upload.finish(hash).await?;
        let version = Version { upload: id, size, hash, written: self.driver.host().wall_time() };
        self.commit((&place, &name, version), holders, bytes_max).await?;
        guard.object_name = None;
        Ok(())
    }

    /// Commits a durable upload as the object's current version. If the container's voters have changed,
    /// first sends the data to the new voters.
    async fn commit(
        &self,
        object @ (_, name, version): (&Place, &str, Version),
        mut holders: Vec<NodeId>,
        bytes_max: u64,
    ) -> Result<(), StoreError> {
        let (mut deadline, mut changes) = (Instant::now() + INDEX_TIMEOUT, 0);
        loop {
            let upload = (version.upload, version.size, version.hash);
            let mut error = match self.index.commit_upload(name.to_owned(), upload, holders.clone()).await {
                Err(error @ NotApplied(_)) => error,
                result => return result,
            };
            let quorum = self.current_location().await?.quorum;
            if !quorum.is_met_by(&holders) && changes < VOTER_CHANGES_PER_UPLOAD_MAX {
                match self.replicate_upload(object, (quorum, holders.clone()), bytes_max).await {
                    Ok(more) => {
                        (holders, changes, deadline) = (more, changes + 1, Instant::now() + INDEX_TIMEOUT);
                        continue;
                    }
                    // A new voter may not have received the change yet.
                    Err(failed) => error = failed,
                }
            }
            if Instant::now() >= deadline {
                return Err(error);
            }
            tokio::time::sleep(COMMIT_RETRY_DELAY).await;
        }
    }

    /// Copies an upload from the nodes that have it (`holders`) to the voters that lack it. Returns the
    /// updated list of holders.
    async fn replicate_upload(
        &self,
        (place, name, version): (&Place, &str, Version),
        (quorum, mut holders): (UploadQuorum, Vec<NodeId>),
        bytes_max: u64,
    ) -> Result<Vec<NodeId>, StoreError> {
        let driver = &self.driver;
        let unknown: Vec<NodeId> =
            quorum.voters.iter().copied().filter(|node| !holders.contains(node)).collect();
        let checks = unknown.into_iter().map(|node| async move {
            let has_upload = if node == driver.node_id() {
                driver.files().protect_from_sweep_if_present(place, version.upload)
            } else {
                let check = tokio::time::timeout(
                    UPLOAD_CHECK_TIMEOUT,
                    node_has_upload(driver.net(), node, place, version.upload),
                );
                check.await.unwrap_or(false)
            };
            has_upload.then_some(node)
        });
        holders.extend(future::join_all(checks).await.into_iter().flatten());
        if quorum.is_met_by(&holders) {
            return Ok(holders);
        }
        let mut download = Download::new(driver, (place.clone(), version), &holders, 0..version.size);
        let mut upload = Upload::start(driver, (place, version.upload, name), (quorum, holders), bytes_max);
        while let Some(chunk) = download.next_chunk().await.map_err(NotApplied)? {
            upload.send_chunk(&chunk).await?;
        }
        upload.finish(version.hash).await
    }

    fn is_mirror_age(&self, object: &str) -> bool {
        object == MIRROR_AGE_KEY && self.name.ends_with(MIRROR_SUFFIX)
    }

    /// Reads a byte range of an object. Returns `None` if the object does not exist.
    pub async fn read(&self, name: String, range: Range<u64>) -> Result<Option<Object>, StoreError> {
        if self.is_mirror_age(&name) {
            let age = self.index.mirror_age().await?;
            let within = |at: u64| at.min(age.len() as u64) as usize;
            let bytes = age.get(within(range.start)..within(range.end)).unwrap_or_default().to_vec();
            return Ok(Some(Object {
                size_bytes: bytes.len() as u64,
                chunks: stream::iter([Ok(bytes.into())]).boxed(),
            }));
        }
        let Some(version) = self.index.get_entry(name).await?.current else { return Ok(None) };
        let range = range.start.min(version.size)..range.end.min(version.size);
        let size_bytes = range.end.saturating_sub(range.start);
        let ContainerLocation { container_id: place, quorum, .. } = self.current_location().await?;
        let sources: Vec<NodeId> = quorum.targets().collect();
        let chunks = Download::new(&self.driver, (place, version), &sources, range).into_stream().await?;
        Ok(Some(Object { size_bytes, chunks }))
    }

    /// Returns a page of the names and sizes of the objects after `after`, and the cursor of the next page if
    /// there is one.
    pub async fn list_sizes(
        &self,
        after: Option<String>,
    ) -> Result<(Vec<(String, u64)>, Option<String>), StoreError> {
        let (names, next) = self.index.list_names(after).await?;
        let entries = self.index.get_entries(names.clone()).await?;
        let sizes =
            names.into_iter().zip(entries).filter_map(|(name, entry)| Some((name, entry.current?.size)));
        Ok((sizes.collect(), next))
    }

    /// Deletes objects.
    pub async fn remove(&self, names: Vec<String>) -> Result<(), StoreError> {
        self.index.apply_changes(names.into_iter().map(|name| (name, ObjectChange::Delete)).collect()).await
    }
}

/// A guard for an upload that is registered in a container's index. Dropping the guard before the commit
/// abandons the upload.
struct PendingUpload {
    index: Index,
    /// The object's name, or `None` once the upload is committed.
    object_name: Option<String>,
    upload_id: UploadId,
}

impl Drop for PendingUpload {
    fn drop(&mut self) {
        let Some(name) = self.object_name.take() else { return };
        // If the commit's outcome is unknown, the upload may already be the current version. Abandoning then
        // has no effect.
        let (index, abandon) = (self.index.clone(), vec![(name, ObjectChange::Abandon(self.upload_id))]);
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move { index.apply_changes(abandon).await });
        }
    }
}

impl Container for MeshContainer {
    fn put(&self, name: String, chunks: Chunks) -> Later<()> {
        let container = self.clone();
        into_guest_future(async move { container.write(name, chunks).await })
    }

    fn get(&self, name: String, range: Range<u64>) -> Later<Option<Object>> {
        let container = self.clone();
        into_guest_future(async move { container.read(name, range).await })
    }

    fn info(&self, name: String) -> Later<Option<ObjectInfo>> {
        let index = self.index.clone();
        if self.is_mirror_age(&name) {
            let info = |age: Vec<u8>| ObjectInfo { size_bytes: age.len() as u64, written: SystemTime::now() };
            return into_guest_future(async move { Ok(Some(info(index.mirror_age().await?))) });
        }
        let info = |Version { size, written, .. }| ObjectInfo {
            size_bytes: size,
            written: SystemTime::UNIX_EPOCH + Duration::from_millis(written.0),
        };
        into_guest_future(async move { Ok(index.get_entry(name).await?.current.map(info)) })
    }

    fn list(&self) -> Names {
        let first = Some(None::<String>);
        let pages = stream::try_unfold((self.index.clone(), first), |(index, from)| async move {
            let Some(after) = from else { return Ok(None) };
            let (names, next) = index.list_names(after).await.map_err(|e| e.to_string())?;
            let names = stream::iter(names.into_iter().map(Ok));
            Ok::<_, String>(Some((names, (index, next.map(Some)))))
        });
        pages.try_flatten().boxed()
    }

    fn delete(&self, names: Vec<String>) -> Later<()> {
        let container = self.clone();
        into_guest_future(async move { container.remove(names).await })
    }
}
