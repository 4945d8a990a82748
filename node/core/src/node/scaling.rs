//! Connects the scaler to the rest of the node.

use crate::catalogue::ExtraReplicaLimit;
use crate::claim_fields::{ExtraReplicas, ScalingDecision};
use crate::interface::{Event, EventKind};
use crate::node::Node;
use crate::peer_message::{PeerMessage, ReplicaLoad};
use crate::protocol::reports::ServingReport;
use crate::scaling::Sample;
use orbweave_model::uses::Autoscale;
use orbweave_model::{NodeId, SlotRange, WorkloadName, pieces};
use orbweave_scheduler::rivals::Phase;
use std::collections::BTreeSet;

impl Node {
    fn autoscale(&self, name: &WorkloadName) -> Option<Autoscale> {
        self.catalogue.workloads().get(name)?.autoscale()
    }

    pub(super) fn record_load(&mut self, reports: &[ServingReport]) {
        for report in reports {
            if let Some(name) = self.replica_agent.workload_of_instance(report.instance)
                && self.autoscale(&name).is_some()
            {
                self.scaler.record(name, report);
            }
        }
    }

    pub(crate) fn on_replica_load(&mut self, from: NodeId, name: WorkloadName, load: ReplicaLoad) {
        if self.autoscale(&name).is_some() && self.catalogue.claimed_slot_count(&name, from) > 0 {
            self.scaler.on_report(self.ctx.now.mono, name, from, load);
        }
    }

    pub(super) fn apply_scaling_decision(&mut self, name: &WorkloadName) {
        self.with_catalogue(|catalogue, ctx, view| catalogue.apply_scaling_decision(ctx, view, name));
        self.replica_agent.repeat_scaling_decision(&self.ctx, &self.catalogue, name);
    }

