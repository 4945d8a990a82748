//! Dispatches incoming messages from other nodes to the subsystem that handles them.

use crate::durability::extension::DurabilityMessage;
use crate::io::BatchId;
use crate::job::assignment::AssignmentMessage;
use crate::letter::Letter;
use crate::node::Node;
use orbweave_model::NodeId;

impl Node {
    /// Sends the messages that were waiting for `batch` to be persisted. Returns whether there were any.
    pub(crate) fn send_messages_awaiting_batch(&mut self, batch: BatchId) -> bool {
        let Some(messages) = self.ctx.take_messages_awaiting_batch(batch) else { return false };
        for (to, peer_message) in messages {
            if let Letter::Job(message) = &peer_message {
                self.jobs.on_write_committed(&mut self.ctx, message);
            }
            self.ctx.send(to, peer_message);
        }
        true
    }

    /// Handles a message from a peer. Returns whether the message may have changed any state other than that
    /// of shared stores.
    ///
    /// A message that cannot be decoded is corrupt or from a newer version, and is ignored. A peer that needs
    /// a response retries.
    pub(crate) fn on_peer_message(&mut self, from: NodeId, bytes: &[u8]) -> bool {
        let letter = Letter::decode_with_mark(bytes).map(|(letter, mark)| {
            mark.into_iter().for_each(|mark| self.progress.on_peer_mark(from, mark));
            letter
        });
        match letter {
            Ok(Letter::Registers(messages)) => {
                self.with_registers(|registers, ctx, view| {
                    registers.handle_messages(ctx, view, from, messages);
                });
                false
            }
            Ok(peer_message) => {
                self.dispatch_message(from, peer_message);
                true
            }
            Err(_) => match DurabilityMessage::decode(bytes) {
                Ok(message) => self.on_durability_message(from, message),
                Err(_) => AssignmentMessage::decode(bytes)
                    .map(|message| self.on_assignment_message(from, message))
                    .is_ok(),
            },
        }
    }

    fn dispatch_message(&mut self, from: NodeId, peer_message: Letter) {
        match peer_message {
            Letter::Job(message) => self.on_job_message(from, message),
            Letter::Vault(message) => {
                self.with_leases(|leases, ctx, view| leases.handle_message(ctx, view, from, message));
            }
            Letter::Custody(message) => {
                self.with_messages(|messages, ctx, view| messages.handle_message(ctx, view, from, message));
            }
            // Messages about store registers that this node sends to itself are delivered through a separate
            // path.
            Letter::Registers(_) => {}
        }
    }

    /// Handles the messages that this node sent to itself, until none are left.
    pub(crate) fn drain_loopback_messages(&mut self) {
        loop {
            if let Some(peer_message) = self.ctx.next_loopback_message() {
                self.dispatch_message(self.ctx.me, peer_message);
            } else if let Some(message) = self.ctx.next_loopback_assignment_message() {
                self.on_assignment_message(self.ctx.me, message);
            } else {
                return;
            }
        }
    }
}
