//! What a running node finds of itself: it gathers the facts that [`crate::doctor`] judges, and asks
//! its peers whether they reach it and what time it is there.

pub mod diagnosis;
mod expiry;
pub mod monitor;
mod trust;

use crate::clock::{MeshClock, wall_now};
use crate::doctor::links::{Sight, Sought};
use crate::doctor::{clock, disk, identity, links, mesh, paths, providers, sorted, stores};
use crate::inbox::ActorHandle;
use crate::ingress::Routes;
use crate::journal::{EventLog, Fault};
use crate::peers::network::{self, NetworkHandle, OTHER_MESH};
use crate::peers::query;
use crate::queries::{ProviderQueries, outages};
use crate::secrets::{self, SecretsHandle};
use crate::view;
use expiry::Expiry;
use futures::future::join_all;
use minicbor::{Decode, Encode};
use orbweave_api::backend::StopReasons;
use orbweave_api::event::{Event, EventKind};
use orbweave_api::finding::Finding;
use orbweave_api::types::{NodeSettings, RouteConflict};
use orbweave_api::voters::GroupView;
use orbweave_core::Node;
use orbweave_core::messages::Queue;
use orbweave_core::report::MemberReport;
use orbweave_core::trouble::Trouble;
use orbweave_ingress::frame;
use orbweave_model::{NodeId, Wall};
use orbweave_net::Net;
use orbweave_net::{PeerAddress, REFUSED_BY_PEER, Reach};
use orbweave_state::membership::MemberState;
use orbweave_trust::{Certificate, CertificateError, Strict};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::timeout;

/// How often a node looks whether something new is wrong, to tell it as an event.
const LOOK: Duration = Duration::from_secs(10);
/// Peers that are asked whether they reach this node.
const ASKED_MAX: usize = 8;
/// A peer that turned this node away so long ago may take it now. Peers are dialled more often.
const REFUSALS_COUNT_FOR: Duration = Duration::from_secs(300);
/// They try for three seconds.
const PATIENCE: Duration = Duration::from_secs(6);

/// The sources of the facts that the checks evaluate.
#[derive(Clone)]
pub struct Diagnostics {
    pub actor: ActorHandle,
    pub net: Net,
    pub network: NetworkHandle,
    pub secrets: SecretsHandle,
    pub providers: ProviderQueries,
    pub events: EventLog,
    pub routes: Routes,
    pub clock: MeshClock,
    /// The state directory.
    pub folder: PathBuf,
    pub settings: NodeSettings,
    /// Set while the database rejects writes.
    pub disk_fault: Fault,
    /// Set while the file of emulated links is invalid.
    pub links_fault: Fault,
}

/// What a peer says of this node: whether it reaches it anew, and the time there.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Word {
    #[n(0)]
    wall: Wall,
    #[n(1)]
    address: String,
    #[n(2)]
    udp: bool,
    #[n(3)]
    tcp: bool,
}

/// What is asked of the node between two inputs.
struct Facts {
    troubles: Vec<Trouble>,
    names: BTreeMap<NodeId, String>,
    /// Names and versions of the members that are there.
    versions: Vec<(String, String)>,
    addresses: Vec<SocketAddr>,
    certificate: Option<Result<Certificate, CertificateError>>,
    /// Members that are held for dead, and where they were.
    down: Vec<(NodeId, Vec<SocketAddr>)>,
    /// Members that should be reachable at any time, and their addresses.
    always_connected: BTreeMap<NodeId, Vec<SocketAddr>>,
    /// Satellites, where no station is known.
    stationless: Vec<String>,
    /// The messages that wait here.
    queues: Vec<Queue>,
    is_scheduled: bool,
    groups: Vec<GroupView>,
    stopped: StopReasons,
    expiry: Expiry,
}

