//! All data that crosses a node's boundary: record bodies, messages, database entries, and the driver's
//! inputs and outputs. This module only defines types, with their encoding and limits. It has no state and
//! makes no decisions.

pub mod allotment;
pub(crate) mod body;
pub(crate) mod calendar;
pub mod claim;
pub(crate) mod contact_profile;
pub mod cordon;
pub mod entry;
pub mod event;
pub mod exclusive;
pub mod io;
pub(crate) mod job_schedule;
pub mod letter;
pub mod lineage;
pub mod link_plan;
pub mod message;
pub mod node_info;
pub(crate) mod progress;
pub mod quota;
pub mod register;
pub mod scope;
pub mod summary;
pub(crate) mod support;
pub mod vault;
pub mod voting;
pub mod workload;
