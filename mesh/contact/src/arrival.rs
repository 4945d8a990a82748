//! Earliest-arrival routing over a contact plan (Araniti et al., "Contact graph routing in DTN space
//! networks: overview, enhancements and performance", IEEE Communications Magazine, 2015).
//!
//! A contact is a FIFO channel. A shipment waits for the contact to start and for earlier reservations, must
//! be fully sent before the contact ends, and then travels at the speed of light. Reaching such a channel
//! earlier never leads to a later arrival, so Dijkstra's algorithm over nodes is exact. Each contact's
//! maximum delay is used, so that nothing arrives later than predicted.

use crate::plan::{ContactPlan, Micros, PlannedContact, contacts_ending_after};
use orbweave_model::Wall;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use thiserror::Error;

/// Data to be routed from one node to another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shipment<I> {
    /// Source node.
    pub from: I,
    /// Destination node.
    pub to: I,
    /// Size of the data to be routed, in bytes.
    pub bytes: u64,
    /// Earliest departure time.
    pub ready: Wall,
    /// Latest acceptable arrival time.
    pub deadline: Wall,
}

/// One step of a route: the transmission of the data from one node to the next during a single contact.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hop<I> {
    /// Sending node.
    pub from: I,
    /// Receiving node.
    pub to: I,
    /// Start time of the contact that this hop uses. The start time distinguishes the contact from others
    /// between the same two nodes.
    pub contact_begins: Wall,
    /// Time at which the first byte is sent.
    pub starts: Micros,
    /// Time at which the last byte has been sent.
    pub sent: Micros,
    /// Time at which the last byte arrives.
    pub arrives: Micros,
}

/// The sequence of hops by which data travels from its source to its destination over scheduled contacts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route<I> {
    /// The route's hops, from source to destination. Empty if the source is the destination.
    pub hops: Vec<Hop<I>>,
    /// Time at which all of the routed data has reached the destination.
    pub arrives: Micros,
    /// The hop with the least capacity, or `None` if there are no hops.
    pub bottleneck: Option<Bottleneck>,
}

/// The hop of a route with the least remaining capacity. Each hop's capacity is measured from the time at
/// which it starts to send the routed data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bottleneck {
    /// Index of the hop in [`Route::hops`].
    pub hop: usize,
    /// Number of bytes that the hop's contact can still carry, including the bytes being routed.
    pub bytes: u64,
}

impl<I: Ord + Clone> ContactPlan<I> {
    /// Returns the route with the earliest arrival, breaking ties by the fewest hops. Returns `None` if the
    /// shipment cannot arrive by its deadline.
    pub fn earliest_arrival(&self, shipment: &Shipment<I>) -> Option<Route<I>> {
        let deadline = Micros::from(shipment.deadline);
        let ready = Micros::from(shipment.ready);
        // The best arrival time and hop count found for each node, and the last hop of that route.
        let mut best: BTreeMap<&I, (Micros, u32)> = BTreeMap::from([(&shipment.from, (ready, 0))]);
        let mut last_hops: BTreeMap<&I, Hop<I>> = BTreeMap::new();
        let mut visited = BTreeSet::new();
        let mut queue = BinaryHeap::from([Reverse((ready, 0_u32, &shipment.from))]);
        while let Some(Reverse((at, hops, node))) = queue.pop() {
            if at > deadline {
                return None;
            }
            if *node == shipment.to {
                return Some(self.build_route(shipment, at, last_hops));
            }
            if !visited.insert(node) {
                continue;
            }
            for (next, by_start) in self.contacts.get(node).into_iter().flatten() {
                if visited.contains(next) {
                    continue;
                }
                for planned in contacts_ending_after(by_start, Wall(at.0 / 1_000)) {
                    let known = best.get(next).copied().unwrap_or((deadline.saturating_add_us(1), 0));
                    if Micros::from(planned.window.begins) > known.0 {
                        break;
                    }
                    let Some(transmission) = planned.plan_transmission(at, shipment.bytes) else { continue };
                    if (transmission.arrival_time, hops + 1) < known {
                        best.insert(next, (transmission.arrival_time, hops + 1));
                        last_hops.insert(next, transmission.to_hop(node, next, planned));
                        queue.push(Reverse((transmission.arrival_time, hops + 1, next)));
                    }
                }
            }
        }
        None
    }

