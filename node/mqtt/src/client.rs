//! One interface to the clients for MQTT 3.1.1 and MQTT 5.

use crate::host::{Login, Message};
use crate::relay::{BUFFERED_MESSAGES_MAX, PACKET_BYTES_MAX};
use bytes::Bytes;
use orbweave_model::uses::TopicMapping;
use rumqttc_v4 as v4;
use rumqttc_v5 as v5;
use std::io;
use std::sync::Mutex;
use std::time::Duration;
use tokio::io::DuplexStream;

const KEEP_ALIVE_S: u16 = 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for which the broker keeps the session, and queues its messages, without a connection.
const SESSION_EXPIRY_S: u32 = 365 * 24 * 3_600;
/// Maximum number of requests that wait for the client, and that it writes together.
const REQUESTS_MAX: usize = 256;
/// The client requires an address, but uses the stream that it is given.
const UNUSED_ADDRESS: (&str, u16) = ("broker.invalid", 1883);

/// A value of either protocol version.
pub(crate) enum Versioned<Old, New> {
    V4(Old),
    V5(New),
}
use Versioned::{V4, V5};

/// Evaluates one expression for whichever version a value has.
macro_rules! either {
    ($value:expr, $inner:ident => $body:expr) => {
        match $value {
            V4($inner) => $body,
            V5($inner) => $body,
        }
    };
}

/// Sends packets.
pub(crate) struct Client(Versioned<v4::AsyncClient, v5::AsyncClient>);
/// Drives the connection.
pub(crate) struct Events(Versioned<Box<v4::EventLoop>, Box<v5::EventLoop>>);
/// A message from the broker.
pub(crate) struct Packet(Versioned<v4::Publish, Box<v5::Publish>>);
/// The pending acknowledgement of a message to the broker.
pub(crate) struct Notice(Versioned<v4::PublishNotice, v5::PublishNotice>);

pub(crate) enum Event {
    /// The broker accepted the connection.
    Accepted {
        packet_bytes_max: Option<u32>,
    },
    Publish(Packet),
    /// Our acknowledgement of this packet ID was sent.
    Acknowledged(u16),
    Other,
}

impl Client {
    /// Creates a client that resumes the session `id` through `stream`.
    pub fn new(
        is_version_5: bool,
        id: &str,
        login: Option<Login>,
        stream: DuplexStream,
    ) -> Result<(Self, Events), String> {
        let stream = Mutex::new(Some(stream));
        let connector = move |_, _| {
            let stream = stream.lock().ok().and_then(|mut stream| stream.take());
            std::future::ready(stream.ok_or(io::Error::from(io::ErrorKind::NotConnected)))
        };
        macro_rules! options {
            ($version:ident) => {{
                let mut options = $version::MqttOptions::new(id, UNUSED_ADDRESS);
                options.set_socket_connector(connector).set_ack_mode($version::AckMode::Manual);
                options.set_keep_alive(KEEP_ALIVE_S).set_max_request_batch(REQUESTS_MAX);
                if let Some(Login { user, password }) = login {
                    options.set_credentials(user, password);
                }
                options
            }};
        }
        let invalid = |error: &dyn std::error::Error| format!("the settings are invalid: {error}");
        if is_version_5 {
            let mut options = options!(v5);
            options.set_clean_start(false).set_session_expiry_interval(Some(SESSION_EXPIRY_S));
            options
                .set_receive_maximum(Some(BUFFERED_MESSAGES_MAX as u16))
                .set_connect_timeout(CONNECT_TIMEOUT);
            // The relay enforces the limit. A broker that knew it would drop larger messages without a trace.
            options.set_unlimited_incoming_packet_size();
            let built = v5::AsyncClient::builder(options).capacity(REQUESTS_MAX).try_build();
            let (client, events) = built.map_err(|error| invalid(&error))?;
            return Ok((Self(V5(client)), Events(V5(Box::new(events)))));
        }
        let mut options = options!(v4);
        options.set_clean_session(false).set_max_packet_size(2 * PACKET_BYTES_MAX, 2 * PACKET_BYTES_MAX);
        let built = v4::AsyncClient::builder(options).capacity(REQUESTS_MAX).try_build();
        let (client, mut events) = built.map_err(|error| invalid(&error))?;
        let mut network = v4::NetworkOptions::new();
        network.set_connection_timeout(CONNECT_TIMEOUT.as_secs());
        events.set_network_options(network);
        Ok((Self(V4(client)), Events(V4(Box::new(events)))))
    }

