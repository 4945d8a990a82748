//! Drivers for the mesh's key-value stores and object containers. `orbweave-core` makes the decisions; this
//! crate performs the I/O and accesses the node through [`Host`]. Internal to Orbweave.
#![doc(hidden)]

pub mod archive;
mod databases;
mod driver;
mod files;
mod keyvalue;
mod objects;
mod page;
mod provider;

pub use databases::Console;
pub use databases::{
    DatabaseId, DatabaseProblem, DatabaseReport, Databases, MigrationError, MirrorCopy, OpenDatabase,
};
pub use driver::{Host, Operation, Question, StoreDriver};
pub use files::{Files, Place};
pub use keyvalue::SharedStore;
pub use objects::MeshContainer;
pub use page::Page;
pub use provider::{MeshProvider, ProviderSwapPeerLookup};
