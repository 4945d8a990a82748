//! Prints the stream, number, topic and text of each received message to standard output, with `- -` for a
//! message without a number. Fails on a message whose text equals `$REFUSES`, traps on the text `trap`, and
//! echoes the text if the sender requests a reply.

mod bindings {
    wit_bindgen::generate!({
        path: ["../../../wit/deps/messaging.wit", "../../../wit/orbweave/mesh"],
        inline: "package orbweave:print-sequence;
            world printing {
                import wasmcloud:messaging/consumer@0.2.0;
                import orbweave:mesh/messages@0.1.0;
                export wasmcloud:messaging/handler@0.2.0;
            }",
        world: "orbweave:print-sequence/printing",
        generate_all,
    });
}

use bindings::exports::wasmcloud::messaging::handler::Guest;
use bindings::orbweave::mesh::messages;
use bindings::wasmcloud::messaging::consumer;
use bindings::wasmcloud::messaging::types::BrokerMessage;

struct PrintSequence;

impl Guest for PrintSequence {
    fn handle_message(message: BrokerMessage) -> Result<(), String> {
        let BrokerMessage { subject, body, reply_to } = message;
        let text = String::from_utf8_lossy(&body);
        if serve::environment_variable("REFUSES").is_some_and(|refused| refused == text) {
            return Err(format!("{text} is refused here"));
        }
        assert!(text != "trap", "the message says so");
        let position = messages::sequence().map_or_else(
            || "- -".to_owned(),
            |position| format!("{} {}", position.stream_id, position.number),
        );
        serve::print_line(&format!("{position} {subject} {text}"));
        match reply_to {
            Some(subject) => consumer::publish(&BrokerMessage { subject, body, reply_to: None }),
            None => Ok(()),
        }
    }
}

bindings::export!(PrintSequence with_types_in bindings);
