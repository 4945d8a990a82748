//! The ticket ledger on disk.

use crate::inbox::ActorHandle;
use orbweave_core::copies::Ledger;
use orbweave_core::interface::Input;
use orbweave_dir::StateDir;
use orbweave_trust::ledger::{Admitter, TicketLedger};
use std::io::ErrorKind;
use std::sync::{Mutex, PoisonError};

/// The `tickets` file, and a copy of it in memory that is loaded on first use.
pub struct LedgerFile {
    dir: StateDir,
    actor: ActorHandle,
    ledger: Mutex<Option<TicketLedger>>,
}

impl LedgerFile {
    pub fn new(dir: StateDir, actor: ActorHandle) -> Self {
        Self { dir, actor, ledger: Mutex::default() }
    }

    /// Applies `change` to the ledger, and persists the result before returning. On error, nothing has changed.
    /// Blocks on the disk.
    pub fn update<T>(
        &self,
        me: &Admitter<'_>,
        change: impl FnOnce(&mut TicketLedger) -> T,
    ) -> Result<T, String> {
        let mut cached = self.ledger.lock().unwrap_or_else(PoisonError::into_inner);
        let stored = match &mut *cached {
            Some(ledger) => ledger,
            empty => {
                let read = self.read(me)?;
                if read != TicketLedger::default() {
                    self.report_change();
                }
                empty.insert(read)
            }
        };
        let mut ledger = stored.clone();
        ledger.prune(me);
        let result = change(&mut ledger);
        if ledger != *stored {
            self.dir.write(&self.dir.tickets(), &ledger.encode()).map_err(|e| e.to_string())?;
            *stored = ledger;
            self.report_change();
        }
        Ok(result)
    }

    /// Has the core offer the tickets to the nodes that keep copies of them.
    pub fn report_change(&self) {
        let _ = self.actor.report_sender().try_send(Input::LedgerChanged { ledger: Ledger::Tickets });
    }

    fn read(&self, me: &Admitter<'_>) -> Result<TicketLedger, String> {
        let path = self.dir.tickets();
        match std::fs::read(&path) {
            // Unknown tickets are refused, so losing the file cannot admit any node.
            Ok(bytes) => Ok(TicketLedger::decode(me, &bytes).unwrap_or_else(|error| {
                let path = path.display();
                tracing::warn!(%error, "{path} is damaged: only tickets that another admitting node has still work");
                TicketLedger::default()
            })),
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(TicketLedger::default()),
            Err(e) => Err(format!("cannot read {}: {e}", path.display())),
        }
    }
}
