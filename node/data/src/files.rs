//! On-disk storage of objects: one directory per container and one file per upload.
//!
//! A file contains the object's bytes, the hashes of its chunks, a trailer with the object's name and size,
//! and the length of that trailer. The file is renamed to its final path only after it has been synced to
//! disk.

use bytes::Bytes;
use minicbor::{Decode, Encode};
use orbweave_core::object::PIECE_BYTES;
use orbweave_model::uses::is_plain_name;
use orbweave_model::{Hash, UploadId, Wall, WorkloadName, wire};
use orbweave_platform::FileExt;
use orbweave_providers::Parts;
use orbweave_wasm::Chunks;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tempfile::NamedTempFile;
use tokio::task::spawn_blocking;

/// Maximum size of the encoded trailer, which holds an object's name and size.
const TRAILER_BYTES_MAX: usize = 2 * 1024;
/// Maximum disk space that a container may use, as a multiple of its size limit. The factor exceeds 1 because
/// replaced objects are deleted only after a delay.
const CONTAINER_DISK_USAGE_FACTOR_MAX: u64 = 3;
/// File name prefix of incomplete uploads. No upload ID starts with this prefix.
const TEMP_FILE_PREFIX: &str = ".";

/// The identity of an object container. A container that is deleted with its data and then recreated has a
/// different identity.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(map)]
pub struct Place {
    /// The workload that owns the container.
    #[n(0)]
    pub workload: WorkloadName,
    /// The container's name in the manifest.
    #[n(1)]
    pub container: String,
    /// The time at which the workload's stores were created.
    #[n(2)]
    pub since: Wall,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
struct ObjectFileTrailer {
    #[n(0)]
    name: String,
    #[n(1)]
    size_bytes: u64,
}

/// The uploads of one container that are stored on this node.
#[derive(Default)]
struct ContainerFiles {
    uploads: BTreeMap<UploadId, UploadFile>,
    /// Disk space used by the uploads, including those still being written.
    used_bytes: u64,
}

impl ContainerFiles {
    fn is_empty(&self) -> bool {
        self.uploads.is_empty() && self.used_bytes == 0
    }
}

struct UploadFile {
    size_bytes: u64,
    /// The time at which this node first saw that the container's index does not reference the upload.
    unreferenced_since: Option<Instant>,
    /// The time at which the upload was last written, or last reported to the core as present. A cleanup
    /// sweep that started before this time does not remove the upload. `None` if neither has happened since
    /// the node started.
    last_protected_from_sweep_at: Option<Instant>,
}

/// A function that checks whether a directory's disk has space for the given number of bytes.
pub type SpaceCheck = fn(&Path, u64) -> Result<(), String>;

/// The object files of all containers on this node.
pub struct Files {
    root: PathBuf,
    pub(crate) check_space: SpaceCheck,
    containers: Mutex<BTreeMap<Place, ContainerFiles>>,
    /// Whether any container's disk usage has exceeded its size limit, or a damaged file was removed. The
    /// cleanup task clears the flag when reading it.
    pub(crate) needs_early_sweep: AtomicBool,
}

impl Files {
    /// Scans `root` for stored objects, and removes incomplete uploads.
    pub fn open(root: PathBuf, check_space: SpaceCheck) -> Arc<Self> {
        let held = Mutex::new(scan_container_files(&root).unwrap_or_else(|error| {
            // Missing objects are copied again from other nodes.
            tracing::warn!("the objects in {} cannot be read: {error}", root.display());
            BTreeMap::new()
        }));
        Arc::new(Self { root, check_space, containers: held, needs_early_sweep: AtomicBool::new(false) })
    }

    fn lock_containers(&self) -> MutexGuard<'_, BTreeMap<Place, ContainerFiles>> {
        self.containers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the containers that have data on this node.
    pub fn places(&self) -> Vec<Place> {
        self.lock_containers().keys().cloned().collect()
    }

    /// Returns the IDs of a container's uploads that are stored on this node.
    pub fn uploads(&self, place: &Place) -> Vec<UploadId> {
        self.lock_containers()
            .get(place)
            .map(|held| held.uploads.keys().copied().collect())
            .unwrap_or_default()
    }

