//! Derives the routes of WebSocket services, and the paths of their pushes, from the core's state.

use orbweave_core::Node;
use orbweave_ingress::channels::{ALL_OTHER_ZONES, Routes, WebSocketRoute};
use orbweave_model::{Mono, WorkloadName};
use std::collections::BTreeMap;
use std::time::Duration;

/// Time for which pushes from leaves take both paths after a change, because the zones learn of it one by one.
const OVERLAP_TIME: Duration = Duration::from_secs(60);

/// Remembers for each service whether leaves send their pushes to a carrier, or hubs subscribe at the leaves.
#[derive(Default)]
pub(super) struct WebSocketRoutes {
    do_leaves_send: BTreeMap<WorkloadName, bool>,
    overlap_ends: BTreeMap<WorkloadName, Mono>,
}

impl WebSocketRoutes {
    pub fn update(&mut self, node: &Node, routes: &mut Routes, name: &WorkloadName, now: Mono) {
        let is_public = || node.permitted_routes(name).iter().any(|rule| !rule.is_internal);
        let Some(settings) = node.websockets_of(name).filter(|_| is_public()) else {
            self.do_leaves_send.remove(name);
            routes.remove_mut(name);
            if node.may_handle_websocket_events(name) {
                routes.insert_mut(
                    name.clone(),
                    WebSocketRoute { is_closed: true, ..Default::default() }.into(),
                );
            }
            return;
        };
        let paths = self.paths(name, node.do_leaves_send_pushes(name), now);
        let uplinks = node.push_uplinks(name);
        let route = WebSocketRoute {
            is_closed: false,
            message_bytes_max: settings.message_bytes_max as usize,
            connections_per_client_max: settings.connections_per_client_max as usize,
            origins: settings.origins.clone(),
            own_zone: node.zone().to_owned(),
            nodes: node.pushing_nodes(name, paths.contains(&true)),
            carrier: uplinks.iter().flatten().next().copied().filter(|_| paths.contains(&true)),
            zones: match uplinks {
                Some(uplinks) => [(ALL_OTHER_ZONES.to_owned(), uplinks)].into(),
                None => paths.iter().flat_map(|is_sent| node.pushing_zones(name, *is_sent)).collect(),
            },
            has_both_paths: paths.len() > 1,
            leaves: node.pushing_leaves(name).collect(),
        };
        routes.insert_mut(name.clone(), route.into());
    }

    /// Forgets the services that have no route.
    pub fn retain(&mut self, routes: &Routes) {
        self.do_leaves_send.retain(|name, _| routes.contains_key(name));
    }

    /// Returns the services that need an update, because their earlier path has ended.
    pub fn take_outdated(&mut self, now: Mono) -> impl Iterator<Item = WorkloadName> {
        self.overlap_ends.extract_if(.., move |_, end| *end <= now).map(|(name, _)| name)
    }

    /// Returns the values of `do_leaves_send` whose paths are in use.
    fn paths(&mut self, name: &WorkloadName, do_leaves_send: bool, now: Mono) -> Vec<bool> {
        if self.do_leaves_send.insert(name.clone(), do_leaves_send) == Some(!do_leaves_send) {
            self.overlap_ends.insert(name.clone(), now + OVERLAP_TIME);
        }
        if self.overlap_ends.contains_key(name) { vec![false, true] } else { vec![do_leaves_send] }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_paths_are_used_only_for_a_while_after_a_change() {
        let (mut routes, name) = (WebSocketRoutes::default(), "chat".parse::<WorkloadName>().unwrap());
        assert_eq!(routes.paths(&name, true, Mono(0)), [true]);
        assert_eq!(routes.paths(&name, false, Mono(0)), [false, true]);
        assert_eq!(routes.take_outdated(Mono(0) + OVERLAP_TIME / 2).count(), 0);
        assert_eq!(routes.paths(&name, false, Mono(0) + OVERLAP_TIME / 2), [false, true]);
        assert_eq!(routes.take_outdated(Mono(0) + OVERLAP_TIME).count(), 1);
        assert_eq!(routes.paths(&name, false, Mono(0) + OVERLAP_TIME), [false]);
    }
}
