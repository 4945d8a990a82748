//! Runs bridges to MQTT brokers, which are services whose component is built in.
//!
//! A broker allows one connection per session, so only the newest instance of a slot connects.

use super::instance::InstancePlan;
use super::leases::ExclusiveInstances;
use super::messaging::DeliveryError;
use super::{logs, report_event};
use crate::policy::StartCheck;
use crate::secrets;
use orbweave_core::ExecutorEvent;
use orbweave_core::messages::{BODY_BYTES_MAX, Delivery, Publication, Topic};
use orbweave_model::uses::MqttBridge;
use orbweave_model::{InstanceId, WorkloadName};
use orbweave_mqtt::{Bridge, Host, Login, Message, Refusal, Report, SendError};
use orbweave_providers::{BrokerDialer, BrokerStream};
use orbweave_wasm::MessagingError;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

/// Interval between checks for changed settings.
const SETTINGS_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Length of a derived client ID. Every broker must accept 23 letters and digits.
const CLIENT_ID_CHARS: usize = 23;

/// The slots in which bridges run on this node.
#[derive(Default)]
pub(super) struct BridgeSlots(Mutex<BTreeMap<(WorkloadName, u32), Weak<BridgeSlot>>>);

#[derive(Default)]
pub(super) struct BridgeSlot {
    bridge: Bridge,
    /// The instances that are ready to connect. Only the last one does.
    ready_instances: watch::Sender<BTreeSet<InstanceId>>,
    /// Held by the instance that is connected.
    run_lock: tokio::sync::Mutex<()>,
    connection_count: AtomicU16,
    /// The settings of the latest connection.
    settings: Mutex<Option<Arc<MqttBridge>>>,
}

impl BridgeSlots {
    /// Returns the bridge that a delivery is for, if it is for one.
    pub fn find(&self, delivery: &Delivery) -> Option<Arc<BridgeSlot>> {
        let slot = lock(&self.0).get(&(delivery.workload.clone(), delivery.slot))?.upgrade()?;
        let has_instance = slot.ready_instances.borrow().contains(&delivery.instance);
        has_instance.then_some(slot)
    }

    fn enter(&self, key: (WorkloadName, u32), id: InstanceId) -> BridgeInstance {
        let mut slots = lock(&self.0);
        slots.retain(|_, slot| slot.strong_count() > 0);
        let known = slots.entry(key).or_default();
        let slot = known.upgrade().unwrap_or_default();
        *known = Arc::downgrade(&slot);
        slot.ready_instances.send_if_modified(|ready| ready.insert(id));
        BridgeInstance { id, slot }
    }
}

impl BridgeSlot {
    /// Publishes a message at the broker, and waits for its acknowledgement.
    pub async fn deliver(&self, delivery: Delivery) -> Result<(), DeliveryError> {
        // The broker is where this message came from.
        if delivery.publisher == delivery.workload {
            return Ok(());
        }
        let settings = lock(&self.settings).clone().ok_or(DeliveryError::Postponed)?;
        let topic = settings.outbound.iter().find_map(|mapping| mapping.to_mqtt(&delivery.topic));
        let topic = topic.ok_or_else(|| {
            DeliveryError::Refused(format!("no entry of `mqtt.out` matches {}", delivery.topic))
        })?;
        self.bridge.send(delivery.message.0.0, Message { topic, body: delivery.body.into() }).await.map_err(
            |error| match error {
                SendError::Unavailable => DeliveryError::Postponed,
                SendError::Refused(_) => DeliveryError::Refused(error.to_string()),
            },
        )
    }
}

/// Runs an instance of a bridge, and returns the reason if it cannot continue. An unreachable broker is no such
/// reason. Dropping the future closes the connection.
pub(super) async fn run(
    plan: &InstancePlan,
    check: StartCheck,
    stopped: &AtomicBool,
    exclusive: &ExclusiveInstances,
) -> String {
    let Err(reason) = try_run(plan, check, stopped, exclusive).await;
    reason
}

async fn try_run(
    plan: &InstancePlan,
    check: StartCheck,
    stopped: &AtomicBool,
    exclusive: &ExclusiveInstances,
) -> Result<Infallible, String> {
    let InstancePlan { context, start, .. } = plan;
    context.policies.check_start(check, &context.net, &start.release).await?;
    report_event(context, start.instance, ExecutorEvent::Compiled { cached: true, took: Duration::ZERO })
        .await;
    let _pins = secrets::acquire_replica_secrets(&context.secrets, &plan.uses).await?;
    let lease_ended = Arc::new(Notify::new());
    if start.exclusive {
        let to_notify = Arc::clone(&lease_ended);
        // A concurrent stop either saw the inserted instance, or its flag is visible here.
        if !exclusive.insert(start.instance, move || to_notify.notify_one()) || stopped.load(Ordering::SeqCst)
        {
            return Err("the replica was stopped, or its lease expired, while it was starting".to_owned());
        }
    }
    let instance = plan.messaging.bridges().enter((start.workload.clone(), start.slot), start.instance);
    report_event(context, start.instance, ExecutorEvent::Running).await;
    tokio::select! {
        biased;
        () = lease_ended.notified() => Err("the replica's lease expired".to_owned()),
        never = instance.run(plan) => match never {},
    }
}

