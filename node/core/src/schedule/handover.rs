//! Handovers, in which the coordinators of a schedule replace one of their own without an operator.
//!
//! The operator's signature names the first coordinators. Each handover names the next ones, and is signed by a
//! majority of those before. A coordinator signs one successor for each set, so the handovers form a chain.

use crate::common::Quorum;
use crate::common::statement;
use crate::job::ticket::STEWARDS_MAX;
use crate::schedule::record::Term;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::{Hash, MeshId, NodeId, Signature, Wall, limit, wire};
use orbweave_state::record::Opener;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of handovers of one signed version of a schedule.
pub const HANDOVERS_MAX: usize = 128;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(array)]
pub(crate) struct Handover {
    #[n(0)]
    pub coordinators: Vec<NodeId>,
    /// Only later ticks belong to the new coordinators.
    #[n(1)]
    pub starts_after: Wall,
    #[n(2)]
    pub signatures: BTreeMap<NodeId, Signature>,
    /// Set if a site starts a template. The new coordinators then sign the handover themselves.
    #[n(3)]
    pub site: Option<SiteStart>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(array)]
pub(crate) struct SiteStart {
    #[n(0)]
    pub zone: String,
    /// A time in milliseconds, above the generations of the site's earlier versions.
    #[n(1)]
    pub generation: u64,
    /// The coordinators of the site's previous version, if they have to stop first.
    #[n(2)]
    pub predecessors: Vec<NodeId>,
}

/// The body of a node's record about a schedule that runs in each site.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub(crate) struct StartRecord {
    /// The operator's record of the version that the site runs, and its start.
    #[n(0)]
    pub in_effect: Option<(ByteVec, Handover)>,
    /// The hash of the next version, and a start of it that only the author has signed.
    #[n(1)]
    pub vote: Option<(Hash, Handover)>,
}

/// The body of a coordinator's record of the handovers of a schedule.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub(crate) struct HandoverRecord {
    /// The hash of the body of the operator's record.
    #[n(0)]
    pub signed_version: Hash,
    #[n(1)]
    pub chain: Vec<Handover>,
    /// The next handover, which only the author has signed.
    #[n(2)]
    pub vote: Option<Handover>,
}

/// A version of a schedule: its hash, which does not depend on who signed the handovers, and its term.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Version {
    pub hash: Hash,
    pub term: Term,
}

impl Version {
    /// Returns the statement that a coordinator signs to hand this version over.
    pub fn statement(&self, next: &Handover) -> Vec<u8> {
        match &next.site {
            Some(site) => {
                wire::encode(&("schedule start", self.hash, &next.coordinators, next.starts_after, site))
            }
            None => wire::encode(&("schedule handover", self.hash, &next.coordinators, next.starts_after)),
        }
    }

    fn signers<'a>(&'a self, next: &'a Handover) -> &'a [NodeId] {
        if self.term.is_template() { &next.coordinators } else { &self.term.coordinators }
    }

    /// Returns whether a handover is well formed, and all its signatures are by this version's coordinators.
    pub fn is_authentic(&self, next: &Handover, verifier: (MeshId, &(impl Opener + ?Sized))) -> bool {
        let statement = self.statement(next);
        let is_valid = |(node, signature): (&NodeId, &Signature)| {
            self.signers(next).contains(node)
                && statement::is_signed(verifier, &statement, (*node, signature))
        };
        let is_bounded = |site: &SiteStart| {
            site.zone.len() <= limit::NAME_BYTES_MAX && site.predecessors.len() <= STEWARDS_MAX
        };
        [1, STEWARDS_MAX].contains(&next.coordinators.len())
            && next.site.is_some() == self.term.is_template()
            && next.site.iter().all(is_bounded)
            && next.coordinators.iter().collect::<BTreeSet<_>>().len() == next.coordinators.len()
            && next.starts_after >= self.term.starts_after
            && next.signatures.iter().all(is_valid)
    }

    pub fn is_decided(&self, next: &Handover) -> bool {
        Quorum(self.signers(next)).has_majority(|node| next.signatures.contains_key(node))
    }

