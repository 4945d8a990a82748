//! Determines how a call ended, for the reader of its response body and for the reuse of its instance.

use crate::error::CallError;
use crate::instance::handover::PendingResponse;
use crate::instance::lease::{CallEnd, InstanceLease};
use crate::instance::leftovers::Leftover;
use crate::instance::shared::ServiceState;
use crate::instance::state;
use std::future::poll_fn;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::task::Poll;
use wasmtime::component::ResourceTable;
use wasmtime_wasi::I32Exit;
use wasmtime_wasi_http::p2::body::HyperOutgoingBody;

/// The termination status of an instance that handles an HTTP request. It is shared between the instance and
/// the reader of the response body.
pub(crate) struct TerminationState {
    service: Arc<ServiceState>,
    failure: OnceLock<CallError>,
    /// Whether the reader dropped the body while the guest was writing it.
    is_abandoned: AtomicBool,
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
            is_abandoned: AtomicBool::new(false),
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

    pub(crate) fn mark_abandoned(&self) {
        self.is_abandoned.store(true, SeqCst);
    }

    pub(crate) fn keep_body_reader_alive(&self, reader: Option<HyperOutgoingBody>) {
        *self.completed_body_reader.lock().unwrap_or_else(PoisonError::into_inner) = reader;
    }
}

/// A guest instance that handles an HTTP request. If it is dropped before finishing successfully, its streams
/// are kept open. Otherwise, the reader could not distinguish a truncated response body from a complete one.
pub(crate) struct HttpInstance<'call, 'service> {
    pub(crate) lease: &'call mut InstanceLease<'service>,
    termination: &'call TerminationState,
    response: &'call PendingResponse,
    has_ended: bool,
    has_succeeded: bool,
}

impl<'call, 'service> HttpInstance<'call, 'service> {
    pub(crate) fn new(
        lease: &'call mut InstanceLease<'service>,
        termination: &'call TerminationState,
        response: &'call PendingResponse,
    ) -> Self {
        lease.guest.store.data_mut().set_pending_response(response.clone());
        Self { lease, termination, response, has_ended: false, has_succeeded: false }
    }

    /// Records the result of the instance's call. If the guest has responded, exiting with status 0 also
    /// counts as success.
    pub(crate) fn finish(mut self, result: wasmtime::Result<()>) -> CallEnd {
        self.has_ended = true;
        let end = match result {
            Ok(()) => {
                self.has_succeeded = true;
                self.response.call_end()
            }
            Err(error) if self.has_responded() && matches!(error.downcast_ref(), Some(I32Exit(0))) => {
                self.has_succeeded = true;
                self.lease.report_leftover(Leftover::Exit);
                CallEnd::Interrupted
            }
            Err(error) => {
                self.termination.record_failure(state::classify_error(self.lease.guest.store.data(), &error));
                CallEnd::Failed
            }
        };
        if self.termination.is_abandoned.load(SeqCst) { CallEnd::Interrupted } else { end }
    }

    fn has_responded(&self) -> bool {
        self.response.response_deadline().is_none()
    }
}

impl Drop for HttpInstance<'_, '_> {
    fn drop(&mut self) {
        if !self.has_succeeded {
            let streams = std::mem::take(self.lease.guest.store.data_mut().resource_table());
            *self.termination.retained_guest_streams.lock().unwrap_or_else(PoisonError::into_inner) =
                Some(streams);
        }
        // A long response that is cut off says nothing about whether the component survives reuse.
        if !self.has_ended && self.has_responded() {
            self.lease.discard_after_call();
        }
    }
}

/// Prevents the reuse of an instance whose call has left tasks running, which would continue in the next call.
pub(crate) async fn prevent_reuse_if_tasks_remain(lease: &mut InstanceLease<'_>) {
    if !lease.is_reusable() || lease.guest.store.concurrent_resource_table().is_none() {
        return;
    }
    let store = &mut lease.guest.store;
    // Boxed, so that other calls do not pay for copying this large future.
    let is_idle = Box::pin(store.run_concurrent(async |store| {
        poll_fn(|cx| Poll::Ready(store.poll_no_interesting_tasks(cx).is_ready())).await
    }));
    if !matches!(is_idle.await, Ok(true)) {
        store.data_mut().prevent_reuse(Leftover::Task);
    }
}
