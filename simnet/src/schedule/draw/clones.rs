//! Generates machine clones. They are generated after all other faults, so that they do not change those
//! faults.

use super::ScheduleGenerator;
use crate::schedule::{Action, Hosts, Kind};

/// Maximum number of clones in a run.
const CLONES_MAX: u64 = 3;

impl ScheduleGenerator<'_> {
    /// Adds clones of hosts that keep their disks and keys and are never malicious. Hosts of the previous
    /// version are excluded: they do not report their start time, so neither duplicate would exit.
    pub(super) fn add_clones(&mut self) {
        let o = self.options;
        if o.weight(Kind::Clone) == 0 || !self.dice.chance(o.kind_on_ppm) {
            return;
        }
        let mut reliable = self.reliable_hosts();
        reliable.retain(|host| !host.previous_version);
        for n in 0..self.dice.between(1, CLONES_MAX) {
            let Some(original) = self.dice.pick(&reliable).cloned() else { return };
            let (node, clone_host) = (original.name.clone(), format!("clone-{n}"));
            let at = self.dice.between(o.quiet_s * 1_000, o.faults_s * 1_000);
            let end = at + self.dice.between(o.lasts_ms.0, o.lasts_ms.1);
            self.hosts.push(Hosts { name: clone_host.clone(), spare: true, ..original });
            self.add_event(Kind::Clone, at, Action::Clone { node: node.clone(), on: clone_host.clone() });
            self.add_event(Kind::Clone, end, Action::Crash(vec![clone_host]));
            // If the original started later than the clone, it has exited and must be restarted.
            self.add_event(Kind::Clone, end, Action::Start(vec![node]));
        }
    }
}