    /// Returns the running slots of a workload on this zone's live nodes that are always connected.
    fn slots_running_on_ground<'a>(
        &'a self,
        name: &'a WorkloadName,
    ) -> impl Iterator<Item = (NodeId, SlotRange)> {
        self.claimed_slots(name, |phase| phase == Phase::Running)
            .filter(|(holder, _)| !self.is_scheduled(*holder) && self.membership.is_alive(*holder))
    }

    /// Returns the node that decides about a workload's scaling: the holder of the lowest running slot.
    fn scaling_decider(&self, name: &WorkloadName) -> Option<NodeId> {
        let lowest = self.slots_running_on_ground(name).map(|(holder, slots)| (slots.start, holder)).min();
        lowest.map(|(_, holder)| holder)
    }

    fn count_running_slots(&self, name: &WorkloadName, within: SlotRange) -> u32 {
        let running = self.slots_running_on_ground(name).map(|(_, slots)| (slots, ()));
        let running =
            pieces(within.end, running, |holders| !holders.is_empty()).into_iter().filter(|(_, runs)| *runs);
        running.map(|(slots, _)| slots.end.saturating_sub(slots.start.max(within.start))).sum()
    }

    pub(super) fn tick_scaling(&mut self) {
        let Some(usage) = self.scaler.end_interval_if_due(self.ctx.now.mono) else { return };
        for (name, usage) in usage.into_iter().filter(|_| !self.is_on_scheduled_links()).collect::<Vec<_>>() {
            let Some(desired) = self.catalogue.workloads().get(&name) else { continue };
            let load = usage.to_load(self.local_slot_count(&name), desired.spec.concurrency);
            match self.scaling_decider(&name) {
                Some(decider) if decider == self.ctx.me => self.on_replica_load(decider, name, load),
                Some(decider) => self.ctx.send_unreliably(decider, PeerMessage::Load(name, load)),
                None => {}
            }
        }
        let names = self.scaler.controlled_workloads().chain(self.catalogue.workloads_with_extra_replicas());
        for name in names.cloned().collect::<BTreeSet<_>>() {
            match self.autoscale(&name).filter(|_| self.scaling_decider(&name) == Some(self.ctx.me)) {
                Some(settings) => self.decide_scaling(&name, settings),
                None => self.scaler.forget(&name),
            }
        }
    }

    fn decide_scaling(&mut self, name: &WorkloadName, settings: Autoscale) {
        let Some(desired) = self.catalogue.workloads().get(name) else { return };
        let (now, extra) = (self.ctx.now.mono, self.local_extra_replicas(name));
        let shared = self.count_running_slots(name, SlotRange { start: 0, end: desired.shared_slot_count() });
        let load = self.scaler.total_load(now, name);
        let sample = Sample {
            load,
            running_replicas: shared + extra.running,
            planned_replicas: shared + extra.wanted,
        };
        // Extra replicas stay while they stand in for specified ones that do not run.
        let assigned: u32 = self.assigned_slots(name, true).map(|slots| slots.len()).sum();
        let minimum = assigned.saturating_sub(extra.wanted).min(sample.planned_replicas);
        let mut wanted = self.scaler.decide(now, name, settings, sample).max(minimum).saturating_sub(shared);
        if wanted > extra.wanted {
            wanted = wanted.min(self.extra_replica_limit(name).replicas).max(extra.wanted);
        }
        let last = self.replica_agent.scaling_decision(&self.catalogue, name).unwrap_or_default();
        if wanted == last.extra_replicas {
            return;
        }
        let decision = ScalingDecision {
            sequence: last.sequence.saturating_add(1),
            extra_replicas: wanted,
            measured_replicas: sample.running_replicas,
            load_percent: load.percent / sample.running_replicas.max(1),
        };
        self.replica_agent.publish_scaling_decision(&self.ctx, name, decision);
        if wanted != extra.wanted {
            let (zone, before, after) = (self.zone(), sample.planned_replicas, shared + wanted);
            let text = format!("{name} scales from {before} to {after} replicas in zone {zone}");
            let cause =
                format!("{}, and the target is {} %", format_load(decision), settings.target_load_percent);
            self.ctx.emit_event(Event::new(EventKind::Scaled, text).of(name).because(cause));
        }
    }

    fn extra_replica_limit(&self, name: &WorkloadName) -> ExtraReplicaLimit {
        self.catalogue.extra_replica_limit(name, |name| self.remote_extra_replicas(name).wanted)
    }

    /// Returns the replicas that this zone has added because of load.
    #[doc(hidden)]
    pub fn local_extra_replicas(&self, name: &WorkloadName) -> ExtraReplicas {
        let slots = self.catalogue.workloads().get(name).map(|desired| desired.extra_slots());
        let count = |slots: SlotRange| ExtraReplicas {
            wanted: slots.len(),
            running: self.count_running_slots(name, slots),
        };
        slots.filter(|slots| !slots.is_empty()).map(count).unwrap_or_default()
    }

    /// Returns the replicas that the other zones in reach have added because of load.
    #[doc(hidden)]
    pub fn remote_extra_replicas(&self, name: &WorkloadName) -> ExtraReplicas {
        let max = self.catalogue.workloads().get(name).map_or(0, |desired| desired.extra_replicas_max());
        let zones = self.zones.remote_assignment_fields(name).filter_map(|fields| fields.extra_replicas);
        zones.fold(ExtraReplicas::default(), |sum, zone| ExtraReplicas {
            wanted: sum.wanted.saturating_add(zone.wanted.min(max)),
            running: sum.running.saturating_add(zone.running.min(zone.wanted).min(max)),
        })
    }

    /// Explains the number of replicas of a workload that scales with its load.
    #[doc(hidden)]
    pub fn explain_replica_count(&self, name: &WorkloadName) -> Option<String> {
        let (desired, settings) = (self.catalogue.workloads().get(name)?, self.autoscale(name)?);
        let (min, max, target) = (desired.spec.replicas, settings.replicas_max, settings.target_load_percent);
        let (local, remote) =
            (self.local_extra_replicas(name).wanted, self.remote_extra_replicas(name).wanted);
        let mut text = format!("{name} scales from {min} to {max} replicas, for a load of {target} %. ");
        text += &match self.catalogue.scaling_decision(name) {
            Some(last) => format!("This zone has added {local}; at the last change, {}.", format_load(last)),
            None => "This zone has added none.".to_owned(),
        };
        if remote > 0 {
            text += &format!(" Other zones have added {remote}.");
        }
        let limit = self.extra_replica_limit(name);
        match limit.short_of {
            _ if local < limit.replicas => {}
            Some(resource) => {
                text += &format!(
                    " The quota of namespace {} allows no more {resource}.",
                    desired.spec.namespace()
                )
            }
            None => text += " `maxReplicas` is reached.",
        }
        if local > 0 {
            text += &format!(
                " A replica is removed once it has been unnecessary for {} s.",
                settings.down_after_ms / 1_000
            );
        }
        Some(text)
    }
}

fn format_load(
    ScalingDecision { measured_replicas: replicas, load_percent: load, .. }: ScalingDecision,
) -> String {
    let replicas = if replicas == 1 { "1 replica".to_owned() } else { format!("{replicas} replicas") };
    format!("the load of {replicas} was {load} %")
}
