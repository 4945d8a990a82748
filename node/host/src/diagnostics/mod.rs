//! Self-diagnosis of a running node. Gathers the facts that [`crate::doctor`] evaluates, and queries peers
//! for their time and for whether they can reach this node.

pub(crate) mod access;
pub mod contacts;
pub(crate) mod copies;
pub(crate) mod databases;
pub mod diagnosis;
mod expiry;
pub mod memory;
pub mod monitor;
mod sites;
mod trust;
mod uplink;

use crate::clock::{MeshClock, wall_now};
use crate::doctor::contacts::unusable_file_finding;
use crate::doctor::links::{Sight, Sought};
use crate::doctor::{
    clock, disk, identity, integrity, links, mesh, messages, paths, providers, sorted, stores, telemetry,
};
use crate::executor::compiling;
use crate::inbox::ActorHandle;
use crate::ingress::{IngressHandle, SharedRouteTable};
use crate::journal::{EventLog, SharedFailureReason};
use crate::peers::network::{self, NetworkHandle, OTHER_MESH_REFUSAL_PREFIX};
use crate::peers::query;
use crate::queries::activity::ActivityQueries;
use crate::queries::{ProviderQueries, outages, plugins};
use crate::secrets::{self, SecretsHandle};
use crate::view;
use expiry::ExpiringCredentials;
use futures::future::join_all;
use minicbor::{Decode, Encode};
use orbweave_api::backend::RevocationStopReasons;
use orbweave_api::event::{NodeEvent, NodeEventKind};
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
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::timeout;

/// Interval at which the node checks for new problems to report as events.
const PROBLEM_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of peers that one `doctor` run uses to test whether this node is reachable.
const PROBE_PEERS_MAX: usize = 8;
/// Time for which the health checks report a connection that a peer refused. Older refusals are ignored,
/// because the peer may accept this node by then. A persistent refusal is still reported, because peers are
/// redialled more often than this.
const CONNECTION_REFUSAL_TTL: Duration = Duration::from_secs(300);
/// Timeout for a peer's response to a reachability probe. It allows for the peer trying to connect to this
/// node for three seconds.
const PROBE_TIMEOUT: Duration = Duration::from_secs(6);

/// Handles to the subsystems from which a running node's health checks gather their inputs.
#[derive(Clone)]
pub struct Diagnostics {
    pub actor: ActorHandle,
    pub net: Net,
    pub network: NetworkHandle,
    pub secrets: SecretsHandle,
    pub certificates: crate::certificates::CertificatesHandle,
    pub providers: ProviderQueries,
    pub databases: orbweave_data::Databases,
    pub activity: ActivityQueries,
    pub policies: crate::policy::Policies,
    pub audit: Arc<crate::audit::AuditLog>,
    pub events: EventLog,
    pub routes: SharedRouteTable,
    pub ingress: IngressHandle,
    pub clock: MeshClock,
    /// The state directory.
    pub state_dir: PathBuf,
    pub settings: NodeSettings,
    /// The shared cell that holds the error message while the node's database rejects writes.
    pub disk_fault: SharedFailureReason,
    /// The shared cell that holds the error message while the link emulation file is invalid.
    pub link_emulation_fault: SharedFailureReason,
    /// The shared cell that holds the error message while the contacts file is invalid.
    pub contacts_file_fault: SharedFailureReason,
    /// The shared cell that holds the error message while logs and events cannot be saved.
    pub journal_fault: SharedFailureReason,
    /// The latest findings of [`memory::monitor`].
    pub memory_findings: Arc<Mutex<Vec<Finding>>>,
}

/// A peer's response to a reachability probe: whether it can open a new connection to this node, and its
/// current time.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct ProbeResponse {
    #[n(0)]
    wall_time: Wall,
    #[n(1)]
    probed_address: String,
    #[n(2)]
    is_udp_reachable: bool,
    #[n(3)]
    is_tcp_reachable: bool,
}

