//! The way of a request to a node that holds the value. Nobody knows which do, so each attempt takes another way.

use super::Secrets;
use crate::zone::ZoneReport;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::{Hash, NodeId};
use orbweave_state::record::RecordKind;
use std::collections::BTreeSet;

/// Nodes that a request passes: a satellite, its station, two gateways, and two that should have the value.
pub const HOPS_MAX: usize = 6;

/// Asks for the value of a secret.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Request {
    /// The secret.
    #[n(0)]
    pub name: String,
    /// Its value.
    #[n(1)]
    pub hash: Hash,
    /// The record of the node that needs it, with its labels and its certificate.
    #[n(2)]
    pub node: ByteVec,
    /// The ticket of the job for which it does, if any.
    #[n(3)]
    pub ticket: Option<ByteVec>,
    /// The zone in which a holder is sought.
    #[n(4)]
    pub zone: String,
    /// Attempts before this one.
    #[n(5)]
    pub attempt: u32,
    /// The nodes that sent it on, its author first.
    #[n(6)]
    pub path: Vec<NodeId>,
}

impl Secrets<'_> {
    /// A request of this node. Attempts go in turn to the zone where the secret was set, to its own, and to any.
    pub fn request(self, name: &str, attempt: u32, zones: &[ZoneReport]) -> Option<Request> {
        let (secret, _) = self.get(name)?;
        let me = self.ctx.me.to_string();
        let node = self.store.rivals(RecordKind::NODE, &me).next()?.bytes().to_vec().into();
        let zone = match attempt % 3 {
            0 => &secret.zone,
            2 if !zones.is_empty() => &zones[attempt as usize / 3 % zones.len()].name,
            _ => &self.own.zone,
        };
        let (name, zone) = (name.to_owned(), zone.clone());
        Some(Request { name, hash: secret.hash?, node, ticket: None, zone, attempt, path: Vec::new() })
    }

    /// To which of its peers this node sends a request that it cannot answer.
    pub fn next_hop(
        self,
        request: &Request,
        zones: &[ZoneReport],
        peers: &BTreeSet<NodeId>,
    ) -> Option<NodeId> {
        if request.path.len() >= HOPS_MAX {
            return None;
        }
        let rank =
            |peer: &NodeId| Hash::of(&[&peer.0[..], &self.ctx.me.0, &request.attempt.to_be_bytes()].concat());
        let any = |fits: &dyn Fn(&NodeId) -> bool| {
            peers.iter().copied().filter(|peer| !request.path.contains(peer) && fits(peer)).min_by_key(rank)
        };
        let gateway = |of: &str| {
            let zone = zones.iter().find(|zone| zone.name == of)?;
            any(&|peer| zone.gateways.contains(peer))
        };
        let next = if request.zone == self.own.zone && request.attempt % 5 == 4 {
            // Where the origin is lost, nodes keep what they no longer need.
            any(&|peer| self.nodes.contains_key(peer))
        } else if request.zone == self.own.zone {
            let origin = self.get(&request.name).map(|(secret, _)| secret.origin);
            let qualifies = |peer: &NodeId| {
                self.nodes.get(peer).is_some_and(|info| self.qualifies(&request.name, &info.labels))
            };
            // The origin alone has a new value; but its link may be up a while after it died.
            let first = any(&|peer| Some(*peer) == origin && request.attempt.is_multiple_of(2));
            first.or_else(|| any(&|peer| Some(*peer) == origin || qualifies(peer)))
        } else {
            gateway(&request.zone).or_else(|| gateway(&self.own.zone))
        };
        // A satellite has links to its stations alone.
        next.or_else(|| any(&|_| request.path.is_empty()))
    }
}
