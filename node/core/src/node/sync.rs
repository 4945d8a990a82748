//! Reconciliation and rumours, and what they see of the rest of the node.

use crate::context::Context;
use crate::io::SyncId;
use crate::links::Links;
use crate::node::Node;
use crate::sync::view::{Others, View};
use crate::sync::{Heard, Sync};
use crate::zone::GATEWAYS;
use crate::zones::Zones;
use orbweave_model::NodeId;
use orbweave_state::membership::{MemberState, Membership};
use orbweave_state::record::Record;
use orbweave_state::sync::Step;

impl Node {
    pub(crate) fn with_sync<T>(&mut self, act: impl FnOnce(&mut Sync, &mut Context, &View<'_>) -> T) -> T {
        let rest = Rest {
            links: &self.links,
            membership: &self.membership,
            zones: &self.zones,
            zone: &self.info.zone,
        };
        let view = View {
            store: self.records.store(),
            speaks: self.speaks,
            gossip: self.gossip,
            is_scheduled: self.is_intermittent(),
            others: &rest,
        };
        act(&mut self.sync, &mut self.ctx, &view)
    }

    /// Begins a reconciliation with this peer.
    pub(crate) fn sync_with(&mut self, peer: NodeId) {
        if self.is_intermittent() {
            return self.exchange_soon();
        }
        self.with_sync(|sync, ctx, view| sync.begin(ctx, view, peer));
    }

    pub(crate) fn on_sync_frame(&mut self, id: SyncId, bytes: &[u8]) {
        let heard = self.with_sync(|sync, ctx, view| sync.on_frame(ctx, view, id, bytes));
        let Some(step) = self.take_step(id, heard) else { return };
        if step.scope_due {
            let concerns = self.concerns_of(id.peer);
            let heard = self.with_sync(|sync, ctx, view| sync.give(ctx, view, id, &concerns));
            self.take_step(id, heard);
        } else if step.answer_due {
            // What the peer sent counts before it is answered: what it made stale is not sent.
            let heard = self.with_sync(|sync, ctx, view| sync.answer(ctx, view, id));
            self.take_step(id, heard);
        }
    }

    /// Takes in what a step of a reconciliation received.
    fn take_step(&mut self, id: SyncId, heard: Heard) -> Option<Step> {
        let mut step = match heard {
            Heard::Nothing => return None,
            Heard::Failed => {
                self.exchanged(id, false);
                return None;
            }
            Heard::Step(step) => step,
        };
        if let Some(theirs) = step.peer_now {
            self.on_peer_time(id.peer, theirs);
        }
        let received = std::mem::take(&mut step.received);
        #[cfg(feature = "plants")]
        let checks = crate::plants::blind(&mut self.ctx.check);
        self.take_all(received, self.way_of(id.peer));
        #[cfg(feature = "plants")]
        {
            self.ctx.check = checks;
        }
        self.sync.finish(&mut self.ctx, id, &step);
        if step.finished {
            self.on_reconciled(id.peer);
            self.exchanged(id, true);
        }
        Some(step)
    }

    /// A record came from another zone: the first gateway publishes it at once, each other one if none
    /// before it did. What is news to a node that is new itself, its zone knows.
    pub(crate) fn relay(&mut self, record: &Record) {
        if self.placer.is_settled() {
            let rank = self.zones.ranks().iter().position(|node| *node == self.ctx.me).unwrap_or(GATEWAYS);
            self.sync.relay(&mut self.ctx, record, rank);
        }
    }
}

struct Rest<'a> {
    links: &'a Links,
    membership: &'a Membership,
    zones: &'a Zones,
    zone: &'a str,
}

impl Others for Rest<'_> {
    fn is_linked(&self, peer: NodeId) -> bool {
        self.links.is_linked(peer)
    }

    fn is_scheduled(&self, peer: NodeId) -> bool {
        self.links.is_scheduled(peer)
    }

    fn is_remote(&self, peer: NodeId) -> bool {
        self.links.is_remote(peer)
    }

    fn linked(&self) -> Vec<NodeId> {
        // The link to a peer that is only heard indirectly carries nothing. While there is such a peer, the
        // few working links are the only source of its records, so none is wasted on the dead either.
        let is_partial = self.membership.hears_any_indirectly();
        let works = |peer: &NodeId| {
            !self.membership.is_heard_indirectly(*peer) && self.membership.state(*peer) != MemberState::Down
        };
        self.links.linked().filter(|peer| !is_partial || works(peer)).collect()
    }

    fn linked_remote(&self) -> Vec<NodeId> {
        self.links.linked_remote().filter(|peer| !self.zones.is_heard_indirectly(*peer)).collect()
    }

    fn speaks_remotely(&self) -> bool {
        self.zones.speaks_remotely(self.zone)
    }
}
