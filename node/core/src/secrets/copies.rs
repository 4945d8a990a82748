//! Three copies of every secret, whether a workload uses it or not.
//!
//! Each holder takes a [`Census`] of the other nodes' copies. If there are too few, it seals the value to the best
//! candidates. If there are enough that rank before its own, it deletes a copy that it does not need. All nodes rank
//! alike, so the first three holders never delete theirs.

use super::{Keep, Secrets};
use crate::cordon::Service;
use crate::durability::COPIES;
use crate::zone::ZoneReport;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::{Hash, NodeId};
use std::collections::BTreeSet;

/// The best-ranked nodes of a zone that a census queries, and the most origins that it adds to them.
const QUERIED_MAX: usize = 16;

/// A message on a secret stream other than a [`Request`](super::Request). Released nodes close the stream.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Control {
    /// Requests a list of [`Inventory`].
    #[n(20)]
    pub census: Option<Extent>,
    /// Requests that a copy is stored. The response is one byte if the copy is on the disk, and empty otherwise.
    #[n(21)]
    pub copy: Option<SealedCopy>,
}

/// The nodes that a census covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum Extent {
    /// The queried node.
    #[n(0)]
    Node,
    /// Its zone.
    #[n(1)]
    Zone,
    /// All zones that it has links to.
    #[n(2)]
    Mesh,
}

/// A value on its way to a new holder. Gateways forward it and cannot read it.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct SealedCopy {
    /// The new holder.
    #[n(0)]
    pub to: NodeId,
    /// The secret.
    #[n(1)]
    pub name: String,
    /// The value, sealed to the new holder.
    #[n(2)]
    pub sealed: ByteVec,
}

/// The values on one node, by their hashes.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Inventory {
    /// The node.
    #[n(0)]
    pub node: NodeId,
    /// Its name.
    #[n(1)]
    pub name: String,
    /// Its zone.
    #[n(2)]
    pub zone: String,
    /// The values on its disk.
    #[n(3)]
    pub saved: BTreeSet<Hash>,
    /// The values that it keeps however many copies exist: as their origin, or for a workload.
    #[n(4)]
    pub needed: BTreeSet<Hash>,
    /// Whether it can store further values.
    #[n(5)]
    pub accepts: bool,
    /// Whether the node is too old to report. It is assumed to have the values that were set on it.
    #[n(6)]
    pub is_assumed: bool,
}

/// The inventories of the nodes that responded.
#[derive(Debug, Clone, Default)]
pub struct Census(Vec<Site>);

#[derive(Debug, Clone)]
struct Site {
    inventory: Inventory,
    /// Drained, and not for short maintenance: its copies do not count.
    is_leaving: bool,
    /// Whether this node has verified its certificate. Values are sealed to no other nodes.
    is_verified: bool,
    rank: Hash,
}

/// The effect on one secret of stopping a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shortfall {
    /// Copies that would remain.
    pub other_copies: usize,
    /// Whether the mesh will make another copy.
    pub waiting_helps: bool,
}

impl Site {
    fn counts(&self, value: &Hash) -> bool {
        !self.is_leaving && self.inventory.saved.contains(value)
    }

    fn is_candidate(&self, value: &Hash) -> bool {
        !self.is_leaving && self.inventory.accepts && !self.inventory.saved.contains(value)
    }

    /// Nodes that need the value anyway come first, so that it reaches as few others as possible.
    fn order(&self, value: &Hash) -> (bool, bool, Hash) {
        (self.is_leaving, !self.inventory.needed.contains(value), self.rank)
    }
}

impl Census {
    /// The nodes that have a value on their disks, including drained ones.
    pub fn holders(&self, value: Hash) -> impl Iterator<Item = &Inventory> {
        self.0.iter().map(|site| &site.inventory).filter(move |inventory| inventory.saved.contains(&value))
    }

    /// The copies that the mesh can keep with its present nodes.
    pub fn wanted(&self, value: Hash) -> usize {
        self.0.iter().filter(|site| site.counts(&value) || site.is_candidate(&value)).count().clamp(1, COPIES)
    }

    /// Whether all of them exist on nodes that are not leaving.
    pub fn is_complete(&self, value: Hash) -> bool {
        let copies = self.0.iter().filter(|site| site.counts(&value)).count();
        copies >= COPIES || !self.0.iter().any(|site| site.is_candidate(&value))
    }

    /// The nodes that get a copy now. They are in `home`, the zone where the value was set, while it has enough.
    pub fn targets(&self, value: Hash, home: &str) -> Vec<NodeId> {
        let mut chosen: Vec<&Site> = self.0.iter().filter(|site| site.counts(&value)).collect();
        let present = chosen.len();
        while chosen.len() < COPIES {
            let is_new = |site: &&Site| chosen.iter().all(|other| other.rank != site.rank);
            let preference = |site: &&Site| {
                let Inventory { zone, needed, .. } = &site.inventory;
                let in_zone = chosen.iter().filter(|other| other.inventory.zone == *zone).count();
                (!needed.contains(&value), zone != home, in_zone, site.rank)
            };
            let candidates =
                self.0.iter().filter(|site| site.is_verified && site.is_candidate(&value)).filter(is_new);
            let Some(best) = candidates.min_by_key(preference) else { break };
            chosen.push(best);
        }
        chosen[present..].iter().map(|site| site.inventory.node).collect()
    }

