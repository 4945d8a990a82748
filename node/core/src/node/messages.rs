//! Connects messaging to the rest of the node.

use crate::agent::Agent;
use crate::catalogue::Catalogue;
use crate::context::Context;
use crate::cordon::Service;
use crate::links::Links;
use crate::messages::view::{MessagingQueries, MessagingView, WorkloadStatus};
use crate::messages::{MessageOptions, Messages, Queue, Topic};
use crate::node::Node;
use crate::node::links::node_display_name;
use crate::node::zones::gateways_to_workload;
use crate::node_info::NodeInfo;
use crate::workload::CALL_TIME_MAX;
use crate::zones::Zones;
use orbweave_contact::Contact;
use orbweave_model::isolation::Isolation;
use orbweave_model::{InstanceId, NodeId, Wall, WorkloadName};
use orbweave_scheduler::rivals::Phase;
use orbweave_state::membership::Membership;
use orbweave_trust::Certificate;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

impl Node {
    /// Calls `act` on the messaging state, with a view of the rest of the node.
    pub(crate) fn with_messages<T>(
        &mut self,
        act: impl FnOnce(&mut Messages, &mut Context, &MessagingView<'_>) -> T,
    ) -> T {
        let refs = NodeStateForMessaging {
            me: self.ctx.me,
            zone: &self.own_node_info.zone,
            nodes: &self.nodes,
            certificates: &self.certificates,
            membership: &self.membership,
            catalogue: &self.catalogue,
            replica_agent: &self.replica_agent,
            links: &self.links,
            zones: &self.zones,
        };
        let view = MessagingView {
            is_on_scheduled_links: self.own_node_info.is_scheduled(),
            has_discovered_all_members: self.placer.is_ready_to_place(),
            is_drained: self.catalogue.cordon_state(self.ctx.me) == Service::Drained,
            node_queries: &refs,
        };
        act(&mut self.messages, &mut self.ctx, &view)
    }

    /// Sets this node's messaging limits.
    pub fn set_message_options(&mut self, options: MessageOptions) {
        self.messages.set_options(options);
    }

    /// Returns the number of messages that this node has discarded since it started. A message is discarded
    /// if it expires, if its workload is deleted, or if it has no subscribers and its queue space is needed.
    pub fn messages_given_up(&self) -> u64 {
        self.messages.dropped_message_count()
    }

    /// Returns a summary of the messages queued on this node, grouped by receiving workload.
    pub fn message_queues(&self) -> Vec<Queue> {
        self.messages.queue_summaries(self.ctx.now.mono)
    }
}

struct NodeStateForMessaging<'a> {
    me: NodeId,
    zone: &'a str,
    nodes: &'a BTreeMap<NodeId, Arc<NodeInfo>>,
    certificates: &'a BTreeMap<NodeId, Arc<Certificate>>,
    membership: &'a Membership,
    catalogue: &'a Catalogue,
    replica_agent: &'a Agent,
    links: &'a Links,
    zones: &'a Zones,
}

impl NodeStateForMessaging<'_> {
    /// Returns whether the slot claims of another node in this zone are valid. They are valid if that node is
    /// known and alive.
    fn has_effective_claims(&self, node: NodeId) -> bool {
        let is_alive = || {
            self.links
                .is_scheduled_node_lost(node)
                .map_or_else(|| self.membership.is_alive(node), |lost| !lost)
        };
        self.nodes.contains_key(&node) && is_alive()
    }
}

