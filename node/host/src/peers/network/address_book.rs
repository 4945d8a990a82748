//! Tracks the known addresses of peers, and when their DNS names are due for a lookup. Performs no I/O.

use orbweave_input::address::HostPort;
use orbweave_model::NodeId;
use orbweave_model::limit::ADDRESSES_MAX;
use orbweave_net::traversal::stands_for_name;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// Interval between DNS lookups of an unreachable peer's name.
const LOOKUP_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Number of DNS lookups at the normal retry interval for an unreachable member. Later lookups are less
/// frequent, because the member may be gone permanently.
const FAST_LOOKUP_ATTEMPTS_MAX: u32 = 12;
const SLOW_LOOKUP_RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// Maximum number of DNS names that are used from the addresses in one member's node record.
const DNS_NAMES_PER_NODE_RECORD_MAX: usize = 4;

/// The address information from a member's node record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    pub addresses: Vec<String>,
    /// Whether this node may probe the member's addresses. `false` if either node is on scheduled links, such
    /// as a satellite.
    pub may_probe: bool,
}

/// An action that the driver must take after a peer's addresses have changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AddressUpdate {
    /// Replace the addresses at which the network layer probes a peer.
    SetProbeAddresses(NodeId, Vec<SocketAddr>),
    /// Report the newly resolved addresses of a peer's DNS name to the node, which dials them.
    ReportResolvedAddresses(NodeId, Vec<SocketAddr>),
}

#[derive(Debug, Default)]
pub struct AddressBook {
    peers: BTreeMap<NodeId, PeerAddressState>,
}

#[derive(Debug, Default)]
struct PeerAddressState {
    configured_addresses: Vec<HostPort>,
    member_record: Option<Member>,
    lookup_by_name: BTreeMap<HostPort, DnsLookup>,
    /// The addresses in the last [`AddressUpdate::SetProbeAddresses`] for this peer.
    probed_addresses: Vec<SocketAddr>,
}

#[derive(Debug, Default)]
struct DnsLookup {
    addresses: Vec<SocketAddr>,
    error: Option<String>,
    is_running: bool,
    finished_at: Option<Instant>,
    /// Number of DNS lookups since the peer was last reachable.
    attempt_count: u32,
}

impl AddressBook {
    pub fn new(configured: &BTreeMap<NodeId, Vec<HostPort>>) -> Self {
        let peer = |(node, configured): (&NodeId, &Vec<HostPort>)| {
            let mut peer =
                PeerAddressState { configured_addresses: configured.clone(), ..PeerAddressState::default() };
            peer.set_member(None);
            (*node, peer)
        };
        Self { peers: configured.iter().map(peer).collect() }
    }

    pub fn has_dns_names(&self) -> bool {
        self.peers.values().any(|peer| !peer.lookup_by_name.is_empty())
    }

    /// Returns the configured DNS names that are not resolved. Each comes with the error of its last lookup,
    /// or `None` if its first lookup is still running.
    pub fn unresolved_names(&self) -> Vec<(NodeId, HostPort, Option<String>)> {
        let failed = self.peers.iter().flat_map(|(node, peer)| {
            let error = |name: &HostPort| {
                let lookup = peer.lookup_by_name.get(name)?;
                (lookup.error.is_some() || lookup.finished_at.is_none())
                    .then(|| (*node, name.clone(), lookup.error.clone()))
            };
            peer.configured_addresses.iter().filter_map(error).collect::<Vec<_>>()
        });
        failed.collect()
    }

    /// Replaces the address information from all members' node records, and returns the resulting actions.
    pub fn set_members(&mut self, mut members: BTreeMap<NodeId, Member>) -> Vec<AddressUpdate> {
        for node in members.keys() {
            self.peers.entry(*node).or_default();
        }
        let mut updates = Vec::new();
        self.peers.retain(|node, peer| {
            let member = members.remove(node);
            if member != peer.member_record {
                peer.set_member(member);
                updates.extend(peer.refresh_addresses_to_probe(*node));
            }
            peer.member_record.is_some() || !peer.configured_addresses.is_empty()
        });
        updates
    }

