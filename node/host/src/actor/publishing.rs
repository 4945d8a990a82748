//! Passes the core's routes, components and grants to the subsystems that serve requests.

use super::Actor;
use crate::view;
use orbweave_core::Node;
use orbweave_ingress::RouteTable;
use orbweave_ingress::channels::{ALL_OTHER_ZONES, Routes, WebSocketRoute};
use orbweave_model::WorkloadName;
use orbweave_model::uses::Uses;

impl Actor {
    /// Publishes what has changed. A change to a few workloads reads none of the others.
    pub(super) fn publish_changes(&mut self) {
        let changed = std::mem::take(&mut self.changed_workloads);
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
                node.workload_names().for_each(|name| update_websocket_route(node, routes, name));
            });
            context.routes.set(view::route_table(node));
            return context.providers.review(|name| self.granted_resources(name));
        }
        let mut table = RouteTable::clone(&published);
        changed.iter().for_each(|name| view::update_route(node, &mut table, name));
        context.authorizer.add_components(changed.iter().flat_map(|name| node.components_of(name)));
        channels.change_routes(|routes| {
            changed.iter().for_each(|name| update_websocket_route(node, routes, name))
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

fn update_websocket_route(node: &Node, routes: &mut Routes, name: &WorkloadName) {
    let is_public = || node.permitted_routes(name).iter().any(|rule| !rule.is_internal);
    let Some(settings) = node.websockets_of(name).filter(|_| is_public()) else {
        routes.remove_mut(name);
        if node.may_handle_websocket_events(name) {
            routes.insert_mut(name.clone(), WebSocketRoute { is_closed: true, ..Default::default() }.into());
        }
        return;
    };
    let uplinks = node.push_uplinks(name);
    let route = WebSocketRoute {
        is_closed: false,
        message_bytes_max: settings.message_bytes_max as usize,
        connections_per_client_max: settings.connections_per_client_max as usize,
        origins: settings.origins.clone(),
        own_zone: node.zone().to_owned(),
        nodes: node.pushing_nodes(name),
        carrier: uplinks.iter().flatten().next().copied().filter(|_| node.do_leaves_send_pushes(name)),
        zones: match uplinks {
            Some(uplinks) => [(ALL_OTHER_ZONES.to_owned(), uplinks)].into(),
            None => node.pushing_zones(name),
        },
        leaves: node.pushing_leaves(name).collect(),
    };
    routes.insert_mut(name.clone(), route.into());
}
