//! The ticket ledger on disk.

use orbweave_dir::StateDir;
use orbweave_trust::ledger::{Admitter, TicketLedger};
use std::io::ErrorKind;
use std::sync::{Mutex, PoisonError};

/// The `tickets` file, and a copy of it in memory that is loaded on first use.
pub struct LedgerFile {
    dir: StateDir,
    ledger: Mutex<Option<TicketLedger>>,
}

impl LedgerFile {
    pub fn new(dir: StateDir) -> Self {
        Self { dir, ledger: Mutex::default() }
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
            empty => empty.insert(self.read(me)?),
        };
        let mut ledger = stored.clone();
        ledger.prune(me);
        let result = change(&mut ledger);
        if ledger != *stored {
            self.dir.write(&self.dir.tickets(), &ledger.encode()).map_err(|e| e.to_string())?;
            *stored = ledger;
        }
        Ok(result)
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
