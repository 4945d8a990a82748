//! Tells nodes of other zones how many nodes of this zone respond to a gateway now.

use super::{Node, is_counted};
use crate::peer_message::PeerMessage;
use orbweave_model::{Mono, NodeId};
use std::collections::BTreeSet;
use std::time::Duration;

/// A probe that some node does not answer ends at the first tick after this time.
const ZONE_PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// At most one probe runs at a time, and at most one starts between two ticks.
#[derive(Debug, Default)]
pub(super) struct ZoneProbes {
    running: Option<ZoneProbe>,
    has_started_since_tick: bool,
    /// The requesters for the next probe. The responses to the running one may be from before their request.
    waiting: BTreeSet<NodeId>,
}

#[derive(Debug)]
struct ZoneProbe {
    requesters: BTreeSet<NodeId>,
    /// The number of nodes that membership considered alive at the start, including this one.
    alive_count: u32,
    /// Those of them that can be probed, and have not responded yet.
    awaited: BTreeSet<NodeId>,
    deadline: Mono,
}

impl Node {
    pub(super) fn request_zone_probe(&mut self, requester: NodeId) {
        self.exclusive_admission.zone_probes.waiting.insert(requester);
        self.start_zone_probe_if_due();
    }

    pub(super) fn on_zone_probe_response(&mut self, from: NodeId) {
        let is_complete = |probe: &mut ZoneProbe| probe.awaited.remove(&from) && probe.awaited.is_empty();
        if let Some(probe) = self.exclusive_admission.zone_probes.running.take_if(is_complete) {
            self.report_zone_count(&probe);
        }
    }

    pub(super) fn tick_zone_probes(&mut self) {
        if let Some(probe) = self.exclusive_admission.zone_probes.running.take() {
            self.report_zone_count(&probe);
            if self.ctx.now.mono < probe.deadline {
                self.continue_zone_probe(probe);
            }
        }
        self.exclusive_admission.zone_probes.has_started_since_tick = false;
        self.start_zone_probe_if_due();
    }

    fn start_zone_probe_if_due(&mut self) {
        let probes = &mut self.exclusive_admission.zone_probes;
        if probes.waiting.is_empty() || probes.running.is_some() || probes.has_started_since_tick {
            return;
        }
        probes.has_started_since_tick = true;
        let mut probe = ZoneProbe {
            requesters: std::mem::take(&mut probes.waiting),
            alive_count: 1,
            awaited: BTreeSet::new(),
            deadline: self.ctx.now.mono + ZONE_PROBE_TIMEOUT,
        };
        for (&node, info) in self.nodes.iter() {
            if node != self.ctx.me && is_counted(info) && self.is_member_reachable(node, None) {
                probe.alive_count += 1;
                if self.links.is_linked(node) && !self.nodes_without_roster_support.contains(&node) {
                    probe.awaited.insert(node);
                }
            }
        }
        if probe.awaited.is_empty() {
            self.report_zone_count(&probe);
        } else {
            self.continue_zone_probe(probe);
        }
    }

    fn continue_zone_probe(&mut self, probe: ZoneProbe) {
        for node in &probe.awaited {
            self.ctx.send_unreliably(*node, PeerMessage::Ping(None));
        }
        self.exclusive_admission.zone_probes.running = Some(probe);
    }

    fn report_zone_count(&mut self, probe: &ZoneProbe) {
        let count = probe.alive_count - probe.awaited.len() as u32;
        for requester in &probe.requesters {
            self.ctx.send_unreliably(*requester, PeerMessage::Pong(Some(self.ctx.me), Some(count)));
        }
    }
}
