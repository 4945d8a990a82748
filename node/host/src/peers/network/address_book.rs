//! Tracks the known addresses of peers, and when their DNS names are due for a lookup. Performs no I/O.

use orbweave_input::address::HostPort;
use orbweave_model::NodeId;
use orbweave_model::limit::ADDRESSES_MAX;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// Interval between lookups of an unreachable peer's name.
const RETRY: Duration = Duration::from_secs(5);
/// Number of lookups after which a name from a node record is looked up less often, because the member may be
/// gone permanently.
const QUICK_LOOKUPS: u32 = 12;
const SLOW_RETRY: Duration = Duration::from_secs(30);
/// Maximum number of names that are used from one node record.
const RECORD_NAMES_MAX: usize = 4;

/// The address information from a member's node record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    pub addresses: Vec<String>,
    /// Whether the member is always connected, so that its paths may be probed. A satellite is not.
    pub is_probed: bool,
}

/// An action for the driver after a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Update {
    /// Replace the addresses at which the network layer probes a peer.
    Probe(NodeId, Vec<SocketAddr>),
    /// Report the new addresses of a name to the node, which dials them.
    Found(NodeId, Vec<SocketAddr>),
}

#[derive(Debug, Default)]
pub struct AddressBook {
    peers: BTreeMap<NodeId, Peer>,
}

#[derive(Debug, Default)]
struct Peer {
    configured: Vec<HostPort>,
    member: Option<Member>,
    names: BTreeMap<HostPort, Lookup>,
    /// The addresses in the last [`Update::Probe`].
    probed: Vec<SocketAddr>,
}

#[derive(Debug, Default)]
struct Lookup {
    addresses: Vec<SocketAddr>,
    error: Option<String>,
    is_running: bool,
    finished_at: Option<Instant>,
    /// Lookups since the peer was last reachable.
    attempts: u32,
}

impl AddressBook {
    pub fn new(configured: &BTreeMap<NodeId, Vec<HostPort>>) -> Self {
        let peer = |(node, configured): (&NodeId, &Vec<HostPort>)| {
            let mut peer = Peer { configured: configured.clone(), ..Peer::default() };
            peer.set_member(None);
            (*node, peer)
        };
        Self { peers: configured.iter().map(peer).collect() }
    }

    pub fn has_names(&self) -> bool {
        self.peers.values().any(|peer| !peer.names.is_empty())
    }

    /// Returns the configured names whose last lookup failed, each with its error, and those whose first
    /// lookup has not finished.
    pub fn unresolved(&self) -> Vec<(NodeId, HostPort, Option<String>)> {
        let failed = self.peers.iter().flat_map(|(node, peer)| {
            let error = |name: &HostPort| {
                let lookup = peer.names.get(name)?;
                (lookup.error.is_some() || lookup.finished_at.is_none())
                    .then(|| (*node, name.clone(), lookup.error.clone()))
            };
            peer.configured.iter().filter_map(error).collect::<Vec<_>>()
        });
        failed.collect()
    }

    /// Replaces all node records.
    pub fn set_members(&mut self, mut members: BTreeMap<NodeId, Member>) -> Vec<Update> {
        for node in members.keys() {
            self.peers.entry(*node).or_default();
        }
        let mut updates = Vec::new();
        self.peers.retain(|node, peer| {
            let member = members.remove(node);
            if member != peer.member {
                peer.set_member(member);
                updates.extend(peer.probe_update(*node));
            }
            peer.member.is_some() || !peer.configured.is_empty()
        });
        updates
    }

