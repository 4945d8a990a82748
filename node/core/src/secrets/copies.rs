//! Replication of secrets: the mesh keeps three copies of every secret, whether or not a workload uses it.
//!
//! Each holder takes a [`Census`] of the other nodes' copies. If there are too few, it encrypts the value for
//! the best candidates and sends it to them. If enough copies rank before its own, it deletes a copy that it
//! does not need. All nodes use the same ranking, so the first three holders never delete theirs.

use super::{Keep, Secrets};
use crate::cordon::Service;
use crate::durability::COPIES;
use crate::zone::ZoneReport;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::{Hash, NodeId};
use std::collections::BTreeSet;

/// Maximum number of a zone's best-ranked nodes that a census queries. Also the maximum number of origin
/// nodes that it adds to them.
const QUERIED_MAX: usize = 16;

/// A message on a secret stream other than a [`Request`](super::Request). Older nodes close the stream when
/// they receive one.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct ControlMessage {
    /// Requests the [`Inventory`] of each node in the given scope.
    #[n(20)]
    pub census: Option<CensusScope>,
    /// Requests that the receiver store a copy. The response is one byte if the copy is on disk, and empty
    /// otherwise.
    #[n(21)]
    pub copy: Option<SealedCopy>,
}

/// The nodes that a census covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum CensusScope {
    /// The queried node.
    #[n(0)]
    Node,
    /// The queried node's zone.
    #[n(1)]
    Zone,
    /// All zones to which the queried node has links.
    #[n(2)]
    Mesh,
}

/// A secret's value, encrypted for a new holder. Gateways forward it but cannot read it.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct SealedCopy {
    /// The new holder.
    #[n(0)]
    pub to: NodeId,
    /// The secret's name.
    #[n(1)]
    pub name: String,
    /// The value, encrypted for the new holder.
    #[n(2)]
    pub sealed: ByteVec,
}

/// The secret values on one node, identified by their hashes.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Inventory {
    /// The node.
    #[n(0)]
    pub node: NodeId,
    /// The node's name.
    #[n(1)]
    pub name: String,
    /// The node's zone.
    #[n(2)]
    pub zone: String,
    /// The values on the node's disk.
    #[n(3)]
    pub saved: BTreeSet<Hash>,
    /// The values that the node keeps regardless of the number of copies, because it is their origin or a
    /// workload needs them.
    #[n(4)]
    pub needed: BTreeSet<Hash>,
    /// Whether the node can store further values.
    #[n(5)]
    pub accepts_copies: bool,
    /// Whether the node's version is too old to report an inventory. It is then assumed to have the values
    /// that were set on it.
    #[n(6)]
    pub is_assumed: bool,
}

/// The inventories of the nodes that responded.
#[derive(Debug, Clone, Default)]
pub struct Census(Vec<CensusEntry>);

#[derive(Debug, Clone)]
struct CensusEntry {
    inventory: Inventory,
    /// Whether the node is drained, other than for short maintenance. Its copies then do not count.
    is_leaving: bool,
    /// Whether this node has verified the node's certificate. Values are sent only to verified nodes.
    is_verified: bool,
    rank: Hash,
}

/// The effect on one secret of stopping a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shortfall {
    /// Number of copies that would remain.
    pub other_copies: usize,
    /// Whether the mesh will make another copy.
    pub waiting_helps: bool,
}

impl CensusEntry {
    fn has_counted_copy(&self, value: &Hash) -> bool {
        !self.is_leaving && self.inventory.saved.contains(value)
    }

    fn is_candidate(&self, value: &Hash) -> bool {
        !self.is_leaving && self.inventory.accepts_copies && !self.inventory.saved.contains(value)
    }

    /// Returns the sort key of a holder. Nodes that need the value anyway come first, so that it reaches as
    /// few other nodes as possible.
    fn sort_key(&self, value: &Hash) -> (bool, bool, Hash) {
        (self.is_leaving, !self.inventory.needed.contains(value), self.rank)
    }
}

impl Census {
    /// Returns the nodes that have a value on disk, including drained nodes.
    pub fn holders(&self, value: Hash) -> impl Iterator<Item = &Inventory> {
        self.0.iter().map(|entry| &entry.inventory).filter(move |inventory| inventory.saved.contains(&value))
    }

    /// Returns the number of copies of a value that the mesh can keep with its current nodes.
    pub fn target_copy_count(&self, value: Hash) -> usize {
        self.0
            .iter()
            .filter(|entry| entry.has_counted_copy(&value) || entry.is_candidate(&value))
            .count()
            .clamp(1, COPIES)
    }

    /// Returns whether the target number of copies exists on nodes that are not leaving.
    pub fn is_complete(&self, value: Hash) -> bool {
        let copies = self.0.iter().filter(|entry| entry.has_counted_copy(&value)).count();
        copies >= COPIES || !self.0.iter().any(|entry| entry.is_candidate(&value))
    }

