//! `store export`.

use super::remote::{RETRY_TIMEOUT, StoreClient, is_unavailable};
use super::{Transferred, is_standard_stream, progress, summary};
use crate::args::store::ExportArgs;
use crate::client::workloads::fetch_options;
use crate::output;
use futures::{StreamExt, stream};
use indicatif::ProgressBar;
use orbweave_api::Client;
use orbweave_api::store_data::KeyInfo;
use orbweave_core::object::PIECE_BYTES;
use orbweave_data::archive::{ArchiveError, Reader, Record, Writer, entry_cost, object_cost};
use orbweave_failure::Failure;
use orbweave_model::uses::SharedName;
use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::path::Path;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

/// Number of small objects that are requested in advance.
const PREFETCH: usize = 8;
/// How long `--skip-unreadable` retries an object.
const SKIP_AFTER: Duration = Duration::from_secs(2);

pub async fn run(client: &Client, args: ExportArgs) -> Result<(), Failure> {
    let stores = args.name.resolve(client).await?;
    if args.name.store.is_none() {
        for shared in fetch_options(client, &args.name.owner).await?.uses.unwrap_or_default().shared() {
            output::warn(&format!("{} also uses {shared}, which needs an export of its own", args.name));
        }
    }
    if is_standard_stream(&args.file) {
        if io::stdout().is_terminal() {
            return Err(Failure::new("a backup is binary data, and standard output is a terminal")
                .fix("name a file, or redirect the output"));
        }
        let exported = export(&stores, &args, &mut io::stdout()).await?;
        output::note(summary("Exported", &exported, args.output.format)?.trim_end());
        return Ok(());
    }
    // A signal must not leave the temporary file behind.
    let mut interrupt = signal(SignalKind::interrupt()).map_err(Failure::new)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(Failure::new)?;
    let stopped =
        |code| Failure::new(format!("interrupted: {} was not written", args.file.display())).code(code);
    let exported = tokio::select! {
        exported = to_file(&stores, &args) => exported?,
        _ = interrupt.recv() => return Err(stopped(130)),
        _ = terminate.recv() => return Err(stopped(143)),
    };
    output::print(&summary("Exported", &exported, args.output.format)?)
}

fn cannot_write(file: &Path, error: io::Error) -> Failure {
    let name = if is_standard_stream(file) { "standard output".into() } else { file.display().to_string() };
    Failure::new(format!("cannot write the backup to {name}: {error}"))
}