impl MessagingQueries for NodeStateForMessaging<'_> {
    fn message_quota(&self, workload: &WorkloadName) -> Option<(orbweave_model::Namespace, u64)> {
        let namespace = self.catalogue.workloads().get(workload)?.spec.namespace();
        let bytes_max = self.catalogue.data_bounds(namespace.as_str()).message_bytes?;
        Some((namespace, bytes_max))
    }

    fn workload_status(&self, workload: &WorkloadName) -> WorkloadStatus<'_> {
        match (self.catalogue.workloads().get(workload), self.catalogue.topics_of(workload)) {
            (None, _) => WorkloadStatus::Unknown,
            (Some(_), None) => WorkloadStatus::Deleted,
            (Some(_), Some(topics)) => WorkloadStatus::Deployed(topics),
        }
    }

    fn isolation(&self) -> &Isolation {
        self.catalogue.isolation()
    }

    fn subscribers(&self, publisher: &WorkloadName, topic: &Topic) -> Vec<WorkloadName> {
        self.catalogue.subscribers(publisher, topic)
    }

    fn local_instances(&self, workload: &WorkloadName) -> Vec<(u32, InstanceId)> {
        self.replica_agent
            .slots_of_workload(workload)
            .filter_map(|(slot, held)| Some((slot, held.running_instance_id()?)))
            .collect()
    }

    fn call_timeout(&self, workload: &WorkloadName) -> Duration {
        let desired = self.catalogue.workloads().get(workload);
        let time = desired.map_or(Duration::ZERO, |desired| Duration::from_millis(desired.spec.call_time_ms));
        time.min(CALL_TIME_MAX)
    }

    fn concurrency_limit(&self, workload: &WorkloadName) -> u32 {
        self.catalogue.workloads().get(workload).map_or(0, |desired| desired.spec.concurrency)
    }

    fn other_nodes_running_workload(&self, workload: &WorkloadName) -> Vec<NodeId> {
        let claims = self.catalogue.claims().get(workload).into_iter().flatten();
        let running =
            claims.filter(|(_, claim)| claim.ranges.iter().any(|range| range.phase == Phase::Running));
        let others = running
            .map(|(holder, _)| *holder)
            .filter(|holder| *holder != self.me && self.has_effective_claims(*holder));
        let mut others: Vec<NodeId> = others.collect();
        others.sort_by_key(|holder| (self.links.rtt(*holder).unwrap_or(Duration::MAX), *holder));
        others
    }

    fn gateways_to_workload(&self, workload: &WorkloadName) -> Vec<NodeId> {
        let gateways = gateways_to_workload(workload, self.me, self.zone, self.zones, self.links);
        gateways.into_iter().map(|(node, _)| node).collect()
    }

    fn nearest_ground_nodes_accepting_work(&self) -> Vec<NodeId> {
        let takes_work = |node: &NodeId| {
            let is_open = self.catalogue.cordon_state(*node) == Service::Open;
            is_open && self.has_effective_claims(*node) && !self.links.is_on_scheduled_links(*node)
        };
        let mut nodes: Vec<NodeId> = self.links.linked_local_peers().filter(takes_work).collect();
        if nodes.is_empty() {
            let is_open = |node: &NodeId| self.catalogue.cordon_state(*node) == Service::Open;
            nodes.extend(
                self.links
                    .linked_remote_peers()
                    .filter(|node| is_open(node) && !self.links.is_on_scheduled_links(*node)),
            );
        }
        nodes.sort_by_key(|node| (self.links.rtt(*node).unwrap_or(Duration::MAX), *node));
        nodes
    }

    fn attached_ground_nodes(&self) -> Vec<NodeId> {
        self.links.attached_ground_nodes().to_vec()
    }

    fn is_linked(&self, node: NodeId) -> bool {
        self.links.is_linked(node)
    }

    fn is_on_scheduled_links(&self, node: NodeId) -> bool {
        self.links.is_on_scheduled_links(node)
    }

    fn round_trip_time(&self, node: NodeId) -> Duration {
        self.links.rtt(node).unwrap_or_default()
    }

    fn predict_contacts(&self, node: NodeId, from: Wall) -> Vec<Contact<NodeId>> {
        // Do not route messages to a drained host, where they would be queued.
        let is_in_service = |host: &NodeId| self.catalogue.cordon_state(*host) != Service::Drained;
        let alive: Vec<NodeId> = self.membership.alive().filter(is_in_service).collect();
        self.links.predict_contacts(node, from, &alive)
    }

    fn display_name(&self, node: NodeId) -> String {
        node_display_name(self.certificates, node)
    }
}
