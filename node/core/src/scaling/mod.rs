//! Adds replicas under sustained load, and removes them afterwards.
//!
//! Each zone scales by itself, so a partition changes nothing. Holders measure their replicas and report to one of
//! them, whose [controller] decides. The decision travels in the claims, and needs no operator's key.

mod controller;

pub(crate) use controller::Sample;

use crate::peer_message::ReplicaLoad;
use crate::protocol::reports::ServingReport;
use controller::Controller;
use orbweave_model::uses::Autoscale;
use orbweave_model::{Mono, NodeId, WorkloadName};
use std::collections::BTreeMap;
use std::time::Duration;

/// Interval at which holders report their load, and controllers take a sample.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// Time for which a holder's report counts. A holder without load sends none.
const REPORT_TTL: Duration = Duration::from_secs(8);

#[derive(Debug, Default)]
pub(crate) struct Scaler {
    interval_started_at: Mono,
    /// The requests of local replicas in the current interval.
    usage: BTreeMap<WorkloadName, Usage>,
    /// The workloads about which this node decides.
    controlled: BTreeMap<WorkloadName, Controlled>,
}

/// The requests of a workload's replicas on one node.
#[derive(Debug, Default)]
pub(crate) struct Usage {
    busy_time: Duration,
    served: u64,
    shed: u64,
    period: Duration,
}

#[derive(Debug)]
struct Controlled {
    controller: Controller,
    reports: BTreeMap<NodeId, (Mono, ReplicaLoad)>,
}

impl Usage {
    pub fn to_load(&self, replicas: u32, concurrency: u32) -> ReplicaLoad {
        let clamp = |number: u128| u32::try_from(number).unwrap_or(u32::MAX);
        let period_us = self.period.as_micros().max(1);
        let occupied = self.busy_time.as_micros() * 100 / period_us / u128::from(concurrency.max(1));
        // Replicas that shed requests are full, however few calls they run. A rare timeout does not count.
        let (served, offered) = (u128::from(self.served), u128::from(self.served + self.shed));
        let is_full = self.shed > self.served / 100;
        let demanded =
            if is_full { 100 * u128::from(replicas) * offered / served.max(offered / 8).max(1) } else { 0 };
        let per_minute = |count: u64| clamp(u128::from(count) * 60_000_000 / period_us);
        ReplicaLoad {
            percent: clamp(occupied.max(demanded)),
            served_per_minute: per_minute(self.served),
            shed_per_minute: per_minute(self.shed),
        }
    }
}

impl Scaler {
    pub fn record(&mut self, name: WorkloadName, report: &ServingReport) {
        let usage = self.usage.entry(name).or_default();
        usage.busy_time = usage.busy_time.saturating_add(report.busy_time);
        usage.served += u64::from(report.successes) + u64::from(report.failures);
        usage.shed += u64::from(report.shed);
    }

    /// Ends the current interval if it is over, and returns the usage in it.
    pub fn end_interval_if_due(&mut self, now: Mono) -> Option<BTreeMap<WorkloadName, Usage>> {
        let period = Some(now.since(self.interval_started_at)).filter(|period| *period >= SAMPLE_INTERVAL)?;
        self.interval_started_at = now;
        self.usage.values_mut().for_each(|usage| usage.period = period);
        Some(std::mem::take(&mut self.usage))
    }

    pub fn on_report(&mut self, now: Mono, name: WorkloadName, holder: NodeId, load: ReplicaLoad) {
        self.control(now, name).reports.insert(holder, (now, load));
    }

    fn control(&mut self, now: Mono, name: WorkloadName) -> &mut Controlled {
        let new = || Controlled { controller: Controller::new(now), reports: BTreeMap::new() };
        self.controlled.entry(name).or_insert_with(new)
    }

    pub fn controlled_workloads(&self) -> impl Iterator<Item = &WorkloadName> {
        self.controlled.keys()
    }

    pub fn forget(&mut self, name: &WorkloadName) {
        self.controlled.remove(name);
    }

    /// Returns the sum of the holders' current reports.
    pub fn total_load(&self, now: Mono, name: &WorkloadName) -> ReplicaLoad {
        let reports =
            self.controlled.get(name).into_iter().flat_map(|controlled| controlled.reports.values());
        reports.filter(|(at, _)| now.since(*at) < REPORT_TTL).fold(
            ReplicaLoad::default(),
            |sum, (_, load)| ReplicaLoad {
                percent: sum.percent.saturating_add(load.percent),
                served_per_minute: sum.served_per_minute.saturating_add(load.served_per_minute),
                shed_per_minute: sum.shed_per_minute.saturating_add(load.shed_per_minute),
            },
        )
    }

    /// Takes a sample, and returns the number of replicas that this zone should have.
    pub fn decide(&mut self, now: Mono, name: &WorkloadName, settings: Autoscale, sample: Sample) -> u32 {
        let controlled = self.control(now, name.clone());
        controlled.reports.retain(|_, (at, _)| now.since(*at) < REPORT_TTL);
        controlled.controller.decide(now, settings, sample)
    }
}
