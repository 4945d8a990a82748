//! The database entries of a voter's registers and promises.

use super::{RegisterKey, Replica};
use crate::context::Context;
use crate::entry::{DatabaseEntry, StoreEntry};
use crate::io::Write;
use crate::protocol::stored_value::{CopyRole, STORE_ENTRIES};
use crate::register::{Ballot, Content, RegisterEntry};
use orbweave_model::{Wall, WorkloadName, wire};

impl Replica {
    /// Writes the registers whose contents are in memory to the disk again.
    pub fn rewrite_cached_registers(&self, ctx: &mut Context, workload: &WorkloadName) {
        for (key, held) in self.written_registers() {
            if let Ok(content) = held.content() {
                ctx.queue_write(register_disk_write(workload, key, held.accepted_ballot, content.clone()));
            }
        }
    }

    /// Drops the entry of a removed tombstone. A restart derives the ballot floor from such entries, so a floor
    /// that is ahead of the clock is persisted instead.
    pub fn queue_tombstone_removal(&mut self, ctx: &mut Context, workload: &WorkloadName, key: &RegisterKey) {
        let now = (ctx.wall_time(), ctx.next_batch_id());
        if let Some(limit) = self.raise_persisted_promise_limit(self.ballot_floor, now) {
            ctx.queue_write(promise_limit_disk_write(workload, limit));
        }
        ctx.queue_write(Write::DropEntry { key: register_disk_key(workload, key) });
    }
}

pub(crate) fn promise_limit_disk_write(workload: &WorkloadName, ballot: u64) -> Write {
    let value = wire::encode(&DatabaseEntry::Store(StoreEntry::Promised(workload.clone(), ballot)));
    Write::PutEntry { key: promise_limit_disk_key(workload), value }
}

fn promise_limit_disk_key(workload: &WorkloadName) -> Vec<u8> {
    format!("{STORE_ENTRIES}{workload}").into_bytes()
}

pub(crate) fn register_disk_key(workload: &WorkloadName, key: &RegisterKey) -> Vec<u8> {
    CopyRole::Voter.disk_key(workload, key)
}

pub(crate) fn register_disk_write(
    workload: &WorkloadName,
    key: &RegisterKey,
    ballot: Ballot,
    content: Content,
) -> Write {
    let (store, name) = key.clone();
    let entry = RegisterEntry { workload: workload.clone(), store, key: name, ballot, content };
    Write::PutEntry {
        key: register_disk_key(workload, key),
        value: wire::encode(&DatabaseEntry::Store(StoreEntry::Register(entry))),
    }
}

pub(crate) fn build_register_entry(
    workload: &WorkloadName,
    key: &RegisterKey,
    ballot: Ballot,
    content: &Content,
) -> RegisterEntry {
    let (store, key) = key.clone();
    RegisterEntry { workload: workload.clone(), store, key, ballot, content: content.clone() }
}

/// Splits a store ID into the store's name and its creation time.
pub(crate) fn split_store_id(id: &str) -> Option<(&str, Wall)> {
    let (name, created_at) = id.rsplit_once('@')?;
    Some((name, Wall(created_at.parse().ok()?)))
}
