//! The records through which voters choose their successors.

use crate::exclusive::{Change, Successors, VOTERS_MAX};
use crate::node_info::Life;
use minicbor::{Decode, Encode};
use orbweave_model::uses::STORES_MAX;
use orbweave_model::wire::{self, WireError};
use orbweave_model::{NodeId, Signature, limit};

/// Maximum number of decisions between the voters in a specification and the current voters.
pub(crate) const HISTORY_MAX: usize = 112;
/// Maximum number of decisions predating the specification that a roster keeps, for nodes that have an older
/// specification.
pub(crate) const EARLIER_DECISIONS_MAX: usize = 8;
/// Maximum number of stores and containers whose size a roster reports.
pub(crate) const USAGES_MAX: usize = 4 * STORES_MAX;

/// One node's state as a voter of one workload: the body of a `ROSTER` record, whose key is the workload.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub(crate) struct Roster {
    /// The author's certificate, included because other zones do not have the author's node record.
    #[cbor(n(0), with = "minicbor::bytes")]
    pub certificate: Vec<u8>,
    #[n(1)]
    pub zone: String,
    #[n(2)]
    pub addresses: Vec<String>,
    /// The decided changes, oldest first. They stay valid after their signers are gone.
    #[n(3)]
    pub history: Vec<Decision>,
    /// The voter set that the author joined last.
    #[n(4)]
    pub term: Change,
    /// The author's latest seal, published for other zones. Used only for stores.
    #[n(5)]
    pub seal: Option<Successors>,
    /// Whether the author has the data of `term`.
    #[n(6)]
    pub has_data: bool,
    /// The term whose data the author has deleted or overwritten.
    #[n(7)]
    pub discarded: Option<Change>,
    #[n(8)]
    pub election: Option<Election>,
    /// The voters that the author proposes. They copy the data before the election starts.
    #[n(9)]
    pub invitation: Option<VoterOrder>,
    #[n(10)]
    pub copy: Option<CopyProgress>,
    #[n(11)]
    pub usage: Vec<Usage>,
    /// Voters that the author cannot reach.
    #[n(12)]
    pub missing: Vec<NodeId>,
    #[n(13)]
    pub lost_objects: u64,
    /// The author's incarnation and generation, by which other zones detect that it has lost its disk.
    #[n(14)]
    pub incarnation: Option<(Life, u64)>,
}

/// A Paxos ballot: a counter, and the position of its proposer among the voters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Encode, Decode)]
#[cbor(array)]
pub(crate) struct Round(#[n(0)] pub u64, #[n(1)] pub u8);

/// A voter's Paxos acceptor state in the election of the next voters.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub(crate) struct Election {
    /// The voter set to replace.
    #[n(0)]
    pub after: Change,
    #[n(1)]
    pub promised: Round,
    #[n(2)]
    pub accepted: Option<Acceptance>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(array)]
pub(crate) struct Acceptance {
    #[n(0)]
    pub round: Round,
    #[n(1)]
    pub voters: Vec<NodeId>,
    #[n(2)]
    pub signature: Signature,
}

/// Proof that a majority of a voter set accepted the same successors in the same round.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(array)]
pub(crate) struct Decision {
    #[n(0)]
    pub after: Change,
    #[n(1)]
    pub round: Round,
    #[n(2)]
    pub voters: Vec<NodeId>,
    /// The signatures, each with its signer's position among the previous voters.
    #[n(3)]
    pub signatures: Vec<(u8, Signature)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub(crate) struct CopyProgress {
    /// The voter set from which the data is copied.
    #[n(0)]
    pub base: Change,
    #[n(1)]
    pub percent: u8,
    /// Whether only recent writes are left to copy.
    #[n(2)]
    pub is_ready: bool,
}

/// The size of one store or container. A container is identified by the name of its index.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(array)]
pub(crate) struct Usage {
    #[n(0)]
    pub store: String,
    #[n(1)]
    pub keys: u64,
    #[n(2)]
    pub bytes: u64,
}

impl Roster {
    pub fn decode(body: &[u8]) -> Result<Self, WireError> {
        let roster: Self = wire::decode_open("a roster", body, limit::RECORD_BYTES_MAX)?;
        let accepted = roster.election.iter().flat_map(|election| &election.accepted);
        let mut sets = (roster.history.iter().map(|decision| &decision.voters))
            .chain(accepted.map(|accepted| &accepted.voters))
            .chain(roster.seal.iter().map(|seal| &seal.voters))
            .chain(roster.invitation.iter().map(|invitation| &invitation.voters));
        let is_bounded = sets.all(|set| is_voter_set(set))
            && roster.history.len() <= HISTORY_MAX + EARLIER_DECISIONS_MAX
            && roster.history.iter().all(|decision| decision.signatures.len() <= VOTERS_MAX)
            && roster.zone.len() <= limit::NAME_BYTES_MAX
            && roster.addresses.len() <= limit::ADDRESSES_MAX
            && roster.usage.len() <= USAGES_MAX
            && roster.missing.len() <= VOTERS_MAX;
        if !is_bounded {
            return Err(WireError::Malformed { what: "a roster", why: "it exceeds a limit".to_owned() });
        }
        Ok(roster)
    }
}

/// An operator's request for particular voters: the body of a `VOTER_ORDER` record, whose key is the workload.
/// The new voters copy the data first. The order lapses when the voter set changes.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct VoterOrder {
    /// The voter set to replace.
    #[n(0)]
    pub after: Change,
    /// The new voters.
    #[n(1)]
    pub voters: Vec<NodeId>,
}

