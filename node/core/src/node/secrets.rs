//! What secrets see of the node.

use crate::node::Node;
use crate::secrets::Secrets;
use orbweave_model::WorkloadName;

impl Node {
    /// Which secrets there are, and who may have them.
    pub fn secrets(&self) -> Secrets<'_> {
        Secrets {
            ctx: &self.ctx,
            store: self.records.store(),
            authority: &self.authority,
            catalogue: &self.catalogue,
            own: &self.info,
            nodes: &self.nodes,
        }
    }

    /// The signed ticket of a job that this node works for: its claim to that job's secrets.
    pub fn worker_ticket(&self, job: &WorkloadName) -> Option<&[u8]> {
        self.worker.ticket(job)
    }
}
