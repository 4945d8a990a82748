//! The records through which voters choose their successors.

use crate::exclusive::{Change, EXCLUSIVE_REPLICAS_MAX, Successors, VOTERS_MAX};
use crate::node_info::Life;
use minicbor::{Decode, Encode};
use orbweave_model::uses::STORES_MAX;
use orbweave_model::wire::{self, WireError};
use orbweave_model::{NodeId, Signature, Wall, limit};

/// Maximum number of voter changes that can be recorded since the voter set named in a workload's
/// specification.
pub(crate) const VOTER_HISTORY_MAX: usize = 112;
/// Maximum number of old voter changes that a roster keeps. These changes predate the current specification,
/// and are needed by nodes that still have an older specification.
pub(crate) const OLD_VOTER_CHANGES_KEPT_MAX: usize = 8;
/// Maximum number of stores and containers whose size a roster reports.
pub(crate) const STORE_USAGE_ENTRIES_MAX: usize = 4 * STORES_MAX;
/// Maximum number of set-aside stores that a roster reports. Exclusive work has one for each replica.
pub(crate) const SET_ASIDE_ENTRIES_MAX: usize = EXCLUSIVE_REPLICAS_MAX as usize + STORE_USAGE_ENTRIES_MAX;
/// Maximum number of sets of data whose copies a roster counts.
pub(crate) const SET_ASIDE_COUNTS_MAX: usize = 16;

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
    /// The decided changes of the voter set, oldest first. Each remains valid even after the nodes that
    /// signed it are gone.
    #[n(3)]
    pub voter_change_history: Vec<VoterChangeDecision>,
    /// The ID of the voter set that the roster's author joined most recently.
    #[n(4)]
    pub joined_voter_set: Change,
    /// The successor voters for which this roster's author last sealed its copy of the stores. A sealed copy
    /// accepts no further writes. This field is published for nodes in other zones, and is not used for
    /// exclusive work.
    #[n(5)]
    pub sealed_for_successors: Option<Successors>,
    /// Whether the author has the data of the voter set that it joined most recently.
    #[n(6)]
    pub has_data_of_joined_voter_set: bool,
    /// The ID of the voter set whose data the author has deleted or overwritten.
    #[n(7)]
    pub voter_set_with_discarded_data: Option<Change>,
    #[n(8)]
    pub election: Option<VoterElectionState>,
    /// The new voters that the author proposes. They copy the data before the election of the next voter set
    /// starts.
    #[n(9)]
    pub proposed_voters: Option<VoterChangeRequest>,
    #[n(10)]
    pub copy_progress: Option<CopyProgress>,
    #[n(11)]
    pub store_usage: Vec<RosterStoreUsage>,
    /// Voters that the author cannot reach.
    #[n(12)]
    pub unreachable_voters: Vec<NodeId>,
    #[n(13)]
    pub lost_object_count: u64,
    /// The author's incarnation and node generation. Nodes in other zones use them to detect that the author
    /// has lost its disk.
    #[n(14)]
    pub incarnation: Option<(Life, u64)>,
    /// The ID of the data that the roster and the author's votes are about. Earlier releases omit it.
    #[n(15)]
    pub data_id: Option<Wall>,
    /// The other stores of the workload that the author has set aside, under their full IDs.
    #[n(16)]
    pub set_aside_stores: Option<Vec<RosterStoreUsage>>,
    /// Set while the author may lack writes that it acknowledged.
    #[n(17)]
    pub has_lost_state: Option<bool>,
    /// The ID of each set of data that was set aside, with the highest number of copies that it is known to have had.
    #[n(18)]
    pub set_aside_copy_counts: Option<Vec<(Wall, u8)>>,
}

/// A Paxos ballot: a counter, and the position of its proposer among the voters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Encode, Decode)]
#[cbor(array)]
pub(crate) struct ElectionBallot(#[n(0)] pub u64, #[n(1)] pub u8);

/// A voter's Paxos acceptor state in the election of the next voters.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub(crate) struct VoterElectionState {
    /// The voter set to replace.
    #[n(0)]
    pub replaced_voter_set: Change,
    #[n(1)]
    pub promised_ballot: ElectionBallot,
    #[n(2)]
    pub accepted_proposal: Option<AcceptedProposal>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(array)]
