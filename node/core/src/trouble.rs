//! Problems that keep this node from participating fully in the mesh, and that an operator can fix.

use crate::context::clock::Verdict;
use crate::node::Node;
use orbweave_model::{NodeId, Wall};
use std::net::SocketAddr;

/// A problem that prevents or limits a node's participation in the mesh.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Trouble {
    /// Duplicate identity: another process that started earlier is running with this node's key.
    Twin {
        /// Start time of the earlier process that is running with this node's key.
        began: Wall,
    },
    /// Writes to the node's database fail.
    Disk,
    /// The system clock differs from the clocks of a majority of peers. The node uses the peers' time
    /// instead.
    Clock {
        /// Milliseconds by which this machine's clock is ahead; negative if it is behind.
        ahead_ms: i64,
    },
    /// This node's clock differs from one peer's clock, and no third node is reachable to confirm which is
    /// correct.
    ClockDisputed {
        /// The peer whose clock differs.
        peer: NodeId,
        /// Milliseconds by which this machine's clock is ahead of the peer's; negative if it is behind.
        ahead_ms: i64,
    },
    /// This node cannot connect to some members.
    Unreached {
        /// The unreachable members, each with the addresses that were tried.
        sought: Vec<(NodeId, Vec<SocketAddr>)>,
        /// Number of peers that this node has a link to.
        linked: usize,
    },
}

/// Formats a clock offset with its direction, such as "2 hours ahead of".
pub fn span_in_words(ahead_ms: i64) -> String {
    let side = if ahead_ms < 0 { "behind" } else { "ahead of" };
    format!("{} {side}", span(ahead_ms.unsigned_abs()))
}

/// Formats a duration in a single rounded unit, such as `18 months` or `an hour`.
pub fn span(ms: u64) -> String {
    const SECOND_MS: u64 = 1_000;
    const DAY_MS: u64 = 86_400 * SECOND_MS;
    // Each unit has a minimum count, so that 18 months is not rounded to years, nor 90 seconds to minutes.
    let units = [
        (365 * DAY_MS, 3, "year"),
        (30 * DAY_MS + DAY_MS / 2, 2, "month"),
        (DAY_MS, 2, "day"),
        (3_600 * SECOND_MS, 1, "hour"),
        (60 * SECOND_MS, 2, "minute"),
    ];
    let fits = |(unit, min_count, _): &&(u64, u64, &str)| ms.saturating_add(unit / 20) / unit >= *min_count;
    let (unit, _, name) = units.iter().find(fits).copied().unwrap_or((SECOND_MS, 0, "second"));
    match ms.saturating_add(unit / 2) / unit {
        1 if name == "hour" => "an hour".to_owned(),
        1 => format!("a {name}"),
        count => format!("{count} {name}s"),
    }
}

impl Node {
    /// Returns the problems that limit this node's participation in the mesh, most severe first.
    pub fn troubles(&self) -> Vec<Trouble> {
        let mut troubles = Vec::new();
        troubles.extend(self.twin().map(|began| Trouble::Twin { began }));
        troubles.extend(match self.ctx.clock.compare_with_peers(self.ctx.now.mono) {
            Verdict::Fine => None,
            Verdict::Off(ahead_ms) => Some(Trouble::Clock { ahead_ms }),
            Verdict::Disputed(peer, ahead_ms) => Some(Trouble::ClockDisputed { peer, ahead_ms }),
        });
        troubles.extend((!self.ctx.disk.is_writable()).then_some(Trouble::Disk));
        let sought = self.unreachable_members();
        if !sought.is_empty() {
            troubles.push(Trouble::Unreached { sought, linked: self.links.linked_local_peers().count() });
        }
        troubles
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_are_formatted_in_one_rounded_unit() {
        let seconds = [12, 7_200, 3_600, 90, 200, 5 * 86_400, 549 * 86_400, 4 * 365 * 86_400];
        let expected =
            ["12 seconds", "2 hours", "an hour", "90 seconds", "3 minutes", "5 days", "18 months", "4 years"];
        assert_eq!(seconds.map(|s| span(s * 1_000)), expected);
        assert_eq!(span(2_400_000), "40 minutes");
        assert_eq!(span_in_words(3_600_000), "an hour ahead of");
        assert_eq!(span_in_words(-31_000), "31 seconds behind");
    }
}
