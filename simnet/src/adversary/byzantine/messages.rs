//! Byzantine behaviour in workload messaging: false custody messages about queued bundles, unsolicited
//! responses, and floods.

use super::Liar;
use crate::adversary::mutate::corrupt_bytes;
use crate::cluster::Cluster;
use orbweave_core::entry::DatabaseEntry;
use orbweave_core::interface::Output;
use orbweave_core::messages::custody::{
    Answer, CustodyEntry, CustodyMessage, Offered, Reply, Share, Transfer,
};
use orbweave_core::messages::{MessageId, Publication};
use orbweave_core::peer_message::PeerMessage;
use orbweave_model::{Hash, limit, wire};

/// Number of unsolicited responses that a Byzantine member puts in one forged custody message.
const UNSOLICITED_RESPONSE_COUNT: usize = 200;
/// Number of messages in one flood.
const FLOOD_MESSAGE_COUNT: u32 = 50;

impl Liar {
    /// Attacks message delivery in one of two ways: sends all peers a forged custody message about a queued
    /// bundle, or floods a topic.
    pub(super) fn disrupt_messaging(&mut self, cluster: &mut Cluster) {
        let host = self.rng.below(cluster.hosts.len() as u64) as usize;
        let read = |bytes| wire::decode_open("an entry", bytes, 2 * limit::LETTER_BYTES_MAX).ok();
        let bundles =
            cluster.hosts[host].disk.durable_entry_values().filter_map(read).filter_map(
                |entry| match entry {
                    DatabaseEntry::Message(CustodyEntry::Bundle(bundle)) => Some(bundle),
                    _ => None,
                },
            );
        let bundles: Vec<_> = bundles.collect();
        let bundle = self.rng.pick(&bundles).cloned();
        let message = match (self.rng.below(5), bundle) {
            (0 | 1, Some(bundle)) => CustodyMessage::Transfer(Transfer {
                ticket: self.rng.roll(),
                bundle,
                share: self.forge_recipient_set(cluster),
                left_ms: [0, 1, 1_000, u64::MAX][self.rng.below(4) as usize],
                hops: [0, 1, 1_000, u32::MAX][self.rng.below(4) as usize],
            }),
            (2, bundle) => CustodyMessage::Offer(vec![Offered {
                ticket: self.rng.roll(),
                message: bundle
                    .map_or_else(|| MessageId(Hash::of(b"none")), |bundle| MessageId(Hash::of(&bundle))),
                share: self.forge_recipient_set(cluster),
                bytes: u64::MAX,
                hops: u32::MAX,
                left_ms: u64::MAX,
            }]),
            (3, _) => {
                let reply = [Reply::Taken, Reply::Full, Reply::Refused][self.rng.below(3) as usize];
                let response = |_| Answer { ticket: self.rng.roll(), reply };
                CustodyMessage::Answer((0..UNSOLICITED_RESPONSE_COUNT).map(response).collect())
            }
            _ => return self.flood_topic(cluster),
        };
        let mut bytes = PeerMessage::from(message).encode();
        if self.rng.chance(300_000) {
            corrupt_bytes(&mut self.rng, &mut bytes);
        }
        for to in self.linked_peers(cluster) {
            cluster.inject_output(self.host_index, Output::Message { to, bytes: bytes.clone() });
        }
    }

    /// Returns a forged recipient set (`Share`) for a message. It contains a random subset of the existing
    /// workloads, regardless of their subscriptions.
    fn forge_recipient_set(&mut self, cluster: &Cluster) -> Share {
        let mut names = self.live_workloads(cluster);
        names.retain(|_| self.rng.chance(500_000));
        let subscribers = names.into_iter().filter_map(|(name, ..)| name.parse().ok()).collect();
        Share { subscribers, all_but: self.rng.chance(300_000).then(Vec::new) }
    }

    /// Makes the host's node publish a flood of messages in the name of a random workload.
    fn flood_topic(&mut self, cluster: &mut Cluster) {
        let names = self.live_workloads(cluster);
        let Some(workload) = self.rng.pick(&names).and_then(|(name, ..)| name.parse().ok()) else { return };
        let flood = Publication::new(workload, "news.day", vec![0; self.rng.below(20_000) as usize]);
        for _ in 0..FLOOD_MESSAGE_COUNT {
            cluster.publish_message(self.host_index, flood.clone());
        }
        cluster.adversary_action_count += 1;
    }
}
