//! Runs one connection to the broker.

use crate::client::{Client, Event, Events};
use crate::host::{Host, Report};
use crate::inbound::{self, Received};
use crate::outbound::Outbox;
use crate::relay::{self, Arrival, BUFFERED_MESSAGES_MAX};
use orbweave_model::uses::MqttBridge;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::OnceLock;
use tokio::sync::{mpsc, oneshot};

/// Size of the buffers between the client and the relay.
const PIPE_BYTES: usize = 64 * 1024;

/// Connects, and exchanges messages until the connection fails. Each connection has a new client: the broker repeats
/// the messages that we have not acknowledged, and the mesh repeats those that the broker has not.
pub(crate) async fn run(
    host: &impl Host,
    settings: &MqttBridge,
    client_id: &str,
    outbox: &Outbox,
) -> Result<Infallible, String> {
    let (stream, login) = host.connect().await?;
    let (client_end, mut relay_end) = tokio::io::duplex(PIPE_BYTES);
    let (client, events) = Client::new(settings.is_version_5, client_id, login, client_end)?;
    let (arrival_sender, arrivals) = mpsc::channel(BUFFERED_MESSAGES_MAX);
    let (message_sender, messages) = mpsc::channel(BUFFERED_MESSAGES_MAX);
    let (accepted_sender, accepted) = oneshot::channel();
    let is_resumed = OnceLock::new();
    let was_resumed = || is_resumed.get() == Some(&true);
    let receiving = async {
        let reason =
            relay::run(stream, &mut relay_end, settings.is_version_5, arrival_sender, &is_resumed).await;
        // The last packet may give a better reason, such as a refused login.
        tokio::time::sleep(relay::LAST_PACKET_WAIT).await;
        Err(reason)
    };
    let sending = async {
        let packet_bytes_max = accepted.await.map_err(|_| "the connection was closed")?;
        let subscribing = async {
            client.subscribe(&settings.inbound).await?;
            host.report(Report::Connected { is_resumed: was_resumed() });
            std::future::pending().await
        };
        tokio::select! {
            failure = subscribing => failure,
            failure = outbox.serve(&client, packet_bytes_max) => failure,
        }
    };
    tokio::select! {
        biased;
        failure = poll_client(events, arrivals, message_sender, accepted_sender) => failure,
        failure = receiving => failure,
        failure = inbound::run(host, settings, &client, messages, was_resumed) => failure,
        failure = sending => failure,
    }
}

/// Drives the client. It never waits for the mesh, so acknowledgements and keep-alive packets always leave.
async fn poll_client(
    mut events: Events,
    mut arrivals: mpsc::Receiver<Arrival>,
    messages: mpsc::Sender<Received>,
    accepted: oneshot::Sender<Option<u32>>,
) -> Result<Infallible, String> {
    let (mut accepted, mut unacknowledged) = (Some(accepted), BTreeSet::new());
    loop {
        match events.next().await? {
            Event::Accepted { packet_bytes_max } => drop(accepted.take().map(|to| to.send(packet_bytes_max))),
            Event::Publish(packet) => {
                let arrival = arrivals.try_recv().map_err(|_| "the broker sent an unexpected message")?;
                // Some brokers repeat a message on the same connection if its acknowledgement is late.
                if packet.id().is_none_or(|id| unacknowledged.insert(id)) {
                    // Each message holds a share of the relay's buffer, so the channel has room.
                    messages.try_send(Received { packet, arrival }).map_err(|error| error.to_string())?;
                }
            }
            Event::Acknowledged(id) => drop(unacknowledged.remove(&id)),
            Event::Other => {}
        }
    }
}
