//! Arguments of the `store` subcommands.

use super::OutputArg;
use clap::{Args, Subcommand, ValueEnum};
use orbweave_api::store_data::StoreAccess;
use orbweave_input::manifest::quantity::Span;
use orbweave_model::WorkloadName;
use orbweave_model::uses::{MIRROR_SUFFIX, SharedStoreName};
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

#[derive(Debug, Subcommand)]
pub(crate) enum StoreCommand {
    /// List stores, containers and databases with their size, number of copies and health
    #[command(alias = "list")]
    Ls(ListArgs),
    #[command(flatten)]
    Data(DataCommand),
    /// Recover a store or exclusive workload from one surviving copy after a permanent loss of quorum
    Recover(RecoverArgs),
    /// Replace the data of a lost site or store with its mirror
    ///
    /// Run it on a node of a zone that has the mirror, after a new node has joined the site. If the old nodes
    /// return, their data is set aside.
    #[command(after_help = "Examples:\n  orbweave store restore till-at-ship-7")]
    Restore(RestoreArgs),
    /// Delete data that was set aside after concurrent deployments
    Discard(DiscardArgs),
}

/// The commands that read and write the contents of stores.
#[derive(Debug, Clone, Subcommand)]
pub enum DataCommand {
    /// List the keys in a store or the objects in a container
    #[command(
        after_help = "Examples:\n  orbweave store keys shop\n  orbweave store keys shop/carts --prefix user:"
    )]
    Keys(StoreKeysArgs),
    /// Print the value of a key or the contents of an object
    #[command(
        after_help = "Examples:\n  orbweave store get shop/carts user:7\n  orbweave store get shop/images logo.png > logo.png"
    )]
    Get(GetArgs),
    /// Back up stores, containers and databases to a file while they stay online
    ///
    /// Each exported value or object was current at some point during the export. The file is not a point-in-time
    /// snapshot: stop all writers first if keys must be consistent with each other. A database is always
    /// consistent, and is written as an SQLite file if NAME selects nothing else.
    #[command(
        after_help = "Examples:\n  orbweave store export shop shop.backup\n  orbweave store export shop/images - | gzip > images.backup.gz"
    )]
    Export(ExportArgs),
    /// Restore a backup or an SQLite file into a deployed workload, in this mesh or another
    ///
    /// The whole file is verified before any data is changed. TTLs restart at the time of the import. A database is
    /// replaced in one transaction.
    #[command(
        after_help = "Examples:\n  orbweave store import shop shop.backup\n  orbweave store import shop/carts shop.backup --replace"
    )]
    Import(ImportArgs),
}

/// Arguments that select one store or container.
#[derive(Debug, Clone, Args)]
pub struct StoreSelectionArgs {
    /// Store or container: WORKLOAD/STORE, WORKLOAD if the workload has only one, or shared:NAME. WORKLOAD@mirror reads the mirror
    pub name: StoreName,
    /// Select the container when a key-value store has the same name
    #[arg(long)]
    pub container: bool,
}

/// The arguments of `store keys`.
#[derive(Debug, Clone, Args)]
pub struct StoreKeysArgs {
    #[command(flatten)]
    pub store: StoreSelectionArgs,
    /// List only keys that start with this text
    #[arg(long, value_name = "TEXT")]
    pub prefix: Option<String>,
    #[command(flatten)]
    pub output: OutputArg,
}

/// The arguments of `store get`.
#[derive(Debug, Clone, Args)]
pub struct GetArgs {
    #[command(flatten)]
    pub store: StoreSelectionArgs,
    /// Key or object name
    pub key: String,
}

/// The arguments of `store export`.
#[derive(Debug, Clone, Args)]
pub struct ExportArgs {
    /// Data to export: WORKLOAD for all its stores, containers and databases, WORKLOAD/STORE for one, or shared:NAME
    pub name: StoreName,
    /// Backup file to write, or '-' for standard output
    pub file: PathBuf,
    /// Skip objects that cannot be read from any node, and databases beside other data, with a warning for each
    #[arg(long)]
    pub skip_unreadable: bool,
    #[command(flatten)]
    pub output: OutputArg,
}

