//! Checks that a voter's copy of the data of exclusive work never reverts to an older version. Once a new
//! holder has written, the voter must reject writes from earlier holders.
//!
//! The check uses the voter's disk writes. It resets when the voter restarts, because writes that were not
//! durable may be lost.

use crate::cluster::Cluster;
use crate::hooks::{Checker, Observed};
use orbweave_core::entry::DatabaseEntry;
use orbweave_core::interface::Output;
use orbweave_core::io::Write;
use orbweave_core::vault::{VaultEntry, message::Version};
use orbweave_model::{WorkloadName, limit, wire};
use std::collections::BTreeMap;

/// Checks that a voter never replaces its copy of an exclusive workload's data with an older version. See the
/// [module](self).
#[derive(Debug, Default)]
pub struct Keepers {
    /// The last version of each slot's data that each host wrote.
    written_versions_by_host: BTreeMap<usize, BTreeMap<(WorkloadName, u32), Version>>,
}

impl Checker for Keepers {
    fn name(&self) -> &'static str {
        "keepers"
    }

    fn reads_messages(&self) -> bool {
        false
    }

    fn observe(&mut self, cluster: &Cluster, host: usize, event: &Observed<'_>) -> Result<(), String> {
        match event {
            Observed::Started => drop(self.written_versions_by_host.remove(&host)),
            Observed::Output(Output::Persist { writes, .. }) if !cluster.is_controlled(host) => {
                for (name, slot, version) in writes.iter().filter_map(decode_slot_store_head) {
                    let versions = self.written_versions_by_host.entry(host).or_default();
                    let before = versions.insert((name.clone(), slot), version).unwrap_or_default();
                    if version < before {
                        return Err(format!(
                            "the voter stored {version:?} of {name}/{slot}, which is older than {before:?}"
                        ));
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}

/// Returns the workload, slot and version, if `write` updates the head of a slot store.
fn decode_slot_store_head(write: &Write) -> Option<(WorkloadName, u32, Version)> {
    let Write::PutEntry { key, value } = write else { return None };
    if !key.starts_with(b"vault ") {
        return None;
    }
    match wire::decode_open("an entry", value, 2 * limit::LETTER_BYTES_MAX).ok()? {
        DatabaseEntry::SlotStore(VaultEntry::Head(name, slot, version)) => Some((name, slot, version)),
        _ => None,
    }
}
