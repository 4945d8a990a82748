//! Tests components that publish and receive messages, with both versions of the interface.

use crate::support::{Bench, LIMITS, SECOND, bench, built_guest, capture_log, guest, verified};
use futures::future::BoxFuture;
use http::Request;
use http_body_util::{BodyExt, Full};
use orbweave_trust::Component;
use orbweave_wasm::{
    CallError, HostBindings, LogSink, Message, Messaging, MessagingError, Service, StartError, Urgency,
};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// A transport that records published messages, denies the topic `secrets`, and echoes requests.
#[derive(Default)]
struct RecordingMessaging(Mutex<Vec<(Message, Urgency, Option<Duration>)>>);

const BODY_BYTES_MAX: usize = 100_000;

fn check_topic(topic: &str) -> Result<(), MessagingError> {
    if topic == "secrets" { Err(MessagingError::Denied("not to secrets".to_owned())) } else { Ok(()) }
}

impl Messaging for RecordingMessaging {
    fn body_bytes_max(&self) -> usize {
        BODY_BYTES_MAX
    }

    fn publish(
        &self,
        message: Message,
        urgency: Urgency,
        lifetime: Option<Duration>,
    ) -> BoxFuture<'static, Result<String, MessagingError>> {
        let response = check_topic(&message.topic).map(|()| "id-7".to_owned());
        self.0.lock().unwrap().push((message, urgency, lifetime));
        Box::pin(std::future::ready(response))
    }

    fn request(
        &self,
        topic: String,
        body: Vec<u8>,
        within: Duration,
    ) -> BoxFuture<'static, Result<Message, MessagingError>> {
        assert!(within < LIMITS.call_time, "the guest needs time to handle a timeout");
        let response = match body.as_slice() {
            b"anybody?" => Err(MessagingError::Timeout(within)),
            _ if body.len() > BODY_BYTES_MAX => Err(MessagingError::TooLong("too long".to_owned())),
            _ => check_topic(&topic).map(|()| Message { topic: "inbox".to_owned(), body, reply_to: None }),
        };
        Box::pin(std::future::ready(response))
    }
}

impl RecordingMessaging {
    fn take(&self) -> Vec<(Message, Urgency, Option<Duration>)> {
        std::mem::take(&mut self.0.lock().unwrap())
    }
}

fn message(topic: &str, body: &str, reply_to: Option<&str>) -> Message {
    Message { topic: topic.into(), body: body.into(), reply_to: reply_to.map(Into::into) }
}

async fn start(
    bench: &Bench,
    component: &Component,
    transport: &Arc<RecordingMessaging>,
    logs: LogSink,
) -> Service {
    let loaded = bench.runtime.load(component).await.unwrap();
    let mut bindings = HostBindings::default();
    bindings.messaging = Some(Arc::clone(transport) as Arc<dyn Messaging>);
    bench.runtime.start_with(&loaded, LIMITS, vec![("REFUSES".into(), "tea".into())], logs, bindings).unwrap()
}

