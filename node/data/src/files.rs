//! The bytes of objects that this node has: a file for each upload, in a folder for each container.
//!
//! A file begins with the object as it is. Behind it come the hashes of its pieces, then its name and length, and how
//! long these are. It is put in its place once all of it is on the disk.

use bytes::Bytes;
use minicbor::{Decode, Encode};
use orbweave_core::object::PIECE_BYTES;
use orbweave_model::uses::is_plain_name;
use orbweave_model::{Hash, UploadId, Wall, WorkloadName, wire};
use orbweave_providers::Parts;
use orbweave_wasm::Chunks;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tempfile::NamedTempFile;
use tokio::task::spawn_blocking;

/// The name and the length of an object, as they are written behind it.
const ABOUT_BYTES_MAX: usize = 2 * 1024;
/// What a container may take of the disk, as a multiple of what it may hold: what was replaced goes a little later.
const SHARE_OF_DISK: u64 = 3;
/// What an upload is called that is not complete. The name of none begins so.
const UNFINISHED: &str = ".";

/// A container: one that was deleted for good and made anew is another.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(map)]
pub struct Place {
    /// Whose it is.
    #[n(0)]
    pub workload: WorkloadName,
    /// Its name in the manifest.
    #[n(1)]
    pub container: String,
    /// Since when.
    #[n(2)]
    pub since: Wall,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
struct About {
    #[n(0)]
    name: String,
    #[n(1)]
    size: u64,
}

/// What is here of a container.
#[derive(Default)]
struct Held {
    uploads: BTreeMap<UploadId, Upload>,
    /// What they take of the disk, and those that are being written.
    bytes: u64,
}

impl Held {
    fn is_empty(&self) -> bool {
        self.uploads.is_empty() && self.bytes == 0
    }
}

struct Upload {
    bytes: u64,
    /// Since when this node knows that nobody will ask for it any more.
    unnamed: Option<Instant>,
    /// When it was last written, or reported to the core as present. None before that, since the start.
    claimed: Option<Instant>,
}

/// Checks that a folder's disk has space for this many bytes.
pub type SpaceCheck = fn(&Path, u64) -> Result<(), String>;

/// The files of all containers.
pub struct Files {
    root: PathBuf,
    room_for: SpaceCheck,
    held: Mutex<BTreeMap<Place, Held>>,
    /// Whether a container took more than it may hold since this was looked at last.
    pub(crate) is_crowded: AtomicBool,
}

impl Files {
    /// Looks what is there. What was not complete is removed.
    pub fn open(root: PathBuf, room_for: SpaceCheck) -> Arc<Self> {
        let held = Mutex::new(found(&root).unwrap_or_else(|error| {
            // What is missing is copied again.
            tracing::warn!("the objects in {} cannot be read: {error}", root.display());
            BTreeMap::new()
        }));
        Arc::new(Self { root, room_for, held, is_crowded: AtomicBool::new(false) })
    }

    fn held(&self) -> MutexGuard<'_, BTreeMap<Place, Held>> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The containers of which anything is here.
    pub fn places(&self) -> Vec<Place> {
        self.held().keys().cloned().collect()
    }

    /// All uploads of a container that are here.
    pub fn uploads(&self, place: &Place) -> Vec<UploadId> {
        self.held().get(place).map(|held| held.uploads.keys().copied().collect()).unwrap_or_default()
    }

    /// Whether an upload is here, completely.
    pub fn has(&self, place: &Place, upload: UploadId) -> bool {
        self.held().get(place).is_some_and(|held| held.uploads.contains_key(&upload))
    }

    /// Whether an upload is here. If so, a sweep that has already started does not remove it.
    pub(crate) fn claim(&self, place: &Place, upload: UploadId) -> bool {
        let mut held = self.held();
        let upload = held.get_mut(place).and_then(|held| held.uploads.get_mut(&upload));
        upload.map(|upload| upload.claimed = Some(Instant::now())).is_some()
    }

    /// For how long this node has known that nobody will ask for an upload any more.
    pub fn unnamed_for(&self, place: &Place, upload: UploadId) -> Duration {
        let mut held = self.held();
        let upload = held.get_mut(place).and_then(|held| held.uploads.get_mut(&upload));
        upload.map_or(Duration::ZERO, |upload| upload.unnamed.get_or_insert_with(Instant::now).elapsed())
    }