    /// Marks up to `max` due lookups as running and returns them, the longest overdue first. Each name is
    /// looked up once, and again only while its peer is unreachable.
    pub fn take_due(
        &mut self,
        now: Instant,
        max: usize,
        is_reachable: impl Fn(NodeId) -> bool,
    ) -> Vec<(NodeId, HostPort)> {
        let mut due = Vec::new();
        for (node, peer) in self.peers.iter_mut().filter(|(_, peer)| !peer.names.is_empty()) {
            let is_reachable = is_reachable(*node);
            for (name, lookup) in peer.names.iter_mut().filter(|(_, lookup)| !lookup.is_running) {
                if is_reachable {
                    lookup.attempts = 0;
                }
                let is_configured = peer.configured.contains(name);
                let pause = if is_configured || lookup.attempts < QUICK_LOOKUPS { RETRY } else { SLOW_RETRY };
                if lookup.finished_at.is_none_or(|ended| !is_reachable && now >= ended + pause) {
                    due.push((!is_configured, *node, name, lookup));
                }
            }
        }
        due.sort_by_key(|(is_from_record, _, _, lookup)| (*is_from_record, lookup.finished_at));
        let start = |(_, node, name, lookup): (bool, NodeId, &HostPort, &mut Lookup)| {
            lookup.is_running = true;
            lookup.attempts = lookup.attempts.saturating_add(1);
            (node, name.clone())
        };
        due.into_iter().take(max).map(start).collect()
    }

    /// Records the result of a lookup. A failure keeps the previous addresses.
    pub fn on_resolved(
        &mut self,
        now: Instant,
        node: NodeId,
        name: &HostPort,
        result: Result<Vec<SocketAddr>, String>,
    ) -> Vec<Update> {
        let Some(peer) = self.peers.get_mut(&node) else { return Vec::new() };
        let Some(lookup) = peer.names.get_mut(name) else { return Vec::new() };
        (lookup.is_running, lookup.finished_at) = (false, Some(now));
        lookup.error = result.as_ref().err().cloned();
        let Some(addresses) = result.ok().filter(|found| *found != lookup.addresses) else {
            return Vec::new();
        };
        lookup.addresses.clone_from(&addresses);
        peer.probe_update(node).into_iter().chain([Update::Found(node, addresses)]).collect()
    }
}

impl Peer {
    fn recorded_addresses(&self) -> impl Iterator<Item = HostPort> {
        self.member.iter().flat_map(|member| &member.addresses).filter_map(|entry| entry.parse().ok())
    }

    fn set_member(&mut self, member: Option<Member>) {
        self.member = member;
        let is_name = |target: &HostPort| target.socket().is_none();
        let recorded = self.recorded_addresses().filter(is_name).take(RECORD_NAMES_MAX);
        let names: Vec<HostPort> =
            self.configured.iter().filter(|target| is_name(target)).cloned().chain(recorded).collect();
        self.names.retain(|name, _| names.contains(name));
        for name in names {
            self.names.entry(name).or_default();
        }
    }

