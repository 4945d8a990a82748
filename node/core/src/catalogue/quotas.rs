//! Computes how many replicas of each workload the quota of its namespace covers.

use super::Catalogue;
use super::view::CatalogueView;
use crate::context::Context;
use crate::interface::{Event, EventKind, Output};
use crate::quota::Quota;
use crate::workload::{Growth, WorkloadSpec, resources_per_replica};
use orbweave_model::{Namespace, Wall, WorkloadName};
use orbweave_scheduler::quota::{self, Bounded, Bounds, Covered, Demand};
use orbweave_state::record::RecordKind;
use orbweave_trust::Roles;

impl Catalogue {
    /// Selects the winning quota record for a namespace: by highest generation, then HLC, then author.
    pub fn resolve_quota(&mut self, ctx: &mut Context, view: &CatalogueView<'_>, namespace: &Namespace) {
        let best = view
            .record_store
            .rivals(RecordKind::QUOTA, namespace.as_str())
            .filter(|r| view.authority.was_entrusted(&r.id().author, Roles::ADMIT))
            .filter_map(|r| Some((Quota::decode(r.body()).ok()?, r.hlc(), r.id().author)))
            .max_by_key(|(quota, hlc, author)| (quota.generation, *hlc, *author))
            .map(|(quota, hlc, _)| (quota, hlc.wall));
        let before = self.quotas.get(namespace).map(|(quota, _)| quota.bounds);
        let after = best.map(|(quota, _)| quota.bounds);
        match best {
            Some(entry) => drop(self.quotas.insert(namespace.clone(), entry)),
            None => drop(self.quotas.remove(namespace)),
        }
        if before == after {
            return;
        }
        let text = match after {
            Some(bounds) if bounds != Bounds::default() => {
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

    /// Returns the limits of a namespace, or `None` if it is unlimited.
    fn quota_limits_of(&self, namespace: &Namespace) -> Option<Bounds> {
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
        let specs: Vec<_> =
            in_namespace.map(|(name, desired)| (name, &*desired.spec, desired.record_hlc.wall)).collect();
        let covered: Vec<Option<Covered>> = match &bounds {
            Some(bounds) => compute_quota_coverage(bounds, &specs).into_iter().map(Some).collect(),
            None => vec![None; specs.len()],
        };
        let names: Vec<WorkloadName> = specs.into_iter().map(|(name, ..)| name.clone()).collect();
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
            self.changes.workloads_to_evaluate.insert(name);
            ctx.emit(Output::RoutesChanged);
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
        let mut specs = vec![(name, &spec, now)];
        specs.extend(others.map(|(name, desired)| (name, &*desired.spec, desired.record_hlc.wall)));
        compute_quota_coverage(&bounds, &specs).into_iter().next()
    }

    /// If a requested slot is not covered by the quota, returns a message that explains why.
    pub fn quota_refusal_reason(&self, name: &WorkloadName, slot: u32) -> Option<String> {
        let desired = self.desired_workloads.get(name)?;
        let covered = desired.quota_coverage.filter(|_| !desired.spec.deleted)?;
        let is_uncovered = (covered.replicas..desired.spec.replicas).contains(&slot);
        is_uncovered.then(|| format_quota_shortfall(&desired.spec, covered))
    }
}

/// Computes how many replicas of each specification in one namespace the quota allows. The result depends
/// only on the limits, the specifications and the timestamps of their records.
fn compute_quota_coverage(bounds: &Bounds, specs: &[(&WorkloadName, &WorkloadSpec, Wall)]) -> Vec<Covered> {
    let demands: Vec<Demand<'_>> =
        specs.iter().map(|(name, spec, signed_at)| quota_demand(name, spec, *signed_at)).collect();
    quota::cover(bounds, &demands)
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
