//! What workloads reach outside the mesh, and what they do not. All servers are on loopback; names are
//! those that a test makes up, and whatever would leave the machine is refused by the test's own connector.

mod blobs;
mod buckets;
mod container;
mod guests;
mod http;
mod names;
mod nats;
mod nats_failover;
mod process;
mod redis;
mod redis_failover;
mod secrets;
mod server;
#[path = "../../../wasm/tests/runtime/support.rs"]
#[allow(dead_code, reason = "shared with the tests of the runtime")]
mod support;
mod tcp;
