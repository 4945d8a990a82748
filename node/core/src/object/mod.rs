//! Objects in containers that are stored on the mesh's nodes. Each object has a register in the container's
//! own [shared store](crate::register). Its bytes are files on that store's voters.
//!
//! An object is replaced by an upload with a unique random ID:
//!
//! 1. The register records the upload as in progress ([`ObjectChange::Begin`]). The bytes are sent
//!    afterwards.
//! 2. Once a write quorum has the bytes on disk, the upload becomes the object ([`ObjectChange::Finish`]),
//!    provided that the register still lists it.
//!
//! An upload that the register does not list is therefore never listed again, and a node that has read this
//! from a quorum may delete its bytes ([`ObjectEntry::verdict`]). Safety does not depend on clocks: a node
//! that was paused for an hour finds its upload aborted and the object unchanged.

use minicbor::{Decode, Encode};
use orbweave_model::wire::{self, WireError};
use orbweave_model::{Hash, UploadId, Wall};
use std::time::Duration;

/// Size in bytes of a chunk. Objects are split into chunks, each of which has its own hash.
pub const PIECE_BYTES: usize = 256 * 1024;
/// Maximum size of one object.
pub const OBJECT_BYTES_MAX: u64 = 8 << 30;
/// Default size limit of a container.
pub const CONTAINER_BYTES: u64 = 1 << 30;
/// Largest container size limit that a manifest may specify.
pub const CONTAINER_BYTES_MAX: u64 = 64 << 30;
/// Weight of an object's index entry in the container's size: each byte of the entry counts as this many
/// bytes. Voters keep the index in memory, so this caps it at 1/64 of the container's size limit.
const INDEX_ENTRY_SIZE_MULTIPLIER: u64 = 64;
/// Fixed number of bytes counted for each register (store entry), in addition to its name and value.
const REGISTER_OVERHEAD_BYTES: usize = 64;
/// Time after which an unfinished object upload is aborted. It is longer than any call to a component may
/// last.
pub const UPLOAD_TIME_MAX: Duration = Duration::from_secs(4_500);
/// Maximum number of concurrent uploads of one object. Starting another one aborts the oldest.
const CONCURRENT_UPLOADS_MAX: usize = 16;
/// Maximum size of the value in an object's register.
const OBJECT_ENTRY_BYTES_MAX: usize = 4_096;
/// Name prefix of the stores that hold container indexes. A manifest cannot use it for a store.
const INDEX_STORE_PREFIX: &str = "blobstore/";

const UPLOAD_ABORTED_MESSAGE: &str =
    "the upload was aborted because it took too long or other uploads displaced it: write the object again";

/// The metadata of an object: its current version and its uploads in progress. Stored as the value of the
/// object's register (its key in the container's index).
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub struct ObjectEntry {
    /// The current version, or `None` if the object does not exist, as during its first upload.
    #[n(0)]
    pub current: Option<Version>,
    /// The uploads in progress, oldest first.
    #[n(1)]
    #[cbor(default)]
    pub uploads: Vec<Upload>,
}

/// A version of an object, created by one upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Version {
    /// The upload that created this version.
    #[n(0)]
    pub upload: UploadId,
    /// The size of the object in bytes.
    #[n(1)]
    pub size: u64,
    /// The hash of the concatenated hashes of the object's [chunks](PIECE_BYTES).
    #[n(2)]
    pub hash: Hash,
    /// When the upload finished.
    #[n(3)]
    pub written: Wall,
}

/// An upload in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Upload {
    /// The upload's ID.
    #[n(0)]
    pub id: UploadId,
    /// When the upload started.
    #[n(1)]
    pub begun: Wall,
}