    /// Returns whether this node has a complete copy of an upload.
    pub fn has(&self, place: &Place, upload: UploadId) -> bool {
        self.lock_containers().get(place).is_some_and(|held| held.uploads.contains_key(&upload))
    }

    /// Returns whether this node has an upload. If so, protects the upload from removal by any cleanup sweep
    /// that has already started.
    pub(crate) fn protect_from_sweep_if_present(&self, place: &Place, upload: UploadId) -> bool {
        let mut held = self.lock_containers();
        let upload = held.get_mut(place).and_then(|held| held.uploads.get_mut(&upload));
        upload.map(|upload| upload.last_protected_from_sweep_at = Some(Instant::now())).is_some()
    }

    /// Marks an upload as unreferenced by the container's index, and returns the time since the upload was
    /// first marked.
    pub fn unnamed_for(&self, place: &Place, upload: UploadId) -> Duration {
        let mut held = self.lock_containers();
        let upload = held.get_mut(place).and_then(|held| held.uploads.get_mut(&upload));
        upload.map_or(Duration::ZERO, |upload| {
            upload.unreferenced_since.get_or_insert_with(Instant::now).elapsed()
        })
    }

    fn container_dir(&self, place: &Place) -> PathBuf {
        let Place { workload, container, since } = place;
        self.root.join(workload.as_str()).join(format!("{container}@{}", since.0))
    }

    /// Stores an upload for the named object and returns the upload's hash. `bytes_max` is the container's
    /// size limit.
    ///
    /// On success the upload is durable on disk; on failure it is not stored at all.
    pub async fn keep(
        self: &Arc<Self>,
        place: Place,
        object: (UploadId, String),
        chunks: Chunks,
        bytes_max: u64,
    ) -> Result<Hash, String> {
        let mut writer = self.create_writer(place, object, bytes_max).await?;
        let mut parts = Parts::new(chunks, PIECE_BYTES);
        loop {
            let chunk = parts.next().await?;
            let is_last = chunk.len() < PIECE_BYTES;
            if !chunk.is_empty() {
                writer = writer.write(chunk).await?;
            }
            if is_last {
                return writer.finish().await;
            }
        }
    }

    /// Starts writing an upload.
    pub(crate) async fn create_writer(
        self: &Arc<Self>,
        place: Place,
        (upload, name): (UploadId, String),
        bytes_max: u64,
    ) -> Result<UploadWriter, String> {
        if !is_plain_name(&place.container) {
            return Err("invalid container name".to_owned());
        }
        let files = Arc::clone(self);
        run_blocking(move || {
            let dir = files.container_dir(&place);
            create_dir_durably(&files.root, &dir)?;
            let file = tempfile::Builder::new().prefix(TEMP_FILE_PREFIX).tempfile_in(&dir)?;
            let reservation = SpaceReservation { files, container_id: place, reserved_bytes: 0 };
            Ok(UploadWriter {
                reservation,
                upload_id: upload,
                object_name: name,
                file,
                written_bytes: 0,
                chunk_hashes: Vec::new(),
                container_bytes_max: bytes_max,
            })
        })
        .await
    }

    /// Opens an upload for reading. Returns `None` if the upload is missing or damaged.
    pub async fn read(
        self: &Arc<Self>,
        place: Place,
        upload: UploadId,
    ) -> Result<Option<Arc<Reading>>, String> {
        if !self.has(&place, upload) {
            return Ok(None);
        }
        let files = Arc::clone(self);
        run_blocking(move || match Reading::open(&files, &place, upload) {
            Ok(reader) => Ok(Some(Arc::new(reader))),
            // A sweep has just removed it.
            Err(_) if !files.has(&place, upload) => Ok(None),
            Err(error) if matches!(error.kind(), NotFound | InvalidData | UnexpectedEof) => {
                files.remove_damaged_upload(&place, upload, &error);
                Ok(None)
            }
            Err(error) => Err(error),
        })
        .await
    }

