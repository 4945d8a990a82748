//! Keeps the values of stores and mirrors that are in memory within a limit, and handles those read from the disk.

use super::Node;
use crate::io::Write;
use crate::protocol::stored_value::{CopyRole, StoredValue};
use crate::register::Content;
use crate::replica::{Replica, cache};

/// The fraction of its limit by which the cache may grow before it is trimmed.
const TRIM_STEP_DIVISOR: u64 = 16;
/// The memory of which keys may use a share, even on a node that offers none to workloads.
const KEY_MEMORY_BASE_BYTES_MIN: u64 = 64 << 20;

impl Node {
    pub(crate) fn trim_value_cache_if_due(&mut self) {
        let grown = self.ctx.value_reads.bytes_since_trim;
        if self.value_cache_bytes_max.is_some_and(|limit| grown >= limit / TRIM_STEP_DIVISOR) {
            self.trim_value_cache();
        }
    }

    pub(super) fn trim_value_cache(&mut self) {
        self.ctx.value_reads.bytes_since_trim = 0;
        if let Some(limit) = self.value_cache_bytes_max {
            let replicas = self.registers.all_replicas_mut().chain(self.mirrors.replicas_mut());
            cache::trim(replicas, limit, self.ctx.value_reads.durable_batch);
            self.ctx.value_reads.key_memory_percent =
                self.store_memory_bytes().0 / (self.key_memory_base_bytes() / 100);
        }
    }

    /// Returns the memory of which the keys of stores may use half.
    #[doc(hidden)]
    pub fn key_memory_base_bytes(&self) -> u64 {
        self.own_node_info.capacity.memory_bytes.max(KEY_MEMORY_BASE_BYTES_MIN)
    }

    /// Handles the end of a read, and then the requests that waited for it. Returns whether all parts must run.
    pub(super) fn on_values_read(&mut self, id: u64, contents: Option<Vec<Option<Content>>>) -> bool {
        let Some((read, contents)) = self.ctx.finish_value_read(id).zip(contents) else { return false };
        let mut needs_full_pass = self.accept_values(read.values.iter().zip(contents));
        for request in read.requests {
            self.ctx.value_reads.earlier_read_count = request.read_count;
            needs_full_pass |= self.on_peer_message(request.from, &request.encoded);
        }
        self.ctx.value_reads.earlier_read_count = 0;
        if read.resumes_copies {
            self.with_registers(|registers, ctx, _| registers.copier().resume_copies_after_read(ctx));
        }
        self.trim_value_cache_if_due();
        needs_full_pass
    }

    /// Handles the values that are missing from a rebuilt database. The driver has marked it as damaged, in case
    /// this node stops before it has recorded the loss.
    pub(super) fn on_values_lost(&mut self, values: &[StoredValue]) {
        // A read that was in progress during the rebuild may have cached such a value.
        for value in values {
            match value.role {
                CopyRole::Voter => self.registers.rewrite_if_cached(&mut self.ctx, value),
                CopyRole::Mirror => self.mirrors.replicas_mut().for_each(|replica| replica.uncache(value)),
            }
        }
        self.accept_values(values.iter().map(|value| (value, None)));
        self.ctx.queue_write(Write::DropEntry { key: super::integrity::DAMAGE_MARKER_KEY.to_vec() });
    }

    /// Caches the values that the disk has, and removes the others. Returns whether this node lost data as a voter.
    fn accept_values<'a>(
        &mut self,
        values: impl Iterator<Item = (&'a StoredValue, Option<Content>)>,
    ) -> bool {
        let mut has_lost_state = false;
        for (value, content) in values {
            match (value.role, content) {
                (CopyRole::Mirror, content) => self.mirrors.on_value_read(&mut self.ctx, value, content),
                (CopyRole::Voter, None) => {
                    has_lost_state |= self.registers.on_value_lost(&mut self.ctx, value)
                }
                (CopyRole::Voter, Some(content)) => {
                    if let Some(replica) = self.registers.replica_that_depends_on(value) {
                        replica.cache_value(value, content);
                    }
                }
            }
        }
        if has_lost_state {
            self.on_state_lost();
        }
        has_lost_state
    }

    pub(super) fn values_only_on_disk(&self) -> Vec<StoredValue> {
        let voters = self.registers.all_replicas().map(|(name, replica)| ((name, CopyRole::Voter), replica));
        let mirrors = self.mirrors.replicas().map(|(name, replica)| ((name, CopyRole::Mirror), replica));
        voters.chain(mirrors).flat_map(|(owner, replica)| replica.values_only_on_disk(owner)).collect()
    }

    /// Returns the bytes of memory that stores and mirrors use: for their keys, and for cached values.
    #[doc(hidden)]
    pub fn store_memory_bytes(&self) -> (u64, u64) {
        let replicas = self.registers.all_replicas().chain(self.mirrors.replicas());
        let cached: u64 = replicas.map(|(_, replica)| Replica::cached_bytes(replica)).sum();
        (self.registers.memory_bytes() + self.mirrors.memory_bytes() - cached, cached)
    }
}
