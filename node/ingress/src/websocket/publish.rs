//! The URL at which guests push to their connections, in the JSON format of GRIP.

use crate::body::{self, Held, Holding, IngressBody};
use crate::channels::CHANNEL_BYTES_MAX;
use crate::channels::wire::MESSAGE_BYTES_MAX;
use crate::mesh::Mesh;
use crate::websocket_protocol::{Event, Kind};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use orbweave_model::{WorkloadName, limit};
use serde::Deserialize;

/// Maximum number of items in one request.
const ITEMS_MAX: usize = 1_000;
/// The close code for a push that has a reason, but no code.
const NORMAL_CLOSE_CODE: u16 = 1_000;

#[derive(Deserialize)]
struct Publication {
    items: Vec<Item>,
}

#[derive(Deserialize)]
struct Item {
    channel: String,
    formats: Formats,
}

#[derive(Deserialize)]
struct Formats {
    #[serde(rename = "ws-message")]
    message: PushedMessage,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct PushedMessage {
    #[serde(default)]
    action: Action,
    content: Option<String>,
    content_bin: Option<String>,
    code: Option<u16>,
    reason: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Action {
    #[default]
    Send,
    Close,
}

/// Returns whether a workload may push.
pub fn may_publish<M: Mesh>(mesh: &M, caller: &str) -> bool {
    caller.parse().is_ok_and(|workload| mesh.traffic().channels().route(&workload).is_some())
}

/// Handles a request in which `caller` pushes to its own channels. Nothing is pushed unless all items are valid.
pub async fn publish<M: Mesh>(
    mesh: &M,
    caller: &str,
    request: Request<IngressBody>,
) -> Response<IngressBody> {
    let (status, text) = match try_publish(mesh, caller, request).await {
        Ok(()) => (StatusCode::OK, "Published".to_owned()),
        Err(refusal) => refusal,
    };
    let mut response = Response::new(body::full(text + "\n"));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    response
}

async fn try_publish<M: Mesh>(
    mesh: &M,
    caller: &str,
    request: Request<IngressBody>,
) -> Result<(), (StatusCode, String)> {
    let invalid = |why: String| (StatusCode::BAD_REQUEST, format!("cannot push: {why}"));
    if request.method() != Method::POST || request.uri().path().trim_end_matches('/') != "/publish" {
        return Err((StatusCode::NOT_FOUND, "this host serves only POST /publish/".to_owned()));
    }
    let workload = caller.parse::<WorkloadName>().map_err(|error| invalid(error.to_string()))?;
    let held = Held::new(mesh.traffic().body_buffer_budget_kib.clone(), limit::BODY_BYTES_MAX);
    let (json, _permit) = match held.collect(request.into_body()).await {
        Ok(Holding::Whole(json, permit)) => (json, permit),
        Ok(Holding::TooLong(_)) => {
            return Err((StatusCode::PAYLOAD_TOO_LARGE, body::body_too_large_message()));
        }
        Ok(Holding::NoRoom(_)) => {
            return Err((
                StatusCode::SERVICE_UNAVAILABLE,
                "this node has no memory left for pushes".to_owned(),
            ));
        }
        Err(error) => return Err(invalid(error.to_string())),
    };
    for (channel, event) in parse(&json).map_err(invalid)? {
        mesh.traffic()
            .channels()
            .publish(&workload, &channel, &event)
            .map_err(|error| invalid(error.to_string()))?;
        // A push can wake thousands of connections.
        tokio::task::yield_now().await;
    }
    Ok(())
}

fn parse(json: &[u8]) -> Result<Vec<(String, Event)>, String> {
    let Publication { items } = serde_json::from_slice(json).map_err(|error| error.to_string())?;
    if items.len() > ITEMS_MAX {
        return Err(format!("a request can have at most {ITEMS_MAX} items"));
    }
    let numbered = items.into_iter().enumerate();
    numbered.map(|(index, item)| parse_item(item).map_err(|why| format!("items[{index}]: {why}"))).collect()
}

fn parse_item(Item { channel, formats }: Item) -> Result<(String, Event), String> {
    let PushedMessage { action, content, content_bin, code, reason } = formats.message;
    let (kind, content) = match (action, content, content_bin) {
        (Action::Send, Some(text), None) => (Kind::Text, text.into_bytes()),
        (Action::Send, None, Some(base64)) => {
            let bytes = data_encoding::BASE64.decode(base64.as_bytes());
            (Kind::Binary, bytes.map_err(|error| format!("`content-bin` is not base64: {error}"))?)
        }
        (Action::Send, ..) => return Err("a message needs either `content` or `content-bin`".to_owned()),
        (Action::Close, ..) => {
            let code = code.unwrap_or(NORMAL_CLOSE_CODE).to_be_bytes();
            (Kind::Close, [&code, reason.unwrap_or_default().as_bytes()].concat())
        }
    };
    if content.len() > MESSAGE_BYTES_MAX {
        return Err(format!("the message exceeds the limit of {MESSAGE_BYTES_MAX} bytes"));
    }
    if !(1..=CHANNEL_BYTES_MAX).contains(&channel.len()) {
        return Err(format!("a channel's name must have 1 to {CHANNEL_BYTES_MAX} bytes"));
    }
    let event = Event { kind, content: content.into() };
    event.clone().into_message().map_err(|error| error.to_string())?;
    Ok((channel, event))
}
