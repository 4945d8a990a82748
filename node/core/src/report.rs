//! What a node can tell about itself and its mesh. Reading changes nothing.

use crate::message::Load;
use crate::node::Node;
use crate::node_info::NodeInfo;
use crate::workload::{Route, WorkloadSpec};
use crate::zones::Assignment;
use orbweave_model::{Hash, Hlc, InstanceId, MeshId, NodeId, Wall, WorkloadName, limit};
use orbweave_scheduler::rivals::{Holding, Phase};
use orbweave_state::membership::MemberState;
use orbweave_state::record::{Record, RecordKind};
use orbweave_state::store::Mark;
use orbweave_trust::{Authority, Release};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Slots beyond those that are wanted which a report names: a claim may say any number.
const SURPLUS_MAX: usize = 1_024;

/// Tells whether a node's records changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoreVersion {
    arrivals: Mark,
    records: usize,
}

/// A node as this one sees it.
#[derive(Debug, Clone)]
pub struct MemberReport {
    /// The node.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// Its state.
    pub state: MemberState,
    /// What it says of itself.
    pub info: NodeInfo,
    /// Its load, as far as it was heard.
    pub load: Option<Load>,
    /// The round trip to it.
    pub rtt: Option<Duration>,
    /// How long ago it was heard.
    pub heard: Option<Duration>,
    /// Whether a link is up.
    pub linked: bool,
}

/// A workload as this node sees it.
#[derive(Debug, Clone)]
pub struct WorkloadReport {
    /// Its name.
    pub name: WorkloadName,
    /// The specification that holds.
    pub spec: WorkloadSpec,
    /// When it was said.
    pub hlc: Hlc,
    /// The release, or why it is refused here.
    pub release: Result<Release, String>,
}

/// A workload that is handed in.
#[derive(Debug, Clone)]
pub struct Submission {
    /// Its name.
    pub name: WorkloadName,
    /// Where requests for it would come in.
    pub route: Option<Route>,
    /// Its release, verified.
    pub release: Release,
}

/// A slot and a holder of it.
#[derive(Debug, Clone)]
pub struct SlotReport {
    /// The slot.
    pub slot: u32,
    /// Its claim; none while it is vacant.
    pub holding: Option<Holding>,
    /// The generation that it answers with, by its claim.
    pub generation: Option<u64>,
    /// On this node: the instance, how far it is and since when.
    pub here: Option<(Option<InstanceId>, &'static str, Duration)>,
    /// The zone that keeps it, where that is another one.
    pub zone: Option<String>,
    /// Whether that zone runs it, by its leader's word.
    pub elsewhere_runs: bool,
}

/// A workload that requests can reach.
#[derive(Debug, Clone)]
pub struct RouteReport {
    /// The workload.
    pub name: WorkloadName,
    /// Where requests come in, if any do.
    pub route: Option<Route>,
    /// Replicas that answer: node, slot, and the round trip where measured.
    pub replicas: Vec<(NodeId, u32, Option<Duration>)>,
    /// Whom to ask where another zone runs it, and the round trip: on a gateway those of that
    /// zone, elsewhere the gateways of this one.
    pub beyond: Vec<(NodeId, Option<Duration>)>,
}

/// How full a table of the node is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TableReport {
    /// What is in it.
    pub name: &'static str,
    /// How many there are.
    pub entries: usize,
    /// How many there may be.
    pub bound: usize,
}

impl Node {
    /// This node.
    pub fn id(&self) -> NodeId {
        self.ctx.me
    }

    /// Its mesh.
    pub fn mesh(&self) -> MeshId {
        self.ctx.mesh
    }

    /// Who may do what, as far as this node has heard.
    pub fn authority(&self) -> &Authority {
        &self.authority
    }

    /// What the corrected wall clock shows when the operating system's shows this.
    pub fn corrected(&self, wall: Wall) -> Wall {
        self.ctx.clock.read(wall)
    }

    /// What peers are told of the time when the operating system's clock shows this.
    pub fn told(&self, wall: Wall) -> Wall {
        self.ctx.clock.told(wall)
    }

    /// Another after each change of what it holds.
    pub fn store_version(&self) -> StoreVersion {
        StoreVersion { arrivals: self.records.store().mark(), records: self.records.store().len() }
    }