    /// Returns the nodes that should receive a copy. Nodes in `home`, the zone where the value was set, are
    /// preferred while it has enough of them.
    pub fn targets(&self, value: Hash, home: &str) -> Vec<NodeId> {
        let mut chosen: Vec<&CensusEntry> =
            self.0.iter().filter(|entry| entry.has_counted_copy(&value)).collect();
        let present = chosen.len();
        while chosen.len() < COPIES {
            let is_new = |entry: &&CensusEntry| chosen.iter().all(|other| other.rank != entry.rank);
            let preference = |entry: &&CensusEntry| {
                let Inventory { zone, needed, .. } = &entry.inventory;
                let in_zone = chosen.iter().filter(|other| other.inventory.zone == *zone).count();
                (!needed.contains(&value), zone != home, in_zone, entry.rank)
            };
            let candidates =
                self.0.iter().filter(|entry| entry.is_verified && entry.is_candidate(&value)).filter(is_new);
            let Some(best) = candidates.min_by_key(preference) else { break };
            chosen.push(best);
        }
        chosen[present..].iter().map(|entry| entry.inventory.node).collect()
    }

    /// Returns whether `node` can delete its copy of a value.
    pub fn is_surplus(&self, value: Hash, node: NodeId) -> bool {
        let Some(own) = self.entry_for(node).filter(|own| !own.inventory.needed.contains(&value)) else {
            return false;
        };
        let confirmed =
            self.0.iter().filter(|entry| entry.has_counted_copy(&value) && !entry.inventory.is_assumed);
        confirmed.filter(|entry| entry.sort_key(&value) < own.sort_key(&value)).count() >= COPIES
    }

    /// Returns the effect on a value of stopping `node`, or `None` if at least one copy remains and the other
    /// nodes have as many as they can keep.
    pub fn shortfall(&self, value: Hash, origin: NodeId, node: NodeId) -> Option<Shortfall> {
        let own = self.entry_for(node);
        if !own.map_or(node == origin, |own| own.inventory.saved.contains(&value)) {
            return None;
        }
        let others = || self.0.iter().filter(|entry| entry.inventory.node != node);
        let other_copies = others().filter(|entry| entry.has_counted_copy(&value)).count();
        let has_source = self.holders(value).any(|holder| !holder.is_assumed);
        let waiting_helps =
            other_copies < COPIES && has_source && others().any(|entry| entry.is_candidate(&value));
        (waiting_helps || other_copies == 0).then_some(Shortfall { other_copies, waiting_helps })
    }

    fn entry_for(&self, node: NodeId) -> Option<&CensusEntry> {
        self.0.iter().find(|entry| entry.inventory.node == node)
    }
}

