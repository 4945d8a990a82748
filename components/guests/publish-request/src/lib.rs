//! Publishes the body of each request to the topic in its path, as in `POST /orders.new`:
//!
//! | query | effect |
//! |---|---|
//! | (none) | publishes through `wasmcloud:messaging`; responds with 202 |
//! | `urgent` | publishes through `orbweave:mesh`, ahead of other messages; responds with 202 and the message ID |
//! | `ask=5000` | waits up to this many milliseconds for a reply, and returns it |

mod imported {
    wit_bindgen::generate!({
        path: ["../../../wit/deps/messaging.wit", "../../../wit/orbweave/mesh"],
        inline: "package orbweave:publish-request;
            world publishing {
                import wasmcloud:messaging/consumer@0.2.0;
                import orbweave:mesh/messages@0.1.0;
            }",
        world: "orbweave:publish-request/publishing",
        generate_all,
    });
}

use imported::orbweave::mesh::messages::{self, Urgency};
use imported::wasmcloud::messaging::consumer;
use imported::wasmcloud::messaging::types::BrokerMessage;
use serve::{Guest, IncomingRequest, ResponseOutparam};

/// Maximum size of a request body. The host enforces its own limit on the size of a message.
const BODY_BYTES_MAX: usize = 4 << 20;

struct PublishRequest;

impl Guest for PublishRequest {
    fn handle(request: IncomingRequest, response_out: ResponseOutparam) {
        let path = request.path_with_query().unwrap_or_default();
        let (status, text) = match serve::read_body(&request, BODY_BYTES_MAX) {
            Ok(body) => match publish(&path, body) {
                Ok(answer) => answer,
                Err(why) => (503, format!("{why}\n").into_bytes()),
            },
            Err(error) => (400, format!("{error}\n").into_bytes()),
        };
        serve::respond(response_out, status, "text/plain; charset=utf-8", &text);
    }
}

fn publish(path: &str, body: Vec<u8>) -> Result<(u16, Vec<u8>), String> {
    let subject = path.split('?').next().unwrap_or_default().trim_matches('/');
    if let Some(wait) = serve::query(path, "ask") {
        let timeout_ms = wait.parse().map_err(|_| format!("ask={wait} is no number of milliseconds"))?;
        return Ok((200, consumer::request(subject, &body, timeout_ms)?.body));
    }
    if serve::query(path, "urgent").is_some() {
        let id = messages::publish(subject, &body, Urgency::Expedited, None)?;
        return Ok((202, format!("{id}\n").into_bytes()));
    }
    consumer::publish(&BrokerMessage { subject: subject.to_owned(), body, reply_to: None })?;
    Ok((202, b"published\n".to_vec()))
}

serve::export!(PublishRequest);