impl Facts {
    fn of(node: &Node, now: Wall) -> Self {
        let members = node.members();
        let is_there = |state: MemberState| !matches!(state, MemberState::Down | MemberState::Left);
        let others = || members.iter().filter(|m| m.node != node.id() && is_there(m.state));
        let own = members.iter().find(|member| member.node == node.id());
        let verify = |bytes: &[u8]| Certificate::verify(bytes, node.authority(), now, &Strict);
        let is_missed = |m: &&MemberReport| m.state == MemberState::Down && m.info.left != Some(true);
        let down = members.iter().filter(is_missed);
        let plans = || members.iter().filter(|m| m.info.left != Some(true)).map(|m| (&m.name, &m.info.plan));
        let has_site = plans().any(|(_, plan)| plan.as_ref().is_some_and(|plan| plan.site.is_some()));
        let orbits = plans().filter(|(_, plan)| plan.as_ref().is_some_and(|plan| plan.orbit.is_some()));
        let is_scheduled = node.is_scheduled(node.id());
        let always_connected = members.iter().filter(|m| {
            m.node != node.id() && !is_scheduled && !m.info.is_scheduled() && m.info.left != Some(true)
        });
        Self {
            always_connected: always_connected.map(|m| (m.node, m.info.socket_addresses())).collect(),
            stationless: orbits.filter(|_| !has_site).map(|(name, _)| name.clone()).collect(),
            queues: node.message_queues(),
            is_scheduled,
            expiry: expiry::facts(node, now),
            stopped: view::stop_reasons(node),
            groups: view::groups::monitored(node),
            down: down.map(|m| (m.node, m.info.socket_addresses())).collect(),
            troubles: node.troubles(),
            versions: others().map(|m| (m.name.clone(), m.info.version.clone())).collect(),
            addresses: others().flat_map(|m| m.info.socket_addresses()).collect(),
            certificate: own.map(|own| verify(&own.info.certificate)),
            names: members.into_iter().map(|member| (member.node, member.name)).collect(),
        }
    }

    fn name(&self, node: NodeId) -> String {
        self.names.get(&node).cloned().unwrap_or_else(|| node.short())
    }

    fn sought(&self, peers: impl IntoIterator<Item = (NodeId, Vec<SocketAddr>)>) -> Vec<Sought> {
        let sought = |(node, addresses): (NodeId, Vec<SocketAddr>)| Sought {
            node,
            name: self.name(node),
            addresses: links::public_first(addresses),
        };
        peers.into_iter().map(sought).collect()
    }
}

/// Peers that turned this node away of late, and why.
fn turned_away(handle: &Diagnostics) -> BTreeMap<NodeId, String> {
    let since = wall_now() - REFUSALS_COUNT_FOR;
    let refusals = handle.events.events_that(|e| e.kind == EventKind::PeerRefused && e.at_ms >= since.0);
    let by_peer = |event: Event| Some((event.about?, event.cause?.strip_prefix(REFUSED_BY_PEER)?.to_owned()));
    // A node of another mesh refuses this one regardless of its key.
    refusals.into_iter().filter_map(by_peer).filter(|(_, why)| !why.starts_with(OTHER_MESH)).collect()
}

