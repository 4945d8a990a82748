//! The `store import` command, which restores stores and containers from a backup file.

use super::database::{self, Mode, is_database, is_sqlite_file, select_database};
use super::remote::{StoreClient, format_store_names};
use super::{TransferTotals, format_transfer_summary, is_stdio_path, new_progress_bar};
use crate::args::store::{ImportArgs, MigrationsAction, StoreName};
use crate::output;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use indicatif::ProgressBar;
use orbweave_api::Client;
use orbweave_data::Page;
use orbweave_data::archive::{ArchiveError, BackupSection, Reader, Record, Summary};
use orbweave_failure::Failure;
use std::fs::File;
use std::io::{self, IsTerminal};
use std::path::Path;

pub(crate) const RETRY_ADVICE: &str = "run the import again with --replace";

/// Maximum number of keys in one batch of imported entries. A batch also ends once it has
/// `BATCH_BYTES_TARGET` bytes.
const BATCH_KEYS_MAX: usize = 250;
const BATCH_BYTES_TARGET: u64 = 256 << 10;
/// Maximum number of batches of entries that an import writes concurrently. `CONCURRENT_OBJECTS_MAX` is the
/// same limit for objects.
const CONCURRENT_BATCHES_MAX: usize = 4;
const CONCURRENT_OBJECTS_MAX: usize = 8;

pub async fn run(client: &Client, args: ImportArgs) -> Result<(), Failure> {
    if args.name.set_aside_id.is_some() {
        return Err(
            Failure::new(format!("{} was set aside, so it can only be read", args.name)).fix("omit the @ID")
        );
    }
    let stores = args.name.resolve(client).await?;
    let file = open_input(&args.file)?;
    if is_sqlite_file(&file) {
        let store = select_database(args.name.resolve_databases(client).await?, &args.name)?;
        return database::import_file(&store, file, &args).await;
    }
    let is_script = stores.iter().any(StoreClient::is_database) && database::is_text_file(&file);
    let backup = verify_backup(file, &args.file).map_err(|failure| match is_script {
        true => {
            Failure::new("the file is text, and neither an SQLite database nor a backup. Nothing was changed")
                .fix(format!(
                    "to run an SQL script, use `orbweave sql {} -f {}`",
                    args.name,
                    args.file.display()
                ))
        }
        false => failure,
    })?;
    let mut pairs = match_sections_to_stores(&backup.sections, &stores, &args.name)?;
    // The node can still refuse a database, and the other stores should then be unchanged.
    pairs.sort_by_key(|(_, store)| !store.is_database());
    for (section, store) in &pairs {
        match store.is_database() {
            true => database::check_before_import(store, section.data_bytes, args.replace).await?,
            false => check_store_capacity(section, store)?,
        }
    }
    for (_, store) in pairs.iter().filter(|(_, store)| !store.is_database()) {
        if !args.replace && !is_store_empty(store).await? {
            return Err(Failure::new(format!("{store} is not empty, so nothing was imported"))
                .fix("add --replace to replace its contents with those of the file"));
        }
    }
    let (source, created) = (&backup.workload_name, output::moment(backup.created_ms));
    output::note(&format!("The backup of {source} from {created} is intact."));
    let bar = new_progress_bar(
        "importing",
        pairs.iter().map(|(section, _)| section.end_offset - section.reader_at_first_key.offset()).sum(),
    );
    let mut imported = Vec::new();
    for (section, store) in pairs {
        bar.set_message(store.to_string());
        let options = (Mode::of(store, args.replace), args.migrations);
        let totals = import_section(section, store, options, &bar).await.map_err(|failure| {
            let first = failure.way_out().map(|fix| format!("{fix}; then ")).unwrap_or_default();
            failure.about("the import is incomplete").fix(format!("{first}{RETRY_ADVICE}"))
        })?;
        imported.push(totals);
    }
    drop(bar);
    output::print(&format_transfer_summary("Imported", &imported, args.output.format)?)
}

/// Opens the file to import. Input from a pipe is first copied to a temporary file, because the import reads it
/// again.
fn open_input(path: &Path) -> Result<File, Failure> {
    let is_stdin = is_stdio_path(path);
    if is_stdin && io::stdin().is_terminal() {
        return Err(Failure::new("cannot read a backup from standard input, because it is a terminal")
            .fix("name a file, or redirect the input"));
    }
    let spool = |input: &mut dyn io::Read| {
        let mut file = tempfile::tempfile()?;
        io::copy(input, &mut file).map(|_| file)
    };
    let open = || match is_stdin {
        true => spool(&mut io::stdin()),
        false if path.metadata()?.is_file() => File::open(path),
        false => spool(&mut File::open(path)?),
    };
    open().map_err(|error| unreadable_error(path, &error.into()))
}

