//! The `store export` command, which backs up stores and containers to a file.

use super::database;
use super::remote::{StoreClient, UNAVAILABLE_STORE_RETRY_TIMEOUT, is_unavailable};
use super::{TransferTotals, format_transfer_summary, is_stdio_path, new_progress_bar};
use crate::args::store::ExportArgs;
use crate::client::workloads::fetch_workload_options;
use crate::output;
use futures::{StreamExt, stream};
use indicatif::ProgressBar;
use orbweave_api::Client;
use orbweave_api::store_data::KeyInfo;
use orbweave_core::object::PIECE_BYTES;
use orbweave_data::archive::{
    ArchiveError, Reader, Record, Writer, entry_quota_usage_bytes, object_quota_usage_bytes,
};
use orbweave_failure::Failure;
use orbweave_model::uses::SharedStoreName;
use orbweave_platform::{SignalKind, signal};
use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::path::Path;
use std::time::Duration;

/// Maximum number of small objects that an export fetches concurrently, ahead of writing them.
const PREFETCH_OBJECT_COUNT: usize = 8;
/// Time for which an export with `--skip-unreadable` retries reading an object before skipping it.
const SKIP_UNREADABLE_TIMEOUT: Duration = Duration::from_secs(2);
/// Size at which a database's file continues in the next object of its section.
const DATABASE_PART_BYTES: u64 = 1 << 30;

pub async fn run(client: &Client, args: ExportArgs) -> Result<(), Failure> {
    let stores = args.name.resolve(client).await?;
    if args.name.store.is_none() && args.name.set_aside_id.is_none() && args.name.access.is_none() {
        for shared in fetch_workload_options(client, &args.name.owner_workload)
            .await?
            .uses
            .unwrap_or_default()
            .shared_store_names()
        {
            output::warn(&format!("{} also uses {shared}, which must be exported separately", args.name));
        }
    }
    export_stores(&stores, &args).await
}

/// Exports the stores that `args.name` has selected.
pub async fn export_stores(stores: &[StoreClient<'_>], args: &ExportArgs) -> Result<(), Failure> {
    if let [store] = stores
        && store.is_database()
    {
        return database::export_file(store, args).await;
    }
    let is_backup = |existing| !matches!(Reader::open(existing), Err(ArchiveError::NotABackup));
    let exported = write_backup_file(&args.file, is_backup, async |out| {
        let source = SharedStoreName::format_workload_or_store_name(&args.name.owner_workload);
        let bytes = stores.iter().map(|store| store.info.bytes).sum();
        let mut export = Exporter::start(out, &args.file, (source, bytes), args.skip_unreadable)?;
        let mut exported = Vec::new();
        for store in stores {
            exported.push(export.export(store, store.info.name.clone()).await?);
        }
        export.write_record(&Record::End).map(|()| exported)
    })
    .await?;
    print_summary(&args.file, &format_transfer_summary("Exported", &exported, args.output.format)?)
}

/// Prints the result of writing `file`, to standard error if the file is standard output.
pub fn print_summary(file: &Path, summary: &str) -> Result<(), Failure> {
    if is_stdio_path(file) {
        output::note(summary.trim_end());
        return Ok(());
    }
    output::print(summary)
}

pub fn backup_write_error(file: &Path, error: io::Error) -> Failure {
    write_error("backup", file, error)
}

pub fn write_error(kind: &str, file: &Path, error: io::Error) -> Failure {
    let name = if is_stdio_path(file) { "standard output".into() } else { file.display().to_string() };
    Failure::new(format!("cannot write the {kind} to {name}: {error}"))
}

pub async fn write_backup_file<T>(
    path: &Path,
    is_backup: impl FnOnce(File) -> bool,
    write: impl AsyncFnOnce(&mut dyn Write) -> Result<T, Failure>,
) -> Result<T, Failure> {
    write_file_atomically(path, "backup", is_backup, write).await
}

/// Lets `write` fill standard output, or a temporary file with mode 0600, which is renamed to `path` once it is
/// complete and durable. An existing file is replaced only if `is_of_kind` accepts it.
pub async fn write_file_atomically<T>(
    path: &Path,
    kind: &str,
    is_of_kind: impl FnOnce(File) -> bool,
    write: impl AsyncFnOnce(&mut dyn Write) -> Result<T, Failure>,
) -> Result<T, Failure> {
    if is_stdio_path(path) {
        if io::stdout().is_terminal() {
            return Err(Failure::new(format!("a {kind} is binary data, and standard output is a terminal"))
                .fix("name a file, or redirect the output"));
        }
        return write(&mut io::stdout()).await;
    }
    let failed = |error| write_error(kind, path, error);
    if path.symlink_metadata().is_ok_and(|existing| !existing.is_file()) {
        return Err(failed(io::Error::other("the path is not a regular file"))
            .fix("name a file, or - for standard output"));
    }
    if File::open(path).is_ok_and(|existing| !is_of_kind(existing)) {
        let failure = failed(io::Error::other(format!("the file exists and is not a {kind} of this kind")));
        return Err(failure.fix("choose another name"));
    }
    // A signal must not leave the temporary file behind.
    let mut interrupt = signal(SignalKind::interrupt()).map_err(Failure::new)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(Failure::new)?;
    let stopped = |code| Failure::new(format!("interrupted: {} was not written", path.display())).code(code);
    let dir = path.parent().filter(|dir| *dir != Path::new("")).unwrap_or(Path::new("."));
    let mut file = tempfile::Builder::new().prefix(".orbweave-export-").tempfile_in(dir).map_err(failed)?;
    let written = tokio::select! {
        written = write(file.as_file_mut()) => written?,
        _ = interrupt.recv() => return Err(stopped(130)),
        _ = terminate.recv() => return Err(stopped(143)),
    };
    file.as_file().sync_all().map_err(failed)?;
    file.persist(path).map_err(|e| failed(e.error))?;
    orbweave_platform::sync_dir(dir).map_err(failed)?;
    Ok(written)
}

/// Writes stores and containers as the sections of a backup file.
pub struct Exporter<'a> {
    writer: Writer<'a>,
    pub progress_bar: ProgressBar,
    file: &'a Path,
    skips_unreadable: bool,
}

