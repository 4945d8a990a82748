//! Checks that messages reach only subscribers, and that no acknowledged message is lost: after healing,
//! every subscribed workload receives it unless it has expired. No message may circle between nodes without delay.
//!
//! Messages that were ever stored on a lost disk or a malicious host are exempt from the delivery check.

use crate::cluster::Cluster;
use crate::cluster::messages::PublishedMessage;
use crate::hooks::{Checker, Observed};
use orbweave_core::WorkloadSpec;
use orbweave_core::interface::Output;
use orbweave_core::io::Write;
use orbweave_core::messages::custody::CustodyMessage;
use orbweave_core::messages::queue::{QUEUE_ENTRIES, QueueId, QueueMessage};
use orbweave_core::messages::session::SessionMessage;
use orbweave_core::messages::{Delivery, MessageId, StoredMessage, Topic, Topics};
use orbweave_core::peer_message::PeerMessage;
use orbweave_core::workload::WorkloadOptions;
use orbweave_model::{Hash, Mono, WorkloadName};
use orbweave_state::record::RecordKind;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Time after which a new topic subscription is assumed to have reached all nodes, in the absence of
/// partitions.
const SUBSCRIPTION_PROPAGATION_TIME: Duration = Duration::from_secs(30);
/// The number of times that one queue may store one message. A delayed routing loop needs over an hour for that.
const VISITS_MAX: usize = 100;

/// Checks that acknowledged messages arrive, and only at subscribers. See the [module](self).
#[derive(Debug, Default)]
pub struct Messages {
    /// The history of each workload's topic settings, with their submission times.
    topic_history: BTreeMap<WorkloadName, Vec<(Mono, Topics)>>,
    /// The hosts that have stored each message, each with the key of its entry.
    entries_by_message: BTreeMap<MessageId, BTreeSet<(usize, Vec<u8>)>>,
    /// Hosts that lost data from their disks.
    hosts_with_data_loss: BTreeSet<usize>,
    /// The messages, and the whole queues, that were offered to malicious hosts.
    offered_messages: BTreeSet<MessageId>,
    offered_queue_keys: BTreeSet<Vec<u8>>,
}

impl Messages {
    /// Returns whether a workload is subscribed to a topic, and the subscription had reached every node by
    /// time `at`.
    fn was_subscribed_at(&self, workload: &WorkloadName, topic: &Topic, at: Mono) -> bool {
        let history = self.topic_history.get(workload).into_iter().flatten().rev();
        let since = history.take_while(|(_, topics)| topics.subscribes_to(topic)).last();
        since.is_some_and(|(since, _)| *since + SUBSCRIPTION_PROPAGATION_TIME <= at)
    }

    fn check_delivery(&self, cluster: &Cluster, delivery: &Delivery) -> Result<(), String> {
        let Delivery { workload, topic, body, .. } = delivery;
        let history = || self.topic_history.get(workload).into_iter().flatten();
        let subscribes = |topic: &Topic| history().any(|(_, topics)| topics.subscribes_to(topic));
        if !topic.parse().is_ok_and(|topic| subscribes(&topic)) {
            return Err(format!("{workload} received a message on {topic}, to which it never subscribed"));
        }
        let has_same_topic = |sent: &PublishedMessage| sent.publication.topic == *topic;
        if cluster.malicious_hosts.is_empty()
            && !cluster.message_log.find_by_body(body).is_some_and(has_same_topic)
        {
            return Err(format!("{workload} received a message on {topic} that was never published"));
        }
        Ok(())
    }

    /// Records that a host has stored a message. Fails if the message keeps returning to the same queue.
    fn record_entry(&mut self, message: MessageId, host: usize, key: &[u8]) -> Result<(), String> {
        let entries = self.entries_by_message.entry(message).or_default();
        entries.insert((host, key.to_vec()));
        if entries.len() <= VISITS_MAX {
            return Ok(());
        }
        let queue = key.get(..queue_key(QueueId(0)).len()).unwrap_or(key);
        let later = entries.range((host, queue.to_vec())..);
        match later.take_while(|(other, key)| *other == host && key.starts_with(queue)).count() {
            0..=VISITS_MAX => Ok(()),
            visits => Err(format!("a message is in a routing loop: one queue has stored it {visits} times")),
        }
    }

    /// Records the messages offered to a malicious host, which may falsely acknowledge custody.
    fn record_offer_to_malicious_host(&mut self, bytes: &[u8]) {
        let messages = match PeerMessage::decode(bytes) {
            Ok(PeerMessage::Custody(CustodyMessage::Transfer(transfer), _)) => {
                vec![MessageId(Hash::of(&transfer.bundle))]
            }
            Ok(PeerMessage::Custody(CustodyMessage::Offer(offers), _)) => {
                offers.iter().map(|offer| offer.message).collect()
            }
            Ok(PeerMessage::Session(_, SessionMessage::Open(open))) => {
                self.offered_queue_keys.insert(queue_key(open.descriptor.id));
                return;
            }
            Ok(PeerMessage::Queue(QueueMessage::Copy(request))) => {
                self.offered_queue_keys.insert(queue_key(request.queue));
                return;
            }
            _ => return,
        };
        self.offered_messages.extend(messages);
    }

