//! The subcommands of `orbweave store`.

use super::failure::Failure;
use super::store_data::{self, DataCommand};
use super::store_list::{self, ListArgs};
use super::store_recover::{self, RecoverArgs};
use clap::Subcommand;
use orbweave_host::api::Client;
use orbweave_host::state_dir::StateDir;

#[derive(Debug, Subcommand)]
pub(crate) enum StoreCommand {
    /// List stores and containers with their size, number of copies and health
    #[command(alias = "list")]
    Ls(ListArgs),
    #[command(flatten)]
    Data(DataCommand),
    /// Recover a store or exclusive workload from one surviving copy after a permanent loss of quorum
    Recover(RecoverArgs),
}

pub(crate) async fn run(client: &Client, dir: &StateDir, command: StoreCommand) -> Result<(), Failure> {
    match command {
        StoreCommand::Ls(args) => store_list::run(client, args).await,
        StoreCommand::Data(command) => store_data::run(client, dir, command).await,
        StoreCommand::Recover(args) => store_recover::run(client, dir, args).await,
    }
}
