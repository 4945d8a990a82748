//! Ranks the placers of a slot by rendezvous hashing (Thaler and Ravishankar, 1998). The ranking depends only
//! on membership, so nodes agree on placers without agreeing on load.

use orbweave_model::NodeId;

/// Returns how many of `nodes` rank before `me` as placers of this slot. Rank 0 acts immediately.
pub fn rank_of(me: NodeId, workload: &str, slot: u32, nodes: impl Iterator<Item = NodeId>) -> usize {
    let key = slot_ranking_key(workload, slot);
    let mine = (rendezvous_weight(key, me), me);
    nodes.filter(|&node| node != me && (rendezvous_weight(key, node), node) > mine).count()
}

/// Returns the first `n` placers of this slot, in order of rank.
pub fn placers(workload: &str, slot: u32, nodes: impl Iterator<Item = NodeId>, n: usize) -> Vec<NodeId> {
    let key = slot_ranking_key(workload, slot);
    let mut order: Vec<_> = nodes.map(|node| (rendezvous_weight(key, node), node)).collect();
    order.sort_unstable_by(|a, b| b.cmp(a));
    order.into_iter().take(n).map(|(_, node)| node).collect()
}

/// Returns whether `me` is among the first `n` placers of this slot. Only nodes for which `fits` returns true
/// are counted; `me` is assumed to fit.
///
/// `fits` is called only for nodes that rank before `me`, and only until the result is known. On average, few
/// calls are needed.
pub fn is_placer(
    me: NodeId,
    workload: &str,
    slot: u32,
    nodes: impl Iterator<Item = NodeId>,
    n: usize,
    fits: impl Fn(NodeId) -> bool,
) -> bool {
    let key = slot_ranking_key(workload, slot);
    let mine = (rendezvous_weight(key, me), me);
    let before = nodes.filter(|&node| (rendezvous_weight(key, node), node) > mine && fits(node));
    before.take(n).count() < n
}

/// The rendezvous hashing key of a slot, which is the same on every node.
#[derive(Debug, Clone, Copy)]
pub struct SlotKey(u64);

impl SlotKey {
    /// Computes the key of a slot.
    pub fn new(workload: &str, slot: u32) -> Self {
        Self(slot_ranking_key(workload, slot))
    }

    /// Returns the rendezvous weight of `node` for this slot, used to break ties.
    pub fn weight(self, node: NodeId) -> u64 {
        rendezvous_weight(self.0, node)
    }
}

fn slot_ranking_key(workload: &str, slot: u32) -> u64 {
    let mut hasher = blake3::Hasher::new();
    hasher.update(workload.as_bytes()).update(&slot.to_le_bytes());
    first_u64(hasher.finalize().as_bytes())
}

fn rendezvous_weight(key: u64, node: NodeId) -> u64 {
    splitmix64_finalize(key ^ first_u64(node.as_bytes()))
}

fn first_u64(bytes: &[u8; 32]) -> u64 {
    u64::from_le_bytes([bytes[0], bytes[1], bytes[2], bytes[3], bytes[4], bytes[5], bytes[6], bytes[7]])
}

/// Scrambles the bits of `x` with the finaliser of SplitMix64 (Steele, Lea and Flood, 2014).
fn splitmix64_finalize(mut x: u64) -> u64 {
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    fn nodes(n: u8) -> impl Iterator<Item = NodeId> + Clone {
        (0..n).map(|i| NodeId(*blake3::hash(&[i]).as_bytes()))
    }

    #[test]
    fn first_placers_are_spread_evenly_over_the_nodes() {
        let mut first: BTreeMap<NodeId, u32> = BTreeMap::new();
        for slot in 0..4_000 {
            let placer = nodes(20).find(|&n| rank_of(n, "w", slot, nodes(20)) == 0).unwrap();
            *first.entry(placer).or_default() += 1;
        }
        assert_eq!(first.len(), 20);
        assert!(first.values().all(|&n| (120..=280).contains(&n)), "{first:?}");
    }

    #[test]
    fn is_placer_selects_the_first_nodes_that_fit() {
        let fits = |node: NodeId| !node.0[0].is_multiple_of(3);
        for slot in 0..50 {
            let first = placers("w", slot, nodes(40).filter(|&n| fits(n)), 2);
            let selected = nodes(40).filter(|&n| fits(n) && is_placer(n, "w", slot, nodes(40), 2, fits));
            assert_eq!(selected.collect::<std::collections::BTreeSet<_>>(), first.into_iter().collect());
        }
    }

    #[test]
    fn a_node_that_leaves_promotes_only_those_behind_it() {
        for slot in 0..200 {
            let gone = nodes(10).find(|&n| rank_of(n, "w", slot, nodes(10)) == 3).unwrap();
            for node in nodes(10).filter(|&n| n != gone) {
                let before = rank_of(node, "w", slot, nodes(10));
                let after = rank_of(node, "w", slot, nodes(10).filter(|&n| n != gone));
                assert_eq!(after, if before > 3 { before - 1 } else { before });
            }
        }
    }
}
