//! Checks that a placer does not offer a slot that its records show as held.
//!
//! A placer acts on timers. If the slot has a holder again when a timer fires, the timer must do nothing. The
//! check uses the claims on the placer's disk whose holders the placer sees as alive. A draining claim does
//! not hold a slot, and a slot that should move to another node is offered on purpose.

use super::knowledge::RecordScope;
use super::yielding::HostView;
use crate::cluster::Cluster;
use crate::hooks::{Checker, Observed};
use orbweave_core::claim::Claim;
use orbweave_core::interface::{Event, EventKind, Output};
use orbweave_model::NodeId;
use orbweave_scheduler::rivals::Phase;

/// Checks that no placer offers a slot that is known to be held. See the [module](self).
#[derive(Debug, Default)]
pub struct Offers {
    /// Offers that are checked once the node has emitted all its outputs. By then, the records that caused
    /// the offers are at least pending on the node's disk.
    pending_offers: Vec<Event>,
}

impl Checker for Offers {
    fn name(&self) -> &'static str {
        "offers"
    }

    fn reads_messages(&self) -> bool {
        false
    }

    fn observe(&mut self, cluster: &Cluster, host: usize, event: &Observed<'_>) -> Result<(), String> {
        match event {
            Observed::Output(Output::Notify(event))
                if event.kind == EventKind::OfferSent && !cluster.is_controlled(host) =>
            {
                self.pending_offers.push(Event::clone(event));
                Ok(())
            }
            Observed::Settled => self
                .pending_offers
                .drain(..)
                .try_for_each(|offer| check_offered_slot_not_held(cluster, host, &offer)),
            _ => Ok(()),
        }
    }
}

fn check_offered_slot_not_held(cluster: &Cluster, host: usize, offer: &Event) -> Result<(), String> {
    let (Some(workload), Some(slot)) = (&offer.workload, offer.slot) else { return Ok(()) };
    let Some(node) = cluster.hosts[host].node.as_ref() else { return Ok(()) };
    let holders = |record_set| -> Vec<NodeId> {
        let Some(authority) = cluster.authority_on_host(host, record_set) else { return Vec::new() };
        let Some(spec) = cluster.effective_spec_on_host(host, record_set, workload.as_str(), &authority)
        else {
            return Vec::new();
        };
        let view = HostView { cluster, host_index: host, record_scope: record_set, authority: &authority };
        let claims = cluster.peer_claims_on_host(host, record_set, workload.as_str());
        let holds = |(holder, claim): &(NodeId, Claim)| {
            claim.at(slot).is_some_and(|range| range.phase != Phase::Draining)
                && node.sees_alive(*holder)
                && !view.should_yield(workload.as_str(), slot, *holder, &spec)
        };
        claims.iter().filter(|peer_claim| holds(peer_claim)).map(|(holder, _)| *holder).collect()
    };
    // A pending write may add a claim that is not yet in effect, or remove one, so require the claim in both
    // sets.
    let latest_holders = holders(RecordScope::DurableAndPending);
    match holders(RecordScope::Durable).into_iter().find(|holder| latest_holders.contains(holder)) {
        None => Ok(()),
        Some(holder) => Err(format!("{}, which it knows to be held by {}", offer.text, node.name(holder))),
    }
}
