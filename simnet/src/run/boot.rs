//! Builds the cluster for a schedule.

use crate::clock::ClockModel;
use crate::cluster::Cluster;
use crate::fault::Faults;
use crate::host::HostOptions;
use crate::link::{LinkModel, Loss, RoundTrips, Sites, Topology, Uniform};
use crate::schedule::{Hosts, Medium, Net, Schedule};
use orbweave_model::Labels;
use std::sync::Arc;
use std::time::Duration;

/// Builds the schedule's hosts and links. No host is started yet.
pub(super) fn build_cluster(schedule: &Schedule, seed: u64) -> Cluster {
    let plans = super::satellites::contact_plans(schedule);
    let mut hosts: Vec<HostOptions> = Vec::new();
    let mut site = Vec::new();
    for group in &schedule.hosts {
        for (k, name) in (0..).zip(group.names()) {
            let plan = plans[hosts.len()].clone();
            hosts.push(HostOptions { plan, ..host_options(group, k, name) });
            site.push(group.site_of(k));
        }
    }
    let net = &schedule.links;
    let defaults = Faults::default();
    let gossip = if net.gossip { defaults.gossip } else { None };
    let faults = Faults { link: link_model(net.inside), gossip, ..defaults };
    let links = super::satellites::add_satellite_links(schedule, &plans, build_topology(net, site));
    let mut cluster = Cluster::across(links, hosts, seed, faults);
    cluster.preload_satellite_records();
    cluster
}

/// Starts every host except the spare hosts, which stay off until an event starts them.
pub(super) fn start_initial_hosts(cluster: &mut Cluster, schedule: &Schedule) {
    let spare = schedule.hosts.iter().flat_map(|group| group.names().into_iter().map(|_| group.spare));
    for (i, spare) in spare.enumerate() {
        if !spare {
            cluster.join(i);
        }
    }
}

fn host_options(group: &Hosts, k: u32, name: String) -> HostOptions {
    let label = |(key, value): (&String, &String)| format!("{key}={value}").parse().ok();
    let labels: Labels = group.labels.iter().filter_map(label).collect();
    let mut options = HostOptions {
        name: Some(name),
        labels,
        clock: ClockModel { skew_ms: group.skew_ms, drift_ppm: group.drift_ppm },
        previous_version: group.previous_version,
        island: group.island_of(k),
        ..HostOptions::default()
    };
    let zone = group.zone_of(k);
    if !zone.is_empty() {
        options.zone = zone;
    }
    if let Some(hours) = group.certified_hours_ago {
        options.certified_ago = Duration::from_secs(u64::from(hours) * 3_600);
    }
    if let Some(cpu_milli) = group.cpu_milli {
        options.capacity.cpu_milli = cpu_milli;
    }
    options.capacity.power_milliwatt = group.power_milliwatt;
    if let Some(instances) = group.instances {
        options.capacity.instances = instances;
    }
    options
}

fn link_model(medium: Medium) -> LinkModel {
    match medium {
        Medium::Lan => LinkModel::lan(),
        Medium::Wan => LinkModel::wan(),
        Medium::Orbit => LinkModel::orbit(),
    }
}

fn build_topology(net: &Net, site: Vec<u32>) -> Box<dyn Topology> {
    let inside = link_model(net.inside);
    let mut between = link_model(net.between);
    if let Some(ppm) = net.loss_ppm {
        between = between.loss(Loss::independent(ppm));
    }
    if net.matrix.is_some() {
        let (inside, between) = (Arc::new(inside), Arc::new(between.delay(Duration::ZERO)));
        let sites = (net.round_trip_us.len() as u64).isqrt() as usize;
        return Box::new(RoundTrips {
            site,
            sites,
            round_trip_us: net.round_trip_us.clone(),
            inside,
            between,
        });
    }
    if net.between_ms > 0 {
        between = between.delay(Duration::from_millis(net.between_ms));
    }
    if site.iter().all(|s| *s == site[0]) {
        return Box::new(Uniform::new(inside));
    }
    Box::new(Sites { site, inside: Arc::new(inside), between: Arc::new(between) })
}
