//! Decides which stores this node mirrors, and connects mirrors to the rest of the node.

use super::Node;
use crate::catalogue::{Catalogue, DesiredWorkload, site_records};
use crate::common::Quorum;
use crate::context::Context;
use crate::cordon::Service;
use crate::durability::{StoreError, TARGET_COPY_COUNT};
use crate::exclusive::{Change, Exclusive};
use crate::interface::Output;
use crate::io::CommandId;
use crate::leases::Leases;
use crate::mirrors::Mirrors;
use crate::mirrors::view::{HomeLookup, MirrorPlan, MirrorsView};
use crate::object::Version;
use crate::protocol::mirror::MirrorMessage;
use crate::protocol::site::{MirrorStatus, SiteRecord};
use crate::register::{StoreOperation, StoreOutcome, StoreRequest};
use orbweave_model::plant::DataDefect;
use orbweave_model::uses::{MIRROR_AGE_KEY, MIRROR_SUFFIX, RESTORE_SUFFIX, SITE_LABEL, SharedStoreName};
use orbweave_model::{Labels, Mono, NodeId, Selector, Wall, WorkloadName};
use orbweave_scheduler::rank;
use orbweave_trust::Certificate;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Interval at which the age of a mirror that follows its home is published.
const STATUS_INTERVAL: Duration = Duration::from_secs(3_600);
/// The same, if its number of keys has changed by more than an eighth.
const SIZE_INTERVAL: Duration = Duration::from_secs(60);
/// Time for which a ground station keeps a mirror after a satellite has asked for it.
const SATELLITE_DEMAND_DURATION: Duration = Duration::from_secs(7 * 24 * 3_600);

/// One node's mirror of a workload's stores.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MirrorReport {
    /// The workload that owns the stores.
    pub workload: WorkloadName,
    /// The ID of the stores.
    pub data_id: Wall,
    /// Whether the workload uses these stores, and not others that have replaced them.
    pub is_of_current_data: bool,
    /// The node that has the mirror.
    pub node: NodeId,
    /// The name of that node.
    pub node_name: String,
    /// The zone of that node.
    pub zone: String,
    /// The time up to which the mirror is known to have all writes. `None` during its first copy.
    pub as_of: Option<Wall>,
    /// Whether the mirror follows its home, as far as this node can tell.
    pub is_in_sync: bool,
    /// The number of keys and objects.
    pub key_count: u64,
    /// Their size in bytes.
    pub size_bytes: u64,
}

impl MirrorReport {
    /// Returns a phrase that names this mirror.
    pub(super) fn subject(&self) -> String {
        format!("the mirror of {}", SharedStoreName::format_workload_or_store_name(&self.workload))
    }

    /// Returns whether both are mirrors of the same stores.
    pub(super) fn has_same_data(&self, other: &Self) -> bool {
        (&self.workload, self.data_id) == (&other.workload, other.data_id)
    }
}

/// The reasons for which nodes keep a mirror of one workload's stores.
#[derive(Default)]
struct Demand {
    /// The labels of the nodes that may keep it.
    selectors: Vec<Selector>,
    /// Whether a replica on this node reads it.
    is_read_here: bool,
}

impl Demand {
    fn is_for(&self, owner: &DesiredWorkload, labels: &Labels) -> bool {
        may_mirror(owner, labels) && self.selectors.iter().any(|of| of.matches(labels))
    }
}

fn may_mirror(owner: &DesiredWorkload, labels: &Labels) -> bool {
    labels.get(SITE_LABEL).is_some() && owner.spec.requires.matches_trusted(labels)
}

