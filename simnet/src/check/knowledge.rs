//! Derives a host's view of the mesh from the durable and pending records on its disk.

use crate::cluster::Cluster;
use crate::cluster::record_reader::disk_key;
use crate::disk::DISPLACED_KEY_PREFIX;
use orbweave_core::WorkloadSpec;
use orbweave_core::allotment::Allotment;
use orbweave_core::claim::Claim;
use orbweave_core::claim_fields::{AllotmentFields, ClaimFields};
use orbweave_core::cordon::{Cordon, Service};
use orbweave_core::summary::{Office, Summary};
use orbweave_model::{NodeId, Slots, Wall};
use orbweave_scheduler::rivals::Phase;
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::{Authority, Genesis, Roles};
use std::collections::{BTreeMap, BTreeSet};

/// Selects which of a host's records a checker reads: only durable records, or also those with a pending
/// write.
///
/// Checkers must allow for both, because a node applies submitted records only once they are durable, but
/// records from peers as soon as their write is pending.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RecordScope {
    Durable,
    DurableAndPending,
    /// Like `DurableAndPending`, but pending records with the host's own key are in effect too, because they may
    /// have come from its clone, or from its own past if its disk was restored from a backup.
    PendingFromClone,
}

impl Cluster {
    pub(super) fn records_on_host(
        &self,
        i: usize,
        record_set: RecordScope,
        kind: RecordKind,
        key: Option<&str>,
    ) -> Vec<&[u8]> {
        match record_set {
            RecordScope::Durable => self.hosts[i].disk.durable_about(kind, key),
            RecordScope::DurableAndPending | RecordScope::PendingFromClone => {
                self.hosts[i].disk.about(kind, key)
            }
        }
    }

    /// Returns the records in effect on a host. Records by other authors are selected by `record_set`; the
    /// host's own records are included only if they are durable.
    fn effective_records_on_host(
        &self,
        i: usize,
        record_set: RecordScope,
        kind: RecordKind,
        key: Option<&str>,
    ) -> Vec<Record> {
        let mine = |record: &Record| record.id().author == self.hosts[i].id.into();
        let read =
            |bytes: Vec<&[u8]>| bytes.into_iter().filter_map(|bytes| self.read(bytes)).collect::<Vec<_>>();
        let mut records = read(self.records_on_host(i, record_set, kind, key));
        if record_set == RecordScope::PendingFromClone {
            return records;
        }
        records.retain(|record| !mine(record));
        records
            .extend(read(self.records_on_host(i, RecordScope::Durable, kind, key)).into_iter().filter(mine));
        records
    }

    /// Returns the roles and revocations that follow from a host's trust records.
    pub(super) fn authority_on_host(&self, i: usize, record_set: RecordScope) -> Option<Authority> {
        let (mesh, genesis) = Genesis::verify(&self.world.genesis, None, &*self.signature_cache).ok()?;
        let mut authority = Authority::new(mesh, genesis);
        for bytes in self.records_on_host(i, record_set, RecordKind::TRUST, None) {
            if let Some(record) = self.read(bytes) {
                let _ = authority.apply(record.body(), &*self.signature_cache);
            }
        }
        Some(authority)
    }

    /// Returns the specification of a workload that is in effect on a host, with the replica count limited by
    /// its quota.
    pub(super) fn effective_spec_on_host(
        &self,
        i: usize,
        record_set: RecordScope,
        name: &str,
        authority: &Authority,
    ) -> Option<WorkloadSpec> {
        let (spec, _) = self.requested_spec_on_host(i, record_set, name, authority)?;
        let replicas = self.replicas_within_quota(i, record_set, name, &spec, authority);
        Some(WorkloadSpec { replicas, ..spec })
    }

    /// Returns the submitted specification of a workload and its timestamp. Among records by operator keys,
    /// the highest generation wins, then the highest HLC timestamp, then the highest author. Among concurrent
    /// versions the node chooses, and the clients' data shows whether it chose well.
    pub(super) fn requested_spec_on_host(
        &self,
        i: usize,
        record_set: RecordScope,
        name: &str,
        authority: &Authority,
    ) -> Option<(WorkloadSpec, Wall)> {
        let host = &self.hosts[i];
        if !host.disk.latest_with_key_prefix(DISPLACED_KEY_PREFIX).is_empty()
            && let Some((node, name)) = host.node.as_ref().zip(name.parse().ok())
            && let Some(chosen) = node.conflicts().get(&name).and_then(|versions| versions.first())
        {
            return Some((WorkloadSpec::clone(&chosen.spec), chosen.record.hlc().wall));
        }
        let mut records = self.records_on_host(i, record_set, RecordKind::WORKLOAD, Some(name));
        if records.is_empty() {
            // A damaged disk may have kept only a concurrent version.
            records = host.disk.latest_with_key_prefix(DISPLACED_KEY_PREFIX);
        }
        let entitled = records
            .into_iter()
            .filter_map(|bytes| self.read(bytes))
            .filter(|record| record.id().key == name)
            .filter(|record| authority.was_entrusted(&record.id().author, Roles::OPERATE));
        let specs = entitled.filter_map(|record| {
            let spec = WorkloadSpec::decode(record.body()).ok()?;
            Some((spec.generation, record.hlc(), record.id().author, spec))
        });
        let last = specs.max_by_key(|(generation, hlc, author, _)| (*generation, *hlc, *author));
        last.map(|(_, hlc, _, spec)| (spec, hlc.wall))
    }