impl<'a> Exporter<'a> {
    /// Writes the header for about `bytes` of data from `source`.
    pub fn start(
        out: &'a mut dyn Write,
        file: &'a Path,
        (source, bytes): (String, u64),
        skips_unreadable: bool,
    ) -> Result<Self, Failure> {
        let writer = Writer::new(out).map_err(|e| backup_write_error(file, e))?;
        let mut export =
            Self { writer, progress_bar: new_progress_bar("exporting", bytes), file, skips_unreadable };
        export.write_record(&Record::Header { created_ms: output::now_ms(), workload_name: source })?;
        Ok(export)
    }

    pub fn write_record(&mut self, record: &Record) -> Result<(), Failure> {
        self.writer.write(record).map_err(|e| backup_write_error(self.file, e))
    }

    /// Writes the contents of a store or container under the name `section`.
    pub async fn export(
        &mut self,
        store: &StoreClient<'_>,
        section: String,
    ) -> Result<TransferTotals, Failure> {
        self.progress_bar.set_message(store.to_string());
        if store.is_database() {
            self.export_database(store, section).await
        } else if store.info.container {
            self.write_record(&Record::Container(section))?;
            self.export_container(store).await
        } else {
            self.write_record(&Record::Store(section))?;
            self.export_store(store).await
        }
    }

    /// Advances the progress bar by `bytes`, and raises the bar's total if necessary. The total is only an
    /// estimate, because the stores change during the export.
    pub fn advance_progress(&self, bytes: u64) {
        self.progress_bar.inc(bytes);
        if self.progress_bar.length() < Some(self.progress_bar.position()) {
            self.progress_bar.set_length(self.progress_bar.position());
        }
    }

    fn retry_time(&self) -> Duration {
        if self.skips_unreadable { SKIP_UNREADABLE_TIMEOUT } else { UNAVAILABLE_STORE_RETRY_TIMEOUT }
    }

