//! Messages that a component gets: a fresh instance each.

use super::Service;
use crate::component::exports::{Table, Wasi};
use crate::error::{CallError, shortened};
use crate::host::messaging::consumer::generated::MessagingPre;
use crate::host::messaging::p3;
use crate::host::messaging::p3::generated::HandlerServicePre;
use crate::host::messaging::p3::generated::wasmcloud::messaging::types::HandleMessageError;
use crate::instance::admission::{Outstanding, Turn};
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

/// A component that gets messages, in the version of the interface that it was built for.
#[derive(Clone)]
pub(crate) enum MessageHandler {
    /// By `wasmcloud:messaging/handler@0.2`.
    P2(MessagingPre<State>),
    /// By `wasmcloud:messaging/handler@0.3`.
    P3(HandlerServicePre<State>),
}

/// What a component made of a message.
enum Outcome {
    Taken,
    /// It may do better later.
    Refused(String),
    /// It never will.
    Rejected(String),
}

impl Service {
    /// Gives the component a message, whose id its instance can ask for. `Ok` says that the message
    /// is done with: the component took it, or rejected it for good, which its log tells. After any
    /// error it may be given again.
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
        let turn = Outstanding::new(shared)?.turn(deadline).await?;
        let guest = Box::pin(guest(Arc::clone(shared), handler.clone(), turn, (id, message), deadline));
        let ended = run::to_the_end(shared, deadline, guest).await;
        let outcome = ended.unwrap_or_else(|_| Err(shared.why_dropped()));
        outcome.inspect_err(|error| shared.note(error))
    }
}

async fn guest(
    shared: Arc<Shared>,
    handler: MessageHandler,
    turn: Turn,
    (id, message): (String, Message),
    deadline: Instant,
) -> std::result::Result<(), CallError> {
    let _turn = turn;
    let mut store = state::store(&shared, deadline);
    store.data_mut().handle_message(id);
    let text = |why: String| shortened(&why, limit::TRAP_TEXT_BYTES_MAX);
    match handler.handle(&mut store, message).await {
        Ok(Outcome::Taken) => Ok(()),
        Ok(Outcome::Refused(why)) => Err(CallError::Refused(text(why))),
        Ok(Outcome::Rejected(why)) => {
            shared.logs.host(format!("a message was rejected, and does not come again: {}", text(why)));
            Ok(())
        }
        Err(error) => Err(state::classify(store.data(), &error)),
    }
}

impl MessageHandler {
    pub(crate) fn of(pre: &InstancePre<State>, table: &Table) -> Result<Option<Self>> {
        Ok(Some(match table.messages {
            None => return Ok(None),
            Some(Wasi::P2) => Self::P2(MessagingPre::new(pre.clone())?),
            Some(Wasi::P3) => Self::P3(HandlerServicePre::new(pre.clone())?),
        }))
    }

    async fn handle(&self, store: &mut Store<State>, message: Message) -> Result<Outcome> {
        match self {
            Self::P2(handler) => {
                let instance = handler.instantiate_async(&mut *store).await?;
                let handler = instance.wasmcloud_messaging_handler();
                let handled = handler.call_handle_message(store, &message.into()).await?;
                Ok(handled.map_or_else(Outcome::Refused, |()| Outcome::Taken))
            }
            Self::P3(handler) => {
                let instance = handler.instantiate_async(&mut *store).await?;
                let handled = store.run_concurrent(async move |store| {
                    let message = p3::into_guest(store, message)?;
                    let handler = instance.wasmcloud_messaging_handler();
                    let handled = handler.call_handle_message(store, message).await?;
                    // It may go on with tasks of its own.
                    poll_fn(|cx| store.poll_no_interesting_tasks(cx)).await;
                    wasmtime::error::Ok(handled)
                });
                Ok(match handled.await?? {
                    Ok(()) => Outcome::Taken,
                    Err(HandleMessageError::Retry) => Outcome::Refused("it wants it again later".to_owned()),
                    Err(HandleMessageError::Reject) => Outcome::Rejected("it says no more".to_owned()),
                    Err(HandleMessageError::Other(why)) => Outcome::Rejected(why),
                })
            }
        }
    }
}
