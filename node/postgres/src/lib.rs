//! Pooled PostgreSQL connections for the guests of an Orbweave mesh. Internal to Orbweave.
//!
//! A [`Catalog`] holds one [`Pool`] for each database of a workload. The crate opens no socket and reads no
//! secret itself: both come from the node's [`Environment`].
//!
//! - A guest's connection takes a session from the pool at its first statement. The session is reset before
//!   another connection gets it, and closed if that fails.
//! - A statement is sent at most once. Parameters travel apart from its text.
//! - A statement that outlasts its deadline or its caller is cancelled on the server.
//!
//! ```
//! use orbweave_postgres::{Catalog, Environment, Pool};
//! use orbweave_sql::postgres::{Address, Databases, Error, Rows, Value};
//! use std::{sync::Arc, time::Duration};
//!
//! async fn double(node: Arc<dyn Environment>) -> Result<Rows, Error> {
//!     let address = Address::of_manifest("postgres://one.example,two.example/shop").expect("a valid URL");
//!     let catalog = Catalog::from_iter([("default".to_owned(), Pool::new(address, node))]);
//!     let connection = catalog.open(None, None)?;
//!     connection.query("SELECT 2 * $1".into(), vec![Value::Int32(21)], Duration::from_secs(5)).await
//! }
//! ```
#![doc(hidden)]

mod calendar;
mod catalog;
mod connection;
mod decode;
mod dial;
mod encode;
mod environment;
mod meter;
mod pool;
mod session;

pub use catalog::Catalog;
pub use environment::{Environment, Health, Login, Stream};
pub use pool::Pool;
