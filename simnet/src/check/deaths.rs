//! Checks that no node is declared down without sufficient evidence.
//!
//! - If two nodes have run without interruption, on links without cuts or unusual loss, for
//!   [`STABLE_TIME_MIN`], neither declares the other down, regardless of any single member's verdict. Two
//!   malicious watchers of a node can get it declared down (see MEMBERSHIP.md).
//! - A single verdict from another node is never sufficient.
//! - A node that loses contact with more than half of its mesh first suspects that it is itself isolated (the
//!   state "self-doubt"), and declares no member down while in that state.

use super::knowledge::RecordSet;
use super::{Checker, Observed};
use crate::cluster::Cluster;
use orbweave_core::{Event, EventKind, Output};
use orbweave_model::{Mono, NodeId};
use orbweave_state::membership::MemberState;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a node and its links must have been free of faults before declaring the node down counts as a
/// violation. This exceeds the time that the two sides of a partition take to reconnect.
pub const STABLE_TIME_MIN: Duration = Duration::from_secs(45);
/// Time after a node starts to suspect its own isolation during which it may declare many members down. The
/// suspicion lasts at most 20 s; the node then evaluates all members that stayed silent.
const ISOLATION_GRACE_PERIOD: Duration = Duration::from_secs(60);
/// Time window over which this checker counts the members that a node declares down. Slightly shorter than
/// the window that the node itself uses.
const MEMBER_LOSS_WINDOW: Duration = Duration::from_secs(25);
/// Minimum mesh size at which a node that loses most of its peers must suspect its own isolation.
const ISOLATION_MEMBERS_MIN: usize = 4;

/// Checks that no node is declared down without sufficient evidence. See the [module](self).
#[derive(Debug, Default)]
pub struct Deaths {
    /// The members that each host recently declared down, and when.
    declared_down: BTreeMap<usize, BTreeMap<NodeId, Mono>>,
    /// For each host, when it last started to suspect its own isolation, and whether it still does.
    isolation_suspicions: BTreeMap<usize, (Mono, bool)>,
    /// Hosts that left gracefully.
    departed_hosts: BTreeSet<usize>,
    /// When each host was declared down on the verdicts of two colluding watchers.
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
                self.declared_down.remove(&host);
                self.isolation_suspicions.remove(&host);
            }
            Observed::Output(Output::Notify(event)) if !cluster.is_controlled(host) => match event.kind {
                EventKind::SelfDoubt => drop(self.isolation_suspicions.insert(host, (cluster.time, true))),
                EventKind::SelfDoubtOver => {
                    if let Some((_, is_active)) = self.isolation_suspicions.get_mut(&host) {
                        *is_active = false;
                    }
                }
                EventKind::MemberDown
                    if !self.departed_hosts.contains(&host)
                        && event.cause.as_deref() != Some("it announced its shutdown") =>
                {
                    self.check_down_node_had_fault(cluster, host, event)?;
                    check_multiple_verdicts(cluster, host, event)?;
                    return self.check_suspected_isolation(cluster, host, event);
                }
                _ => {}
            },
            _ => {}
        }
        Ok(())
    }
}

impl Deaths {
    /// Checks that a node that `host` declared down was recently affected by a fault, and so is not a healthy
    /// node.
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
            cluster.uptime_without_duplicate(dead),
            cluster.uptime_without_duplicate(host),
        ];
        let cause = event.cause.as_deref().unwrap_or_default();
        // A watcher that the victim rejects as revoked correctly finds the victim silent.
        let authority = cluster.authority_on_host(dead, RecordSet::WithPending);
        let is_revoked = |i: usize| {
            let key = cluster.hosts[i].id.into();
            authority.as_ref().is_some_and(|authority| authority.is_revoked(&key))
        };
        // A watcher whose links were taken over by its clone receives no heartbeats, and reports that.
        let unreliable_watchers = cause.split([' ', ',']).filter(|word| {
            let witness = cluster.hosts.iter().position(|h| h.name == *word);
            witness.is_some_and(|i| {
                cluster.is_controlled(i) || is_revoked(i) || cluster.has_running_duplicate(i)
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
    fn check_suspected_isolation(
        &mut self,
        cluster: &Cluster,
        host: usize,
        event: &Event,
    ) -> Result<(), String> {
        let (Some(node), Some(dead)) = (cluster.hosts[host].node.as_ref(), event.about) else {
            return Ok(());
        };
        let doubt = self.isolation_suspicions.get(&host);
        if doubt.is_some_and(|(_, on)| *on) {
            return Err(format!(
                "the node suspects that it is isolated, but declared a member down: {}",
                event.text
            ));
        }
        let all = self.declared_down.entry(host).or_default();
        all.insert(dead, cluster.time);
        all.retain(|other, at| {
            cluster.time.since(*at) <= MEMBER_LOSS_WINDOW && node.member_state(*other) == MemberState::Down
        });
        // Members declared down together are already missing from the alive count, so add them back.
        let others = node.alive_count().saturating_sub(1) + all.len();
        let explained = doubt.is_some_and(|(since, _)| cluster.time.since(*since) <= ISOLATION_GRACE_PERIOD);
        if others + 1 >= ISOLATION_MEMBERS_MIN && all.len() > others / 2 && !explained {
            let count = all.len();
            return Err(format!(
                "the node declared {count} of {others} peers down without entering self-doubt"
            ));
        }
        Ok(())
    }
}

/// Checks that a host does not declare a member down on a single verdict from another node. One watcher
/// suffices only if it is the host itself and no other watcher is reachable.
fn check_multiple_verdicts(cluster: &Cluster, host: usize, event: &Event) -> Result<(), String> {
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
