//! Counts the bytes of the links to other zones by purpose.

use std::sync::atomic::{AtomicU64, Ordering};

/// The IPv4 and UDP headers of one packet, and the bytes that IPv6 adds.
const HEADER_BYTES: u64 = 28;
const IPV6_EXTRA_HEADER_BYTES: u64 = 20;

/// What the bytes on a link are for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// Components, and the blobs of jobs.
    Components,
    /// Signed records and their reconciliation.
    Records,
    /// The messages that workloads publish.
    Messages,
    /// HTTP requests and calls.
    Requests,
    /// Stores, objects and their mirrors.
    Stores,
    /// Queries, logs, secrets and the coordination of jobs.
    Admin,
    /// Headers, heartbeats, acknowledgements, handshakes and retransmissions.
    Overhead,
}

/// A number of bytes for each of [`Purpose::ALL`].
pub type BytesByPurpose = [u64; Purpose::ALL.len()];

impl Purpose {
    /// All purposes, in the order of [`BytesByPurpose`].
    pub const ALL: [Self; 7] = [
        Self::Components,
        Self::Records,
        Self::Messages,
        Self::Requests,
        Self::Stores,
        Self::Admin,
        Self::Overhead,
    ];

    /// Returns the name under which the purpose is reported.
    pub fn name(self) -> &'static str {
        ["components", "records", "messages", "requests", "stores", "admin", "overhead"][self as usize]
    }
}

/// The byte counts of one link, in both directions.
#[derive(Debug, Default)]
pub(crate) struct LinkMeter {
    /// Payload that has been written or read, and not yet matched with packets.
    unmatched_payload_bytes: [AtomicU64; Purpose::ALL.len()],
    collected_wire_bytes: AtomicU64,
}

impl LinkMeter {
    pub(crate) fn add_payload(&self, purpose: Purpose, bytes: usize) {
        self.unmatched_payload_bytes[purpose as usize].fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Adds the connection's packets since the last call to `totals`. Calls must not overlap.
    pub(crate) fn collect(&self, connection: &quinn::Connection, is_ipv6: bool, totals: &mut BytesByPurpose) {
        let stats = connection.stats();
        let header_bytes = HEADER_BYTES + IPV6_EXTRA_HEADER_BYTES * u64::from(is_ipv6);
        let packets = stats.udp_tx.datagrams + stats.udp_rx.datagrams;
        self.distribute(stats.udp_tx.bytes + stats.udp_rx.bytes + packets * header_bytes, totals);
    }

    /// Payload counts only as far as packets have carried it, because a link can fail with full buffers. The
    /// smallest backlog is matched first: one that is buffered, or read after its packets were counted, can take an
    /// idle link hours to match.
    fn distribute(&self, wire_bytes: u64, totals: &mut BytesByPurpose) {
        let before = self.collected_wire_bytes.fetch_max(wire_bytes, Ordering::Relaxed);
        let mut rest = wire_bytes.saturating_sub(before);
        let mut backlogs: Vec<_> = self.unmatched_payload_bytes.iter().zip(totals.iter_mut()).collect();
        backlogs.sort_by_cached_key(|(unmatched, _)| unmatched.load(Ordering::Relaxed));
        for (unmatched, total) in backlogs {
            let matched = unmatched.load(Ordering::Relaxed).min(rest);
            unmatched.fetch_sub(matched, Ordering::Relaxed);
            (*total, rest) = (*total + matched, rest - matched);
        }
        totals[Purpose::Overhead as usize] += rest;
    }
}

/// Counts the payload of one stream.
#[derive(Debug, Clone)]
pub(crate) struct StreamMeter {
    pub(crate) link: std::sync::Arc<LinkMeter>,
    pub(crate) purpose: Option<Purpose>,
}

impl StreamMeter {
    pub(crate) fn add(&self, bytes: usize) {
        self.purpose.into_iter().for_each(|purpose| self.link.add_payload(purpose, bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payload_counts_once_it_is_sent_and_the_rest_is_overhead() {
        let (meter, mut totals) = (LinkMeter::default(), BytesByPurpose::default());
        meter.add_payload(Purpose::Messages, 1_000);
        meter.distribute(400, &mut totals);
        assert_eq!(totals, [0, 0, 400, 0, 0, 0, 0]);
        meter.distribute(1_100, &mut totals);
        assert_eq!(totals, [0, 0, 1_000, 0, 0, 0, 100]);
    }

    #[test]
    fn a_large_payload_that_is_read_late_does_not_hide_later_ones() {
        let (meter, mut totals) = (LinkMeter::default(), BytesByPurpose::default());
        meter.distribute(10_000, &mut totals);
        meter.add_payload(Purpose::Components, 9_000);
        meter.add_payload(Purpose::Stores, 600);
        meter.distribute(10_700, &mut totals);
        assert_eq!(totals, [100, 0, 0, 0, 600, 0, 10_000]);
    }
}