impl Node {
    pub(crate) fn with_mirrors<T>(
        &mut self,
        act: impl FnOnce(&mut Mirrors, &mut Context, &mut MirrorsView<'_>) -> T,
    ) -> T {
        let started_at = self.registers.process_started_at();
        let homes = Homes {
            me: self.ctx.me,
            now: self.ctx.now.mono,
            started_at,
            catalogue: &self.catalogue,
            leases: &self.leases,
        };
        act(
            &mut self.mirrors,
            &mut self.ctx,
            &mut MirrorsView { voter_replicas: self.registers.replicas_mut(), homes: &homes },
        )
    }

    pub(crate) fn on_mirror_message(
        &mut self,
        from: NodeId,
        (name, id): (WorkloadName, u64),
        message: MirrorMessage,
    ) {
        if self.links.is_on_scheduled_links(from) && self.wants(&name) {
            self.satellite_demand_until.insert(name.clone(), self.ctx.now.mono + SATELLITE_DEMAND_DURATION);
        }
        self.with_mirrors(|mirrors, ctx, view| mirrors.handle_message(ctx, view, (from, &name, id), message));
    }

    /// Returns the stores that some node should mirror.
    fn mirror_demands(&self) -> BTreeMap<WorkloadName, Demand> {
        let mut demands = BTreeMap::<WorkloadName, Demand>::new();
        for name in self.catalogue.site_workloads() {
            let Some(desired) = self.catalogue.workloads().get(name) else { continue };
            if let Some(Ok(selector)) = desired.uses.mirror_to.as_ref().map(|conditions| conditions.parse()) {
                demands.entry(name.clone()).or_default().selectors.push(selector);
            }
            let reads = desired.uses.per_site.is_none() && !desired.uses.mirrored_store_names().is_empty();
            for store in reads
                .then(|| self.granted_external_resources(name))
                .flatten()
                .iter()
                .flat_map(|of| of.mirrored_store_names())
            {
                let demand = demands.entry(store.owner_workload().clone()).or_default();
                demand.selectors.push(desired.spec.requires.clone());
                demand.is_read_here |= self.replica_agent.held_slot_count(name) > 0;
            }
        }
        demands
    }

    /// Returns whether a quorum of a store's voters is in this zone, where this node can reach it at any time.
    fn is_at_home(&self, name: &WorkloadName) -> bool {
        let is_here = |voters: &Exclusive| {
            Quorum(voters.lenders()).has_majority(|voter| self.nodes.contains_key(voter))
        };
        !self.is_on_scheduled_links() && self.store_voters(name).is_some_and(is_here)
    }

    pub(super) fn tick_mirrors(&mut self) {
        let (now, wall) = (self.ctx.now.mono, self.ctx.wall_time());
        self.satellite_demand_until.retain(|_, until| now < *until);
        let mut demands = self.mirror_demands();
        let held: Vec<(WorkloadName, MirrorStatus)> =
            self.mirrors.statuses(wall).map(|(name, of)| (name.clone(), of)).collect();
        let names: BTreeSet<WorkloadName> =
            demands.keys().chain(held.iter().map(|(name, _)| name)).cloned().collect();
        for name in names {
            let own: Vec<MirrorStatus> =
                held.iter().filter(|(of, _)| *of == name).map(|(_, status)| *status).collect();
            let (plan, unneeded) = self.plan_mirror(&name, demands.remove(&name), &own);
            self.mirrors.set_plan(now, &name, plan);
            unneeded.into_iter().for_each(|id| self.mirrors.delete(&mut self.ctx, &(name.clone(), id)));
        }
        self.with_mirrors(|mirrors, ctx, view| mirrors.tick(ctx, view));
        self.mirrors.take_keys_to_repair().into_iter().for_each(|key| self.registers.request_repair(key));
    }

    /// Returns what this node should follow of a workload's stores, and which of its `own` mirrors it may delete.
    /// A mirror may be the last copy of a site's data, so it stays until its data is known to be elsewhere.
    fn plan_mirror(
        &self,
        name: &WorkloadName,
        demand: Option<Demand>,
        own: &[MirrorStatus],
    ) -> (Option<MirrorPlan>, Vec<Wall>) {
        let Some(desired) = self.catalogue.workloads().get(name) else { return (None, Vec::new()) };
        let data_id = current_data_id(desired);
        let current = own.iter().find(|status| Some(status.data_id) == data_id);
        let is_superseded = |old: &&MirrorStatus| {
            let is_elsewhere = || {
                desired.restore().is_some_and(|restore| restore.from == old.data_id)
                    || self.set_aside_data_of(name).iter().any(|data| data.created_at == old.data_id)
            };
            Some(old.data_id) != data_id
                && (self.catalogue.is_data_deleted(name, old.data_id)
                    || old.as_of.is_none()
                    || (current.is_some_and(|status| status.as_of.is_some()) && is_elsewhere()))
        };
        let mut unneeded: Vec<Wall> = own.iter().filter(is_superseded).map(|old| old.data_id).collect();
        let Some(data_id) = data_id.filter(|_| !desired.is_being_restored()) else { return (None, unneeded) };
        let Some(demand) = demand.filter(|_| !self.votes_on_stores(name)) else {
            // A restarted node's workloads may be outdated, and only the home could fill the mirror again.
            let is_in_reach =
                |home: String| home == self.zone() || self.state_for_jobs().is_zone_alive(&home);
            unneeded.extend(
                (self.has_caught_up() && self.home_zone(name).is_some_and(is_in_reach)).then_some(data_id),
            );
            return (None, unneeded);
        };
        let holders = self.mirror_holders(name, desired, &demand);
        let is_needed_here = match self.is_on_scheduled_links() {
            true => demand.is_for(desired, &self.own_node_info.labels),
            false => {
                self.satellite_demand_until.contains_key(name)
                    || (demand.is_read_here && !self.is_at_home(name))
            }
        };
        let others = self.mirrors_in_zone(name);
        if !(holders.contains(&self.ctx.me)
            || (is_needed_here && may_mirror(desired, &self.own_node_info.labels)))
        {
            let Some(current) = current else { return (None, unneeded) };
            let is_as_new =
                |of: &MirrorStatus| of.data_id == data_id && (of.is_in_sync || of.as_of >= current.as_of);
            let is_covered =
                |holder: &NodeId| others.iter().any(|(node, status)| node == holder && is_as_new(status));
            if !holders.is_empty() && holders.iter().all(is_covered) {
                unneeded.push(data_id);
                return (None, unneeded);
            }
        }
        let is_linked = |node: &NodeId| *node != self.ctx.me && self.links.is_linked(*node);
        let voters = self.store_voters(name).map_or(&[][..], Exclusive::lenders);
        let reaches_all_voters = !voters.is_empty() && voters.iter().all(is_linked);
        let mut voters: Vec<NodeId> = voters.iter().copied().filter(is_linked).collect();
        voters.sort_by_key(|voter| {
            rank::rank_of(
                *voter,
                self.zone(),
                0,
                self.store_voters(name).into_iter().flat_map(Exclusive::all),
            )
        });
        let preferred_mirrors: Vec<NodeId> = match self.is_on_scheduled_links() {
            true => self
                .links
                .attached_ground_nodes()
                .iter()
                .copied()
                .filter(|node| !voters.contains(node))
                .collect(),
            false => {
                holders.into_iter().take_while(|holder| *holder != self.ctx.me).filter(is_linked).collect()
            }
        };
        let others = others.into_iter().filter(|(_, status)| status.data_id == data_id).map(|(node, _)| node);
        let other_mirrors = others
            .filter(|node| is_linked(node) && !preferred_mirrors.contains(node))
            .take(2 * TARGET_COPY_COUNT)
            .collect();
        (Some(MirrorPlan { data_id, preferred_mirrors, voters, reaches_all_voters, other_mirrors }), unneeded)
    }

    /// Returns the nodes of this zone that should keep a mirror of a workload's stores, in the order of their rank.
    fn mirror_holders(&self, name: &WorkloadName, owner: &DesiredWorkload, demand: &Demand) -> Vec<NodeId> {
        let holds = |node: &NodeId| {
            self.catalogue.cordon_state(*node) != Service::Drained
                && self.nodes.get(node).is_some_and(|info| demand.is_for(owner, &info.labels))
        };
        match self.is_at_home(name) {
            true => Vec::new(),
            false => rank::placers(name.as_str(), 0, self.live_site_nodes().filter(holds), TARGET_COPY_COUNT),
        }
    }

    /// Returns the nodes of this zone that are to take over the mirrors of a workload's current stores.
    pub(super) fn wanted_mirror_holders(&self) -> BTreeMap<WorkloadName, Vec<NodeId>> {
        let holders = |(name, demand): (WorkloadName, Demand)| {
            let owner = self.catalogue.workloads().get(&name).filter(|of| !of.is_being_restored())?;
            let holders = self.mirror_holders(&name, owner, &demand);
            Some((name, holders))
        };
        self.mirror_demands().into_iter().filter_map(holders).collect()
    }

    /// Returns the other nodes of this zone that have published a complete mirror, in the order of their rank.
    fn mirrors_in_zone(&self, name: &WorkloadName) -> Vec<(NodeId, MirrorStatus)> {
        let of_zone =
            site_records(self.records.store(), name).filter(|(_, of)| of.zone == self.own_node_info.zone);
        let complete = of_zone.filter_map(|(record, of)| {
            Some((record.id().author.into(), of.mirror.filter(|of| of.as_of.is_some())?))
        });
        let mut all: BTreeMap<NodeId, MirrorStatus> =
            complete.filter(|(node, _)| *node != self.ctx.me).collect();
        let ranked = rank::placers(name.as_str(), 0, all.keys().copied(), all.len());
        ranked.into_iter().filter_map(|node| Some((node, all.remove(&node)?))).collect()
    }

    /// Returns the status for this node's record. It keeps the published one unless it differs enough.
    pub(super) fn mirror_status_to_publish(
        &self,
        name: &WorkloadName,
        published: &SiteRecord,
    ) -> Option<MirrorStatus> {
        let current = self.catalogue.workloads().get(name).and_then(current_data_id);
        let id = self.mirrors.serving_data_id(name, current).or(current)?;
        let (_, status) = self
            .mirrors
            .statuses(self.ctx.wall_time())
            .find(|(of, status)| *of == name && status.data_id == id)?;
        let is_close = |before: &MirrorStatus| {
            let is_age_close = match before.as_of.zip(status.as_of) {
                Some((then, now)) if status.is_in_sync => {
                    let has_other_size = before.key_count.abs_diff(status.key_count) > before.key_count / 8;
                    now < then + if has_other_size { SIZE_INTERVAL } else { STATUS_INTERVAL }
                }
                _ => before.as_of == status.as_of,
            };
            (before.data_id, before.is_in_sync) == (id, status.is_in_sync) && is_age_close
        };
        published.mirror.filter(is_close).or(Some(status))
    }

    /// Handles the requests that do not go to a store's voters as they are. Returns the request for the voters.
    pub(super) fn route_store_request(
        &mut self,
        id: CommandId,
        mut request: StoreRequest,
    ) -> Option<StoreRequest> {
        let strip = |request: &mut StoreRequest, suffix: &str| {
            let length = request.store.strip_suffix(suffix).map(str::len);
            length.inspect(|length| request.store.truncate(*length)).is_some()
        };
        let (is_for_mirror, is_for_restore) =
            (strip(&mut request, MIRROR_SUFFIX), strip(&mut request, RESTORE_SUFFIX));
        let name = &request.workload;
        let is_being_restored =
            self.catalogue.workloads().get(name).is_some_and(DesiredWorkload::is_being_restored);
        let shown = || SharedStoreName::format_workload_or_store_name(name);
        let result = match &request.operation {
            _ if is_for_restore && !is_being_restored => {
                Err(StoreError::Refused(format!("{} is not being restored", shown())))
            }
            _ if !is_for_mirror => {
                let is_set_aside = crate::registers::split_store_id(&request.store).is_some();
                if !is_being_restored
                    || is_for_restore
                    || is_set_aside
                    || DataDefect::ServesDuringRestore.is_on()
                {
                    return Some(request);
                }
                Err(StoreError::NotApplied(format!(
                    "unavailable: {} is being restored from its mirror. Nothing was written",
                    shown()
                )))
            }
            StoreOperation::Get(_) | StoreOperation::Keys(_)
                if is_being_restored || !self.reads_home_as_mirror(name) =>
            {
                let is_in_reach =
                    |node: &NodeId| self.links.is_linked(*node) && !self.links.is_on_scheduled_links(*node);
                let has_own = self.mirrors.serving_data_id(name, None).is_some();
                let others = if has_own { Vec::new() } else { self.mirrors_in_zone(name) };
                let holders = others.into_iter().map(|(node, _)| node).filter(is_in_reach).collect();
                self.with_mirrors(|mirrors, ctx, view| mirrors.start_read(ctx, view, (id, request), holders));
                self.schedule_all_subsystems();
                return None;
            }
            StoreOperation::Get(keys) if *keys == [MIRROR_AGE_KEY] => {
                Ok(StoreOutcome::Values(vec![Some(b"0".to_vec())]))
            }
            StoreOperation::Get(_) | StoreOperation::Keys(_) => return Some(request),
            _ if DataDefect::MirrorAcceptsWrites.is_on() => return Some(request),
            _ => Err(StoreError::Refused(format!(
                "this is a read-only mirror of {}: write to it in its home, the zone {}",
                shown(),
                self.home_zone(name).unwrap_or_else(|| "of its voters".to_owned())
            ))),
        };
        self.ctx.emit(Output::StoreResult { id, result });
        None
    }

    /// Returns whether reads of a mirror go to the store itself, because this is its home.
    pub(super) fn reads_home_as_mirror(&self, name: &WorkloadName) -> bool {
        self.is_at_home(name) || self.votes_on_stores(name)
    }
}

#[doc(hidden)]
impl Node {
    /// Returns the zone of most voters of a workload's stores.
    pub fn home_zone(&self, name: &WorkloadName) -> Option<String> {
        self.with_voter_group(name, |group| {
            let zones: Vec<&str> = group
                .voters
                .lenders()
                .iter()
                .filter_map(|node| group.nodes.node_status(*node).zone)
                .collect();
            zones
                .iter()
                .max_by_key(|zone| zones.iter().filter(|other| other == zone).count())
                .map(|zone| (*zone).to_owned())
        })?
    }

