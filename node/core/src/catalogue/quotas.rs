//! Computes how many replicas of each workload the quota of its namespace covers.

use super::view::CatalogueView;
use super::{Catalogue, DesiredWorkload};
use crate::context::Context;
use crate::interface::{Event, EventKind, Output};
use crate::quota::Quota;
use crate::workload::{Growth, WorkloadSpec, resources_per_replica};
use orbweave_model::{Namespace, Wall, WorkloadName};
use orbweave_scheduler::quota::{self, Bounded, Bounds, Covered, DataBounds, Demand};
use orbweave_state::record::RecordKind;
use orbweave_trust::Roles;

/// The position of extra replicas among the requests for a quota: after all specified replicas.
pub(super) const EXTRA_REPLICAS_ORDER: u64 = u64::MAX - 2;

impl Catalogue {
    /// Selects the winning quota record for a namespace: by highest generation, then HLC, then author.
    pub fn resolve_quota(&mut self, ctx: &mut Context, view: &CatalogueView<'_>, namespace: &Namespace) {
        let best = view
            .record_store
            .rivals(RecordKind::QUOTA, namespace.as_str())
            .filter(|r| view.authority.was_entrusted(&r.id().author, Roles::ADMIT))
            .filter_map(|r| Some((Quota::decode(r.body()).ok()?, r.hlc(), r)))
            .max_by_key(|(quota, hlc, record)| (quota.generation, *hlc, record.id().author));
        let data_bounds =
            best.map(|(.., record)| Quota::decode_data_bounds(record.body())).unwrap_or_default();
        let had_same_data_bounds = self.data_bounds(namespace.as_str()) == data_bounds;
        self.data_bounds.remove(namespace.as_str());
        self.data_bounds
            .extend((data_bounds != DataBounds::default()).then(|| (namespace.to_string(), data_bounds)));
        let best = best.map(|(quota, hlc, _)| (quota, hlc.wall));
        let before = self.quotas.get(namespace).map(|(quota, _)| quota.bounds);
        let after = best.map(|(quota, _)| quota.bounds);
        match best {
            Some(entry) => drop(self.quotas.insert(namespace.clone(), entry)),
            None => drop(self.quotas.remove(namespace)),
        }
        if before == after && had_same_data_bounds {
            return;
        }
        let text = match after {
            Some(bounds) if bounds != Bounds::default() || data_bounds != DataBounds::default() => {
                format!("the quota of namespace {namespace} changed")
            }
            _ => format!("the quota of namespace {namespace} was removed"),
        };
        ctx.emit_event(Event::new(EventKind::Quota, text));
        self.update_quota_coverage(ctx, view, namespace);
    }

    /// Re-evaluates all quotas. Called when the permissions of admission keys change.
    pub fn resolve_all_quotas(&mut self, ctx: &mut Context, view: &CatalogueView<'_>) {
        for namespace in self.quotas.keys().cloned().collect::<Vec<_>>() {
            self.resolve_quota(ctx, view, &namespace);
        }
    }

    pub fn data_bounds(&self, namespace: &str) -> DataBounds {
        self.data_bounds.get(namespace).copied().unwrap_or_default()
    }

    /// Returns the sum of the sizes of a namespace's stores and containers. Those of a service in each site count once.
    pub fn storage_bytes(&self, namespace: &Namespace) -> u64 {
        let own = self.desired_workloads.values().filter(|desired| desired.spec.namespace() == *namespace);
        own.fold(0, |sum, desired| sum.saturating_add(desired.body.storage_bytes()))
    }

    /// Returns the limits of a namespace, or `None` if it is unlimited.
    pub(super) fn quota_limits_of(&self, namespace: &Namespace) -> Option<Bounds> {
        let bounds = self.quotas.get(namespace).map(|(quota, _)| quota.bounds);
        bounds.filter(|bounds| *bounds != Bounds::default())
    }

    /// Recomputes how many replicas the namespace's quota allows, after one of its workloads has changed.
    /// Does nothing if the namespace has no quota.
    pub(super) fn update_quota_coverage_if_limited(
        &mut self,
        ctx: &mut Context,
        view: &CatalogueView<'_>,
        namespace: &Namespace,
    ) {
        if self.quota_limits_of(namespace).is_some() {
            self.update_quota_coverage(ctx, view, namespace);
        }
    }

