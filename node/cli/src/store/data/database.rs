//! SQLite databases in the `store` commands. They are transferred as SQLite files, and never key by key.

use super::export::{print_summary, write_error, write_file_atomically};
use super::import::SectionReader;
use super::remote::{
    StoreClient, UNAVAILABLE_STORE_RETRY_TIMEOUT, format_store_names, retry_while_unavailable,
};
use super::{TransferTotals, format_transfer_summary, new_progress_bar};
use crate::args::store::{ExportArgs, ImportArgs, MigrationsAction, StoreName};
use crate::client::percent_encode;
use crate::output;
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt, stream};
use indicatif::ProgressBar;
use orbweave_api::sql::{DatabaseInfo, FILE_EXCESS_BYTES_MAX, ImportResult};
use orbweave_api::{Client, ClientError};
use orbweave_data::archive::{BackupSection, Record};
use orbweave_failure::Failure;
use orbweave_model::WorkloadName;
use orbweave_model::uses::DatabaseKind;
use orbweave_platform::FileExt;
use orbweave_sqlite::protocol::{BlobId, HEAD_KEY};
use orbweave_sqlite::{Database, Follower, Options, STORE_BYTES_MAX, store_bytes_for};
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The exit code after a change that may or may not have been applied.
pub const EXIT_INDETERMINATE: u8 = 3;
const SQLITE_MAGIC: &[u8; 16] = b"SQLite format 3\0";
const UPLOAD_CHUNK_BYTES: usize = 256 << 10;

type Chunks = BoxStream<'static, io::Result<Bytes>>;

/// Returns whether a store, or a section `WORKLOAD/STORE` of a backup, holds a database.
pub fn is_database(name: &str) -> bool {
    let store = name.rsplit('/').next().unwrap_or(name);
    matches!(DatabaseKind::of_store_key(store), Some((DatabaseKind::Sqlite, _)))
}

/// Describes the age of a mirror. In the database's home zone, a read of its mirror goes to the database itself.
pub fn format_mirror_age(mirror: &str, age_ms: u64) -> String {
    match age_ms {
        0 => format!(
            "{mirror} is current, or none exists and this is the database's home: see `orbweave sites`."
        ),
        _ => format!("{mirror} is {} old.", output::age(age_ms)),
    }
}

pub fn is_sqlite_file(file: &File) -> bool {
    let mut start = [0; SQLITE_MAGIC.len()];
    file.read_at(&mut start, 0).is_ok() && start == *SQLITE_MAGIC
}

/// Returns whether a file starts like a script.
pub fn is_text_file(file: &File) -> bool {
    let mut start = [0; 512];
    let is_text = |byte: &u8| !byte.is_ascii_control() || byte.is_ascii_whitespace();
    file.read_at(&mut start, 0).is_ok_and(|count| {
        start[..count].iter().all(is_text) && start[..count].iter().any(|byte| b" \n".contains(byte))
    })
}

/// Returns whether replacing an SQLite file loses nothing but an earlier export.
fn is_unchanged_export(file: &File) -> bool {
    let mut header = [0; 28];
    // SQLite counts its changes in the header, and an export has none. A file of one page has no tables.
    let is_empty = |page_bytes: u16| file.metadata().is_ok_and(|file| file.len() == u64::from(page_bytes));
    is_sqlite_file(file)
        && file.read_at(&mut header, 0).is_ok()
        && (header[24..] == [0; 4] || is_empty(u16::from_be_bytes([header[16], header[17]])))
}

/// Returns the only database among the stores that `name` selects.
pub fn select_database<'a>(
    mut stores: Vec<StoreClient<'a>>,
    name: &StoreName,
) -> Result<StoreClient<'a>, Failure> {
    stores.retain(StoreClient::is_database);
    if stores.len() > 1 {
        return Err(Failure::new(format!("{name} has several databases"))
            .fix(format!("name one of them: {}", format_store_names(&stores))));
    }
    stores.pop().ok_or_else(|| {
        Failure::new(format!("{name} has no SQLite database of its own")).fix(
            "see `orbweave store ls`: a shared database is called shared:NAME, and PostgreSQL needs `psql`",
        )
    })
}