    /// Returns all mirrors that this node knows of. Those of other nodes may be newer than they have published.
    pub fn mirror_reports(&self) -> Vec<MirrorReport> {
        let alive: BTreeSet<&str> = self
            .zones
            .summaries()
            .filter(|(node, of)| self.zones.may_be_alive(&of.zone, *node))
            .map(|(_, of)| of.zone.as_str())
            .collect();
        let own = self
            .mirrors
            .statuses(self.ctx.wall_time())
            .map(|(name, status)| (name.clone(), self.ctx.me, self.zone().to_owned(), None, status));
        let published =
            self.records.store().of_kind(orbweave_state::record::RecordKind::SITE).filter_map(|record| {
                let (of, node) = (record.read(SiteRecord::decode).ok()?, NodeId::from(record.id().author));
                let status = of.mirror.filter(|_| node != self.ctx.me)?;
                let is_in_reach = if of.zone == self.zone() {
                    self.sees_alive(node)
                } else {
                    alive.contains(of.zone.as_str())
                };
                let status = MirrorStatus { is_in_sync: status.is_in_sync && is_in_reach, ..status };
                Some((
                    record.id().key.parse().ok()?,
                    node,
                    of.zone.clone(),
                    Certificate::name_unchecked(&of.certificate),
                    status,
                ))
            });
        let report = |(workload, node, zone, name, status): (
            WorkloadName,
            NodeId,
            String,
            Option<String>,
            MirrorStatus,
        )| {
            let MirrorStatus { data_id, as_of, is_in_sync, key_count, size_bytes } = status;
            let is_of_current_data =
                self.catalogue.workloads().get(&workload).and_then(current_data_id) == Some(data_id);
            let node_name = name.unwrap_or_else(|| self.name(node));
            MirrorReport {
                workload,
                data_id,
                is_of_current_data,
                node,
                node_name,
                zone,
                as_of,
                is_in_sync,
                key_count,
                size_bytes,
            }
        };
        let mut all: Vec<MirrorReport> = own.chain(published).map(report).collect();
        all.retain(|of| !self.catalogue.is_data_deleted(&of.workload, of.data_id));
        all.sort_by(|a, b| (&a.workload, &a.zone, &a.node_name).cmp(&(&b.workload, &b.zone, &b.node_name)));
        all
    }

