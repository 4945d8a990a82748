//! Validates a whole backup file and measures its contents.

use super::{ArchiveError, Reader, Record};
use orbweave_core::object::{self, OBJECT_BYTES_MAX, ObjectEntry, Version};
use orbweave_core::register::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use orbweave_model::{Hash, UploadId, Wall};

/// Maximum number of stores and containers in one file.
pub const SECTIONS_MAX: usize = 8_192;
/// Maximum length of the name of a store, container or source workload.
const NAME_BYTES_MAX: usize = 256;
/// Overhead in bytes that is charged against a store's size limit for each entry, in addition to the key and
/// value.
const ENTRY_OVERHEAD_BYTES: usize = 64;

/// Summary of the contents of a valid backup file.
pub struct Summary {
    /// Start time of the export, in milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// The workload that was exported.
    pub workload_name: String,
    /// The stores and containers in the file.
    pub sections: Vec<BackupSection>,
}

/// One store or container in a backup file.
pub struct BackupSection {
    /// Name of the store or container.
    pub name: String,
    /// Whether the section is a container rather than a key-value store.
    pub is_container: bool,
    /// Number of keys or objects.
    pub key_count: u64,
    /// Total size of the values or objects, in bytes.
    pub data_bytes: u64,
    /// Bytes that count towards the size limit, including overhead.
    pub quota_usage_bytes: u64,
    /// A reader positioned at the section's first key.
    pub reader_at_first_key: Reader,
    /// Byte offset just past the section's last record.
    pub end_offset: u64,
}

/// Returns the number of bytes that an entry counts towards a store's size limit.
pub fn entry_quota_usage_bytes(key: &str, value: &[u8]) -> u64 {
    (key.len() + value.len() + ENTRY_OVERHEAD_BYTES) as u64
}

/// Returns the number of bytes that an object counts towards a container's size limit.
pub fn object_quota_usage_bytes(name: &str, size: u64) -> u64 {
    let version = Version { upload: UploadId([0; 16]), size, hash: Hash([0; 32]), written: Wall(u64::MAX) };
    let entry = ObjectEntry { current: Some(version), uploads: Vec::new() };
    object::counted(name, &entry.encode().unwrap_or_default())
}

fn is_valid_name(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX && !name.contains(char::is_control)
}

impl Summary {
    /// Reads and validates a whole file. `progress` is called with the number of bytes read so far.
    pub fn from_reader(mut reader: Reader, progress: &dyn Fn(u64)) -> Result<Self, ArchiveError> {
        let offset = reader.offset();
        let mut summary = match reader.read_record()? {
            Record::Header { created_ms, workload_name: source } if is_valid_name(&source) => {
                Self { created_ms, workload_name: source, sections: Vec::new() }
            }
            _ => return Err(ArchiveError::Damaged { offset, reason: "the header is invalid" }),
        };
        let mut last = None;
        loop {
            let (offset, record) = (reader.offset(), reader.read_record()?);
            if record == Record::End {
                return Ok(summary);
            }
            summary
                .add_record(record, &reader, &mut last)
                .map_err(|why| ArchiveError::Damaged { offset, reason: why })?;
            progress(reader.offset());
        }
    }

    /// Adds the backup record that `reader` has just read to this summary. `last` holds the previous key in
    /// the current store or container, and the number of bytes read so far for that key.
    fn add_record(
        &mut self,
        record: Record,
        reader: &Reader,
        last: &mut Option<(String, u64)>,
    ) -> Result<(), &'static str> {
        const MISPLACED_RECORD_ERROR: &str = "the record is out of place";
        if let Record::Store(name) | Record::Container(name) = &record {
            let is_container = matches!(record, Record::Container(_));
            let is_same = |other: &BackupSection| other.name == *name && other.is_container == is_container;
            if !is_valid_name(name) || self.sections.iter().any(is_same) {
                return Err("the name of a store in the backup is invalid or appears twice");
            }
            if self.sections.len() == SECTIONS_MAX {
                return Err("the backup contains too many stores");
            }
            let (name, start, end) = (name.clone(), reader.clone(), reader.offset());
            self.sections.push(BackupSection {
                name,
                is_container,
                key_count: 0,
                data_bytes: 0,
                quota_usage_bytes: 0,
                reader_at_first_key: start,
                end_offset: end,
            });
            *last = None;
            return Ok(());
        }
        let section = self.sections.last_mut().ok_or(MISPLACED_RECORD_ERROR)?;
        section.end_offset = reader.offset();
        let (cost, key, size) = match (record, section.is_container) {
            (Record::Entry(_, value), false) if value.len() > VALUE_BYTES_MAX => {
                return Err("a value in the backup is too large");
            }
            (Record::Entry(key, value), false) => {
                (entry_quota_usage_bytes(&key, &value), key, value.len() as u64)
            }
            (Record::Object(name), true) => (object_quota_usage_bytes(&name, 0), name, 0),
            (Record::ObjectChunk(bytes), true) => {
                let (name, size) = last.as_mut().ok_or(MISPLACED_RECORD_ERROR)?;
                let before = object_quota_usage_bytes(name, *size);
                *size += bytes.len() as u64;
                section.data_bytes += bytes.len() as u64;
                section.quota_usage_bytes += object_quota_usage_bytes(name, *size) - before;
                return if *size > OBJECT_BYTES_MAX {
                    Err("an object in the backup is too large")
                } else {
                    Ok(())
                };
            }
            _ => return Err(MISPLACED_RECORD_ERROR),
        };
        if key.len() > KEY_BYTES_MAX {
            return Err("a key in the backup is too long");
        }
        if last.as_ref().is_some_and(|(last, _)| *last >= key) {
            return Err("the keys in the backup are not in ascending order");
        }
        section.key_count += 1;
        section.data_bytes += size;
        section.quota_usage_bytes += cost;
        *last = Some((key, size));
        Ok(())
    }
}
