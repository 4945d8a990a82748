//! Tests the runtime on real components: WAT written for a test, and those in `components/dist`.

mod calls;
mod concurrent;
mod data;
mod files;
mod foreign;
mod http;
mod imports;
mod limits;
mod links;
mod loading;
mod messages;
mod overload;
mod programs;
mod responses;
mod reuse;
mod sockets;
mod sql;
mod support;
