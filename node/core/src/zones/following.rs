//! Selects the leader of this node's zone, and the leaders of other zones whose assignments are in effect,
//! based on gateway summaries and on this zone's live members.

use super::view::LocalNodeView;
use super::zone::GATEWAYS;
use super::{Gateway, Zones};
use crate::context::Context;
use crate::summary::{Office, Summary};
use orbweave_model::plant::{self, Plant};
use orbweave_model::{NodeId, limit};
use orbweave_scheduler::rank;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

impl Zones {
    /// Handles a zone summary published by a gateway. Returns whether the gateway's certificate is new or has
    /// changed.
    pub fn on_summary(
        &mut self,
        ctx: &Context,
        view: &LocalNodeView<'_>,
        node: NodeId,
        summary: Arc<Summary>,
    ) -> bool {
        let now = ctx.now.mono;
        let previous = self.gateways.get(&node);
        let has_changed =
            previous.is_none_or(|previous| !summary.differs_in_figures_alone(&previous.summary));
        let since = previous.map_or(now, |gateway| gateway.first_seen_at);
        let same_incarnation = previous.filter(|gateway| gateway.summary.life == summary.life);
        let led = same_incarnation.and_then(|gateway| gateway.leader_since);
        let leads_since = (summary.office == Office::Leader).then(|| led.unwrap_or(now));
        let has_new_certificate =
            previous.is_none_or(|previous| previous.summary.certificate != summary.certificate);
        // With many zones, updates arrive constantly. Only gateways act on them immediately.
        let can_defer =
            self.is_multi_zone && self.own_gateway_state.is_none() && summary.zone != view.own_node_info.zone;
        self.is_leader_selection_due |= has_changed && !can_defer;
        self.is_leader_selection_deferred |= has_changed && can_defer;
        let (published_at, is_leaf, carries_leaves) =
            previous.map(|of| (of.published_at, of.is_leaf, of.carries_leaves)).unwrap_or_default();
        self.gateways.insert(
            node,
            Gateway {
                summary,
                first_seen_at: since,
                leader_since: leads_since,
                published_at,
                is_leaf,
                carries_leaves,
            },
        );
        has_new_certificate
    }

    /// Removes the summary of a gateway after it expired or the gateway's key was revoked.
    pub fn drop_summary(&mut self, node: NodeId) {
        self.gateways.remove(&node);
        self.is_leader_selection_due = true;
        if let Some(gate) = &mut self.own_gateway_state {
            gate.gateway_membership.forget(node);
        }
    }

    /// Ends the deferral of changes in other zones, and returns whether there are any.
    pub fn expedite_leader_selection(&mut self) -> bool {
        self.is_leader_selection_due |= self.is_leader_selection_deferred;
        self.is_leader_selection_deferred
    }

