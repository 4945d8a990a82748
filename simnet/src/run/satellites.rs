//! Sets up simulated satellites: builds their links, and tracks their time in contact.

use crate::cluster::Cluster;
use crate::link::{Body, SkyLinks, Topology};
use crate::schedule::Schedule;
use crate::world::BEGIN;
use orbweave_core::interface::EventKind;
use orbweave_core::link_plan::LinkPlan;
use orbweave_model::Mono;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Margin by which satellite contacts are computed beyond the latest possible end of a run.
const CONTACT_HORIZON_MARGIN: Duration = Duration::from_secs(120);

/// Returns the ground topology `land`, extended with satellite links if the schedule has a `[sky]` table.
pub(super) fn add_satellite_links(
    schedule: &Schedule,
    plans: &[Option<LinkPlan>],
    land: Box<dyn Topology>,
) -> Box<dyn Topology> {
    let Some(sky) = &schedule.sky else { return land };
    let body = |plan: &Option<LinkPlan>| {
        let chart = plan.as_ref().and_then(|plan| plan.chart("host").ok()).unwrap_or_default();
        match (chart.satellite, chart.station) {
            (Some(satellite), _) => Body::Satellite(Arc::new(satellite)),
            (None, Some(station)) => Body::Station(Arc::new(station)),
            (None, None) => Body::Land,
        }
    };
    let bodies: Vec<Body> = plans.iter().map(body).collect();
    let grid = if sky.grid { inter_satellite_links(schedule, &bodies) } else { Vec::new() };
    match SkyLinks::new(bodies, &grid, schedule.max_duration() + CONTACT_HORIZON_MARGIN, sky.spike, land) {
        Ok(links) => Box::new(links),
        Err(error) => panic!("the contacts of this scenario cannot be computed: {error}"),
    }
}

impl Schedule {
    /// Returns the maximum duration of a run, including the recovery and stability phases.
    pub(crate) fn max_duration(&self) -> Duration {
        let limit = self.converge_within_s.map_or(super::CONVERGE_AFTER_ATTACK_WITHIN, Duration::from_secs);
        let calm = self
            .calm_s
            .map_or(Duration::ZERO, |calm_s| super::stability::stability_phase_duration(calm_s) + limit);
        let random = self.random.as_ref().map_or(0, |options| options.faults_s);
        let faults = Duration::from_millis(self.faults_end_ms()).max(Duration::from_secs(random));
        faults + limit + calm + super::CONVERGENCE_CONFIRMATION_TIME * 2
    }
}

/// Returns the pairs of hosts that have an inter-satellite link, because they are neighbours in the Walker
/// constellation.
fn inter_satellite_links(schedule: &Schedule, bodies: &[Body]) -> Vec<(u32, u32)> {
    let Some(shell) = schedule.sky.as_ref().and_then(|sky| sky.shell) else { return Vec::new() };
    let walker = shell.walker(BEGIN);
    let satellites: Vec<u32> =
        (0..).zip(bodies).filter(|(_, body)| matches!(body, Body::Satellite(_))).map(|(i, _)| i).collect();
    let host = |satellite: usize| satellites.get(satellite).copied();
    let pairs = walker.grid().unwrap_or_default();
    pairs.into_iter().filter_map(|(a, b)| Some((host(a)?, host(b)?))).collect()
}

/// Returns each host's contact plan, in host order.
pub(super) fn contact_plans(schedule: &Schedule) -> Vec<Option<LinkPlan>> {
    let group_plans = |group: &crate::schedule::Hosts| {
        let (place, first) = (group.place, group.number);
        let sky = schedule.sky.clone();
        let count = group.names().len() as u32;
        (first..first + count).map(move |k| sky.as_ref().and_then(|sky| sky.plan(place, k, BEGIN)))
    };
    schedule.hosts.iter().flat_map(group_plans).collect()
}

/// Tracks the time during which each satellite has at least one link.
#[derive(Debug, Default)]
pub(super) struct ContactTimes(BTreeMap<usize, (u32, Mono, Duration)>);

impl ContactTimes {
    pub fn observe(&mut self, cluster: &Cluster, host: usize, kind: EventKind) {
        if !cluster.is_satellite(host) {
            return;
        }
        let now = Mono(0) + cluster.time();
        let (links, since, total) = self.0.entry(host).or_insert((0, now, Duration::ZERO));
        match kind {
            EventKind::LinkUp => {
                if *links == 0 {
                    *since = now;
                }
                *links += 1;
            }
            EventKind::LinkDown if *links > 0 => {
                *links -= 1;
                if *links == 0 {
                    *total += now.since(*since);
                }
            }
            _ => {}
        }
    }

    pub fn record_kill(&mut self, cluster: &Cluster, host: usize) {
        if let Some((links, since, total)) = self.0.get_mut(&host).filter(|(links, ..)| *links > 0) {
            *links = 0;
            *total += (Mono(0) + cluster.time()).since(*since);
        }
    }

    /// Returns the contact time of all satellites combined, up to `now`.
    pub fn total_contact_time(&self, now: Mono) -> Duration {
        let contact_time = |(links, since, total): &(u32, Mono, Duration)| {
            *total + if *links > 0 { now.since(*since) } else { Duration::ZERO }
        };
        self.0.values().map(contact_time).sum()
    }
}
