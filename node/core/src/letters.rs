//! Letters, as they come in: each goes to the part that it is for.

use crate::durability::extension::Extension;
use crate::io::BatchId;
use crate::letter::Letter;
use crate::node::Node;
use orbweave_model::NodeId;

impl Node {
    /// A batch is durable. Whether any letter waited for it.
    pub(crate) fn send_committed(&mut self, batch: BatchId) -> bool {
        let Some(letters) = self.ctx.committed(batch) else { return false };
        for (to, letter) in letters {
            if let Letter::Job(message) = &letter {
                self.jobs.on_committed(&mut self.ctx, message);
            }
            self.ctx.send(to, letter);
        }
        true
    }

    /// A peer's letter. One that cannot be read is of a newer version, or altered: a peer that wants
    /// an answer asks again. Whether anything but shared stores is concerned.
    pub(crate) fn on_letter(&mut self, from: NodeId, bytes: &[u8]) -> bool {
        match Letter::decode(bytes) {
            Ok(Letter::Registers(messages)) => {
                self.with_registers(|registers, ctx, view| {
                    registers.handle_messages(ctx, view, from, messages);
                });
                false
            }
            Ok(letter) => {
                self.read(from, letter);
                true
            }
            Err(_) => Extension::decode(bytes).is_ok_and(|message| self.on_extension(from, message)),
        }
    }

    fn read(&mut self, from: NodeId, letter: Letter) {
        match letter {
            Letter::Job(message) => self.on_job_message(from, message),
            Letter::Vault(message) => {
                self.with_leases(|leases, ctx, view| leases.handle_message(ctx, view, from, message));
            }
            Letter::Custody(message) => {
                self.with_messages(|messages, ctx, view| messages.handle_message(ctx, view, from, message));
            }
            // They have a way of their own to this node itself.
            Letter::Registers(_) => {}
        }
    }

    /// What this node has to say to itself, until that is all.
    pub(crate) fn read_own_letters(&mut self) {
        while let Some(letter) = self.ctx.next_own_letter() {
            self.read(self.ctx.me, letter);
        }
    }
}
