//! All that crosses the border of a node: the bodies of records, messages, entries of its store, and
//! what its driver feeds in and gets out. Types with their encoding and their bounds; nothing here
//! has a state or decides.

pub mod allotment;
pub(crate) mod body;
pub mod claim;
pub mod cordon;
pub mod entry;
pub mod event;
pub mod exclusive;
pub mod io;
pub mod letter;
pub mod link_plan;
pub mod message;
pub mod node_info;
pub mod quota;
pub mod register;
pub mod summary;
pub(crate) mod support;
pub mod vault;
pub mod voting;
pub mod workload;