/// A consistent snapshot of the node state that the health checks need.
struct HealthFacts {
    problems: Vec<Trouble>,
    member_names: BTreeMap<NodeId, String>,
    /// Names and versions of the other members that are not down and have not left.
    member_versions: Vec<(String, String)>,
    member_addresses: Vec<SocketAddr>,
    own_certificate: Option<Result<Certificate, CertificateError>>,
    /// Members that have been declared down, and their last known addresses.
    down_members: Vec<(NodeId, Vec<SocketAddr>)>,
    /// Members that should be reachable at any time, and their addresses.
    always_connected_members: BTreeMap<NodeId, Vec<SocketAddr>>,
    /// The names of all satellites, if no ground station is known. Empty if any ground station is known.
    satellites_without_station: Vec<String>,
    /// The message queues on this node.
    message_queues: Vec<Queue>,
    has_scheduled_links: bool,
    voter_groups: Vec<GroupView>,
    workload_stop_reasons: RevocationStopReasons,
    expiring_credentials: ExpiringCredentials,
    contact_findings: Vec<Finding>,
    schedule_findings: Vec<Finding>,
    program_findings: Vec<Finding>,
    access_findings: Vec<Finding>,
    integrity_findings: Vec<Finding>,
    copy_findings: Vec<Finding>,
    zone_findings: Vec<Finding>,
}

impl HealthFacts {
    fn collect(node: &Node, now: Wall) -> Self {
        let members = node.members();
        let is_present = |state: MemberState| !matches!(state, MemberState::Down | MemberState::Left);
        let others = || members.iter().filter(|m| m.node != node.id() && is_present(m.state));
        let own = members.iter().find(|member| member.node == node.id());
        let verify = |bytes: &[u8]| Certificate::verify(bytes, node.authority(), now, &Strict);
        let is_down = |m: &&MemberReport| m.state == MemberState::Down && m.info.left != Some(true);
        let down = members.iter().filter(is_down);
        let plans = || members.iter().filter(|m| m.info.left != Some(true)).map(|m| (&m.name, &m.info.plan));
        let has_site = plans().any(|(_, plan)| plan.as_ref().is_some_and(|plan| plan.site.is_some()));
        let orbits = plans().filter(|(_, plan)| plan.as_ref().is_some_and(|plan| plan.orbit.is_some()));
        let is_scheduled = node.is_scheduled(node.id());
        let always_connected = members.iter().filter(|m| {
            m.node != node.id() && !is_scheduled && !m.info.is_scheduled() && m.info.left != Some(true)
        });
        Self {
            always_connected_members: always_connected.map(|m| (m.node, m.info.socket_addresses())).collect(),
            satellites_without_station: orbits.filter(|_| !has_site).map(|(name, _)| name.clone()).collect(),
            message_queues: node.message_queues(),
            has_scheduled_links: is_scheduled,
            expiring_credentials: expiry::collect_expiring_credentials(node, now),
            workload_stop_reasons: view::revocation_stop_reasons(node),
            voter_groups: sites::without_absent_sites(node, view::groups::monitored_voter_groups(node)),
            down_members: down.map(|m| (m.node, m.info.socket_addresses())).collect(),
            problems: node.troubles(),
            access_findings: access::findings(node, now),
            integrity_findings: [
                integrity::findings(node, now),
                trust::secret_conflict_findings(node),
                Vec::from_iter(clock::future_records(node, now)),
            ]
            .concat(),
            copy_findings: copies::findings(node, now),
            zone_findings: [crate::doctor::zones::findings(node.absent_zones()), sites::findings(node, now)]
                .concat(),
            program_findings: crate::doctor::programs::findings(&node.exiting_programs()),
            contact_findings: contacts::findings(node, &members),
            schedule_findings: crate::schedules::findings(node),
            member_versions: others().map(|m| (m.name.clone(), m.info.version.clone())).collect(),
            member_addresses: others().flat_map(|m| m.info.socket_addresses()).collect(),
            own_certificate: own.map(|own| verify(&own.info.certificate)),
            member_names: members.into_iter().map(|member| (member.node, member.name)).collect(),
        }
    }

