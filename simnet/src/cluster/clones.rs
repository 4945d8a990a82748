//! Simulates cloned machines: a disk image is copied, and a second process starts with the same key and
//! database.
//!
//! A clone runs on its own host but has its original's node id, for which [`Cluster::host_of`] always returns
//! the original. As in production, each peer has one link per id, to whichever process connected last. The
//! process whose link was replaced soon notices and redials.

use super::Cluster;
use super::event::HostEvent;
use crate::host::HostOptions;
use orbweave_model::NodeId;
use orbweave_state::record::Record;
use std::net::SocketAddr;
use std::time::Duration;

/// Time that a process waits for a replacement link after its peer closed a link. Matches `SUPERSEDED_LINK_GRACE`
/// in production.
const SUPERSEDED_LINK_GRACE: Duration = Duration::from_secs(2);
/// Time that the graceful close of a link takes to reach the peer.
const LINK_CLOSE_DELAY: Duration = Duration::from_millis(1);

impl Cluster {
    /// Copies the disk of host `i` to the stopped host `on`, and starts that host as a clone with the same
    /// key. Returns `false` and does nothing if another clone of `i` is running, or if `on` has already run a
    /// node of its own.
    pub fn clone_to(&mut self, i: usize, on: usize) -> bool {
        let (original, host) = (&self.hosts[i], &self.hosts[on]);
        let is_free = host.node.is_none() && (host.life == 0 || self.is_clone(on));
        let is_cloneable =
            original.life > 0 && !self.is_clone(i) && self.island_by_host[i] == self.island_by_host[on];
        let is_scheduled = original.is_scheduled() || host.is_scheduled();
        let has_no_running_clone =
            self.other_host_with_same_key(i).is_none_or(|clone| self.hosts[clone].node.is_none());
        if i == on || is_scheduled || !(is_free && is_cloneable && has_no_running_clone) {
            return false;
        }
        let options = HostOptions {
            name: host.options.name.clone(),
            clock: host.options.clock,
            broken: false,
            ..original.options.clone()
        };
        let (id, key, certificate) = (original.id, original.key.clone(), original.certificate.clone());
        let (disk, blobs, compiled) =
            (original.disk.backup(), original.stored_blobs.clone(), original.compiled_components.clone());
        let host = &mut self.hosts[on];
        (host.id, host.key, host.certificate, host.options) = (id, key, certificate, options);
        (host.disk, host.stored_blobs, host.compiled_components) = (disk, blobs, compiled);
        self.clone_by_original.insert(i, on);
        self.boot(on);
        true
    }

    /// Returns whether host `i` is a clone, which runs with another host's key.
    pub fn is_clone(&self, i: usize) -> bool {
        self.host_of(&self.hosts[i].id) != Some(i)
    }

    /// Returns the latest clone of a host, or the original if the host is a clone.
    pub(crate) fn other_host_with_same_key(&self, i: usize) -> Option<usize> {
        if self.clone_by_original.is_empty() {
            return None;
        }
        let original = self.host_of(&self.hosts[i].id)?;
        if original == i { self.clone_by_original.get(&i).copied() } else { Some(original) }
    }

    /// Returns whether a host and another host with the same key are both running.
    pub(crate) fn has_running_duplicate(&self, i: usize) -> bool {
        let is_on = |i: usize| self.hosts[i].node.is_some();
        is_on(i) && self.other_host_with_same_key(i).is_some_and(is_on)
    }

    /// Returns whether any two hosts with the same key are running.
    pub(crate) fn has_any_running_duplicate(&self) -> bool {
        self.clone_by_original.keys().any(|original| self.has_running_duplicate(*original))
    }

    /// Returns whether a record is authored by a host's key.
    pub(crate) fn is_author(&self, i: usize, record: &Record) -> bool {
        record.id().author == self.hosts[i].id.into()
    }

    /// Returns the index of the host that host `i` reaches under the node id `id`. If the node has been
    /// cloned, this is the clone if `i` has a link to the clone, and otherwise the original.
    pub(crate) fn resolve_peer(&self, i: usize, id: &NodeId) -> Option<usize> {
        let original = self.host_of(id)?;
        let clone = self.clone_by_original.get(&original).copied();
        Some(clone.filter(|clone| self.hosts[i].links.contains_peer(&(*clone as u32))).unwrap_or(original))
    }

    /// Returns the host that host `i` reaches when it dials the node `id` at `addresses`. If both a clone and
    /// its original match, a reachable host is preferred.
    pub(crate) fn resolve_dial_target(
        &self,
        i: usize,
        id: &NodeId,
        addresses: &[SocketAddr],
    ) -> Option<usize> {
        let original = self.host_of(id)?;
        let Some(clone) = self.clone_by_original.get(&original).copied() else { return Some(original) };
        let candidates =
            || [original, clone].into_iter().filter(|host| addresses.contains(&self.host_address(*host)));
        candidates().find(|host| self.is_reachable(i, *host)).or_else(|| candidates().next())
    }

    /// Closes the link from host `i` to any other process that has the node id of `peer`. Called before `i`
    /// links to `peer`, because a node keeps one link per node id.
    pub(crate) fn close_superseded_link(&mut self, i: usize, peer: usize) {
        let Some(duplicate) = self
            .other_host_with_same_key(peer)
            .filter(|duplicate| self.hosts[i].links.contains_peer(&(*duplicate as u32)))
        else {
            return;
        };
        self.close_link(i, duplicate);
        self.schedule_host_event(
            duplicate,
            SUPERSEDED_LINK_GRACE,
            HostEvent::LinkClosed { peer_index: i as u32 },
        );
    }

    /// Stops a host and closes its links if its node must exit because another process uses the same key.
    pub(crate) fn exit_if_duplicate(&mut self, i: usize) {
        if self.hosts[i].node.as_ref().is_some_and(|node| node.twin().is_some()) {
            let peers: Vec<u32> = self.hosts[i].links.peers().copied().collect();
            self.kill(i);
            for peer in peers {
                self.schedule_host_event(
                    peer as usize,
                    LINK_CLOSE_DELAY,
                    HostEvent::LinkClosed { peer_index: i as u32 },
                );
            }
        }
    }
}
