//! No workload gets a message that it may not have, and none that was acknowledged is lost: each workload that
//! subscribed gets it once all is healed, if its lifetime is not over.
//!
//! A disk that is lost takes the messages with it that waited there, and so does a host that lied: what was ever on
//! such a disk is nobody's debt.

use super::{Checker, Observed};
use crate::cluster::Cluster;
use crate::cluster::messages::Sent;
use orbweave_core::io::Write;
use orbweave_core::letter::Letter;
use orbweave_core::messages::custody::CustodyMessage;
use orbweave_core::messages::{Delivery, MessageId, MessageOutput, Topic, Topics};
use orbweave_core::workload::WorkloadOptions;
use orbweave_core::{Output, WorkloadSpec};
use orbweave_model::{Hash, Mono, WorkloadName};
use orbweave_state::record::RecordKind;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// All nodes know of a new subscriber after this, where nothing is cut off.
const KNOWN_AFTER: Duration = Duration::from_secs(30);

/// See the [module](self).
#[derive(Debug, Default)]
pub struct Messages {
    /// All that was ever said of the topics of each workload, and when.
    topics: BTreeMap<WorkloadName, Vec<(Mono, Topics)>>,
    /// The hosts that had each message on their disks, by the beginning of its key.
    custodians: BTreeMap<Vec<u8>, BTreeSet<usize>>,
    /// Hosts that lost what was on their disks.
    forgetful: BTreeSet<usize>,
    /// Messages that were offered to hosts that lie, by the beginning of their keys.
    offered_to_liars: BTreeSet<Vec<u8>>,
}

impl Messages {
    /// Whether a workload subscribes to a topic for so long that every node knew of it at a time.
    fn subscribed(&self, workload: &WorkloadName, topic: &Topic, at: Mono) -> bool {
        let said = self.topics.get(workload).into_iter().flatten().rev();
        let since = said.take_while(|(_, topics)| topics.subscribes_to(topic)).last();
        since.is_some_and(|(since, _)| *since + KNOWN_AFTER <= at)
    }

    fn may_have(&self, cluster: &Cluster, delivery: &Delivery) -> Result<(), String> {
        let Delivery { workload, topic, body, .. } = delivery;
        let said = || self.topics.get(workload).into_iter().flatten();
        let subscribes = |topic: &Topic| said().any(|(_, topics)| topics.subscribes_to(topic));
        if !topic.parse().is_ok_and(|topic| subscribes(&topic)) {
            return Err(format!("{workload} gets a message to {topic}, to which it never subscribed"));
        }
        let is_whole = |sent: &Sent| sent.publication.topic == *topic;
        if cluster.liars.is_empty() && !cluster.mail.of_body(body).is_some_and(is_whole) {
            return Err(format!("{workload} gets a message to {topic} that nobody published"));
        }
        Ok(())
    }

    /// A host that lies may say that it took what it was asked to take.
    fn on_letter(&mut self, letter: &[u8]) {
        let messages = match Letter::decode(letter) {
            Ok(Letter::Custody(CustodyMessage::Transfer(transfer))) => {
                vec![MessageId(Hash::of(&transfer.bundle))]
            }
            Ok(Letter::Custody(CustodyMessage::Offer(offers))) => {
                offers.iter().map(|offer| offer.message).collect()
            }
            _ => return,
        };
        self.offered_to_liars.extend(messages.into_iter().map(key_of));
    }

    /// Whether a message was on a disk that is lost, or waits for the next pass of a satellite.
    fn is_excused(&self, cluster: &Cluster, key: &[u8]) -> bool {
        let is_gone = |host: &usize| {
            self.forgetful.contains(host) || cluster.is_controlled(*host) || !cluster.hosts[*host].is_up()
        };
        let waits = |host: &usize| cluster.is_satellite(*host) && cluster.hosts[*host].disk.has_entry(key);
        self.offered_to_liars.contains(key)
            || self
                .custodians
                .get(key)
                .is_none_or(|hosts| hosts.iter().any(|host| is_gone(host) || waits(host)))
    }
}

/// How the keys of a message begin.
const KEY: &[u8] = b"message/";
const KEY_BYTES: usize = KEY.len() + 64;

fn key_of(message: MessageId) -> Vec<u8> {
    [KEY, message.to_string().as_bytes()].concat()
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
                    let said = self.topics.entry(workload).or_default();
                    if !said.is_empty() || !topics.is_empty() {
                        said.push((Mono(0) + cluster.time(), topics));
                    }
                }
            }
            Observed::Output(Output::Letter { to, bytes })
                if !cluster.liars.is_empty()
                    && cluster.host_of(to).is_some_and(|to| cluster.is_controlled(to)) =>
            {
                self.on_letter(bytes);
            }
            Observed::Output(Output::Persist { writes, .. }) => {
                for write in writes {
                    if let Write::PutEntry { key, .. } = write
                        && key.starts_with(KEY)
                        && let Some(key) = key.get(..KEY_BYTES)
                    {
                        self.custodians.entry(key.to_vec()).or_default().insert(host);
                    }
                }
            }
            Observed::Started => {
                let host_of = &cluster.hosts[host];
                if host_of.disk.is_rolled_back() || (host_of.disk.is_blank() && host_of.life > 1) {
                    self.forgetful.insert(host);
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn observe_message(
        &mut self,
        cluster: &Cluster,
        host: usize,
        output: &MessageOutput,
    ) -> Result<(), String> {
        match output {
            MessageOutput::Deliver(delivery) if !cluster.is_controlled(host) => {
                self.may_have(cluster, delivery)
            }
            _ => Ok(()),
        }
    }

    fn at_end(&mut self, cluster: &Cluster) -> Result<(), String> {
        let now = Mono(0) + cluster.time();
        // What runs in orbit alone gets its messages at its next pass.
        let runs = |workload: &&WorkloadName| {
            cluster.running(workload.as_str()).iter().any(|host| !cluster.is_satellite(*host))
        };
        let running: Vec<&WorkloadName> = self.topics.keys().filter(runs).collect();
        for (message, Sent { at, publication, host }) in cluster.mail.acknowledged() {
            if *at + publication.lifetime <= now || self.is_excused(cluster, &key_of(message)) {
                continue;
            }
            let Ok(topic) = publication.topic.parse::<Topic>() else { continue };
            let owed = running.iter().filter(|workload| self.subscribed(workload, &topic, *at));
            if let Some(workload) =
                owed.into_iter().find(|workload| !cluster.mail.is_taken(message, workload))
            {
                let (host, ms) = (&cluster.hosts[*host].name, at.since(Mono(0)).as_millis());
                return Err(format!(
                    "{workload} never got a message that {host} acknowledged: published to {topic} at {ms} ms"
                ));
            }
        }
        Ok(())
    }
}

/// Nothing waits that could go: nodes and links are well, and somebody runs what it is for.
pub fn messages_arrived(cluster: &Cluster) -> Result<(), String> {
    for (_, host) in cluster.up() {
        for queue in host.up().map(|node| node.message_queues()).unwrap_or_default() {
            let workload = queue.workload.filter(|workload| !cluster.running(workload.as_str()).is_empty());
            if let Some(workload) = workload.filter(|_| !host.is_scheduled()) {
                return Err(format!("{} messages for {workload} wait at {}", queue.messages, host.name));
            }
        }
    }
    Ok(())
}