    /// Returns the version that follows, without verifying the handover.
    pub fn followed_by(&self, next: &Handover) -> Self {
        let mut term = Term {
            generation: self.term.generation.saturating_add(1),
            starts_after: next.starts_after,
            coordinators: next.coordinators.clone(),
            predecessors: vec![self.term.coordinators.clone()],
            ..self.term.clone()
        };
        if let Some(SiteStart { zone, generation, predecessors }) = next.site.clone() {
            (term.zone, term.generation, term.is_per_site) = (zone, generation, None);
            term.predecessors = [predecessors].into_iter().filter(|set| !set.is_empty()).collect();
        }
        Self { hash: Hash::of(&self.statement(next)), term }
    }

    /// Verifies handovers, and returns the version after the last.
    pub fn after(self, chain: &[Handover], verifier: (MeshId, &(impl Opener + ?Sized))) -> Option<Self> {
        chain.iter().try_fold(Some(self).filter(|_| chain.len() <= HANDOVERS_MAX)?, |version, next| {
            (version.is_decided(next) && version.is_authentic(next, verifier))
                .then(|| version.followed_by(next))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_trust::{SecretKey, Strict};

    #[test]
    fn a_handover_needs_a_majority_of_the_coordinators_before_it() {
        let (mesh, key) = (MeshId([9; 32]), |n: u8| SecretKey::from_bytes([n; 32]));
        let nodes = |numbers: [u8; 3]| numbers.map(|n| key(n).node_id()).to_vec();
        let (zone, origin, coordinators) = (String::new(), key(1).node_id(), nodes([1, 2, 3]));
        let term = Term {
            generation: 5,
            starts_after: Wall(5),
            zone,
            origin,
            coordinators,
            predecessors: Vec::new(),
            is_per_site: None,
        };
        let first = Version { hash: Hash([8; 32]), term };
        let handover = |from: &Version, to, signers: &[u8]| {
            let mut next = Handover {
                coordinators: nodes(to),
                starts_after: Wall(6),
                signatures: BTreeMap::new(),
                site: None,
            };
            let statement = from.statement(&next);
            next.signatures = signers
                .iter()
                .map(|n| (key(*n).node_id(), statement::sign(&key(*n), mesh, &statement)))
                .collect();
            next
        };
        let after = |chain: &[Handover]| first.clone().after(chain, (mesh, &Strict));
        let step = handover(&first, [1, 2, 4], &[1, 2]);
        let second = after(std::slice::from_ref(&step)).unwrap();
        assert_eq!(after(&[handover(&first, [1, 2, 4], &[2, 3])]), Some(second.clone()));
        assert_eq!(after(&[handover(&first, [1, 2, 4], &[1])]), None);
        assert_eq!(after(&[handover(&first, [1, 2, 4], &[1, 4])]), None);
        assert_eq!(after(&[Handover { coordinators: nodes([1, 2, 5]), ..step.clone() }]), None);
        assert_eq!(after(&[step.clone(), handover(&second, [1, 4, 5], &[1, 3])]), None);
        let chain = vec![step, handover(&second, [1, 4, 5], &[1, 4])];
        assert_eq!(after(&chain).unwrap().term.predecessors, [nodes([1, 2, 4])]);
        let record = HandoverRecord { signed_version: first.hash, vote: chain.first().cloned(), chain };
        let bytes = orbweave_golden::pinned!("schedule-handovers", &wire::encode(&record));
        assert_eq!(minicbor::decode::<HandoverRecord>(&bytes).unwrap(), record);

        let template =
            Version { term: Term { is_per_site: Some(true), ..first.term.clone() }, ..first.clone() };
        let site = Some(SiteStart { zone: "ship".to_owned(), generation: 7, predecessors: nodes([4, 5, 6]) });
        let mut start = Handover { site, ..handover(&template, [4, 5, 7], &[]) };
        let statement = template.statement(&start);
        start.signatures =
            [4, 7].map(|n| (key(n).node_id(), statement::sign(&key(n), mesh, &statement))).into();
        let started = template.clone().after(std::slice::from_ref(&start), (mesh, &Strict)).unwrap().term;
        assert_eq!((started.is_template(), started.generation, &started.zone[..]), (false, 7, "ship"));
        assert_eq!(after(std::slice::from_ref(&start)), None, "only a template can be started");
        let record = StartRecord {
            in_effect: Some((vec![1].into(), start.clone())),
            vote: Some((template.hash, start)),
        };
        let bytes = orbweave_golden::pinned!("schedule-start", &wire::encode(&record));
        assert_eq!(minicbor::decode::<StartRecord>(&bytes).unwrap(), record);
    }
}
