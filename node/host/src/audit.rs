//! Keeps the signed records of changes after later ones have replaced them: one line of Base64 for each, in
//! `audit/NAMESPACE`. Each namespace has its own limit, so that it cannot push out the history of another.

use crate::journal::SharedFailureReason;
use data_encoding::BASE64;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_core::audit::{scope_of, was_authorised};
use orbweave_model::{Hash, Wall, limit};
use orbweave_platform::OpenOptionsExt;
use orbweave_state::record::Record;
use orbweave_trust::{Authority, Strict};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

/// The size at which a file replaces `FILE.1`.
const FILE_BYTES_MAX: u64 = 8 << 20;
/// Maximum size of the records of revoked keys up to which a namespace's log takes more of them from other nodes. Such
/// a key can still sign backdated records, and must not push the history out.
const REVOKED_AUTHORS_BYTES_MAX: usize = 2 << 20;
/// Maximum number of records of one namespace that wait for a disk that rejects writes.
const PENDING_RECORDS_MAX: usize = 1_024;
/// The file for changes to the whole mesh. No namespace has this name.
pub const MESH_FILE: &str = "_mesh";

/// Size at which a page of records ends.
const PAGE_BYTES_TARGET: usize = 1 << 20;
/// Maximum number of digests in a request. Records beyond them are sent, and skipped by the receiver.
const KNOWN_DIGESTS_MAX: usize = 1 << 20;

/// A request for the records of another node's log that the sender lacks.
#[derive(Debug, Default, PartialEq, Encode, Decode)]
#[cbor(map)]
pub struct AuditRequest {
    /// The digests of the lines that the sender has, in ascending order.
    #[n(0)]
    known: Vec<u64>,
    /// The number of lines to skip.
    #[n(1)]
    pub start: u64,
}

/// The response to an [`AuditRequest`].
#[derive(Debug, Default, PartialEq, Encode, Decode)]
#[cbor(map)]
pub struct AuditPage {
    #[n(0)]
    pub records: Vec<ByteVec>,
    /// The start of the next page, if there is one.
    #[n(1)]
    pub next: Option<u64>,
}

fn line_digest(line: &str) -> u64 {
    Hash::of(line.as_bytes()).0.iter().take(8).fold(0, |digest, byte| digest << 8 | u64::from(*byte))
}

