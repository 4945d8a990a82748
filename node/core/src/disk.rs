//! Handles disk failures. A node whose disk is not writable keeps its running work, but makes no new
//! commitments.

use crate::context::disk::Change;
use crate::event::{Event, EventKind};
use crate::node::Node;

impl Node {
    /// Handles the driver's report of whether the disk is writable. The driver repeats the report after every
    /// failed write.
    pub(crate) fn on_disk(&mut self, is_writable: bool) {
        match self.ctx.disk.set_writable(is_writable, self.ctx.now.mono) {
            Some(Change::Failed) => self.ctx.notify(Event::new(
                EventKind::DiskFailed,
                "the disk is not writable: this node keeps its running work, but accepts no new work",
            )),
            Some(Change::Recovered(took)) => {
                let text = "the disk is writable again: this node accepts new work";
                self.ctx.notify(Event::new(EventKind::DiskBack, text).took(took));
            }
            None => {}
        }
        if !is_writable {
            self.records.forget_superseded();
        }
    }
}