/// Has the node read a whole database, and returns a key that its store has lost.
pub async fn fetch_lost_key(
    client: &Client,
    owner: &WorkloadName,
    store: &str,
) -> Result<Option<String>, ClientError> {
    let path = format!("/v1/store-data/{owner}/database?store={}&verify=true", percent_encode(store));
    let request = async || client.get::<DatabaseInfo>(&path).await;
    Ok(retry_while_unavailable(UNAVAILABLE_STORE_RETRY_TIMEOUT, request).await?.lost_key)
}

pub async fn fetch_info(store: &StoreClient<'_>) -> Result<DatabaseInfo, Failure> {
    fetch_info_with(store, None).await
}

/// Describes the newest whole copy of a mirrored database on any node in reach.
pub async fn fetch_newest_copy(store: &StoreClient<'_>) -> Result<DatabaseInfo, Failure> {
    fetch_info_with(store, Some("true")).await
}

async fn fetch_info_with(store: &StoreClient<'_>, newest: Option<&str>) -> Result<DatabaseInfo, Failure> {
    let path = store.build_request_path("database", "newest", newest);
    let info =
        retry_while_unavailable(UNAVAILABLE_STORE_RETRY_TIMEOUT, async || store.client.get(&path).await);
    info.await.map_err(|error| store.to_failure(error))
}

/// Passes one version of a database to `write`, and returns its size.
pub async fn download(
    store: &StoreClient<'_>,
    bar: &ProgressBar,
    retry_for: Duration,
    mut write: impl FnMut(Bytes) -> Result<(), Failure>,
) -> Result<u64, Failure> {
    let info = fetch_info(store).await?;
    if let Some(age_ms) = info.mirror_age_ms {
        bar.suspend(|| output::note(&format_mirror_age(&format!("The mirror {store}"), age_ms)));
    }
    // The bar's total has the store's compressed size.
    bar.set_length(bar.length().unwrap_or(0).saturating_sub(store.info.bytes) + info.file_bytes);
    bar.set_message(format!("{store}: the node takes a snapshot"));
    let path = store.build_request_path("database/file", "", None);
    let request = async || store.client.get_pieces(&path).await;
    let chunks = retry_while_unavailable(retry_for, request).await;
    let (mut chunks, mut bytes) = (chunks.map_err(|error| store.to_failure(error))?, 0);
    bar.set_message(store.to_string());
    while let Some(chunk) = chunks.next().await.map_err(|error| store.to_failure(error))? {
        bytes += chunk.len() as u64;
        bar.inc(chunk.len() as u64);
        write(chunk)?;
    }
    Ok(bytes)
}

/// Runs `store export` for one database.
pub async fn export_file(store: &StoreClient<'_>, args: &ExportArgs) -> Result<(), Failure> {
    const KIND: &str = "backup";
    refuse_file_in_use(&args.file, "choose another name")?;
    let bytes = write_file_atomically(
        &args.file,
        KIND,
        |existing| is_unchanged_export(&existing),
        async |out| {
            let failed = |error| write_error(KIND, &args.file, error);
            let bar = new_progress_bar("exporting", store.info.bytes);
            let bytes = download(store, &bar, UNAVAILABLE_STORE_RETRY_TIMEOUT, |chunk| {
                out.write_all(&chunk).map_err(failed)
            })
            .await?;
            out.flush().map(|()| bytes).map_err(failed)
        },
    )
    .await?;
    let totals = [TransferTotals::new(store, 0, bytes)];
    print_summary(&args.file, &format_transfer_summary("Exported", &totals, args.output.format)?)
}

/// Runs `store import` for an SQLite file.
pub async fn import_file(store: &StoreClient<'_>, file: File, args: &ImportArgs) -> Result<(), Failure> {
    let advice = "close the programs that use it, or import a copy: sqlite3 FILE \"VACUUM INTO 'copy.db'\"";
    refuse_file_in_use(&args.file, advice)?;
    let bytes = file.metadata().map_err(Failure::new)?.len();
    check_before_import(store, bytes, args.replace).await?;
    let options = (Mode::of(store, args.replace), args.migrations);
    upload(store, (file_chunks(file), bytes), options, &new_progress_bar("importing", bytes)).await?;
    output::print(&format_transfer_summary(
        "Imported",
        &[TransferTotals::new(store, 0, bytes)],
        args.output.format,
    )?)
}

