//! The stability phase: after a period without faults, one node is killed and restarted. The number of
//! replicas that move as a result can only be checked while nothing else happens, which is rare in the fault
//! phase.

use super::ActiveRun;
use crate::dice::Dice;
use std::time::Duration;

/// Id of the random number stream that selects the node to kill.
const KILL_RNG_STREAM: u64 = 22;
/// Time for which the killed node stays down. It exceeds 30 s because the number of moved replicas is checked
/// 30 s after a node fails.
const KILLED_NODE_DOWNTIME: Duration = Duration::from_secs(40);

/// Returns the duration of the stability phase, excluding the final convergence.
pub(super) fn stability_phase_duration(calm_s: u64) -> Duration {
    Duration::from_secs(calm_s) + KILLED_NODE_DOWNTIME
}

impl ActiveRun {
    /// Runs without faults for `fault_free_time`, then kills and restarts one node. Returns the time that the
    /// mesh then takes to converge, or the reason why it did not converge.
    pub fn run_stability_phase(
        &mut self,
        fault_free_time: Duration,
        limit: Duration,
        seed: u64,
    ) -> Result<Duration, String> {
        self.cluster.run(fault_free_time);
        let candidates: Vec<usize> =
            self.cluster.up().map(|(i, _)| i).filter(|i| !self.cluster.is_satellite(*i)).collect();
        if let Some(&victim) = Dice::new(seed).child(KILL_RNG_STREAM).pick(&candidates) {
            self.cluster.kill(victim);
            self.cluster.run(KILLED_NODE_DOWNTIME);
            self.cluster.boot(victim);
        }
        self.run_until_converged(limit)
    }
}