/// The arguments of `store import`.
#[derive(Debug, Clone, Args)]
pub struct ImportArgs {
    /// Destination: WORKLOAD for everything in the file, WORKLOAD/STORE for one store, or shared:NAME
    pub name: StoreName,
    /// Backup file or SQLite file to read, or '-' for standard input
    pub file: PathBuf,
    /// Allow importing into non-empty stores, and delete keys that are not in the backup
    #[arg(long)]
    pub replace: bool,
    /// What to do about a database's migrations that the file does not list; by default, the file is refused
    #[arg(long, value_enum, value_name = "ACTION")]
    pub migrations: Option<MigrationsAction>,
    #[command(flatten)]
    pub output: OutputArg,
}

/// The values of `store import --migrations`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum MigrationsAction {
    /// Run them after the import, as for an older export
    Run,
    /// Record them as applied, because the file already has their schema
    Record,
}

/// A store name on the command line, written `OWNER` or `OWNER/STORE`. The owner is a workload or a shared
/// store, followed by `@ID` for data that was set aside, or by `@mirror`.
#[derive(Debug, Clone)]
pub struct StoreName {
    pub owner_workload: WorkloadName,
    pub set_aside_id: Option<u64>,
    pub access: Option<StoreAccess>,
    pub store: Option<String>,
}

impl FromStr for StoreName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (owner, store) = text.split_once('/').map_or((text, None), |(owner, store)| (owner, Some(store)));
        let (owner, id) = owner.split_once('@').map_or((owner, None), |(owner, id)| (owner, Some(id)));
        let access = (id == Some("mirror")).then_some(StoreAccess::Mirror);
        let id = id.filter(|_| access.is_none()).map(str::parse).transpose().map_err(
            |_| "after @, write `mirror` or the number of data that was set aside: see `orbweave store ls`",
        )?;
        Ok(Self {
            set_aside_id: id,
            access,
            owner_workload: SharedStoreName::parse_workload_or_store_name(owner)?,
            store: store.map(str::to_owned),
        })
    }
}

impl fmt::Display for StoreName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&SharedStoreName::format_workload_or_store_name(&self.owner_workload))?;
        self.set_aside_id.iter().try_for_each(|id| write!(f, "@{id}"))?;
        f.write_str(if self.access == Some(StoreAccess::Mirror) { MIRROR_SUFFIX } else { "" })?;
        self.store.iter().try_for_each(|store| write!(f, "/{store}"))
    }
}

/// Arguments of `orbweave store ls`.
#[derive(Debug, clap::Args)]
pub struct ListArgs {
    /// Output format
    #[command(flatten)]
    pub output: OutputArg,
}

#[derive(Debug, Args)]
pub(crate) struct RecoverArgs {
    /// Workload name, or shared:NAME[.NAMESPACE] for a shared store
    #[arg(value_parser = SharedStoreName::parse_workload_or_store_name)]
    pub name: WorkloadName,
    /// Name or ID prefix of the voter whose copy to use [default: the only ready voter]
    #[arg(long, value_name = "NODE")]
    pub from: Option<String>,
    /// Skip the confirmation prompt
    #[arg(long)]
    pub yes: bool,
    /// Maximum time to wait for the store or workload to become available
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = Span::of_call)]
    pub timeout: Span,
    /// Operator key file [default: operator.key in the state directory]
    #[arg(long, value_name = "FILE")]
    pub operator_key: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct DiscardArgs {
    /// The data, as `store ls` shows it
    #[arg(value_name = "NAME@ID")]
    pub name: StoreName,
    /// Operator key file [default: operator.key in the state directory]
    #[arg(long, value_name = "FILE")]
    pub operator_key: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Workload name, such as till-at-ship-7, or shared:NAME[.NAMESPACE] for a shared store
    #[arg(value_parser = SharedStoreName::parse_workload_or_store_name)]
    pub name: WorkloadName,
    /// Skip the confirmation prompt
    #[arg(long)]
    pub yes: bool,
    /// Operator key file [default: operator.key in the state directory]
    #[arg(long, value_name = "FILE")]
    pub operator_key: Option<PathBuf>,
}
