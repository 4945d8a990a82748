//! Exposes the node state that secret handling needs.

use crate::node::Node;
use crate::protocol::lineage::hash_prefix;
use crate::secrets::Secrets;
use crate::secrets::certificates::{CertificateState, Position};
use orbweave_model::{Hash, WorkloadName, wire};
use orbweave_state::membership::MemberState;
use orbweave_state::record::Record;

impl Node {
    /// Returns a view of the existing secrets and of which nodes may receive them.
    pub fn secrets(&self) -> Secrets<'_> {
        Secrets {
            ctx: &self.ctx,
            store: self.records.store(),
            authority: &self.authority,
            catalogue: &self.catalogue,
            own_info: &self.own_node_info,
            nodes: &self.nodes,
            is_in_leaf: self.zones.is_own_zone_leaf(),
        }
    }

    /// Returns the version number and the lineage for a secret's next change through this node. Add the lineage to
    /// the record's body with [`with_lineage`](crate::lineage::with_lineage).
    #[doc(hidden)]
    pub fn next_secret_change(&self, name: &str) -> (u64, Vec<u8>) {
        let incarnation = self.identity_tracker.own_incarnation.map_or(0, |life| life.number);
        self.secrets().next_change(name, hash_prefix(&Hash::of(&wire::encode(&(self.ctx.me, incarnation)))))
    }

    /// Handles a secret's record that is older than the stored record of the same author. Returns whether it has
    /// become a head.
    pub(super) fn on_older_secret_record(&mut self, record: &Record) -> bool {
        let name = &record.id().key;
        let is_head = |node: &Self| {
            let mut heads = node.catalogue.secret_heads().get(name).into_iter().flatten();
            heads.any(|head| head.record.digest() == record.digest())
        };
        if !is_head(self) && self.authorise_record(record).is_ok() {
            self.update_secret_heads(name, Some(record));
            if is_head(self) {
                self.queue_for_audit(record);
                return true;
            }
        }
        false
    }

    pub(super) fn update_secret_heads(&mut self, name: &str, older: Option<&Record>) {
        let heads = self.secrets().select_heads(name, older);
        self.with_catalogue(|catalogue, ctx, _| catalogue.set_secret_heads(ctx, name, heads));
    }

    /// Returns this node's position among those that may order a certificate, if it is one of them.
    #[doc(hidden)]
    pub fn order_position(&self, certificate: &CertificateState) -> Option<Position> {
        let is_alive = |node| self.member_state(node) == MemberState::Alive;
        let reach = (self.reaches_most_nodes(self.ctx.me), !self.zones.is_multi_zone());
        let position = self.secrets().order_position(certificate, is_alive, reach);
        // Until then, this node may not know of the last order.
        position.filter(|_| self.has_caught_up())
    }

    /// Returns the signed ticket of a job for which this node is a worker. The ticket entitles the node to
    /// the job's secrets.
    pub fn worker_ticket(&self, job: &WorkloadName) -> Option<&[u8]> {
        self.job_worker.job_ticket(job)
    }
}
