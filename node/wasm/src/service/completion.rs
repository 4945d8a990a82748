//! Records how the instance that produced an HTTP response terminated, for the reader of the response body.

use crate::error::CallError;
use crate::instance::shared::ServiceState;
use crate::instance::state::{self, InstanceState};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use wasmtime::Store;
use wasmtime::component::ResourceTable;
use wasmtime_wasi::I32Exit;
use wasmtime_wasi_http::p2::body::HyperOutgoingBody;

/// The termination status of an instance that handles an HTTP request. It is shared between the instance and
/// the reader of the response body.
pub(crate) struct TerminationState {
    service: Arc<ServiceState>,
    failure: OnceLock<CallError>,
    /// The guest's ends of its streams, kept open if the instance terminated abnormally.
    retained_guest_streams: Mutex<Option<ResourceTable>>,
    /// The read end of a complete response body, kept alive while the guest continues to run.
    completed_body_reader: Mutex<Option<HyperOutgoingBody>>,
}

impl TerminationState {
    pub(crate) fn new(service: &Arc<ServiceState>) -> Self {
        Self {
            service: Arc::clone(service),
            failure: OnceLock::new(),
            retained_guest_streams: Mutex::default(),
            completed_body_reader: Mutex::default(),
        }
    }

    /// Records a failure and writes it to the service's log. Only the first failure is kept.
    pub(crate) fn record_failure(&self, error: CallError) {
        if self.failure.set(error.clone()).is_ok() {
            self.service.log_failure(&error);
        }
    }

    /// Returns the recorded failure. If there is none, records and returns a trap with the message
    /// `fallback`.
    pub(crate) fn recorded_failure_or_trap(&self, fallback: &str) -> CallError {
        if self.failure.get().is_none() {
            self.record_failure(CallError::Trapped(fallback.to_owned()));
        }
        self.failure.get().cloned().unwrap_or_else(|| CallError::Trapped(fallback.to_owned()))
    }

    pub(crate) fn keep_body_reader_alive(&self, reader: Option<HyperOutgoingBody>) {
        *self.completed_body_reader.lock().unwrap_or_else(PoisonError::into_inner) = reader;
    }
}

/// A guest instance that handles an HTTP request. If it is dropped before finishing successfully, its streams
/// are kept open. Otherwise, the reader could not distinguish a truncated response body from a complete one.
pub(crate) struct HttpInstance {
    pub(crate) store: Store<InstanceState>,
    termination: Arc<TerminationState>,
    has_succeeded: bool,
}

impl HttpInstance {
    pub(crate) fn new(store: Store<InstanceState>, termination: Arc<TerminationState>) -> Self {
        Self { store, termination, has_succeeded: false }
    }

    /// Records the result of the instance's call. If the guest has responded, exiting with status 0 also
    /// counts as success.
    pub(crate) fn finish(mut self, result: wasmtime::Result<()>, has_responded: bool) {
        match result {
            Ok(()) => self.has_succeeded = true,
            Err(error) if has_responded && matches!(error.downcast_ref(), Some(I32Exit(0))) => {
                self.has_succeeded = true;
            }
            Err(error) => self.termination.record_failure(state::classify_error(self.store.data(), &error)),
        }
    }
}

impl Drop for HttpInstance {
    fn drop(&mut self) {
        if !self.has_succeeded {
            let streams = std::mem::take(self.store.data_mut().resource_table());
            *self.termination.retained_guest_streams.lock().unwrap_or_else(PoisonError::into_inner) =
                Some(streams);
        }
    }
}
