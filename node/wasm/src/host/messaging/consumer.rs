//! Host implementation of `wasmcloud:messaging/consumer@0.2` and `orbweave:mesh/messages`.

use crate::instance::state::{InstanceState, outbound_timeout};
use crate::providers::messaging::{Message, Urgency};
use generated::orbweave::mesh::messages;
use generated::wasmcloud::messaging::{consumer, types};
use std::time::Duration;
use wasmtime::Result;
use wasmtime::component::{HasSelf, Linker};

pub(crate) mod generated {
    wasmtime::component::bindgen!({
        path: ["wit/deps/messaging.wit", "wit/orbweave/mesh"],
        inline: "
            package orbweave:host;
            world messaging {
                import wasmcloud:messaging/consumer@0.2.0;
                import orbweave:mesh/messages@0.1.0;
                export wasmcloud:messaging/handler@0.2.0;
            }
        ",
        world: "orbweave:host/messaging",
        imports: { default: async | trappable },
        exports: { default: async },
    });
}

/// Result of a host function. The outer error traps the guest; the inner error is returned to it.
type HostResult<T> = Result<std::result::Result<T, String>>;

pub(super) fn add_to_linker(linker: &mut Linker<InstanceState>) -> Result<()> {
    consumer::add_to_linker::<InstanceState, HasSelf<InstanceState>>(linker, |state| state)?;
    messages::add_to_linker::<InstanceState, HasSelf<InstanceState>>(linker, |state| state)
}

impl types::Host for InstanceState {}

impl consumer::Host for InstanceState {
    async fn request(
        &mut self,
        subject: String,
        body: Vec<u8>,
        timeout_ms: u32,
    ) -> HostResult<types::BrokerMessage> {
        // Leave the guest time to handle a timeout.
        let timeout = Duration::from_millis(timeout_ms.into()).min(outbound_timeout(self));
        let reply = match self.messaging_transport() {
            Ok(messaging) => messaging.request(subject, body, timeout).await,
            Err(error) => Err(error),
        };
        Ok(reply.map(types::BrokerMessage::from).map_err(|error| error.to_string()))
    }

    async fn publish(&mut self, message: types::BrokerMessage) -> HostResult<()> {
        Ok(self.publish_message(message.into(), Urgency::default(), None).await.map(drop))
    }
}

impl messages::Host for InstanceState {
    async fn message_id(&mut self) -> Result<Option<String>> {
        Ok(self.current_message().map(|message| message.id.clone()))
    }

    async fn sequence(&mut self) -> Result<Option<messages::Position>> {
        let sequence = self.current_message().and_then(|message| message.sequence);
        Ok(sequence.map(|(stream_id, number)| messages::Position { stream_id, number }))
    }

    async fn publish(
        &mut self,
        topic: String,
        body: Vec<u8>,
        urgency: messages::Urgency,
        lifetime_ms: Option<u64>,
    ) -> HostResult<String> {
        let urgency = match urgency {
            messages::Urgency::Bulk => Urgency::Bulk,
            messages::Urgency::Normal => Urgency::Normal,
            messages::Urgency::Expedited => Urgency::Expedited,
        };
        let message = Message { topic, body, reply_to: None };
        Ok(self.publish_message(message, urgency, lifetime_ms.map(Duration::from_millis)).await)
    }
}

impl InstanceState {
    async fn publish_message(
        &mut self,
        message: Message,
        urgency: Urgency,
        lifetime: Option<Duration>,
    ) -> std::result::Result<String, String> {
        let published = match self.messaging_transport() {
            Ok(messaging) => messaging.publish(message, urgency, lifetime).await,
            Err(error) => Err(error),
        };
        published.map_err(|error| error.to_string())
    }
}

impl From<types::BrokerMessage> for Message {
    fn from(message: types::BrokerMessage) -> Self {
        Self { topic: message.subject, body: message.body, reply_to: message.reply_to }
    }
}

impl From<Message> for types::BrokerMessage {
    fn from(message: Message) -> Self {
        Self { subject: message.topic, body: message.body, reply_to: message.reply_to }
    }
}
