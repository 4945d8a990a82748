//! Checks that no node is declared down without sufficient evidence.
//!
//! - If two nodes have run without interruption, on links without cuts or unusual loss, for
//!   [`STABLE_TIME_MIN`], neither declares the other down, regardless of any single member's verdict. Two
//!   malicious watchers of a node can get it declared down (see MEMBERSHIP.md).
//! - A single verdict from another node is never sufficient.
//! - A node that loses more than half of its mesh first enters self-doubt, and declares no member down while
//!   in that state.

use super::knowledge::RecordSet;
use super::{Checker, Observed};
use crate::cluster::Cluster;
use orbweave_core::{Event, EventKind, Output};
use orbweave_model::{Mono, NodeId};
use orbweave_state::membership::MemberState;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Fault-free time after which a node must not be declared down. Longer than the two sides of a partition
/// take to reconnect.
pub const STABLE_TIME_MIN: Duration = Duration::from_secs(45);
/// Time after the start of self-doubt during which declaring many members down is acceptable. Self-doubt
/// lasts at most 20 s; the node then evaluates all members that stayed silent.
const SELF_DOUBT_GRACE: Duration = Duration::from_secs(60);
/// Window over which lost members are counted. Slightly shorter than the node's own window.
const LOSS_WINDOW: Duration = Duration::from_secs(25);
/// Minimum mesh size at which self-doubt applies.
const MEMBERS_MIN: usize = 4;

/// Checks that no node is declared down without sufficient evidence. See the [module](self).
#[derive(Debug, Default)]
pub struct Deaths {
    /// The members that each host recently declared down, and when.
    declared_down: BTreeMap<usize, BTreeMap<NodeId, Mono>>,
    /// When each host last entered self-doubt, and whether it is still in that state.
    doubts: BTreeMap<usize, (Mono, bool)>,
    /// Hosts that left gracefully.
    departed: BTreeSet<usize>,
    /// When each host was declared down on the verdicts of two colluding watchers.
    falsely_accused_at: BTreeMap<usize, Mono>,
}

impl Checker for Deaths {
    fn name(&self) -> &'static str {
        "deaths"
    }

    fn observe(&mut self, cluster: &Cluster, host: usize, event: &Observed<'_>) -> Result<(), String> {
        match event {
            Observed::Leaving => drop(self.departed.insert(host)),
            Observed::Started => {
                self.departed.remove(&host);
                self.declared_down.remove(&host);
                self.doubts.remove(&host);
            }
            Observed::Output(Output::Notify(event)) if !cluster.is_controlled(host) => match event.kind {
                EventKind::SelfDoubt => drop(self.doubts.insert(host, (cluster.time, true))),
                EventKind::SelfDoubtOver => {
                    if let Some((_, is_active)) = self.doubts.get_mut(&host) {
                        *is_active = false;
                    }
                }
                EventKind::MemberDown
                    if !self.departed.contains(&host)
                        && event.cause.as_deref() != Some("it said goodbye") =>
                {
                    self.check_not_healthy(cluster, host, event)?;
                    check_multiple_verdicts(cluster, host, event)?;
                    return self.check_self_doubt(cluster, host, event);
                }
                _ => {}
            },
            _ => {}
        }
        Ok(())
    }
}

impl Deaths {
    /// Checks that the node declared down has recently been affected by a fault.
    fn check_not_healthy(&mut self, cluster: &Cluster, host: usize, event: &Event) -> Result<(), String> {
        let Some(dead) = event.about.and_then(|id| cluster.host_of(&id)) else { return Ok(()) };
        if self.departed.contains(&dead) || cluster.is_controlled(dead) {
            return Ok(());
        }
        let stable_times = [
            cluster.time_since_link_fault(),
            cluster.time_since_degradation(),
            cluster.uptime_without_duplicate(dead),
            cluster.uptime_without_duplicate(host),
        ];
        let cause = event.cause.as_deref().unwrap_or_default();
        // A watcher that the victim rejects as revoked correctly finds the victim silent.
        let authority = cluster.authority_at(dead, RecordSet::WithPending);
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

    /// Checks that a host does not declare members down while it is, or should be, in self-doubt.
    fn check_self_doubt(&mut self, cluster: &Cluster, host: usize, event: &Event) -> Result<(), String> {
        let (Some(node), Some(dead)) = (cluster.hosts[host].node.as_ref(), event.about) else {
            return Ok(());
        };
        let doubt = self.doubts.get(&host);
        if doubt.is_some_and(|(_, on)| *on) {
            return Err(format!("the node is in self-doubt, but declared a member down: {}", event.text));
        }
        let all = self.declared_down.entry(host).or_default();
        all.insert(dead, cluster.time);
        all.retain(|other, at| {
            cluster.time.since(*at) <= LOSS_WINDOW && node.member_state(*other) == MemberState::Down
        });
        // Members declared down together are already missing from the alive count, so add them back.
        let others = node.alive_count().saturating_sub(1) + all.len();
        let explained = doubt.is_some_and(|(since, _)| cluster.time.since(*since) <= SELF_DOUBT_GRACE);
        if others + 1 >= MEMBERS_MIN && all.len() > others / 2 && !explained {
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
