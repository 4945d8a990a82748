//! Determines who receives a message, from the workloads, zones and links that the node knows.

pub(crate) mod targets;
pub(crate) mod view;
