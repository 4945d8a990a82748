//! Generates workloads that exchange messages.
//!
//! Publishers and subscribers are deployed before the first fault, so that every node has their records. They
//! need few resources and use their own random stream, so the rest of the schedule is unchanged.

use super::ScheduleGenerator;
use crate::dice::Dice;
use crate::schedule::adversaries::LIARS;
use crate::schedule::{Action, Deploy, PublishLine, Timed, TopicsLine};
use orbweave_core::messages::Urgency;

/// Probability that a generated schedule has workloads that exchange messages, in parts per million.
const MESSAGES_PROBABILITY_PPM: u32 = 700_000;
/// Probability that such a schedule deletes a subscriber for which messages are queued.
const DELETED_SUBSCRIBER_PROBABILITY_PPM: u32 = 400_000;
/// Maximum number of publish events.
const PUBLISH_EVENTS_MAX: u64 = 40;
/// Maximum number of subscribing workloads.
const SUBSCRIBERS_MAX: u64 = 3;
/// Maximum number of messages per publish event.
const MESSAGES_PER_EVENT_MAX: u64 = 20;
/// Maximum size of a message body, apart from rare messages of 1 MB.
const MESSAGE_BODY_BYTES_MAX: u64 = 50_000;

impl ScheduleGenerator<'_> {
    /// Adds messaging workloads, and publish events at random times in the fault phase.
    pub(super) fn add_messages(&mut self, dice: &mut Dice) {
        let o = self.options;
        if !dice.chance(MESSAGES_PROBABILITY_PPM) {
            return;
        }
        let deploy_at_ms = o.quiet_s * 300;
        let node = self.hosts[0].name.clone();
        let deploy = |workload: String, replicas: u64, topics: (&str, &str)| {
            let filters =
                |text: &str| text.split_whitespace().filter_map(|topic| topic.parse().ok()).collect();
            let (publishes, subscribes) = (filters(topics.0), filters(topics.1));
            let topics = TopicsLine { workload: workload.clone(), publishes, subscribes };
            let deploy = Deploy { cpu_milli: 10, ..Deploy::new(workload, node.clone(), replicas as u32) };
            [Action::Topics(topics), Action::Deploy(Box::new(deploy))].map(|action| Timed {
                at_ms: deploy_at_ms,
                action,
                part_of: None,
            })
        };
        let publishers = dice.between(1, 4);
        self.events.extend(deploy("sender".to_owned(), publishers, ("news.*", "")));
        for n in 0..dice.between(1, SUBSCRIBERS_MAX) {
            let topics = if dice.chance(500_000) { "news.>" } else { "news.day" };
            let replicas = dice.between(1, 3);
            self.events.extend(deploy(format!("reader-{n}"), replicas, ("", topics)));
        }
        // Use a host that is already malicious.
        let malicious_hosts: Vec<usize> = self.malicious_hosts.iter().copied().collect();
        if let (Some(malicious_host), Some(adversary)) =
            (dice.pick(&malicious_hosts), LIARS.last().filter(|_| o.liar > 0))
        {
            let at_ms = dice.between(o.quiet_s * 1_000, o.faults_s * 1_000);
            let (adversary, node, seed) =
                (adversary.to_string(), self.host_name(*malicious_host), dice.roll() >> 12);
            self.events.push(Timed { at_ms, action: Action::Admit { adversary, node, seed }, part_of: None });
        }
        for _ in 0..dice.between(1, PUBLISH_EVENTS_MAX) {
            let at_ms = dice.between(o.quiet_s * 1_000, o.faults_s * 1_000);
            let topic = if dice.chance(800_000) { "news.day" } else { "news.night" };
            let bytes = if dice.chance(20_000) {
                1_000_000
            } else {
                dice.between(8, MESSAGE_BODY_BYTES_MAX) >> dice.below(12)
            };
            let lifetime_s = if dice.chance(200_000) { dice.between(5, 120) } else { 24 * 3_600 };
            let urgency = [Urgency::Bulk, Urgency::Normal, Urgency::Expedited];
            let line = PublishLine {
                workload: "sender".to_owned(),
                topic: topic.to_owned(),
                times: dice.between(1, MESSAGES_PER_EVENT_MAX) as u32,
                bytes: bytes as u32,
                lifetime_s,
                urgency: dice.pick(&urgency).map_or(1, |urgency| *urgency as u8),
            };
            self.events.push(Timed { at_ms, action: Action::Publish(line), part_of: None });
        }
        if dice.chance(DELETED_SUBSCRIBER_PROBABILITY_PPM) {
            // It has no replicas, so its messages wait until the deletion drops them.
            let workload = "retired-reader".to_owned();
            self.events.extend(deploy(workload.clone(), 0, ("", "news.>")));
            let at_ms = dice.between((o.quiet_s + o.faults_s) * 500, o.faults_s * 1_000);
            self.events.push(Timed { at_ms, action: Action::Delete { workload, node }, part_of: None });
        }
    }
}
