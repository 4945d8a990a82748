//! Publishes the broker's messages in the mesh, and acknowledges them in order.

use crate::client::{Client, Packet};
use crate::host::{Host, Message, Refusal, Report};
use crate::relay::{Arrival, PACKET_BYTES_MAX};
use orbweave_model::uses::MqttBridge;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

/// Maximum number of messages that are published together.
const BATCH_MESSAGES_MAX: usize = 1_024;
/// Size at which a batch takes no further message.
const BATCH_BYTES: usize = 1 << 20;
const RETRY_DELAY_MIN: Duration = Duration::from_millis(100);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(5);
/// Minimum interval between two log lines of one kind.
const NOTICE_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum length of a topic in the log.
const LOGGED_TOPIC_CHARS_MAX: usize = 200;

/// A message from the broker, with its share of the buffer.
pub(crate) struct Received {
    pub packet: Packet,
    pub arrival: Arrival,
}

/// Publishes one batch at a time: whatever arrived while the previous one became durable.
pub(crate) async fn run(
    host: &impl Host,
    settings: &MqttBridge,
    client: &Client,
    mut messages: mpsc::Receiver<Received>,
    is_resumed: impl Fn() -> bool,
) -> Result<Infallible, String> {
    // Each with its translation, or `None` if it is only to be acknowledged.
    let mut waiting = VecDeque::<(Received, Option<Message>)>::new();
    let (mut skipped, mut refused) = (Notices::default(), Notices::default());
    let (mut batch_len_max, mut delay) = (BATCH_MESSAGES_MAX, RETRY_DELAY_MIN);
    loop {
        while let Some(received) =
            if waiting.is_empty() { messages.recv().await } else { messages.try_recv().ok() }
        {
            // MQTT 3.1.1 cannot subscribe without receiving the retained messages again.
            let is_repeat =
                !settings.is_version_5 && is_resumed() && received.packet.is_newly_sent_retained();
            let translation = (!is_repeat).then(|| translate(host, settings, &received)).transpose();
            let message = translation.unwrap_or_else(|reason| {
                let topic = String::from_utf8_lossy(received.packet.topic());
                let topic: String = topic.chars().take(LOGGED_TOPIC_CHARS_MAX).collect();
                skipped.report(host, format!("skipped a message to {topic:?}: {reason}"));
                None
            });
            waiting.push_back((received, message));
        }
        if waiting.is_empty() {
            return Err("the connection was closed".to_owned());
        }
        let mut bytes = 0;
        let fits = |(received, _): &&(Received, _)| {
            let has_room = bytes < BATCH_BYTES;
            bytes += received.packet.payload().len();
            has_room
        };
        let len = waiting.iter().take(batch_len_max).take_while(fits).count();
        let batch: Vec<Message> =
            waiting.iter().take(len).filter_map(|(_, message)| message.clone()).collect();
        match if batch.is_empty() { Ok(()) } else { host.publish(batch).await } {
            Ok(()) => (batch_len_max, delay) = ((batch_len_max * 2).min(BATCH_MESSAGES_MAX), RETRY_DELAY_MIN),
            // A denial that is due to a changed manifest would have ended by now.
            Err(Refusal::Denied(reason)) if len == 1 && delay == RETRY_DELAY_MAX => {
                skipped.report(host, format!("skipped a message: {reason}"));
            }
            // A queue that has no room for the batch may have room for a part of it.
            Err(_) if len > 1 => {
                batch_len_max = len / 2;
                continue;
            }
            Err(Refusal::Denied(reason) | Refusal::Unavailable(reason)) => {
                refused.report(
                    host,
                    format!("messages wait at the broker, because the mesh refuses them: {reason}"),
                );
                sleep(delay).await;
                (batch_len_max, delay) = (1, (delay * 2).min(RETRY_DELAY_MAX));
                continue;
            }
        }
        for (received, _) in waiting.drain(..len) {
            client.acknowledge(&received.packet).await?;
        }
    }
}

fn translate(host: &impl Host, settings: &MqttBridge, received: &Received) -> Result<Message, String> {
    if let Some(bytes) = received.arrival.oversized_bytes {
        return Err(format!("its packet has {bytes} bytes, and the limit is {PACKET_BYTES_MAX}"));
    }
    let topic = str::from_utf8(received.packet.topic()).map_err(|_| "its topic is not UTF-8")?;
    let topic = settings.inbound.iter().find_map(|mapping| mapping.to_mesh(topic)).ok_or(
        "no entry of `mqtt.in` matches it; the session may have a subscription from an earlier manifest",
    )?;
    let message = Message { topic, body: received.packet.payload().clone() };
    host.validate(&message).map(|()| message)
}

/// Limits the rate of one kind of log line.
#[derive(Default)]
struct Notices {
    last_at: Option<Instant>,
    omitted: u64,
}

impl Notices {
    fn report(&mut self, host: &impl Host, text: String) {
        if self.last_at.is_some_and(|at| at.elapsed() < NOTICE_INTERVAL) {
            self.omitted += 1;
            return;
        }
        self.last_at = Some(Instant::now());
        host.report(Report::Notice(match std::mem::take(&mut self.omitted) {
            0 => text,
            omitted => format!("{text} ({omitted} similar lines were omitted)"),
        }));
    }
}
