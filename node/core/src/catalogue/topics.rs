//! Tracks which workloads subscribe to which topics.

use super::Catalogue;
use crate::messaging::queue::digest;
use crate::messaging::{Topic, Topics};
use orbweave_model::{WorkloadName, wire};

impl Catalogue {
    /// Returns the topics of a workload, or `None` if it is deleted, unknown or a template.
    pub fn topics_of(&self, name: &WorkloadName) -> Option<&Topics> {
        self.desired_workloads
            .get(name)
            .filter(|desired| !desired.spec.deleted && desired.uses.per_site.is_none())
            .map(|desired| &*desired.topics)
    }

    /// Returns the workloads that subscribe to a topic.
    pub fn subscribers(&self, publisher: &WorkloadName, topic: &Topic) -> Vec<WorkloadName> {
        let subscribes = |name: &&WorkloadName| self.receives(name, publisher, topic);
        self.subscribing_workloads.iter().filter(subscribes).cloned().collect()
    }

    /// Returns a number that changes with the subscriptions of any workload.
    pub fn subscriptions_digest(&self) -> u64 {
        let all = self
            .subscribing_workloads
            .iter()
            .filter_map(|name| Some((name, &self.topics_of(name)?.subscribes)));
        digest(&wire::encode(&all.collect::<Vec<_>>()))
    }

    /// Returns whether a workload subscribes to a publisher's topic, and both may use that topic.
    pub fn receives(&self, subscriber: &WorkloadName, publisher: &WorkloadName, topic: &Topic) -> bool {
        self.topics_of(subscriber)
            .is_some_and(|topics| topics.receives(&self.isolation, subscriber, publisher, topic))
    }

    /// Updates a workload's entry in the set of subscribing workloads.
    pub(super) fn index_subscriptions(&mut self, name: &WorkloadName) {
        if self.topics_of(name).is_some_and(|topics| !topics.subscribes.is_empty()) {
            self.subscribing_workloads.insert(name.clone());
        } else {
            self.subscribing_workloads.remove(name);
        }
    }
}
