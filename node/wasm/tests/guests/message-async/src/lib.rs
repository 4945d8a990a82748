//! Test guest that handles messages through `wasmcloud:messaging/handler@0.3`. The bodies `retry` and
//! `reject` return the corresponding error. Any other body is sent as a request to the topic `questions`, and
//! the reply or error is published to `reply-to` in a task that outlives the call.

use bindings::exports::wasmcloud::messaging::handler::Guest;
use bindings::wasmcloud::messaging::consumer;
use bindings::wasmcloud::messaging::types::{BrokerMessage, HandleMessageError};
use bindings::wit_stream;
use wit_bindgen::StreamReader;

mod bindings {
    wit_bindgen::generate!({
        path: "../../../../../wit/deps-0.3/messaging.wit",
        world: "wasmcloud:messaging/handler-service",
        generate_all,
    });
}

/// Timeout for a reply, in milliseconds.
const ANSWER_MS: u32 = 500;

struct MessageAsync;

impl Guest for MessageAsync {
    async fn handle_message(message: BrokerMessage) -> Result<(), HandleMessageError> {
        let BrokerMessage { body, reply_to, .. } = message;
        let text = body.collect().await;
        match text.as_slice() {
            b"retry" => return Err(HandleMessageError::Retry),
            b"reject" => return Err(HandleMessageError::Reject),
            _ => {}
        }
        let answer = consumer::request("questions".to_owned(), stream_of(text), Some(ANSWER_MS)).await;
        let answer = match answer {
            Ok(answer) => answer.body.collect().await,
            Err(error) => format!("{error:?}").into_bytes(),
        };
        wit_bindgen::spawn_local(async move {
            let subject = reply_to.unwrap_or_default();
            let _ =
                consumer::publish(BrokerMessage { subject, body: stream_of(answer), reply_to: None }).await;
        });
        Ok(())
    }
}

fn stream_of(bytes: Vec<u8>) -> StreamReader<u8> {
    let (mut writer, reader) = wit_stream::new();
    wit_bindgen::spawn_local(async move {
        writer.write_all(bytes).await;
    });
    reader
}

bindings::export!(MessageAsync with_types_in bindings);
