//! The admin API's HTTP server, and the server that responds to queries from other members.

mod access;
mod bind_error;
mod codes;
pub mod dashboard;
mod live;
pub mod metrics;
mod metrics_access;
pub mod page;
pub mod query_server;
pub mod remote_dashboard;
pub mod routes;
pub mod scope;
pub mod server;
pub mod sessions;
mod shared;
mod streams;
pub mod submission;
#[cfg(test)]
mod tests;
