//! Models the production driver's admission logic, which decides whether a peer may establish a link and
//! whether its certificate is renewed.

use super::Cluster;
use super::event::HostEvent;
use super::network::HANDSHAKE_ROUND_TRIPS;
use orbweave_core::interface::Input;
use orbweave_model::NodeId;
use orbweave_trust::Certificate;

impl Cluster {
    /// Returns whether a host admits other nodes and renews their certificates. The first of each zone does.
    pub(crate) fn has_admission_key(&self, i: usize) -> bool {
        self.first_host_in_zone_of(i) == self.host_of(&self.hosts[i].id)
            && self.admitting_zone.as_ref().is_none_or(|zone| *zone == self.hosts[i].options.zone)
    }

    /// Returns whether a host's node accepts the certificate that a peer presents.
    pub(crate) fn accepts_certificate_of(&self, i: usize, peer: usize) -> bool {
        let now = self.hosts[i].now(self.time);
        self.hosts[i].up().is_some_and(|node| {
            let shown = &self.hosts[peer].certificate;
            let is_of_zone = node.zone_members().contains(self.hosts[peer].id);
            let verify = if is_of_zone { Certificate::verify_without_dates } else { Certificate::verify };
            let certificate =
                verify(shown, node.authority(), node.corrected(now.wall), &*self.signature_cache);
            certificate.is_ok_and(|c| c.node == self.hosts[peer].id)
        })
    }

    /// Exchanges the wall-clock times of both sides of a handshake, before either validates a certificate.
    pub(crate) fn exchange_wall_times(&mut self, i: usize, peer: usize) {
        let time_of = |host: usize| {
            let host = &self.hosts[host];
            let node = host.up().filter(|_| !host.options.previous_version)?;
            Some((host.id, node.told(host.now(self.time).wall)))
        };
        for (me, peer_time) in [(i, time_of(peer)), (peer, time_of(i))] {
            if let Some((peer, wall)) = peer_time {
                self.send_input(me, Input::PeerTime { peer, wall });
            }
        }
    }

    /// Requests a new certificate for host `i` from `peer`, which forwards the request to the admitting host of its
    /// zone.
    pub(crate) fn request_certificate_renewal(&mut self, i: usize, peer: NodeId) {
        let Some(asked) = self.host_of(&peer).filter(|asked| self.hosts[*asked].is_up()) else { return };
        let Some(peer) = self.first_host_in_zone_of(asked).filter(|first| self.has_admission_key(*first))
        else {
            return;
        };
        // The request needs no link.
        let passes =
            self.can_connect_directly(i, asked) && self.links.passes(self.time, i as u32, asked as u32);
        if !self.hosts[i].is_up() || !passes || (asked != peer && !self.is_reachable(asked, peer)) {
            return;
        }
        let now = self.hosts[peer].now(self.time);
        let Some(node) = self.hosts[peer].up() else { return };
        let (key, wall) = (self.world.admission_key(), node.corrected(now.wall));
        let shown = &self.hosts[i].certificate;
        let old = Certificate::verify_without_dates(shown, node.authority(), wall, &*self.signature_cache);
        if let Ok(new) = old.and_then(|old| old.successor(node.authority(), key.public(), wall)) {
            let round_trip = self.links.round_trip(self.time, i as u32, peer as u32);
            self.schedule_host_event(
                i,
                round_trip * HANDSHAKE_ROUND_TRIPS,
                HostEvent::CertificateRenewed(new.issue(&key)),
            );
        }
    }
}
