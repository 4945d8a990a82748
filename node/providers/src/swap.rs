//! Key-value stores whose provider changes while they are used. [`orbweave_core::migration`] decides; here operations
//! are [held back and noted](switch), keys [copied](copy), and the ledger [read and swapped](member).

mod copy;
mod member;
mod switch;
#[cfg(test)]
mod tests;

use crate::connect::Driver;
use member::Run;
use orbweave_core::migration::{LEDGERS, Member, Report, Writers};
use orbweave_model::uses::{Migration, MigrationStage, StoreUse};
use orbweave_wasm::{Later, Store};
use std::sync::Arc;
pub(crate) use switch::Switch;

/// What a migration needs to know of the mesh.
pub trait Peers: Send + Sync {
    /// This node, with a life that is drawn anew.
    fn me(&self) -> Later<Member>;
    /// Who may be writing to a workload's stores.
    fn writers(&self, workload: &str) -> Later<Writers>;
}

/// Opens a store of this name at a provider, with a connection of its own.
pub(crate) type Open<'a> = &'a dyn Fn(&str, &StoreUse) -> Option<Arc<dyn Store>>;

/// One store of a workload, over all generations that have the same data in it.
pub(crate) struct Binding {
    pub switch: Arc<Switch>,
    provider: StoreUse,
    run: Option<(Arc<Run>, Driver)>,
}

impl Binding {
    /// Follows a workload's record. It keeps the binding of before unless the store has other data now.
    pub fn follow(
        mut before: Option<Self>,
        (name, provider): (&str, &StoreUse),
        migration: Option<&Migration>,
        (open, workload, peers): (Open<'_>, &str, Option<&Arc<dyn Peers>>),
    ) -> Option<Self> {
        let is_newcomer = before.is_none();
        if let Some(before) = &mut before {
            before.end_run(provider, migration);
        }
        let mut binding = match before.filter(|before| before.provider.url == provider.url) {
            Some(before) if before.provider == *provider => before,
            // Another size or login. Calls that run must stay behind the switch, where a later migration sees them.
            Some(before) => {
                before.switch.reconnect(open(name, provider)?);
                Self { provider: provider.clone(), ..before }
            }
            None => {
                Self { switch: Switch::new(open(name, provider)?), provider: provider.clone(), run: None }
            }
        };
        let Some(migration) = migration else { return Some(binding) };
        if binding.run.is_none() {
            let side = |provider: &StoreUse| {
                let ledgers = open(if provider.is_of_mesh() { LEDGERS } else { name }, provider)?;
                Some(member::Side { data: open(name, provider)?, ledgers })
            };
            let Some((sides, peers)) = side(provider).zip(side(&migration.to)).zip(peers) else {
                // A provider of a later version. Once the copy has begun the old one may be stale.
                return (migration.stage == MigrationStage::Check).then_some(binding);
            };
            binding.run =
                Some(Run::begin(migration, sides, (&binding.switch, is_newcomer), (workload, peers)));
        }
        if migration.stage == MigrationStage::Cancel {
            binding.run.iter().for_each(|(run, _)| run.fail("an operator cancelled it".to_owned()));
        }
        Some(binding)
    }

    /// Ends a check or a copy that the record names no more. The record may tell its outcome before the ledger does.
    fn end_run(&mut self, provider: &StoreUse, migration: Option<&Migration>) {
        let identity = |migration: &Migration| (migration.id, migration.stage == MigrationStage::Check);
        let ended = self.run.take_if(|(run, _)| migration.map(identity) != Some(identity(&run.migration)));
        let Some((run, _)) = ended.filter(|(run, _)| run.migration.stage != MigrationStage::Check) else {
            return;
        };
        let Migration { id, to, .. } = &run.migration;
        let has_moved = to.url == provider.url;
        self.switch.end(*id, has_moved.then_some(&run.new.data));
        if self.switch.is_at(&run.new.data) {
            self.provider = to.clone();
        }
    }

    /// How far its migration is.
    pub fn report(&self) -> Option<Report> {
        self.run.as_ref().map(|(run, _)| run.report())
    }
}