    fn member_name(&self, node: NodeId) -> String {
        self.member_names.get(&node).cloned().unwrap_or_else(|| node.short())
    }

    fn describe_peers(&self, peers: impl IntoIterator<Item = (NodeId, Vec<SocketAddr>)>) -> Vec<Sought> {
        let sought = |(node, addresses): (NodeId, Vec<SocketAddr>)| Sought {
            node,
            name: self.member_name(node),
            addresses: links::sort_public_first(addresses),
        };
        peers.into_iter().map(sought).collect()
    }
}

/// Returns the peers that recently refused this node's connections, with their reasons.
fn recent_connection_refusals(handle: &Diagnostics) -> BTreeMap<NodeId, String> {
    let since = wall_now() - CONNECTION_REFUSAL_TTL;
    let refusals =
        handle.events.matching_events(|e| e.kind == NodeEventKind::PeerRefused && e.at_ms >= since.0);
    let by_peer =
        |event: NodeEvent| Some((event.about?, event.cause?.strip_prefix(REFUSED_BY_PEER)?.to_owned()));
    // A node of another mesh refuses this one regardless of its key.
    refusals
        .into_iter()
        .filter_map(by_peer)
        .filter(|(_, why)| !why.starts_with(OTHER_MESH_REFUSAL_PREFIX))
        .collect()
}

