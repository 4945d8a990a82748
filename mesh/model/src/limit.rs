//! Limits that more than one crate relies on. Input from a peer cannot make a node exceed them.

use std::time::Duration;

/// Maximum length in bytes of the name of a workload, node or mesh.
pub const NAME_BYTES_MAX: usize = 63;
/// Maximum number of labels on a node.
pub const LABELS_MAX: usize = 64;
/// Maximum length of a label key or value.
pub const LABEL_BYTES_MAX: usize = 63;
/// Maximum number of conditions in a selector.
pub const SELECTOR_TERMS_MAX: usize = 32;
/// Maximum number of values in a label selector's `in (…)` condition.
pub const SELECTOR_VALUES_MAX: usize = 32;
/// Maximum number of replicas of a workload.
pub const REPLICAS_MAX: u32 = 131_072;
/// Maximum number of slot ranges in a claim, the record in which a node declares the replica slots that it
/// holds.
pub const SLOT_RANGES_MAX: usize = 1_024;
/// Maximum size of a record, including its envelope.
pub const RECORD_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of records that a node stores.
pub const RECORDS_MAX: usize = 100_000;
/// Maximum number of records that a node stores per author and kind.
pub const RECORDS_PER_AUTHOR_MAX: usize = 20_000;
/// Maximum total size of the records that a node stores per author.
pub const RECORD_BYTES_PER_AUTHOR_MAX: usize = 64 * 1024 * 1024;
/// Maximum number of members in a zone.
pub const MEMBERS_MAX: usize = 1_024;
/// Maximum number of addresses that a node publishes.
pub const ADDRESSES_MAX: usize = 16;
/// Maximum size of a membership datagram, chosen to fit in a QUIC datagram on every path.
pub const DATAGRAM_BYTES_MAX: usize = 1_100;
/// Maximum size of a message between nodes. Such a message may be longer than a datagram, and is delivered
/// whole or not at all.
pub const LETTER_BYTES_MAX: usize = 1024 * 1024;
/// Maximum size in bytes of one frame of the record reconciliation protocol.
pub const SYNC_FRAME_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum size in bytes of a WebAssembly component.
pub const COMPONENT_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Maximum size in bytes of a release (a publisher's signed statement about a component), including its
/// envelope.
pub const RELEASE_BYTES_MAX: usize = 16 * 1024;
/// Maximum size in bytes of an HTTP request body that the ingress accepts. Bodies up to this size are
/// buffered so that the request can be retried.
pub const BODY_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum time by which a record's timestamp may be ahead of the local clock. A record that is further ahead
/// is not applied until the local clock catches up.
pub const CLOCK_AHEAD_MAX: Duration = Duration::from_secs(30);
/// Longest partition that a mesh is designed to tolerate, unless its genesis document specifies another
/// duration.
pub const PARTITION_DEFAULT: Duration = Duration::from_secs(7 * 24 * 3600);
