//! Routes data that may be too large for one contact, by splitting it into parts (proactive fragmentation).

use crate::{ContactPlan, Route, Shipment};

/// Size of the smallest part for which a contact is used, unless less data is left.
const PART_BYTES_MIN: u64 = 16 * 1024;

/// A part of a shipment, with its route.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Part<I> {
    /// Size of the part in bytes.
    pub bytes: u64,
    /// The part's route.
    pub route: Route<I>,
}

impl<I: Ord + Clone> ContactPlan<I> {
    /// Routes a shipment in parts and reserves their routes. Each part fills the earliest route, and leaves
    /// once the previous part has arrived, as over a single radio.
    ///
    /// Returns `None` if the last part cannot arrive by the deadline. The earlier parts then stay reserved.
    #[doc(hidden)]
    pub fn reserve_in_parts(&mut self, shipment: &Shipment<I>) -> Option<Vec<Part<I>>> {
        let (mut parts, mut bytes_left, mut part) = (Vec::new(), shipment.bytes, shipment.clone());
        loop {
            part.bytes = bytes_left.min(PART_BYTES_MIN);
            let mut route = self.earliest_arrival(&part)?;
            let capacity = route.bottleneck.map_or(bytes_left, |bottleneck| bottleneck.bytes.min(bytes_left));
            if capacity > part.bytes {
                part.bytes = capacity;
                route = self.earliest_arrival(&part)?;
            }
            self.reserve(&part, &route).ok()?;
            (bytes_left, part.ready) = (bytes_left - part.bytes, route.arrives.wall());
            parts.push(Part { bytes: part.bytes, route });
            if bytes_left == 0 {
                return Some(parts);
            }
        }
    }
}