    /// Returns whether a message is exempt from the delivery check, for example because it was on a lost disk
    /// or is waiting for a satellite's next pass.
    fn is_exempt_from_delivery_check(&self, cluster: &Cluster, message: MessageId) -> bool {
        let is_gone = |host: &usize| {
            self.hosts_with_data_loss.contains(host)
                || cluster.is_controlled(*host)
                || !cluster.hosts[*host].is_up()
        };
        let is_exempt = |(host, key): &(usize, Vec<u8>)| {
            is_gone(host)
                || (cluster.is_satellite(*host) && cluster.hosts[*host].disk.has_entry(key))
                || self.offered_queue_keys.iter().any(|queue| key.starts_with(queue))
        };
        self.offered_messages.contains(&message)
            || self.entries_by_message.get(&message).is_none_or(|entries| entries.iter().any(is_exempt))
    }
}

/// Returns the prefix of the disk keys of a queue.
fn queue_key(queue: QueueId) -> Vec<u8> {
    format!("{QUEUE_ENTRIES}{:016x}", queue.0).into_bytes()
}

impl Checker for Messages {
    fn name(&self) -> &'static str {
        "messages"
    }

    fn reads_messages(&self) -> bool {
        false
    }

    fn observe(&mut self, cluster: &Cluster, host: usize, event: &Observed<'_>) -> Result<(), String> {
        match event {
            Observed::Submitted { record, .. } => {
                let Some(record) = cluster.read(record).filter(|r| r.id().kind == RecordKind::WORKLOAD)
                else {
                    return Ok(());
                };
                let is_deleted = WorkloadSpec::decode(record.body()).is_ok_and(|spec| spec.deleted);
                let options = WorkloadOptions::decode(record.body()).unwrap_or_default();
                let topics = options.topics.filter(|_| !is_deleted).unwrap_or_default();
                if let Ok(workload) = record.id().key.parse() {
                    let history = self.topic_history.entry(workload).or_default();
                    if !history.is_empty() || !topics.is_empty() {
                        history.push((Mono(0) + cluster.time(), topics));
                    }
                }
            }
            Observed::Output(Output::Deliver(delivery)) if !cluster.is_controlled(host) => {
                return self.check_delivery(cluster, delivery);
            }
            Observed::Output(Output::Message { to, bytes })
                if !cluster.malicious_hosts.is_empty()
                    && cluster.host_of(to).is_some_and(|to| cluster.is_controlled(to)) =>
            {
                self.record_offer_to_malicious_host(bytes);
            }
            Observed::Output(Output::Persist { writes, .. }) => {
                for write in writes {
                    if let Write::PutEntry { key, value } = write
                        && key.starts_with(QUEUE_ENTRIES.as_bytes())
                    {
                        for stored in StoredMessage::read_all(cluster.world.mesh, value, 0) {
                            self.record_entry(stored.id, host, key)?;
                        }
                    }
                }
            }
            Observed::Started => {
                let host_of = &cluster.hosts[host];
                if host_of.disk.is_rolled_back() || (host_of.disk.is_blank() && host_of.life > 1) {
                    self.hosts_with_data_loss.insert(host);
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn at_end(&mut self, cluster: &Cluster) -> Result<(), String> {
        let now = Mono(0) + cluster.time();
        // A workload that runs only on satellites receives its messages at the next pass.
        let runs = |workload: &&WorkloadName| {
            cluster.hosts_running_workload(workload.as_str()).iter().any(|host| !cluster.is_satellite(*host))
        };
        let running: Vec<&WorkloadName> = self.topic_history.keys().filter(runs).collect();
        for (message, PublishedMessage { published_at: at, publication, publisher_host: host }) in
            cluster.message_log.acknowledged_messages()
        {
            if *at + publication.lifetime <= now || self.is_exempt_from_delivery_check(cluster, message) {
                continue;
            }
            let Ok(topic) = publication.topic.parse::<Topic>() else { continue };
            let subscribers = running.iter().filter(|workload| self.was_subscribed_at(workload, &topic, *at));
            if let Some(workload) =
                subscribers.into_iter().find(|workload| !cluster.message_log.is_delivered(message, workload))
            {
                let (host, ms) = (&cluster.hosts[*host].name, at.since(Mono(0)).as_millis());
                return Err(format!(
                    "{workload} never received a message that {host} acknowledged: published to {topic} at {ms} ms"
                ));
            }
        }
        Ok(())
    }
}

/// Checks that no deliverable message is still queued: no running ground host has messages for a workload
/// that is running.
pub fn messages_arrived(cluster: &Cluster) -> Result<(), String> {
    for (_, host) in cluster.up() {
        for queue in host.up().map(|node| node.message_queues()).unwrap_or_default() {
            let workload = queue
                .workload
                .filter(|workload| !cluster.hosts_running_workload(workload.as_str()).is_empty());
            if let Some(workload) = workload.filter(|_| !host.is_scheduled()) {
                return Err(format!(
                    "{} messages for {workload} are still queued on {}",
                    queue.messages, host.name
                ));
            }
        }
    }
    Ok(())
}