    /// Subscribes with QoS 1, and waits for the broker's response.
    pub async fn subscribe(&self, mappings: &[TopicMapping]) -> Result<(), String> {
        if mappings.is_empty() {
            return Ok(());
        }
        let filters = mappings.iter().map(|mapping| mapping.mqtt.clone());
        let failed = |error: &dyn std::error::Error| format!("cannot subscribe: {error}");
        let refused = match &self.0 {
            V4(client) => {
                let filter = |filter| v4::SubscribeFilterInput::new(filter, v4::QoS::AtLeastOnce);
                let filters: Vec<_> = filters.map(filter).collect();
                let notice = client.subscribe_many_tracked(filters).await.map_err(|error| failed(&error))?;
                let codes = notice.wait_async().await.map_err(|error| failed(&error))?.return_codes;
                codes.iter().position(|code| !matches!(code, v4::SubscribeReasonCode::Success(_)))
            }
            V5(client) => {
                let filter = |filter| {
                    let filter = v5::SubscribeFilterInput::new(filter, v5::QoS::AtLeastOnce).no_local(true);
                    filter.retain_forward_rule(v5::RetainForwardRule::OnNewSubscribe)
                };
                let filters: Vec<_> = filters.map(filter).collect();
                let notice = client.subscribe_many_tracked(filters).await.map_err(|error| failed(&error))?;
                let codes = notice.wait_async().await.map_err(|error| failed(&error))?.return_codes;
                codes.iter().position(|code| !matches!(code, v5::SubscribeReasonCode::Success(_)))
            }
        };
        match refused.and_then(|index| mappings.get(index)) {
            Some(mapping) => Err(format!(
                "the broker refused the subscription to {}: check its access rules",
                mapping.mqtt
            )),
            None => Ok(()),
        }
    }

    /// Acknowledges a message, unless it has QoS 0.
    pub async fn acknowledge(&self, packet: &Packet) -> Result<(), String> {
        match (&self.0, &packet.0) {
            (V4(client), V4(packet)) => client.ack(packet).await.map_err(|error| error.to_string()),
            (V5(client), V5(packet)) => client.ack(packet).await.map_err(|error| error.to_string()),
            _ => Err("the message is of another protocol version".to_owned()),
        }
    }

    /// Queues a message with QoS 1.
    pub async fn publish(&self, Message { topic, body }: Message) -> Result<Notice, String> {
        match &self.0 {
            V4(client) => {
                let notice = client.publish_tracked(topic, body, v4::PublishOptions::at_least_once()).await;
                notice.map(|notice| Notice(V4(notice))).map_err(|error| error.to_string())
            }
            V5(client) => {
                let notice = client.publish_tracked(topic, body, v5::PublishOptions::at_least_once()).await;
                notice.map(|notice| Notice(V5(notice))).map_err(|error| error.to_string())
            }
        }
    }
}

impl Events {
    /// Returns the next event, or the reason why the connection failed.
    pub async fn next(&mut self) -> Result<Event, String> {
        Ok(match &mut self.0 {
            V4(events) => match events.poll().await {
                Ok(v4::Event::Incoming(v4::Packet::ConnAck(_))) => Event::Accepted { packet_bytes_max: None },
                Ok(v4::Event::Incoming(v4::Packet::Publish(packet))) => Event::Publish(Packet(V4(packet))),
                Ok(v4::Event::Outgoing(v4::Outgoing::PubAck(id))) => Event::Acknowledged(id),
                Ok(_) => Event::Other,
                Err(v4::ConnectionError::ConnectionRefused(code)) => return Err(refusal(code)),
                Err(error) => return Err(error.to_string()),
            },
            V5(events) => match events.poll().await {
                Ok(v5::Event::Incoming(v5::Packet::ConnAck(response))) => Event::Accepted {
                    packet_bytes_max: response.properties.and_then(|of| of.max_packet_size),
                },
                Ok(v5::Event::Incoming(v5::Packet::Publish(packet))) => {
                    Event::Publish(Packet(V5(Box::new(packet))))
                }
                Ok(v5::Event::Outgoing(v5::Outgoing::PubAck(id))) => Event::Acknowledged(id),
                Ok(_) => Event::Other,
                Err(v5::ConnectionError::ConnectionRefused(code)) => return Err(refusal(code)),
                Err(error) => return Err(error.to_string()),
            },
        })
    }
}

fn refusal(code: impl std::fmt::Debug) -> String {
    format!(
        "the broker refused the connection ({code:?}): check the login in `mqtt.secret`, and `mqtt.protocol`"
    )
}

impl Packet {
    pub fn topic(&self) -> &[u8] {
        either!(&self.0, packet => &packet.topic)
    }

    pub fn payload(&self) -> &Bytes {
        either!(&self.0, packet => &packet.payload)
    }

    /// Returns the packet ID, which a message with QoS 0 does not have.
    pub fn id(&self) -> Option<u16> {
        Some(either!(&self.0, packet => packet.pkid)).filter(|id| *id != 0)
    }

    /// Returns whether this is a retained message, sent for the first time since the subscription that caused it.
    pub fn is_newly_sent_retained(&self) -> bool {
        either!(&self.0, packet => packet.retain && !packet.dup)
    }
}

impl Notice {
    /// Returns the broker's response, or `None` if the connection failed first.
    pub async fn wait(self) -> Option<Result<(), String>> {
        match self.0 {
            V4(notice) => notice.wait_async().await.ok().map(|_| Ok(())),
            V5(notice) => match notice.wait_completion_async().await {
                Ok(()) => Some(Ok(())),
                Err(v5::PublishNoticeError::V5PubAck(reason)) => Some(Err(format!("{reason:?}"))),
                Err(_) => None,
            },
        }
    }
}