/// An instance's membership in its slot.
struct BridgeInstance {
    id: InstanceId,
    slot: Arc<BridgeSlot>,
}

impl BridgeInstance {
    async fn run(&self, plan: &InstancePlan) -> Infallible {
        let (providers, workload) = (&plan.context.providers, plan.start.workload.as_str());
        let current_settings =
            || providers.uses(workload).and_then(|uses| uses.mqtt).map(Arc::<MqttBridge>::from);
        loop {
            self.wait_until_newest(true).await;
            let _guard = self.slot.run_lock.lock().await;
            let settings = current_settings();
            lock(&self.slot.settings).clone_from(&settings);
            let connection = async {
                let Some(settings) = &settings else { return std::future::pending().await };
                let Some(dialer) = providers.broker_dialer(workload, settings) else {
                    return sleep(SETTINGS_CHECK_INTERVAL).await;
                };
                let write_line = Box::new(logs::create_line_writer(&plan.context, &plan.start));
                let host = BridgeHost {
                    plan,
                    dialer,
                    url: settings.url(),
                    write_line,
                    last_failure: Mutex::default(),
                    connection_count: &self.slot.connection_count,
                };
                match self.slot.bridge.run(&host, settings, |topic| derive_client_id(plan, topic)).await {}
            };
            let change = async {
                while current_settings() == settings {
                    sleep(SETTINGS_CHECK_INTERVAL).await;
                }
            };
            tokio::select! {
                biased;
                () = self.wait_until_newest(false) => {}
                () = change => {}
                () = connection => {}
            }
        }
    }

    /// Waits until this instance is, or is not, the newest ready instance of its slot.
    async fn wait_until_newest(&self, is_newest: bool) {
        let mut ready = self.slot.ready_instances.subscribe();
        // The sender outlives this call.
        let _ = ready.wait_for(|ready| (ready.last() == Some(&self.id)) == is_newest).await;
    }
}

impl Drop for BridgeInstance {
    fn drop(&mut self) {
        self.slot.ready_instances.send_if_modified(|ready| ready.remove(&self.id));
    }
}

/// Returns an ID that is the same on every node of a site, and differs between meshes, workloads, sites and topics.
fn derive_client_id(plan: &InstancePlan, topic: &str) -> String {
    let site = plan.uses.site.as_ref().map(|site| site.zone.to_string()).unwrap_or_default();
    let name = format!("{} {} {site} {topic}", plan.context.actor.mesh_id(), plan.start.workload);
    let mut id = format!("orbweave{}", blake3::hash(name.as_bytes()).to_hex());
    id.truncate(CLIENT_ID_CHARS);
    id
}

/// The node, as one instance of a bridge uses it.
struct BridgeHost<'a> {
    plan: &'a InstancePlan,
    dialer: BrokerDialer,
    url: String,
    write_line: Box<dyn Fn(String) + Send + Sync>,
    /// The reason that was logged last, so that attempts which fail in the same way are logged once.
    last_failure: Mutex<Option<String>>,
    connection_count: &'a AtomicU16,
}

impl Host for BridgeHost<'_> {
    type Stream = BrokerStream;

    async fn connect(&self) -> Result<(BrokerStream, Option<Login>), String> {
        let login = self.dialer.read_login().await?;
        let stream = self.dialer.connect().await?;
        // Another node may have held the session meanwhile, and its messages must go first.
        self.connection_count.fetch_add(1, Ordering::Relaxed);
        Ok((stream, login.map(|(user, password)| Login { user, password })))
    }

    fn validate(&self, message: &Message) -> Result<(), String> {
        message.topic.parse::<Topic>().map_err(|error| error.to_string())?;
        match message.body.len() {
            len if len > BODY_BYTES_MAX => {
                Err(format!("it has {len} bytes, and the limit is {BODY_BYTES_MAX}"))
            }
            _ => Ok(()),
        }
    }

    async fn publish(&self, messages: Vec<Message>) -> Result<(), Refusal> {
        let (start, turn) = (&self.plan.start, self.connection_count.load(Ordering::Relaxed));
        let publications = messages.into_iter().map(|Message { topic, body }| {
            let mut publication = Publication::new(start.workload.clone(), topic, body.into());
            (publication.replica, publication.has_topic_lifetime) =
                (Some((start.slot, start.instance)), true);
            publication.turn = turn;
            publication
        });
        self.plan.messaging.publish_all(publications.collect()).await.map(drop).map_err(|error| match error {
            MessagingError::Denied(why) => Refusal::Denied(why),
            error => Refusal::Unavailable(error.to_string()),
        })
    }

    fn report(&self, report: Report) {
        let url = &self.url;
        match report {
            Report::Connected { is_resumed } => {
                self.dialer.record_health(Ok(()));
                *lock(&self.last_failure) = None;
                let session = if is_resumed { "resumed the session" } else { "started a new session" };
                (self.write_line)(format!("connected to {url}, and {session}"));
            }
            Report::Disconnected(reason) => {
                self.dialer.record_health(Err(&reason));
                if lock(&self.last_failure).replace(reason.clone()).as_ref() != Some(&reason) {
                    (self.write_line)(format!("no connection to {url}, trying again: {reason}"));
                }
            }
            Report::Notice(text) => (self.write_line)(text),
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
