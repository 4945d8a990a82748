//! Read-only reports on a node and its view of the mesh.

use crate::message::Load;
use crate::node::Node;
use crate::node_info::NodeInfo;
use crate::workload::{Route, WorkloadSpec};
use crate::zones::SlotZoneAssignment;
use orbweave_model::{Hash, Hlc, InstanceId, MeshId, NodeId, Wall, WorkloadName, limit};
use orbweave_scheduler::rivals::{Holding, Phase};
use orbweave_state::membership::MemberState;
use orbweave_state::record::{Record, RecordKind};
use orbweave_state::store::Mark;
use orbweave_trust::{Authority, Release};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of slots beyond a workload's desired count that a report lists. The limit is needed because
/// a claim can contain arbitrarily many slots.
const REPORTED_SURPLUS_SLOTS_MAX: usize = 1_024;

/// An opaque version of a node's record store, for detecting changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoreVersion {
    latest_arrival_position: Mark,
    record_count: usize,
}

/// This node's view of a member.
#[derive(Debug, Clone)]
pub struct MemberReport {
    /// The member's node ID.
    pub node: NodeId,
    /// The node's name.
    pub name: String,
    /// The node's membership state.
    pub state: MemberState,
    /// The contents of the node's record.
    pub info: NodeInfo,
    /// The load that the node last reported, if any.
    pub load: Option<Load>,
    /// The round-trip time to the node.
    pub rtt: Option<Duration>,
    /// Time since the node was last seen.
    pub heard: Option<Duration>,
    /// Whether a link to the node is up.
    pub linked: bool,
}

/// This node's view of a workload.
#[derive(Debug, Clone)]
pub struct WorkloadReport {
    /// The workload's name.
    pub name: WorkloadName,
    /// The specification that is in effect.
    pub spec: WorkloadSpec,
    /// Timestamp of the specification.
    pub hlc: Hlc,
    /// The release, or the reason why this node rejects it.
    pub release: Result<Release, String>,
}

/// A workload that a user is submitting, decoded from its record but not yet accepted.
#[derive(Debug, Clone)]
pub struct Submission {
    /// The workload's name.
    pub name: WorkloadName,
    /// The workload's HTTP route, if any.
    pub route: Option<Route>,
    /// The workload's verified release.
    pub release: Release,
}

/// A slot and one of its holders.
#[derive(Debug, Clone)]
pub struct SlotReport {
    /// The slot number.
    pub slot: u32,
    /// The holder's claim, or `None` if the slot is vacant.
    pub holding: Option<Holding>,
    /// The generation of the workload's specification that the replica is serving, according to the holder's
    /// claim.
    pub generation: Option<u64>,
    /// If this node holds the slot: the instance, its stage, and the time spent in that stage.
    pub here: Option<(Option<InstanceId>, &'static str, Duration)>,
    /// The zone that holds the slot, if it is another zone.
    pub zone: Option<String>,
    /// Whether the slot is held by another zone whose leader reports it as running.
    pub elsewhere_runs: bool,
}

/// The routing information for a workload.
#[derive(Debug, Clone)]
pub struct RouteReport {
    /// Name of the workload.
    pub name: WorkloadName,
    /// The workload's HTTP route, if any.
    pub route: Option<Route>,
    /// The running replicas: node, slot and round-trip time, if measured.
    pub replicas: Vec<(NodeId, u32, Option<Duration>)>,
    /// The next hops to replicas in other zones, with their round-trip times. On a gateway these are the
    /// remote zone's gateways, and on other nodes the local zone's gateways.
    pub beyond: Vec<(NodeId, Option<Duration>)>,
}

/// The current and maximum size of one of the node's internal size-limited tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TableReport {
    /// A description of the table's contents.
    pub name: &'static str,
    /// Current number of entries.
    pub entries: usize,
    /// Maximum number of entries.
    pub bound: usize,
}

impl Node {
    /// Returns this node's ID.
    pub fn id(&self) -> NodeId {
        self.ctx.me
    }

    /// Returns the ID of this node's mesh.
    pub fn mesh(&self) -> MeshId {
        self.ctx.mesh
    }

    /// Returns the keys and roles of the mesh, as known to this node.
    pub fn authority(&self) -> &Authority {
        &self.authority
    }

