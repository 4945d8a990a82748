//! Models gossip as a lossy epidemic broadcast over a mesh of bounded degree.
//!
//! As in gossipsub, a host forwards each new message, identified by its id, to its mesh peers except the
//! sender. Other gossipsub features (announcing ids, peer scoring) are omitted, because reconciliation
//! guarantees delivery.

use crate::dice::Dice;
use orbweave_model::Mono;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// How long a message is remembered as seen, as in gossipsub's duplicate cache.
const SEEN_MESSAGE_TTL: Duration = Duration::from_secs(120);
/// Maximum number of peers tried each time a host's mesh is refilled.
const MESH_REFILL_ATTEMPTS_MAX: usize = 16;

/// Parameters of the gossip mesh. The defaults are those of gossipsub.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GossipModel {
    /// Target number of mesh peers per host.
    pub degree: usize,
    /// Maximum number of mesh peers per host.
    pub degree_max: usize,
}

impl Default for GossipModel {
    fn default() -> Self {
        Self { degree: 6, degree_max: 12 }
    }
}

#[derive(Debug)]
struct GossipMessage {
    bytes: Arc<[u8]>,
    /// Bitset of the hosts that have seen the message.
    seen_by_hosts: Vec<u64>,
}

/// The gossip meshes of all hosts, and the messages in circulation.
#[derive(Debug, Default)]
pub(crate) struct Gossip {
    mesh_peers_by_host: Vec<Vec<u32>>,
    messages: BTreeMap<u64, GossipMessage>,
    expiry_queue: VecDeque<(Mono, u64)>,
    last_message_id: u64,
}

impl Gossip {
    pub fn new(hosts: usize) -> Self {
        Self { mesh_peers_by_host: vec![Vec::new(); hosts], ..Self::default() }
    }

    /// Registers a new message, marks it as seen by its publisher, and returns its id.
    pub fn publish(&mut self, now: Mono, host: u32, bytes: Vec<u8>) -> u64 {
        while self.expiry_queue.front().is_some_and(|(until, _)| *until < now) {
            if let Some((_, id)) = self.expiry_queue.pop_front() {
                self.messages.remove(&id);
            }
        }
        self.last_message_id += 1;
        let seen = vec![0; self.mesh_peers_by_host.len().div_ceil(64)];
        self.messages
            .insert(self.last_message_id, GossipMessage { bytes: bytes.into(), seen_by_hosts: seen });
        self.expiry_queue.push_back((now + SEEN_MESSAGE_TTL, self.last_message_id));
        self.mark_seen(self.last_message_id, host);
        self.last_message_id
    }

    /// Marks a message as seen by a host. Returns its bytes if the host had not seen it before.
    pub fn mark_seen(&mut self, id: u64, host: u32) -> Option<Arc<[u8]>> {
        let message = self.messages.get_mut(&id)?;
        let word = message.seen_by_hosts.get_mut(host as usize / 64)?;
        let bit = 1 << (host % 64);
        let first = *word & bit == 0;
        *word |= bit;
        first.then(|| message.bytes.clone())
    }

    /// Returns whether a host has seen a message. An expired message counts as seen by every host.
    pub fn has_seen(&self, id: u64, host: u32) -> bool {
        let word = |message: &GossipMessage| message.seen_by_hosts.get(host as usize / 64).copied();
        self.messages.get(&id).and_then(word).is_none_or(|word| word & (1 << (host % 64)) != 0)
    }

    /// Returns the size of a message in bytes.
    pub fn message_size_bytes(&self, id: u64) -> u32 {
        self.messages.get(&id).map_or(0, |m| u32::try_from(m.bytes.len()).unwrap_or(u32::MAX))
    }

    /// Returns the peers to which a host forwards messages.
    pub fn forwarding_peers(&self, host: u32) -> &[u32] {
        &self.mesh_peers_by_host[host as usize]
    }

    /// Adds two newly linked hosts to each other's gossip mesh. Does nothing unless at least one of them
    /// needs more mesh peers, and both are below the maximum.
    pub fn handle_link_up(&mut self, model: GossipModel, a: u32, b: u32) {
        let (has_a, has_b) = (self.forwarding_peers(a).len(), self.forwarding_peers(b).len());
        let wanted = has_a < model.degree || has_b < model.degree;
        if wanted && has_a.max(has_b) < model.degree_max && !self.forwarding_peers(a).contains(&b) {
            self.mesh_peers_by_host[a as usize].push(b);
            self.mesh_peers_by_host[b as usize].push(a);
        }
    }

    /// Removes two hosts from each other's mesh after their link went down. The caller refills their meshes.
    pub fn handle_link_down(&mut self, a: u32, b: u32) {
        self.mesh_peers_by_host[a as usize].retain(|peer| *peer != b);
        self.mesh_peers_by_host[b as usize].retain(|peer| *peer != a);
    }

    /// Adds randomly chosen `peers` to a host's mesh, up to the target degree.
    pub fn fill_forwarding_peers(&mut self, model: GossipModel, dice: &mut Dice, host: u32, peers: &[u32]) {
        for _ in 0..MESH_REFILL_ATTEMPTS_MAX {
            if self.forwarding_peers(host).len() >= model.degree {
                return;
            }
            if let Some(&peer) = dice.pick(peers) {
                self.handle_link_up(model, host, peer);
            }
        }
    }
}