/// Runs the health checks that need no queries to peers, and returns their findings. Cheap enough to run for
/// each `orbweave status`.
pub async fn findings(handle: &Diagnostics) -> Vec<Finding> {
    let now = handle.clock.corrected_wall_time();
    let Some(facts) = handle.actor.query_node(move |node| HealthFacts::collect(node, now)).await else {
        return Vec::new();
    };
    let folder = &handle.state_dir;
    let mut found: Vec<Finding> = Vec::new();
    let disk_finding = disk::read(folder).ok().map(|disk| disk::judge(folder, disk));
    let mut sought = BTreeMap::new();
    let view = network::report_paths(&handle.network).await;
    found.extend(diagnosis::findings(&handle.network, &view));
    // `diagnosis` reports these.
    let refused = view.peers.iter().filter(|peer| peer.path.refused_by.is_some());
    let refused: BTreeSet<NodeId> = refused.map(|peer| peer.peer).collect();
    let mut blocked = handle.net.tcp_only();
    blocked.retain(|peer| {
        let is_member =
            facts.member_names.contains_key(&peer.node) || handle.network.state.is_configured_peer(peer.node);
        is_member && !handle.net.is_up(peer.node)
    });
    let mut turned_away = recent_connection_refusals(handle);
    handle.net.peers().iter().for_each(|linked| drop(turned_away.remove(linked)));
    for trouble in &facts.problems {
        match trouble {
            Trouble::Twin { began } => found.push(identity::twin(*began)),
            Trouble::Disk => {
                let why = handle.disk_fault.get().unwrap_or_default();
                found.extend(disk::store_takes_none(folder, &why, disk_finding.as_ref()));
            }
            Trouble::Clock { ahead_ms } => found.push(clock::off(*ahead_ms)),
            Trouble::ClockDisputed { peer, ahead_ms } => {
                found.push(clock::disputed(&facts.member_name(*peer), *ahead_ms));
            }
            Trouble::Unreached { sought: unlinked, .. } => sought.extend(unlinked.iter().cloned()),
            // Variants that are added later provide their own descriptions.
            _ => {}
        }
    }
    let linked = network::peers_with_working_path(&handle.network).len();
    if linked == 0 {
        // The remaining links have no path. The node dials these peers only after the links time out.
        let lost = facts.always_connected_members.iter().filter(|(node, _)| handle.net.is_up(**node));
        sought.extend(lost.map(|(node, addresses)| (*node, addresses.clone())));
    }
    // Where the cause is known, that is reported instead.
    sought.retain(|node, _| {
        !blocked.iter().any(|peer| peer.node == *node)
            && !turned_away.contains_key(node)
            && !refused.contains(node)
    });
    let named: BTreeSet<NodeId> = sought.keys().copied().collect();
    let unreached = links::unreachable_members_finding(
        &facts.describe_peers(sought),
        linked,
        view.network.proxy.as_deref(),
    );
    let is_cut_off = linked == 0 && unreached.is_some();
    let blocked = blocked.into_iter().map(|PeerAddress { node, addresses }| (node, addresses));
    found.extend(links::udp_blocked(&facts.describe_peers(blocked)));
    let names: Vec<String> = turned_away.keys().map(|node| facts.member_name(*node)).collect();
    found.extend(turned_away.values().next().and_then(|why| links::turned_away(&names, why)));
    found.extend(unreached);
    if let (Some(emulated), Some(file)) = (handle.net.emulated(), &handle.settings.links) {
        let members: Vec<&str> = facts.member_names.values().map(String::as_str).collect();
        found.extend(links::unmet(&emulated.unmet(), &members, file));
        found.extend(handle.link_emulation_fault.get().map(|why| links::unread(&why, file)));
    }
    found.extend(trust::expiry_findings(&facts.expiring_credentials));
    if !facts.has_scheduled_links {
        found.extend(trust::secret_findings(&secrets::list_cached_secret_copies(&handle.secrets)));
    }
    found.extend(mesh::workloads_stopped_by_revocation_finding(&facts.workload_stop_reasons));
    found.extend(stores::findings(&facts.voter_groups));
    found.extend(databases::findings(&handle.databases, now));
    found.extend(
        facts.integrity_findings.iter().chain(&facts.schedule_findings).chain(&facts.copy_findings).cloned(),
    );
    found.extend(facts.zone_findings.iter().cloned());
    found.extend(uplink::findings(&handle.network, now).await);
    found.extend(crate::backup::unfinished_restore_finding(folder));
    found.extend(
        orbweave_dir::StateDir::locate(Some(folder.clone()))
            .iter()
            .flat_map(integrity::damaged_file_findings),
    );
    found.extend(providers::findings(outages::local_outages(&handle.providers, None).await));
    found.extend(plugins::findings(&plugins::list_local(&handle.providers).await));
    found.extend(links::stationless(&facts.satellites_without_station));
    found.extend(handle.contacts_file_fault.get().map(|reason| unusable_file_finding(&reason)));
    found.extend(handle.journal_fault.get().map(|why| disk::unsaved_journal(&handle.state_dir, &why)));
    found.extend(facts.contact_findings.iter().chain(&facts.program_findings).cloned());
    found.extend(mesh::crowded(&facts.message_queues, facts.has_scheduled_links));
    found.extend(messages::set_aside(&facts.message_queues));
    let event_time = wall_now();
    found.extend(messages::lost(&handle.events.matching_events(|e| messages::is_recent_loss(e, event_time))));
    // The link to a killed process stays up after the watchers have declared the node down. An isolated node
    // cannot determine whether other members are down.
    let down = facts.down_members.iter().filter(|(node, _)| !is_cut_off && !named.contains(node)).cloned();
    found.extend(links::down(&facts.describe_peers(down)));
    found.extend(links::advertised(&handle.net.watch_addresses().borrow(), &facts.member_addresses));
    found.extend(handle.activity.degraded_workloads().into_iter().map(telemetry::degraded_finding));
    found.extend(telemetry::export_findings(handle.activity.telemetry.sink()));
    found.extend(facts.access_findings.iter().cloned());
    found.extend(handle.policies.deployed_violations().into_iter().map(access::violation_finding));
    found.extend(handle.audit.fault.get().map(access::audit_finding));
    found.extend(disk_finding);
    found.extend(handle.ingress.findings());
    found.extend(handle.certificates.findings().await);
    let offered = handle.settings.capacity.memory_bytes;
    found.extend(orbweave_platform::effective_memory().map(|memory| disk::judge_memory(memory, offered)));
    found.extend(handle.memory_findings.lock().unwrap_or_else(PoisonError::into_inner).iter().cloned());
    let wanted = compiling::concurrent_instances_wanted(&handle.settings.capacity);
    found.extend(disk::address_space_finding(wanted, orbweave_wasm::instances_that_fit(wanted)));
    found
        .extend(facts.own_certificate.as_ref().map(|own| identity::certificate(handle.actor.id(), own, now)));
    found.push(mesh::versions(orbweave_api::version::current(), &facts.member_versions));
    found.extend(
        handle.routes.current().conflicts().into_iter().map(|c| mesh::conflict(&RouteConflict::from(c))),
    );
    sorted(found)
}

