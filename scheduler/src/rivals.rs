//! Resolves conflicting claims on a slot. Claims are never erased: each node's view selects the winner by
//! epoch, score and node ID, never by clock time.

use minicbor::{Decode, Encode};
use orbweave_model::NodeId;
use serde::{Deserialize, Serialize};

/// The lifecycle phase of a holder's replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode, Serialize, Deserialize)]
#[cbor(index_only)]
pub enum Phase {
    /// The replica is being fetched, compiled or started.
    #[n(0)]
    Preparing,
    /// The replica is serving requests.
    #[n(1)]
    Running,
    /// The replica is finishing its requests and accepts no new ones.
    #[n(2)]
    Draining,
}

/// The policy that decides which of several holders keeps a slot after a partition heals.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Encode, Decode, Serialize, Deserialize)]
#[cbor(index_only)]
#[serde(rename_all = "kebab-case")]
pub enum Reconcile {
    /// The most recent claim wins, because its replica is known to run in the active part of the mesh.
    #[n(0)]
    #[default]
    KeepNewest,
    /// The earliest claim wins.
    #[n(1)]
    KeepOriginal,
    /// The claim with the best placement score at the time of claiming wins.
    #[n(2)]
    BestScore,
}

/// One node's claim on a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Holding {
    /// The node that claims the slot.
    pub holder: NodeId,
    /// The claim's epoch, which orders the claims on a slot. It is one more than the highest epoch that the
    /// claiming node had seen.
    pub epoch: u64,
    /// The lifecycle phase of the claimant's replica.
    pub phase: Phase,
    /// The claimant's placement score at the time of the claim.
    pub score: i64,
    /// Whether the slot should move to another node, for example because this node is drained.
    pub yields: bool,
}

/// Returns the claim that wins a slot under `rule`. Draining claims have the lowest priority. Claims that
/// yield (request a move to another node) have the next lowest.
pub fn keeper<'a>(rule: Reconcile, claims: impl IntoIterator<Item = &'a Holding>) -> Option<&'a Holding> {
    claims.into_iter().max_by_key(|h| {
        let stays = (h.phase != Phase::Draining, !h.yields);
        let epoch = i128::from(h.epoch);
        let score = i128::from(h.score);
        match rule {
            Reconcile::KeepNewest => (stays, epoch, score, h.holder),
            Reconcile::KeepOriginal => (stays, -epoch, score, h.holder),
            Reconcile::BestScore => (stays, score, epoch, h.holder),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holding(node: u8, epoch: u64, score: i64, phase: Phase) -> Holding {
        Holding { holder: NodeId([node; 32]), epoch, phase, score, yields: false }
    }

    #[test]
    fn winner_does_not_depend_on_the_order_of_claims() {
        use Phase::*;
        let mut claims =
            [holding(1, 1, 50, Running), holding(2, 2, 10, Preparing), holding(3, 2, 10, Running)];
        for rule in [Reconcile::KeepNewest, Reconcile::KeepOriginal, Reconcile::BestScore] {
            let first = keeper(rule, &claims).copied();
            for i in 0..claims.len() {
                claims.rotate_left(1);
                claims.swap(0, i);
                assert_eq!(keeper(rule, &claims).copied(), first);
            }
        }
        assert_eq!(keeper(Reconcile::KeepNewest, &claims).unwrap().holder, NodeId([3; 32]));
        assert_eq!(keeper(Reconcile::KeepOriginal, &claims).unwrap().holder, NodeId([1; 32]));
        assert_eq!(keeper(Reconcile::BestScore, &claims).unwrap().holder, NodeId([1; 32]));
    }

    #[test]
    fn draining_claim_wins_only_if_all_are_draining() {
        let claims = [holding(1, 9, 0, Phase::Draining), holding(2, 1, 0, Phase::Running)];
        assert_eq!(keeper(Reconcile::KeepNewest, &claims).unwrap().holder, NodeId([2; 32]));
        assert_eq!(keeper(Reconcile::KeepNewest, &claims[..1]).unwrap().holder, NodeId([1; 32]));
    }

    #[test]
    fn yielding_claim_loses_under_every_rule_except_to_a_draining_claim() {
        let yielding = Holding { yields: true, ..holding(1, 1, 90, Phase::Running) };
        let other = holding(2, 2, 10, Phase::Preparing);
        for rule in [Reconcile::KeepNewest, Reconcile::KeepOriginal, Reconcile::BestScore] {
            assert_eq!(keeper(rule, &[yielding, other]).unwrap().holder, other.holder);
            let draining = Holding { phase: Phase::Draining, ..other };
            assert_eq!(keeper(rule, &[yielding, draining]).unwrap().holder, yielding.holder);
            let both = Holding { yields: true, ..other };
            let winner = keeper(rule, &[yielding, both]).unwrap().holder;
            assert_eq!(winner == other.holder, rule == Reconcile::KeepNewest, "{rule:?}");
        }
    }
}
