//! The lineage of a workload's specification: which earlier versions its author had seen, and which data it
//! belongs to. It is an extra field of the workload record, which earlier releases keep and ignore.
//!
//! Consecutive versions that were submitted through one process form a *branch*. A lineage lists the last
//! version of each branch that led to it, like a version vector. Two versions are concurrent if neither lists
//! the other.

use crate::common::concat_cbor_maps;
use crate::exclusive::Exclusive;
use minicbor::{Decode, Encode};
use orbweave_model::{Hash, NodeId, PublicKey, Wall, limit, wire};

/// Maximum number of branches in a lineage. Older ones are folded into its horizon.
const BRANCHES_MAX: usize = 16;
/// Maximum number of deletions that a lineage remembers. A node that missed an earlier one sets the data aside.
const DELETIONS_MAX: usize = 16;
/// Maximum time by which the ID of new data precedes its creation, in milliseconds: about five hours.
const DATA_ID_LEAD_MS_MAX: u64 = 1 << 24;

/// Returns the ID for stores or exclusive data that are created `now` on `voters`. It is greater than the ID of the
/// data that they replace.
///
/// The time alone would not do: two sides of a partition can create data in the same millisecond, and one side's data
/// would be taken for an outdated copy of the other's. Earlier releases read the ID as the creation time, so it is an
/// earlier time that depends on the voters. That only makes those releases more cautious after a loss of state.
pub fn new_data_id(now: Wall, replaced: Option<Wall>, voters: &Exclusive) -> Wall {
    let earliest = replaced.map_or(0, |id| id.0).saturating_add(1);
    let latest = now.0.max(earliest);
    let hash = hash_prefix(&Hash::of(&wire::encode(&(now, voters))));
    Wall(latest - hash % ((latest - earliest).min(DATA_ID_LEAD_MS_MAX) + 1))
}

pub(crate) fn hash_prefix(hash: &Hash) -> u64 {
    hash.0.iter().take(8).fold(0, |prefix, byte| prefix << 8 | u64::from(*byte))
}

/// The position of one version in the history of a workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(array)]
pub(crate) struct VersionId {
    #[n(0)]
    pub generation: u64,
    #[n(1)]
    pub signed_at: Wall,
    /// `None` for a version without a lineage.
    #[n(2)]
    pub branch: Option<u64>,
}

/// The origin of a workload's stores or exclusive data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(array)]
pub(crate) struct DataOrigin {
    /// See [`new_data_id`].
    #[n(0)]
    pub id: Wall,
    /// The number of nodes that were reachable when the data was created.
    #[n(1)]
    pub reachable_nodes: u32,
    /// The creation time, if it is later than the ID.
    #[n(2)]
    created_at: Option<Wall>,
}

impl DataOrigin {
    pub fn new(id: Wall, now: Wall, reachable_nodes: u32) -> Self {
        let created_at = now.min(Wall(id.0.saturating_add(DATA_ID_LEAD_MS_MAX)));
        Self { id, reachable_nodes, created_at: (created_at > id).then_some(created_at) }
    }