    /// Returns the stores whose manifests ask for a mirror elsewhere, each with the labels of its nodes.
    pub fn requested_mirrors(&self) -> Vec<(WorkloadName, String)> {
        let request = |name: &WorkloadName| {
            let desired =
                self.catalogue.workloads().get(name).filter(|desired| current_data_id(desired).is_some())?;
            Some((name.clone(), desired.uses.mirror_to.clone()?))
        };
        self.catalogue.site_workloads().iter().filter_map(request).collect()
    }

    /// Returns whether a workload's stores wait for the end of `store restore`.
    pub fn is_being_restored(&self, name: &WorkloadName) -> bool {
        self.catalogue.workloads().get(name).is_some_and(DesiredWorkload::is_being_restored)
    }

    /// Returns the ID of the data that a read of a mirror returns here, and the nodes that have its objects.
    pub fn mirror_location(&self, name: &WorkloadName) -> Option<(Wall, Vec<NodeId>)> {
        let (current, others) =
            (self.catalogue.workloads().get(name).and_then(current_data_id), self.mirrors_in_zone(name));
        let voters = self.store_voters(name).into_iter().flat_map(Exclusive::lenders).copied();
        let id = match self.reads_home_as_mirror(name) && !self.is_being_restored(name) {
            true => current,
            false => self
                .mirrors
                .serving_data_id(name, current)
                .or(others.first().map(|(_, status)| status.data_id)),
        };
        Some((id?, others.iter().map(|(node, _)| *node).chain(voters).collect()))
    }

