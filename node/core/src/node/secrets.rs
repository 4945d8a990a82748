//! Exposes the node state that secret handling needs.

use crate::node::Node;
use crate::secrets::Secrets;
use orbweave_model::WorkloadName;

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
        }
    }

    /// Returns the signed ticket of a job for which this node is a worker. The ticket entitles the node to
    /// the job's secrets.
    pub fn worker_ticket(&self, job: &WorkloadName) -> Option<&[u8]> {
        self.job_worker.job_ticket(job)
    }
}