    /// Converts a reading of the system clock to this node's corrected wall-clock time.
    pub fn corrected(&self, wall: Wall) -> Wall {
        self.ctx.clock.corrected_time(wall)
    }

    /// Converts a reading of the system clock to the time that this node reports to peers.
    pub fn told(&self, wall: Wall) -> Wall {
        self.ctx.clock.time_for_peers(wall)
    }

    /// Returns a version that changes whenever this node's records change.
    pub fn store_version(&self) -> StoreVersion {
        StoreVersion {
            latest_arrival_position: self.records.store().mark(),
            record_count: self.records.store().len(),
        }
    }

    /// Returns the number of records that this node stores.
    pub fn record_count(&self) -> usize {
        self.records.store().len()
    }

    /// Returns the digests of all records, ordered by record ID. Two nodes whose records have converged
    /// return the same digests.
    pub fn digests(&self) -> impl Iterator<Item = orbweave_model::Hash> {
        self.records.store().iter().map(|r| r.digest())
    }

    /// Returns all records, ordered by ID.
    pub fn records(&self) -> impl Iterator<Item = &Record> {
        self.records.store().iter()
    }

    /// Returns the current and maximum size of each internal table whose growth peers can cause.
    pub fn tables(&self) -> [TableReport; 8] {
        let table = |name, entries, bound| TableReport { name, entries, bound };
        // The desired slots limit the vacancies. Skip the sum if there are no vacancies, because this is
        // called often.
        let slots = match self.placer.vacant_batch_count() {
            0 => 0,
            _ => self.catalogue.workloads().values().map(|d| d.slot_count() as usize).sum(),
        };
        [
            table("records", self.records.store().len(), limit::RECORDS_MAX),
            table(
                "records from the future",
                self.records.future_dated_count(),
                crate::records::FUTURE_DATED_RECORDS_MAX,
            ),
            table(
                "expired records on disk",
                self.records.retained_expired_count(),
                crate::records::RETAINED_EXPIRED_RECORDS_MAX,
            ),
            table("sessions", self.record_sync.session_count(), crate::sync::SESSIONS_MAX),
            table("peers", self.links.peer_count(), limit::MEMBERS_MAX),
            table("loads of candidates", self.placer.candidate_report_count(), limit::MEMBERS_MAX),
            table("scheduled links", self.links.largest_fleet_table_len(), crate::fleet::FLEET_NODES_MAX),
            table("vacancies", self.placer.vacant_batch_count(), slots),
        ]
    }

    /// Returns the number of nodes that this node considers alive, including itself.
    pub fn alive_count(&self) -> usize {
        self.membership.alive().count()
    }

    /// Returns the state of `node`, as seen by this node.
    pub fn member_state(&self, node: NodeId) -> MemberState {
        let is_alive = |node| node == self.ctx.me || self.membership.is_alive(node);
        let scheduled = self.links.scheduled_node_state(&self.ctx, is_alive, node);
        scheduled.unwrap_or_else(|| self.membership.state(node))
    }

    /// Returns whether a node is on scheduled links, according to its record.
    pub fn is_scheduled(&self, node: NodeId) -> bool {
        self.links.is_on_scheduled_links(node) || (node == self.ctx.me && self.is_on_scheduled_links())
    }

    /// Returns a report on every node for which this node has a record, including itself.
    pub fn members(&self) -> Vec<MemberReport> {
        let report = |(&node, info): (&NodeId, &Arc<NodeInfo>)| {
            let is_local = node == self.ctx.me;
            MemberReport {
                node,
                name: self.name(node),
                state: if is_local { MemberState::Alive } else { self.member_state(node) },
                info: NodeInfo::clone(info),
                load: if is_local { Some(self.current_load()) } else { self.reported_load(node) },
                rtt: if is_local { None } else { self.links.rtt(node) },
                heard: self
                    .links
                    .last_seen(node)
                    .max(self.membership.heard_at(node))
                    .map(|at| self.ctx.now.mono.since(at)),
                linked: self.links.is_linked(node),
            }
        };
        self.nodes.iter().map(report).collect()
    }

    /// Returns the IDs of the nodes for which this node has a record.
    pub fn known(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.keys().copied()
    }

