//! Delivers messages to a component, each in a fresh instance.

use super::Service;
use crate::component::exports::{ExportTable, WasiVersion};
use crate::error::{CallError, truncate_text};
use crate::host::messaging::consumer::generated::MessagingPre;
use crate::host::messaging::p3;
use crate::host::messaging::p3::generated::HandlerServicePre;
use crate::host::messaging::p3::generated::wasmcloud::messaging::types::HandleMessageError;
use crate::instance::admission::{InstancePermit, OutstandingCall};
use crate::instance::run;
use crate::instance::shared::Shared;
use crate::instance::state::{self, State};
use crate::limit;
use crate::providers::messaging::Message;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::{Duration, Instant};
use wasmtime::component::InstancePre;
use wasmtime::{Result, Store};

/// A component's message handler, in the interface version that it was built for.
#[derive(Clone)]
pub(crate) enum MessageHandler {
    /// Exports `wasmcloud:messaging/handler@0.2`.
    P2(MessagingPre<State>),
    /// Exports `wasmcloud:messaging/handler@0.3`.
    P3(HandlerServicePre<State>),
}

/// The result of delivering a message to a component.
enum Outcome {
    Handled,
    /// The handler failed, and the message may be redelivered.
    Retry(String),
    /// The handler rejected the message permanently.
    Rejected(String),
}

impl Service {
    /// Delivers a message to the component, which can query its `id`. `Ok` means that the component either
    /// handled the message or rejected it permanently; a rejection is logged. After any error the message may
    /// be redelivered.
    pub async fn deliver(
        &self,
        id: String,
        message: Message,
        within: Duration,
    ) -> std::result::Result<(), CallError> {
        let shared = &self.shared;
        let Some(handler) = &self.entry_points.message_handler else {
            let name = &shared.name;
            return Err(CallError::NoSuchFunction(format!(
                "{name} does not export wasmcloud:messaging/handler"
            )));
        };
        let deadline = shared.deadline(within);
        let permit = OutstandingCall::new(shared)?.acquire_permit(deadline).await?;
        let guest = Box::pin(run_guest(Arc::clone(shared), handler.clone(), permit, (id, message), deadline));
        let result = run::run_to_completion(shared, deadline, guest).await;
        let outcome = result.unwrap_or_else(|_| Err(shared.abort_error()));
        outcome.inspect_err(|error| shared.log_failure(error))
    }
}

async fn run_guest(
    shared: Arc<Shared>,
    handler: MessageHandler,
    permit: InstancePermit,
    (id, message): (String, Message),
    deadline: Instant,
) -> std::result::Result<(), CallError> {
    let _permit = permit;
    let mut store = state::new_store(&shared, deadline);
    store.data_mut().set_message_id(id);
    let truncate = |reason: String| truncate_text(&reason, limit::TRAP_TEXT_BYTES_MAX);
    match handler.handle(&mut store, message).await {
        Ok(Outcome::Handled) => Ok(()),
        Ok(Outcome::Retry(reason)) => Err(CallError::Refused(truncate(reason))),
        Ok(Outcome::Rejected(reason)) => {
            shared.logs.log_host_message(format!(
                "a message was rejected and will not be redelivered: {}",
                truncate(reason)
            ));
            Ok(())
        }
        Err(error) => Err(state::classify_error(store.data(), &error)),
    }
}

impl MessageHandler {
    pub(crate) fn from_exports(pre: &InstancePre<State>, table: &ExportTable) -> Result<Option<Self>> {
        Ok(Some(match table.messages {
            None => return Ok(None),
            Some(WasiVersion::P2) => Self::P2(MessagingPre::new(pre.clone())?),
            Some(WasiVersion::P3) => Self::P3(HandlerServicePre::new(pre.clone())?),
        }))
    }

    async fn handle(&self, store: &mut Store<State>, message: Message) -> Result<Outcome> {
        match self {
            Self::P2(handler) => {
                let instance = handler.instantiate_async(&mut *store).await?;
                let handler = instance.wasmcloud_messaging_handler();
                let handled = handler.call_handle_message(store, &message.into()).await?;
                Ok(handled.map_or_else(Outcome::Retry, |()| Outcome::Handled))
            }
            Self::P3(handler) => {
                let instance = handler.instantiate_async(&mut *store).await?;
                let handled = store.run_concurrent(async move |store| {
                    let message = p3::into_guest(store, message)?;
                    let handler = instance.wasmcloud_messaging_handler();
                    let handled = handler.call_handle_message(store, message).await?;
                    // The guest may still have background tasks.
                    poll_fn(|cx| store.poll_no_interesting_tasks(cx)).await;
                    wasmtime::error::Ok(handled)
                });
                Ok(match handled.await?? {
                    Ok(()) => Outcome::Handled,
                    Err(HandleMessageError::Retry) => {
                        Outcome::Retry("the handler requested a retry".to_owned())
                    }
                    Err(HandleMessageError::Reject) => {
                        Outcome::Rejected("the handler gave no reason".to_owned())
                    }
                    Err(HandleMessageError::Other(reason)) => Outcome::Rejected(reason),
                })
            }
        }
    }
}