fn unreadable_error(path: &Path, error: &ArchiveError) -> Failure {
    let name = if is_stdio_path(path) { "standard input".into() } else { path.display().to_string() };
    Failure::new(format!("cannot import {name}: {error}. Nothing was changed"))
}

/// Verifies a backup by reading the whole file, and returns a summary of its contents.
fn verify_backup(file: File, path: &Path) -> Result<Summary, Failure> {
    let read = || {
        let bar = new_progress_bar("verifying", file.metadata()?.len());
        Summary::from_reader(Reader::open(file)?, &|offset| bar.set_position(offset))
    };
    read().map_err(|error| {
        let failure = unreadable_error(path, &error);
        match error {
            ArchiveError::TruncatedAt(_) | ArchiveError::Damaged { .. } => {
                failure.fix("copy the file again, or use another backup")
            }
            ArchiveError::UnsupportedVersion(_) => {
                failure.fix("import the backup with the release that exported it, or a later one")
            }
            ArchiveError::NotABackup => {
                failure.fix("if the file is compressed or encrypted, unpack it first; a file of `backup` is for `orbweave restore`")
            }
            ArchiveError::Io(_) => failure,
        }
    })
}

/// Pairs each section of a backup file with the store of the same name and kind. If `name` selects a store
/// that has no section in the file, pairs that store with the file's only section of the same kind.
fn match_sections_to_stores<'a>(
    sections: &'a [BackupSection],
    stores: &'a [StoreClient<'a>],
    name: &StoreName,
) -> Result<Vec<(&'a BackupSection, &'a StoreClient<'a>)>, Failure> {
    let is_same = |section: &BackupSection, store: &StoreClient| {
        is_same_kind(section, store) && section.name == store.info.name
    };
    let mut pairs = Vec::new();
    if name.store.is_some() {
        for store in stores {
            let of_kind: Vec<&BackupSection> =
                sections.iter().filter(|section| is_same_kind(section, store)).collect();
            let only = of_kind.first().filter(|_| of_kind.len() == 1);
            let found = of_kind.iter().find(|section| is_same(section, store)).or(only);
            pairs.extend(found.map(|section| (*section, store)));
        }
    } else {
        for section in sections {
            match stores.iter().find(|store| is_same(section, store)) {
                Some(store) => pairs.push((section, store)),
                None if section.key_count == 0 => {}
                None => {
                    let (kind, field) = match section.is_container {
                        _ if is_database(&section.name) => ("database", "uses.sqlite"),
                        true => ("container", "uses.blobstore"),
                        false => ("store", "uses.keyvalue"),
                    };
                    let why = format!(
                        "the file contains the {kind} {:?}, but {name} stores nothing under that name in \
                         the mesh",
                        section.name
                    );
                    return Err(Failure::new(why).fix(format!(
                        "add the missing name to `{field}` in the manifest and deploy, or import separately \
                         into each of these stores: {}",
                        format_store_names(stores)
                    )));
                }
            }
        }
    }
    if pairs.is_empty() {
        let found: Vec<String> = sections.iter().map(|section| format!("{:?}", section.name)).collect();
        return Err(Failure::new(format!(
            "no store in the backup file matches {name}: the backup contains {}",
            found.join(", ")
        ))
        .fix("import into a store of the same name and kind; to rename a store, export it alone"));
    }
    Ok(pairs)
}

/// Returns whether a section holds the kind of data that a store does: keys, objects or a database.
pub fn is_same_kind(section: &BackupSection, store: &StoreClient) -> bool {
    is_database(&section.name) == store.is_database()
        && (store.is_database() || section.is_container == store.info.container)
}

fn check_store_capacity(section: &BackupSection, store: &StoreClient) -> Result<(), Failure> {
    match store.info.bytes_max {
        Some(limit) if section.quota_usage_bytes <= limit => Ok(()),
        Some(limit) => {
            let (needed, limit) = (output::bytes(section.quota_usage_bytes), output::bytes(limit));
            let mib = section.quota_usage_bytes.div_ceil(1 << 20);
            Err(Failure::new(format!(
                "{store} is limited to {limit}, but the backup needs {needed}, so nothing was imported"
            ))
            .fix(format!(
                "raise the store's limit in the manifest to at least `{{ mesh: {mib}Mi }}`, and deploy"
            )))
        }
        None => Err(Failure::new(format!("{store} is read-only, since the workload no longer uses it")).fix(
            "deploy a manifest that names the store, or swap its provider back to `mesh` with `provider \
                 set`",
        )),
    }
}

async fn is_store_empty(store: &StoreClient<'_>) -> Result<bool, Failure> {
    let mut after = None;
    loop {
        let page = store.fetch_keys(after.as_deref()).await?;
        if !page.keys.is_empty() || page.next.is_none() {
            return Ok(page.keys.is_empty());
        }
        after = page.next;
    }
}

