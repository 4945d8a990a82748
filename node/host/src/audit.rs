//! Keeps the signed records of changes after later ones have replaced them: one line of Base64 for each, in
//! `audit/NAMESPACE`. Each namespace has its own limit, so that it cannot push out the history of another.

use crate::journal::SharedFailureReason;
use data_encoding::BASE64;
use orbweave_core::audit::scope_of;
use orbweave_platform::OpenOptionsExt;
use orbweave_state::record::Record;
use orbweave_trust::Authority;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

/// The size at which a file replaces `FILE.1`.
const FILE_BYTES_MAX: u64 = 8 << 20;
/// Maximum number of records of one namespace that wait for a disk that rejects writes.
const PENDING_RECORDS_MAX: usize = 1_024;
/// The file for changes to the whole mesh. No namespace has this name.
pub const MESH_FILE: &str = "_mesh";

/// The audit log of a node.
#[derive(Default)]
pub struct AuditLog {
    dir: PathBuf,
    pending: Mutex<BTreeMap<String, Vec<Record>>>,
    /// The files that this process has appended to. Locked during all IO.
    written: Mutex<BTreeSet<String>>,
    /// The error, while records cannot be written.
    pub fault: SharedFailureReason,
}

impl AuditLog {
    pub fn new(state_dir: &Path) -> Arc<Self> {
        Arc::new(Self { dir: state_dir.join("audit"), ..Self::default() })
    }

    /// Writes records in the background.
    pub fn append(self: &Arc<Self>, authority: &Authority, records: Vec<Record>) {
        if records.is_empty() {
            return;
        }
        let mut pending = self.pending.lock().unwrap_or_else(PoisonError::into_inner);
        let needs_task = pending.is_empty() || self.fault.get().is_some();
        for record in records {
            let namespace = scope_of(authority, &record).0.into_iter().flatten().next();
            pending
                .entry(namespace.map_or(MESH_FILE.to_owned(), |name| name.to_string()))
                .or_default()
                .push(record);
        }
        if needs_task {
            let this = Arc::clone(self);
            tokio::task::spawn_blocking(move || this.read(&[]));
        }
    }

    /// Writes the pending records, and returns the lines of these files. This blocks.
    pub fn read(&self, files: &[String]) -> io::Result<BTreeSet<String>> {
        let mut written = self.written.lock().unwrap_or_else(PoisonError::into_inner);
        let pending = std::mem::take(&mut *self.pending.lock().unwrap_or_else(PoisonError::into_inner));
        let (mut fault, mut lines) = (None, BTreeSet::new());
        for (file, records) in pending {
            if let Err(error) = self.write(&file, &records, written.insert(file.clone())) {
                fault = Some(format!("cannot write to {}: {error}", self.dir.join(&file).display()));
                if files.contains(&file) {
                    lines.extend(records.iter().map(|record| BASE64.encode(record.bytes())));
                }
                let mut pending = self.pending.lock().unwrap_or_else(PoisonError::into_inner);
                pending.entry(file).or_default().extend(records.into_iter().take(PENDING_RECORDS_MAX));
            }
        }
        self.fault.set(fault);
        for file in files {
            lines.append(&mut self.lines(file)?);
        }
        Ok(lines)
    }

    /// After a start, the node reports all its records again, so the first write skips the known ones.
    fn write(&self, file: &str, records: &[Record], is_first: bool) -> io::Result<()> {
        let known = if is_first { self.lines(file)? } else { BTreeSet::new() };
        let lines =
            records.iter().map(|record| BASE64.encode(record.bytes())).filter(|line| !known.contains(line));
        // The line break comes first, so that an interrupted write damages no later record.
        let text: String = lines.flat_map(|line| ["\n".to_owned(), line]).collect();
        let path = self.dir.join(file);
        fs::create_dir_all(&self.dir)?;
        if fs::metadata(&path).is_ok_and(|file| file.len() >= FILE_BYTES_MAX) {
            fs::rename(&path, path.with_extension("1"))?;
        }
        let mut file = OpenOptions::new().create(true).append(true).mode(0o600).open(path)?;
        file.write_all(text.as_bytes())?;
        file.sync_data()
    }

    fn lines(&self, file: &str) -> io::Result<BTreeSet<String>> {
        let mut lines = BTreeSet::new();
        for path in [self.dir.join(file).with_extension("1"), self.dir.join(file)] {
            match fs::read(path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                read => lines.extend(String::from_utf8_lossy(&read?).split_whitespace().map(str::to_owned)),
            }
        }
        Ok(lines)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_model::{Hlc, MeshId};
    use orbweave_state::record::RecordKind;
    use orbweave_trust::{SecretKey, Strict};

    #[test]
    fn a_namespace_keeps_its_newest_records_within_its_own_limit() {
        let dir = tempfile::tempdir().unwrap();
        let (log, mesh, key) = (AuditLog::new(dir.path()), MeshId([1; 32]), SecretKey::from_bytes([2; 32]));
        let record = |number: u8| {
            let bytes =
                Record::sign(&key, mesh, RecordKind::SECRET, "x", Hlc::default(), vec![number; 60_000]);
            Record::open(&bytes, mesh, &Strict).unwrap()
        };
        let has = |file, number| log.lines(file).unwrap().contains(&BASE64.encode(record(number).bytes()));
        log.write("quiet", &[record(0)], true).unwrap();
        for numbers in (0..250).collect::<Vec<_>>().chunks(10) {
            log.write("busy", &numbers.iter().copied().map(record).collect::<Vec<_>>(), false).unwrap();
        }
        assert_eq!(
            [has("quiet", 0), has("busy", 0), has("busy", 150), has("busy", 249)],
            [true, false, true, true]
        );
    }
}
