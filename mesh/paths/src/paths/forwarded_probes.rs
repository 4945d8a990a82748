//! Remembers the probes that this node forwarded, so that each response returns the way its probe came.
//!
//! The route to the prober is not enough. After a node dies, the routes to it can form a loop, and probes that
//! follow them arrive from the wrong direction.

use crate::address::ShortId;
use crate::frame::Header;
use orbweave_model::Mono;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Beyond this number the oldest probes are forgotten, and their responses take the route to the prober.
const FORWARDED_PROBES_MAX: usize = 4_096;
const FORWARDED_PROBE_TTL: Duration = Duration::from_secs(3);
/// A frame is never returned to its sender, so the shortest loop has three relays.
const LOOP_RELAYS_MIN: u8 = 3;

/// The prober, and the nonce of its probe.
type ProbeId = (ShortId, u64);

#[derive(Debug, Default)]
pub(crate) struct ForwardedProbes {
    arrivals: BTreeMap<ProbeId, Arrival>,
    /// Oldest first.
    expiries: VecDeque<(Mono, ProbeId)>,
}

#[derive(Debug)]
struct Arrival {
    sender: ShortId,
    relays_traversed: u8,
    is_probe_only: bool,
    has_second_copy: bool,
}

impl ForwardedProbes {
    /// Records a probe that arrived from the neighbour `sender`. Returns `false` if it has travelled in a loop,
    /// and must be dropped.
    pub fn admit(&mut self, now: Mono, sender: ShortId, header: &Header, nonce: u64) -> bool {
        let (id, &Header { relays_traversed, is_probe_only, .. }) = ((header.source, nonce), header);
        let arrival = Arrival { sender, relays_traversed, is_probe_only, has_second_copy: false };
        if let Some(first) = self.arrivals.get_mut(&id) {
            // Between zones a probe has several copies. One whose path carries data takes precedence.
            if first.is_probe_only && !is_probe_only {
                *first = Arrival { has_second_copy: first.has_second_copy, ..arrival };
            }
            return relays_traversed < first.relays_traversed.saturating_add(LOOP_RELAYS_MIN);
        }
        self.arrivals.insert(id, arrival);
        self.expiries.push_back((now + FORWARDED_PROBE_TTL, id));
        while let Some((_, oldest)) =
            self.expiries.pop_front_if(|(at, _)| *at <= now || self.arrivals.len() > FORWARDED_PROBES_MAX)
        {
            self.arrivals.remove(&oldest);
        }
        true
    }

    /// Returns `true` once for each probe, so that its copies cannot multiply from hop to hop.
    pub fn permit_second_copy(&mut self, prober: ShortId, nonce: u64) -> bool {
        let arrival = self.arrivals.get_mut(&(prober, nonce));
        arrival.is_some_and(|arrival| !std::mem::replace(&mut arrival.has_second_copy, true))
    }

    /// Returns the neighbour from which a probe arrived.
    pub fn sender_of(&self, prober: ShortId, nonce: u64) -> Option<ShortId> {
        self.arrivals.get(&(prober, nonce)).map(|arrival| arrival.sender)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::Kind;

    const PROBER: ShortId = ShortId(1);

    fn header(relays_traversed: u8, is_probe_only: bool) -> Header {
        let (source, destination) = (PROBER, ShortId(2));
        Header { kind: Kind::PathProbe, relays_traversed, is_probe_only, source, destination }
    }

    #[test]
    fn the_first_copy_that_can_carry_data_sets_the_return_path_and_a_loop_is_dropped() {
        let mut probes = ForwardedProbes::default();
        for (sender, relays, is_probe_only, is_admitted, expected) in [
            (10, 1, true, true, 10),
            (11, 2, true, true, 10),
            (12, 4, false, true, 12),
            (13, 7, false, false, 12),
        ] {
            assert_eq!(
                probes.admit(Mono(0), ShortId(sender), &header(relays, is_probe_only), 7),
                is_admitted
            );
            assert_eq!(probes.sender_of(PROBER, 7), Some(ShortId(expected)));
            assert_eq!(probes.permit_second_copy(PROBER, 7), sender == 10);
        }
    }

    #[test]
    fn the_table_is_bounded_in_size_and_age() {
        let mut probes = ForwardedProbes::default();
        for nonce in 0..2 * FORWARDED_PROBES_MAX as u64 {
            probes.admit(Mono(0), PROBER, &header(0, false), nonce);
        }
        assert_eq!((probes.arrivals.len(), probes.sender_of(PROBER, 0)), (FORWARDED_PROBES_MAX, None));
        probes.admit(Mono(0) + FORWARDED_PROBE_TTL, PROBER, &header(0, false), 0);
        assert_eq!((probes.arrivals.len(), probes.expiries.len()), (1, 1));
    }
}