pub(crate) struct AcceptedProposal {
    #[n(0)]
    pub ballot: ElectionBallot,
    #[n(1)]
    pub voters: Vec<NodeId>,
    #[n(2)]
    pub signature: Signature,
}

/// Proof that a majority of a voter set accepted the same successor voters under the same ballot.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(array)]
pub(crate) struct VoterChangeDecision {
    #[n(0)]
    pub replaced_voter_set: Change,
    #[n(1)]
    pub ballot: ElectionBallot,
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
    pub source_voter_set: Change,
    #[n(1)]
    pub percent: u8,
    /// Whether only recent writes are left to copy.
    #[n(2)]
    pub is_nearly_complete: bool,
}

/// The size of one store or container. A container is identified by the name of its index.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(array)]
pub(crate) struct RosterStoreUsage {
    #[n(0)]
    pub store: String,
    #[n(1)]
    pub key_count: u64,
    #[n(2)]
    pub size_bytes: u64,
}

impl Roster {
    /// Returns a roster that says only who its author is, for a workload whose data has been replaced.
    pub fn restarted(self) -> Self {
        let Self { certificate, zone, addresses, incarnation, .. } = self;
        Self { certificate, zone, addresses, incarnation, ..Self::default() }
    }

    pub fn decode(body: &[u8]) -> Result<Self, WireError> {
        let roster: Self = wire::decode_open("a roster", body, limit::RECORD_BYTES_MAX)?;
        let accepted = roster.election.iter().flat_map(|election| &election.accepted_proposal);
        let mut sets = (roster.voter_change_history.iter().map(|decision| &decision.voters))
            .chain(accepted.map(|accepted| &accepted.voters))
            .chain(roster.sealed_for_successors.iter().map(|seal| &seal.voters))
            .chain(roster.proposed_voters.iter().map(|invitation| &invitation.voters));
        let is_bounded = sets.all(|set| is_valid_voter_set(set))
            && roster.voter_change_history.len() <= VOTER_HISTORY_MAX + OLD_VOTER_CHANGES_KEPT_MAX
            && roster.voter_change_history.iter().all(|decision| decision.signatures.len() <= VOTERS_MAX)
            && roster.zone.len() <= limit::NAME_BYTES_MAX
            && roster.addresses.len() <= limit::ADDRESSES_MAX
            && roster.store_usage.len() <= STORE_USAGE_ENTRIES_MAX
            && roster.set_aside_stores.as_ref().map_or(0, Vec::len) <= SET_ASIDE_ENTRIES_MAX
            && roster.set_aside_copy_counts.as_ref().map_or(0, Vec::len) <= SET_ASIDE_COUNTS_MAX
            && roster.unreachable_voters.len() <= VOTERS_MAX;
        if !is_bounded {
            return Err(WireError::Malformed { what: "a roster", why: "it exceeds a limit".to_owned() });
        }
        Ok(roster)
    }
}

/// An operator's request to make particular nodes the voters of a workload. It is the body of a `VOTER_ORDER`
/// record, whose key is the workload. The new voters copy the data before they take over. The request expires
/// when the voter set changes.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct VoterChangeRequest {
    /// The voter set to replace.
    #[n(0)]
    pub replaced_voter_set: Change,
    /// The new voters.
    #[n(1)]
    pub voters: Vec<NodeId>,
}

impl VoterChangeRequest {
    /// Encodes the request as a record body.
    pub fn encode(&self) -> Vec<u8> {
        wire::encode(self)
    }

    /// Decodes a record body and checks its limits.
    pub fn decode(body: &[u8]) -> Result<Self, WireError> {
        let order: Self = wire::decode_open("a voter order", body, limit::RECORD_BYTES_MAX)?;
        if !is_valid_voter_set(&order.voters) {
            let why = format!("it must name 1 to {VOTERS_MAX} different nodes");
            return Err(WireError::Malformed { what: "a voter order", why });
        }
        Ok(order)
    }
}