fn file_of(authority: &Authority, record: &Record) -> String {
    let namespace = scope_of(authority, record).0.into_iter().flatten().next();
    namespace.map_or(MESH_FILE.to_owned(), |name| name.to_string())
}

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
            pending.entry(file_of(authority, &record)).or_default().push(record);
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

    /// Writes the pending records, and passes every line of the log to `visit` until that returns `false`. This blocks.
    fn scan(&self, mut visit: impl FnMut(&str) -> bool) -> io::Result<()> {
        self.read(&[])?;
        let _written = self.written.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(fault) = self.fault.get() {
            return Err(io::Error::other(fault.to_string()));
        }
        let files = match fs::read_dir(&self.dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            files => files?,
        };
        let mut paths = files.map(|file| Ok(file?.path())).collect::<io::Result<Vec<PathBuf>>>()?;
        paths.sort_by_key(|path| (path.file_stem().map(ToOwned::to_owned), path.extension().is_none()));
        for path in paths {
            if !String::from_utf8_lossy(&fs::read(path)?).split_whitespace().all(&mut visit) {
                break;
            }
        }
        Ok(())
    }

    /// Returns the request for the first page of another node's log. This blocks.
    pub fn first_request(&self) -> io::Result<AuditRequest> {
        let mut known = BTreeSet::new();
        self.scan(|line| {
            known.insert(line_digest(line));
            known.len() < KNOWN_DIGESTS_MAX
        })?;
        Ok(AuditRequest { known: known.into_iter().collect(), start: 0 })
    }

    /// Returns a page of the records that another node lacks. This blocks.
    pub fn page(&self, request: &AuditRequest) -> io::Result<AuditPage> {
        let (mut page, mut bytes, mut index) = (AuditPage::default(), 0, 0);
        self.scan(|line| {
            index += 1;
            if index > request.start && request.known.binary_search(&line_digest(line)).is_err() {
                page.records.extend(BASE64.decode(line.as_bytes()).map(ByteVec::from));
                bytes += line.len();
            }
            page.next = (bytes >= PAGE_BYTES_TARGET).then_some(index);
            page.next.is_none()
        })?;
        Ok(page)
    }

    /// Adds the changes among another node's records that `authority`, which has no revocations, authorises. `current`
    /// has them. Returns whether any change was new. This blocks.
    pub fn merge(
        &self,
        (authority, current): (&Authority, &Authority),
        now: Wall,
        records: &[ByteVec],
    ) -> io::Result<bool> {
        let open = |bytes: &[u8]| Record::open(bytes, authority.mesh(), &Strict).ok();
        let is_revoked = |record: &Record| current.is_revoked(&record.id().author);
        let is_valid = |record: &Record| {
            record.hlc().wall <= now + limit::CLOCK_AHEAD_MAX && was_authorised(authority, record)
        };
        let mut by_file = BTreeMap::<String, Vec<Record>>::new();
        for record in records.iter().filter_map(|bytes| open(bytes)).filter(is_valid) {
            by_file.entry(file_of(authority, &record)).or_default().push(record);
        }
        let (_written, mut is_changed) = (self.written.lock().unwrap_or_else(PoisonError::into_inner), false);
        for (file, mut records) in by_file {
            // A full log does not take back what it has dropped, which would push out newer changes.
            let rotated = fs::read(self.dir.join(&file).with_extension("1")).unwrap_or_default();
            let rotated = String::from_utf8_lossy(&rotated);
            let oldest =
                rotated.split_whitespace().find_map(|line| open(&BASE64.decode(line.as_bytes()).ok()?));
            let known = self.lines(&file)?;
            records.retain(|record| {
                oldest.as_ref().is_none_or(|oldest| record.hlc() >= oldest.hlc())
                    && !known.contains(&BASE64.encode(record.bytes()))
            });
            if records.iter().any(is_revoked) {
                let held = known.iter().filter_map(|line| open(&BASE64.decode(line.as_bytes()).ok()?));
                let mut bytes: usize = held.filter(is_revoked).map(|record| record.bytes().len()).sum();
                records.retain(|record| {
                    bytes += if is_revoked(record) { record.bytes().len() } else { 0 };
                    !is_revoked(record) || bytes <= REVOKED_AUTHORS_BYTES_MAX
                });
            }
            if !records.is_empty() {
                records.sort_by_key(Record::hlc);
                self.write(&file, &records, false)?;
                is_changed = true;
            }
        }
        Ok(is_changed)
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
    use orbweave_model::{Hlc, MeshId, Wall};
    use orbweave_state::record::RecordKind;
    use orbweave_trust::{Genesis, Grant, Roles, SecretKey};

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

    #[test]
    fn a_merge_takes_every_page_once_and_only_authorised_changes() {
        let [operator, stranger] = [2, 3].map(|n| SecretKey::from_bytes([n; 32]));
        let genesis = Genesis {
            name: "test".into(),
            roots: vec![operator.public()],
            threshold: 1,
            grants: vec![Grant { key: operator.public(), roles: Roles::OPERATE }],
            partition_max_ms: 1,
            created: Wall(0),
            salt: Default::default(),
        };
        let (mesh, dirs) = (MeshId([1; 32]), [(); 2].map(|()| tempfile::tempdir().unwrap()));
        let (authority, [source, target]) =
            (Authority::new(mesh, genesis), [0, 1].map(|n| AuditLog::new(dirs[n].path())));
        let record = |key: &SecretKey, number: u8| {
            let bytes =
                Record::sign(key, mesh, RecordKind::CORDON, "x", Hlc::default(), vec![number; 60_000]);
            Record::open(&bytes, mesh, &Strict).unwrap()
        };
        let records: Vec<Record> =
            (0..40).map(|number| record(&operator, number)).chain([record(&stranger, 0)]).collect();
        source.write(MESH_FILE, &records, false).unwrap();
        let transfer = || {
            let (mut request, mut changed_pages) = (target.first_request().unwrap(), 0);
            loop {
                let page = source.page(&request).unwrap();
                changed_pages += usize::from(
                    target.merge((&authority, &authority), Wall(u64::MAX / 2), &page.records).unwrap(),
                );
                let Some(next) = page.next else { return changed_pages };
                request.start = next;
            }
        };
        assert_eq!([transfer(), transfer()], [3, 0]);
        assert_eq!(target.lines(MESH_FILE).unwrap().len(), 40);
    }
}
