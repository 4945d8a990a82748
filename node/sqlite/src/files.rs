//! Export to and import from an ordinary SQLite file.

use crate::database::{Database, random_seed};
use crate::driver::{CHUNKS_PER_REQUEST, Driver, blocking};
use crate::engine::{Fault, is_expression_error, with_untrusted_file, without_counters};
use crate::protocol::{
    BlobId, CHUNK_BYTES, CHUNK_PAGES, Checkpoint, Commit, Failure, Image, Import, PAGE_BYTES,
};
use crate::shared::Shared;
use crate::transaction::{DELETION_GROWTH_BYTES, deadline_after, within};
use orbweave_sql::sqlite::Error;
use rusqlite::Connection;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tempfile::NamedTempFile;
use tokio::time::{Instant, timeout_at};

/// The bytes of SQLite's header that select the kind of journal.
const JOURNAL_VERSIONS: std::ops::Range<usize> = 18..20;

/// A failed export or import.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// A local file cannot be read or written. The database is unchanged.
    #[error("cannot use the file: {0}")]
    Io(#[from] io::Error),
    /// The file is not an intact SQLite database. The database is unchanged.
    #[error("the file is not an intact SQLite database: {0}")]
    Invalid(String),
    /// The database has contents, which the import must not replace. It is unchanged.
    #[error("the database is not empty")]
    NotEmpty,
    /// The database failed. The error says whether an import may have taken effect.
    #[error(transparent)]
    Database(#[from] Error),
}

/// Where a file comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileOrigin {
    /// Anywhere. SQLite's `integrity_check` must find no damage.
    User,
    /// A verified copy of a database of the mesh. It is taken as it is, because there may be no other, and because
    /// ordinary statements can leave an index that differs from its table.
    Restore,
}

/// What an import does with a database that is not empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfNotEmpty {
    Replace,
    Refuse,
}

/// Returns whether a database of this size has nothing but its header.
pub fn is_empty(file_bytes: u64) -> bool {
    file_bytes <= PAGE_BYTES as u64
}

impl Database {
    /// Writes one version, no older than this call, to a file. Writers continue meanwhile.
    ///
    /// The file appears complete or not at all. Returns its size.
    pub async fn export(&self, path: PathBuf, timeout: Duration) -> Result<u64, FileError> {
        let (driver, deadline) = (self.0.driver.clone(), deadline_after(timeout));
        blocking(move || export(&driver, &path, deadline)).await?
    }

    /// Replaces the whole database by a file, in one transaction. Other writers wait meanwhile.
    ///
    /// The store needs space for both, and the cache's directory for a copy of the file.
    pub async fn import(&self, path: PathBuf, timeout: Duration) -> Result<(), FileError> {
        let deadline = deadline_after(timeout);
        let copy = self.checked_copy(path, FileOrigin::User, deadline).await?;
        self.import_copy(copy, IfNotEmpty::Replace, deadline).await
    }

    pub(crate) async fn checked_copy(
        &self,
        path: PathBuf,
        origin: FileOrigin,
        deadline: Instant,
    ) -> Result<Arc<NamedTempFile>, FileError> {
        let shared = self.0.clone();
        if shared.is_read_only {
            return Err(Fault::NeedsWrite.into());
        }
        blocking(move || normalised_copy(&shared, &path, origin, deadline)).await?.map(Arc::new)
    }

    pub(crate) async fn import_copy(
        &self,
        copy: Arc<NamedTempFile>,
        if_not_empty: IfNotEmpty,
        deadline: Instant,
    ) -> Result<(), FileError> {
        let (grant, version) = within(deadline, self.0.driver.begin(true)).await?;
        // The commit succeeds only on this version, so no transaction can come between the check and the import.
        if if_not_empty == IfNotEmpty::Refuse && !is_empty(u64::from(version.page_count) * PAGE_BYTES as u64)
        {
            return Err(FileError::NotEmpty);
        }
        let (driver, import) = (self.0.driver.clone(), Import::new(&version, random_seed()));
        let commit = async {
            let checkpoint = blocking(move || upload(&driver, copy.as_file(), import, deadline)).await??;
            let in_doubt =
                |_| Error::Indeterminate("the store did not confirm the import in time".to_owned());
            Ok(timeout_at(deadline, grant.commit(Commit::Import(checkpoint))).await.map_err(in_doubt)??)
        };
        commit.await.inspect_err(|_| self.0.driver.request_sweep())
    }
}

fn export(driver: &Arc<Driver>, path: &Path, deadline: Instant) -> Result<u64, FileError> {
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    let mut file = NamedTempFile::new_in(directory.unwrap_or(Path::new(".")))?;
    let (mut copied, mut missing_at) = (BTreeMap::new(), None);
    let image = loop {
        let image = driver.runtime.block_on(within(deadline, driver.read()))?.image;
        match copy_chunks(driver, &image, file.as_file_mut(), &mut copied, deadline)? {
            Ok(()) => break image,
            // Compaction has replaced a chunk. Continue with the new version, whose other chunks are the same.
            Err(Failure::Missing(_)) if missing_at != Some(image.head.epoch) => {
                missing_at = Some(image.head.epoch)
            }
            Err(failure) => return Err(failure.into()),
        }
    };
    let bytes = u64::from(image.head.page_count) * PAGE_BYTES as u64;
    file.as_file().set_len(bytes)?;
    for number in image.patched_pages() {
        let (mut page, start) = ([0; PAGE_BYTES], SeekFrom::Start(u64::from(number) * PAGE_BYTES as u64));
        file.seek(start).and_then(|_| file.read_exact(&mut page))?;
        image.patch(number, &mut page);
        file.seek(start).and_then(|_| file.write_all(&page))?;
    }
    file.as_file().sync_all()?;
    file.persist(path).map_err(|error| error.error)?;
    Ok(bytes)
}

