//! Tests against PostgreSQL servers that the tests start.

mod access;
mod failover;
mod fixture;
mod limits;
mod process;
mod sessions;
mod values;