impl VoterOrder {
    /// Encodes the order as a record body.
    pub fn encode(&self) -> Vec<u8> {
        wire::encode(self)
    }

    /// Decodes a record body and checks its limits.
    pub fn decode(body: &[u8]) -> Result<Self, WireError> {
        let order: Self = wire::decode_open("a voter order", body, limit::RECORD_BYTES_MAX)?;
        if !is_voter_set(&order.voters) {
            let why = format!("it must name 1 to {VOTERS_MAX} different nodes");
            return Err(WireError::Malformed { what: "a voter order", why });
        }
        Ok(order)
    }
}

fn is_voter_set(nodes: &[NodeId]) -> bool {
    (1..=VOTERS_MAX).contains(&nodes.len()) && (1..nodes.len()).all(|i| !nodes[..i].contains(&nodes[i]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cordon::{Cordon, Service};
    use crate::node_info::NodeInfo;
    use crate::protocol::support::{has_roster_support, with_roster_support};
    use orbweave_golden::pinned;

    #[test]
    fn roster_and_order_encodings_are_stable_and_limits_are_checked() {
        let (voters, after) = (vec![NodeId([1; 32]), NodeId([2; 32])], Change::default());
        let (round, signature) = (Round(2, 1), Signature([3; 64]));
        let order = VoterOrder { after, voters: voters.clone() };
        let accepted = Some(Acceptance { round, voters: voters.clone(), signature });
        let roster = Roster {
            certificate: vec![9],
            zone: "east".to_owned(),
            addresses: vec!["192.0.2.1:7400".to_owned()],
            history: vec![Decision {
                after,
                round,
                voters: voters.clone(),
                signatures: vec![(0, signature)],
            }],
            term: after,
            seal: Some(Successors { change: after, after, voters: voters.clone() }),
            has_data: true,
            discarded: Some(after),
            election: Some(Election { after, promised: round, accepted }),
            invitation: Some(order.clone()),
            copy: Some(CopyProgress { base: after, percent: 40, is_ready: false }),
            usage: vec![Usage { store: "default".to_owned(), keys: 2, bytes: 300 }],
            missing: voters,
            lost_objects: 1,
            incarnation: Some((Life { number: 5, began: orbweave_model::Wall(6) }, 2)),
        };
        assert_eq!(Roster::decode(&pinned!("roster", &wire::encode(&roster))).as_ref(), Ok(&roster));
        assert_eq!(VoterOrder::decode(&pinned!("voter-order", &order.encode())), Ok(order));
        let twice = VoterOrder { after, voters: vec![NodeId([1; 32]); 2] };
        assert!(VoterOrder::decode(&twice.encode()).is_err());
        assert!(Roster::decode(&wire::encode(&Roster { invitation: Some(twice), ..roster })).is_err());
    }

    #[test]
    fn added_keys_leave_the_released_fields_readable() {
        let info = crate::testing::node_info("east");
        let body = pinned!("node-info-with-rosters", &with_roster_support(&info.encode()));
        assert!(has_roster_support(&body) && !has_roster_support(&info.encode()));
        assert_eq!(NodeInfo::decode(&body), Ok(info));
        let cordon = Cordon { generation: 1, service: Service::Drained };
        let body = pinned!("cordon-keeping-data", &cordon.encode_keeping_data());
        assert!(Cordon::keeps_data(&body) && !Cordon::keeps_data(&cordon.encode()));
        assert_eq!(Cordon::decode(&body), Ok(cordon));
    }
}
