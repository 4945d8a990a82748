//! Checks that a satellite is not declared overdue or lost merely because it is between contacts.
//!
//! The checker tracks when each satellite last had a link, and all contacts that the links allow. Before a
//! node declares a satellite overdue or lost, the contacts with running stations since that link must add up
//! to [`OVERDUE_AFTER`] or [`LOST_AFTER`] respectively, minus a tolerance for sampling error.

use crate::cluster::Cluster;
use crate::hooks::{Checker, Observed};
use orbweave_core::interface::{Event, EventKind, Output};
use orbweave_core::standing::{LOST_AFTER, OVERDUE_AFTER, SAMPLE};
use orbweave_model::Mono;
use std::collections::BTreeMap;
use std::time::Duration;

/// Tolerance for the contact time that a node computes for a satellite. Nodes find contact windows by
/// sampling, while this checker computes them exactly. Each of several passes may therefore appear up to one
/// sample interval longer at either end.
const CONTACT_TIME_TOLERANCE: Duration = Duration::from_secs(6 * SAMPLE.as_secs());

/// Checks that no satellite is declared overdue or lost while out of contact. See the [module](self).
#[derive(Debug, Default)]
pub struct Dark {
    /// For each satellite, its number of links and the time at which it last lost one.
    link_state_by_satellite: BTreeMap<usize, (u32, Mono)>,
}

impl Checker for Dark {
    fn name(&self) -> &'static str {
        "dark"
    }

    fn observe(&mut self, cluster: &Cluster, host: usize, event: &Observed<'_>) -> Result<(), String> {
        match event {
            Observed::Killed | Observed::Started => drop(self.link_state_by_satellite.remove(&host)),
            Observed::Output(Output::Notify(event)) if cluster.is_satellite(host) => {
                let (links, since) = self.link_state_by_satellite.entry(host).or_default();
                match event.kind {
                    EventKind::LinkUp => *links += 1,
                    EventKind::LinkDown => (*links, *since) = (links.saturating_sub(1), cluster.time),
                    _ => {}
                }
            }
            Observed::Output(Output::Notify(event)) if !cluster.is_controlled(host) => {
                let threshold = match event.kind {
                    EventKind::MemberSuspect => OVERDUE_AFTER,
                    EventKind::MemberDown => LOST_AFTER,
                    _ => return Ok(()),
                };
                return self.check_absence_report_justified(cluster, event, threshold);
            }
            _ => {}
        }
        Ok(())
    }
}

impl Dark {
    fn check_absence_report_justified(
        &self,
        cluster: &Cluster,
        event: &Event,
        threshold: Duration,
    ) -> Result<(), String> {
        let satellite = event.about.and_then(|id| cluster.host_of(&id)).filter(|i| cluster.is_satellite(*i));
        let Some(satellite) = satellite else { return Ok(()) };
        // If the satellite has crashed or restarted, only the links lost since then count.
        let (links, since) = self.link_state_by_satellite.get(&satellite).copied().unwrap_or_default();
        if links > 0 && cluster.hosts[satellite].is_up() {
            return Err(format!("{}, but the satellite has a link", event.text));
        }
        let reach = cluster.in_reach(satellite, since);
        if reach + CONTACT_TIME_TOLERANCE < threshold {
            return Err(format!(
                "{}, but the satellite was in reach of a ground station for only {reach:?} since its last \
                 link",
                event.text
            ));
        }
        Ok(())
    }
}

impl Cluster {
    /// Returns the total time since `since` during which a satellite was in contact with a running ground
    /// host of its island (an independent mesh within the run).
    pub fn in_reach(&self, satellite: usize, since: Mono) -> Duration {
        let mut all: Vec<(Mono, Mono)> = Vec::new();
        for (host, _) in self.on_land_in(self.island_by_host[satellite]) {
            if let Some(contacts) = self.links.route(satellite as u32, host as u32).model.contacts.as_ref() {
                let cut = |(begin, end): &(Mono, Mono)| ((*begin).max(since), (*end).min(self.time));
                all.extend(contacts.windows().iter().map(cut));
            }
        }
        let joined = crate::link::Contacts::new(all);
        joined.windows().iter().map(|(begin, end)| end.since(*begin)).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Run, Schedule};

    #[test]
    fn declaring_a_satellite_lost_between_contacts_is_a_violation() {
        let text = "name = \"x\"\n[[hosts]]\nname = \"gs\"\nplace = \"station\"\n[[hosts]]\nname = \"sat\"\nplace = \"orbit\"\n[sky]\nshell = { planes = 1, satellites-per-plane = 1, phasing = 0, inclination-deg = 0, altitude-km = 550 }\n";
        let mut schedule = Schedule::parse(text).expect("a scenario");
        // A station near the pole never sees a satellite in equatorial orbit.
        let pole = orbweave_core::link_plan::Site {
            latitude_microdeg: 89_000_000,
            longitude_microdeg: 0,
            altitude_m: 0,
            min_elevation_millideg: 0,
        };
        schedule.sky.as_mut().expect("a sky").sites = vec![pole];
        let mut cluster = Run::of(schedule, 1).into_cluster();
        cluster.run(Duration::from_secs(3_600));
        assert!(cluster.violations().is_empty(), "{:?}", cluster.violations());
        let false_report = Event::new(EventKind::MemberDown, "sat is lost").about(cluster.hosts[1].id);
        let output = Output::Notify(Box::new(false_report));
        let outcome = Dark::default().observe(&cluster, 0, &Observed::Output(&output));
        assert!(outcome.is_err_and(|why| why.contains("in reach of a ground station for only 0ns")));
    }
}
