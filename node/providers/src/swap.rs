//! Live migration of key-value stores between providers.
//!
//! [`orbweave_core::migration`] makes the decisions. This module [pauses operations and tracks written
//! keys](switch), [copies keys](copy), and [reads and updates the ledger](member).

mod copy;
mod member;
mod switch;
#[cfg(test)]
mod tests;

use crate::connect::AbortOnDropTask;
use member::MigrationRun;
use orbweave_core::migration::{LEDGERS, Member, Report, Writers};
use orbweave_model::uses::{Migration, MigrationStage, StoreUse};
use orbweave_wasm::{Later, Store};
use std::sync::Arc;
pub(crate) use switch::StoreProviderSwitch;

/// Provides the information about this node and other nodes that is needed to migrate a store to another
/// provider.
pub trait Peers: Send + Sync {
    /// Returns this node's identity as a participant in a store migration, with a newly generated
    /// incarnation.
    fn me(&self) -> Later<Member>;
    /// Returns the nodes and zones that may be writing to a workload's stores.
    fn writers(&self, workload: &str) -> Later<Writers>;
}

/// A function that opens the named store at a provider, using a new connection.
pub(crate) type OpenStoreFn<'a> = &'a dyn Fn(&str, &StoreUse) -> Option<Arc<dyn Store>>;

/// The binding of one store of a workload to its provider. The binding is reused by later generations of the
/// workload as long as they refer to the same data.
pub(crate) struct StoreBinding {
    pub provider_switch: Arc<StoreProviderSwitch>,
    store_use: StoreUse,
    migration_run: Option<(Arc<MigrationRun>, AbortOnDropTask)>,
}

impl StoreBinding {
    /// Creates or updates a binding to match a workload's record. Reuses `previous` unless the store refers
    /// to different data.
    pub fn create_or_update(
        mut previous: Option<Self>,
        (name, provider): (&str, &StoreUse),
        migration: Option<&Migration>,
        (open, workload, peers): (OpenStoreFn<'_>, &str, Option<&Arc<dyn Peers>>),
    ) -> Option<Self> {
        let is_late_joiner = previous.is_none();
        if let Some(previous) = &mut previous {
            previous.finish_obsolete_migration(provider, migration);
        }
        let mut binding = match previous.filter(|previous| previous.store_use.url == provider.url) {
            Some(previous) if previous.store_use == *provider => previous,
            // Only the size or login changed. Keep the switch, so that a later migration still sees in-flight
            // calls.
            Some(previous) => {
                previous.provider_switch.replace_store(open(name, provider)?);
                Self { store_use: provider.clone(), ..previous }
            }
            None => Self {
                provider_switch: StoreProviderSwitch::new(open(name, provider)?),
                store_use: provider.clone(),
                migration_run: None,
            },
        };
        let Some(migration) = migration else { return Some(binding) };
        if binding.migration_run.is_none() {
            let side = |provider: &StoreUse| {
                let ledgers = open(if provider.is_of_mesh() { LEDGERS } else { name }, provider)?;
                Some(member::ProviderStores { data_store: open(name, provider)?, ledger_store: ledgers })
            };
            let Some((sides, peers)) = side(provider).zip(side(&migration.to)).zip(peers) else {
                // The provider requires a newer Orbweave version. Once copying has started, the old provider
                // may be stale.
                return (migration.stage == MigrationStage::Check).then_some(binding);
            };
            binding.migration_run = Some(MigrationRun::start(
                migration,
                sides,
                (&binding.provider_switch, is_late_joiner),
                (workload, peers),
            ));
        }
        if migration.stage == MigrationStage::Cancel {
            binding
                .migration_run
                .iter()
                .for_each(|(run, _)| run.record_failure("an operator cancelled the migration".to_owned()));
        }
        Some(binding)
    }

    /// Finishes the running migration or provider check if the workload's record no longer lists it. The
    /// record can show that a migration has ended before the migration's ledger (its shared progress state)
    /// does.
    fn finish_obsolete_migration(&mut self, provider: &StoreUse, migration: Option<&Migration>) {
        let identity = |migration: &Migration| (migration.id, migration.stage == MigrationStage::Check);
        let ended =
            self.migration_run.take_if(|(run, _)| migration.map(identity) != Some(identity(&run.migration)));
        let Some((run, _)) = ended.filter(|(run, _)| run.migration.stage != MigrationStage::Check) else {
            return;
        };
        let Migration { id, to, .. } = &run.migration;
        let has_moved = to.url == provider.url;
        self.provider_switch.finish_migration(*id, has_moved.then_some(&run.new_provider.data_store));
        if self.provider_switch.uses_store(&run.new_provider.data_store) {
            self.store_use = to.clone();
        }
    }

    /// Returns the progress of the store's migration, if there is one.
    pub fn migration_report(&self) -> Option<Report> {
        self.migration_run.as_ref().map(|(run, _)| run.progress_report())
    }
}
