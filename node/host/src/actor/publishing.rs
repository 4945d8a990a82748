//! Passes the core's routes, components and grants to the subsystems that serve requests.

use super::Actor;
use crate::view;
use orbweave_ingress::RouteTable;
use orbweave_ingress::channels::Routes;
use orbweave_model::uses::Uses;

impl Actor {
    /// Publishes what has changed. A change to a few workloads reads none of the others.
    pub(super) fn publish_changes(&mut self) {
        let (mut changed, now) = (std::mem::take(&mut self.changed_workloads), self.clock.now());
        changed.extend(self.websocket_routes.take_outdated(now));
        if !self.routes_changed && changed.is_empty() {
            return;
        }
        let (node, context, published) = (&self.node, &self.context, self.context.routes.current());
        let channels = context.local_replicas.traffic().channels();
        if std::mem::take(&mut self.routes_changed)
            || !std::ptr::eq(published.isolation(), &**node.isolation())
        {
            context.authorizer.set_components(node.components());
            context.authorizer.set_zone_members(node.zone_members());
            channels.change_routes(|routes| {
                *routes = Routes::default();
                node.workload_names().for_each(|name| self.websocket_routes.update(node, routes, name, now));
                self.websocket_routes.retain(routes);
            });
            context.routes.set(view::route_table(node));
            return context.providers.review(|name| self.granted_resources(name));
        }
        let mut table = RouteTable::clone(&published);
        changed.iter().for_each(|name| view::update_route(node, &mut table, name));
        context.authorizer.add_components(changed.iter().flat_map(|name| node.components_of(name)));
        channels.change_routes(|routes| {
            changed.iter().for_each(|name| self.websocket_routes.update(node, routes, name, now))
        });
        context.routes.set(table.with_initial_sync_complete(node.has_caught_up()));
        changed.iter().for_each(|name| {
            context.providers.review_one(name.as_str(), |name| self.granted_resources(name))
        });
    }

    /// Returns the resources that a workload is allowed to use. A deleted workload keeps its grants until its
    /// last local instance has stopped.
    fn granted_resources(&self, name: &str) -> Option<Uses> {
        let workload = name.parse().ok()?;
        let is_terminating = || {
            let is_deleted = self.node.workload(&workload).is_some_and(|report| report.spec.deleted);
            is_deleted && self.context.local_replicas.select_local_replica(&workload).is_some()
        };
        match self.node.granted_external_resources(&workload) {
            None if is_terminating() => self.context.providers.uses(name),
            uses => uses,
        }
    }
}