    /// Marks up to `max` due DNS lookups as running and returns them, the longest overdue first. Each name is
    /// looked up once, and again only while its peer is unreachable.
    pub fn take_due_lookups(
        &mut self,
        now: Instant,
        max: usize,
        is_reachable: impl Fn(NodeId) -> bool,
    ) -> Vec<(NodeId, HostPort)> {
        let mut due = Vec::new();
        for (node, peer) in self.peers.iter_mut().filter(|(_, peer)| !peer.lookup_by_name.is_empty()) {
            let is_reachable = is_reachable(*node);
            for (name, lookup) in peer.lookup_by_name.iter_mut().filter(|(_, lookup)| !lookup.is_running) {
                if is_reachable {
                    lookup.attempt_count = 0;
                }
                let is_configured = peer.configured_addresses.contains(name);
                let pause = if is_configured || lookup.attempt_count < FAST_LOOKUP_ATTEMPTS_MAX {
                    LOOKUP_RETRY_INTERVAL
                } else {
                    SLOW_LOOKUP_RETRY_INTERVAL
                };
                if lookup.finished_at.is_none_or(|ended| !is_reachable && now >= ended + pause) {
                    due.push((!is_configured, *node, name, lookup));
                }
            }
        }
        due.sort_by_key(|(is_from_record, _, _, lookup)| (*is_from_record, lookup.finished_at));
        let start = |(_, node, name, lookup): (bool, NodeId, &HostPort, &mut DnsLookup)| {
            lookup.is_running = true;
            lookup.attempt_count = lookup.attempt_count.saturating_add(1);
            (node, name.clone())
        };
        due.into_iter().take(max).map(start).collect()
    }

    /// Records the result of a DNS lookup, and returns the resulting actions. If the lookup failed, the
    /// previous addresses are kept.
    pub fn on_resolved(
        &mut self,
        now: Instant,
        node: NodeId,
        name: &HostPort,
        mut result: Result<Vec<SocketAddr>, String>,
    ) -> Vec<AddressUpdate> {
        let Some(peer) = self.peers.get_mut(&node) else { return Vec::new() };
        let Some(lookup) = peer.lookup_by_name.get_mut(name) else { return Vec::new() };
        (lookup.is_running, lookup.finished_at) = (false, Some(now));
        lookup.error = result.as_ref().err().cloned();
        if let Ok(found) = &mut result
            && found.iter().any(|address| stands_for_name(*address))
        {
            lookup.error = Some("this machine's lookup failed, so the name is left to the proxy".to_owned());
            found.extend(lookup.addresses.iter().filter(|address| !stands_for_name(**address)));
        }
        let Some(addresses) = result.ok().filter(|found| *found != lookup.addresses) else {
            return Vec::new();
        };
        lookup.addresses.clone_from(&addresses);
        peer.refresh_addresses_to_probe(node)
            .into_iter()
            .chain([AddressUpdate::ReportResolvedAddresses(node, addresses)])
            .collect()
    }
}

impl PeerAddressState {
    fn addresses_from_node_record(&self) -> impl Iterator<Item = HostPort> {
        self.member_record.iter().flat_map(|member| &member.addresses).filter_map(|entry| entry.parse().ok())
    }

    fn set_member(&mut self, member: Option<Member>) {
        self.member_record = member;
        let is_name = |target: &HostPort| target.socket_addr().is_none();
        let recorded = self.addresses_from_node_record().filter(is_name).take(DNS_NAMES_PER_NODE_RECORD_MAX);
        let names: Vec<HostPort> = self
            .configured_addresses
            .iter()
            .filter(|target| is_name(target))
            .cloned()
            .chain(recorded)
            .collect();
        self.lookup_by_name.retain(|name, _| names.contains(name));
        for name in names {
            self.lookup_by_name.entry(name).or_default();
        }
    }