    /// How many records it holds.
    pub fn record_count(&self) -> usize {
        self.records.store().len()
    }

    /// The digests of all records, in order of their identities: equal on two nodes
    /// that have converged.
    pub fn digests(&self) -> impl Iterator<Item = orbweave_model::Hash> {
        self.records.store().iter().map(|r| r.digest())
    }

    /// All records, in order of their identities.
    pub fn records(&self) -> impl Iterator<Item = &Record> {
        self.records.store().iter()
    }

    /// How full its tables are that peers can fill.
    pub fn tables(&self) -> [TableReport; 8] {
        let table = |name, entries, bound| TableReport { name, entries, bound };
        // There are vacancies of wanted slots only; whoever asks often is spared the sum.
        let slots = match self.placer.vacancy_count() {
            0 => 0,
            _ => self.catalogue.workloads().values().map(|d| d.slots() as usize).sum(),
        };
        [
            table("records", self.records.store().len(), limit::RECORDS_MAX),
            table("records from the future", self.records.held_back(), crate::records::HELD_BACK_MAX),
            table("expired records on disk", self.records.kept(), crate::records::KEPT_MAX),
            table("sessions", self.sync.sessions(), crate::sync::SESSIONS_MAX),
            table("peers", self.links.len(), limit::MEMBERS_MAX),
            table("loads of candidates", self.placer.answer_count(), limit::MEMBERS_MAX),
            table("scheduled links", self.links.fleet_len(), crate::fleet::FLEET_MAX),
            table("vacancies", self.placer.vacancy_count(), slots),
        ]
    }

    /// How many nodes count as alive here, this one too.
    pub fn alive_count(&self) -> usize {
        self.membership.alive().count()
    }

    /// What a node is, as this one sees it.
    pub fn member_state(&self, node: NodeId) -> MemberState {
        let is_alive = |node| node == self.ctx.me || self.membership.is_alive(node);
        let scheduled = self.links.scheduled_state(&self.ctx, is_alive, node);
        scheduled.unwrap_or_else(|| self.membership.state(node))
    }

    /// Whether a node is on scheduled links, by its record.
    pub fn is_scheduled(&self, node: NodeId) -> bool {
        self.links.is_scheduled(node) || (node == self.ctx.me && self.is_intermittent())
    }