/// Writes a temporary file with mode 0600, and renames it once it is complete and durable.
async fn to_file(stores: &[StoreClient<'_>], args: &ExportArgs) -> Result<Vec<Transferred>, Failure> {
    let failed = |error| cannot_write(&args.file, error);
    if args.file.symlink_metadata().is_ok_and(|existing| !existing.is_file()) {
        return Err(
            failed(io::Error::other("it is not a regular file")).fix("name a file, or - for standard output")
        );
    }
    if let Ok(existing) = File::open(&args.file)
        && matches!(Reader::open(existing), Err(ArchiveError::NotABackup))
    {
        let failure = failed(io::Error::other("the file exists and is not a backup"));
        return Err(failure.fix("choose another name, or delete the file first"));
    }
    let dir = args.file.parent().filter(|dir| *dir != Path::new("")).unwrap_or(Path::new("."));
    let mut file = tempfile::Builder::new().prefix(".orbweave-export-").tempfile_in(dir).map_err(failed)?;
    let exported = export(stores, args, file.as_file_mut()).await?;
    file.as_file().sync_all().map_err(failed)?;
    file.persist(&args.file).map_err(|e| failed(e.error))?;
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(failed)?;
    Ok(exported)
}

async fn export(
    stores: &[StoreClient<'_>],
    args: &ExportArgs,
    out: &mut dyn Write,
) -> Result<Vec<Transferred>, Failure> {
    let bar = progress("exporting", stores.iter().map(|store| store.info.bytes).sum());
    let writer = Writer::new(out).map_err(|e| cannot_write(&args.file, e))?;
    let mut export = Export { writer, bar, args };
    let source = SharedName::display_owner(&args.name.owner);
    export.write(&Record::Origin { created_ms: output::now_ms(), source })?;
    let mut exported = Vec::new();
    for store in stores {
        export.bar.set_message(store.to_string());
        exported.push(match store.info.container {
            true => export.container(store).await?,
            false => export.store(store).await?,
        });
    }
    export.write(&Record::End)?;
    Ok(exported)
}

struct Export<'a> {
    writer: Writer<'a>,
    bar: ProgressBar,
    args: &'a ExportArgs,
}

impl Export<'_> {
    fn write(&mut self, record: &Record) -> Result<(), Failure> {
        self.writer.write(record).map_err(|e| cannot_write(&self.args.file, e))
    }

    /// Advances the progress bar. Its total is an estimate, because the stores change during the export.
    fn advance(&self, bytes: u64) {
        self.bar.inc(bytes);
        if self.bar.length() < Some(self.bar.position()) {
            self.bar.set_length(self.bar.position());
        }
    }

    async fn store(&mut self, store: &StoreClient<'_>) -> Result<Transferred, Failure> {
        self.write(&Record::Store(store.info.name.clone()))?;
        let (mut total, mut after) = (Transferred::new(store, 0, 0), None);
        loop {
            let (mut page, mut cost) = (store.entries(after.as_deref()).await?, 0);
            after = page.next.take();
            for (key, value) in page.into_entries() {
                total.keys += 1;
                total.bytes += value.len() as u64;
                cost += entry_cost(&key, &value);
                self.write(&Record::Entry(key, value))?;
            }
            self.advance(cost);
            if after.is_none() {
                return Ok(total);
            }
        }
    }

    async fn container(&mut self, store: &StoreClient<'_>) -> Result<Transferred, Failure> {
        self.write(&Record::Container(store.info.name.clone()))?;
        let (mut total, mut after) = (Transferred::new(store, 0, 0), None);
        let retry_for = if self.args.skip_unreadable { SKIP_AFTER } else { RETRY_TIMEOUT };
        loop {
            let page = store.keys(after.as_deref()).await?;
            // A large object is not requested ahead: its stalled stream would use up the link's window.
            let requests = stream::iter(page.keys).map(|KeyInfo { key, bytes }| async move {
                let is_small = bytes <= Some(PIECE_BYTES as u64);
                let response = if is_small { Some(store.value(&key, retry_for).await) } else { None };
                (key, response)
            });
            let mut objects = requests.buffered(PREFETCH);
            while let Some((name, response)) = objects.next().await {
                let response = match response {
                    Some(response) => response,
                    None => store.value(&name, retry_for).await,
                };
                let unreadable = |error| Failure::new(format!("cannot read {name:?} of {store}: {error}"));
                let mut chunks = match response {
                    Ok(Some(chunks)) => chunks,
                    // It was deleted after it was listed.
                    Ok(None) => continue,
                    Err(error) if is_unavailable(&error) && self.args.skip_unreadable => {
                        self.bar.suspend(|| output::warn(unreadable(error).message()));
                        *total.skipped.get_or_insert(0) += 1;
                        continue;
                    }
                    Err(error) if is_unavailable(&error) => {
                        return Err(unreadable(error).fix(
                            "start the voters that `orbweave store ls` shows as missing, or export the rest with \
                             --skip-unreadable",
                        ));
                    }
                    Err(error) => return Err(store.failure(error)),
                };
                self.write(&Record::Object(name.clone()))?;
                self.advance(object_cost(&name, 0));
                total.keys += 1;
                while let Some(chunk) =
                    chunks.next().await.map_err(|e| unreadable(e).fix("run the export again"))?
                {
                    total.bytes += chunk.len() as u64;
                    self.advance(chunk.len() as u64);
                    self.write(&Record::Data(chunk.into()))?;
                }
            }
            after = page.next;
            if after.is_none() {
                return Ok(total);
            }
        }
    }
}
