//! Record exchange for nodes on scheduled links. At each contact such a node publishes that it is alive and
//! exchanges the records that concern it with one of its hosts. Between contacts it sends nothing.
//!
//! This module also implements the host's side: selecting the records that concern such a node.

use crate::io::SyncId;
use crate::node::Node;
use orbweave_model::{Mono, NodeId, WorkloadName};
use orbweave_state::record::{Record, RecordId, RecordKind};
use orbweave_state::store::index::Key;
use std::collections::BTreeSet;
use std::time::Duration;

/// Interval of the periodic maintenance on a node on scheduled links.
pub(super) const SCHEDULED_LINK_NODE_TICK_INTERVAL: Duration = Duration::from_secs(15);
/// Delay before a node on scheduled links exchanges records with a directly connected member. The delay
/// starts when a contact begins or a new record is written.
const RECORD_EXCHANGE_DELAY: Duration = Duration::from_millis(500);
/// Maximum delay before a failed record exchange is retried with the next directly connected member.
const RECORD_EXCHANGE_RETRY_DELAY: Duration = Duration::from_secs(10);
/// Sentinel time meaning that no record exchange is scheduled, because there is nothing to exchange or no
/// host is attached.
const NO_EXCHANGE_SCHEDULED: Mono = Mono(u64::MAX);

impl Node {
    /// Handles a new link from this node, which is on scheduled links, to the member `host`. Returns whether
    /// this node must send its node record to that member.
    pub(super) fn on_ground_node_link_up(&mut self, host: NodeId) -> bool {
        if self.links.attach_to_ground_node(host) {
            self.schedule_record_exchange();
            return !self.publish_liveness_if_due();
        }
        true
    }

    /// Handles the loss of the link from this node, which is on scheduled links, to the member `host`.
    pub(super) fn on_ground_node_link_down(&mut self, host: NodeId) {
        self.links.detach_from_ground_node(host);
        if !self.links.is_attached_to_ground_node() {
            self.record_sync.set_next_reconciliation_at(NO_EXCHANGE_SCHEDULED);
        }
    }

    /// Republishes this node's record to show that the node is alive, if that is due and a member is directly
    /// connected. Returns whether the update was due.
    pub(crate) fn publish_liveness_if_due(&mut self) -> bool {
        let is_due = self.links.is_liveness_update_due(self.ctx.wall_time());
        if is_due && self.links.is_attached_to_ground_node() {
            self.publish_node_record();
        }
        is_due
    }

    /// Schedules a record exchange: promptly during a contact, and otherwise at the next contact.
    pub(crate) fn schedule_record_exchange(&mut self) {
        self.links.set_record_exchange_due(true);
        if self.links.is_attached_to_ground_node() {
            self.record_sync.reconcile_no_later_than(self.ctx.now.mono + RECORD_EXCHANGE_DELAY);
        }
    }

    /// Starts a record exchange if one is due, trying the hosts in rotation until an exchange succeeds.
    pub(super) fn exchange_records_if_due(&mut self) {
        if self.ctx.now.mono < self.record_sync.next_reconciliation_at() {
            return;
        }
        // The timer runs for as long as an exchange does, so that a late failure is retried too.
        self.record_sync.set_next_reconciliation_at(self.ctx.now.mono + RECORD_EXCHANGE_RETRY_DELAY);
        if self.record_sync.has_outbound_session() {
            return;
        }
        let Some((host, is_first)) = self.links.next_record_exchange_peer() else {
            return self.record_sync.set_next_reconciliation_at(NO_EXCHANGE_SCHEDULED);
        };
        // Records written from now on belong to the next exchange.
        self.links.set_record_exchange_due(self.records.has_unpersisted_records());
        if !is_first {
            // The host may not have received this node's record.
            self.send_node_record(host);
        }
        self.with_sync(|sync, ctx, view| sync.start_filtered_reconciliation(ctx, view, host));
    }