    /// Returns whether this node has a mirror of the stores with the ID `created_at`.
    pub fn has_mirror(&self, name: &WorkloadName, created_at: Wall) -> bool {
        self.mirrors.has_copy(&(name.clone(), created_at))
    }

    /// Returns the objects in this node's mirror of a container, and whether more are being added.
    pub fn mirrored_objects(
        &self,
        name: &WorkloadName,
        created_at: Wall,
        container: &str,
    ) -> Option<(Vec<(String, Version)>, bool)> {
        self.mirrors.objects(&(name.clone(), created_at), container)
    }
}

pub(super) fn current_data_id(desired: &DesiredWorkload) -> Option<Wall> {
    desired
        .store_voters
        .as_ref()
        .filter(|_| desired.has_data() && desired.spec.exclusive.is_none())
        .map(|stores| stores.since)
}

struct Homes<'a> {
    me: NodeId,
    now: Mono,
    started_at: Wall,
    catalogue: &'a Catalogue,
    leases: &'a Leases,
}

impl HomeLookup for Homes<'_> {
    fn data_id(&self, name: &WorkloadName) -> Option<Wall> {
        current_data_id(self.catalogue.workloads().get(name)?)
    }

    fn own_voter_set(&self, name: &WorkloadName) -> Option<(Change, &Exclusive)> {
        self.catalogue.workloads().get(name).filter(|desired| !desired.is_being_restored())?;
        self.leases
            .active_store_voter_set((self.me, self.now), name)
            .zip(self.leases.effective_voters_of(name))
    }

    fn started_at(&self) -> Wall {
        self.started_at
    }
}
