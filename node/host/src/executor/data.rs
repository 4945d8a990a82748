//! The data of an instance of exclusive work: kept by its voters, and asked for through the node.

use crate::inbox::{Inbox, Message};
use futures::FutureExt;
use orbweave_core::vault::{Operation, Outcome};
use orbweave_model::WorkloadName;
use orbweave_wasm::{Data, Later};
use tokio::sync::oneshot;

/// The data of one slot.
pub struct SlotData {
    /// Where the node is asked.
    pub inbox: Inbox,
    /// The workload.
    pub workload: WorkloadName,
    /// The slot.
    pub slot: u32,
}

impl SlotData {
    fn ask<T>(&self, operation: Operation, read: fn(Outcome) -> Option<T>) -> Later<T>
    where
        T: Send + 'static,
    {
        let (inbox, workload, slot) = (self.inbox.clone(), self.workload.clone(), self.slot);
        async move {
            let (answer, answered) = oneshot::channel();
            let gone = || "the node is stopping".to_owned();
            inbox.send(Message::Data(workload, slot, operation, answer)).await.map_err(|_| gone())?;
            let outcome = answered.await.map_err(|_| gone())??;
            read(outcome).ok_or_else(|| "the answer to something else".to_owned())
        }
        .boxed()
    }
}

impl Data for SlotData {
    fn get(&self, keys: Vec<String>) -> Later<Vec<Option<Vec<u8>>>> {
        self.ask(Operation::Get(keys), |outcome| match outcome {
            Outcome::Values(values) => Some(values),
            _ => None,
        })
    }

    fn set(&self, changes: Vec<(String, Option<Vec<u8>>)>) -> Later<()> {
        self.ask(Operation::Set(changes), |outcome| (outcome == Outcome::Done).then_some(()))
    }

    fn add(&self, key: String, delta: u64) -> Later<u64> {
        self.ask(Operation::Add(key, delta), |outcome| match outcome {
            Outcome::Number(number) => Some(number),
            _ => None,
        })
    }

    fn keys(&self) -> Later<Vec<String>> {
        self.ask(Operation::Keys, |outcome| match outcome {
            Outcome::Keys(keys) => Some(keys),
            _ => None,
        })
    }
}
