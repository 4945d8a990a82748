//! Contact state of this node when it is on scheduled links: the hosts that it is attached to, and whether it
//! has records to exchange with them.

use super::Links;
use super::fleet::HOSTS;
use super::standing::NEWS_AFTER;
use orbweave_model::{NodeId, Wall};

/// The current contact of this node, if it is on scheduled links. Tracks the ground nodes (hosts) that this
/// node is attached to, and its record exchanges with them.
#[derive(Debug, Default)]
pub(super) struct ContactAttachment {
    /// The hosts that this node is attached to, in the order in which their links came up. There are at most
    /// [`HOSTS`].
    attached_ground_nodes: Vec<NodeId>,
    is_record_exchange_due: bool,
    /// Number of record exchanges started with hosts during the current contact.
    record_exchange_attempts: usize,
    /// When this node last published its node record, which shows that it is alive.
    node_record_published_at: Wall,
}

impl Links {
    /// Returns the hosts (ground nodes) that this node is attached to in its current contact.
    pub fn attached_ground_nodes(&self) -> &[NodeId] {
        &self.contact_attachment.attached_ground_nodes
    }

    /// Attaches this node to a newly linked host, unless it already has [`HOSTS`] hosts. Returns whether this
    /// starts a new contact.
    pub fn attach_to_ground_node(&mut self, host: NodeId) -> bool {
        let attachment = &mut self.contact_attachment;
        let starts_contact = attachment.attached_ground_nodes.is_empty();
        if attachment.attached_ground_nodes.len() < HOSTS && !attachment.attached_ground_nodes.contains(&host)
        {
            attachment.attached_ground_nodes.push(host);
        }
        if starts_contact {
            attachment.record_exchange_attempts = 0;
        }
        starts_contact
    }

    /// Detaches this node from a host whose link is down. If another host is linked but was not attached
    /// because of the [`HOSTS`] limit, attaches that host instead.
    pub fn detach_from_ground_node(&mut self, host: NodeId) {
        self.remove_peer(host);
        let hosts = &mut self.contact_attachment.attached_ground_nodes;
        hosts.retain(|other| *other != host);
        if hosts.len() < HOSTS {
            let replacement = self.peers.iter().find(|(id, peer)| peer.is_linked && !hosts.contains(id));
            hosts.extend(replacement.map(|(id, _)| *id));
        }
    }

    /// Returns whether this node, which is on scheduled links, is currently attached to at least one host.
    pub fn is_attached_to_ground_node(&self) -> bool {
        !self.contact_attachment.attached_ground_nodes.is_empty()
    }

    /// Returns whether this node needs to exchange records with a host.
    pub fn is_record_exchange_due(&self) -> bool {
        self.contact_attachment.is_record_exchange_due
    }

    pub fn set_record_exchange_due(&mut self, is_due: bool) {
        self.contact_attachment.is_record_exchange_due = is_due;
    }

    /// Returns the ground host for the next record exchange, in round-robin order, and whether that exchange
    /// is the first of this contact. Returns `None` if no exchange is due or no host is attached.
    pub fn next_record_exchange_peer(&mut self) -> Option<(NodeId, bool)> {
        let attachment = &mut self.contact_attachment;
        if !attachment.is_record_exchange_due || attachment.attached_ground_nodes.is_empty() {
            return None;
        }
        let host = attachment.attached_ground_nodes
            [attachment.record_exchange_attempts % attachment.attached_ground_nodes.len()];
        attachment.record_exchange_attempts = attachment.record_exchange_attempts.wrapping_add(1);
        Some((host, attachment.record_exchange_attempts <= 1))
    }

    /// Returns whether this node is due to republish its node record to show that it is alive.
    pub fn is_liveness_update_due(&self, now: Wall) -> bool {
        now >= self.contact_attachment.node_record_published_at + NEWS_AFTER
    }

    /// Records the timestamp of this node's latest node record. It may be earlier than the previous one if
    /// the clock was ahead.
    pub fn on_liveness_published(&mut self, at: Wall) {
        self.contact_attachment.node_record_published_at = at;
    }
}