/// A reader for the records in one section of a backup file. Each section holds one store or container.
pub struct SectionReader {
    reader: Reader,
    end_offset: u64,
}

impl SectionReader {
    pub fn new(section: &BackupSection) -> Self {
        Self { reader: section.reader_at_first_key.clone(), end_offset: section.end_offset }
    }

    pub fn next_record(&mut self) -> Result<Option<Record>, Failure> {
        let record = (self.reader.offset() < self.end_offset).then(|| self.reader.read_record()).transpose();
        record
            .map_err(|error| Failure::new(format!("the backup file changed after it was verified: {error}")))
    }

    /// Returns the next key or object name.
    fn next_key(&mut self) -> Result<Option<String>, Failure> {
        while let Some(record) = self.next_record()? {
            if let Record::Entry(key, _) | Record::Object(key) = record {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }

    /// Returns the next batch of entries, and its length in the file.
    fn next_batch(&mut self) -> Result<Option<(Page, u64)>, Failure> {
        let (mut page, mut keys, start) = (Page::default(), 0, self.reader.offset());
        while keys < BATCH_KEYS_MAX
            && self.reader.offset() - start < BATCH_BYTES_TARGET
            && let Some(Record::Entry(key, value)) = self.next_record()?
        {
            page.push(key, value);
            keys += 1;
        }
        Ok((keys > 0).then(|| (page, self.reader.offset() - start)))
    }
}

pub async fn import_section(
    section: &BackupSection,
    store: &StoreClient<'_>,
    options: (Mode, Option<MigrationsAction>),
    bar: &ProgressBar,
) -> Result<TransferTotals, Failure> {
    let mut totals = TransferTotals::new(store, section.key_count, section.data_bytes);
    if !store.is_database() {
        import_keys(section, store, options.0, bar).await?;
    } else if !database::import_section(section, store, options, bar).await? {
        totals.skipped = Some(1);
    }
    Ok(totals)
}

async fn import_keys(
    section: &BackupSection,
    store: &StoreClient<'_>,
    mode: Mode,
    bar: &ProgressBar,
) -> Result<(), Failure> {
    if mode != Mode::Refuse {
        delete_keys_not_in_backup(section, store).await?;
    } else if !is_store_empty(store).await? {
        // The earlier sections can have taken minutes since the first check.
        return Err(Failure::new(format!("{store} was written to meanwhile, so it was not imported")));
    }
    let mut records = SectionReader::new(section);
    if !section.is_container {
        let batches = stream::iter(std::iter::from_fn(|| records.next_batch().transpose()));
        let write =
            |(page, length)| async move { store.write_entries(&page).await.map(|()| bar.inc(length)) };
        return batches.try_for_each_concurrent(CONCURRENT_BATCHES_MAX, write).await;
    }
    let end = bar.position() + section.end_offset - section.reader_at_first_key.offset();
    let next = || records.next_key().transpose().map(|name| Ok((name?, records.reader.clone())));
    let write = |(name, start): (String, Reader)| async move {
        store.write_object(&name, || stream_object_from_backup(start.clone(), bar.clone()).boxed()).await
    };
    stream::iter(std::iter::from_fn(next)).try_for_each_concurrent(CONCURRENT_OBJECTS_MAX, write).await?;
    bar.set_position(end);
    Ok(())
}

/// Streams the bytes of the object whose data starts at `reader`. An error aborts the upload.
fn stream_object_from_backup(
    mut reader: Reader,
    bar: ProgressBar,
) -> impl futures::Stream<Item = io::Result<Bytes>> {
    let chunks = std::iter::from_fn(move || match reader.read_record() {
        Ok(Record::ObjectChunk(bytes)) => {
            bar.inc(bytes.len() as u64);
            Some(Ok(bytes.into()))
        }
        Ok(_) => None,
        Err(error) => Some(Err(io::Error::other(error))),
    });
    stream::iter(chunks.fuse())
}

/// Deletes the store's keys that are not in the backup's section. Relies on the store and the backup both
/// listing their keys in ascending order.
async fn delete_keys_not_in_backup(section: &BackupSection, store: &StoreClient<'_>) -> Result<(), Failure> {
    let mut records = SectionReader::new(section);
    let (mut wanted, mut after) = (records.next_key()?, None);
    loop {
        let (page, mut others) = (store.fetch_keys(after.as_deref()).await?, Vec::new());
        for key in page.keys.into_iter().map(|info| info.key) {
            while wanted.as_ref().is_some_and(|wanted| *wanted < key) {
                wanted = records.next_key()?;
            }
            if wanted.as_ref() != Some(&key) {
                others.push(key);
            }
        }
        for keys in others.chunks(BATCH_KEYS_MAX) {
            store.delete(keys).await?;
        }
        after = page.next;
        if after.is_none() {
            return Ok(());
        }
    }
}
