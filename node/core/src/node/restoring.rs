//! Restores a node's records from disk after a restart.

use crate::catalogue::InitialSync;
use crate::interface::Output;
use crate::node::Node;
use crate::protocol::body::NodeRecordBody;
use crate::scope::{has_revoked_grant, is_author_trusted};
use crate::workload::WorkloadSpec;
use orbweave_model::plant::{self, Plant};
use orbweave_model::{NodeId, PublicKey, WorkloadName};
use orbweave_state::record::{Record, RecordId, RecordKind, Scope};
use orbweave_trust::SecretKey;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a restarted node waits for a peer before it relies on the records on its disk.
const STARTUP_SYNC_TIMEOUT: Duration = Duration::from_secs(10);

impl Node {
    /// Loads the persisted records, except those signed by a revoked key. Each record was authorised when it
    /// arrived, so it is loaded even if its author's permission has since expired.
    pub(crate) fn load_records(&mut self, records: Vec<Record>) {
        for key in self.authority.revoked().copied().collect::<Vec<_>>() {
            self.records.ban_author(&mut self.ctx, key);
        }
        let is_workload = |r: &Record| r.id().kind == RecordKind::WORKLOAD;
        let (workloads, others): (Vec<_>, Vec<_>) = records.into_iter().partition(is_workload);
        // If this node was moved to another zone, discard the records of its previous zone.
        let moved: BTreeSet<PublicKey> = others
            .iter()
            .filter(|r| r.id().kind == RecordKind::NODE && r.id().author != self.ctx.me.into())
            .filter(|r| {
                NodeRecordBody::from_record(r).is_ok_and(|body| body.info.zone != self.own_node_info.zone)
            })
            .map(|r| r.id().author)
            .collect();
        // A damaged disk can lose the record that makes an author known. Peers without it refuse the author's others.
        let authors_of = |kind| -> BTreeSet<PublicKey> {
            let ids = others.iter().map(Record::id).filter(|id| id.kind == kind);
            ids.map(|id| id.author).chain([self.ctx.me.into()]).collect()
        };
        let (members, gateways) = (authors_of(RecordKind::NODE), authors_of(RecordKind::SUMMARY));
        let has_unknown_author = |id: &RecordId| match id.kind {
            RecordKind::CLAIM | RecordKind::VOTE => !members.contains(&id.author),
            RecordKind::ALLOTMENT | RecordKind::ATTACHMENT => !gateways.contains(&id.author),
            _ => false,
        };
        // Before other records of the same workloads, so that an older generation never wins in between.
        let mut orphaned = Vec::new();
        for record in workloads.iter().filter(|r| !is_author_trusted(&self.authority, r)) {
            if let Ok(name) = record.id().key.parse::<WorkloadName>() {
                self.catalogue.restore_record_of_revoked_author(name.clone(), record.clone());
                orphaned.push(name);
            }
        }
        let mut restored_workloads = Vec::new();
        for record in others.into_iter().chain(workloads) {
            let is_of_former_zone =
                moved.contains(&record.id().author) && record.id().kind.scope() == Scope::Zone;
            if is_of_former_zone || has_unknown_author(record.id()) {
                self.ctx.drop_record(record.id());
                continue;
            }
            if plant::on(Plant::DeletionForgotten)
                && WorkloadSpec::decode(record.body()).is_ok_and(|spec| spec.deleted)
            {
                continue;
            }
            if has_revoked_grant(&self.authority, &record) {
                continue;
            }
            let is_stored = self.records.restore(&record);
            if is_workload(&record) {
                restored_workloads.push(record);
            } else if is_stored {
                self.index_record(&record);
            }
        }
        self.index_restored_workloads(&restored_workloads);
        for name in orphaned {
            self.with_catalogue(|catalogue, ctx, view| catalogue.resolve_effective_spec(ctx, view, &name));
        }
        self.catalogue.reset_received_times();
        self.catalogue.set_initial_sync(self.initial_sync_state());
    }

    /// Indexes the workload records from disk. The versions of a workload are compared only once all are known.
    fn index_restored_workloads(&mut self, records: &[Record]) {
        let mut stored = Vec::new();
        for record in records {
            let held = self.records.store().get(record.id()).map(Record::digest);
            if held == Some(record.digest()) {
                stored.push(record);
            } else if let Some(name) = held.and_then(|_| record.id().key.parse().ok()) {
                self.catalogue.offer_version(&name, record, true);
            }
        }
        stored.into_iter().for_each(|record| self.index_record(record));
    }

    fn initial_sync_state(&self) -> InitialSync {
        let has_peers = self.nodes.keys().any(|node| *node != self.ctx.me) || self.zones.is_multi_zone();
        let issuer = self.certificates.get(&self.ctx.me).map(|own| own.issuer);
        let is_founder = self.admission_key.as_ref().map(SecretKey::public) == issuer;
        match (has_peers, is_founder) {
            (false, true) => InitialSync::Done,
            (false, false) if self.catalogue.workloads().is_empty() => InitialSync::Pending,
            _ => InitialSync::PendingUntil(self.ctx.now.mono + STARTUP_SYNC_TIMEOUT),
        }
    }

    /// Waits for a peer even if this node knows of none, because it may have forgotten them. Call it at startup.
    #[doc(hidden)]
    pub fn await_forgotten_peers(&mut self) {
        if self.catalogue.initial_sync() == InitialSync::Done {
            self.catalogue
                .set_initial_sync(InitialSync::PendingUntil(self.ctx.now.mono + STARTUP_SYNC_TIMEOUT));
        }
    }

    /// Marks this node as caught up after a reconciliation with `peer` has finished.
    pub(crate) fn on_reconciled(&mut self, peer: NodeId) {
        // A node on scheduled links or in a leaf has only some of the workloads.
        if self.catalogue.initial_sync() != InitialSync::Done
            && !self.links.is_on_scheduled_links(peer)
            && !self.links.is_leaf(peer)
        {
            self.catalogue.set_initial_sync(InitialSync::Done);
            self.ctx.emit(Output::RoutesChanged);
        }
    }

    /// Marks this node as caught up after it has applied a site file, which has all records that concern its site.
    pub(super) fn on_site_file_applied(&mut self) {
        if self.catalogue.initial_sync() == InitialSync::Pending {
            self.catalogue.set_initial_sync(InitialSync::Done);
            self.ctx.emit(Output::RoutesChanged);
        }
    }

    /// Returns whether this node has caught up, or has waited long enough for a peer. A node that starts without
    /// peers and workloads on its disk never catches up by waiting.
    #[doc(hidden)]
    pub fn has_awaited_peers(&self) -> bool {
        self.has_caught_up() || self.ctx.now.mono >= self.ctx.started_at + STARTUP_SYNC_TIMEOUT
    }

    /// Returns whether this node has received the mesh's workloads since it started. Until it has, a route
    /// that it cannot find may still exist in the mesh.
    #[doc(hidden)]
    pub fn has_caught_up(&self) -> bool {
        match self.catalogue.initial_sync() {
            InitialSync::Pending => false,
            InitialSync::PendingUntil(deadline) => self.ctx.now.mono >= deadline,
            InitialSync::Done => true,
        }
    }
}
