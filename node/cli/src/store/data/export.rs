//! The `store export` command, which backs up stores and containers to a file.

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

pub async fn run(client: &Client, args: ExportArgs) -> Result<(), Failure> {
    let stores = args.name.resolve(client).await?;
    if args.name.store.is_none() && args.name.set_aside_id.is_none() {
        for shared in fetch_workload_options(client, &args.name.owner_workload)
            .await?
            .uses
            .unwrap_or_default()
            .shared_store_names()
        {
            output::warn(&format!("{} also uses {shared}, which must be exported separately", args.name));
        }
    }
    if is_stdio_path(&args.file) {
        if io::stdout().is_terminal() {
            return Err(Failure::new("a backup is binary data, and standard output is a terminal")
                .fix("name a file, or redirect the output"));
        }
        let exported = export_to_writer(&stores, &args, &mut io::stdout()).await?;
        output::note(format_transfer_summary("Exported", &exported, args.output.format)?.trim_end());
        return Ok(());
    }
    // A signal must not leave the temporary file behind.
    let mut interrupt = signal(SignalKind::interrupt()).map_err(Failure::new)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(Failure::new)?;
    let stopped =
        |code| Failure::new(format!("interrupted: {} was not written", args.file.display())).code(code);
    let exported = tokio::select! {
        exported = export_to_file(&stores, &args) => exported?,
        _ = interrupt.recv() => return Err(stopped(130)),
        _ = terminate.recv() => return Err(stopped(143)),
    };
    output::print(&format_transfer_summary("Exported", &exported, args.output.format)?)
}

fn backup_write_error(file: &Path, error: io::Error) -> Failure {
    let name = if is_stdio_path(file) { "standard output".into() } else { file.display().to_string() };
    Failure::new(format!("cannot write the backup to {name}: {error}"))
}

/// Exports the stores to a temporary file with mode 0600, and renames that file to the destination once it is
/// complete and durable.
async fn export_to_file(
    stores: &[StoreClient<'_>],
    args: &ExportArgs,
) -> Result<Vec<TransferTotals>, Failure> {
    let failed = |error| backup_write_error(&args.file, error);
    if args.file.symlink_metadata().is_ok_and(|existing| !existing.is_file()) {
        return Err(failed(io::Error::other("the path is not a regular file"))
            .fix("name a file, or - for standard output"));
    }
    if let Ok(existing) = File::open(&args.file)
        && matches!(Reader::open(existing), Err(ArchiveError::NotABackup))
    {
        let failure = failed(io::Error::other("the file exists and is not a backup"));
        return Err(failure.fix("choose another name, or delete the file first"));
    }
    let dir = args.file.parent().filter(|dir| *dir != Path::new("")).unwrap_or(Path::new("."));
    let mut file = tempfile::Builder::new().prefix(".orbweave-export-").tempfile_in(dir).map_err(failed)?;
    let exported = export_to_writer(stores, args, file.as_file_mut()).await?;
    file.as_file().sync_all().map_err(failed)?;
    file.persist(&args.file).map_err(|e| failed(e.error))?;
    orbweave_platform::sync_dir(dir).map_err(failed)?;
    Ok(exported)
}

async fn export_to_writer(
    stores: &[StoreClient<'_>],
    args: &ExportArgs,
    out: &mut dyn Write,
) -> Result<Vec<TransferTotals>, Failure> {
    let bar = new_progress_bar("exporting", stores.iter().map(|store| store.info.bytes).sum());
    let writer = Writer::new(out).map_err(|e| backup_write_error(&args.file, e))?;
    let mut export = Exporter { writer, progress_bar: bar, args };
    let source = SharedStoreName::format_workload_or_store_name(&args.name.owner_workload);
    export.write_record(&Record::Header { created_ms: output::now_ms(), workload_name: source })?;
    let mut exported = Vec::new();
    for store in stores {
        export.progress_bar.set_message(store.to_string());
        exported.push(match store.info.container {
            true => export.export_container(store).await?,
            false => export.export_store(store).await?,
        });
    }
    export.write_record(&Record::End)?;
    Ok(exported)
}

struct Exporter<'a> {
    writer: Writer<'a>,
    progress_bar: ProgressBar,
    args: &'a ExportArgs,
}

impl Exporter<'_> {
    fn write_record(&mut self, record: &Record) -> Result<(), Failure> {
        self.writer.write(record).map_err(|e| backup_write_error(&self.args.file, e))
    }

    /// Advances the progress bar by `bytes`, and raises the bar's total if necessary. The total is only an
    /// estimate, because the stores change during the export.
    fn advance_progress(&self, bytes: u64) {
        self.progress_bar.inc(bytes);
        if self.progress_bar.length() < Some(self.progress_bar.position()) {
            self.progress_bar.set_length(self.progress_bar.position());
        }
    }

    async fn export_store(&mut self, store: &StoreClient<'_>) -> Result<TransferTotals, Failure> {
        self.write_record(&Record::Store(store.info.name.clone()))?;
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
        self.write_record(&Record::Container(store.info.name.clone()))?;
        let (mut total, mut after) = (TransferTotals::new(store, 0, 0), None);
        let retry_for =
            if self.args.skip_unreadable { SKIP_UNREADABLE_TIMEOUT } else { UNAVAILABLE_STORE_RETRY_TIMEOUT };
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
                    Err(error) if is_unavailable(&error) && self.args.skip_unreadable => {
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