#[doc(hidden)]
impl Secrets<'_> {
    /// Returns a node's rank as a holder. It is the same for all secrets, so that a census of a large zone
    /// queries few nodes.
    fn rank(self, node: NodeId) -> Hash {
        Hash::of(&[&b"secret copies"[..], &node.0].concat())
    }

    /// Returns the nodes in this zone that a census queries, which may include this node.
    pub fn nodes_to_query(
        self,
        zones: &[ZoneReport],
        is_reachable: impl Fn(NodeId) -> bool,
    ) -> BTreeSet<NodeId> {
        let is_usable = |node: &NodeId| {
            self.nodes.get(node).is_some_and(|info| !info.is_scheduled()) && is_reachable(*node)
        };
        let mut ranked: Vec<NodeId> = self.nodes.keys().copied().filter(is_usable).collect();
        ranked
            .sort_by_cached_key(|node| (self.catalogue.service(*node) == Service::Drained, self.rank(*node)));
        let origins = self.stored().map(|stored| stored.secret.origin).filter(is_usable);
        let origins = origins.collect::<BTreeSet<_>>().into_iter().take(QUERIED_MAX);
        let gateways = zones.iter().filter(|zone| zone.own).flat_map(|zone| &zone.gateways).copied();
        ranked.into_iter().take(QUERIED_MAX).chain(origins).chain(gateways.filter(is_usable)).collect()
    }

    /// Returns this node's inventory.
    pub fn inventory(self, name: String, saved: BTreeSet<Hash>) -> Inventory {
        let needed = self.stored().filter(|stored| stored.keep == Keep::Yes);
        Inventory {
            node: self.ctx.me,
            name,
            zone: self.own_info.zone.clone(),
            saved,
            needed: needed.filter_map(|stored| stored.secret.hash).collect(),
            accepts_copies: self.ctx.disk.is_writable() && !self.own_info.is_scheduled(),
            is_assumed: false,
        }
    }

    /// Returns the assumed inventory of a node whose version is too old to report one.
    pub fn assumed_inventory(self, node: NodeId, name: String, zone: String) -> Inventory {
        let set_there =
            self.stored().filter(|stored| stored.secret.origin == node && stored.revoked.is_none());
        let saved: BTreeSet<Hash> = set_there.filter_map(|stored| stored.secret.hash).collect();
        Inventory { node, name, zone, needed: saved.clone(), saved, accepts_copies: false, is_assumed: true }
    }

    /// Builds a census from `inventories` and this node's records. Only the first inventory of each node is
    /// used.
    pub fn census(self, inventories: Vec<Inventory>, zones: &[ZoneReport]) -> Census {
        let mut seen = BTreeSet::new();
        let entry = |mut inventory: Inventory| {
            let node = inventory.node;
            if self.authority.is_revoked(&node.into()) || !seen.insert(node) {
                return None;
            }
            let is_drained = self.catalogue.service(node) == Service::Drained;
            let is_verified =
                self.nodes.contains_key(&node) || zones.iter().any(|zone| zone.gateways.contains(&node));
            inventory.accepts_copies &= !is_drained;
            let is_leaving = is_drained && !self.catalogue.keeps_data(node);
            Some(CensusEntry { inventory, is_leaving, is_verified, rank: self.rank(node) })
        };
        Census(inventories.into_iter().filter_map(entry).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALUE: Hash = Hash([7; 32]);

    /// Builds a census from nodes in order of rank, each given as a zone and flags: `h` for holder, `n` for
    /// needed, `l` for leaving, `a` for assumed.
    fn census(nodes: &[(&str, &str)]) -> Census {
        let entry = |(number, (zone, flags)): (u8, &(&str, &str))| {
            let set = |flag| flags.contains(flag).then_some(VALUE).into_iter().collect();
            let inventory = Inventory {
                node: node(number),
                name: String::new(),
                zone: (*zone).to_owned(),
                saved: set('h'),
                needed: set('n'),
                accepts_copies: !flags.contains('a'),
                is_assumed: flags.contains('a'),
            };
            CensusEntry {
                inventory,
                is_leaving: flags.contains('l'),
                is_verified: true,
                rank: Hash([number; 32]),
            }
        };
        Census((0..).zip(nodes).map(entry).collect())
    }

    fn node(number: u8) -> NodeId {
        NodeId([number; 32])
    }

    #[test]
    fn copies_go_to_users_then_to_the_home_zone_then_across_zones() {
        let targets = |nodes: &[(&str, &str)]| {
            census(nodes).targets(VALUE, "a").iter().map(|node| node.0[0]).collect::<Vec<_>>()
        };
        assert_eq!(targets(&[("b", ""), ("a", ""), ("a", "hn"), ("a", ""), ("a", "")]), [1, 3]);
        assert_eq!(targets(&[("a", ""), ("a", ""), ("a", "hn"), ("b", "n")]), [3, 0]);
        assert_eq!(targets(&[("b", ""), ("b", ""), ("c", ""), ("a", "hn")]), [0, 2]);
        assert_eq!(targets(&[("a", "l"), ("a", "hl"), ("a", "h"), ("a", "h"), ("a", "")]), [4]);
        assert_eq!(targets(&[("a", ""), ("a", "h"), ("a", "h"), ("b", "h")]), [0; 0]);
        assert_eq!(census(&[("a", "h"), ("a", ""), ("a", "l"), ("a", "a")]).target_copy_count(VALUE), 2);
    }

    #[test]
    fn three_copies_remain_when_all_holders_delete_their_surplus_concurrently() {
        let surplus = |flags: &[&str]| {
            let census = census(&flags.iter().map(|flags| ("a", *flags)).collect::<Vec<_>>());
            (0..flags.len() as u8).filter(|n| census.is_surplus(VALUE, node(*n))).collect::<Vec<_>>()
        };
        assert_eq!(surplus(&["h", "h", "h", "h", "hn"]), [2, 3]);
        assert_eq!(surplus(&["hl", "h", "h", "h"]), [0]);
        assert_eq!(surplus(&["hl", "h", "h"]), [0; 0]);
        assert_eq!(surplus(&["hna", "h", "h", "h"]), [0; 0]);
    }

    #[test]
    fn a_holder_can_stop_once_the_others_have_all_copies_that_they_can_keep() {
        let shortfall = |flags: &[&str]| {
            let census = census(&flags.iter().map(|flags| ("a", *flags)).collect::<Vec<_>>());
            census.shortfall(VALUE, node(0), node(0)).map(|s| (s.other_copies, s.waiting_helps))
        };
        assert_eq!(shortfall(&["hl"]), Some((0, false)));
        assert_eq!(shortfall(&["hl", "hl"]), Some((0, false)));
        assert_eq!(shortfall(&["hla", ""]), Some((0, false)));
        assert_eq!(shortfall(&["hl", "h", "h", ""]), Some((2, true)));
        assert_eq!(shortfall(&["hl", "h", "h"]), None);
        assert_eq!(shortfall(&["l", ""]), None);
    }
}
