//! Formats voter changes for the event log.

use crate::cluster::Cluster;
use orbweave_core::durability::VoterReport;
use orbweave_state::record::RecordKind;
use std::fmt::Write as _;

/// Appends host `i`'s view of a workload's voters to `trace`. Does nothing unless `record` is the host's own
/// roster, in which it publishes its part in a change of voters.
pub(super) fn log_voters(trace: &mut String, cluster: &Cluster, i: usize, record: &[u8]) {
    let host = &cluster.hosts[i];
    let Some(record) = cluster.read(record).filter(|record| record.id().author == host.id.into()) else {
        return;
    };
    let workload = record.id().key.parse().ok().filter(|_| record.id().kind == RecordKind::ROSTER);
    let Some(group) = workload.and_then(|name| host.node.as_ref()?.voter_group_report(&name)) else { return };
    let list = |voters: &[VoterReport]| {
        let voter = |voter: &VoterReport| {
            let name = cluster.host_of(&voter.node).map_or(&voter.name, |i| &cluster.hosts[i].name);
            format!("{name} {:?}", voter.state)
        };
        voters.iter().map(voter).collect::<Vec<_>>().join(", ")
    };
    let next = group
        .voter_change
        .filter(|change| !change.is_decided)
        .map(|change| format!("; next: {}", list(&change.new_voters)));
    let obstacle = group.obstacle.map(|obstacle| format!("; {obstacle:?}"));
    // Writing to a string never fails.
    let _ = writeln!(
        trace,
        "{:10.3} {} Voters: set {} of {}: {}{}",
        cluster.time().as_secs_f64(),
        host.name,
        group.voter_set_id.number(),
        group.workload,
        list(&group.voters),
        next.or(obstacle).unwrap_or_default(),
    );
}