fn is_valid_voter_set(nodes: &[NodeId]) -> bool {
    (1..=VOTERS_MAX).contains(&nodes.len()) && (1..nodes.len()).all(|i| !nodes[..i].contains(&nodes[i]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cordon::{Cordon, Service};
    use crate::node_info::NodeInfo;
    use orbweave_golden::pinned;

    #[test]
    fn roster_and_order_encodings_are_stable_and_limits_are_checked() {
        let (voters, after) = (vec![NodeId([1; 32]), NodeId([2; 32])], Change::default());
        let (round, signature) = (ElectionBallot(2, 1), Signature([3; 64]));
        let order = VoterChangeRequest { replaced_voter_set: after, voters: voters.clone() };
        let accepted = Some(AcceptedProposal { ballot: round, voters: voters.clone(), signature });
        let roster = Roster {
            certificate: vec![9],
            zone: "east".to_owned(),
            addresses: vec!["192.0.2.1:7400".to_owned()],
            voter_change_history: vec![VoterChangeDecision {
                replaced_voter_set: after,
                ballot: round,
                voters: voters.clone(),
                signatures: vec![(0, signature)],
            }],
            joined_voter_set: after,
            sealed_for_successors: Some(Successors { change: after, after, voters: voters.clone() }),
            has_data_of_joined_voter_set: true,
            voter_set_with_discarded_data: Some(after),
            election: Some(VoterElectionState {
                replaced_voter_set: after,
                promised_ballot: round,
                accepted_proposal: accepted,
            }),
            proposed_voters: Some(order.clone()),
            copy_progress: Some(CopyProgress {
                source_voter_set: after,
                percent: 40,
                is_nearly_complete: false,
            }),
            store_usage: vec![RosterStoreUsage {
                store: "default".to_owned(),
                key_count: 2,
                size_bytes: 300,
            }],
            unreachable_voters: voters,
            lost_object_count: 1,
            incarnation: Some((Life { number: 5, began: Wall(6) }, 2)),
            ..Roster::default()
        };
        let set_aside_stores = Some(roster.store_usage.clone());
        let extended =
            Roster { data_id: Some(Wall(7)), set_aside_stores, has_lost_state: Some(true), ..roster.clone() };
        assert_eq!(Roster::decode(&pinned!("roster-with-data-id", &wire::encode(&extended))), Ok(extended));
        let counting = Roster { set_aside_copy_counts: Some(vec![(Wall(7), 3)]), ..Roster::default() };
        assert_eq!(
            Roster::decode(&pinned!("roster-with-copy-counts", &wire::encode(&counting))),
            Ok(counting)
        );
        assert_eq!(Roster::decode(&pinned!("roster", &wire::encode(&roster))).as_ref(), Ok(&roster));
        assert_eq!(VoterChangeRequest::decode(&pinned!("voter-order", &order.encode())), Ok(order));
        let twice = VoterChangeRequest { replaced_voter_set: after, voters: vec![NodeId([1; 32]); 2] };
        assert!(VoterChangeRequest::decode(&twice.encode()).is_err());
        assert!(Roster::decode(&wire::encode(&Roster { proposed_voters: Some(twice), ..roster })).is_err());
    }

    #[test]
    fn added_keys_leave_the_released_fields_readable() {
        let info = crate::testing::node_info("east");
        let fields =
            crate::node_info::NodeRecordFields { supports_rosters: Some(true), ..Default::default() };
        let body = pinned!("node-info-with-rosters", &fields.encode_with(&info));
        assert_eq!(crate::node_info::NodeRecordFields::of_record_body(&body), fields);
        assert_eq!(NodeInfo::decode(&body), Ok(info));
        let cordon = Cordon { generation: 1, service: Service::Drained };
        let body = pinned!("cordon-keeping-data", &cordon.encode_keeping_data());
        assert!(Cordon::has_keep_data_flag(&body) && !Cordon::has_keep_data_flag(&cordon.encode()));
        assert_eq!(Cordon::decode(&body), Ok(cordon));
    }
}
