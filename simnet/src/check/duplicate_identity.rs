//! Checks that when two processes run with the same key, the one that started later exits.
//!
//! The check applies only when the two processes can detect each other. This requires that, for
//! [`DUPLICATE_EXIT_TIMEOUT`], neither was frozen or had a failing disk, another node in their zone was running, no
//! host was malicious, and no link was degraded. In addition, the last link cut must be long enough ago for
//! nodes to have reconnected.

use crate::cluster::Cluster;
use crate::hooks::{Checker, Observed};
use orbweave_model::NodeId;
use std::collections::BTreeSet;
use std::time::Duration;

/// Maximum time that two processes with the same key may both run.
pub const DUPLICATE_EXIT_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum time for partitioned nodes to reconnect.
const RECONNECT_TIME_MAX: Duration = Duration::from_secs(90);

/// Checks that the newer of two processes with the same key exits. See the [module](self).
#[derive(Debug, Default)]
pub struct Twins {
    /// Node ids for which a violation has already been reported.
    nodes_with_reported_violation: BTreeSet<NodeId>,
}

impl Checker for Twins {
    fn name(&self) -> &'static str {
        "twins"
    }

    fn reads_messages(&self) -> bool {
        false
    }

    fn observe(&mut self, cluster: &Cluster, host: usize, event: &Observed<'_>) -> Result<(), String> {
        let Some(duplicate) =
            cluster.other_host_with_same_key(host).filter(|_| matches!(event, Observed::Settled))
        else {
            return Ok(());
        };
        let is_healthy = |i: usize| {
            let host = &cluster.hosts[i];
            cluster.uptime(i) >= DUPLICATE_EXIT_TIMEOUT && !host.disk_full && host.slow_disk.is_none()
        };
        let zone = &cluster.hosts[host].options.zone;
        let mut others = cluster.on_land_of(cluster.island_by_host[host], zone);
        if is_healthy(host)
            && is_healthy(duplicate)
            && cluster.is_honest()
            && cluster.time_since_link_fault() >= RECONNECT_TIME_MAX
            && cluster.time_since_link_degradation() >= DUPLICATE_EXIT_TIMEOUT
            && others.any(|(i, _)| i != host && i != duplicate && is_healthy(i))
            && self.nodes_with_reported_violation.insert(cluster.hosts[host].id)
        {
            return Err(format!(
                "{} has the same key as this node, and both are still running",
                cluster.hosts[duplicate].name
            ));
        }
        Ok(())
    }
}