    /// Whether a node can delete its copy.
    pub fn is_surplus(&self, value: Hash, node: NodeId) -> bool {
        let Some(own) = self.site(node).filter(|own| !own.inventory.needed.contains(&value)) else {
            return false;
        };
        let confirmed = self.0.iter().filter(|site| site.counts(&value) && !site.inventory.is_assumed);
        confirmed.filter(|site| site.order(&value) < own.order(&value)).count() >= COPIES
    }

    /// None if stopping a node leaves as many copies as the other nodes can keep, and at least one.
    pub fn shortfall(&self, value: Hash, origin: NodeId, node: NodeId) -> Option<Shortfall> {
        let own = self.site(node);
        if !own.map_or(node == origin, |own| own.inventory.saved.contains(&value)) {
            return None;
        }
        let others = || self.0.iter().filter(|site| site.inventory.node != node);
        let other_copies = others().filter(|site| site.counts(&value)).count();
        let has_source = self.holders(value).any(|holder| !holder.is_assumed);
        let waiting_helps =
            other_copies < COPIES && has_source && others().any(|site| site.is_candidate(&value));
        (waiting_helps || other_copies == 0).then_some(Shortfall { other_copies, waiting_helps })
    }

    fn site(&self, node: NodeId) -> Option<&Site> {
        self.0.iter().find(|site| site.inventory.node == node)
    }
}

#[doc(hidden)]
impl Secrets<'_> {
    /// The same for all secrets, so that a census of a large zone queries few nodes.
    fn rank(self, node: NodeId) -> Hash {
        Hash::of(&[&b"secret copies"[..], &node.0].concat())
    }

    /// The nodes of this zone that a census queries. This node may be among them.
    pub fn queried(self, zones: &[ZoneReport], is_reachable: impl Fn(NodeId) -> bool) -> BTreeSet<NodeId> {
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

    /// This node's inventory.
    pub fn inventory(self, name: String, saved: BTreeSet<Hash>) -> Inventory {
        let needed = self.stored().filter(|stored| stored.keep == Keep::Yes);
        Inventory {
            node: self.ctx.me,
            name,
            zone: self.own.zone.clone(),
            saved,
            needed: needed.filter_map(|stored| stored.secret.hash).collect(),
            accepts: self.ctx.disk.writes() && !self.own.is_scheduled(),
            is_assumed: false,
        }
    }

    /// The inventory of a node that is too old to report one.
    pub fn assumed_inventory(self, node: NodeId, name: String, zone: String) -> Inventory {
        let set_there =
            self.stored().filter(|stored| stored.secret.origin == node && stored.revoked.is_none());
        let saved: BTreeSet<Hash> = set_there.filter_map(|stored| stored.secret.hash).collect();
        Inventory { node, name, zone, needed: saved.clone(), saved, accepts: false, is_assumed: true }
    }

    /// Evaluates inventories by this node's records. The first inventory of each node counts.
    pub fn census(self, inventories: Vec<Inventory>, zones: &[ZoneReport]) -> Census {
        let mut seen = BTreeSet::new();
        let site = |mut inventory: Inventory| {
            let node = inventory.node;
            if self.authority.is_revoked(&node.into()) || !seen.insert(node) {
                return None;
            }
            let is_drained = self.catalogue.service(node) == Service::Drained;
            let is_verified =
                self.nodes.contains_key(&node) || zones.iter().any(|zone| zone.gateways.contains(&node));
            inventory.accepts &= !is_drained;
            let is_leaving = is_drained && !self.catalogue.keeps_data(node);
            Some(Site { inventory, is_leaving, is_verified, rank: self.rank(node) })
        };
        Census(inventories.into_iter().filter_map(site).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALUE: Hash = Hash([7; 32]);

    /// Nodes in order of rank: a zone, and `h` for a holder, `n` for needed, `l` for leaving, `a` for assumed.
    fn census(nodes: &[(&str, &str)]) -> Census {
        let site = |(number, (zone, flags)): (u8, &(&str, &str))| {
            let set = |flag| flags.contains(flag).then_some(VALUE).into_iter().collect();
            let inventory = Inventory {
                node: node(number),
                name: String::new(),
                zone: (*zone).to_owned(),
                saved: set('h'),
                needed: set('n'),
                accepts: !flags.contains('a'),
                is_assumed: flags.contains('a'),
            };
            Site { inventory, is_leaving: flags.contains('l'), is_verified: true, rank: Hash([number; 32]) }
        };
        Census((0..).zip(nodes).map(site).collect())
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
        assert_eq!(census(&[("a", "h"), ("a", ""), ("a", "l"), ("a", "a")]).wanted(VALUE), 2);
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
