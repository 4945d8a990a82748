//! Rebalances slots onto new members: decides which nodes hand over a slot, and in which order.
//!
//! A node's fair share is the total number of slots divided by the number of nodes, rounded down. A new
//! member below its share receives one slot at a time from the most loaded nodes. Each node decides
//! independently, and all compute the same order from the same loads.

use orbweave_model::NodeId;

/// Minimum load difference, in slots, at which a node hands over a slot to a new member. The threshold
/// prevents the slot from moving back.
pub const DIFFERENCE: u32 = 2;

/// A node's load, as seen by another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Load {
    /// The node's ID.
    pub node: NodeId,
    /// Number of slots that the node holds across all workloads, excluding those that it is giving up.
    pub slots: u32,
    /// Whether the node came up recently and may receive slots.
    pub is_newcomer: bool,
}

/// A planned handover of a slot from this node to a new member. It holds the recipient, and this node's
/// position in the order in which nodes hand over slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Turn {
    /// The least loaded new member.
    pub to: NodeId,
    /// Number of nodes that hand over a slot before this node does.
    pub rank: u32,
}

/// Returns the new member to which `me` should hand over a slot, and the position of `me` among the nodes
/// that do so. Returns `None` if no new member is below its fair share of slots, or if `me` is unknown or not
/// above its own share.
pub fn turn(me: NodeId, loads: &[Load]) -> Option<Turn> {
    let total: u64 = loads.iter().map(|load| u64::from(load.slots)).sum();
    let share = u32::try_from(total / (loads.len() as u64).max(1)).unwrap_or(u32::MAX);
    let newcomers = loads.iter().filter(|load| load.is_newcomer && load.slots < share);
    let to = newcomers.min_by_key(|load| (load.slots, load.node))?;
    let is_donor = |load: &&Load| load.slots > share && load.slots >= to.slots.saturating_add(DIFFERENCE);
    let mine = loads.iter().filter(is_donor).find(|load| load.node == me)?;
    let before = |load: &&Load| (load.slots, load.node) > (mine.slots, mine.node);
    let rank = loads.iter().filter(is_donor).filter(before).count();
    Some(Turn { to: to.node, rank: u32::try_from(rank).unwrap_or(u32::MAX) })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns loads with the given slot counts. The last `new` nodes are new members.
    fn loads(slots: &[u32], new: usize) -> Vec<Load> {
        let old = slots.len() - new;
        let load = |(n, slots): (usize, &u32)| Load {
            node: NodeId([n as u8; 32]),
            slots: *slots,
            is_newcomer: n >= old,
        };
        slots.iter().enumerate().map(load).collect()
    }

    fn handover_of(n: u8, loads: &[Load]) -> Option<(u8, u32)> {
        turn(NodeId([n; 32]), loads).map(|turn| (turn.to.0[0], turn.rank))
    }

    #[test]
    fn most_loaded_nodes_donate_first() {
        let loads = loads(&[4, 6, 5, 0], 1);
        assert_eq!(
            [0, 1, 2, 3].map(|n| handover_of(n, &loads)),
            [Some((3, 2)), Some((3, 0)), Some((3, 1)), None]
        );
    }

    #[test]
    fn only_new_members_below_their_share_receive_slots() {
        assert_eq!(handover_of(0, &loads(&[9, 3, 0], 0)), None);
        assert_eq!(handover_of(0, &loads(&[5, 4, 4], 1)), None);
        assert_eq!(handover_of(0, &loads(&[1, 1, 1, 0], 1)), None, "the share is less than one slot");
        assert_eq!(handover_of(0, &loads(&[2, 0], 1)), Some((1, 0)));
    }

    #[test]
    fn least_loaded_new_member_receives_first() {
        let loads = loads(&[9, 9, 1, 0], 2);
        assert_eq!(handover_of(0, &loads), Some((3, 1)));
        assert_eq!(handover_of(1, &loads), Some((3, 0)));
        assert_eq!(handover_of(2, &loads), None);
        assert_eq!(handover_of(77, &loads), None, "an unknown node donates nothing");
        assert_eq!(turn(NodeId([0; 32]), &[]), None);
    }

    #[test]
    fn new_members_reach_their_share_and_no_donor_drops_below_it() {
        let mut all = loads(&[12, 7, 7, 3, 9, 0, 0], 2);
        let share = all.iter().map(|load| load.slots).sum::<u32>() / all.len() as u32;
        let mut moved = 0;
        while let Some((donor, to)) = (0..all.len()).find_map(|n| {
            let turn = turn(all[n].node, &all).filter(|turn| turn.rank == 0)?;
            Some((n, all.iter().position(|load| load.node == turn.to)?))
        }) {
            all[donor].slots -= 1;
            all[to].slots += 1;
            moved += 1;
        }
        assert_eq!((moved, all[5].slots, all[6].slots), (2 * share, share, share));
        assert!(all[..5].iter().all(|load| load.slots >= share.min(3)), "{all:?}");
    }
}