/// All that a node knows without asking anybody: cheap enough for each `status`.
pub async fn findings(handle: &Diagnostics) -> Vec<Finding> {
    let now = handle.clock.corrected_wall();
    let Some(facts) = handle.actor.ask(move |node| Facts::of(node, now)).await else { return Vec::new() };
    let folder = &handle.folder;
    let mut found: Vec<Finding> = Vec::new();
    let judged = disk::read(folder).ok().map(|disk| disk::judge(folder, disk));
    let mut sought = BTreeMap::new();
    let view = network::paths(&handle.network).await;
    found.extend(diagnosis::findings(&handle.network, &view));
    // `diagnosis` reports these.
    let refused = view.peers.iter().filter(|peer| peer.path.refused_by.is_some());
    let refused: BTreeSet<NodeId> = refused.map(|peer| peer.peer).collect();
    let mut blocked = handle.net.tcp_only();
    blocked.retain(|peer| {
        let is_member = facts.names.contains_key(&peer.node) || handle.network.state.is_configured(peer.node);
        is_member && !handle.net.is_up(peer.node)
    });
    let mut turned_away = turned_away(handle);
    handle.net.peers().iter().for_each(|linked| drop(turned_away.remove(linked)));
    for trouble in &facts.troubles {
        match trouble {
            Trouble::Twin { began } => found.push(identity::twin(*began)),
            Trouble::Disk => {
                let why = handle.disk_fault.get().unwrap_or_default();
                found.extend(disk::store_takes_none(folder, &why, judged.as_ref()));
            }
            Trouble::Clock { ahead_ms } => found.push(clock::off(*ahead_ms)),
            Trouble::ClockDisputed { peer, ahead_ms } => {
                found.push(clock::disputed(&facts.name(*peer), *ahead_ms));
            }
            Trouble::Unreached { sought: unlinked, .. } => sought.extend(unlinked.iter().cloned()),
            // Those that come later bring words of their own.
            _ => {}
        }
    }
    let linked = network::working_peers(&handle.network).len();
    if linked == 0 {
        // The remaining links have no path. The node dials these peers only after the links time out.
        let lost = facts.always_connected.iter().filter(|(node, _)| handle.net.is_up(**node));
        sought.extend(lost.map(|(node, addresses)| (*node, addresses.clone())));
    }
    // Where the cause is known, that is reported instead.
    sought.retain(|node, _| {
        !blocked.iter().any(|peer| peer.node == *node)
            && !turned_away.contains_key(node)
            && !refused.contains(node)
    });
    let named: BTreeSet<NodeId> = sought.keys().copied().collect();
    let unreached = links::unreached_through(&facts.sought(sought), linked, view.network.proxy.as_deref());
    let is_cut_off = linked == 0 && unreached.is_some();
    let blocked = blocked.into_iter().map(|PeerAddress { node, addresses }| (node, addresses));
    found.extend(links::udp_blocked(&facts.sought(blocked)));
    let names: Vec<String> = turned_away.keys().map(|node| facts.name(*node)).collect();
    found.extend(turned_away.values().next().and_then(|why| links::turned_away(&names, why)));
    found.extend(unreached);
    if let (Some(emulated), Some(file)) = (handle.net.emulated(), &handle.settings.links) {
        let members: Vec<&str> = facts.names.values().map(String::as_str).collect();
        found.extend(links::unmet(&emulated.unmet(), &members, file));
        found.extend(handle.links_fault.get().map(|why| links::unread(&why, file)));
    }
    found.extend(trust::expiring(&facts.expiry));
    if !facts.is_scheduled {
        found.extend(trust::secrets(&secrets::last_copies(&handle.secrets)));
    }
    found.extend(mesh::stopped(&facts.stopped));
    found.extend(stores::findings(&facts.groups));
    found.extend(providers::findings(outages::own(&handle.providers, None).await));
    found.extend(links::stationless(&facts.stationless));
    found.extend(mesh::crowded(&facts.queues, facts.is_scheduled));
    // A link to a process that was killed lasts longer than what its watchers make of it.
    // A node that is cut off cannot tell whether the others are down.
    let down = facts.down.iter().filter(|(node, _)| !is_cut_off && !named.contains(node)).cloned();
    found.extend(links::down(&facts.sought(down)));
    found.extend(links::advertised(&handle.net.addresses().borrow(), &facts.addresses));
    found.extend(judged);
    let meminfo = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let offered = handle.settings.capacity.memory_bytes;
    found.extend(disk::memory(&meminfo).map(|memory| disk::judge_memory(memory, offered)));
    found.extend(facts.certificate.as_ref().map(|own| identity::certificate(handle.actor.id(), own, now)));
    found.push(mesh::versions(env!("CARGO_PKG_VERSION"), &facts.versions));
    found.extend(
        handle.routes.current().conflicts().into_iter().map(|c| mesh::conflict(&RouteConflict::from(c))),
    );
    sorted(found)
}

