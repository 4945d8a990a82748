//! The set of peers to which a host has a link.

use std::collections::BTreeMap;

/// Map from the index of each linked peer to the incarnation that the link connects to. A bitset speeds up
/// the membership test, which runs for every message.
#[derive(Debug, Default)]
pub(crate) struct PeerLinks {
    incarnation_by_peer: BTreeMap<u32, u32>,
    linked_peer_bitset: Vec<u64>,
}

impl PeerLinks {
    /// Returns whether there is a link to a peer.
    pub fn contains_peer(&self, peer: &u32) -> bool {
        self.linked_peer_bitset.get(*peer as usize / 64).is_some_and(|word| word & (1 << (peer % 64)) != 0)
    }

    /// Returns the peer incarnation that the link connects to.
    pub fn get(&self, peer: &u32) -> Option<&u32> {
        self.incarnation_by_peer.get(peer)
    }

    /// Adds a link to an incarnation of a peer. Returns the incarnation of the link it replaces, if any.
    pub fn insert(&mut self, peer: u32, incarnation: u32) -> Option<u32> {
        let word = peer as usize / 64;
        if self.linked_peer_bitset.len() <= word {
            self.linked_peer_bitset.resize(word + 1, 0);
        }
        self.linked_peer_bitset[word] |= 1 << (peer % 64);
        self.incarnation_by_peer.insert(peer, incarnation)
    }

    /// Removes the link to a peer.
    pub fn remove(&mut self, peer: &u32) {
        if let Some(word) = self.linked_peer_bitset.get_mut(*peer as usize / 64) {
            *word &= !(1 << (peer % 64));
        }
        self.incarnation_by_peer.remove(peer);
    }

    /// Returns the indices of all linked peers in ascending order.
    pub fn peers(&self) -> impl Iterator<Item = &u32> {
        self.incarnation_by_peer.keys()
    }
}