fn copy_chunks(
    driver: &Driver,
    image: &Image,
    file: &mut File,
    copied: &mut BTreeMap<u32, Option<BlobId>>,
    deadline: Instant,
) -> Result<Result<(), Failure>, FileError> {
    let all = (0..image.head.page_count.div_ceil(CHUNK_PAGES)).map(|chunk| (chunk, image.base.chunk(chunk)));
    let wanted: Vec<_> = all.filter(|(chunk, id)| copied.get(chunk) != Some(id)).collect();
    for batch in wanted.chunks(CHUNKS_PER_REQUEST) {
        if Instant::now() >= deadline {
            return Err(Fault::timeout().into());
        }
        let contents = match driver.read_chunks(batch, Some(deadline)) {
            Ok(contents) => contents,
            Err(failure) => return Ok(Err(failure)),
        };
        for ((chunk, id), content) in batch.iter().zip(contents) {
            file.seek(SeekFrom::Start(u64::from(*chunk) * CHUNK_BYTES as u64))?;
            file.write_all(&content)?;
            copied.insert(*chunk, *id);
        }
    }
    Ok(Ok(()))
}

/// Checks a file, and copies it with our page size and without free pages or a write-ahead log.
fn normalised_copy(
    shared: &Shared,
    path: &Path,
    origin: FileOrigin,
    deadline: Instant,
) -> Result<NamedTempFile, FileError> {
    // This gives a clear error for a missing file, and keeps SQLite from reading the path as a URI.
    let path = path.canonicalize()?;
    let copy = NamedTempFile::new_in(shared.directory.canonicalize()?)?;
    let check_and_copy = |source: &Connection| {
        let damage = if origin == FileOrigin::User { find_damage(source)? } else { None };
        if damage.is_none() {
            source.pragma_update(None, "page_size", PAGE_BYTES as i64)?;
            source.execute("VACUUM INTO ?", [copy.path().to_string_lossy()])?;
        }
        Ok(damage)
    };
    // The export of a full database can include that margin.
    let bytes_max = shared.limits.database_bytes + DELETION_GROWTH_BYTES;
    match with_untrusted_file(
        (&path, rusqlite::OpenFlags::SQLITE_OPEN_READ_ONLY),
        &shared.working_memory,
        shared.limits.memory_bytes,
        deadline,
        check_and_copy,
    ) {
        Ok(Some(problem)) | Err(Fault::Refused(Error::Statement(_, problem))) => {
            Err(FileError::Invalid(problem))
        }
        Err(fault) => Err(fault.into()),
        Ok(_) if copy.as_file().metadata()?.len() > bytes_max => Err(shared.full().into()),
        Ok(_) => Ok(copy),
    }
}

/// Returns the first finding of `integrity_check`.
fn find_damage(file: &Connection) -> rusqlite::Result<Option<String>> {
    match file.prepare("PRAGMA integrity_check(1)")?.query_row([], |row| row.get::<_, String>(0)) {
        Ok(verdict) => Ok(Some(verdict).filter(|verdict| verdict != "ok")),
        // The pages are intact, which is checked first, but an expression fails for some row. A generated column can
        // be added to a table that has such a row.
        Err(error) if is_expression_error(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

fn upload(
    driver: &Driver,
    mut file: &File,
    mut import: Import,
    deadline: Instant,
) -> Result<Checkpoint, FileError> {
    file.rewind()?;
    let page_count = (file.metadata()?.len() / PAGE_BYTES as u64) as u32;
    let store = |writes: &[_]| driver.runtime.block_on(within(deadline, driver.write_blobs(writes)));
    let (mut writes, mut content) = (Vec::new(), Box::new([0; CHUNK_BYTES]));
    for chunk in 0..page_count.div_ceil(CHUNK_PAGES) {
        content.fill(0);
        io::copy(&mut file.take(CHUNK_BYTES as u64), &mut &mut content[..])?;
        if chunk == 0 {
            if content[16..18] != (PAGE_BYTES as u16).to_be_bytes() {
                return Err(FileError::Invalid(format!(
                    "its pages cannot be converted to {PAGE_BYTES} bytes"
                )));
            }
            without_counters(&mut content[..]);
            content[JOURNAL_VERSIONS].fill(1);
        }
        writes.push(import.push(&content));
        if writes.len() == CHUNKS_PER_REQUEST {
            store(&std::mem::take(&mut writes))?;
        }
    }
    let (lists, checkpoint) = import.finish(page_count);
    store(&[writes, lists].concat())?;
    Ok(checkpoint)
}

impl From<Fault> for FileError {
    fn from(fault: Fault) -> Self {
        Self::Database(fault.into())
    }
}

impl From<Failure> for FileError {
    fn from(failure: Failure) -> Self {
        Fault::from(failure).into()
    }
}