    /// Returns whether this node has a record of `node` and considers it alive.
    pub fn sees_alive(&self, node: NodeId) -> bool {
        let alive = || node == self.ctx.me || self.member_state(node) == MemberState::Alive;
        self.nodes.contains_key(&node) && alive()
    }

    /// Returns whether this node has a specification of the workload, even if it is a deletion.
    pub fn wants(&self, name: &WorkloadName) -> bool {
        self.catalogue.workloads().contains_key(name)
    }

    /// Returns whether `other` has the same workloads with the same specifications, and accepts the same
    /// releases.
    pub fn wants_the_same(&self, other: &Node) -> bool {
        let pairs = || self.catalogue.workloads().iter().zip(other.catalogue.workloads());
        self.catalogue.workloads().len() == other.catalogue.workloads().len()
            && pairs().all(|((a_name, a), (b_name, b))| {
                (a_name, &a.spec) == (b_name, &b.spec) && a.release.is_ok() == b.release.is_ok()
            })
    }

    /// Returns the nodes that are considered down, so that pending requests to them will get no response.
    /// Nodes that left gracefully are not included.
    pub fn down(&self) -> BTreeSet<NodeId> {
        let down = |node: &NodeId| match self.scheduled_node_has_effective_claims(*node) {
            Some(counts) => !counts,
            None => {
                self.membership.state(*node) == MemberState::Down
                    || self.membership.is_alive_but_unreachable(*node)
            }
        };
        self.nodes.keys().copied().filter(|n| *n != self.ctx.me && down(n)).collect()
    }

    /// Returns a report on every workload, including deleted ones.
    pub fn workloads(&self) -> Vec<WorkloadReport> {
        self.catalogue.workloads().keys().filter_map(|name| self.workload(name)).collect()
    }

    /// Returns a report on one workload, or `None` if it is unknown to this node.
    pub fn workload(&self, name: &WorkloadName) -> Option<WorkloadReport> {
        let desired = self.catalogue.workloads().get(name)?;
        Some(WorkloadReport {
            name: name.clone(),
            spec: WorkloadSpec::clone(&desired.spec),
            hlc: desired.record_hlc,
            release: desired.release.clone(),
        })
    }

    /// Returns the hashes of all workloads' components, which members may fetch.
    pub fn components(&self) -> BTreeSet<Hash> {
        self.catalogue.components()
    }

    /// Returns the hashes of one workload's components.
    #[doc(hidden)]
    pub fn components_of(&self, name: &WorkloadName) -> impl Iterator<Item = Hash> {
        self.catalogue.components_of(name)
    }

    /// Returns the names of all workloads, including deleted ones.
    #[doc(hidden)]
    pub fn workload_names(&self) -> impl Iterator<Item = &WorkloadName> {
        self.catalogue.workloads().keys()
    }

    /// Returns the name and the specification of every workload, with the hash of its revision.
    #[doc(hidden)]
    pub fn specifications(&self) -> impl Iterator<Item = (&WorkloadName, &WorkloadSpec, Hash)> {
        self.catalogue.workloads().iter().map(|(name, desired)| (name, &*desired.spec, desired.revision_hash))
    }

    /// Returns the names of an application's workloads.
    #[doc(hidden)]
    pub fn workloads_of_application(
        &self,
        application: &WorkloadName,
    ) -> impl Iterator<Item = &WorkloadName> {
        self.catalogue.workloads_by_application().get(application).into_iter().flatten()
    }

    /// Returns the live members.
    pub fn alive(&self) -> Vec<NodeId> {
        self.membership.alive().collect()
    }

    /// Returns whether this node runs no replicas, and all records that it submitted to the disk are durable.
    pub fn holds_nothing(&self) -> bool {
        self.replica_agent.is_idle() && !self.records.has_unpersisted_batches()
    }

