//! The subcommands of `orbweave store`.

pub(crate) mod data;
mod discard;
pub(crate) mod listing;
pub(crate) mod recover;
pub(crate) mod restore;
pub(crate) mod voters;

use crate::args::store::StoreCommand;
use orbweave_api::Client;
use orbweave_dir::StateDir;
use orbweave_failure::Failure;

pub(crate) async fn run(client: &Client, dir: &StateDir, command: StoreCommand) -> Result<(), Failure> {
    match command {
        StoreCommand::Ls(args) => listing::run(client, args).await,
        StoreCommand::Data(command) => data::run(client, dir, command).await,
        StoreCommand::Discard(args) => discard::run(client, dir, args).await,
        StoreCommand::Restore(args) => restore::run(client, dir, args).await,
        StoreCommand::Recover(args) => recover::run(client, dir, args).await,
    }
}
