//! Handles disk failures. A node whose disk is not writable keeps its running work, but makes no new
//! commitments.

use crate::context::disk::DiskStateChange;
use crate::interface::{Event, EventKind};
use crate::node::Node;

impl Node {
    /// Handles the driver's report of whether the disk is writable. The driver repeats the report after every
    /// failed write.
    pub(crate) fn on_disk_status(&mut self, is_writable: bool) {
        let change = self.ctx.disk.set_writable(is_writable, self.ctx.now.mono);
        if change.is_some() {
            self.announce_disk_status();
        }
        match change {
            Some(DiskStateChange::Failed) => self.ctx.emit_event(Event::new(
                EventKind::DiskFailed,
                "the disk is not writable: this node keeps its running work, but accepts no new work",
            )),
            Some(DiskStateChange::Recovered(took)) => {
                let text = "the disk is writable again: this node accepts new work";
                self.ctx.emit_event(Event::new(EventKind::DiskBack, text).took(took));
            }
            None => {}
        }
        if !is_writable {
            self.records.drop_superseded_writes();
        }
    }
}
