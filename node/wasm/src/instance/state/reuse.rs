//! Resets the per-call state of an instance that handles several calls.

use super::{HostState, InstanceState, MemoryBudget, TIME_SLICE_EPOCH_TICKS};
use crate::instance::leftovers::{self, CallBodies, KEPT_TASKS_MAX, Leftover};
use crate::limit;
use std::time::Instant;
use wasmtime::Store;

/// Prepares a fresh or idle instance for a call after which it may be reused.
pub(crate) fn begin_reusable_call(store: &mut Store<InstanceState>, deadline: Instant) {
    store.set_epoch_deadline(TIME_SLICE_EPOCH_TICKS);
    let state = store.data_mut();
    state.call_deadline = deadline;
    state.outbound_http().call_bodies.get_or_insert_default();
}

/// Releases what the call held. Returns an error if the instance must be discarded.
pub(crate) fn end_reusable_call(store: &mut Store<InstanceState>) -> Result<(), Leftover> {
    if store.concurrent_resource_table().is_some_and(|tasks| tasks.iter_mut().count() > KEPT_TASKS_MAX) {
        return Err(Leftover::Handles);
    }
    let state = store.data_mut();
    state.memory_budget.check_headroom()?;
    state.host_state().end_call()
}

impl InstanceState {
    /// Returns the incoming bodies of the current call, or `None` if the instance ends with the call.
    pub(crate) fn call_bodies(&mut self) -> Option<&CallBodies> {
        self.outbound_http().call_bodies.as_ref()
    }

    /// Causes the instance to be discarded after its call.
    pub(crate) fn prevent_reuse(&mut self, reason: Leftover) {
        self.host_state().obstacle_to_reuse = Some(reason);
    }

    pub(crate) fn is_past_deadline(&self, now: Instant) -> bool {
        now >= self.call_deadline
    }
}

impl HostState {
    fn end_call(&mut self) -> Result<(), Leftover> {
        if let Some(reason) = self.obstacle_to_reuse {
            return Err(reason);
        }
        // The streams of a WASI 0.3 socket keep it open, and are not in the resource table.
        if self.socket_permits.count_open() > 0 {
            return Err(Leftover::Socket);
        }
        let kept_handles = leftovers::count_kept_handles(&mut self.resource_table)?;
        self.outbound_http.call_bodies.as_ref().map_or(Ok(()), CallBodies::close)?;
        let has_upload = self.upload_budget.as_ref().is_some_and(|budget| budget.is_in_use());
        if has_upload || self.compare_and_swap_memory.is_in_use() {
            return Err(Leftover::StoreOperation);
        }
        self.sql.as_mut().map_or(Ok(()), |sql| sql.end_call(&mut self.resource_table))?;
        self.resource_table.set_max_capacity(limit::RESOURCES_MAX + kept_handles);
        self.opened_stores_and_containers = Default::default();
        (self.pending_response, self.message) = (None, None);
        self.open_spans.clear();
        self.log_outputs.iter().flatten().for_each(|output| output.end_line());
        Ok(())
    }
}

impl MemoryBudget {
    /// Fails once later calls have used up half of the memory that the first call left free. A guest that
    /// leaks memory is thus replaced before a call fails.
    fn check_headroom(&mut self) -> Result<(), Leftover> {
        let first = *self.used_bytes_after_first_call.get_or_insert(self.used_bytes);
        let has_headroom =
            self.used_bytes.saturating_sub(first) <= self.limit_bytes.saturating_sub(first) / 2;
        if has_headroom && !self.was_memory_growth_denied && !self.was_node_memory_exhausted {
            Ok(())
        } else {
            Err(Leftover::Memory)
        }
    }
}