    /// Returns whether `node` is open, cordoned or drained according to a host's records. Among records by
    /// operator keys, the highest generation wins, then the highest HLC timestamp, then the highest author.
    pub(super) fn cordon_state_on_host(
        &self,
        i: usize,
        record_set: RecordScope,
        node: NodeId,
        authority: &Authority,
    ) -> Service {
        let key = node.to_string();
        let records = self.records_on_host(i, record_set, RecordKind::CORDON, Some(&key)).into_iter();
        let cordons = records
            .filter_map(|bytes| self.read(bytes))
            .filter(|record| authority.was_entrusted(&record.id().author, Roles::OPERATE))
            .filter_map(|r| Some((Cordon::decode(r.body()).ok()?, r.hlc(), r.id().author)));
        let last = cordons.max_by_key(|(cordon, hlc, author)| (cordon.generation, *hlc, *author));
        last.map_or(Service::Open, |(cordon, ..)| cordon.service)
    }

    /// Returns the workloads in which `node` claims a slot that is not draining, according to a host's
    /// records.
    pub(super) fn workloads_held_by_node(
        &self,
        i: usize,
        record_set: RecordScope,
        node: NodeId,
    ) -> Vec<String> {
        let records = self.records_on_host(i, record_set, RecordKind::CLAIM, None).into_iter();
        let claims = records.filter_map(|bytes| {
            let record = self.read(bytes)?;
            let claim = Claim::decode(record.body()).ok()?;
            let holds = claim.ranges.iter().any(|range| range.phase != Phase::Draining);
            (NodeId::from(record.id().author) == node && holds).then(|| record.id().key.clone())
        });
        claims.collect()
    }

    /// Returns other nodes' claims on a workload, according to a host's records.
    pub(super) fn peer_claims_on_host(
        &self,
        i: usize,
        record_set: RecordScope,
        name: &str,
    ) -> Vec<(NodeId, Claim)> {
        let records = self.records_on_host(i, record_set, RecordKind::CLAIM, Some(name)).into_iter();
        let claims = records.filter_map(|bytes| {
            let record = self.read(bytes)?;
            Some((NodeId::from(record.id().author), Claim::decode(record.body()).ok()?))
        });
        claims.filter(|(holder, _)| *holder != self.hosts[i].id).collect()
    }

    /// Returns the further fields of a holder's claim on a workload, according to a host's records.
    pub(super) fn claim_fields_on_host(
        &self,
        i: usize,
        scope: RecordScope,
        name: &str,
        holder: NodeId,
    ) -> ClaimFields {
        let records = self.records_on_host(i, scope, RecordKind::CLAIM, Some(name)).into_iter();
        let record =
            records.filter_map(|bytes| self.read(bytes)).find(|record| record.id().author == holder.into());
        record.map(|record| ClaimFields::of_record_body(record.body())).unwrap_or_default()
    }

    /// Returns the slots in which a revision fails to start, as a leader's zone assignment in a host's records
    /// reports them.
    pub(super) fn failing_slots_on_host(
        &self,
        (i, scope): (usize, RecordScope),
        (name, mark): (&str, u64),
        leader: NodeId,
    ) -> Option<Slots> {
        let records = self.effective_records_on_host(i, scope, RecordKind::ALLOTMENT, Some(name));
        let record = records.iter().find(|record| record.id().author == leader.into())?;
        let failing = AllotmentFields::of_record_body(record.body()).failing_slots?;
        (failing.revision_mark == mark).then_some(failing.slots)
    }

    /// Returns a workload's zone assignments from remote leaders, according to a host's records. Remote
    /// leaders are those of other zones, and those of other parts of the host's own zone.
    pub(super) fn remote_assignments_on_host(
        &self,
        i: usize,
        record_set: RecordScope,
        name: &str,
    ) -> Vec<(NodeId, Allotment)> {
        let followed = self.hosts[i].node.as_ref().and_then(|node| node.followed_leader());
        let mut assignments = self.assignments_on_host(i, record_set, name);
        assignments.retain(|(leader, _)| Some(*leader) != followed);
        assignments
    }

