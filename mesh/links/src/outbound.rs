//! Applies link emulation to the outgoing packets of a real node.

use crate::{Care, Class, Emulator, Member, Overhead, Parcel, Plan, Route, Topology};
use orbweave_model::limit::{self, MEMBERS_MAX};
use orbweave_model::{Mono, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

/// Maximum total size of a node's packets in flight, over all of its links. Further packets are dropped, as
/// on a device whose buffers are full.
pub const BYTES_ON_THE_WAY_MAX: u64 = 64 * 1024 * 1024;
/// Maximum number of peer addresses to track. Further addresses are treated as unknown.
const PEER_ADDRESSES_MAX: usize = limit::ADDRESSES_MAX * MEMBERS_MAX;
/// Bytes of QUIC overhead per datagram, excluding the IP and UDP headers. Real packets already include this
/// overhead and the traffic meter adds it again, so it is subtracted from their size first.
const QUIC_OVERHEAD_BYTES: u32 = (Overhead::DATAGRAM - 28) as u32;

/// The emulator's endpoint index for this node. The next index is shared by all unknown peers, and each known
/// member has its own index after that.
const LOCAL_NODE_ENDPOINT_INDEX: u32 = 0;
const UNKNOWN_PEER_ENDPOINT_INDEX: u32 = 1;
const FIRST_MEMBER_ENDPOINT_INDEX: u32 = 2;

/// Delays or drops one node's outgoing packets according to a link plan. This type is sans-IO: the driver
/// passes in each packet that the node sends, and transmits the packets that [`Outbound::poll`] returns.
///
/// The plan identifies links by node, but packets carry addresses; [`Outbound::know`] maps one to the other.
/// A packet to an unknown address uses the default link.
#[derive(Debug)]
pub struct Outbound<P> {
    plan: Plan,
    local_member: Member,
    known_peers: Vec<Member>,
    endpoint_by_address: BTreeMap<SocketAddr, u32>,
    emulator: Emulator<P>,
    routes_valid_until: Option<Mono>,
}

impl<P: Clone> Outbound<P> {
    /// Creates the emulator for node `me`, with no known peers.
    pub fn new(me: Member, plan: Plan, now: Mono) -> Self {
        // Give each node its own random sequence.
        let mut seed = [0; 8];
        seed.copy_from_slice(&me.id.as_bytes()[..8]);
        let seed = plan.seed ^ u64::from_le_bytes(seed);
        let members = Vec::new();
        let (table, routes_valid_until) =
            (RouteTable::from_plan(&plan, &me, &members, now), plan.holds_until(now));
        let mut emulator = Emulator::new(seed, table);
        emulator.links().weather = plan.weather.into();
        Self {
            plan,
            local_member: me,
            known_peers: members,
            endpoint_by_address: BTreeMap::new(),
            emulator,
            routes_valid_until,
        }
    }

    /// Switches to another plan. Packets in flight keep their arrival times.
    pub fn follow(&mut self, plan: Plan, now: Mono) {
        self.plan = plan;
        self.refresh_routes(now);
    }

    /// Registers a peer, with its name if known, and associates `addresses` with it in addition to those
    /// already registered.
    pub fn know(&mut self, node: NodeId, name: Option<&str>, addresses: &[SocketAddr], now: Mono) {
        let known = self.known_peers.iter().position(|known| known.id == node);
        if known.is_none() && self.known_peers.len() >= MEMBERS_MAX {
            return;
        }
        let index = known.unwrap_or_else(|| {
            self.known_peers.push(Member { id: node, name: String::new() });
            self.known_peers.len() - 1
        });
        let new_name = name.filter(|name| *name != self.known_peers[index].name);
        if let Some(name) = new_name {
            self.known_peers[index].name = name.to_owned();
        }
        if known.is_none() || new_name.is_some() {
            self.refresh_routes(now);
        }
        for address in addresses {
            if self.endpoint_by_address.len() < PEER_ADDRESSES_MAX
                || self.endpoint_by_address.contains_key(address)
            {
                self.endpoint_by_address.insert(*address, FIRST_MEMBER_ENDPOINT_INDEX + index as u32);
            }
        }
    }

    /// Returns the names in the plan that match no known node, which may be typos.
    pub fn unmet(&self) -> Vec<String> {
        let is_known = |name: &str| {
            self.known_peers.iter().chain([&self.local_member]).any(|member| member.is_called(name))
        };
        let unknown: BTreeSet<&str> = self.plan.names().filter(|name| !is_known(name)).collect();
        unknown.into_iter().map(str::to_owned).collect()
    }

    /// Queues an outgoing packet.
    pub fn send(&mut self, now: Mono, to: SocketAddr, bytes: u32, packet: P) {
        if self.emulator.bytes_on_the_way() + u64::from(bytes) > BYTES_ON_THE_WAY_MAX {
            return;
        }
        if self.routes_valid_until.is_some_and(|until| until <= now) {
            self.refresh_routes(now);
        }
        let endpoint = self.endpoint_by_address.get(&to).copied().unwrap_or(UNKNOWN_PEER_ENDPOINT_INDEX);
        let bytes = bytes.saturating_sub(QUIC_OVERHEAD_BYTES);
        self.emulator.send(now, Parcel::new(LOCAL_NODE_ENDPOINT_INDEX, endpoint, Care::Lossy, bytes, packet));
    }

    /// Returns the peers whose satellite link is closed at time `now`. This emulates a radio's ability to
    /// report a loss of contact immediately.
    pub fn out_of_contact(&mut self, now: Mono) -> Vec<NodeId> {
        if self.routes_valid_until.is_some_and(|until| until <= now) {
            self.refresh_routes(now);
        }
        let links = self.emulator.links();
        let is_out = |endpoint: u32| {
            let model = links.route(LOCAL_NODE_ENDPOINT_INDEX, endpoint).model;
            model.class == Class::Orbit && !model.is_open(now)
        };
        let members = (FIRST_MEMBER_ENDPOINT_INDEX..).zip(&self.known_peers);
        members.filter(|(endpoint, _)| is_out(*endpoint)).map(|(_, member)| member.id).collect()
    }

    /// Returns the time at which to call [`Outbound::poll`] next.
    pub fn next_due(&self) -> Option<Mono> {
        self.emulator.next_due()
    }

    /// Returns the next packet whose emulated delay has elapsed by `now`.
    pub fn poll(&mut self, now: Mono) -> Option<P> {
        self.emulator.poll(now).map(|parcel| parcel.payload)
    }

    /// Recomputes the route to every peer from the plan.
    fn refresh_routes(&mut self, now: Mono) {
        let table = RouteTable::from_plan(&self.plan, &self.local_member, &self.known_peers, now);
        self.routes_valid_until = self.plan.holds_until(now);
        let links = self.emulator.links();
        links.weather = self.plan.weather.into();
        links.follow(table);
    }
}

/// The routes from this node, indexed by destination endpoint.
#[derive(Debug)]
struct RouteTable(Vec<Route>);

impl RouteTable {
    fn from_plan(plan: &Plan, me: &Member, members: &[Member], now: Mono) -> Self {
        let to = [None, None].into_iter().chain(members.iter().map(Some));
        Self(to.map(|member| plan.route(me, member, now)).collect())
    }
}

impl Topology for RouteTable {
    fn route(&self, _: u32, to: u32) -> Route {
        self.0[to as usize].clone()
    }
}
