//! A container of objects, for guests and for the admin API.

use super::download::Download;
use super::index::{Index, WITHIN};
use super::upload::Upload;
use super::wire::has;
use crate::Driver;
use crate::files::Place;
use crate::keyvalue::for_guest;
use futures::{StreamExt, TryStreamExt, future, stream};
use orbweave_core::Node;
use orbweave_core::durability::StoreError::{self, NotApplied, Refused};
use orbweave_core::durability::UploadQuorum;
use orbweave_core::object::{OBJECT_BYTES_MAX, ObjectChange, PIECE_BYTES, Version, full};
use orbweave_model::{Hash, NodeId, UploadId, WorkloadName};
use orbweave_providers::Parts;
use orbweave_wasm::{Chunks, Container, Later, Names, Object, ObjectInfo};
use std::ops::Range;
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::Semaphore;

/// Concurrent uploads of a node. Each has some chunks in memory.
const UPLOADS_MAX: usize = 64;
/// The pause before an upload's commit is retried.
const RETRY_AFTER: Duration = Duration::from_millis(50);
/// The timeout for asking a new voter whether it has an upload.
const CONFIRM_WITHIN: Duration = Duration::from_millis(500);
/// Changes of voters that one upload follows.
const CHANGES_MAX: usize = 4;

static UPLOADS: Semaphore = Semaphore::const_new(UPLOADS_MAX);

/// A workload's container, held by voters of the mesh.
#[derive(Clone)]
pub struct MeshContainer {
    driver: Driver,
    workload: WorkloadName,
    name: String,
    index: Index,
}

/// Where a container is now.
struct Location {
    place: Place,
    quorum: UploadQuorum,
    bytes_max: Option<u64>,
}

impl MeshContainer {
    /// A workload's container of this name.
    pub fn new(driver: &Driver, workload: WorkloadName, name: String) -> Self {
        let index = Index::new(driver, workload.clone(), &name);
        Self { driver: driver.clone(), workload, name, index }
    }

    async fn locate(&self) -> Result<Location, StoreError> {
        let (workload, container) = (self.workload.clone(), self.name.clone());
        let locate = move |node: &Node| {
            let (report, quorum) = (node.container(&workload, &container)?, node.upload_quorum(&workload)?);
            let place = Place { workload, container, since: report.since? };
            Some(Location { place, quorum, bytes_max: report.bytes_max })
        };
        let found = self.driver.ask(locate).await.ok_or_else(|| NotApplied("the node is stopping".into()))?;
        let why = "nobody keeps this container: deploy the workload again, so that nodes are chosen for it";
        found.ok_or_else(|| Refused(why.into()))
    }

    /// Creates or replaces an object.
    pub async fn write(&self, name: String, chunks: Chunks) -> Result<(), StoreError> {
        let mut pieces = Parts::new(chunks, PIECE_BYTES);
        // No upload is started for a value that fails immediately, or whose first bytes are slow.
        let mut piece = pieces.next().await.map_err(NotApplied)?;
        let _permit = UPLOADS.acquire().await.map_err(|e| NotApplied(e.to_string()))?;
        let Location { place, quorum, bytes_max } = self.locate().await?;
        let bytes_max =
            bytes_max.ok_or_else(|| Refused("the manifest does not name this container any more".into()))?;
        let id = self.driver.host().upload_id().map_err(|e| NotApplied(e.to_string()))?;
        let mut begun = Begun { index: self.index.clone(), name: Some(name.clone()), upload: id };
        let room = self.index.begin(name.clone(), id).await?;
        let mut upload = Upload::begin(&self.driver, (&place, id, &name), (quorum, Vec::new()), bytes_max);
        let (mut size, mut hashes) = (0, Vec::new());
        loop {
            size += piece.len() as u64;
            if size > OBJECT_BYTES_MAX {
                return Err(Refused(format!("an object has at most {} GiB", OBJECT_BYTES_MAX >> 30)));
            }
            if size > room {
                return Err(Refused(full(bytes_max)));
            }
            if !piece.is_empty() {
                hashes.extend(Hash::of(&piece).0);
                upload.send(&piece).await?;
            }
            if piece.len() < PIECE_BYTES {
                break;
            }
            piece = pieces.next().await.map_err(NotApplied)?;
        }
        let hash = Hash::of(&hashes);
        let holders = upload.finish(hash).await?;
        let version = Version { upload: id, size, hash, written: self.driver.host().wall() };
        self.commit((&place, &name, version), holders, bytes_max).await?;
        begun.name = None;
        Ok(())
    }

