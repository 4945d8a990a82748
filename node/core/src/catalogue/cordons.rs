//! Resolves conflicting cordon records to determine which nodes are out of service.

use super::Catalogue;
use super::view::CatalogueView;
use crate::context::Context;
use crate::cordon::{Cordon, Service};
use crate::interface::{Event, EventKind};
use orbweave_model::{NodeId, Wall};
use orbweave_state::record::RecordKind;
use orbweave_trust::Roles;

impl Catalogue {
    /// Returns whether a node is open, cordoned or drained.
    pub fn cordon_state(&self, node: NodeId) -> Service {
        self.cordons.get(&node).map_or(Service::Open, |(cordon, _)| cordon.service)
    }

    /// Returns whether a node was drained with its copies of data kept in place.
    pub fn is_drained_keeping_data(&self, node: NodeId) -> bool {
        self.drained_nodes_keeping_data.contains(&node)
    }

    /// Returns the cordon in effect for a node and the time of its record, or `None` if there is no record.
    pub fn cordon(&self, node: NodeId) -> Option<(Cordon, Wall)> {
        self.cordons.get(&node).copied()
    }

    /// Selects the winning cordon record for a node: by highest generation, then HLC, then author.
    pub fn resolve_cordon(&mut self, ctx: &mut Context, view: &CatalogueView<'_>, node: NodeId) {
        let key = node.to_string();
        let best = view
            .record_store
            .rivals(RecordKind::CORDON, &key)
            .filter(|r| view.authority.was_entrusted(&r.id().author, Roles::OPERATE))
            .filter_map(|r| Some((Cordon::decode(r.body()).ok()?, r)))
            .max_by_key(|(cordon, r)| (cordon.generation, r.hlc(), r.id().author));
        if best.is_some_and(|(cordon, r)| {
            cordon.service == Service::Drained && Cordon::has_keep_data_flag(r.body())
        }) {
            self.drained_nodes_keeping_data.insert(node);
        } else {
            self.drained_nodes_keeping_data.remove(&node);
        }
        let before = self.cordon_state(node);
        match best {
            Some((cordon, record)) => drop(self.cordons.insert(node, (cordon, record.hlc().wall))),
            None => drop(self.cordons.remove(&node)),
        }
        let after = self.cordon_state(node);
        if before == after {
            return;
        }
        let name = view.node_names.name(node);
        let text = match after {
            Service::Open => format!("{name} is uncordoned: it accepts new work again"),
            Service::Cordoned => format!("{name} is cordoned: it accepts no new work"),
            Service::Drained => format!("{name} is drained: its work moves to other nodes"),
        };
        ctx.emit_event(Event::new(EventKind::Cordon, text).about(node));
        self.changes.nodes_with_changed_cordon.insert(node);
    }

    /// Re-evaluates all cordons. Called when operator permissions change.
    pub fn resolve_all_cordons(&mut self, ctx: &mut Context, view: &CatalogueView<'_>) {
        for node in self.cordons.keys().copied().collect::<Vec<_>>() {
            self.resolve_cordon(ctx, view, node);
        }
    }
}