    /// Recomputes how many replicas of each workload in a namespace the namespace's quota allows. Scans all
    /// workloads.
    fn update_quota_coverage(&mut self, ctx: &mut Context, view: &CatalogueView<'_>, namespace: &Namespace) {
        let bounds = self.quota_limits_of(namespace);
        let in_namespace =
            self.desired_workloads.iter().filter(|(_, desired)| desired.spec.namespace() == *namespace);
        let demands: Vec<Demand<'_>> =
            in_namespace.clone().map(|(name, desired)| desired.quota_demand(name, 0)).collect();
        let covered: Vec<Option<Covered>> = match &bounds {
            Some(bounds) => quota::cover(bounds, &demands).into_iter().map(Some).collect(),
            None => vec![None; demands.len()],
        };
        let names: Vec<WorkloadName> = in_namespace.map(|(name, _)| name.clone()).collect();
        for (name, covered) in names.into_iter().zip(covered) {
            let Some(desired) = self.desired_workloads.get_mut(&name) else { continue };
            let before = desired.slot_count();
            desired.quota_coverage = covered;
            let (after, wanted) = (desired.slot_count(), desired.spec.replicas);
            if before == after {
                continue;
            }
            if after < wanted {
                let event =
                    Event::new(EventKind::Quota, format_quota_coverage(namespace, after, wanted)).of(&name);
                let short_of = covered.and_then(|covered| covered.short_of);
                ctx.emit_event(match short_of {
                    Some(resource) => event.because(format_limit_reached(resource)),
                    None => event,
                });
            }
            self.queue_zone_reassignment(ctx, view, &name);
            self.changes.workloads_to_evaluate.insert(name.clone());
            ctx.emit(Output::WorkloadChanged(name));
        }
    }

    /// Returns how many replicas the namespace's quota would allow if `spec` were submitted now, or `None` if
    /// there is no quota.
    pub fn preview_quota_coverage(
        &self,
        ctx: &Context,
        name: &WorkloadName,
        spec: &WorkloadSpec,
    ) -> Option<Covered> {
        let namespace = spec.namespace();
        let bounds = self.quota_limits_of(&namespace)?;
        let (mut spec, now) = (spec.clone(), ctx.wall_time());
        let before = self.desired_workloads.get(name);
        spec.grow_from(before.map(|before| (&*before.spec, before.record_hlc.wall)), now);
        let others = self
            .desired_workloads
            .iter()
            .filter(|(other, d)| *other != name && d.spec.namespace() == namespace);
        let mut demands = vec![quota_demand(name, &spec, now)];
        demands.extend(others.map(|(name, desired)| desired.quota_demand(name, 0)));
        quota::cover(&bounds, &demands).into_iter().next()
    }

    /// If a requested slot is not covered by the quota, returns a message that explains why.
    pub fn quota_refusal_reason(&self, name: &WorkloadName, slot: u32) -> Option<String> {
        let desired = self.desired_workloads.get(name)?;
        let covered = desired.quota_coverage.filter(|_| !desired.spec.deleted)?;
        let is_uncovered = (covered.replicas..desired.spec.replicas).contains(&slot);
        is_uncovered.then(|| format_quota_shortfall(&desired.spec, covered))
    }
}

impl DesiredWorkload {
    /// Returns the request of the specified replicas, then of this zone's extra replicas and `remote` more.
    pub(super) fn quota_demand<'a>(&self, name: &'a WorkloadName, remote: u32) -> Demand<'a> {
        let mut demand = quota_demand(name, &self.spec, self.record_hlc.wall);
        let extra = self.requested_extra_replicas().saturating_add(remote);
        demand
            .steps
            .extend((extra > 0).then(|| (EXTRA_REPLICAS_ORDER, self.spec.replicas.saturating_add(extra))));
        demand
    }
}

fn quota_demand<'a>(name: &'a WorkloadName, spec: &WorkloadSpec, signed_at: Wall) -> Demand<'a> {
    let steps = if spec.deleted { Vec::new() } else { spec.replica_increase_history(signed_at) };
    // A workload with a replica on each node requests more than will ever run, so it comes last and gets the
    // remainder, separately in each zone. Other requests are ordered by time, which is capped at the time of
    // their record.
    let order = |since: u64| if spec.is_on_each_node() { u64::MAX } else { since.min(signed_at.0) };
    let step = |step: Growth| (order(step.since.0), step.replicas);
    let steps = steps.into_iter().map(step).collect();
    Demand { name: name.as_str(), each: resources_per_replica(&spec.need), steps }
}

/// Formats a message that states how many replicas the quota covers, and which limit is reached.
pub(crate) fn format_quota_shortfall(spec: &WorkloadSpec, covered: Covered) -> String {
    let text = format_quota_coverage(&spec.namespace(), covered.replicas, spec.replicas);
    match covered.short_of {
        Some(resource) => format!("{text}: {}", format_limit_reached(resource)),
        None => text,
    }
}

fn format_quota_coverage(namespace: &Namespace, covered: u32, wanted: u32) -> String {
    format!("the quota of namespace {namespace} covers {covered} of {wanted} replicas")
}

fn format_limit_reached(resource: Bounded) -> String {
    format!("the quota allows no more {resource}")
}