    /// Makes a durable upload the object. If the voters have changed, the new ones get the bytes first.
    async fn commit(
        &self,
        object @ (_, name, version): (&Place, &str, Version),
        mut holders: Vec<NodeId>,
        bytes_max: u64,
    ) -> Result<(), StoreError> {
        let (mut deadline, mut changes) = (Instant::now() + WITHIN, 0);
        loop {
            let upload = (version.upload, version.size, version.hash);
            let mut error = match self.index.finish(name.to_owned(), upload, holders.clone()).await {
                Err(error @ NotApplied(_)) => error,
                result => return result,
            };
            let quorum = self.locate().await?.quorum;
            if !quorum.is_met_by(&holders) && changes < CHANGES_MAX {
                match self.spread(object, (quorum, holders.clone()), bytes_max).await {
                    Ok(more) => {
                        (holders, changes, deadline) = (more, changes + 1, Instant::now() + WITHIN);
                        continue;
                    }
                    // A new voter may not have learnt of the change yet.
                    Err(failed) => error = failed,
                }
            }
            if Instant::now() >= deadline {
                return Err(error);
            }
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }

    /// Sends an upload from its holders to the voters that lack it. Returns the holders afterwards.
    async fn spread(
        &self,
        (place, name, version): (&Place, &str, Version),
        (quorum, mut holders): (UploadQuorum, Vec<NodeId>),
        bytes_max: u64,
    ) -> Result<Vec<NodeId>, StoreError> {
        let driver = &self.driver;
        let unknown: Vec<NodeId> =
            quorum.voters.iter().copied().filter(|node| !holders.contains(node)).collect();
        let asked = unknown.into_iter().map(|node| async move {
            let is_there = if node == driver.id() {
                driver.files().claim(place, version.upload)
            } else {
                let asking =
                    tokio::time::timeout(CONFIRM_WITHIN, has(driver.net(), node, place, version.upload));
                asking.await.unwrap_or(false)
            };
            is_there.then_some(node)
        });
        holders.extend(future::join_all(asked).await.into_iter().flatten());
        if quorum.is_met_by(&holders) {
            return Ok(holders);
        }
        let mut download = Download::new(driver, (place.clone(), version), &holders, 0..version.size);
        let mut upload = Upload::begin(driver, (place, version.upload, name), (quorum, holders), bytes_max);
        while let Some(piece) = download.next().await.map_err(NotApplied)? {
            upload.send(&piece).await?;
        }
        upload.finish(version.hash).await
    }

    /// Reads a range of an object. None if there is no such object.
    pub async fn read(&self, name: String, range: Range<u64>) -> Result<Option<Object>, StoreError> {
        let Some(version) = self.index.entry(name).await?.current else { return Ok(None) };
        let range = range.start.min(version.size)..range.end.min(version.size);
        let size_bytes = range.end.saturating_sub(range.start);
        let Location { place, quorum, .. } = self.locate().await?;
        let sources: Vec<NodeId> = quorum.targets().collect();
        let chunks = Download::new(&self.driver, (place, version), &sources, range).chunks().await?;
        Ok(Some(Object { size_bytes, chunks }))
    }

    /// A page of the names and sizes after `after`, and the cursor of the next page if there is one.
    pub async fn sizes(
        &self,
        after: Option<String>,
    ) -> Result<(Vec<(String, u64)>, Option<String>), StoreError> {
        let (names, next) = self.index.names(after).await?;
        let entries = self.index.entries(names.clone()).await?;
        let sizes =
            names.into_iter().zip(entries).filter_map(|(name, entry)| Some((name, entry.current?.size)));
        Ok((sizes.collect(), next))
    }

    /// Deletes objects.
    pub async fn remove(&self, names: Vec<String>) -> Result<(), StoreError> {
        self.index.change(names.into_iter().map(|name| (name, ObjectChange::Delete)).collect()).await
    }
}

/// An upload that the index names. Dropped before its end it goes from there.
struct Begun {
    index: Index,
    /// The object; none at the end.
    name: Option<String>,
    upload: UploadId,
}

impl Drop for Begun {
    fn drop(&mut self) {
        let Some(name) = self.name.take() else { return };
        // Where nobody was told what came of it, it may have become the object: then it stays.
        let (index, abandon) = (self.index.clone(), vec![(name, ObjectChange::Abandon(self.upload))]);
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move { index.change(abandon).await });
        }
    }
}

impl Container for MeshContainer {
    fn put(&self, name: String, chunks: Chunks) -> Later<()> {
        let container = self.clone();
        for_guest(async move { container.write(name, chunks).await })
    }

    fn get(&self, name: String, range: Range<u64>) -> Later<Option<Object>> {
        let container = self.clone();
        for_guest(async move { container.read(name, range).await })
    }

    fn info(&self, name: String) -> Later<Option<ObjectInfo>> {
        let index = self.index.clone();
        let info = |Version { size, written, .. }| ObjectInfo {
            size_bytes: size,
            written: SystemTime::UNIX_EPOCH + Duration::from_millis(written.0),
        };
        for_guest(async move { Ok(index.entry(name).await?.current.map(info)) })
    }

    fn list(&self) -> Names {
        let first = Some(None::<String>);
        let pages = stream::try_unfold((self.index.clone(), first), |(index, from)| async move {
            let Some(after) = from else { return Ok(None) };
            let (names, next) = index.names(after).await.map_err(|e| e.to_string())?;
            let names = stream::iter(names.into_iter().map(Ok));
            Ok::<_, String>(Some((names, (index, next.map(Some)))))
        });
        pages.try_flatten().boxed()
    }

    fn delete(&self, names: Vec<String>) -> Later<()> {
        let container = self.clone();
        for_guest(async move { container.remove(names).await })
    }
}