/// Fails if a file of `bytes` cannot be imported.
pub async fn check_before_import(store: &StoreClient<'_>, bytes: u64, replace: bool) -> Result<(), Failure> {
    if !store.is_writable() {
        return Err(Failure::new(format!("{store} is read-only, so nothing was imported"))
            .fix("import into a database that a manifest names, at its home"));
    }
    let info = fetch_info(store).await?;
    if bytes > info.file_bytes_max + FILE_EXCESS_BYTES_MAX {
        let (needed, limit) = (output::bytes(bytes), output::bytes(info.file_bytes_max));
        let mib = store_bytes_for(bytes).div_ceil(1 << 20);
        return Err(Failure::new(format!(
            "{store} can hold {limit}, but the database has {needed}, so nothing was imported"
        ))
        .fix(format!(
            "raise its size in the manifest to at least `{{ mesh: {mib}Mi }}`, and deploy. If rows were deleted from \
             an SQLite file, `sqlite3 FILE VACUUM` may shrink it enough"
        )));
    }
    if !replace && !info.empty {
        return Err(Failure::new(format!("{store} is not empty, so nothing was imported"))
            .fix("add --replace to replace its contents with those of the file"));
    }
    Ok(())
}

/// What an import does to a store that is not empty.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Refuse,
    Replace,
    /// The contents are those of an interrupted restore.
    Restore,
}

impl Mode {
    pub fn of(store: &StoreClient, replace: bool) -> Self {
        match replace {
            _ if store.is_being_restored() => Self::Restore,
            true => Self::Replace,
            false => Self::Refuse,
        }
    }
}

/// Imports the database in a section of a backup file. Returns false if a restore has to leave it out.
pub async fn import_section(
    section: &BackupSection,
    store: &StoreClient<'_>,
    options: (Mode, Option<MigrationsAction>),
    bar: &ProgressBar,
) -> Result<bool, Failure> {
    if !section.is_container {
        return match assemble_from_keys(section).await? {
            Ok(file) => {
                upload(store, (file_chunks(file), section.data_bytes), options, bar).await.map(|()| true)
            }
            Err(failure) if options.0 == Mode::Restore => {
                bar.suspend(|| output::warn(&format!("{store} stays empty: {}", failure.message())));
                Ok(false)
            }
            Err(failure) => Err(failure),
        };
    }
    let mut records = SectionReader::new(section);
    let records = stream::iter(std::iter::from_fn(move || records.next_record().transpose()));
    let chunks =
        records.map_err(|failure| io::Error::other(failure.to_string())).try_filter_map(async |record| {
            Ok(if let Record::ObjectChunk(bytes) = record { Some(bytes.into()) } else { None })
        });
    upload(store, (chunks.boxed(), section.data_bytes), options, bar).await.map(|()| true)
}

async fn upload(
    store: &StoreClient<'_>,
    (chunks, bytes): (Chunks, u64),
    (mode, migrations): (Mode, Option<MigrationsAction>),
    bar: &ProgressBar,
) -> Result<(), Failure> {
    let (progress, end) = (bar.clone(), bar.position() + bytes);
    let storing = format!("{store}: the node checks and stores it");
    let chunks = chunks.inspect_ok(move |chunk| {
        progress.inc(chunk.len() as u64);
        if progress.position() >= end {
            progress.set_message(storing.clone());
        }
    });
    let mut path =
        store.build_request_path("database/file", "replace", (mode != Mode::Refuse).then_some("true"));
    path += if mode == Mode::Restore { "&restore=true" } else { "" };
    path += match migrations {
        Some(MigrationsAction::Run) => "&migrations=run",
        Some(MigrationsAction::Record) => "&migrations=record",
        None => "",
    };
    let result =
        store.client.post_stream_for_json(&path, chunks.boxed()).await.map_err(|error| match &error {
            ClientError::Refused(refusal) if refusal.status != http::StatusCode::GATEWAY_TIMEOUT => {
                store.to_failure(error).about("not applied")
            }
            _ => Failure::new(format!("indeterminate: {store} may have been replaced: {error}"))
                .fix(format!("see `orbweave sql {store}`"))
                .code(EXIT_INDETERMINATE),
        })?;
    bar.suspend(|| report_migrations(store, result, (mode, migrations)))
}