    pub fn created_at(&self) -> Wall {
        self.created_at.unwrap_or(self.id)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub(crate) struct Lineage {
    #[n(0)]
    pub branch: u64,
    /// The incarnation of the node through which the version was submitted.
    #[n(1)]
    pub incarnation: u64,
    /// The last version of each branch that led to this one, newest first.
    #[n(2)]
    ancestors: Vec<VersionId>,
    /// The generation and time up to which all other versions count as ancestors.
    #[n(3)]
    horizon: (u64, Wall),
    /// The number of nodes that the submitting node could reach.
    #[n(4)]
    pub reachable_nodes: u32,
    /// `None` if there is no data, or if an earlier release created it.
    #[n(5)]
    pub data: Option<DataOrigin>,
    /// The IDs of the data that operators deleted, oldest deletion first.
    #[n(6)]
    pub deleted_data: Vec<Wall>,
    /// The node whose copy the last `store recover` accepted, and the time of that command.
    #[n(7)]
    pub recovery: Option<(NodeId, Wall)>,
    /// The time at which concurrent versions were last replaced by one.
    #[n(8)]
    pub last_merged_at: Option<Wall>,
    /// Whether the operator vouches that nodes out of reach have no exclusive work of this name.
    #[n(9)]
    pub skips_quorum_check: bool,
    /// Set if the stores were filled from a mirror of earlier ones.
    #[n(10)]
    pub restore: Option<Restore>,
    /// The key that deployed the workload, if the restore of a backup has signed this version with another.
    #[n(11)]
    pub author_before_restore: Option<PublicKey>,
}

/// The progress of `store restore`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(array)]
pub struct Restore {
    /// The ID of the stores whose mirror is copied.
    #[n(0)]
    pub from: Wall,
    /// Whether everything has been copied. Until then the new stores serve no guests.
    #[n(1)]
    pub is_complete: bool,
}

#[derive(Encode, Decode)]
#[cbor(map)]
struct LineageField {
    #[n(26)]
    lineage: Option<Lineage>,
}

impl Lineage {
    /// Reads the lineage of a workload record. An invalid one counts as missing, as it does for earlier releases.
    pub fn of_record_body(body: &[u8]) -> Option<Self> {
        let field: LineageField = wire::decode_open("a lineage", body, limit::RECORD_BYTES_MAX).ok()?;
        field
            .lineage
            .filter(|of| of.ancestors.len() <= BRANCHES_MAX && of.deleted_data.len() <= DELETIONS_MAX)
    }

    pub fn encode_as_field(self) -> Vec<u8> {
        wire::encode(&LineageField { lineage: Some(self) })
    }

    /// Returns whether the version with this lineage was made from `other`, directly or not.
    pub fn descends_from(&self, other: VersionId) -> bool {
        let reaches =
            |known: &VersionId| known.branch == other.branch && known.generation >= other.generation;
        self.ancestors.iter().any(reaches)
            || (other.generation <= self.horizon.0 && other.signed_at <= self.horizon.1)
    }

    /// Adds a version, and everything that it descends from, to the ancestors.
    pub fn add_parent(&mut self, parent: VersionId, lineage: Option<&Self>) {
        self.ancestors.push(parent);
        if let Some(lineage) = lineage {
            self.ancestors.extend(&lineage.ancestors);
            self.extend_horizon(lineage.horizon);
        }
        self.ancestors.sort_by_key(|version| std::cmp::Reverse((version.generation, version.signed_at)));
        for version in std::mem::take(&mut self.ancestors) {
            if version.branch.is_some() && self.ancestors.iter().any(|kept| kept.branch == version.branch) {
                continue;
            }
            if version.branch.is_some() && self.ancestors.len() < BRANCHES_MAX {
                self.ancestors.push(version);
            } else {
                self.extend_horizon((version.generation, version.signed_at));
            }
        }
    }

    fn extend_horizon(&mut self, (generation, time): (u64, Wall)) {
        self.horizon = (self.horizon.0.max(generation), self.horizon.1.max(time));
    }

    pub fn add_deletion(&mut self, created_at: Wall) {
        if !self.deleted_data.contains(&created_at) {
            self.deleted_data.push(created_at);
            self.deleted_data.drain(..self.deleted_data.len().saturating_sub(DELETIONS_MAX));
        }
    }
}

/// What a change does, beyond what its specification shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ChangeIntent {
    /// The ID of data that was set aside, and is to be deleted.
    pub discards: Option<Wall>,
    /// Whether new exclusive work is accepted although most nodes are out of reach.
    pub skips_quorum_check: bool,
    /// Starts or ends the restore of the stores from a mirror.
    pub restore: Option<Restore>,
}

/// Appends a lineage from [`Node::lineage_for`](crate::Node::lineage_for) to the body of a workload record.
/// Returns `None` if `field` is not a lineage, so that a node cannot add anything else to what its client signs.
pub fn with_lineage(body: &[u8], field: &[u8]) -> Option<Vec<u8>> {
    Some(concat_cbor_maps(body, &Lineage::of_record_body(field)?.encode_as_field()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::voting::{VoteExtensions, Votes};
    use crate::workload::WorkloadSpec;

    fn version(generation: u64, branch: u64) -> VersionId {
        VersionId { generation, signed_at: Wall(generation * 10), branch: Some(branch) }
    }

    fn child_of(parent: VersionId, lineage: &Lineage) -> Lineage {
        let mut child = Lineage::default();
        child.add_parent(parent, Some(lineage));
        child
    }

    #[test]
    fn a_version_descends_from_its_ancestors_however_many_branches_lie_between() {
        let mut lineage = Lineage::default();
        for generation in 1..=100 {
            lineage = child_of(version(generation, generation / 2), &lineage);
        }
        assert!((1..=100).all(|generation| lineage.descends_from(version(generation, generation / 2))));
        assert!(!lineage.descends_from(version(99, 777)), "a recent version of another branch");
        assert!(!lineage.descends_from(VersionId { signed_at: Wall(2_000), ..version(3, 777) }));
        assert!(!lineage.descends_from(version(101, 50)), "a later version of the same branch");
    }

    #[test]
    fn data_that_is_created_at_the_same_time_on_other_voters_gets_another_id() {
        let now = Wall(1_800_000_000_000);
        let voters = |n: u8| Exclusive { voters: vec![NodeId([n; 32])], lease_ms: 2_000, next: None };
        let ids: std::collections::BTreeSet<Wall> =
            (0..100).map(|n| new_data_id(now, None, &voters(n))).collect();
        assert_eq!(ids.len(), 100);
        for id in ids {
            assert_eq!(DataOrigin::new(id, now, 1).created_at(), now);
            let successor = new_data_id(Wall(now.0 + 1), Some(id), &voters(0));
            assert!(id < successor && successor.0 <= now.0 + 1);
        }
        assert_eq!(new_data_id(Wall(5), Some(now), &voters(0)), Wall(now.0 + 1), "the clock is behind");
        let origin = DataOrigin::new(Wall(4), Wall(6), 5);
        assert_eq!(wire::encode(&origin), [0x83, 4, 5, 6]);
    }

    #[test]
    fn the_encoding_is_stable_and_leaves_the_specification_readable() {
        let mut lineage = Lineage {
            branch: 1,
            incarnation: 2,
            reachable_nodes: 3,
            data: Some(DataOrigin::new(Wall(4), Wall(4), 5)),
            recovery: Some((NodeId([6; 32]), Wall(7))),
            last_merged_at: Some(Wall(8)),
            ..child_of(
                version(2, 9),
                &child_of(VersionId { branch: None, ..version(1, 0) }, &Lineage::default()),
            )
        };
        lineage.add_deletion(Wall(3));
        let spec = WorkloadSpec::deletion(3);
        let body = with_lineage(&spec.encode(), &lineage.clone().encode_as_field()).unwrap();
        let body = orbweave_golden::pinned!("workload-with-lineage", &body);
        assert_eq!(
            (Lineage::of_record_body(&body), WorkloadSpec::decode(&body)),
            (Some(lineage), Ok(spec.clone()))
        );
        assert_eq!(with_lineage(&spec.encode(), &spec.encode()), None);
        let extensions = VoteExtensions { data_id: Some(Wall(4)), sealed_at: Some(Wall(5)) };
        let votes =
            orbweave_golden::pinned!("votes-with-extensions", &Votes::default().encode_with(extensions));
        let read = VoteExtensions::of_body(&votes);
        assert_eq!(Votes::decode(&votes), Ok(Votes::default()));
        assert_eq!((read.data_id, read.sealed_at), (Some(Wall(4)), Some(Wall(5))));
    }
}
