//! Clones: the disk image of a machine is copied, and a second process begins with its key and store.
//!
//! A clone has a host of its own, and the id of its original, by which [`Cluster::host_of`] finds the
//! original alone. As in production each peer has one link to that id: to whichever of the two came
//! to it last. The one whose link another took over notices soon, and dials again.

use super::Cluster;
use super::event::Job;
use crate::host::HostOptions;
use orbweave_model::NodeId;
use orbweave_state::record::Record;
use std::net::SocketAddr;
use std::time::Duration;

/// How long a process waits for the link that takes the place of one which its peer closed:
/// `SUPERSEDED_GRACE` of production.
const GRACE: Duration = Duration::from_secs(2);
/// What a goodbye takes.
const CLOSES: Duration = Duration::from_millis(1);

impl Cluster {
    /// The image of a host's disk is copied to one that is off, and starts there. Whether it did:
    /// not while another clone of that host is up, nor on a host that was a member itself.
    pub fn clone_to(&mut self, i: usize, on: usize) -> bool {
        let (original, host) = (&self.hosts[i], &self.hosts[on]);
        let is_free = host.node.is_none() && (host.life == 0 || self.is_clone(on));
        let is_there = original.life > 0 && !self.is_clone(i) && self.island_of[i] == self.island_of[on];
        let is_scheduled = original.is_scheduled() || host.is_scheduled();
        let is_alone = self.twin_of(i).is_none_or(|clone| self.hosts[clone].node.is_none());
        if i == on || is_scheduled || !(is_free && is_there && is_alone) {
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
            (original.disk.durable(), original.blobs.clone(), original.compiled.clone());
        let host = &mut self.hosts[on];
        (host.id, host.key, host.certificate, host.options) = (id, key, certificate, options);
        (host.disk, host.blobs, host.compiled) = (disk, blobs, compiled);
        self.clones.insert(i, on);
        self.boot(on);
        true
    }

    /// Whether a host has the key of another.
    pub fn is_clone(&self, i: usize) -> bool {
        self.host_of(&self.hosts[i].id) != Some(i)
    }

    /// The last clone of a host, or the original of a clone.
    pub(crate) fn twin_of(&self, i: usize) -> Option<usize> {
        if self.clones.is_empty() {
            return None;
        }
        let original = self.host_of(&self.hosts[i].id)?;
        if original == i { self.clones.get(&i).copied() } else { Some(original) }
    }

    /// Whether a host and another with its key are up.
    pub(crate) fn has_twin(&self, i: usize) -> bool {
        let is_on = |i: usize| self.hosts[i].node.is_some();
        is_on(i) && self.twin_of(i).is_some_and(is_on)
    }

    /// Whether any two hosts of one key are up.
    pub(crate) fn has_twins(&self) -> bool {
        self.clones.keys().any(|original| self.has_twin(*original))
    }

    /// Whether a host says a record itself: by its key.
    pub(crate) fn says(&self, i: usize, record: &Record) -> bool {
        record.id().author == self.hosts[i].id.into()
    }

    /// The host that a peer is for another: the one to which it has its link.
    pub(crate) fn peer_of(&self, i: usize, id: &NodeId) -> Option<usize> {
        let original = self.host_of(id)?;
        let clone = self.clones.get(&original).copied();
        Some(clone.filter(|clone| self.hosts[i].links.contains_key(&(*clone as u32))).unwrap_or(original))
    }

    /// The host of this id that answers at one of these addresses, or would if it could.
    pub(crate) fn found_at(&self, i: usize, id: &NodeId, addresses: &[SocketAddr]) -> Option<usize> {
        let original = self.host_of(id)?;
        let Some(clone) = self.clones.get(&original).copied() else { return Some(original) };
        let there = || [original, clone].into_iter().filter(|host| addresses.contains(&self.address(*host)));
        there().find(|host| self.reachable(i, *host)).or_else(|| there().next())
    }

    /// A host is about to have a link to another: it gives up the one that it has to the same id.
    pub(crate) fn supersede(&mut self, i: usize, peer: usize) {
        let Some(twin) = self.twin_of(peer).filter(|twin| self.hosts[i].links.contains_key(&(*twin as u32)))
        else {
            return;
        };
        self.unlink(i, twin);
        self.later(twin, GRACE, Job::Closed { peer: i as u32 });
    }

    /// Of two processes with one key one says that it has to end: so it does, and closes its links.
    pub(crate) fn end_twin(&mut self, i: usize) {
        if self.hosts[i].node.as_ref().is_some_and(|node| node.twin().is_some()) {
            let peers: Vec<u32> = self.hosts[i].links.keys().copied().collect();
            self.kill(i);
            for peer in peers {
                self.later(peer as usize, CLOSES, Job::Closed { peer: i as u32 });
            }
        }
    }
}