    fn folder(&self, place: &Place) -> PathBuf {
        let Place { workload, container, since } = place;
        self.root.join(workload.as_str()).join(format!("{container}@{}", since.0))
    }

    /// Writes an upload for the object of this name, to a container that may hold so much; its hash. It is on the disk
    /// then, or not here at all.
    pub async fn keep(
        self: &Arc<Self>,
        place: Place,
        object: (UploadId, String),
        chunks: Chunks,
        bytes_max: u64,
    ) -> Result<Hash, String> {
        let mut writing = self.begin(place, object, bytes_max).await?;
        let mut pieces = Parts::new(chunks, PIECE_BYTES);
        loop {
            let piece = pieces.next().await?;
            let is_last = piece.len() < PIECE_BYTES;
            if !piece.is_empty() {
                writing = writing.write(piece).await?;
            }
            if is_last {
                return writing.finish().await;
            }
        }
    }

    /// Starts writing an upload.
    pub(crate) async fn begin(
        self: &Arc<Self>,
        place: Place,
        (upload, name): (UploadId, String),
        bytes_max: u64,
    ) -> Result<Writing, String> {
        if !is_plain_name(&place.container) {
            return Err("this is no name of a container".to_owned());
        }
        let files = Arc::clone(self);
        run(move || {
            let folder = files.folder(&place);
            make_folder(&files.root, &folder)?;
            let file = tempfile::Builder::new().prefix(UNFINISHED).tempfile_in(&folder)?;
            let taken = Taken { files, place, bytes: 0 };
            Ok(Writing { taken, upload, name, file, size: 0, hashes: Vec::new(), bytes_max })
        })
        .await
    }

    /// An upload that is here; none if it is not, or is damaged.
    pub async fn read(
        self: &Arc<Self>,
        place: Place,
        upload: UploadId,
    ) -> Result<Option<Arc<Reading>>, String> {
        if !self.has(&place, upload) {
            return Ok(None);
        }
        let files = Arc::clone(self);
        run(move || match Reading::open(&files, &place, upload) {
            Ok(reading) => Ok(Some(Arc::new(reading))),
            Err(error) if matches!(error.kind(), NotFound | InvalidData | UnexpectedEof) => {
                files.remove_damaged(&place, upload, &error);
                Ok(None)
            }
            Err(error) => Err(error),
        })
        .await
    }

    fn remove_damaged(&self, place: &Place, upload: UploadId, why: &io::Error) {
        let Place { workload, container, .. } = place;
        tracing::warn!("an object of {workload} in {container} is damaged here ({why}), and is copied again");
        if let Err(error) = self.remove_now(place, upload, Instant::now()) {
            tracing::warn!("it cannot be removed: {error}");
        }
    }

    /// Removes an upload unless it was claimed after `since`. Open readers continue.
    pub(crate) async fn remove_unclaimed(
        self: &Arc<Self>,
        place: Place,
        upload: UploadId,
        since: Instant,
    ) -> Result<(), String> {
        let files = Arc::clone(self);
        run(move || files.remove_now(&place, upload, since)).await
    }