    fn remove_damaged_upload(&self, place: &Place, upload: UploadId, cause: &io::Error) {
        let Place { workload, container, .. } = place;
        tracing::warn!(
            "the local copy of an object of {workload} in {container} is damaged ({cause}) and will be copied \
             again"
        );
        // This may be the only copy. `doctor` reports the directory.
        let corrupt = self.root.with_added_extension("corrupt");
        let _ = fs::create_dir(&corrupt);
        let _ = fs::hard_link(
            self.container_dir(place).join(upload.to_string()),
            corrupt.join(format!("{workload}.{container}.{upload}")),
        );
        if let Err(error) = self.remove_upload_blocking(place, upload, Instant::now()) {
            tracing::warn!("cannot remove the damaged object: {error}");
        }
        self.needs_early_sweep.store(true, Relaxed);
    }

    /// Removes an upload's file, unless the upload was written or reported as present after `since`. Open
    /// readers are unaffected.
    pub(crate) async fn remove_upload_unless_protected(
        self: &Arc<Self>,
        place: Place,
        upload: UploadId,
        since: Instant,
    ) -> Result<(), String> {
        let files = Arc::clone(self);
        run_blocking(move || files.remove_upload_blocking(&place, upload, since)).await
    }

    fn remove_upload_blocking(&self, place: &Place, upload: UploadId, since: Instant) -> io::Result<()> {
        let path = self.container_dir(place).join(upload.to_string());
        // Unlink the file under the lock, so that a new copy cannot replace it first. Hold it open meanwhile,
        // so that its blocks are freed only after the lock is released.
        let _open = File::open(&path);
        let mut all = self.lock_containers();
        if let Some(held) = all.get_mut(place) {
            if held
                .uploads
                .get(&upload)
                .is_some_and(|upload| upload.last_protected_from_sweep_at > Some(since))
            {
                return Ok(());
            }
            held.used_bytes -= held.uploads.remove(&upload).map_or(0, |upload| upload.size_bytes);
        }
        all.retain(|_, held| !held.is_empty());
        match fs::remove_file(&path) {
            Err(error) if error.kind() != NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Removes all files of a permanently deleted container.
    pub async fn remove_all(self: &Arc<Self>, place: Place) -> Result<(), String> {
        let files = Arc::clone(self);
        run_blocking(move || {
            files.lock_containers().remove(&place);
            let dir = files.container_dir(&place);
            let removed = fs::remove_dir_all(&dir);
            // Remove the workload's directory too if this was its last container.
            let _ = dir.parent().map(fs::remove_dir);
            removed.or_else(|error| if error.kind() == NotFound { Ok(()) } else { Err(error) })
        })
        .await
    }
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, String> {
    spawn_blocking(work).await.map_err(|e| e.to_string())?.map_err(|e| e.to_string())
}

/// Creates `dir` below `root`, and syncs its ancestors so that it survives a power failure.
fn create_dir_durably(root: &Path, dir: &Path) -> io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    fs::create_dir_all(dir)?;
    let ancestors = dir.ancestors().take_while(|path| path.starts_with(root)).chain(root.parent());
    ancestors.into_iter().try_for_each(|path| File::open(path)?.sync_all())
}

fn scan_container_files(root: &Path) -> io::Result<BTreeMap<Place, ContainerFiles>> {
    let mut all = BTreeMap::new();
    for workload in list_dir(root)? {
        let Ok(name) = file_name(&workload).parse::<WorkloadName>() else { continue };
        for dir in list_dir(&workload)? {
            let dir_name = file_name(&dir);
            let Some((container, since)) = dir_name.split_once('@') else { continue };
            let Ok(since) = since.parse().map(Wall) else { continue };
            let place = Place { workload: name.clone(), container: container.to_owned(), since };
            let held: &mut ContainerFiles = all.entry(place).or_default();
            for file in list_dir(&dir)? {
                let file_name = file_name(&file);
                if file_name.starts_with(TEMP_FILE_PREFIX) {
                    fs::remove_file(&file)?;
                } else if let Ok(upload) = file_name.parse() {
                    let bytes = file.metadata()?.len();
                    held.used_bytes += bytes;
                    held.uploads.insert(
                        upload,
                        UploadFile {
                            size_bytes: bytes,
                            unreferenced_since: None,
                            last_protected_from_sweep_at: None,
                        },
                    );
                }
            }
        }
    }
    Ok(all)
}

/// Returns the paths in a directory, or an empty list if the directory does not exist.
fn list_dir(dir: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(dir) {
        Ok(entries) => entries.map(|entry| Ok(entry?.path())).collect(),
        Err(error) if error.kind() == NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// Disk space counted for an upload while it is being written. Released when dropped.
struct SpaceReservation {
    files: Arc<Files>,
    container_id: Place,
    reserved_bytes: u64,
}

impl SpaceReservation {
    /// Reserves more bytes, and returns the container's total disk usage.
    fn reserve(&mut self, bytes: u64) -> u64 {
        self.reserved_bytes += bytes;
        let mut all = self.files.lock_containers();
        let held = all.entry(self.container_id.clone()).or_default();
        held.used_bytes += bytes;
        held.used_bytes
    }
}

impl Drop for SpaceReservation {
    fn drop(&mut self) {
        let mut all = self.files.lock_containers();
        if let Some(held) = all.get_mut(&self.container_id) {
            held.used_bytes = held.used_bytes.saturating_sub(self.reserved_bytes);
        }
        all.retain(|_, held| !held.is_empty());
    }
}

/// Writes an upload to disk. Leaves no file behind if dropped before it is finished.
pub struct UploadWriter {
    reservation: SpaceReservation,
    upload_id: UploadId,
    object_name: String,
    file: NamedTempFile,
    written_bytes: u64,
    chunk_hashes: Vec<u8>,
    /// The container's size limit.
    container_bytes_max: u64,
}

impl UploadWriter {
    /// Appends a chunk. Every chunk but the last must have the full chunk size.
    pub async fn write(mut self, chunk: Bytes) -> Result<Self, String> {
        let length = chunk.len() as u64;
        self.written_bytes += length;
        let (used_bytes, files) = (self.reservation.reserve(length), &self.reservation.files);
        if used_bytes > self.container_bytes_max {
            files.needs_early_sweep.store(true, Relaxed);
        }
        if used_bytes > self.container_bytes_max.saturating_mul(CONTAINER_DISK_USAGE_FACTOR_MAX) {
            return Err(
                "the container uses too much disk space, because its replaced or deleted objects have not \
                 been cleaned up yet: try again in a minute"
                    .to_owned(),
            );
        }
        (files.check_space)(&files.root, length)?;
        run_blocking(move || {
            self.file.write_all(&chunk)?;
            self.chunk_hashes.extend(Hash::of(&chunk).0);
            Ok(self)
        })
        .await
    }

    /// Syncs the file, renames it to its final path, and returns the upload's hash.
    pub async fn finish(self) -> Result<Hash, String> {
        run_blocking(move || {
            let Self {
                reservation,
                upload_id: upload,
                object_name: name,
                mut file,
                written_bytes: size,
                chunk_hashes: hashes,
                ..
            } = self;
            let (files, place) = (&reservation.files, &reservation.container_id);
            let trailer = wire::encode(&ObjectFileTrailer { name, size_bytes: size });
            let length = u32::try_from(trailer.len()).map_err(io::Error::other)?;
            file.write_all(&[&hashes[..], &trailer, &length.to_be_bytes()].concat())?;
            file.as_file().sync_all()?;
            let dir = files.container_dir(place);
            let bytes = file.as_file().metadata()?.len();
            let path = dir.join(upload.to_string());
            file.persist(&path)?;
            File::open(&dir)?.sync_all()?;
            let mut all = files.lock_containers();
            // A reader of an earlier, damaged copy may have removed the file meanwhile, which it does under this lock.
            fs::metadata(&path)?;
            let held = all.entry(place.clone()).or_default();
            let before = held.uploads.insert(
                upload,
                UploadFile {
                    size_bytes: bytes,
                    unreferenced_since: None,
                    last_protected_from_sweep_at: Some(Instant::now()),
                },
            );
            held.used_bytes = held.used_bytes + bytes - before.map_or(0, |upload| upload.size_bytes);
            drop(all);
            Ok(Hash::of(&hashes))
        })
        .await
    }
}

/// A reader for an upload that is stored on this node.
pub struct Reading {
    files: Arc<Files>,
    container_id: Place,
    upload_id: UploadId,
    file: File,
    object_size_bytes: u64,
    /// The name of the object.
    pub name: String,
    /// The concatenated hashes of the object's chunks.
    pub hashes: Bytes,
}

impl Reading {
    fn open(files: &Arc<Files>, place: &Place, upload: UploadId) -> io::Result<Self> {
        let invalid = || io::Error::from(InvalidData);
        let file = File::open(files.container_dir(place).join(upload.to_string()))?;
        let length = file.metadata()?.len();
        let mut trailer_length = [0; 4];
        let end = length.checked_sub(4).ok_or_else(invalid)?;
        file.read_exact_at(&mut trailer_length, end)?;
        let trailer_length = u32::from_be_bytes(trailer_length) as usize;
        let trailer_start =
            end.checked_sub(trailer_length as u64).filter(|_| trailer_length <= TRAILER_BYTES_MAX);
        let (trailer_start, mut trailer) = (trailer_start.ok_or_else(invalid)?, vec![0; trailer_length]);
        file.read_exact_at(&mut trailer, trailer_start)?;
        let trailer: ObjectFileTrailer =
            wire::decode_open("an object", &trailer, TRAILER_BYTES_MAX).map_err(|_| invalid())?;
        let hashes_length = trailer_start
            .checked_sub(trailer.size_bytes)
            .filter(|length| *length == chunk_hashes_len(trailer.size_bytes));
        let hashes_length = hashes_length.and_then(|length| usize::try_from(length).ok());
        let mut hashes = vec![0; hashes_length.ok_or_else(invalid)?];
        file.read_exact_at(&mut hashes, trailer.size_bytes)?;
        let (files, place) = (Arc::clone(files), place.clone());
        Ok(Self {
            files,
            container_id: place,
            upload_id: upload,
            file,
            object_size_bytes: trailer.size_bytes,
            name: trailer.name,
            hashes: hashes.into(),
        })
    }

    /// Returns the hash that identifies the upload's contents.
    pub fn content_hash(&self) -> Hash {
        Hash::of(&self.hashes)
    }

    /// Makes the next reads come from the disk, and not from the kernel's cache.
    pub(crate) fn drop_cached_pages(&self) {
        orbweave_platform::drop_cached_pages(&self.file);
    }

    /// Returns the number of chunks.
    pub fn pieces(&self) -> u64 {
        self.object_size_bytes.div_ceil(PIECE_BYTES as u64)
    }

    /// Reads and verifies one chunk. If the chunk is unreadable or corrupt, removes the upload from this node
    /// and returns an error.
    pub async fn piece(self: &Arc<Self>, chunk_index: u64) -> Result<Bytes, String> {
        let reader = Arc::clone(self);
        run_blocking(move || {
            let Self {
                files,
                container_id: place,
                upload_id: upload,
                file,
                object_size_bytes: size,
                hashes,
                ..
            } = &*reader;
            let mut chunk = vec![0; chunk_length(*size, chunk_index)];
            let read = file.read_exact_at(&mut chunk, chunk_index.saturating_mul(PIECE_BYTES as u64));
            let is_valid = || chunk_matches_hash(hashes, chunk_index, &chunk);
            let damage = || io::Error::new(InvalidData, "chunk hash mismatch");
            let read = read.and_then(|()| if is_valid() { Ok(()) } else { Err(damage()) });
            read.inspect_err(|error| files.remove_damaged_upload(place, *upload, error))?;
            Ok(chunk.into())
        })
        .await
    }
}

/// Returns the total length of the chunk hashes for an object of `size` bytes.
pub const fn chunk_hashes_len(size: u64) -> u64 {
    size.div_ceil(PIECE_BYTES as u64) * size_of::<Hash>() as u64
}

/// Returns the length of one chunk of an object of `size` bytes.
pub fn chunk_length(size: u64, chunk_index: u64) -> usize {
    let remaining = size.saturating_sub(chunk_index.saturating_mul(PIECE_BYTES as u64));
    usize::try_from(remaining).unwrap_or(PIECE_BYTES).min(PIECE_BYTES)
}

/// Returns whether `chunk` matches the hash at `chunk_index` in `hashes`.
pub fn chunk_matches_hash(hashes: &[u8], chunk_index: u64, chunk: &[u8]) -> bool {
    let index = usize::try_from(chunk_index).ok();
    let hash = index.and_then(|chunk_index| hashes.chunks_exact(size_of::<Hash>()).nth(chunk_index));
    hash == Some(Hash::of(chunk).as_bytes())
}
