//! Checks that no node is declared down without sufficient evidence.
//!
//! - If two nodes have run without interruption, on links without cuts or unusual loss, for
//!   [`STABLE_TIME_MIN`], neither declares the other down, regardless of any single member's verdict. Two
//!   malicious watchers of a node can get it declared down (see MEMBERSHIP.md).
//! - A single verdict from another node is never sufficient.
//! - A node that loses contact with more than half of its mesh first suspects that it is itself isolated (the
//!   state "self-doubt"), and declares no member down while in that state.

use super::knowledge::RecordScope;
use crate::cluster::Cluster;
use crate::hooks::{Checker, Observed};
use orbweave_core::interface::{Event, EventKind, Output};
use orbweave_model::{Mono, NodeId};
use orbweave_state::membership::MemberState;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Minimum fault-free time of a node and its links, after which declaring the node down is a violation. It
/// exceeds the time that the two sides of a partition take to reconnect.
pub const STABLE_TIME_MIN: Duration = Duration::from_secs(45);
/// Period in which a node may declare many members down, measured from when it starts to suspect that it is
/// isolated. The suspicion lasts at most 20 s; the node then evaluates all members that stayed silent.
const ISOLATION_GRACE_PERIOD: Duration = Duration::from_secs(60);
/// Time window over which this checker counts the members that a node declares down. Slightly shorter than
/// the window that the node itself uses.
const DECLARED_DOWN_COUNT_WINDOW: Duration = Duration::from_secs(25);
/// Time that a node needs to regain the links that its clone took over, once the clone has exited.
const RELINK_TIME_MAX: Duration = Duration::from_secs(5);
/// Minimum mesh size for the isolation check. In a mesh of at least this size, a node that loses most of its
/// peers must suspect that it is isolated.
const ISOLATION_CHECK_MEMBERS_MIN: usize = 4;

/// Checks that no node is declared down without sufficient evidence. See the [module](self).
#[derive(Debug, Default)]
pub struct Deaths {
    /// The members that each host recently declared down, and when.
    declared_down_by_host: BTreeMap<usize, BTreeMap<NodeId, Mono>>,
    /// For each host, when it last started to suspect its own isolation, and whether it still does.
    self_doubt_by_host: BTreeMap<usize, (Mono, bool)>,
    /// Hosts that left gracefully.
    departed_hosts: BTreeSet<usize>,
    /// The time at which each host was wrongly declared down because two of its watchers (heartbeat monitors)
    /// colluded.
    falsely_accused_at: BTreeMap<usize, Mono>,
}

impl Checker for Deaths {
    fn name(&self) -> &'static str {
        "deaths"
    }

    fn observe(&mut self, cluster: &Cluster, host: usize, event: &Observed<'_>) -> Result<(), String> {
        match event {
            Observed::Leaving => drop(self.departed_hosts.insert(host)),
            Observed::Started => {
                self.departed_hosts.remove(&host);
                self.declared_down_by_host.remove(&host);
                self.self_doubt_by_host.remove(&host);
            }
            Observed::Output(Output::Notify(event)) if !cluster.is_controlled(host) => match event.kind {
                EventKind::SelfDoubt => drop(self.self_doubt_by_host.insert(host, (cluster.time, true))),
                EventKind::SelfDoubtOver => {
                    if let Some((_, is_active)) = self.self_doubt_by_host.get_mut(&host) {
                        *is_active = false;
                    }
                }
                EventKind::MemberDown
                    if !self.departed_hosts.contains(&host)
                        && event.cause.as_deref() != Some("it announced its shutdown") =>
                {
                    self.check_down_node_had_fault(cluster, host, event)?;
                    check_enough_failure_reports(cluster, host, event)?;
                    return self.check_none_declared_down_while_isolated(cluster, host, event);
                }
                _ => {}
            },
            _ => {}
        }
        Ok(())
    }
}

