//! Schedules the periodic refresh of a node's record, which keeps the record from expiring.
//!
//! Liveness is determined by membership. A record's TTL only removes records that are no longer refreshed,
//! and each refresh is sent to every member of the zone, so the TTL is long.

use crate::node::Node;
use orbweave_model::{Mono, NodeId};
use orbweave_state::store::NODE_RECORD_LIFE;
use std::time::Duration;

/// Time to live of the node record of a node that is not on scheduled links.
pub(crate) const NODE_RECORD_TTL: Duration = Duration::from_secs(45 * 60);
/// Refresh interval of a node record: a third of its TTL.
const NODE_RECORD_REFRESH_INTERVAL: Duration = Duration::from_secs(NODE_RECORD_TTL.as_secs() / 3);
/// Refresh interval of this node's record while any member runs an older version that ignores record TTLs.
/// Such a member is recognised by the missing TTL field in its own record.
const LEGACY_REFRESH_INTERVAL: Duration = Duration::from_secs(NODE_RECORD_LIFE.as_secs() / 3);

impl Node {
    /// Returns when this node must next republish its record.
    pub(crate) fn next_record_refresh(&self) -> Mono {
        let has_legacy_nodes = self.nodes.values().any(|info| info.lives_ms.is_none());
        next_refresh_after(
            self.ctx.now.mono,
            self.ctx.me,
            if has_legacy_nodes { LEGACY_REFRESH_INTERVAL } else { NODE_RECORD_REFRESH_INTERVAL },
        )
    }
}

/// Returns the first refresh time after `now`. Each node's phase is derived from its ID, so that nodes
/// started together do not always refresh simultaneously.
fn next_refresh_after(now: Mono, me: NodeId, interval: Duration) -> Mono {
    let interval = interval.as_nanos() as u64;
    let [a, b, c, d, e, f, g, h, ..] = *me.as_bytes();
    let phase = u64::from_be_bytes([a, b, c, d, e, f, g, h]) % interval;
    let since_last = now.0.wrapping_add(phase) % interval;
    now + Duration::from_nanos(interval - since_last)
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_model::Hash;

    #[test]
    fn nodes_started_together_refresh_at_different_times() {
        let id = |n: u16| NodeId(Hash::of(&n.to_be_bytes()).0);
        let mut slices = [0_u32; 30];
        for n in 0..300 {
            let first = next_refresh_after(Mono(0), id(n), NODE_RECORD_REFRESH_INTERVAL);
            assert!(first > Mono(0) && first <= Mono(0) + NODE_RECORD_REFRESH_INTERVAL);
            assert_eq!(
                next_refresh_after(first, id(n), NODE_RECORD_REFRESH_INTERVAL),
                first + NODE_RECORD_REFRESH_INTERVAL
            );
            slices[(first.0 as usize - 1) * 30 / NODE_RECORD_REFRESH_INTERVAL.as_nanos() as usize] += 1;
        }
        assert!(slices.iter().all(|count| (1..=25).contains(count)), "{slices:?}");
    }
}
