//! Applies the actions that publish messages and configure topics and shared stores.

use super::ActiveRun;
use crate::schedule::{PublishLine, StoresLine, TopicsLine};
use orbweave_core::exclusive::{Exclusive, LEASE};
use orbweave_core::messages::{Publication, Topics};
use orbweave_core::register::StoreVoters;
use orbweave_model::uses::{MESH, StoreUse, Uses};
use std::time::Duration;

impl ActiveRun {
    /// Publishes messages from a workload's instances in round-robin order. Returns whether any instance is
    /// running.
    pub(super) fn publish_messages(&mut self, line: &PublishLine) -> bool {
        let running = self.cluster.hosts_running_workload(&line.workload);
        let Ok(workload) = line.workload.parse() else { return false };
        let mut publication = Publication::new(workload, &*line.topic, vec![0; line.bytes as usize]);
        (publication.lifetime, publication.urgency) =
            (Duration::from_secs(line.lifetime_s), line.urgency.into());
        for host in running.iter().cycle().take(if running.is_empty() { 0 } else { line.times as usize }) {
            self.cluster.publish_message(*host, publication.clone());
        }
        !running.is_empty()
    }

    /// Sets the topics for future submissions of a workload.
    pub(super) fn set_topics(&mut self, line: &TopicsLine) {
        let mut topics = Topics::default();
        (topics.publishes, topics.subscribes) = (line.publishes.clone(), line.subscribes.clone());
        let options = self.operator_log.workload_options.entry(line.workload.clone()).or_default();
        options.topics = Some(topics).filter(|topics| !topics.is_empty());
    }

    /// Adds a shared store to future submissions of a workload.
    pub(super) fn add_shared_store(&mut self, line: &StoresLine) {
        let voters = self.find_hosts(&line.voters).into_iter().map(|i| self.cluster.hosts[i].id).collect();
        let mut uses = Uses::default();
        let mut store = StoreUse::default();
        store.url = Some(MESH.to_owned());
        uses.stores.insert("default".to_owned(), store);
        let voters = Exclusive { voters, lease_ms: LEASE.0.as_millis() as u64, next: None };
        let stores = StoreVoters { voters, since: self.cluster.wall() };
        let options = self.operator_log.workload_options.entry(line.workload.clone()).or_default();
        (options.uses, options.stores) = (Some(uses), Some(stores));
    }
}
