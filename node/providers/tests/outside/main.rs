//! Tests of what workloads can and cannot access outside the mesh.
//!
//! All servers listen on loopback, host names are made up by the tests, and the test connector rejects any
//! connection that would leave the machine.

mod blobs;
mod buckets;
mod container;
mod guests;
mod http;
mod names;
mod nats;
mod nats_failover;
mod process;
mod proxied_stores;
mod redis;
mod redis_failover;
mod secrets;
mod server;
#[path = "../../../wasm/tests/runtime/support.rs"]
#[allow(dead_code, reason = "shared with the tests of the runtime")]
mod support;
mod tcp;
