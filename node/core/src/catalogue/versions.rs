//! Orders the versions of one workload. The *heads* are the versions from which no other descends. Several heads
//! are concurrent changes: all nodes put the same one into effect, and keep the others until the next change.

use crate::protocol::body::WorkloadRecordBody;
use crate::protocol::lineage::VersionId;
use orbweave_model::Wall;
use orbweave_model::plant::DataDefect;
use orbweave_state::record::Record;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum number of concurrent versions that are kept, in the order of their rank.
const HEADS_MAX: usize = 16;

/// One signed version of a workload's specification.
#[derive(Debug, Clone)]
pub(crate) struct SpecVersion {
    pub record: Record,
    pub body: Arc<WorkloadRecordBody>,
    /// Whether the record store lacks this version, because it has a later record by the same author.
    pub is_displaced: bool,
}

impl SpecVersion {
    pub fn new(record: &Record, is_displaced: bool) -> Option<Self> {
        Some(Self {
            body: WorkloadRecordBody::from_record(record).ok()?,
            record: record.clone(),
            is_displaced,
        })
    }

    pub fn id(&self) -> VersionId {
        let branch = self.body.lineage.as_ref().map(|lineage| lineage.branch);
        VersionId { generation: self.body.spec.generation, signed_at: self.record.hlc().wall, branch }
    }

    /// Returns whether this version was made from `other`. Without a lineage, that can only be inferred.
    pub fn descends_from(&self, other: &Self) -> bool {
        let (own, theirs) = (self.id(), other.id());
        let is_later = |steps: u64| {
            own.generation.saturating_sub(theirs.generation) >= steps && own.signed_at >= theirs.signed_at
        };
        match &self.body.lineage {
            Some(lineage) => lineage.descends_from(theirs),
            // Only a deletion in between can have replaced the stores.
            None if self.abandons_stores_of(other) => is_later(2) && self.continues_voters_of(other),
            None if theirs.branch.is_some() => is_later(1),
            None if other.is_displaced && self.record.id() == other.record.id() => !self.is_displaced,
            None if self.is_displaced && !other.abandons_stores_of(self) => false,
            None => self.legacy_rank() > other.legacy_rank() && !other.abandons_stores_of(self),
        }
    }

    fn legacy_rank(&self) -> impl Ord + use<> {
        (self.body.spec.generation, self.record.hlc(), self.record.id().author)
    }

    fn abandons_stores_of(&self, other: &Self) -> bool {
        let since = |version: &Self| version.body.store_voters.as_ref().map(|stores| stores.since);
        since(other).is_some_and(|theirs| since(self) != Some(theirs))
            && !other.body.deletes_data()
            && !(self.body.deletes_data() && since(self).is_none())
    }

    fn continues_voters_of(&self, other: &Self) -> bool {
        self.body.voters().zip(other.body.voters()).is_some_and(|(own, theirs)| {
            own.change().number() > theirs.change().number() || own.lenders() == theirs.lenders()
        })
    }
}

/// Returns the heads among `versions`, the one to put into effect first.
pub(super) fn select_heads(mut versions: Vec<SpecVersion>) -> Vec<SpecVersion> {
    if DataDefect::LaterSpecificationWins.is_on() {
        versions.retain(|version| !version.is_displaced);
        return versions.into_iter().max_by_key(SpecVersion::legacy_rank).into_iter().collect();
    }
    let is_head = |version: &&SpecVersion| {
        versions
            .iter()
            .all(|other| other.record.digest() == version.record.digest() || !other.descends_from(version))
    };
    let mut heads: Vec<SpecVersion> = versions.iter().filter(is_head).cloned().collect();
    if heads.is_empty() {
        // The lineages contradict each other.
        heads = versions;
    }
    if heads.len() > 1 {
        sort_by_rank(&mut heads);
        heads.truncate(HEADS_MAX);
    }
    heads
}

/// Sorts concurrent versions. The data decides first, so that no later change can bring back data that was set
/// aside. Then the version that more nodes could see wins, because it is the less likely to be stale.
fn sort_by_rank(heads: &mut [SpecVersion]) {
    let deleted = deleted_data(heads);
    let data_reach = |head: &SpecVersion| Some(head.body.lineage.as_ref()?.data?.reachable_nodes);
    let reach = |head: &SpecVersion| Some(head.body.lineage.as_ref()?.reachable_nodes);
    let knows_data_reach =
        heads.iter().all(|head| head.body.data_id().is_none() || data_reach(head).is_some());
    let knows_reach = heads.iter().all(|head| reach(head).is_some());
    let all = heads.to_vec();
    heads.sort_by_key(|head| {
        let (data, deletes) = (head.body.data_id(), head.body.deletes_data());
        let others = all.iter().filter(|other| other.record.digest() != head.record.digest());
        let mut deleted_earlier =
            others.flat_map(|other| &other.body.lineage).flat_map(|of| &of.deleted_data);
        let is_obsolete = data.is_some_and(|id| match deletes {
            true => deleted_earlier.any(|deleted| *deleted == id),
            false => deleted.contains(&id),
        });
        // A version without a lineage knows only the ID, which is earlier than the creation.
        let of_same_data = all.iter().filter(|other| other.body.data_id() == data);
        let stated = of_same_data.filter_map(|other| other.body.data_created_at()).max();
        // Exclusive work of an earlier release is at least as old as its record.
        let created_at = data.map(|_| stated.unwrap_or(head.record.hlc().wall));
        Reverse((
            !is_obsolete,
            created_at.map(|at| (data_reach(head).filter(|_| knows_data_reach), Reverse((at, data)))),
            deletes,
            head.body.voters().map(|voters| voters.forced_change_count()),
            reach(head).filter(|_| knows_reach),
            head.legacy_rank(),
            head.record.digest(),
        ))
    });
}

/// Returns the IDs of the data that these versions or their ancestors deleted.
pub(super) fn deleted_data(heads: &[SpecVersion]) -> BTreeSet<Wall> {
    let earlier = heads.iter().flat_map(|head| &head.body.lineage).flat_map(|lineage| &lineage.deleted_data);
    let current = heads.iter().filter(|head| head.body.deletes_data()).filter_map(|head| head.body.data_id());
    earlier.copied().chain(current).collect()
}