/// Fails if missing migrations could not be run, unless that would keep a restore from finishing.
fn report_migrations(
    store: &StoreClient<'_>,
    result: ImportResult,
    (mode, action): (Mode, Option<MigrationsAction>),
) -> Result<(), Failure> {
    let format = |names: &[String]| output::sanitise_for_terminal(&names.join(", "));
    if !result.migrations.is_empty() {
        let verb = if action == Some(MigrationsAction::Record) { "Recorded" } else { "Ran" };
        output::note(&format!("{verb} these migrations in {store}: {}", format(&result.migrations)));
    }
    if !result.undeployed_migrations.is_empty() {
        output::warn(&format!(
            "these migrations did not run in {store}, because no deployed revision has them: {}. They run when you \
             deploy one that does",
            format(&result.undeployed_migrations)
        ));
    }
    if !result.unchecked_workloads.is_empty() {
        output::warn(&format!(
            "{store} may lack migrations of {}, whose component is not on this node. They run when a replica \
             starts: if replicas are still running, deploy a new version",
            format(&result.unchecked_workloads)
        ));
    }
    let Some(error) = result.migration_error else { return Ok(()) };
    let problem = format!(
        "{store} now has the imported data, but lacks migrations, so replicas may fail and be unable to start: {}",
        output::sanitise_for_terminal(&error)
    );
    if mode == Mode::Restore {
        output::warn(&format!("{problem}. After the restore, correct the data with `orbweave sql`"));
        return Ok(());
    }
    Err(Failure::new(problem).fix(
        "import a corrected file with --replace, or this one with `--replace --migrations record` if it already has \
         their schema",
    ))
}

/// Builds the SQLite file from the keys that an earlier release copied, which took the database for a key-value
/// store. The inner result fails if they are no whole version.
async fn assemble_from_keys(section: &BackupSection) -> Result<Result<File, Failure>, Failure> {
    let failed = |error| Failure::new(format!("cannot unpack the database into $TMPDIR: {error}"));
    let directory = tempfile::tempdir().map_err(failed)?;
    let (keys, mut records) = (directory.path().join("keys"), SectionReader::new(section));
    let copy = Follower::open(&keys).map_err(failed)?;
    while let Some(Record::Entry(key, value)) = records.next_record()? {
        if key == HEAD_KEY || BlobId::from_key(&key).is_some() {
            std::fs::write(keys.join(key), value).map_err(failed)?;
        }
    }
    if section.key_count == 0 {
        let head = orbweave_sqlite::protocol::Head::default();
        std::fs::write(keys.join(HEAD_KEY), head.to_value()).map_err(failed)?;
    }
    let options =
        Options { is_read_only: true, ..Options::new(directory.path().join("cache"), STORE_BYTES_MAX) };
    match Database::open(Arc::new(copy), options).map_err(failed)?.snapshot(Duration::MAX).await {
        Ok(path) => File::open(path).map(Ok).map_err(failed),
        Err(orbweave_sqlite::FileError::Io(error)) => Err(failed(error)),
        Err(_) => Ok(Err(Failure::new(format!(
            "an earlier release copied the keys of {} while it changed, and they are no whole database",
            section.name
        ))
        .fix("use another backup, and make new ones with this release"))),
    }
}

fn file_chunks(file: File) -> Chunks {
    let mut offset = 0;
    let next = move || {
        let mut chunk = vec![0; UPLOAD_CHUNK_BYTES];
        let count = file.read_at(&mut chunk, offset)?;
        offset += count as u64;
        chunk.truncate(count);
        Ok((count > 0).then(|| chunk.into()))
    };
    stream::iter(std::iter::repeat_with(next).map_while(Result::transpose)).boxed()
}

/// Fails if a journal holds changes to a file, so that the file alone is not the database.
fn refuse_file_in_use(file: &Path, advice: &str) -> Result<(), Failure> {
    let file = file.canonicalize().unwrap_or_else(|_| file.to_owned());
    for suffix in ["-wal", "-journal"] {
        let mut journal = file.as_os_str().to_owned();
        journal.push(suffix);
        // A journal that SQLite keeps for reuse is empty, or starts with zeros.
        let mut start = [0; 4];
        if File::open(&journal).and_then(|journal| journal.read_at(&mut start, 0)).is_ok() && start != [0; 4]
        {
            let (file, journal) = (file.display(), journal.display());
            return Err(Failure::new(format!("{file} is in use: {journal} holds changes to it")).fix(advice));
        }
    }
    Ok(())
}
