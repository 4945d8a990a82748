//! Dispatches incoming messages from other nodes to the subsystem that handles them.

use crate::io::BatchId;
use crate::node::Node;
use crate::peer_message::PeerMessage;
use orbweave_model::NodeId;

impl Node {
    /// Sends the messages that were waiting for `batch` to be persisted. Returns whether there were any.
    pub(crate) fn send_messages_awaiting_batch(&mut self, batch: BatchId) -> bool {
        let Some(messages) = self.ctx.take_messages_awaiting_batch(batch) else { return false };
        for (to, peer_message) in messages {
            if let PeerMessage::Job(message, _) = &peer_message {
                self.jobs.on_write_committed(&mut self.ctx, message);
            }
            self.ctx.send(to, peer_message);
        }
        true
    }

    /// Handles a message from a peer. Returns whether the message may have changed any state other than that
    /// of shared stores and messages.
    ///
    /// A message that cannot be decoded is corrupt or from a newer version, and is ignored. A peer that needs
    /// a response retries.
    pub(crate) fn on_peer_message(&mut self, from: NodeId, bytes: &[u8]) -> bool {
        let Ok(mut message) = PeerMessage::decode(bytes) else { return false };
        if let Some(Some(mark)) = message.mark_mut() {
            self.progress.on_peer_mark(from, *mark);
        }
        self.dispatch_message(from, message)
    }

    fn dispatch_message(&mut self, from: NodeId, message: PeerMessage) -> bool {
        match message {
            PeerMessage::Job(message, _) => self.on_job_message(from, message),
            PeerMessage::SlotStore(message, _, data_id) => self.on_slot_store_message(from, message, data_id),
            PeerMessage::SlotRepair(message) => {
                self.on_slot_repair_message(from, message);
                return false;
            }
            PeerMessage::Custody(message, _) => {
                return self.change_messages(|messages, ctx, view| {
                    messages.handle_custody_message(ctx, view, from, message)
                });
            }
            PeerMessage::Queue(message) => {
                return self.change_messages(|messages, ctx, view| {
                    messages.handle_queue_message(ctx, view, from, message)
                });
            }
            PeerMessage::Session(id, message) => {
                return self.change_messages(|messages, ctx, view| {
                    messages.handle_session_message(ctx, view, from, id, message)
                });
            }
            PeerMessage::Registers(messages, _) => {
                self.with_registers(|registers, ctx, view| {
                    registers.handle_messages(ctx, view, from, messages)
                });
                return false;
            }
            PeerMessage::Load(name, load) => {
                self.on_replica_load(from, name, load);
                return false;
            }
            PeerMessage::NodeRecordRequest => {
                self.on_node_record_request(from);
                return false;
            }
            PeerMessage::Uplink(message) => self.on_uplink_message(from, message),
            PeerMessage::Spares(message) => self.on_spare_message(from, message),
            PeerMessage::Mirror(name, id, message) => self.on_mirror_message(from, (name, id), message),
            PeerMessage::Copy(..)
            | PeerMessage::SignedRecord(_)
            | PeerMessage::Ping(_)
            | PeerMessage::Pong(..)
            | PeerMessage::StoreDigest(..)
            | PeerMessage::Progress(_)
            | PeerMessage::SeenProgress(_)
            | PeerMessage::DiskStatus(_) => return self.on_voter_message(from, message),
            PeerMessage::BatchesAssigned(_)
            | PeerMessage::StageBatch(..)
            | PeerMessage::OfferBatch(_)
            | PeerMessage::BatchReports(_)
            | PeerMessage::BatchEnded(..)
            | PeerMessage::PassFailing(..) => self.on_assignment_message(from, message),
        }
        true
    }

    /// Handles the messages that this node sent to itself, until none are left.
    pub(crate) fn drain_loopback_messages(&mut self) {
        while let Some(message) = self.ctx.next_loopback_message() {
            self.dispatch_message(self.ctx.me, message);
        }
    }
}
