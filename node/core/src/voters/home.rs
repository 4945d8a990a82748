//! Determines the zones in which a workload's data belongs, and the voters that are outside them.

use super::view::{VoterGroup, VoterNodeLookup};
use orbweave_model::{NodeId, Selector};
use std::collections::BTreeSet;

/// Returns the known zones that have a node with the required labels.
pub(super) fn matching_zones<'a>(nodes: &'a dyn VoterNodeLookup, requires: &Selector) -> BTreeSet<&'a str> {
    nodes.zones_by_match(requires).into_iter().filter_map(|(zone, matches)| matches.then_some(zone)).collect()
}

impl<'a> VoterGroup<'a> {
    pub(super) fn zone_of(&self, node: NodeId) -> Option<&'a str> {
        self.nodes.node_status(node).zone
    }

    /// Returns whether an operator has chosen the current voters.
    pub(super) fn is_pinned(&self) -> bool {
        self.operator_voter_request.as_ref().zip(self.voters.next.as_ref()).is_some_and(|(order, next)| {
            order.replaced_voter_set == next.after && order.voters == next.voters
        })
    }

    /// Returns the zones from which the mesh may take a new voter by itself, or `None` if it may use any.
    pub(super) fn permitted_zones(&self) -> Option<BTreeSet<&'a str>> {
        if let Some(site) = self.site {
            return Some(BTreeSet::from([site]));
        }
        let known: Vec<&str> = self.voters.lenders().iter().filter_map(|node| self.zone_of(*node)).collect();
        if self.stores_created_at.is_none() {
            return Some(known.into_iter().take(1).collect());
        }
        let zones: BTreeSet<&str> = known.iter().copied().collect();
        match zones.len() {
            _ if self.manifest_requests_cross_zone_voters => None,
            1 if known.len() > 1 => Some(zones),
            _ if self.requires.is_empty() => None,
            _ => Some(&zones | &matching_zones(self.nodes, self.requires)),
        }
    }

    /// Returns the nodes that may join the voters, if they must be in one of `zones`.
    pub(super) fn spare_nodes_in(&self, zones: Option<&BTreeSet<&str>>) -> Vec<NodeId> {
        let mut nodes = self.nodes.voter_candidates();
        nodes.retain(|node| {
            !self.voters.lenders().contains(node)
                && zones.is_none_or(|zones| self.zone_of(*node).is_some_and(|zone| zones.contains(zone)))
                && self.nodes.has_trusted_labels(*node, self.requires)
        });
        nodes
    }

    /// Returns the voters that are away from the data's home, and the zones from which to replace them.
    pub(super) fn stray_voters(&self) -> (Vec<NodeId>, Option<BTreeSet<&'a str>>) {
        let (voters, home) = (self.voters.lenders(), self.home_zones());
        let is_stray = |node: &NodeId| {
            let is_away = home.as_ref().zip(self.zone_of(*node)).is_some_and(|(home, at)| !home.contains(at));
            is_away || !self.nodes.has_trusted_labels(*node, self.requires)
        };
        (voters.iter().copied().filter(is_stray).collect(), home.or_else(|| self.permitted_zones()))
    }

    /// Returns the zones in which the voters should be, or `None` if they are fine where they are.
    fn home_zones(&self) -> Option<BTreeSet<&'a str>> {
        if self.site.is_some() {
            return self.permitted_zones();
        }
        if self.stores_created_at.is_none() || self.manifest_requests_cross_zone_voters {
            return None;
        }
        let known: Vec<&str> = self.voters.lenders().iter().filter_map(|node| self.zone_of(*node)).collect();
        let used: BTreeSet<&str> = known.iter().copied().collect();
        if used.len() < 2 && self.requires.is_empty() {
            return None;
        }
        let matches = self.nodes.zones_by_match(self.requires);
        let matching = || matches.iter().filter(|(_, matches)| **matches).map(|(zone, _)| *zone);
        // The labels of a zone that has been out of reach for long are unknown.
        let suitable: BTreeSet<&str> =
            used.iter().copied().filter(|zone| matches.get(zone) != Some(&false)).collect();
        let is_misplaced = suitable != used && matching().next().is_some();
        if self.is_pinned() && !is_misplaced {
            return None;
        }
        let large = matching().filter(|zone| {
            (suitable.is_empty() || suitable.contains(zone)) && self.nodes.fits_all_store_copies(zone)
        });
        match large.max_by_key(|zone| known.iter().filter(|other| *other == zone).count()) {
            Some(zone) => Some(BTreeSet::from([zone])),
            None => is_misplaced.then(|| matching().chain(suitable.iter().copied()).collect()),
        }
    }
}
