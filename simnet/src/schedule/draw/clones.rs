//! Generates faults in which a machine is cloned, including its key. Clones are generated last, so that they
//! do not change the other faults of a seed.

use super::ScheduleGenerator;
use crate::schedule::{Action, Hosts, Kind};

/// Maximum number of clones in a run.
const CLONES_MAX: u64 = 3;

impl ScheduleGenerator<'_> {
    /// Adds events that clone hosts. Only hosts that keep their disks and keys and are never malicious are
    /// cloned. Hosts with the previous wire version are excluded: they do not report their start time, so
    /// neither the original nor the clone would exit.
    pub(super) fn add_clones(&mut self) {
        let o = self.options;
        if o.weight(Kind::Clone) == 0 || !self.rng.chance(o.kind_on_ppm) {
            return;
        }
        let mut reliable = self.reliable_hosts();
        reliable.retain(|host| !host.previous_version);
        // A clone's disk is discarded, and with it any job that only this node coordinates.
        for event in &self.events {
            if let Action::RunJob { stewards, .. } = &event.action
                && let [only] = &stewards[..]
            {
                reliable.retain(|host| host.name != *only);
            }
        }
        for n in 0..self.rng.between(1, CLONES_MAX) {
            let Some(original) = self.rng.pick(&reliable).cloned() else { return };
            let (node, clone_host) = (original.name.clone(), format!("clone-{n}"));
            let at = self.rng.between(o.quiet_s * 1_000, o.faults_s * 1_000);
            let end = at + self.rng.between(o.lasts_ms.0, o.lasts_ms.1);
            self.hosts.push(Hosts { name: clone_host.clone(), spare: true, ..original });
            self.add_event(Kind::Clone, at, Action::Clone { node: node.clone(), on: clone_host.clone() });
            self.add_event(Kind::Clone, end, Action::Crash(vec![clone_host]));
            // If the original started later than the clone, it has exited and must be restarted.
            self.add_event(Kind::Clone, end, Action::Start(vec![node]));
        }
    }
}