    /// Handles the end of a record exchange that this node started, and schedules a retry if it failed.
    pub(super) fn on_record_exchange_finished(&mut self, id: SyncId, succeeded: bool) {
        if !self.is_on_scheduled_links() || !id.ours {
            return;
        }
        if !succeeded {
            self.links.set_record_exchange_due(true);
        } else if !self.links.is_record_exchange_due() {
            self.record_sync.set_next_reconciliation_at(NO_EXCHANGE_SCHEDULED);
        }
    }

    /// Returns the workloads that a node must know to run a site's workload, or one that reads mirrors.
    fn workloads_that_define(&self, name: &WorkloadName) -> Vec<WorkloadName> {
        let uses_of = |name: &WorkloadName| self.catalogue.workloads().get(name).map(|desired| &desired.uses);
        let stores = uses_of(name).into_iter().flat_map(|uses| uses.mirrored_store_names());
        let named: Vec<_> =
            stores.map(|store| store.owner_workload().clone()).chain([name.clone()]).collect();
        let templates = named.iter().filter_map(|name| Some(uses_of(name)?.site.as_ref()?.template.clone()));
        templates.chain(named.iter().cloned()).collect()
    }

    /// Returns the keys of the records that concern a node on scheduled links: trust documents, its own
    /// records, the workloads that it holds or is offered, conflicting claims, and all schedules.
    /// Any member can derive a tick's ticket, so the node must know of every change or removal of a schedule.
    ///
    /// Quotas are not included, so the node's replicas keep running if a quota is lowered.
    pub(crate) fn records_relevant_to(&self, peer: NodeId) -> Vec<Key> {
        let claimed = self.catalogue.workloads_claimed_by(peer).iter();
        // Any member can claim slots of workloads that do not exist.
        let mut names: BTreeSet<&WorkloadName> =
            claimed.filter(|name| self.catalogue.workloads().contains_key(*name)).collect();
        names.extend(self.placer.workloads_offered_to(peer));
        let key = peer.to_string();
        let record_id =
            |kind, key: &str, author: NodeId| RecordId { kind, key: key.to_owned(), author: author.into() };
        let store = self.records.store();
        let mut records: Vec<&Record> = store.of_kind(RecordKind::TRUST).collect();
        records.extend(store.rivals(RecordKind::CERTIFICATE, &key));
        records.extend(store.rivals(RecordKind::CORDON, &key));
        records.extend(store.rivals(RecordKind::CONTACT_PLAN, &key));
        records.extend(store.get(&record_id(RecordKind::NODE, &key, peer)));
        records.extend(store.of_kind(RecordKind::SUMMARY));
        let defining: BTreeSet<_> = names.iter().flat_map(|name| self.workloads_that_define(name)).collect();
        for name in &defining {
            records.extend(store.rivals(RecordKind::SITE, name.as_str()));
            records
                .extend(store.rivals(RecordKind::WORKLOAD, name.as_str()).filter(|_| !names.contains(name)));
        }
        for name in names {
            records.extend(store.rivals(RecordKind::WORKLOAD, name.as_str()));
            records.extend(store.rivals(RecordKind::ALLOTMENT, name.as_str()));
            let claims = self.catalogue.claims().get(name).into_iter().flatten();
            let Some(own) = self.catalogue.claims().get(name).and_then(|claims| claims.get(&peer)) else {
                continue;
            };
            records.extend(store.get(&record_id(RecordKind::CLAIM, name.as_str(), peer)));
            let conflicting = claims.filter(|(holder, claim)| **holder != peer && claim.overlaps(own));
            for (holder, _) in conflicting.filter(|(holder, _)| self.counts(**holder)) {
                records.extend(store.get(&record_id(RecordKind::NODE, &holder.to_string(), *holder)));
                records.extend(store.get(&record_id(RecordKind::CLAIM, name.as_str(), *holder)));
            }
        }
        // A transfer has a size limit, so these come last.
        records.extend(self.schedules.records());
        records.into_iter().map(|r| Key { wall: r.hlc().wall, digest: r.digest() }).collect()
    }
}