/// Runs all health checks, both the local checks and those that query peers, and returns their findings.
pub async fn run_all_checks(handle: &Diagnostics) -> Vec<Finding> {
    let probes = network::peers_with_working_path(&handle.network)
        .into_iter()
        .take(PROBE_PEERS_MAX)
        .map(|peer| request_probe(handle, peer));
    let (outcomes, pairs, (), copies, remote_plugins, mut failing) = tokio::join!(
        join_all(probes),
        diagnosis::find_unreachable_pairs(&handle.network),
        handle.network.state.wait_for_first_lookup_grace_period(),
        secrets::list_secret_copies(&handle.secrets),
        plugins::list_remote(&handle.providers),
        outages::query_remote_outages(&handle.providers, None)
    );
    handle.activity.collect(false).await;
    // After the queries, because a path may be found lost while they wait.
    let (mut found, view) = tokio::join!(findings(handle), network::report_paths(&handle.network));
    found.extend(pairs);
    found.extend(plugins::findings(&remote_plugins));
    failing.extend(outages::local_outages(&handle.providers, None).await);
    found.retain(|finding| finding.code != providers::PROVIDER_FAILING_FINDING_CODE);
    found.extend(providers::findings(failing));
    if handle.actor.query_node(|node| node.is_scheduled(node.id())).await == Some(false) {
        found.extend(trust::secret_findings(&copies));
    }
    let (mut attempts, mut clocks, mut silent) = (Vec::new(), Vec::new(), Vec::new());
    for probed in outcomes.into_iter().flatten() {
        let (name, ahead_ms, probed) = match probed {
            ProbeOutcome::Responded(name, ahead_ms, probed) => (name, ahead_ms, probed),
            ProbeOutcome::TimedOut(peer, name) => {
                silent.extend(paths::is_subject_to_udp_loss(view.path_to(peer)).then_some(name));
                continue;
            }
        };
        clocks.push((name.clone(), ahead_ms));
        // With emulated links, an unauthenticated connection attempt reveals nothing about the network.
        if let Ok(address) = probed.probed_address.parse()
            && handle.net.emulated().is_none()
        {
            attempts.push(Sight {
                peer: name,
                address,
                reach: Reach { udp: probed.is_udp_reachable, tcp: probed.is_tcp_reachable },
            });
        }
    }
    found.extend(links::silent(&silent));
    let stored_time = || clock::behind_stored_time(wall_now(), handle.clock.corrected_wall_time());
    found.extend(clock::among(&clocks).or_else(stored_time));
    let nat = view.network.nat;
    let own = handle.net.watch_addresses().borrow().clone();
    let advertised: Vec<SocketAddr> = handle
        .network
        .state
        .own_addresses()
        .advertised_addresses
        .into_iter()
        .flat_map(|name| name.addresses)
        .collect();
    found.extend(paths::extract_nat_failures(&mut attempts, nat, &own, &advertised));
    found.extend(links::reached(&attempts));
    let linked = network::peers_with_working_path(&handle.network).len();
    if linked > 0 || found.iter().all(|finding| finding.code != "unreached") {
        found.push(Finding::ok("links", format!("linked members: {linked}")));
    }
    sorted(found)
}

/// The outcome of a reachability probe, with the peer's name.
enum ProbeOutcome {
    /// The peer responded. Contains the milliseconds by which this machine's clock is ahead of the peer's,
    /// and the response.
    Responded(String, i64, ProbeResponse),
    /// The peer did not respond in time.
    TimedOut(NodeId, String),
}