    /// Returns an update if the addresses to probe have changed. Resolved names come first, because they are
    /// newer than the record of a peer that moved.
    fn probe_update(&mut self, node: NodeId) -> Option<Update> {
        let mut addresses = Vec::new();
        if self.member.as_ref().is_some_and(|member| member.is_probed) {
            let resolved = self.names.values().flat_map(|lookup| lookup.addresses.iter().copied());
            let literal =
                self.recorded_addresses().chain(self.configured.iter().cloned()).filter_map(|at| at.socket());
            for address in resolved.chain(literal) {
                if addresses.len() < ADDRESSES_MAX && !addresses.contains(&address) {
                    addresses.push(address);
                }
            }
        }
        (addresses != self.probed).then(|| {
            self.probed.clone_from(&addresses);
            Update::Probe(node, addresses)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId([1; 32]);
    const B: NodeId = NodeId([2; 32]);

    fn name() -> HostPort {
        "seed.example:8081".parse().unwrap()
    }

    fn parse_addresses(addresses: &[&str]) -> Vec<SocketAddr> {
        addresses.iter().map(|address| address.parse().unwrap()).collect()
    }

    fn record(addresses: &[&str], is_probed: bool) -> BTreeMap<NodeId, Member> {
        [(A, Member { addresses: addresses.iter().map(ToString::to_string).collect(), is_probed })].into()
    }

    #[test]
    fn a_name_is_resolved_again_only_while_its_peer_is_unreachable() {
        let mut book = AddressBook::new(&[(A, vec![name()])].into());
        let start = Instant::now();
        assert_eq!(book.take_due(start, 8, |_| false), [(A, name())]);
        assert_eq!(book.take_due(start + RETRY, 8, |_| false), [], "the first lookup is still running");
        assert_eq!(book.unresolved(), [(A, name(), None)]);
        let (old, new) = (parse_addresses(&["192.0.2.1:8081"]), parse_addresses(&["192.0.2.77:8081"]));
        assert_eq!(book.on_resolved(start, A, &name(), Ok(old.clone())), [Update::Found(A, old.clone())]);
        assert_eq!(book.take_due(start + RETRY / 2, 8, |_| false), []);
        assert_eq!(book.take_due(start + 100 * RETRY, 8, |_| true), []);
        assert_eq!(book.take_due(start + RETRY, 8, |_| false), [(A, name())]);
        assert_eq!(book.on_resolved(start, A, &name(), Err("no such name".into())), []);
        assert_eq!(book.unresolved(), [(A, name(), Some("no such name".to_owned()))]);
        assert_eq!(book.on_resolved(start, A, &name(), Ok(old)), [], "unchanged addresses cause no dial");
        assert_eq!(book.unresolved(), []);
        assert_eq!(book.on_resolved(start, A, &name(), Ok(new.clone())), [Update::Found(A, new)]);
    }

    #[test]
    fn a_member_is_probed_at_its_resolved_recorded_and_configured_addresses() {
        let mut book = AddressBook::new(&[(A, vec!["192.0.2.9:18081".parse().unwrap()])].into());
        let (now, entries) = (Instant::now(), ["seed.example:8081", "10.0.0.1:8081", "not an address"]);
        let literal = parse_addresses(&["10.0.0.1:8081", "192.0.2.9:18081"]);
        assert_eq!(book.set_members(record(&entries, true)), [Update::Probe(A, literal)]);
        assert_eq!(book.set_members(record(&entries, true)), []);
        assert_eq!(book.take_due(now, 8, |_| true), [(A, name())]);
        let updates = book.on_resolved(now, A, &name(), Ok(parse_addresses(&["192.0.2.1:8081"])));
        assert_eq!(
            updates[0],
            Update::Probe(A, parse_addresses(&["192.0.2.1:8081", "10.0.0.1:8081", "192.0.2.9:18081"]))
        );
        assert_eq!(book.set_members(BTreeMap::new()), [Update::Probe(A, Vec::new())]);
        assert!(!book.has_names());
    }

    #[test]
    fn a_scheduled_member_is_not_probed() {
        let mut book = AddressBook::default();
        assert_eq!(book.set_members(record(&["10.0.0.1:8081"], false)), []);
        assert_eq!(book.set_members(record(&["10.0.0.1:8081"], true)).len(), 1);
        assert_eq!(book.set_members(record(&["10.0.0.1:8081"], false)), [Update::Probe(A, Vec::new())]);
    }

    #[test]
    fn names_in_records_are_limited_and_wait_behind_configured_ones() {
        let mut book = AddressBook::new(&[(B, vec![name()])].into());
        let many: Vec<String> = (0..16).map(|n| format!("n{n}.example:8081")).collect();
        book.set_members(record(&many.iter().map(String::as_str).collect::<Vec<_>>(), true));
        let now = Instant::now();
        assert_eq!(book.take_due(now, 1, |_| false), [(B, name())]);
        assert_eq!(book.take_due(now, 100, |_| false).len(), RECORD_NAMES_MAX);
    }

    #[test]
    fn the_name_of_a_member_that_stays_away_is_resolved_less_often() {
        let mut book = AddressBook::default();
        book.set_members(record(&["seed.example:8081"], true));
        let (start, mut lookups) = (Instant::now(), 0);
        for now in (0..355).map(|second| start + Duration::from_secs(second)) {
            for (node, name) in book.take_due(now, 8, |_| false) {
                book.on_resolved(now, node, &name, Err("no such name".into()));
                lookups += 1;
            }
        }
        assert_eq!(lookups, QUICK_LOOKUPS + 9);
    }
}
