//! Gives a replica of exclusive work access to its slot's data. The voters store the data, and requests go
//! through the node.

use crate::inbox::{Inbox, Message};
use futures::FutureExt;
use orbweave_core::vault::{Operation, Outcome};
use orbweave_model::WorkloadName;
use orbweave_wasm::{Data, Later};
use tokio::sync::oneshot;

/// A handle to the key-value data of one slot of exclusive work.
pub struct SlotStoreHandle {
    /// The node's input queue, to which operations are sent.
    pub inbox: Inbox,
    /// The workload that owns the data.
    pub workload: WorkloadName,
    /// The number of the slot that owns the data.
    pub slot: u32,
}

impl SlotStoreHandle {
    fn execute<T>(&self, operation: Operation, extract: fn(Outcome) -> Option<T>) -> Later<T>
    where
        T: Send + 'static,
    {
        let (inbox, workload, slot) = (self.inbox.clone(), self.workload.clone(), self.slot);
        async move {
            let (reply, response) = oneshot::channel();
            let stopping = || "the node is stopping".to_owned();
            inbox.send(Message::Data(workload, slot, operation, reply)).await.map_err(|_| stopping())?;
            let outcome = response.await.map_err(|_| stopping())??;
            extract(outcome)
                .ok_or_else(|| "the slot store's response does not match the requested operation".to_owned())
        }
        .boxed()
    }
}

impl Data for SlotStoreHandle {
    fn get(&self, keys: Vec<String>) -> Later<Vec<Option<Vec<u8>>>> {
        self.execute(Operation::Get(keys), |outcome| match outcome {
            Outcome::Values(values) => Some(values),
            _ => None,
        })
    }

    fn set(&self, changes: Vec<(String, Option<Vec<u8>>)>) -> Later<()> {
        self.execute(Operation::Set(changes), |outcome| (outcome == Outcome::Done).then_some(()))
    }

    fn add(&self, key: String, delta: u64) -> Later<u64> {
        self.execute(Operation::Add(key, delta), |outcome| match outcome {
            Outcome::Number(number) => Some(number),
            _ => None,
        })
    }

    fn keys(&self) -> Later<Vec<String>> {
        self.execute(Operation::Keys, |outcome| match outcome {
            Outcome::Keys(keys) => Some(keys),
            _ => None,
        })
    }
}
