//! The stability phase: after a period without faults, one node is killed and restarted. The churn that this
//! causes can only be checked while nothing else happens, which is rare in the fault phase.

use super::ActiveRun;
use crate::dice::Dice;
use std::time::Duration;

/// Random stream that selects the node to kill.
const VICTIM_STREAM: u64 = 22;
/// Time for which the killed node stays down. Churn is checked 30 s after a node fails.
const DOWNTIME: Duration = Duration::from_secs(40);

/// Returns the duration of the stability phase, excluding the final convergence.
pub(super) fn phase_duration(calm_s: u64) -> Duration {
    Duration::from_secs(calm_s) + DOWNTIME
}

impl ActiveRun {
    /// Runs without faults for `calm`, then kills and restarts one node. Returns the time that the mesh then
    /// takes to converge, or the reason why it did not.
    pub fn run_stability_phase(
        &mut self,
        calm: Duration,
        limit: Duration,
        seed: u64,
    ) -> Result<Duration, String> {
        self.cluster.run(calm);
        let candidates: Vec<usize> =
            self.cluster.up().map(|(i, _)| i).filter(|i| !self.cluster.is_satellite(*i)).collect();
        if let Some(&victim) = Dice::new(seed).child(VICTIM_STREAM).pick(&candidates) {
            self.cluster.kill(victim);
            self.cluster.run(DOWNTIME);
            self.cluster.boot(victim);
        }
        self.converge(limit)
    }
}