    /// Returns a workload's zone assignments from the leaders that a host recognizes.
    pub(super) fn assignments_on_host(
        &self,
        i: usize,
        record_set: RecordScope,
        name: &str,
    ) -> Vec<(NodeId, Allotment)> {
        let recognized = self.leaders_recognized_by_host(i, record_set);
        let records =
            self.effective_records_on_host(i, record_set, RecordKind::ALLOTMENT, Some(name)).into_iter();
        let assignments = records.filter_map(|record| {
            Some((NodeId::from(record.id().author), Allotment::decode(record.body()).ok()?))
        });
        assignments.filter(|(leader, _)| recognized.contains(leader)).collect()
    }

    /// Returns the slots of a workload that any leader has assigned to `zone`, according to a host's records.
    pub(super) fn claims_assigned_to_zone(&self, i: usize, zone: &str, name: &str) -> Vec<Claim> {
        let records = self
            .records_on_host(i, RecordScope::DurableAndPending, RecordKind::ALLOTMENT, Some(name))
            .into_iter();
        let assignments = records.filter_map(|bytes| Allotment::decode(self.read(bytes)?.body()).ok());
        assignments.filter(|assignment| assignment.zone == zone).map(|assignment| assignment.claim).collect()
    }

    /// Returns the zone leaders that a host recognizes:
    ///
    /// - its own leader;
    /// - leaders of other parts of its zone;
    /// - leaders of other zones, unless its own leader lists them as gone.
    ///
    /// A revoked node leads nothing. Its records stay on the disk of a host that crashed between storing the
    /// revocation and deleting them, but the node does not load them.
    pub(super) fn leaders_recognized_by_host(&self, i: usize, record_set: RecordScope) -> BTreeSet<NodeId> {
        let node = self.hosts[i].node.as_ref();
        let followed = node.and_then(|node| node.followed_leader());
        let records = self.effective_records_on_host(i, record_set, RecordKind::SUMMARY, None).into_iter();
        let authority = self.authority_on_host(i, record_set);
        let summaries: BTreeMap<NodeId, Summary> = records
            .filter(|record| !authority.as_ref().is_some_and(|a| a.is_revoked(&record.id().author)))
            .filter_map(|record| {
                Some((NodeId::from(record.id().author), Summary::decode(record.body()).ok()?))
            })
            .collect();
        let leader_summary = followed.and_then(|leader| summaries.get(&leader));
        // If the followed leader has stepped down, its last list still applies but is in no record, so read
        // it from the node.
        let is_gone = |leader: &NodeId| match leader_summary
            .filter(|leader_summary| leader_summary.office == Office::Leader)
        {
            Some(leader_summary) => leader_summary.gone.contains(leader),
            None => node.is_some_and(|node| node.gone_leaders().contains(leader)),
        };
        let zone = &self.hosts[i].options.zone;
        let counts = |(leader, summary): &(&NodeId, &Summary)| {
            let own = summary.zone == *zone;
            let is_apart =
                || leader_summary.is_some_and(|leader_summary| leader_summary.apart.contains(leader));
            summary.office == Office::Leader
                && if own { followed == Some(**leader) || is_apart() } else { !is_gone(leader) }
        };
        summaries.iter().filter(counts).map(|(leader, _)| *leader).collect()
    }

    /// Returns a host's own durable claim on a workload, which would survive a power loss.
    pub(super) fn durable_claim(&self, i: usize, name: &str) -> Option<Claim> {
        let key = disk_key(RecordKind::CLAIM, name, self.hosts[i].id.into());
        let record = self.read(self.hosts[i].disk.record(&key)?)?;
        Claim::decode(record.body()).ok()
    }

    /// Returns a host's own latest claim on a workload, whether durable or pending.
    pub(super) fn latest_own_claim(&self, i: usize, name: &str) -> Option<Claim> {
        let key = disk_key(RecordKind::CLAIM, name, self.hosts[i].id.into());
        let record = self.read(self.hosts[i].disk.newest(&key)?)?;
        Claim::decode(record.body()).ok()
    }

    /// Returns a host's wall-clock time, with its node's clock correction applied.
    pub(super) fn corrected_wall_time(&self, i: usize) -> Wall {
        let wall = self.hosts[i].now(self.time).wall;
        self.hosts[i].node.as_ref().map_or(wall, |node| node.corrected(wall))
    }
}
