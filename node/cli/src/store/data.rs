//! `store keys`, `get`, `export` and `import`: the contents of stores and containers.

pub mod database;
pub mod export;
pub mod import;
pub mod remote;

use crate::args::store::{DataCommand, GetArgs, StoreKeysArgs, StoreSelectionArgs};
use crate::output::{self, Format};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use orbweave_api::Client;
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use remote::StoreClient;
use serde::Serialize;
use std::path::Path;

/// Runs `store keys`, `get`, `export` or `import`.
pub async fn run(client: &Client, dir: &StateDir, command: DataCommand) -> Result<(), Failure> {
    match command {
        DataCommand::Keys(args) => list_keys(client, args).await,
        DataCommand::Get(args) => print_value(client, args).await,
        DataCommand::Export(args) => {
            refuse_during_restore(dir)?;
            export::run(client, args).await
        }
        DataCommand::Import(args) => import::run(client, args).await,
    }
}

/// Fails while the node's stores are incomplete, so that no good backup is replaced by an empty one.
pub fn refuse_during_restore(dir: &StateDir) -> Result<(), Failure> {
    match orbweave_host::backup::restore_marker(dir.path()).exists() {
        true => {
            Err(Failure::new("the restore of this mesh has not finished, so its stores may be incomplete")
                .fix("wait for `orbweave restore`, or run it again"))
        }
        false => Ok(()),
    }
}

impl StoreSelectionArgs {
    async fn open<'a>(&self, client: &'a Client) -> Result<StoreClient<'a>, Failure> {
        let mut stores = self.name.resolve(client).await?;
        stores.retain(|store| store.info.container || !self.container);
        // Alone, a database is refused with advice.
        if !stores.iter().all(StoreClient::is_database) {
            stores.retain(|store| !store.is_database());
        }
        if stores.windows(2).any(|pair| pair[0].info.name != pair[1].info.name) {
            return Err(Failure::new(format!("{} has several stores", self.name))
                .fix(format!("name one of these stores: {}", remote::format_store_names(&stores))));
        }
        let store = stores.into_iter().min_by_key(|store| store.info.container);
        store.ok_or_else(|| Failure::new(format!("{} has no container", self.name)).fix("omit --container"))
    }
}

async fn list_keys(client: &Client, args: StoreKeysArgs) -> Result<(), Failure> {
    let (store, prefix) = (args.store.open(client).await?, args.prefix.unwrap_or_default());
    let is_json = args.output.format == Format::Json;
    let (mut after, mut is_first) = (cursor_before_prefix(&prefix), true);
    loop {
        let (page, mut text) = (store.fetch_keys(after.as_deref()).await?, String::new());
        for key in page.keys.iter().filter(|key| key.key.starts_with(&prefix)) {
            if is_json {
                text += if std::mem::take(&mut is_first) { "[\n  " } else { ",\n  " };
                text += &serde_json::to_string(key).map_err(Failure::new)?;
            } else {
                text += &escape_key(&key.key);
                text.push('\n');
            }
        }
        output::print(&text)?;
        after = page.next.filter(|next| *next < prefix || next.starts_with(&prefix));
        if after.is_none() {
            return if is_json { output::print(if is_first { "[]\n" } else { "\n]\n" }) } else { Ok(()) };
        }
    }
}

/// Returns a pagination cursor that sorts just before the keys that start with `prefix`.
fn cursor_before_prefix(prefix: &str) -> Option<String> {
    let mut cursor = prefix.to_owned();
    let last = cursor.pop()?;
    cursor.extend(u32::from(last).checked_sub(1).and_then(char::from_u32));
    Some(cursor)
}

/// Escapes control characters, because keys come from untrusted guests.
fn escape_key(key: &str) -> String {
    if key.contains(char::is_control) { key.escape_debug().to_string() } else { key.to_owned() }
}

async fn print_value(client: &Client, args: GetArgs) -> Result<(), Failure> {
    let store = args.store.open(client).await?;
    let Some(mut value) = store
        .fetch_value(&args.key, remote::UNAVAILABLE_STORE_RETRY_TIMEOUT)
        .await
        .map_err(|e| store.to_failure(e))?
    else {
        let flag = if args.store.container { " --container" } else { "" };
        return Err(Failure::new(format!("{store} has no key {:?}", args.key))
            .fix(format!("see `orbweave store keys {store}{flag}`")));
    };
    while let Some(chunk) = value.next().await.map_err(|e| store.to_failure(e))? {
        output::print_bytes(&chunk)?;
    }
    Ok(())
}

pub fn is_stdio_path(file: &Path) -> bool {
    file == Path::new("-")
}

/// Creates a progress bar for a transfer of `bytes` bytes. The bar is drawn on standard error, and is hidden
/// unless standard error is a terminal.
pub fn new_progress_bar(step: &'static str, bytes: u64) -> ProgressBar {
    let bar = ProgressBar::new(bytes).with_prefix(step).with_finish(ProgressFinish::AndClear);
    let template = "{prefix} {bar:30} {bytes}/{total_bytes} {msg} ({elapsed}, {eta} left)";
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style);
    }
    bar.enable_steady_tick(std::time::Duration::from_millis(200));
    bar
}

/// The amount of data exported from or imported into one store.
#[derive(Serialize)]
pub struct TransferTotals {
    store: String,
    container: bool,
    /// Whether it is an SQLite database, which has no keys.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    database: bool,
    keys: u64,
    bytes: u64,
    /// The number of objects that `--skip-unreadable` skipped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub skipped: Option<u64>,
}

impl TransferTotals {
    pub fn new(store: &StoreClient, keys: u64, bytes: u64) -> Self {
        let (container, database) = (store.info.container, store.is_database());
        let keys = if database { 0 } else { keys };
        Self { store: store.to_string(), container, database, keys, bytes, skipped: None }
    }

    fn format_line(&self, verb: &str) -> String {
        if self.database && self.skipped.is_some() {
            return format!("Skipped {}\n", self.store);
        } else if self.database {
            return format!("{verb} {}: SQLite database, {}\n", self.store, output::bytes(self.bytes));
        }
        let unit = if self.container { "object" } else { "key" };
        let plural = if self.keys == 1 { "" } else { "s" };
        let skipped = self.skipped.map(|count| format!(", {count} skipped")).unwrap_or_default();
        format!(
            "{verb} {}: {} {unit}{plural}, {}{skipped}\n",
            self.store,
            self.keys,
            output::bytes(self.bytes)
        )
    }
}

pub fn format_transfer_summary(
    verb: &str,
    stores: &[TransferTotals],
    format: Format,
) -> Result<String, Failure> {
    match format {
        Format::Text => Ok(stores.iter().map(|store| store.format_line(verb)).collect()),
        Format::Json => Ok(serde_json::to_string_pretty(stores).map_err(Failure::new)? + "\n"),
    }
}