    /// Every node that it has a record of, itself included.
    pub fn members(&self) -> Vec<MemberReport> {
        let report = |(&node, info): (&NodeId, &Arc<NodeInfo>)| {
            let here = node == self.ctx.me;
            MemberReport {
                node,
                name: self.name(node),
                state: if here { MemberState::Alive } else { self.member_state(node) },
                info: NodeInfo::clone(info),
                load: if here { Some(self.load_now()) } else { self.load_of(node) },
                rtt: if here { None } else { self.links.rtt(node) },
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

    /// The nodes that it has a record of.
    pub fn known(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.keys().copied()
    }

    /// Whether it has a record of a node and sees it as alive.
    pub fn sees_alive(&self, node: NodeId) -> bool {
        let alive = || node == self.ctx.me || self.member_state(node) == MemberState::Alive;
        self.nodes.contains_key(&node) && alive()
    }

    /// Whether it knows what shall run of a workload, be it nothing.
    pub fn wants(&self, name: &WorkloadName) -> bool {
        self.catalogue.workloads().contains_key(name)
    }

    /// Whether another node knows of the same workloads, wants the same of each, and
    /// accepts the same releases.
    pub fn wants_the_same(&self, other: &Node) -> bool {
        let pairs = || self.catalogue.workloads().iter().zip(other.catalogue.workloads());
        self.catalogue.workloads().len() == other.catalogue.workloads().len()
            && pairs().all(|((a_name, a), (b_name, b))| {
                (a_name, &a.spec) == (b_name, &b.spec) && a.release.is_ok() == b.release.is_ok()
            })
    }

    /// The nodes that are held for dead: what they were asked is not answered any more.
    /// One that left in order is not among them.
    pub fn down(&self) -> BTreeSet<NodeId> {
        let down = |node: &NodeId| match self.intermittent_counts(*node) {
            Some(counts) => !counts,
            None => {
                self.membership.state(*node) == MemberState::Down || self.membership.is_unreachable(*node)
            }
        };
        self.nodes.keys().copied().filter(|n| *n != self.ctx.me && down(n)).collect()
    }

    /// Every workload, deleted ones included.
    pub fn workloads(&self) -> Vec<WorkloadReport> {
        self.catalogue.workloads().keys().filter_map(|name| self.workload(name)).collect()
    }

    /// One of them. `None` if this node never heard of it.
    pub fn workload(&self, name: &WorkloadName) -> Option<WorkloadReport> {
        let desired = self.catalogue.workloads().get(name)?;
        Some(WorkloadReport {
            name: name.clone(),
            spec: WorkloadSpec::clone(&desired.spec),
            hlc: desired.hlc,
            release: desired.release.clone(),
        })
    }

    /// The components of all workloads: what members may fetch.
    pub fn components(&self) -> BTreeSet<Hash> {
        self.catalogue.components()
    }

    /// The members that are alive.
    pub fn alive(&self) -> Vec<NodeId> {
        self.membership.alive().collect()
    }

    /// Whether nothing runs here, and all that was said of that is durable.
    pub fn holds_nothing(&self) -> bool {
        self.agent.is_idle() && !self.records.has_uncommitted()
    }

    /// What a record that is not yet taken in would bring, its release verified. `None`
    /// where it is about no workload, or deletes one.
    pub fn submission(&self, record: &[u8]) -> Result<Option<Submission>, String> {
        let record = Record::open(record, self.ctx.mesh, &*self.ctx.check).map_err(|e| e.to_string())?;
        if record.id().kind != RecordKind::WORKLOAD {
            return Ok(None);
        }
        let spec = WorkloadSpec::decode(record.body()).map_err(|e| e.to_string())?;
        let name = record.id().key.parse::<WorkloadName>().map_err(|e| e.to_string())?;
        let Some(release) = self.release_to_run(&name, &spec).map_err(|e| e.to_string())? else {
            return Ok(None);
        };
        Ok(Some(Submission { name, route: spec.route, release }))
    }

    /// The slots of a workload: one entry a holder, and one for a slot without any.
    pub fn slots(&self, name: &WorkloadName) -> Vec<SlotReport> {
        let mut reports = Vec::new();
        let mut all: Vec<Vec<Holding>> = vec![Vec::new(); self.slots_reported(name) as usize];
        for (&holder, claim) in self.catalogue.claims().get(name).into_iter().flatten() {
            for range in claim.ranges.iter().filter(|_| self.counts(holder)) {
                let (epoch, phase, score) = (range.epoch, range.phase, range.score);
                let slots =
                    (range.slots.start..range.slots.end).zip(all.iter_mut().skip(range.slots.start as usize));
                for (slot, holdings) in slots {
                    let yields = self.yields(name, slot, holder);
                    holdings.push(Holding { holder, epoch, phase, score, yields });
                }
            }
        }
        // What is on each node lacks no slot but where a node lacks its own.
        let is_on_each =
            self.catalogue.workloads().get(name).is_some_and(|desired| desired.is_on_each_node());
        for (slot, holdings) in (0..).zip(all) {
            if holdings.is_empty()
                && (!is_on_each || self.placer.vacancy(&self.catalogue, name, slot).is_some())
            {
                reports.push(self.slot_elsewhere(name, slot));
            }
            reports.extend(holdings.into_iter().map(|holding| self.slot_report(name, slot, holding)));
        }
        reports
    }

    /// Those that are wanted, and up to the last one that is held here.
    fn slots_reported(&self, name: &WorkloadName) -> u32 {
        let last = self.agent.slots_of(name).next_back();
        self.slots_wanted(name).max(last.map_or(0, |(slot, _)| slot + 1))
    }

    /// How many slots of a workload shall have a holder.
    pub fn slots_wanted(&self, name: &WorkloadName) -> u32 {
        self.catalogue.workloads().get(name).map_or(0, |d| d.slots())
    }

    /// How many slots of a workload a node holds, by its claim.
    pub fn held_of(&self, name: &WorkloadName, node: NodeId) -> u32 {
        self.catalogue.held_by(name, node)
    }

    /// The nodes that claim a slot of a workload, wanted or not.
    pub fn holders(&self, name: &WorkloadName) -> BTreeSet<NodeId> {
        let claims = self.catalogue.claims().get(name).into_iter().flatten();
        let holding = claims.filter(|(_, claim)| !claim.ranges.is_empty());
        holding.map(|(holder, _)| *holder).filter(|holder| self.counts(*holder)).collect()
    }

    /// The slots beyond those of [`slots`](Self::slots) which other nodes still hold,
    /// [`SURPLUS_MAX`] of them at most: their holders have not heard of it yet, or drain.
    pub fn surplus(&self, name: &WorkloadName) -> Vec<SlotReport> {
        let reported = self.slots_reported(name);
        let claims = self.catalogue.claims().get(name).into_iter().flatten();
        let others = claims.filter(|(holder, _)| **holder != self.ctx.me && self.counts(**holder));
        let slots: BTreeSet<u32> = others
            .flat_map(|(_, claim)| &claim.ranges)
            .flat_map(|range| range.slots.start.max(reported)..range.slots.end)
            .take(SURPLUS_MAX)
            .collect();
        let others = |slot| self.holdings(name, slot).into_iter().filter(|h| h.holder != self.ctx.me);
        slots
            .into_iter()
            .flat_map(|s| others(s).map(move |h| (s, h)))
            .map(|(s, h)| self.slot_report(name, s, h))
            .collect()
    }

    fn slot_report(&self, name: &WorkloadName, slot: u32, holding: Holding) -> SlotReport {
        let here = (holding.holder == self.ctx.me).then(|| self.here(name, slot)).flatten();
        let claim = self.catalogue.claims().get(name).and_then(|c| c.get(&holding.holder));
        let generation = claim.and_then(|c| c.at(slot)).and_then(|r| r.generation);
        let (zone, elsewhere_runs) = self.zone_elsewhere(name, slot);
        SlotReport { slot, holding: Some(holding), generation, here, zone, elsewhere_runs }
    }

    /// A slot that no node of this zone holds.
    fn slot_elsewhere(&self, name: &WorkloadName, slot: u32) -> SlotReport {
        let (zone, elsewhere_runs) = self.zone_elsewhere(name, slot);
        let keeper = zone.as_ref().and_then(|_| self.zone_keeper(name, slot));
        let allotment = keeper.and_then(|keeper| self.zones.allotment(name, keeper.holder));
        let generation = allotment.and_then(|allotment| allotment.claim.at(slot)?.generation);
        SlotReport { slot, holding: None, generation, here: None, zone, elsewhere_runs }
    }

    fn zone_elsewhere(&self, name: &WorkloadName, slot: u32) -> (Option<String>, bool) {
        let runs = match self.assignment(name, slot) {
            Assignment::Vacant | Assignment::Here => return (None, false),
            Assignment::Elsewhere => false,
            Assignment::RunsElsewhere => true,
        };
        let keeper = self.zone_keeper(name, slot).map(|keeper| keeper.holder);
        (keeper.and_then(|keeper| self.zones.zone_of(keeper)).map(str::to_owned), runs)
    }

    fn here(&self, name: &WorkloadName, slot: u32) -> Option<(Option<InstanceId>, &'static str, Duration)> {
        let slot = self.agent.slots().get(&(name.clone(), slot))?;
        Some((slot.instance_ids().next(), slot.stage_in_words(), self.ctx.now.mono.since(slot.since)))
    }

    /// Every workload that is not deleted, with the replicas that answer.
    pub fn routes(&self) -> Vec<RouteReport> {
        let live = self.catalogue.workloads().iter().filter(|(_, d)| !d.spec.deleted);
        live.map(|(name, desired)| {
            let mut replicas = Vec::new();
            for (&holder, claim) in self.catalogue.claims().get(name).into_iter().flatten() {
                let dark = self.links.is_scheduled(holder) && !self.links.is_linked(holder);
                if !self.counts(holder) || dark || self.membership.is_heard_indirectly(holder) {
                    continue;
                }
                let rtt = if holder == self.ctx.me { Some(Duration::ZERO) } else { self.links.rtt(holder) };
                for range in claim.ranges.iter().filter(|r| r.phase == Phase::Running) {
                    replicas.extend((range.slots.start..range.slots.end).map(|slot| (holder, slot, rtt)));
                }
            }
            let (route, beyond) = (desired.spec.route.clone(), self.remote_routes(name));
            RouteReport { name: name.clone(), route, replicas, beyond }
        })
        .collect()
    }
}