    fn remove_now(&self, place: &Place, upload: UploadId, since: Instant) -> io::Result<()> {
        let path = self.folder(place).join(upload.to_string());
        // The file is unlinked under the lock, so that a new copy cannot take its place first. It is held open
        // meanwhile, so that its blocks are freed after the lock is released.
        let _open = File::open(&path);
        let mut all = self.held();
        if let Some(held) = all.get_mut(place) {
            if held.uploads.get(&upload).is_some_and(|upload| upload.claimed > Some(since)) {
                return Ok(());
            }
            held.bytes -= held.uploads.remove(&upload).map_or(0, |upload| upload.bytes);
        }
        all.retain(|_, held| !held.is_empty());
        match fs::remove_file(&path) {
            Err(error) if error.kind() != NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Removes a container that was deleted for good.
    pub async fn remove_all(self: &Arc<Self>, place: Place) -> Result<(), String> {
        let files = Arc::clone(self);
        run(move || {
            files.held().remove(&place);
            let folder = files.folder(&place);
            let removed = fs::remove_dir_all(&folder);
            // That of its workload goes with the last one.
            let _ = folder.parent().map(fs::remove_dir);
            removed.or_else(|error| if error.kind() == NotFound { Ok(()) } else { Err(error) })
        })
        .await
    }
}

async fn run<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T, String> {
    spawn_blocking(work).await.map_err(|e| e.to_string())?.map_err(|e| e.to_string())
}

/// Makes a folder below another one, so that it outlives a power cut.
fn make_folder(root: &Path, folder: &Path) -> io::Result<()> {
    if folder.is_dir() {
        return Ok(());
    }
    fs::create_dir_all(folder)?;
    let made = folder.ancestors().take_while(|path| path.starts_with(root)).chain(root.parent());
    made.into_iter().try_for_each(|path| File::open(path)?.sync_all())
}

fn found(root: &Path) -> io::Result<BTreeMap<Place, Held>> {
    let mut all = BTreeMap::new();
    for workload in entries(root)? {
        let Ok(name) = file_name(&workload).parse::<WorkloadName>() else { continue };
        for folder in entries(&workload)? {
            let folder_name = file_name(&folder);
            let Some((container, since)) = folder_name.split_once('@') else { continue };
            let Ok(since) = since.parse().map(Wall) else { continue };
            let place = Place { workload: name.clone(), container: container.to_owned(), since };
            let held: &mut Held = all.entry(place).or_default();
            for file in entries(&folder)? {
                let file_name = file_name(&file);
                if file_name.starts_with(UNFINISHED) {
                    fs::remove_file(&file)?;
                } else if let Ok(upload) = file_name.parse() {
                    let bytes = file.metadata()?.len();
                    held.bytes += bytes;
                    held.uploads.insert(upload, Upload { bytes, unnamed: None, claimed: None });
                }
            }
        }
    }
    Ok(all)
}

/// What is in a folder; nothing if there is none.
fn entries(folder: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(folder) {
        Ok(entries) => entries.map(|entry| Ok(entry?.path())).collect(),
        Err(error) if error.kind() == NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// What an upload takes of the disk until it is in its place.
struct Taken {
    files: Arc<Files>,
    place: Place,
    bytes: u64,
}

impl Taken {
    /// Takes more; what the container has then.
    fn take(&mut self, bytes: u64) -> u64 {
        self.bytes += bytes;
        let mut all = self.files.held();
        let held = all.entry(self.place.clone()).or_default();
        held.bytes += bytes;
        held.bytes
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        let mut all = self.files.held();
        if let Some(held) = all.get_mut(&self.place) {
            held.bytes = held.bytes.saturating_sub(self.bytes);
        }
        all.retain(|_, held| !held.is_empty());
    }
}

/// An upload that is being written. Dropped before its end it leaves nothing.
pub struct Writing {
    taken: Taken,
    upload: UploadId,
    name: String,
    file: NamedTempFile,
    size: u64,
    hashes: Vec<u8>,
    /// What the container may hold.
    bytes_max: u64,
}

impl Writing {
    /// Writes the next piece. All but the last one have the full length.
    pub async fn write(mut self, piece: Bytes) -> Result<Self, String> {
        let length = piece.len() as u64;
        self.size += length;
        let (taken, files) = (self.taken.take(length), &self.taken.files);
        if taken > self.bytes_max {
            files.is_crowded.store(true, Relaxed);
        }
        if taken > self.bytes_max.saturating_mul(SHARE_OF_DISK) {
            return Err("what was replaced or deleted in the container is not cleared away yet: try again in a minute"
                .to_owned());
        }
        (files.room_for)(&files.root, length)?;
        run(move || {
            self.file.write_all(&piece)?;
            self.hashes.extend(Hash::of(&piece).0);
            Ok(self)
        })
        .await
    }

    /// All is written: puts it in its place, and tells its hash.
    pub async fn finish(self) -> Result<Hash, String> {
        run(move || {
            let Self { taken, upload, name, mut file, size, hashes, .. } = self;
            let (files, place) = (&taken.files, &taken.place);
            let about = wire::encode(&About { name, size });
            let length = u32::try_from(about.len()).map_err(io::Error::other)?;
            file.write_all(&[&hashes[..], &about, &length.to_be_bytes()].concat())?;
            file.as_file().sync_all()?;
            let folder = files.folder(place);
            let bytes = file.as_file().metadata()?.len();
            file.persist(folder.join(upload.to_string()))?;
            File::open(&folder)?.sync_all()?;
            let mut all = files.held();
            let held = all.entry(place.clone()).or_default();
            let before =
                held.uploads.insert(upload, Upload { bytes, unnamed: None, claimed: Some(Instant::now()) });
            held.bytes = held.bytes + bytes - before.map_or(0, |upload| upload.bytes);
            drop(all);
            Ok(Hash::of(&hashes))
        })
        .await
    }
}

/// An upload that is being read.
pub struct Reading {
    files: Arc<Files>,
    place: Place,
    upload: UploadId,
    file: File,
    size: u64,
    /// The name of the object.
    pub name: String,
    /// The hashes of its pieces, one behind the other.
    pub hashes: Bytes,
}

impl Reading {
    fn open(files: &Arc<Files>, place: &Place, upload: UploadId) -> io::Result<Self> {
        let invalid = || io::Error::from(InvalidData);
        let file = File::open(files.folder(place).join(upload.to_string()))?;
        let length = file.metadata()?.len();
        let mut about_length = [0; 4];
        let end = length.checked_sub(4).ok_or_else(invalid)?;
        file.read_exact_at(&mut about_length, end)?;
        let about_length = u32::from_be_bytes(about_length) as usize;
        let begin = end.checked_sub(about_length as u64).filter(|_| about_length <= ABOUT_BYTES_MAX);
        let (begin, mut about) = (begin.ok_or_else(invalid)?, vec![0; about_length]);
        file.read_exact_at(&mut about, begin)?;
        let about: About = wire::decode_open("an object", &about, ABOUT_BYTES_MAX).map_err(|_| invalid())?;
        let hashes_length =
            begin.checked_sub(about.size).filter(|length| *length == hashes_bytes(about.size));
        let hashes_length = hashes_length.and_then(|length| usize::try_from(length).ok());
        let mut hashes = vec![0; hashes_length.ok_or_else(invalid)?];
        file.read_exact_at(&mut hashes, about.size)?;
        let (files, place) = (Arc::clone(files), place.clone());
        Ok(Self { files, place, upload, file, size: about.size, name: about.name, hashes: hashes.into() })
    }

    /// The hash that identifies its contents.
    pub fn hash(&self) -> Hash {
        Hash::of(&self.hashes)
    }

    /// How many pieces it has.
    pub fn pieces(&self) -> u64 {
        self.size.div_ceil(PIECE_BYTES as u64)
    }

    /// One piece, as it was written. If it is not, this node has the upload no more.
    pub async fn piece(self: &Arc<Self>, number: u64) -> Result<Bytes, String> {
        let reading = Arc::clone(self);
        run(move || {
            let Self { files, place, upload, file, size, hashes, .. } = &*reading;
            let mut piece = vec![0; piece_length(*size, number)];
            let read = file.read_exact_at(&mut piece, number.saturating_mul(PIECE_BYTES as u64));
            let is_sound = || is_piece(hashes, number, &piece);
            let damage = || io::Error::new(InvalidData, "other bytes than were written");
            let read = read.and_then(|()| if is_sound() { Ok(()) } else { Err(damage()) });
            read.inspect_err(|error| files.remove_damaged(place, *upload, error))?;
            Ok(piece.into())
        })
        .await
    }
}

/// How long the hashes are of an object of this length.
pub const fn hashes_bytes(size: u64) -> u64 {
    size.div_ceil(PIECE_BYTES as u64) * size_of::<Hash>() as u64
}

/// How long a piece is of an object of this length.
pub fn piece_length(size: u64, number: u64) -> usize {
    let left = size.saturating_sub(number.saturating_mul(PIECE_BYTES as u64));
    usize::try_from(left).unwrap_or(PIECE_BYTES).min(PIECE_BYTES)
}

/// Whether these bytes are a piece of the object with these hashes.
pub fn is_piece(hashes: &[u8], number: u64, piece: &[u8]) -> bool {
    let place = usize::try_from(number).ok();
    let hash = place.and_then(|number| hashes.chunks_exact(size_of::<Hash>()).nth(number));
    hash == Some(Hash::of(piece).as_bytes())
}