    /// Decodes a workload record without accepting it, and verifies its release. Returns `None` if the record
    /// is of another kind or deletes the workload.
    pub fn submission(&self, record: &[u8]) -> Result<Option<Submission>, String> {
        let record =
            Record::open(record, self.ctx.mesh, &*self.ctx.signature_verifier).map_err(|e| e.to_string())?;
        if record.id().kind != RecordKind::WORKLOAD {
            return Ok(None);
        }
        let spec = WorkloadSpec::decode(record.body()).map_err(|e| e.to_string())?;
        let name = record.id().key.parse::<WorkloadName>().map_err(|e| e.to_string())?;
        let Some(release) = self.validate_submitted_release(&name, &spec).map_err(|e| e.to_string())? else {
            return Ok(None);
        };
        Ok(Some(Submission { name, route: spec.route, release }))
    }

    /// Returns a report on the slots of a workload: one entry per holder, and one for each slot without a
    /// holder.
    pub fn slots(&self, name: &WorkloadName) -> Vec<SlotReport> {
        let mut reports = Vec::new();
        let mut all: Vec<Vec<Holding>> = vec![Vec::new(); self.reported_slot_count(name) as usize];
        for (&holder, claim) in self.catalogue.claims().get(name).into_iter().flatten() {
            for range in claim.ranges.iter().filter(|_| self.counts(holder)) {
                let (epoch, phase, score) = (range.epoch, range.phase, range.score);
                let slots =
                    (range.slots.start..range.slots.end).zip(all.iter_mut().skip(range.slots.start as usize));
                for (slot, holdings) in slots {
                    let yields = self.should_move_replica(name, slot, holder);
                    holdings.push(Holding { holder, epoch, phase, score, yields });
                }
            }
        }
        // For a per-node workload, an unheld slot is reported only if a node is missing its replica.
        let is_on_each =
            self.catalogue.workloads().get(name).is_some_and(|desired| desired.is_on_each_node());
        for (slot, holdings) in (0..).zip(all) {
            if holdings.is_empty()
                && (!is_on_each || self.placer.vacancy(&self.catalogue, name, slot).is_some())
            {
                reports.push(self.unheld_slot_report(name, slot));
            }
            reports.extend(holdings.into_iter().map(|holding| self.slot_report(name, slot, holding)));
        }
        reports
    }

    /// Returns the number of slots to report: the desired count, extended to the last slot held on this node.
    fn reported_slot_count(&self, name: &WorkloadName) -> u32 {
        let last = self.replica_agent.slots_of_workload(name).next_back();
        self.slots_wanted(name).max(last.map_or(0, |(slot, _)| slot + 1))
    }

    /// Returns the desired number of slots of a workload.
    pub fn slots_wanted(&self, name: &WorkloadName) -> u32 {
        self.catalogue.workloads().get(name).map_or(0, |d| d.slot_count())
    }

    /// Returns the number of a workload's slots that `node` claims.
    pub fn held_of(&self, name: &WorkloadName, node: NodeId) -> u32 {
        self.catalogue.claimed_slot_count(name, node)
    }

    /// Returns the nodes that claim any slot of a workload, including slots beyond the desired count.
    pub fn holders(&self, name: &WorkloadName) -> BTreeSet<NodeId> {
        let claims = self.catalogue.claims().get(name).into_iter().flatten();
        let holding = claims.filter(|(_, claim)| !claim.ranges.is_empty());
        holding.map(|(holder, _)| *holder).filter(|holder| self.counts(*holder)).collect()
    }

    /// Returns reports on surplus slots: those that other nodes still hold beyond the range reported by
    /// [`slots`](Self::slots). Their holders are draining them, wait for a remaining slot to run, or have not
    /// yet received the reduced replica count. At most [`REPORTED_SURPLUS_SLOTS_MAX`] slots are reported.
    pub fn surplus(&self, name: &WorkloadName) -> Vec<SlotReport> {
        let reported = self.reported_slot_count(name);
        let claims = self.catalogue.claims().get(name).into_iter().flatten();
        let others = claims.filter(|(holder, _)| **holder != self.ctx.me && self.counts(**holder));
        let slots: BTreeSet<u32> = others
            .flat_map(|(_, claim)| &claim.ranges)
            .flat_map(|range| range.slots.start.max(reported)..range.slots.end)
            .take(REPORTED_SURPLUS_SLOTS_MAX)
            .collect();
        let others = |slot| self.claims_on_slot(name, slot).into_iter().filter(|h| h.holder != self.ctx.me);
        slots
            .into_iter()
            .flat_map(|s| others(s).map(move |h| (s, h)))
            .map(|(s, h)| self.slot_report(name, s, h))
            .collect()
    }