/// The same, and what peers say that are asked now.
pub async fn examined(handle: &Diagnostics) -> Vec<Finding> {
    let asked =
        network::working_peers(&handle.network).into_iter().take(ASKED_MAX).map(|peer| ask(handle, peer));
    let (words, pairs, (), copies, mut failing) = tokio::join!(
        join_all(asked),
        diagnosis::unreachable_pairs(&handle.network),
        handle.network.state.await_first_lookups(),
        secrets::copies(&handle.secrets),
        outages::elsewhere(&handle.providers, None)
    );
    // After the queries, because a path may be found lost while they wait.
    let (mut found, view) = tokio::join!(findings(handle), network::paths(&handle.network));
    found.extend(pairs);
    failing.extend(outages::own(&handle.providers, None).await);
    found.retain(|finding| finding.code != providers::CODE);
    found.extend(providers::findings(failing));
    if handle.actor.ask(|node| node.is_scheduled(node.id())).await == Some(false) {
        found.extend(trust::secrets(&copies));
    }
    let (mut sights, mut clocks, mut silent) = (Vec::new(), Vec::new(), Vec::new());
    for word in words.into_iter().flatten() {
        let (name, ahead_ms, word) = match word {
            Answer::Word(name, ahead_ms, word) => (name, ahead_ms, word),
            Answer::Silence(peer, name) => {
                silent.extend(paths::may_lose_udp(view.to(peer)).then_some(name));
                continue;
            }
        };
        clocks.push((name.clone(), ahead_ms));
        // Whether a stranger reaches a node whose links are emulated says nothing of the network.
        if let Ok(address) = word.address.parse()
            && handle.net.emulated().is_none()
        {
            sights.push(Sight { peer: name, address, reach: Reach { udp: word.udp, tcp: word.tcp } });
        }
    }
    found.extend(links::silent(&silent));
    found.extend(clock::among(&clocks));
    let nat = view.network.nat;
    let own = handle.net.addresses().borrow().clone();
    let advertised: Vec<SocketAddr> =
        handle.network.state.own().advertised.into_iter().flat_map(|name| name.addresses).collect();
    found.extend(paths::without_nat_failures(&mut sights, nat, &own, &advertised));
    found.extend(links::reached(&sights));
    let linked = network::working_peers(&handle.network).len();
    if linked > 0 || found.iter().all(|finding| finding.code != "unreached") {
        found.push(Finding::ok("links", format!("linked members: {linked}")));
    }
    sorted(found)
}

/// What came of a question to a peer, with its name.
enum Answer {
    /// How far this machine's clock is ahead of its own, and what it says.
    Word(String, i64, Word),
    /// Nothing came.
    Silence(NodeId, String),
}

/// Asks a peer. One of an earlier version does not know the question, and gives no answer.
async fn ask(handle: &Diagnostics, peer: NodeId) -> Option<Answer> {
    let known = move |node: &Node| {
        let is_away = !matches!(node.member_state(peer), MemberState::Alive | MemberState::Suspect);
        (node.name(peer), is_away || node.is_scheduled(peer))
    };
    let (name, may_be_silent) = handle.actor.ask(known).await?;
    let Ok(word) = timeout(PATIENCE, ask_whether_reached(&handle.net, peer)).await else {
        return (!may_be_silent).then_some(Answer::Silence(peer, name));
    };
    let (word, way) = (word.ok()?, handle.net.rtt(peer).unwrap_or_default() / 2);
    let ahead = i128::from(wall_now().0) - i128::from((word.wall + way).0);
    Some(Answer::Word(name, i64::try_from(ahead).ok()?, word))
}

/// Answers a member that wants to know whether it can be reached. Only the place where it is linked
/// from is tried, so that nobody is sent anywhere else by it.
pub async fn answer(net: &Net, clock: &MeshClock, peer: NodeId) -> Word {
    // A relayed or TCP link has no address to try, and the response has only the time.
    let (address, Reach { udp, tcp }) = match net.address(peer) {
        Some(address) => (address.to_string(), orbweave_net::reach(address).await),
        None => Default::default(),
    };
    // Last, since its reader compares it with the moment at which it arrives.
    Word { wall: clock.corrected_wall(), address, udp, tcp }
}

/// Tells what is wrong as an event, once each time that it begins.
pub async fn watch(handle: Diagnostics) {
    let mut known = BTreeSet::new();
    loop {
        tokio::select! {
            () = tokio::time::sleep(LOOK) => {}
            () = handle.actor.stopped() => return,
        }
        let mut wrong = findings(&handle).await;
        // Those about stored data and providers have events of their own, each with its workload.
        let has_own_event = |code: &str| code.starts_with(stores::CODE_PREFIX) || code == providers::CODE;
        wrong.retain(|finding| finding.is_wrong() && !has_own_event(&finding.code));
        wrong
            .iter()
            .filter(|finding| !known.contains(&finding.code))
            .for_each(|new| handle.events.found(new));
        known = wrong.into_iter().map(|finding| finding.code).collect();
    }
}

/// Whether a peer reaches this node, by a new connection.
async fn ask_whether_reached(net: &Net, node: NodeId) -> io::Result<Word> {
    let mut recv = query::question(net, node, 5, None).await?;
    frame::read_sole_head("what a peer says of this node", &mut recv, query::REQUEST_BYTES_MAX).await
}