    /// Reserves transmission time on every hop of a route. On error, nothing is reserved.
    pub fn reserve(&mut self, shipment: &Shipment<I>, route: &Route<I>) -> Result<(), ReserveError> {
        for (hop, route_hop) in route.hops.iter().enumerate() {
            let planned = self.contact_for_hop(route_hop).ok_or(ReserveError::Gone { hop })?;
            let transmission = planned.plan_transmission(route_hop.starts, shipment.bytes);
            if transmission.is_none_or(|s| s.send_start != route_hop.starts || s.send_end > route_hop.sent) {
                return Err(ReserveError::Taken { hop });
            }
        }
        for route_hop in &route.hops {
            let by_start =
                self.contacts.get_mut(&route_hop.from).and_then(|by_to| by_to.get_mut(&route_hop.to));
            if let Some(planned) = by_start.and_then(|by_start| by_start.get_mut(&route_hop.contact_begins)) {
                planned.reserved_until = route_hop.sent;
                if planned.budget_bytes < u64::MAX {
                    planned.budget_bytes = planned.budget_bytes.saturating_sub(shipment.bytes);
                }
            }
        }
        Ok(())
    }

    fn contact_for_hop(&self, hop: &Hop<I>) -> Option<&PlannedContact> {
        self.contacts.get(&hop.from)?.get(&hop.to)?.get(&hop.contact_begins)
    }

    fn build_route(
        &self,
        shipment: &Shipment<I>,
        arrives: Micros,
        mut last_hops: BTreeMap<&I, Hop<I>>,
    ) -> Route<I> {
        let mut hops = Vec::new();
        let mut node = shipment.to.clone();
        while node != shipment.from
            && let Some(hop) = last_hops.remove(&node)
        {
            node = hop.from.clone();
            hops.push(hop);
        }
        hops.reverse();
        let capacity = |hop: &Hop<I>| {
            self.contact_for_hop(hop).map_or(0, |planned| planned.remaining_capacity_bytes(hop.starts))
        };
        let bottleneck = hops.iter().map(capacity).enumerate().map(|(hop, bytes)| Bottleneck { hop, bytes });
        let bottleneck = bottleneck.min_by_key(|b| (b.bytes, b.hop));
        Route { hops, arrives, bottleneck }
    }
}

struct TransmissionTimes {
    send_start: Micros,
    send_end: Micros,
    arrival_time: Micros,
}

impl TransmissionTimes {
    fn to_hop<I: Clone>(&self, from: &I, to: &I, planned: &PlannedContact) -> Hop<I> {
        Hop {
            from: from.clone(),
            to: to.clone(),
            contact_begins: planned.window.begins,
            starts: self.send_start,
            sent: self.send_end,
            arrives: self.arrival_time,
        }
    }
}

impl PlannedContact {
    /// Computes when `bytes` bytes that are available at `ready` would be sent and would arrive. Returns
    /// `None` if the contact ends too early.
    fn plan_transmission(&self, ready: Micros, bytes: u64) -> Option<TransmissionTimes> {
        let starts = ready.max(self.reserved_until);
        let us = (u128::from(bytes) * 1_000_000).div_ceil(u128::from(self.bytes_per_s));
        let sent = starts.saturating_add_us(u64::try_from(us).unwrap_or(u64::MAX));
        let ends = Micros::from(self.window.ends);
        // The end of a contact is exclusive, even for an empty shipment. A saturated time means "never", even
        // on a permanent link.
        let fits = starts < ends && sent <= ends && sent.0 < u64::MAX && bytes <= self.budget_bytes;
        fits.then(|| TransmissionTimes {
            send_start: starts,
            send_end: sent,
            arrival_time: sent.saturating_add_us(self.window.delay.max_us),
        })
    }

    /// Returns the number of bytes that the contact can carry between `from` and its end.
    fn remaining_capacity_bytes(&self, from: Micros) -> u64 {
        let us = Micros::from(self.window.ends).0.saturating_sub(from.0);
        let bytes = u128::from(us) * u128::from(self.bytes_per_s) / 1_000_000;
        u64::try_from(bytes).unwrap_or(u64::MAX).min(self.budget_bytes)
    }
}

/// An error from reserving a route that is no longer available. Nothing was reserved, so the caller should
/// compute a new route.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ReserveError {
    /// A hop's contact is not in the plan.
    #[error("hop {hop} uses a contact that is no longer in the plan; request another route")]
    Gone {
        /// Index of the hop in [`Route::hops`].
        hop: usize,
    },
    /// A hop's transmission time has been reserved by another shipment, or is too short.
    #[error("hop {hop} does not have enough free transmission time for the data; request another route")]
    Taken {
        /// Index of the hop in [`Route::hops`].
        hop: usize,
    },
}