impl Deaths {
    /// Checks that `host` did not declare a healthy node down: a fault must have affected that node recently.
    fn check_down_node_had_fault(
        &mut self,
        cluster: &Cluster,
        host: usize,
        event: &Event,
    ) -> Result<(), String> {
        let Some(dead) = event.about.and_then(|id| cluster.host_of(&id)) else { return Ok(()) };
        if self.departed_hosts.contains(&dead) || cluster.is_controlled(dead) {
            return Ok(());
        }
        let stable_times = [
            cluster.time_since_link_fault(),
            cluster.time_since_link_degradation(),
            cluster.uptime_as_sole_key_holder(dead),
            cluster.uptime_as_sole_key_holder(host),
        ];
        let cause = event.cause.as_deref().unwrap_or_default();
        // A watcher that the victim rejects as revoked correctly finds the victim silent.
        let authority = cluster.authority_on_host(dead, RecordScope::DurableAndPending);
        let is_revoked = |i: usize| {
            let key = cluster.hosts[i].id.into();
            authority.as_ref().is_some_and(|authority| authority.is_revoked(&key))
        };
        // A watcher whose links were taken over by its clone receives no heartbeats, and reports that.
        let unreliable_watchers = cause.split([' ', ',']).filter(|word| {
            let witness = cluster.hosts.iter().position(|h| h.name == *word);
            witness.is_some_and(|i| {
                cluster.is_controlled(i) || is_revoked(i) || cluster.had_duplicate_within(i, RELINK_TIME_MAX)
            })
        });
        if unreliable_watchers.count() > 1 {
            self.falsely_accused_at.insert(dead, cluster.time);
            return Ok(());
        }
        // Nodes that accepted the false verdicts do not respond to the accused node.
        let was_falsely_accused = |i: usize| {
            self.falsely_accused_at.get(&i).is_some_and(|at| cluster.time.since(*at) < STABLE_TIME_MIN)
        };
        if stable_times.iter().any(|stable_for| *stable_for < STABLE_TIME_MIN)
            || !cluster.connected(host, dead)
            || was_falsely_accused(host)
            || was_falsely_accused(dead)
        {
            return Ok(());
        }
        let name = &cluster.hosts[dead].name;
        Err(format!("the node declared {name} down, although that member is healthy: {cause}"))
    }

    /// Checks that a host does not declare members down while it suspects, or should suspect, that it is
    /// isolated.
    fn check_none_declared_down_while_isolated(
        &mut self,
        cluster: &Cluster,
        host: usize,
        event: &Event,
    ) -> Result<(), String> {
        let (Some(node), Some(dead)) = (cluster.hosts[host].node.as_ref(), event.about) else {
            return Ok(());
        };
        let doubt = self.self_doubt_by_host.get(&host);
        if doubt.is_some_and(|(_, on)| *on) {
            return Err(format!(
                "the node suspects that it is isolated, but declared a member down: {}",
                event.text
            ));
        }
        let all = self.declared_down_by_host.entry(host).or_default();
        all.insert(dead, cluster.time);
        all.retain(|other, at| {
            cluster.time.since(*at) <= DECLARED_DOWN_COUNT_WINDOW
                && node.member_state(*other) == MemberState::Down
        });
        // Members declared down together are already missing from the alive count, so add them back.
        let others = node.alive_count().saturating_sub(1) + all.len();
        let explained = doubt.is_some_and(|(since, _)| cluster.time.since(*since) <= ISOLATION_GRACE_PERIOD);
        if others + 1 >= ISOLATION_CHECK_MEMBERS_MIN && all.len() > others / 2 && !explained {
            let count = all.len();
            return Err(format!(
                "the node declared {count} of {others} peers down without entering self-doubt"
            ));
        }
        Ok(())
    }
}

/// Checks that a host does not declare a member down on the failure report (verdict) of just one other node.
/// A single report suffices only if it is the host's own, and no other watcher of the member is reachable.
fn check_enough_failure_reports(cluster: &Cluster, host: usize, event: &Event) -> Result<(), String> {
    let cause = event.cause.as_deref().unwrap_or_default();
    let Some(watchers) = cause.strip_prefix("its watchers ").and_then(|rest| rest.strip_suffix(" agree"))
    else {
        return Ok(());
    };
    let mut names = watchers.split(", ");
    // A clone has the name of its original.
    let own = cluster.host_of(&cluster.hosts[host].id).unwrap_or(host);
    match (names.next(), names.next()) {
        (Some(one), None) if one != cluster.hosts[own].name => {
            Err(format!("{}, but only one watcher reported it: {one}", event.text))
        }
        _ => Ok(()),
    }
}
