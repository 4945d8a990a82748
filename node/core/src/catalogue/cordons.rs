//! Which nodes operators took out of service, among rival words.

use super::Catalogue;
use super::view::View;
use crate::context::Context;
use crate::cordon::{Cordon, Service};
use crate::event::{Event, EventKind};
use orbweave_model::{NodeId, Wall};
use orbweave_state::record::RecordKind;
use orbweave_trust::Roles;

impl Catalogue {
    /// Whether a node is a place for work.
    pub fn service(&self, node: NodeId) -> Service {
        self.cordons.get(&node).map_or(Service::Open, |(cordon, _)| cordon.service)
    }

    /// Whether a node was drained with its copies of data kept in place.
    pub fn keeps_data(&self, node: NodeId) -> bool {
        self.keeping_data.contains(&node)
    }

    /// What was said of it last, and when. `None` if never anything was.
    pub fn cordon(&self, node: NodeId) -> Option<(Cordon, Wall)> {
        self.cordons.get(&node).copied()
    }

    /// Chooses among rival words about a node: the highest generation, then HLC, then author.
    pub fn review_cordon(&mut self, ctx: &mut Context, view: &View<'_>, node: NodeId) {
        let key = node.to_string();
        let best = view
            .store
            .rivals(RecordKind::CORDON, &key)
            .filter(|r| view.authority.was_entrusted(&r.id().author, Roles::OPERATE))
            .filter_map(|r| Some((Cordon::decode(r.body()).ok()?, r)))
            .max_by_key(|(cordon, r)| (cordon.generation, r.hlc(), r.id().author));
        if best.is_some_and(|(cordon, r)| cordon.service == Service::Drained && Cordon::keeps_data(r.body()))
        {
            self.keeping_data.insert(node);
        } else {
            self.keeping_data.remove(&node);
        }
        let before = self.service(node);
        match best {
            Some((cordon, record)) => drop(self.cordons.insert(node, (cordon, record.hlc().wall))),
            None => drop(self.cordons.remove(&node)),
        }
        let after = self.service(node);
        if before == after {
            return;
        }
        let name = view.others.name(node);
        let text = match after {
            Service::Open => format!("{name} is a place for work again"),
            Service::Cordoned => format!("{name} is cordoned: it takes nothing new"),
            Service::Drained => format!("{name} is drained: what it holds goes to others"),
        };
        ctx.notify(Event::new(EventKind::Cordon, text).about(node));
        self.changes.services.insert(node);
    }

    /// After what an operator may say has changed.
    pub fn review_cordons(&mut self, ctx: &mut Context, view: &View<'_>) {
        for node in self.cordons.keys().copied().collect::<Vec<_>>() {
            self.review_cordon(ctx, view, node);
        }
    }
}