/// Requests a reachability probe from a peer. Returns `None` if the request fails, for example because the
/// peer's version does not support it, or if it times out and the peer is expected to be out of contact.
async fn request_probe(handle: &Diagnostics, peer: NodeId) -> Option<ProbeOutcome> {
    let known = move |node: &Node| {
        let is_away = !matches!(node.member_state(peer), MemberState::Alive | MemberState::Suspect);
        (node.name(peer), is_away || node.is_scheduled(peer))
    };
    let (name, may_be_silent) = handle.actor.query_node(known).await?;
    let Ok(response) = timeout(PROBE_TIMEOUT, send_probe_request(&handle.net, peer)).await else {
        return (!may_be_silent).then_some(ProbeOutcome::TimedOut(peer, name));
    };
    let (response, one_way_delay) = (response.ok()?, handle.net.rtt(peer).unwrap_or_default() / 2);
    let ahead = i128::from(wall_now().0) - i128::from((response.wall_time + one_way_delay).0);
    Some(ProbeOutcome::Responded(name, i64::try_from(ahead).ok()?, response))
}

/// Handles a member's request to test whether that member is reachable. Tries only the address from which the
/// member is linked, so that the request cannot direct this node to another host.
pub async fn handle_probe(net: &Net, clock: &MeshClock, peer: NodeId) -> ProbeResponse {
    // A relayed or TCP link has no address to try, and the response has only the time.
    let (address, Reach { udp, tcp }) = match net.address(peer) {
        Some(address) => (address.to_string(), orbweave_net::reach(address).await),
        None => Default::default(),
    };
    // Read the time last, because the receiver compares it with the time of arrival.
    ProbeResponse {
        wall_time: clock.corrected_wall_time(),
        probed_address: address,
        is_udp_reachable: udp,
        is_tcp_reachable: tcp,
    }
}

/// Checks for problems periodically, and records an event each time a problem starts.
pub async fn monitor_problems(handle: Diagnostics) {
    let (mut known, mut known_degraded) = (BTreeSet::new(), BTreeSet::new());
    loop {
        tokio::select! {
            () = tokio::time::sleep(PROBLEM_CHECK_INTERVAL) => {}
            () = handle.actor.wait_until_stopped() => return,
        }
        let degraded = handle.activity.degraded_workloads();
        for (name, evidence) in degraded.iter().filter(|(name, _)| !known_degraded.contains(name)) {
            let mut event = NodeEvent::new(
                wall_now().0,
                handle.actor.id(),
                NodeEventKind::Trouble,
                format!("{name} is degraded"),
            );
            (event.workload, event.cause) = (Some(name.clone()), Some(evidence.to_string()));
            handle.events.push_event(event);
        }
        known_degraded = degraded.into_iter().map(|(name, _)| name).collect();
        let mut problems = findings(&handle).await;
        // Findings about workloads, their data, messages and providers have their own events.
        let has_own_event = |code: &str| {
            code.starts_with(stores::STORE_FINDING_CODE_PREFIX)
                || matches!(code, messages::SET_ASIDE_CODE | messages::LOST_CODE)
                || code == telemetry::DEGRADED_FINDING_CODE
                || code == providers::PROVIDER_FAILING_FINDING_CODE
        };
        problems.retain(|finding| finding.is_wrong() && !has_own_event(&finding.code));
        problems
            .iter()
            .filter(|finding| !known.contains(&finding.code))
            .for_each(|new| handle.events.record_finding(new));
        known = problems.into_iter().map(|finding| finding.code).collect();
    }
}

/// Requests that a peer test whether it can open a new connection to this node.
async fn send_probe_request(net: &Net, node: NodeId) -> io::Result<ProbeResponse> {
    let mut recv = query::send_query(net, node, 5, None).await?;
    frame::read_sole_head("a peer's reachability report", &mut recv, query::REQUEST_BYTES_MAX).await
}
