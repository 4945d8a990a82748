//! SQLite databases whose transactions are kept in the stores of an Orbweave mesh. Internal to Orbweave.
//!
//! A [`Database`] lives in one key-value [`Store`]. Any number of nodes may open it. Transactions are strictly
//! serializable, a commit returns once the store has it, and no result depends on data that the store lacks.
//! [`protocol`] describes the stored form. A [`Follower`] keeps a whole version of a mirrored store.
//!
//! `BEGIN` waits for the right to write, so its transaction rarely fails. `BEGIN DEFERRED` reads a snapshot and
//! blocks nobody; it can write only if nothing was committed since.
//!
//! ```
//! use orbweave_sql::sqlite::Value;
//! use orbweave_sqlite::{Database, Options, Store};
//! use std::{sync::Arc, time::Duration};
//!
//! async fn add_note(store: Arc<dyn Store>) -> Result<i64, Box<dyn std::error::Error>> {
//!     let database = Database::open(store, Options::new("cache/notes", 64 << 20))?;
//!     let (sql, text) = ("INSERT INTO notes (text) VALUES (?)".to_owned(), Value::Text("hello".to_owned()));
//!     Ok(database.connect().execute(sql, vec![text], Duration::from_secs(5)).await?.last_insert_rowid)
//! }
//! ```
#![doc(hidden)]

mod backup;
mod cache;
mod capacity;
mod database;
mod driver;
mod engine;
mod files;
mod follower;
mod migrations;
mod pacing;
mod session;
mod shared;
mod store;
mod sync;
mod transaction;

pub use backup::store_bytes_for;
pub use capacity::Capacity;
pub use database::{Database, Options, Usage};
pub use engine::{counts_changes, split_statements};
pub use files::{FileError, FileOrigin, is_empty};
pub use follower::{FollowError, Follower, Progress};
pub use migrations::{Migration, MigrationRecord, find_changed_migration};
pub use orbweave_pages as protocol;
pub use protocol::{Limits, STORE_BYTES_MAX, STORE_BYTES_MIN, StoreError};
pub use session::Session;
pub use store::{Reply, Store};