/// A change to an object's metadata, the `ObjectEntry` in its register.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum ObjectChange {
    /// Starts an upload.
    #[n(0)]
    Begin(#[n(0)] UploadId),
    /// Makes an upload, with the given size in bytes and hash, the current version of the object. A quorum
    /// must already have the uploaded bytes.
    #[n(1)]
    Finish(#[n(0)] UploadId, #[n(1)] u64, #[n(2)] Hash),
    /// Aborts an upload. Has no effect if the upload is already the object's current version.
    #[n(2)]
    Abandon(#[n(0)] UploadId),
    /// Deletes the object. Uploads in progress continue.
    #[n(3)]
    Delete,
}

/// The status of an upload, which determines whether a node must keep its bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The upload is the current version. The container's voters keep the bytes, and any other node keeps
    /// them until enough voters have them.
    Current,
    /// The upload is in progress.
    UnderWay,
    /// The upload has timed out and should be [abandoned](ObjectChange::Abandon).
    Late,
    /// The upload is neither the current version nor in progress. Only reads that have already started still
    /// need its bytes.
    Unnamed,
}

impl ObjectEntry {
    /// Decodes a register's value. A register without a value yields an empty entry.
    pub fn decode(value: Option<&[u8]>) -> Result<Self, WireError> {
        value.map_or(Ok(Self::default()), |value| {
            wire::decode_open("an object", value, OBJECT_ENTRY_BYTES_MAX)
        })
    }

    /// Encodes the entry as a register value, or returns `None` if it is empty.
    pub fn encode(&self) -> Option<Vec<u8>> {
        (*self != Self::default()).then(|| wire::encode(self))
    }

    /// Removes timed-out uploads from this entry, then applies `change`. On error the change is not applied.
    pub fn change(&mut self, change: ObjectChange, now: Wall) -> Result<(), String> {
        self.uploads.retain(|upload| !upload.is_expired(now));
        let position_of = |id| self.uploads.iter().position(|upload| upload.id == id);
        match change {
            ObjectChange::Begin(id) => {
                if self.uploads.len() >= CONCURRENT_UPLOADS_MAX {
                    self.uploads.remove(0);
                }
                self.uploads.push(Upload { id, begun: now });
            }
            ObjectChange::Finish(id, size, hash) => {
                let index = position_of(id).ok_or(UPLOAD_ABORTED_MESSAGE)?;
                self.uploads.remove(index);
                self.current = Some(Version { upload: id, size, hash, written: now });
            }
            ObjectChange::Abandon(id) => self.uploads.retain(|upload| upload.id != id),
            ObjectChange::Delete => self.current = None,
        }
        Ok(())
    }

    /// Returns the status of the upload `id`. This entry must have been read from a quorum of voters. Once an
    /// upload is [`Verdict::Unnamed`] (neither current nor in progress), its status never changes.
    pub fn verdict(&self, id: UploadId, now: Wall) -> Verdict {
        if self.current.is_some_and(|current| current.upload == id) {
            return Verdict::Current;
        }
        match self.uploads.iter().find(|upload| upload.id == id) {
            Some(upload) if upload.is_expired(now) => Verdict::Late,
            Some(_) => Verdict::UnderWay,
            None => Verdict::Unnamed,
        }
    }
}

impl Upload {
    fn is_expired(&self, now: Wall) -> bool {
        self.begun + UPLOAD_TIME_MAX <= now
    }
}

/// Returns the number of bytes that an object counts against its container's size limit, given the object's
/// name and encoded `ObjectEntry`.
pub fn counted(name: &str, value: &[u8]) -> u64 {
    let entry = (name.len() + value.len() + REGISTER_OVERHEAD_BYTES) as u64;
    let current = ObjectEntry::decode(Some(value)).ok().and_then(|entry| entry.current);
    (entry * INDEX_ENTRY_SIZE_MULTIPLIER).saturating_add(current.map_or(0, |version| version.size))
}

/// Returns the error message for a container that has reached its size limit.
pub fn full(bytes_max: u64) -> String {
    let most = bytes_max >> 20;
    format!(
        "the container is full: the manifest limits it to {most} MiB. Delete objects, or raise the limit, \
         as in `{{ mesh: 2Gi }}`"
    )
}

/// Returns the name of the store that holds a container's index.
pub fn index_of(container: &str) -> String {
    format!("{INDEX_STORE_PREFIX}{container}")
}

/// Returns the container whose index is held in `store`, or `None` if the store is not an index.
pub fn container_of(store: &str) -> Option<&str> {
    store.strip_prefix(INDEX_STORE_PREFIX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Wall = Wall(1_000_000_000_000);
    const HASH: Hash = Hash([9; 32]);

    fn id(n: u8) -> UploadId {
        UploadId([n; 16])
    }

    #[test]
    fn an_upload_can_finish_only_while_the_register_lists_it() {
        let mut entry = ObjectEntry::default();
        let unnamed = entry.change(ObjectChange::Finish(id(1), 3, HASH), NOW).unwrap_err();
        assert!(unnamed.contains("write the object again"), "{unnamed}");
        entry.change(ObjectChange::Begin(id(1)), NOW).unwrap();
        entry.change(ObjectChange::Begin(id(2)), NOW).unwrap();
        assert_eq!((entry.current, entry.verdict(id(1), NOW)), (None, Verdict::UnderWay));
        entry.change(ObjectChange::Finish(id(2), 3, HASH), NOW).unwrap();
        // Of two concurrent uploads, the one that finishes last wins.
        entry.change(ObjectChange::Finish(id(1), 4, HASH), NOW).unwrap();
        assert_eq!(entry.current.map(|version| version.size), Some(4));
        assert_eq!(
            (entry.verdict(id(1), NOW), entry.verdict(id(2), NOW)),
            (Verdict::Current, Verdict::Unnamed)
        );
        // Abandoning a finished upload has no effect.
        entry.change(ObjectChange::Abandon(id(1)), NOW).unwrap();
        assert_eq!(entry.verdict(id(1), NOW), Verdict::Current);
        entry.change(ObjectChange::Begin(id(3)), NOW).unwrap();
        entry.change(ObjectChange::Delete, NOW).unwrap();
        assert_eq!(
            (entry.verdict(id(1), NOW), entry.verdict(id(3), NOW)),
            (Verdict::Unnamed, Verdict::UnderWay)
        );
        entry.change(ObjectChange::Abandon(id(3)), NOW).unwrap();
        assert_eq!(entry.encode(), None);
    }

    #[test]
    fn uploads_are_aborted_on_timeout_or_when_there_are_too_many() {
        let mut entry = ObjectEntry::default();
        (0..=CONCURRENT_UPLOADS_MAX as u8)
            .for_each(|n| entry.change(ObjectChange::Begin(id(n)), NOW).unwrap());
        assert_eq!(
            (entry.verdict(id(0), NOW), entry.verdict(id(1), NOW)),
            (Verdict::Unnamed, Verdict::UnderWay)
        );
        assert!(entry.encode().unwrap().len() < OBJECT_ENTRY_BYTES_MAX);
        let late = NOW + UPLOAD_TIME_MAX;
        assert_eq!(entry.verdict(id(1), late), Verdict::Late);
        assert!(entry.change(ObjectChange::Finish(id(1), 3, HASH), late).is_err());
    }
}
