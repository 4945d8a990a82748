//! All data that crosses a node's boundary: record bodies, messages, database entries, and the values in
//! the driver's inputs and outputs. This module only defines types, with their encoding and limits. It has no state and
//! makes no decisions.

pub mod allotment;
pub(crate) mod body;
pub mod claim;
#[doc(hidden)]
pub mod claim_fields;
pub(crate) mod contact_profile;
pub mod cordon;
pub mod entry;
pub mod exclusive;
pub mod io;
pub mod lineage;
pub mod message;
#[doc(hidden)]
pub mod mirror;
pub mod node_info;
pub mod peer_message;
pub(crate) mod progress;
pub mod quota;
pub mod register;
pub(crate) mod reports;
mod schedule_cordon;
pub(crate) mod site;
pub(crate) mod slot_repair;
pub(crate) mod spares;
pub(crate) mod store_copy;
pub(crate) mod stored_value;
pub(crate) mod uplink;
pub mod vault;
pub mod voting;
pub mod workload;
