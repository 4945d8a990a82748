//! Unauthenticated peers, which have no certificate for this mesh but still reach its nodes: through a link
//! that they should not have, a half-open link, or a gossip topic. Attacks that QUIC prevents are not
//! simulated: no peer uses an honest node's ID or alters traffic between two nodes. Captured bytes are sent
//! under the attacker's own ID.

use super::mutate::corrupt_bytes;
use crate::cluster::Cluster;
use crate::dice::Dice;
use crate::hooks::Adversary;
use orbweave_core::claim::{Claim, ClaimRange};
use orbweave_core::interface::Input;
use orbweave_core::io::SyncId;
use orbweave_core::message::{Datagram, Offer};
use orbweave_model::{Hlc, Mono, limit};
use orbweave_scheduler::rivals::Phase;
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::SecretKey;
use std::time::Duration;

/// The kind of traffic that an unauthenticated peer sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Noise {
    /// Captured records and datagrams, sent with random corruption.
    Mutated,
    /// Captured records and datagrams, sent unchanged.
    Replayed,
    /// Records and offers that the peer signed or fabricated itself.
    Forged,
    /// Payloads that exceed the size limits.
    Oversized,
}

/// All kinds of unauthenticated traffic.
pub const NOISES: [Noise; 4] = [Noise::Mutated, Noise::Replayed, Noise::Forged, Noise::Oversized];

/// An unauthenticated peer: an adversary without a certificate that sends hostile traffic to random hosts.
#[derive(Debug)]
pub struct Stranger {
    rng: Dice,
    traffic_kind: Noise,
    key: SecretKey,
    /// Records and datagrams that the peer has captured.
    captured_payloads: Vec<Vec<u8>>,
}

impl Stranger {
    /// Creates an unauthenticated peer that sends the kind of traffic given by `noise`.
    pub fn new(mut dice: Dice, noise: Noise) -> Self {
        Self {
            key: SecretKey::from_bytes(dice.seed()),
            rng: dice,
            traffic_kind: noise,
            captured_payloads: Vec::new(),
        }
    }

    fn next_hostile_payload(&mut self, cluster: &Cluster) -> Vec<u8> {
        let mut bytes = self.rng.pick(&self.captured_payloads).cloned().unwrap_or_default();
        match self.traffic_kind {
            Noise::Replayed => bytes,
            Noise::Mutated => {
                corrupt_bytes(&mut self.rng, &mut bytes);
                bytes
            }
            Noise::Oversized => {
                let sizes = [limit::DATAGRAM_BYTES_MAX, limit::RECORD_BYTES_MAX, limit::SYNC_FRAME_BYTES_MAX];
                let size = self.rng.pick(&sizes).copied().unwrap_or_default() + 1;
                // Use the large sizes only occasionally, because megabytes slow the simulator down.
                let size = if self.rng.chance(50_000) { size } else { limit::DATAGRAM_BYTES_MAX + 1 };
                bytes.resize(size, 0x82);
                bytes
            }
            Noise::Forged => self.forge_record(cluster),
        }
    }

    /// Returns a record that is signed with this peer's key, and names either this peer or another node as
    /// its author.
    fn forge_record(&mut self, cluster: &Cluster) -> Vec<u8> {
        let names: Vec<String> = cluster
            .hosts
            .iter()
            .flat_map(|host| host.instances.values().map(|i| i.workload.as_str().to_owned()))
            .collect();
        let name = self.rng.pick(&names).cloned().unwrap_or_else(|| "evil".into());
        let hlc = Hlc { wall: cluster.wall(), count: 0 };
        let claim = Claim::of((0..3).map(|slot| ClaimRange::one(slot, 1_000, Phase::Running, 9, None)));
        let (kind, body) = match self.rng.below(4) {
            0 => (RecordKind::WORKLOAD, cluster.spec(&name, 3).encode()),
            1 => (RecordKind::TRUST, vec![0x82, 0x40, 0x80]),
            2 => (RecordKind::NODE, vec![0xa0]),
            _ => (RecordKind::CLAIM, claim.encode()),
        };
        let mut record = Record::sign(&self.key, cluster.world.mesh, kind, &name, hlc, body);
        let victim = self.rng.below(cluster.hosts.len() as u64) as usize;
        if self.rng.chance(500_000) {
            replace_author(&mut record, self.key.public().as_bytes(), cluster.hosts[victim].id.as_bytes());
        }
        record
    }
}

/// Overwrites a record's author, which invalidates its signature.
pub(super) fn replace_author(record: &mut [u8], from: &[u8; 32], to: &[u8; 32]) {
    if let Some(at) = record.windows(32).position(|bytes| bytes == from) {
        record[at..at + 32].copy_from_slice(to);
    }
}

impl Adversary for Stranger {
    fn name(&self) -> &'static str {
        match self.traffic_kind {
            Noise::Mutated => "stranger-mutates",
            Noise::Replayed => "stranger-replays",
            Noise::Forged => "stranger-forges",
            Noise::Oversized => "stranger-oversizes",
        }
    }

    fn act(&mut self, cluster: &mut Cluster) -> Option<Mono> {
        let victim = self.rng.below(cluster.hosts.len() as u64) as usize;
        // Capture a stored record, as if the peer had stolen the node's disk but not its key.
        let record_count = cluster.hosts[victim].disk.records().count() as u64;
        let stolen = self.rng.below(record_count.max(1)) as usize;
        if let Some(bytes) = cluster.hosts[victim].disk.records().nth(stolen) {
            self.captured_payloads.push(bytes.to_vec());
            self.captured_payloads.push(Datagram::Record(bytes).encode());
        }
        if self.captured_payloads.len() > 64 {
            self.captured_payloads.drain(..32);
        }
        let bytes = self.next_hostile_payload(cluster);
        let peer = self.key.node_id();
        let number = self.rng.below(4);
        let input = match self.rng.below(4) {
            0 => Input::Gossip { bytes },
            1 => Input::Datagram { from: peer, bytes },
            2 if self.traffic_kind == Noise::Forged => {
                let bytes = Datagram::Offer(Offer {
                    id: number,
                    workload: "evil".parse().ok()?,
                    generation: 0,
                    slot: 0,
                    epoch_seen: u64::MAX,
                    held: u32::MAX,
                    score: i64::MAX,
                    count: Some(u32::MAX),
                });
                Input::Datagram { from: peer, bytes: bytes.encode() }
            }
            _ => Input::Sync { id: SyncId { peer, ours: false, number }, bytes },
        };
        cluster.adversary_action_count += 1;
        cluster.send_input(victim, input);
        Some(cluster.time + self.rng.duration((Duration::from_millis(20), Duration::from_millis(500))))
    }
}