async fn post(service: &Service, path: &str, body: &'static str) -> (u16, String) {
    let request = Request::post(path).header("host", "h").body(Full::new(body.into())).unwrap();
    let response = service.http(request, 9 * SECOND).await.unwrap();
    let status = response.status().as_u16();
    (status, String::from_utf8(response.into_body().collect().await.unwrap().to_bytes().into()).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn component_publishes_sends_requests_and_receives_errors() {
    let (bench, transport) = (bench(), Arc::new(RecordingMessaging::default()));
    let component = guest("publish-request");
    let service = start(&bench, &component, &transport, Arc::new(|_| {})).await;
    assert_eq!(post(&service, "/orders.new", "tea").await, (202, "published\n".to_owned()));
    assert_eq!(post(&service, "/orders.new?urgent", "coffee").await, (202, "id-7\n".to_owned()));
    let published = [
        (message("orders.new", "tea", None), Urgency::Normal, None),
        (message("orders.new", "coffee", None), Urgency::Expedited, None),
    ];
    assert_eq!(transport.take(), published);
    assert_eq!(post(&service, "/orders.new?ask=500", "cake?").await, (200, "cake?".to_owned()));
    let late = post(&service, "/orders.new?ask=500", "anybody?").await;
    assert_eq!(late, (503, "no reply within 500 ms\n".to_owned()));
    assert_eq!(post(&service, "/secrets", "x").await, (503, "not to secrets\n".to_owned()));

    let loaded = bench.runtime.load(&component).await.unwrap();
    let refused = bench.runtime.start(&loaded, LIMITS, Vec::new(), Arc::new(|_| {}));
    let Err(StartError::MissingImports { missing, .. }) = refused else {
        panic!("the component started without messaging")
    };
    assert!(missing.iter().all(|import| import.contains("the manifest names no topic")), "{missing:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn component_receives_a_message_with_its_id_and_a_refusal_is_retryable() {
    let (bench, transport, (sink, log)) = (bench(), Arc::new(RecordingMessaging::default()), capture_log());
    let service = start(&bench, &guest("print-message"), &transport, sink).await;
    let deliver = async |body: &str, reply_to| {
        service.deliver("id-1".to_owned(), message("orders.new", body, reply_to), 9 * SECOND).await
    };
    assert_eq!(deliver("coffee", Some("inbox")).await, Ok(()));
    assert_eq!(log.lock().unwrap()[0].text, "id-1 orders.new coffee");
    assert_eq!(transport.take(), [(message("inbox", "coffee", None), Urgency::Normal, None)]);
    assert_eq!(deliver("tea", None).await, Err(CallError::Refused("tea is refused here".to_owned())));
    assert!(matches!(deliver("trap", None).await, Err(CallError::Trapped(_))));
    let without_handler = start(&bench, &guest("publish-request"), &transport, Arc::new(|_| {})).await;
    let error = without_handler.deliver("id-1".to_owned(), Message::default(), SECOND).await.unwrap_err();
    assert!(error.to_string().contains("does not export wasmcloud:messaging/handler"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn handler_reads_the_sequence_number_of_its_message() {
    let (bench, transport, (sink, log)) = (bench(), Arc::new(RecordingMessaging::default()), capture_log());
    let service = start(&bench, &guest("print-sequence"), &transport, sink).await;
    for sequence in [Some((u64::MAX, 7)), None] {
        let order = message("orders.new", "coffee", None);
        service.deliver_in_sequence("id-1".to_owned(), sequence, order, 9 * SECOND).await.unwrap();
    }
    let lines: Vec<_> = log.lock().unwrap().iter().map(|line| line.text.clone()).collect();
    assert_eq!(lines, ["18446744073709551615 7 orders.new coffee", "- - orders.new coffee"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_component_receives_and_publishes_streamed_bodies() {
    let (bench, transport, (sink, log)) = (bench(), Arc::new(RecordingMessaging::default()), capture_log());
    let service =
        start(&bench, &verified("message-async", built_guest("message-async")), &transport, sink).await;
    let long = "x".repeat(BODY_BYTES_MAX);
    for (request, response) in [
        ("cake?", "cake?"),
        (&long, &long),
        (&format!("{long}x"), "Error::MessageTooLarge"),
        ("anybody?", "Error::Timeout"),
    ] {
        let given = message("orders.new", request, Some("inbox"));
        assert_eq!(service.deliver("id-1".to_owned(), given, 9 * SECOND).await, Ok(()));
        assert_eq!(transport.take(), [(message("inbox", response, None), Urgency::Normal, None)]);
    }
    let deliver = async |body| service.deliver("id-1".to_owned(), message("a", body, None), SECOND).await;
    assert!(matches!(deliver("retry").await, Err(CallError::Refused(_))));
    assert_eq!(deliver("reject").await, Ok(()), "a rejected message is not retried");
    assert!(log.lock().unwrap().iter().any(|line| line.text.contains("will not be redelivered")));
}