    /// Returns an update if the addresses to probe have changed. Addresses resolved from DNS come first,
    /// because they are newer than the node record of a peer that has moved.
    fn refresh_addresses_to_probe(&mut self, node: NodeId) -> Option<AddressUpdate> {
        let mut addresses = Vec::new();
        if self.member_record.as_ref().is_some_and(|member| member.may_probe) {
            let resolved = self.lookup_by_name.values().flat_map(|lookup| lookup.addresses.iter().copied());
            let literal = self
                .addresses_from_node_record()
                .chain(self.configured_addresses.iter().cloned())
                .filter_map(|at| at.socket_addr());
            for address in resolved.chain(literal) {
                if addresses.len() < ADDRESSES_MAX && !addresses.contains(&address) {
                    addresses.push(address);
                }
            }
        }
        (addresses != self.probed_addresses).then(|| {
            self.probed_addresses.clone_from(&addresses);
            AddressUpdate::SetProbeAddresses(node, addresses)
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

    #[test]
    fn a_name_that_is_left_to_the_proxy_keeps_its_addresses_and_is_reported() {
        let (mut book, now) = (AddressBook::new(&[(A, vec![name()])].into()), Instant::now());
        book.on_resolved(now, A, &name(), Ok(parse_addresses(&["192.0.2.1:8081"])));
        let updates = book.on_resolved(now, A, &name(), Ok(parse_addresses(&["[100:0:0:1::7]:8081"])));
        let both = parse_addresses(&["[100:0:0:1::7]:8081", "192.0.2.1:8081"]);
        assert_eq!(updates, [AddressUpdate::ReportResolvedAddresses(A, both)]);
        assert_eq!(book.unresolved_names().len(), 1);
    }

    fn record(addresses: &[&str], is_probed: bool) -> BTreeMap<NodeId, Member> {
        [(A, Member { addresses: addresses.iter().map(ToString::to_string).collect(), may_probe: is_probed })]
            .into()
    }

    #[test]
    fn a_name_is_resolved_again_only_while_its_peer_is_unreachable() {
        let mut book = AddressBook::new(&[(A, vec![name()])].into());
        let start = Instant::now();
        assert_eq!(book.take_due_lookups(start, 8, |_| false), [(A, name())]);
        assert_eq!(
            book.take_due_lookups(start + LOOKUP_RETRY_INTERVAL, 8, |_| false),
            [],
            "the first lookup is still running"
        );
        assert_eq!(book.unresolved_names(), [(A, name(), None)]);
        let (old, new) = (parse_addresses(&["192.0.2.1:8081"]), parse_addresses(&["192.0.2.77:8081"]));
        assert_eq!(
            book.on_resolved(start, A, &name(), Ok(old.clone())),
            [AddressUpdate::ReportResolvedAddresses(A, old.clone())]
        );
        assert_eq!(book.take_due_lookups(start + LOOKUP_RETRY_INTERVAL / 2, 8, |_| false), []);
        assert_eq!(book.take_due_lookups(start + 100 * LOOKUP_RETRY_INTERVAL, 8, |_| true), []);
        assert_eq!(book.take_due_lookups(start + LOOKUP_RETRY_INTERVAL, 8, |_| false), [(A, name())]);
        assert_eq!(book.on_resolved(start, A, &name(), Err("no such name".into())), []);
        assert_eq!(book.unresolved_names(), [(A, name(), Some("no such name".to_owned()))]);
        assert_eq!(book.on_resolved(start, A, &name(), Ok(old)), [], "unchanged addresses cause no dial");
        assert_eq!(book.unresolved_names(), []);
        assert_eq!(
            book.on_resolved(start, A, &name(), Ok(new.clone())),
            [AddressUpdate::ReportResolvedAddresses(A, new)]
        );
    }

    #[test]
    fn a_member_is_probed_at_its_resolved_recorded_and_configured_addresses() {
        let mut book = AddressBook::new(&[(A, vec!["192.0.2.9:18081".parse().unwrap()])].into());
        let (now, entries) = (Instant::now(), ["seed.example:8081", "10.0.0.1:8081", "not an address"]);
        let literal = parse_addresses(&["10.0.0.1:8081", "192.0.2.9:18081"]);
        assert_eq!(book.set_members(record(&entries, true)), [AddressUpdate::SetProbeAddresses(A, literal)]);
        assert_eq!(book.set_members(record(&entries, true)), []);
        assert_eq!(book.take_due_lookups(now, 8, |_| true), [(A, name())]);
        let updates = book.on_resolved(now, A, &name(), Ok(parse_addresses(&["192.0.2.1:8081"])));
        assert_eq!(
            updates[0],
            AddressUpdate::SetProbeAddresses(
                A,
                parse_addresses(&["192.0.2.1:8081", "10.0.0.1:8081", "192.0.2.9:18081"])
            )
        );
        assert_eq!(book.set_members(BTreeMap::new()), [AddressUpdate::SetProbeAddresses(A, Vec::new())]);
        assert!(!book.has_dns_names());
    }

    #[test]
    fn a_scheduled_member_is_not_probed() {
        let mut book = AddressBook::default();
        assert_eq!(book.set_members(record(&["10.0.0.1:8081"], false)), []);
        assert_eq!(book.set_members(record(&["10.0.0.1:8081"], true)).len(), 1);
        assert_eq!(
            book.set_members(record(&["10.0.0.1:8081"], false)),
            [AddressUpdate::SetProbeAddresses(A, Vec::new())]
        );
    }

    #[test]
    fn names_in_records_are_limited_and_wait_behind_configured_ones() {
        let mut book = AddressBook::new(&[(B, vec![name()])].into());
        let many: Vec<String> = (0..16).map(|n| format!("n{n}.example:8081")).collect();
        book.set_members(record(&many.iter().map(String::as_str).collect::<Vec<_>>(), true));
        let now = Instant::now();
        assert_eq!(book.take_due_lookups(now, 1, |_| false), [(B, name())]);
        assert_eq!(book.take_due_lookups(now, 100, |_| false).len(), DNS_NAMES_PER_NODE_RECORD_MAX);
    }

    #[test]
    fn the_name_of_a_member_that_stays_away_is_resolved_less_often() {
        let mut book = AddressBook::default();
        book.set_members(record(&["seed.example:8081"], true));
        let (start, mut lookups) = (Instant::now(), 0);
        for now in (0..355).map(|second| start + Duration::from_secs(second)) {
            for (node, name) in book.take_due_lookups(now, 8, |_| false) {
                book.on_resolved(now, node, &name, Err("no such name".into()));
                lookups += 1;
            }
        }
        assert_eq!(lookups, FAST_LOOKUP_ATTEMPTS_MAX + 9);
    }
}
