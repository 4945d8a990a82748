//! Measures protocol overhead: bytes sent between nodes, and entries persisted.

use orbweave_core::interface::Output;
use orbweave_core::io::Write;
use orbweave_core::message::Datagram;
use orbweave_simnet::Cluster;
use orbweave_simnet::hooks::{Checker, Observed};
use std::cell::Cell;
use std::rc::Rc;

/// Counters of traffic and disk writes.
#[derive(Debug, Default)]
pub struct Cost {
    /// Bytes of messages between nodes.
    pub message_bytes: Cell<u64>,
    /// Bytes of lease datagrams.
    pub lease_bytes: Cell<u64>,
    /// Number of entries written or deleted on disk, excluding records.
    pub entry_writes: Cell<u64>,
}

/// A checker that only updates a [`Cost`].
pub struct CostObserver(pub Rc<Cost>);

fn add(to: &Cell<u64>, count: usize) {
    to.set(to.get() + count as u64);
}

impl Checker for CostObserver {
    fn name(&self) -> &'static str {
        "cost"
    }

    fn observe(&mut self, _: &Cluster, _: usize, event: &Observed<'_>) -> Result<(), String> {
        let cost = &self.0;
        match event {
            Observed::Output(Output::Message { bytes, .. }) => add(&cost.message_bytes, bytes.len()),
            Observed::Output(Output::Persist { writes, .. }) => {
                let entry =
                    |write: &&Write| matches!(write, Write::PutEntry { .. } | Write::DropEntry { .. });
                add(&cost.entry_writes, writes.iter().filter(entry).count());
            }
            Observed::Said { message: Ok(message), .. } => {
                if matches!(message, Datagram::LeaseRequest(_) | Datagram::LeaseAnswer(_)) {
                    add(&cost.lease_bytes, message.encode().len());
                }
            }
            _ => {}
        }
        Ok(())
    }
}
