//! Keeps a bridge connected.

use crate::host::{Host, Message, Report};
use crate::outbound::{Outbox, SendError};
use crate::session;
use futures::future::select_all;
use orbweave_model::uses::MqttBridge;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const RECONNECT_DELAY_MIN: Duration = Duration::from_millis(250);
const RECONNECT_DELAY_MAX: Duration = Duration::from_secs(10);
/// Time for which a connection must last to reset the delay. Two clients with one ID disconnect each other sooner.
const STABLE_CONNECTION: Duration = Duration::from_secs(30);

/// A bridge to one broker.
#[derive(Default)]
pub struct Bridge {
    outbox: Outbox,
}

impl Bridge {
    /// Holds the bridge's sessions, and reconnects with backoff. Dropping the future closes the connections.
    /// `client_id` names the session that has this topic first.
    pub async fn run(
        &self,
        host: &impl Host,
        settings: &MqttBridge,
        client_id: impl Fn(&str) -> String,
    ) -> Infallible {
        let sessions = divide(settings);
        let running = sessions.iter().enumerate().map(|(at, own)| {
            let first_topic = own.inbound.first().map_or("", |mapping| &mapping.mqtt);
            let client_id = settings.client_id.clone().unwrap_or_else(|| client_id(first_topic));
            Box::pin(keep_connected(host, own, client_id, (at == 0).then_some(&self.outbox)))
        });
        select_all(running).await.0
    }

    /// Publishes a message to a topic of the broker, and waits for the broker's acknowledgement. A repeat with
    /// the same `id` waits for a transfer that is still in progress.
    pub async fn send(&self, id: [u8; 32], message: Message) -> Result<(), SendError> {
        self.outbox.send(id, message).await
    }
}

/// Returns the settings of each session. A session delivers in one order, so a topic that waits would hold up the
/// others. Only topics that overlap share one, and all do if the manifest names the session.
fn divide(settings: &MqttBridge) -> Vec<MqttBridge> {
    if settings.client_id.is_some() || settings.inbound.is_empty() {
        return vec![settings.clone()];
    }
    let mut sessions = Vec::<MqttBridge>::new();
    for mapping in &settings.inbound {
        match sessions.iter_mut().find(|of| of.inbound.iter().any(|other| other.overlaps_at_broker(mapping)))
        {
            Some(session) => session.inbound.push(mapping.clone()),
            None => sessions.push(MqttBridge { inbound: vec![mapping.clone()], ..settings.clone() }),
        }
    }
    sessions
}

async fn keep_connected(
    host: &impl Host,
    settings: &MqttBridge,
    client_id: String,
    outbox: Option<&Outbox>,
) -> Infallible {
    let (mut delay, unused_outbox) = (RECONNECT_DELAY_MIN, Outbox::default());
    loop {
        let started = Instant::now();
        let Err(reason) = session::run(host, settings, &client_id, outbox.unwrap_or(&unused_outbox)).await;
        host.report(Report::Disconnected(reason));
        if started.elapsed() >= STABLE_CONNECTION {
            delay = RECONNECT_DELAY_MIN;
        }
        sleep(delay).await;
        delay = (delay * 2).min(RECONNECT_DELAY_MAX);
    }
}
