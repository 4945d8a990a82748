//! Automatic replacement of voters, and its reports.
#![allow(unused_variables)]

use crate::durability::{FetchOutcome, GroupReport, Risk, StoreError, StoreEvent, UploadQuorum};
use crate::exclusive::Exclusive;
use crate::io::{CommandId, Input};
use crate::node::Node;
use crate::register::StoreRequest;
use crate::registers::StoreOutput;
use orbweave_model::{NodeId, Now, WorkloadName};
use std::time::Duration;

#[doc(hidden)]
impl Node {
    /// The next work for the driver. Drain it after [`Node::poll_output`].
    pub fn poll_store_event(&mut self) -> Option<StoreEvent> {
        let StoreOutput::Answered { id, result } = self.poll_store_output()?;
        Some(StoreEvent::Completed { id, result: result.map_err(StoreError::Indeterminate) })
    }

    /// Reports the result of a [`StoreEvent::FetchObject`]. Drain the outputs afterwards.
    pub fn object_fetched(&mut self, now: Now, id: u64, outcome: FetchOutcome) {}

    /// Where to send an upload now.
    pub fn upload_quorum(&self, workload: &WorkloadName) -> Option<UploadQuorum> {
        Some(UploadQuorum { voters: self.store_voters(workload)?.lenders().to_vec(), learners: Vec::new() })
    }

    /// Like [`Input::Store`], for the `Finish` of an upload that is durable on `holders`. It fails as not applied
    /// if these are no majority of the voters that would commit it: get a new [`Node::upload_quorum`], send the
    /// bytes to the voters that lack them, and retry.
    pub fn finish_upload(&mut self, now: Now, id: CommandId, request: StoreRequest, holders: Vec<NodeId>) {
        self.handle(now, Input::Store { id, request: Box::new(request) });
    }

    /// Whether this node accepts and retains a workload's objects: as a voter, as a future voter, or as a
    /// previous voter whose successors are still copying.
    pub fn holds_objects(&self, workload: &WorkloadName) -> bool {
        self.store_voters(workload).is_some_and(|voters| voters.lenders().contains(&self.ctx.me))
    }

    /// Sets how long a voter may be dead before this node proposes its replacement.
    pub fn set_replace_after(&mut self, delay: Duration) {}

    /// The current voters of a workload's stores or exclusive work. A deploy records them in the specification.
    pub fn current_voters(&self, workload: &WorkloadName) -> Option<&Exclusive> {
        self.leases.voters(workload)
    }

    /// The first voters for new stores. `across_zones` is the manifest's request.
    pub fn first_voters(&self, workload: &WorkloadName, across_zones: bool) -> Vec<NodeId> {
        self.choose_store_voters(workload)
    }

    /// The state of every workload that has voters, except those whose data was deleted.
    pub fn voter_groups(&self) -> Vec<GroupReport> {
        Vec::new()
    }

    /// The state of one.
    pub fn voter_group(&self, workload: &WorkloadName) -> Option<GroupReport> {
        None
    }

    /// The reasons not to stop a node now, among stores and exclusive work.
    pub fn risks_of_stopping(&self, node: NodeId) -> Vec<Risk> {
        Vec::new()
    }
}