    fn slot_report(&self, name: &WorkloadName, slot: u32, holding: Holding) -> SlotReport {
        let here = (holding.holder == self.ctx.me).then(|| self.local_slot_status(name, slot)).flatten();
        let claim = self.catalogue.claims().get(name).and_then(|c| c.get(&holding.holder));
        let generation = claim.and_then(|c| c.at(slot)).and_then(|r| r.generation);
        let (zone, elsewhere_runs) = self.remote_zone_of_slot(name, slot);
        SlotReport { slot, holding: Some(holding), generation, here, zone, elsewhere_runs }
    }

    /// Returns the report for a slot that no node in this zone holds.
    fn unheld_slot_report(&self, name: &WorkloadName, slot: u32) -> SlotReport {
        let (zone, elsewhere_runs) = self.remote_zone_of_slot(name, slot);
        let winner = zone.as_ref().and_then(|_| self.winning_zone_claim(name, slot));
        let assignment = winner.and_then(|winner| self.zones.assignment_record(name, winner.holder));
        let generation = assignment.and_then(|assignment| assignment.claim.at(slot)?.generation);
        SlotReport { slot, holding: None, generation, here: None, zone, elsewhere_runs }
    }

    fn remote_zone_of_slot(&self, name: &WorkloadName, slot: u32) -> (Option<String>, bool) {
        // A slot that its zone offers to others counts as vacant, but runs until one of them takes it.
        let is_offered =
            |claim: Holding| claim.phase == Phase::Running && Some(claim.holder) != self.followed_leader();
        let runs = match self.slot_zone_assignment(name, slot) {
            SlotZoneAssignment::Vacant if self.winning_zone_claim(name, slot).is_some_and(is_offered) => true,
            SlotZoneAssignment::Vacant | SlotZoneAssignment::ThisZone => return (None, false),
            SlotZoneAssignment::PreparingInOtherZone => false,
            SlotZoneAssignment::RunningInOtherZone => true,
        };
        let winner = self.winning_zone_claim(name, slot).map(|winner| winner.holder);
        (winner.and_then(|winner| self.zones.zone_of(winner)).map(str::to_owned), runs)
    }

    fn local_slot_status(
        &self,
        name: &WorkloadName,
        slot: u32,
    ) -> Option<(Option<InstanceId>, &'static str, Duration)> {
        let slot = self.replica_agent.slots().get(&(name.clone(), slot))?;
        Some((slot.instance_ids().next(), slot.stage_name(), self.ctx.now.mono.since(slot.phase_entered_at)))
    }

    /// Returns the routing information for every workload that is not deleted, including its running
    /// replicas.
    pub fn routes(&self) -> Vec<RouteReport> {
        self.workload_names().filter_map(|name| self.route_of(name)).collect()
    }

    /// Returns the routing information for one workload, unless it is unknown or deleted.
    #[doc(hidden)]
    pub fn route_of(&self, name: &WorkloadName) -> Option<RouteReport> {
        let desired = self.catalogue.workloads().get(name).filter(|desired| !desired.spec.deleted)?;
        let mut replicas = Vec::new();
        for (&holder, claim) in self.catalogue.claims().get(name).into_iter().flatten() {
            let dark = self.links.is_on_scheduled_links(holder) && !self.links.is_linked(holder);
            let is_untrusted = self
                .nodes
                .get(&holder)
                .is_some_and(|info| !desired.spec.requires.matches_trusted(&info.labels));
            if !self.counts(holder) || dark || is_untrusted || self.membership.is_seen_indirectly(holder) {
                continue;
            }
            let rtt = if holder == self.ctx.me { Some(Duration::ZERO) } else { self.links.rtt(holder) };
            for range in claim.ranges.iter().filter(|r| r.phase == Phase::Running) {
                replicas.extend((range.slots.start..range.slots.end).map(|slot| (holder, slot, rtt)));
            }
        }
        let route = desired.spec.route.clone().filter(|route| self.check_route(name, route).is_ok());
        let beyond = self.gateways_to_remote_replicas(name);
        Some(RouteReport { name: name.clone(), route, replicas, beyond })
    }
}
