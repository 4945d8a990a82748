//! The drivers of the mesh's key-value stores and object containers. `orbweave-core` makes the decisions; this
//! crate does the I/O, and reaches the node through [`Host`]. Only Orbweave's own crates use it.
#![doc(hidden)]

pub mod archive;
mod driver;
mod files;
mod keyvalue;
mod objects;
mod page;
mod provider;

pub use driver::{Driver, Host, Operation, Question};
pub use files::{Files, Place};
pub use keyvalue::SharedStore;
pub use objects::MeshContainer;
pub use page::Page;
pub use provider::SwapPeers;
