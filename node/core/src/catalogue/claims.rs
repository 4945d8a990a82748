//! Indexes the claims on slots by workload and by holder.

use super::Catalogue;
use crate::claim::Claim;
use crate::claim_fields::ClaimFields;
use crate::context::Context;
use crate::interface::Output;
use orbweave_model::{NodeId, WorkloadName};
use orbweave_scheduler::contract::Replace;
use orbweave_scheduler::rivals::Phase;
use std::sync::Arc;

impl Catalogue {
    pub fn on_claim(&mut self, ctx: &mut Context, name: WorkloadName, holder: NodeId, claim: Arc<Claim>) {
        if claim.is_empty() {
            self.drop_claim(&name, holder);
        } else {
            let names = self.claimed_workloads_by_node.entry(holder).or_default();
            if let Err(at) = names.binary_search(&name) {
                names.insert(at, name.clone());
            }
            self.claims.entry(name.clone()).or_default().insert(holder, claim);
        }
        self.queue_anti_affine_workloads(&name);
        self.changes.workloads_to_evaluate.insert(name.clone());
        ctx.emit(Output::WorkloadChanged(name));
    }

    /// Sets the further fields of a claim. Call this just before [`Self::on_claim`].
    pub fn set_claim_fields(&mut self, name: &WorkloadName, holder: NodeId, fields: ClaimFields) {
        if fields != ClaimFields::default() {
            self.claim_fields.entry(name.clone()).or_default().insert(holder, fields);
        } else if let Some(holders) = self.claim_fields.get_mut(name) {
            holders.remove(&holder);
            if holders.is_empty() {
                self.claim_fields.remove(name);
            }
        }
    }

    pub fn claim_fields(&self, name: &WorkloadName, holder: NodeId) -> ClaimFields {
        self.claim_fields.get(name).and_then(|holders| holders.get(&holder)).copied().unwrap_or_default()
    }

    /// Removes a node's claim on a workload.
    pub fn drop_claim(&mut self, name: &WorkloadName, holder: NodeId) {
        self.set_claim_fields(name, holder, ClaimFields::default());
        if let Some(holders) = self.claims.get_mut(name) {
            holders.remove(&holder);
            if holders.is_empty() {
                self.claims.remove(name);
            }
        }
        if let Some(names) = self.claimed_workloads_by_node.get_mut(&holder) {
            if let Ok(at) = names.binary_search(name) {
                names.remove(at);
            }
            if names.is_empty() {
                self.claimed_workloads_by_node.remove(&holder);
            }
        }
    }

    /// Returns the highest epoch of any claim on a slot, including the claims of dead holders.
    pub fn highest_epoch(&self, name: &WorkloadName, slot: u32) -> u64 {
        let claims = self.claims.get(name).into_iter().flatten();
        claims.filter_map(|(_, claim)| Some(claim.at(slot)?.epoch)).max().unwrap_or(0)
    }

    /// Returns the number of slots of a workload in a node's claim.
    pub fn claimed_slot_count(&self, name: &WorkloadName, node: NodeId) -> u32 {
        self.claims.get(name).and_then(|c| c.get(&node)).map_or(0, |claim| claim.len())
    }

    /// Returns the number of draining slots of a workload in a node's claim.
    pub fn draining_slot_count(&self, name: &WorkloadName, node: NodeId) -> u32 {
        let claim = self.claims.get(name).and_then(|c| c.get(&node));
        let draining = claim.iter().flat_map(|c| &c.ranges).filter(|r| r.phase == Phase::Draining);
        draining.fold(0, |sum, range| sum.saturating_add(range.slots.end.saturating_sub(range.slots.start)))
    }

    /// Returns whether any workload on this holder uses surrogates while the holder is unreachable.
    pub fn may_have_surrogates(&self, holder: NodeId) -> bool {
        let uses_surrogates = |name: &WorkloadName| {
            self.partition_contracts.get(name).is_some_and(|contract| contract.replace == Replace::Surrogate)
        };
        !self.partition_contracts.is_empty() && self.workloads_claimed_by(holder).iter().any(uses_surrogates)
    }
}
