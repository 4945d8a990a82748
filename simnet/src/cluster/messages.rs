//! What instances publish and what they make of the messages that they get: a few are refused, most are taken a
//! moment later. Who took what is written down here, outside the nodes.

use super::Cluster;
use super::event::{Handling, Job};
use orbweave_core::Input;
use orbweave_core::io::CommandId;
use orbweave_core::messages::{Delivery, MessageId, MessageOutput, Publication};
use orbweave_model::{Mono, WorkloadName};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long an instance is at a message, at least and at most.
const HANDLES: (Duration, Duration) = (Duration::from_micros(200), Duration::from_millis(5));
/// Messages of a million that an instance refuses.
const REFUSED_PPM: u32 = 20_000;

/// All messages of a run.
#[derive(Debug, Default)]
pub(crate) struct Mail {
    /// What was published, by its command, where and when.
    sent: BTreeMap<u64, Sent>,
    /// What was acknowledged.
    acknowledged: BTreeMap<MessageId, u64>,
    /// When the first instance of a workload took a message.
    taken: BTreeMap<(MessageId, WorkloadName), Mono>,
    /// What each host sent on land for the sake of messages.
    carried: BTreeMap<usize, u64>,
}

/// Something that an instance published.
#[derive(Debug, Clone)]
pub(crate) struct Sent {
    pub host: usize,
    pub at: Mono,
    pub publication: Publication,
}

impl Mail {
    /// Every message that was acknowledged.
    pub fn acknowledged(&self) -> impl Iterator<Item = (MessageId, &Sent)> {
        self.acknowledged.iter().filter_map(|(id, command)| Some((*id, self.sent.get(command)?)))
    }

    /// What was published with this body.
    pub fn of_body(&self, body: &[u8]) -> Option<&Sent> {
        let command = u64::from_le_bytes(*body.first_chunk()?);
        self.sent.get(&command).filter(|sent| sent.publication.body == body)
    }

    /// Whether an instance of a workload took a message.
    pub fn is_taken(&self, message: MessageId, workload: &WorkloadName) -> bool {
        self.taken.contains_key(&(message, workload.clone()))
    }

    /// Bytes that a host sent on land for the sake of messages, which the budget of the mesh does not bound.
    pub fn carried(&self, host: usize) -> u64 {
        self.carried.get(&host).copied().unwrap_or(0)
    }

    /// A host sent bytes on land for the sake of messages.
    pub fn carry(&mut self, host: usize, bytes: u64) {
        *self.carried.entry(host).or_default() += bytes;
    }
}

impl Cluster {
    /// An instance on a host publishes. The body begins with a number of its own.
    pub fn publish_message(&mut self, i: usize, mut publication: Publication) -> u64 {
        self.commands += 1;
        let number = self.commands.to_le_bytes();
        publication.body.resize(publication.body.len().max(number.len()), 0);
        publication.body[..number.len()].copy_from_slice(&number);
        let sent = Sent { host: i, at: self.time, publication: publication.clone() };
        self.mail.sent.insert(self.commands, sent);
        self.feed(i, Input::Publish { id: CommandId(self.commands), publication: Box::new(publication) });
        self.commands
    }

    /// Messages that were acknowledged to whom published them.
    pub fn acknowledged_messages(&self) -> usize {
        self.mail.acknowledged.len()
    }

    /// How long each message took until the first instance of a workload, or of any, took it, in milliseconds.
    pub fn delivery_ms(&self, workload: Option<&str>) -> Vec<u64> {
        let mail = &self.mail;
        let delay = |((message, by), at): (&(MessageId, WorkloadName), &Mono)| {
            let sent = mail.sent.get(mail.acknowledged.get(message)?)?;
            let is_meant = workload.is_none_or(|workload| workload == by.as_str());
            is_meant.then(|| at.since(sent.at).as_millis() as u64)
        };
        mail.taken.iter().filter_map(delay).collect()
    }

    /// The hosts that run a workload and are up, in order.
    pub(crate) fn running(&self, workload: &str) -> Vec<usize> {
        let runs = |x: &crate::Instance| x.running && x.workload.as_str() == workload;
        let hosts = self.up().filter(|(_, host)| host.instances.values().any(runs));
        hosts.map(|(i, _)| i).collect()
    }

    /// Does what a node wants done about messages.
    pub(crate) fn handle_message_output(&mut self, i: usize, output: MessageOutput) {
        match output {
            MessageOutput::Published { id, result: Ok(message) } => {
                self.mail.acknowledged.insert(message, id.0);
            }
            MessageOutput::Deliver(delivery) => self.hand_out(i, *delivery),
            _ => {}
        }
    }

    /// An instance gets a message.
    fn hand_out(&mut self, i: usize, delivery: Delivery) {
        let Delivery { id, instance, message, workload, .. } = delivery;
        let after = self.hosts[i].dice.duration(HANDLES);
        self.later(i, after, Job::Handled(Box::new(Handling { id, instance, message, workload })));
    }

    /// It took it, or did not.
    pub(crate) fn handled(&mut self, i: usize, handling: Handling) {
        let Handling { id, instance, message, workload } = handling;
        let runs = self.hosts[i].instances.get(&instance).is_some_and(|instance| instance.running);
        let outcome = if !runs {
            Err("the instance ended".to_owned())
        } else if self.hosts[i].dice.chance(REFUSED_PPM) {
            Err("not now".to_owned())
        } else {
            let at = self.time;
            self.mail.taken.entry((message, workload)).or_insert(at);
            Ok(())
        };
        self.feed(i, Input::Delivered { id, outcome });
    }
}
