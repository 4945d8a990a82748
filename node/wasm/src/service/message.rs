//! Delivers messages to a component. Each message has an instance to itself.

use super::{Service, completion};
use crate::component::exports::{ExportTable, WasiVersion};
use crate::error::{CallError, truncate_text};
use crate::host::messaging::consumer::generated::MessagingIndices;
use crate::host::messaging::p3;
use crate::host::messaging::p3::generated::HandlerServiceIndices;
use crate::host::messaging::p3::generated::wasmcloud::messaging::types::HandleMessageError;
use crate::instance::admission::{InstancePermit, OutstandingCallGuard};
use crate::instance::lease::{CallEnd, InstanceLease};
use crate::instance::run;
use crate::instance::shared::ServiceState;
use crate::instance::state::{InstanceState, MessageIdentity};
use crate::limit;
use crate::providers::messaging::Message;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::{Duration, Instant};
use wasmtime::Result;
use wasmtime::component::InstancePre;

/// A component's message handler, in the interface version that it was built for.
#[derive(Clone)]
pub(crate) enum MessageHandler {
    /// The component exports `wasmcloud:messaging/handler@0.2`.
    P2(MessagingIndices),
    /// The component exports `wasmcloud:messaging/handler@0.3`.
    P3(HandlerServiceIndices),
}

/// The result of delivering a message to a component.
enum DeliveryOutcome {
    Handled,
    /// The handler failed, and the message may be redelivered.
    Retry(String),
    /// The handler rejected the message permanently.
    Rejected(String),
}

impl Service {
    /// Delivers a message to the component. `id` is the message ID, which the component can query. `Ok` means
    /// that the component either handled the message or rejected it permanently; a rejection is logged. After
    /// any error the message may be redelivered.
    pub async fn deliver(
        &self,
        id: String,
        message: Message,
        within: Duration,
    ) -> std::result::Result<(), CallError> {
        self.deliver_in_sequence(id, None, message, within).await
    }

    /// Like [`Self::deliver`]. `sequence` is the message's stream and number, which the component can query.
    #[doc(hidden)]
    pub async fn deliver_in_sequence(
        &self,
        id: String,
        sequence: Option<(u64, u64)>,
        message: Message,
        within: Duration,
    ) -> std::result::Result<(), CallError> {
        let shared = &self.state;
        let Some(handler) = &self.entry_points.message_handler else {
            let name = &shared.release_name;
            return Err(CallError::NoSuchFunction(format!(
                "{name} does not export wasmcloud:messaging/handler"
            )));
        };
        let deadline = shared.call_deadline(within);
        let permit = OutstandingCallGuard::new(shared)?.acquire_message_permit(deadline).await?;
        let guest = run::guest_future(run_handler(
            Arc::clone(shared),
            handler.clone(),
            permit,
            (MessageIdentity { id, sequence }, message),
            deadline,
        ));
        let result = run::run_to_completion(shared, deadline, guest).await;
        let outcome = result.unwrap_or_else(|_| Err(shared.aborted_guest_error()));
        outcome.inspect_err(|error| shared.log_failure(error))
    }
}

async fn run_handler(
    shared: Arc<ServiceState>,
    handler: MessageHandler,
    permit: InstancePermit,
    (identity, message): (MessageIdentity, Message),
    deadline: Instant,
) -> std::result::Result<(), CallError> {
    let mut lease = InstanceLease::new(&shared, permit, deadline);
    lease.guest.store.data_mut().set_current_message(identity);
    let outcome = match handler.handle(&mut lease, message).await {
        Ok(outcome) => outcome,
        Err(error) => return Err(lease.fail(&error)),
    };
    // An error result is the handler's verdict on the message, and is no evidence against reuse.
    lease.release(CallEnd::Returned);
    let truncate = |reason: String| truncate_text(&reason, limit::TRAP_TEXT_BYTES_MAX);
    match outcome {
        DeliveryOutcome::Handled => Ok(()),
        DeliveryOutcome::Retry(reason) => Err(CallError::Refused(truncate(reason))),
        DeliveryOutcome::Rejected(reason) => {
            shared.logs.log_host_message(format!(
                "a message was rejected and will not be redelivered: {}",
                truncate(reason)
            ));
            Ok(())
        }
    }
}

impl MessageHandler {
    pub(crate) fn from_exports(
        pre: &InstancePre<InstanceState>,
        table: &ExportTable,
    ) -> Result<Option<Self>> {
        Ok(Some(match table.message_handler_wasi_version {
            None => return Ok(None),
            Some(WasiVersion::P2) => Self::P2(MessagingIndices::new(pre)?),
            Some(WasiVersion::P3) => Self::P3(HandlerServiceIndices::new(pre)?),
        }))
    }

    async fn handle(&self, lease: &mut InstanceLease<'_>, message: Message) -> Result<DeliveryOutcome> {
        let instance = lease.instance().await?;
        let store = &mut lease.guest.store;
        match self {
            Self::P2(indices) => {
                let instance = indices.load(&mut *store, &instance)?;
                let handler = instance.wasmcloud_messaging_handler();
                let handled = handler.call_handle_message(store, &message.into()).await?;
                completion::prevent_reuse_if_tasks_remain(lease).await;
                Ok(handled.map_or_else(DeliveryOutcome::Retry, |()| DeliveryOutcome::Handled))
            }
            Self::P3(indices) => {
                let instance = indices.load(&mut *store, &instance)?;
                let handled = store.run_concurrent(async move |store| {
                    let message = p3::to_guest_message(store, message)?;
                    let handler = instance.wasmcloud_messaging_handler();
                    let handled = handler.call_handle_message(store, message).await?;
                    // The guest may still have background tasks.
                    poll_fn(|cx| store.poll_no_interesting_tasks(cx)).await;
                    wasmtime::error::Ok(handled)
                });
                Ok(match handled.await?? {
                    Ok(()) => DeliveryOutcome::Handled,
                    Err(HandleMessageError::Retry) => {
                        DeliveryOutcome::Retry("the handler requested a retry".to_owned())
                    }
                    Err(HandleMessageError::Reject) => {
                        DeliveryOutcome::Rejected("the handler gave no reason".to_owned())
                    }
                    Err(HandleMessageError::Other(reason)) => DeliveryOutcome::Rejected(reason),
                })
            }
        }
    }
}