    /// Selects the zone leaders again if the information that the selection depends on has changed. Returns
    /// whether the selection ran.
    ///
    /// Changes in other zones are deferred until `is_deciding` is set, which means that the caller is about
    /// to make a decision based on the leaders.
    pub fn reselect_leaders_if_needed(
        &mut self,
        ctx: &mut Context,
        view: &LocalNodeView<'_>,
        is_deciding: bool,
    ) -> bool {
        if !(self.is_leader_selection_due || is_deciding && self.is_leader_selection_deferred) {
            return false;
        }
        (self.is_leader_selection_due, self.is_leader_selection_deferred) = (false, false);
        // This node's responsibility for dialling other zones may have changed.
        self.pending_changes.dial_targets_changed = true;
        let own_zone = view.own_node_info.zone.as_str();
        let many = view.peers.has_link_to_other_zone()
            || self.gateways.values().any(|gateway| gateway.summary.zone != own_zone);
        if !many && !self.is_multi_zone {
            return false;
        }
        self.rank_gateways(view);
        // A gateway's generation is a timestamp. Ignore those far in the future, which would remain the
        // latest forever.
        let horizon = (ctx.wall_time() + limit::CLOCK_AHEAD_MAX).0;
        let led = |(_, gateway): &(&NodeId, &Gateway)| {
            let Summary { zone, generation, .. } = &*gateway.summary;
            gateway.is_leader() && zone == own_zone && *generation <= horizon
        };
        let led = self.gateways.iter().filter(led);
        let led = led.map(|(node, gateway)| (gateway.summary.generation, *node)).max();
        self.last_leader = self.last_leader.max(led);
        let followed = self.choose_leader(view);
        match followed.and_then(|leader| self.gateways.get(&leader)) {
            Some(gateway) if gateway.is_leader() => {
                self.ignored_remote_leaders = gateway.summary.gone.iter().copied().collect();
            }
            // The leader restarted and is not leading. Its last summary stays in effect until another node
            // leads.
            Some(_) => {}
            None => self.ignored_remote_leaders.clear(),
        }
        let counted = self.choose_recognized_leaders(own_zone, followed);
        if many && !self.is_multi_zone {
            self.multi_zone_since = ctx.now.mono;
        }
        let changed: Vec<NodeId> = self.recognized_leaders.symmetric_difference(&counted).copied().collect();
        let differs = (self.is_multi_zone, self.own_zone_leader) != (many, followed)
            || changed.iter().any(|leader| !self.is_leaf_gateway(*leader));
        let leaf_zones = self
            .gateways
            .values()
            .filter(|of| of.is_leaf && of.summary.zone != own_zone)
            .map(|of| &of.summary.zone);
        self.leaves.zone_count = leaf_zones.collect::<BTreeSet<_>>().len();
        (self.is_multi_zone, self.own_zone_leader, self.recognized_leaders) = (many, followed, counted);
        self.update_lost_zones(ctx, view);
        self.update_zone_states(ctx, own_zone);
        if differs {
            let names = self.assignment_records.keys().chain(self.assignments.keys()).cloned();
            for name in names.collect::<BTreeSet<_>>() {
                self.invalidate_assignments(ctx, &name);
            }
            self.pending_changes.must_evaluate_all_workloads = true;
        } else if !changed.is_empty() {
            // Leaves come and go all the time, and each concerns only its own workloads.
            let names = self
                .assignment_records
                .iter()
                .filter(|(_, all)| changed.iter().any(|leader| all.contains_key(leader)));
            for name in names.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
                self.invalidate_assignments(ctx, &name);
            }
        }
        true
    }

    /// Selects this zone's gateways: the top-ranked live members by rendezvous hashing.
    ///
    /// The first gateway that is already a leader stays the leader even if a higher-ranked node joins,
    /// because a new leader must republish all zone assignments. A node that suspects that it is isolated
    /// keeps its previous selection, because it may see only part of the zone.
    fn rank_gateways(&mut self, view: &LocalNodeView<'_>) {
        if view.has_scheduled_links
            || (view.peers.is_isolation_suspected() && !self.ranked_gateways.is_empty())
        {
            return;
        }
        // Nodes of the previous version do not support zones.
        let supports_zones =
            |node: &NodeId| view.zone_nodes.get(node).is_some_and(|info| info.lives_ms.is_some());
        let members = view.peers.live_members().filter(supports_zones);
        let mut ranks = rank::placers(&view.own_node_info.zone, 0, members, GATEWAYS);
        if let Some(leader) = ranks.iter().position(|node| self.leads_own_zone(view, *node)) {
            ranks[..=leader].rotate_right(1);
        }
        ranks.truncate(self.gateway_count());
        self.ranked_gateways = ranks;
    }

    /// Returns the number of gateways that this zone should have.
    pub(super) fn gateway_count(&self) -> usize {
        if self.is_own_zone_leaf() { 1 } else { GATEWAYS }
    }

    /// Returns whether `node` leads this zone, according to a summary from its current incarnation. Summaries
    /// from before a restart do not count, because a restarted node has lost its leader state.
    pub(super) fn leads_own_zone(&self, view: &LocalNodeView<'_>, node: NodeId) -> bool {
        let incarnation = view.peers.generation_of(node);
        self.gateways.get(&node).is_some_and(|gateway| {
            let published_in = gateway.summary.life;
            gateway.is_leader()
                && gateway.summary.zone == view.own_node_info.zone
                && published_in
                    .zip(incarnation)
                    .is_none_or(|(published_in, incarnation)| published_in >= incarnation)
        })
    }

    /// Chooses the node that this node treats as its zone's leader. The choice is the top-ranked gateway once
    /// that gateway has started leading, and the previous leader until then. A dead leader is skipped if
    /// another node has led since.
    ///
    /// A leader's summary and zone assignments stay in effect after it restarts, until it publishes new ones
    /// or another node leads. As a result, no slot moves because a leader restarts or is suspected of having
    /// failed.
    fn choose_leader(&self, view: &LocalNodeView<'_>) -> Option<NodeId> {
        let leads = |node: &NodeId| {
            let leads =
                |gateway: &Gateway| gateway.is_leader() && gateway.summary.zone == view.own_node_info.zone;
            view.zone_nodes.contains_key(node) && self.gateways.get(node).is_some_and(leads)
        };
        let first = self.ranked_gateways.first().copied().filter(leads);
        let before = || self.own_zone_leader.filter(leads);
        let last = || {
            let is_last = |node: &NodeId, gateway: &Gateway| {
                let generation = gateway.summary.generation;
                let was_succeeded = self.last_leader.is_some_and(|(last, _)| generation < last);
                view.peers.is_alive(*node) || !was_succeeded
            };
            let leaders = self.gateways.iter();
            let leaders = leaders.filter(|(node, gateway)| leads(node) && is_last(node, gateway));
            let order = |(node, gateway): &(&NodeId, &Gateway)| {
                (view.peers.is_alive(**node), gateway.summary.generation, **node)
            };
            leaders.max_by_key(order).map(|(node, _)| *node)
        };
        // The last summary stays in effect until another node leads.
        let silent = || self.own_zone_leader.filter(|node| view.zone_nodes.contains_key(node));
        first.or_else(before).or_else(last).or_else(silent)
    }

    /// Returns the leaders whose zone assignments are in effect. `followed` is the node that this node treats
    /// as its zone's leader.
    ///
    /// The result contains `followed`, the leaders of this zone's other parts if the zone is partitioned, and
    /// the leaders of other zones unless `followed` reports them as gone.
    fn choose_recognized_leaders(&self, own_zone: &str, followed: Option<NodeId>) -> BTreeSet<NodeId> {
        let summary = followed.and_then(|leader| self.gateways.get(&leader)).map(|gateway| &gateway.summary);
        let counts = |(node, gateway): (&NodeId, &Gateway)| {
            let is_apart = || summary.is_some_and(|summary| summary.apart.contains(node));
            let counts = followed == Some(*node)
                || gateway.is_leader()
                    && if gateway.summary.zone == own_zone {
                        is_apart() || plant::on(Plant::AllotmentsAddedTwice)
                    } else if gateway.is_leaf {
                        self.carrier_of(*node).is_some()
                    } else {
                        !self.ignored_remote_leaders.contains(node)
                            && !self.is_leader_hidden_by_injected_defect(*node)
                    };
            counts.then_some(*node)
        };
        self.gateways.iter().filter_map(counts).collect()
    }

    /// Returns whether `leader` is ignored because the simulator has injected the defect
    /// `SplitZoneCountedOnce`. With that defect, only one leader of a partitioned zone is counted.
    fn is_leader_hidden_by_injected_defect(&self, leader: NodeId) -> bool {
        plant::on(Plant::SplitZoneCountedOnce)
            && self.gateways.iter().any(|(other, gateway)| {
                *other < leader
                    && gateway.is_leader()
                    && Some(gateway.summary.zone.as_str()) == self.zone_of(leader)
            })
    }

    /// Records the last leader of each lost zone, because workloads may wait for those zones.
    fn update_lost_zones(&mut self, ctx: &Context, view: &LocalNodeView<'_>) {
        if view.catalogue.partition_contracts().is_empty() {
            return self.zone_lost_at_by_leader.clear();
        }
        let mut last: BTreeMap<&str, Option<(u64, NodeId)>> = BTreeMap::new();
        let is_remote =
            |gateway: &Gateway| gateway.is_leader() && gateway.summary.zone != view.own_node_info.zone;
        for (node, gateway) in self.gateways.iter().filter(|(_, gateway)| is_remote(gateway)) {
            let leader = last.entry(&gateway.summary.zone).or_insert(Some((0, *node)));
            if self.is_recognized_leader(*node) {
                *leader = None;
            } else if let Some(leader) = leader {
                *leader = (*leader).max((gateway.summary.generation, *node));
            }
        }
        let since = |node: NodeId| self.zone_lost_at_by_leader.get(&node).copied().unwrap_or(ctx.now.mono);
        let lost = last.into_values().flatten().map(|(_, node)| (node, since(node))).collect();
        self.zone_lost_at_by_leader = lost;
    }
}
