//! The instance that one call runs in: a fresh one or, if the workload allows reuse, one from its pool.

use super::admission::InstancePermit;
use super::leftovers::Leftover;
use super::pool::IdleInstance;
use super::shared::ServiceState;
use super::state::{self, InstanceState};
use super::survival::{self, InstanceHistory, ObservedCall};
use crate::error::CallError;
use crate::providers::reuse::ReuseSettings;
use std::sync::Arc;
use std::time::Instant;
use wasmtime::component::Instance;
use wasmtime::{Result, Store};
use wasmtime_wasi_http::{p2, p3};

/// The exclusive use of an instance for one call. The instance is discarded, unless the call ends with
/// [`InstanceLease::release`].
pub(crate) struct InstanceLease<'a> {
    pub(crate) guest: GuestInstance,
    service: &'a Arc<ServiceState>,
    /// `None` if the instance is used for this call only.
    reuse: Option<(ReuseSettings, ObservedCall<'a>)>,
    /// Declared after `guest`, so that it is dropped later.
    permit: InstancePermit,
}

/// A wasmtime store, and the component's instance in it once that has been created.
pub(crate) struct GuestInstance {
    pub(crate) store: Store<InstanceState>,
    instance: Option<Instance>,
    /// The type-checked HTTP handler of WASI 0.2, once it has been called.
    pub(crate) p2_handler: Option<p2::bindings::Proxy>,
    /// The type-checked HTTP handler of WASI 0.3, once it has been called.
    pub(crate) p3_handler: Option<p3::bindings::Service>,
    history: InstanceHistory,
}

/// How a call ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CallEnd {
    /// The guest returned normally.
    Returned,
    /// The guest returned normally, but reported an internal error. A component that does not survive reuse
    /// may fail in this way.
    ReportedError,
    /// The guest trapped, or did not produce a result.
    Failed,
    /// The guest exited after its response, or the client stopped reading the response.
    Interrupted,
}

impl<'a> InstanceLease<'a> {
    /// Takes an idle instance, or creates a store for a fresh one. Call this when the guest is about to run,
    /// so that calls that wait for a thread occupy no instance.
    pub(crate) fn new(service: &'a Arc<ServiceState>, permit: InstancePermit, deadline: Instant) -> Self {
        let fresh = || GuestInstance {
            store: state::new_wasmtime_store(service, deadline),
            instance: None,
            p2_handler: None,
            p3_handler: None,
            history: InstanceHistory::default(),
        };
        let Some(settings) = service.reuse_settings() else {
            let mut guest = fresh();
            permit.attach(guest.store.data_mut());
            return Self { guest, service, reuse: None, permit };
        };
        let mut call = ObservedCall::new(service);
        let idle = if call.may_reuse() { service.instance_pool.take(&settings) } else { None };
        call.start(idle.as_ref().map(|guest| guest.history));
        let mut guest = idle.unwrap_or_else(fresh);
        permit.attach(guest.store.data_mut());
        state::begin_reusable_call(&mut guest.store, deadline);
        Self { guest, service, reuse: Some((settings, call)), permit }
    }

    /// Returns whether the instance may handle another call after this one.
    pub(crate) fn is_reusable(&self) -> bool {
        self.reuse.is_some()
    }

    /// Returns the component's instance, which is created on first use.
    pub(crate) async fn instance(&mut self) -> Result<Instance> {
        if let Some(instance) = self.guest.instance {
            return Ok(instance);
        }
        // Boxed, so that calls in a reused instance do not pay for copying this large future.
        let instance = Box::pin(self.service.instance_pre.instantiate_async(&mut self.guest.store)).await?;
        Ok(*self.guest.instance.insert(instance))
    }

    /// Logs why the instance is discarded, if it would otherwise have been reused.
    pub(crate) fn report_leftover(&self, leftover: Leftover) {
        if self.is_reusable() {
            survival::log_leftover(self.service, leftover);
        }
    }

    /// Prevents reuse without counting the call as a failure of the component.
    pub(crate) fn discard_after_call(&mut self) {
        if let Some((_, call)) = self.reuse.take() {
            call.ignore();
        }
    }

    /// Ends a call whose guest failed, and returns the error for the caller.
    pub(crate) fn fail(self, error: &wasmtime::Error) -> CallError {
        let error = state::classify_error(self.guest.store.data(), error);
        self.release(if error.is_node_out_of_memory() { CallEnd::Interrupted } else { CallEnd::Failed });
        error
    }

    /// Ends the call, and returns the instance to the pool if it can be reused.
    pub(crate) fn release(mut self, end: CallEnd) {
        let Some((settings, call)) = self.reuse.take() else { return };
        let (service, now) = (self.service, Instant::now());
        let is_late = self.guest.store.data().is_past_deadline(now);
        match end {
            _ if is_late => return,
            CallEnd::Interrupted => return call.ignore(),
            CallEnd::Failed => return call.record_failure(),
            CallEnd::ReportedError if !service.instance_pool.survival.is_proven() => {
                return call.record_failure();
            }
            CallEnd::Returned | CallEnd::ReportedError => {}
        }
        self.guest.history = call.record_success();
        if self.guest.history.completed_calls >= settings.limits.requests_max {
            return;
        }
        if let Err(leftover) = state::end_reusable_call(&mut self.guest.store) {
            return survival::log_leftover(service, leftover);
        }
        let Self { guest, mut permit, .. } = self;
        let slot = permit.take_slot(guest.store.data().memory_bytes());
        let idle = IdleInstance { guest, settings, since: now, _slot: slot };
        service.instance_pool.put(service, idle);
    }
}
