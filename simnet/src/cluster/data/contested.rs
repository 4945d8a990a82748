//! Clients of the workloads that are deployed concurrently, which can therefore have several stores. Every
//! acknowledged key must remain readable: in the store that is in use, or in one that was set aside.

use super::{AUDIT_BATCH_ITEMS_MAX, CHECKER_NAME, PendingOperation, STORE_NAME, StorageClients};
use crate::cluster::Cluster;
use crate::cluster::event::StoreResult;
use orbweave_core::register::{StoreOperation, StoreOutcome};
use orbweave_core::workload::WorkloadOptions;
use orbweave_model::{Wall, WorkloadName};
use std::collections::BTreeSet;

/// The creation time of a store, and a key.
pub(super) type ContestedKey = (Wall, String);

#[derive(Debug, Default)]
pub(crate) struct ContestedData {
    /// The acknowledged keys that have not been read back.
    unread_keys: BTreeSet<ContestedKey>,
    is_auditing: bool,
    is_audited: bool,
}

impl ContestedData {
    /// Makes the clients stop writing and read everything back. Returns whether they have.
    pub fn audit(&mut self) -> bool {
        self.is_auditing = true;
        self.is_audited |= self.unread_keys.is_empty();
        self.is_audited
    }
}

impl StorageClients {
    pub fn check_contested_data_read(&self) -> Result<(), String> {
        let unread =
            self.contested_workloads.iter().find_map(|(name, data)| Some((name, data.unread_keys.first()?)));
        unread.map_or(Ok(()), |(name, (since, key))| {
            Err(format!("{key} of {name}@{} was acknowledged, but can be neither read nor exported", since.0))
        })
    }
}

impl Cluster {
    pub(super) fn run_contested_operation(&mut self, i: usize, workload: &WorkloadName) -> Option<()> {
        let options = WorkloadOptions::decode_lenient(&self.hosts[i].up()?.spec_of(workload)?);
        let in_use = options.stores.map(|stores| stores.since);
        let data = self.storage_clients.as_ref()?.contested_workloads.get(workload)?;
        let (store, operation, keys) = if data.is_auditing {
            let since = data.unread_keys.first()?.0;
            let keys = data.unread_keys.iter().take(AUDIT_BATCH_ITEMS_MAX).filter(|key| key.0 == since);
            let keys: Vec<ContestedKey> = keys.cloned().collect();
            let store = if in_use == Some(since) {
                STORE_NAME.to_owned()
            } else {
                format!("{STORE_NAME}@{}", since.0)
            };
            (store, StoreOperation::Get(keys.iter().map(|key| key.1.clone()).collect()), keys)
        } else {
            let key = format!("key-{}", self.last_command_id);
            let set = StoreOperation::Set(vec![(key.clone(), Some(key.clone().into_bytes()))]);
            (STORE_NAME.to_owned(), set, vec![(options.uses.and(in_use)?, key)])
        };
        self.send_store_request(i, (workload, store), operation, Some(PendingOperation::Contested(keys)));
        Some(())
    }

    pub(super) fn on_contested_response(
        &mut self,
        i: usize,
        name: &WorkloadName,
        keys: Vec<ContestedKey>,
        response: StoreResult,
    ) {
        let data = self.storage_clients.as_mut().and_then(|data| data.contested_workloads.get_mut(name));
        let Some(data) = data.filter(|data| !data.is_audited) else { return };
        match response {
            Ok(StoreOutcome::Values(values)) => {
                let mut read = keys.iter().zip(values).filter(|(key, _)| data.unread_keys.remove(*key));
                if let Some(((since, key), value)) =
                    read.find(|(key, value)| value.as_deref() != Some(key.1.as_bytes()))
                {
                    let why = format!(
                        "{key} of {name}@{} was acknowledged, but a read returned {value:?}",
                        since.0
                    );
                    self.report_violation(Some(i), CHECKER_NAME, why);
                }
            }
            Ok(_) => data.unread_keys.extend(keys),
            Err(_) => {}
        }
    }
}