    async fn export_database(
        &mut self,
        store: &StoreClient<'_>,
        section: String,
    ) -> Result<TransferTotals, Failure> {
        let (bar, mut part_count, mut part_bytes) = (self.progress_bar.clone(), 0, DATABASE_PART_BYTES);
        // A database that is skipped gets no section.
        let mut start = Some(Record::Container(section));
        let bytes = database::download(store, &bar, self.retry_time(), |chunk| {
            start.take().iter().try_for_each(|start| self.write_record(start))?;
            if part_bytes >= DATABASE_PART_BYTES {
                self.write_record(&Record::Object(format!("{part_count:03}")))?;
                (part_count, part_bytes) = (part_count + 1, 0);
            }
            part_bytes += chunk.len() as u64;
            self.write_record(&Record::ObjectChunk(chunk.into()))
        });
        match bytes.await {
            Err(failure) if self.skips_unreadable && start.is_some() => {
                bar.suspend(|| output::warn(&format!("skipped {}", failure.message())));
                Ok(TransferTotals { skipped: Some(1), ..TransferTotals::new(store, 0, 0) })
            }
            bytes => Ok(TransferTotals::new(store, 0, bytes?)),
        }
    }

    async fn export_store(&mut self, store: &StoreClient<'_>) -> Result<TransferTotals, Failure> {
        let (mut total, mut after) = (TransferTotals::new(store, 0, 0), None);
        loop {
            let (mut page, mut cost) = (store.fetch_entries(after.as_deref()).await?, 0);
            after = page.next_cursor.take();
            for (key, value) in page.into_entries() {
                total.keys += 1;
                total.bytes += value.len() as u64;
                cost += entry_quota_usage_bytes(&key, &value);
                self.write_record(&Record::Entry(key, value))?;
            }
            self.advance_progress(cost);
            if after.is_none() {
                return Ok(total);
            }
        }
    }

    async fn export_container(&mut self, store: &StoreClient<'_>) -> Result<TransferTotals, Failure> {
        let (mut total, mut after) = (TransferTotals::new(store, 0, 0), None);
        let retry_for = self.retry_time();
        loop {
            let page = store.fetch_keys(after.as_deref()).await?;
            // A large object is not requested ahead: its stalled stream would use up the link's window.
            let requests = stream::iter(page.keys).map(|KeyInfo { key, bytes }| async move {
                let is_small = bytes <= Some(PIECE_BYTES as u64);
                let response = if is_small { Some(store.fetch_value(&key, retry_for).await) } else { None };
                (key, response)
            });
            let mut objects = requests.buffered(PREFETCH_OBJECT_COUNT);
            while let Some((name, response)) = objects.next().await {
                let response = match response {
                    Some(response) => response,
                    None => store.fetch_value(&name, retry_for).await,
                };
                let unreadable = |error| Failure::new(format!("cannot read {name:?} of {store}: {error}"));
                let mut chunks = match response {
                    Ok(Some(chunks)) => chunks,
                    // It was deleted after it was listed.
                    Ok(None) => continue,
                    Err(error) if is_unavailable(&error) && self.skips_unreadable => {
                        self.progress_bar.suspend(|| output::warn(unreadable(error).message()));
                        *total.skipped.get_or_insert(0) += 1;
                        continue;
                    }
                    Err(error) if is_unavailable(&error) => {
                        return Err(unreadable(error).fix(
                            "start the voters that `orbweave store ls` shows as missing, or export the rest with \
                             --skip-unreadable",
                        ));
                    }
                    Err(error) => return Err(store.to_failure(error)),
                };
                self.write_record(&Record::Object(name.clone()))?;
                self.advance_progress(object_quota_usage_bytes(&name, 0));
                total.keys += 1;
                while let Some(chunk) =
                    chunks.next().await.map_err(|e| unreadable(e).fix("run the export again"))?
                {
                    total.bytes += chunk.len() as u64;
                    self.advance_progress(chunk.len() as u64);
                    self.write_record(&Record::ObjectChunk(chunk.into()))?;
                }
            }
            after = page.next;
            if after.is_none() {
                return Ok(total);
            }
        }
    }
}
