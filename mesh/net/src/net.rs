//! The [`Net`] handle, and the startup of its background tasks.

mod addresses;
mod components;
mod dial;
mod dispatch;
mod introduction;
mod leaves;
mod linking;
mod path_task;
mod sessions;
mod tunnel_listener;

pub use components::{ComponentFetch, ExpectedComponent};

use crate::blob::{BlobPieces, BlobStore, SliceOutcome};
use crate::counters::{AtomicCounters, increment};
use crate::discovery::{self, Discovery};
use crate::emulated::EmulatedLinks;
use crate::hello::{LocalHelloInfo, PeerFeatures, close};
use crate::limit::{EVENTS_MAX, HANDSHAKES_MAX, LINKS_MAX, PATH_LINGER_AFTER_LINK_CLOSE, SHUTDOWN_GRACE};
use crate::link::{self, LinkTable, open_stream};
use crate::reach::TcpOnlyPeers;
use crate::socket::{MultipathSocket, bind_udp};
use crate::tls::{self, TlsConfigs};
use crate::traversal::{Options, PathKind, Reason, Report};
use crate::{
    Counters, FetchError, Gate, NetConfig, NetError, NetEvent, PeerAddress, RecvStream, SendStream,
    StreamKind, endpoint, tunnel,
};
use addresses::OwnAddresses;
use bytes::Bytes;
use dial::AllowedDialPaths;
use futures::Stream;
use orbweave_model::limit::{ADDRESSES_MAX, DATAGRAM_BYTES_MAX};
use orbweave_model::{Hash, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::ops::Range;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::{Notify, Semaphore, mpsc, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// Maximum number of attempts to find a port that is free on both UDP and TCP, when listening on port 0.
const FREE_PORT_ATTEMPTS_MAX: u32 = 32;

/// A handle to a node's network. Clones refer to the same network, which runs until [`Net::shutdown`].
#[derive(Clone)]
pub struct Net {
    shared: Arc<SharedNetState>,
}

/// State shared by the network's tasks.
pub(crate) struct SharedNetState {
    pub(crate) node_id: NodeId,
    pub(crate) local_hello_info: LocalHelloInfo,
    is_in_leaf: AtomicBool,
    has_dialled_a_link: AtomicBool,
    pub(crate) options: Options,
    pub(crate) authorizer: Arc<dyn Gate>,
    pub(crate) tls: TlsConfigs,
    pub(crate) socket: Arc<MultipathSocket>,
    pub(crate) endpoint: quinn::Endpoint,
    pub(crate) own_addresses: OwnAddresses,
    /// The published addresses of members that are not on scheduled links.
    peer_addresses: Mutex<BTreeMap<NodeId, Vec<SocketAddr>>>,
    /// Notified when a relayed route to a peer may have been found, to wake the dials that wait for one.
    pub(crate) relay_route_found: Notify,
    pub(crate) links: LinkTable,
    pub(crate) events: mpsc::Sender<NetEvent>,
    pub(crate) discovery: discovery::DiscoveryHandle,
    pub(crate) blobs: BlobStore,
    components: components::ComponentTransfers,
    pub(crate) counters: Arc<AtomicCounters>,
    pub(crate) peers_being_dialled: Mutex<BTreeSet<NodeId>>,
    pub(crate) tcp_only_peers: TcpOnlyPeers,
    pub(crate) stop_token: CancellationToken,
    session_handler: OnceLock<Weak<dyn crate::session::SessionHandler>>,
    relayed_session_permits: Arc<Semaphore>,
}

impl SharedNetState {
    /// Runs a task until it ends or the network stops.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        tokio::spawn(self.stop_token.clone().run_until_cancelled_owned(task));
    }

    pub(crate) fn peer_addresses(&self, peer: NodeId) -> Option<Vec<SocketAddr>> {
        self.peer_addresses.lock().unwrap_or_else(PoisonError::into_inner).get(&peer).cloned()
    }
}

impl Net {
    /// Opens the blob store, binds the ports and starts the tasks.
    pub async fn start(config: NetConfig) -> Result<(Net, mpsc::Receiver<NetEvent>), NetError> {
        Self::start_with_options(config, Options::default()).await
    }

    /// Starts the network like [`Net::start`], but over emulated links. libp2p then carries no traffic,
    /// because its packets would bypass the emulation.
    pub async fn start_over(
        links: EmulatedLinks,
        config: NetConfig,
    ) -> Result<(Net, mpsc::Receiver<NetEvent>), NetError> {
        Self::start_with_options(config, Options { emulated_links: Some(links), ..Options::default() }).await
    }

    /// Starts the network like [`Net::start`], with additional options.
    #[doc(hidden)]
    pub async fn start_with_options(
        config: NetConfig,
        options: Options,
    ) -> Result<(Net, mpsc::Receiver<NetEvent>), NetError> {
        tls::install_crypto_provider();
        let is_real = options.emulated_links.is_none();
        let config = NetConfig { mdns: config.mdns && is_real, gossip: config.gossip && is_real, ..config };
        let counts = Arc::new(AtomicCounters::default());
        let stop = CancellationToken::new();
        let (events, receiver) = mpsc::channel(EVENTS_MAX);
        let (tunnels, from_mesh_port) = mpsc::channel(HANDSHAKES_MAX);
        let (udp, address, discovery) = bind_udp_and_tcp(
            &config,
            (&events, &tunnels),
            &counts,
            &stop,
            crate::limit::TcpLimits::within(options.tcp_connections_max),
        )?;
        let fallback_port = options.fallback_port.filter(|port| *port != address.port());
        let fallback = fallback_port.map(|port| {
            let address = SocketAddr::new(address.ip(), port);
            tunnel::listen(address).map_err(|source| NetError::Listen { address, transport: "tcp", source })
        });
        let fallback = fallback.transpose()?;
        // After the ports are bound, because the directory counts as a sign that the node has run before.
        let blobs = BlobStore::open(&config.blob_dir, Arc::clone(&counts)).await?;
        let features = (!options.is_on_scheduled_links).then(|| local_features(&config, &options));
        let me = LocalHelloInfo {
            boot_id: endpoint::random_u64(),
            listen_port: address.port(),
            own_features: features,
        };
        let paths = orbweave_paths::Config {
            node_key: config.secret.clone(),
            boot_id: me.boot_id,
            rng_seed: endpoint::random_seed(),
            relay_bytes_per_s: options.relay_bytes_per_s,
        };
        let socket = endpoint::wrap_udp_socket(udp, paths, options.emulated_links.as_ref())
            .map_err(|source| NetError::Listen { address, transport: "udp", source })?;
        let tls = TlsConfigs::new(&config.secret)?;
        let shared = Arc::new(SharedNetState {
            node_id: config.secret.node_id(),
            local_hello_info: me,
            is_in_leaf: options.is_leaf.into(),
            has_dialled_a_link: false.into(),
            options,
            authorizer: config.gate,
            endpoint: endpoint::create_server_endpoint(&config.secret, &tls, &socket)?,
            tls,
            socket,
            own_addresses: OwnAddresses::new(address, fallback_port),
            peer_addresses: Mutex::default(),
            relay_route_found: Notify::new(),
            links: LinkTable::default(),
            events,
            discovery: discovery.spawn(),
            blobs,
            components: components::ComponentTransfers::new(&config.blob_dir),
            counters: counts,
            peers_being_dialled: Mutex::default(),
            tcp_only_peers: TcpOnlyPeers::default(),
            stop_token: stop,
            session_handler: OnceLock::new(),
            relayed_session_permits: Arc::new(Semaphore::new(crate::limit::RELAYED_SESSIONS_MAX)),
        });
        addresses::refresh_own_addresses(&shared);
        tokio::spawn(linking::accept_connections(Arc::clone(&shared)));
        shared.spawn(path_task::run_path_selection_task(Arc::clone(&shared)));
        shared.spawn(path_task::watch_quic_address_migrations(Arc::clone(&shared)));
        if address.ip().is_unspecified() {
            shared.spawn(addresses::watch_interfaces(Arc::clone(&shared)));
        }
        if is_real && !shared.options.is_on_scheduled_links {
            shared.spawn(tunnel_listener::accept_tunnels(Arc::clone(&shared), from_mesh_port, fallback));
        }
        Ok((Net { shared }, receiver))
    }

    /// Returns this node's id.
    pub fn id(&self) -> NodeId {
        self.shared.node_id
    }

    /// Returns the emulated links, if the network uses emulation.
    pub fn emulated(&self) -> Option<&EmulatedLinks> {
        self.shared.options.emulated_links.as_ref()
    }

    /// Returns the address on which quinn (UDP) and libp2p (TCP) listen.
    pub fn local_address(&self) -> Result<SocketAddr, NetError> {
        Ok(self.shared.socket.udp_local_address())
    }

    /// Sends an unreliable datagram. Returns `false` if there is no link or the datagram is too long.
    pub fn send_datagram(&self, peer: NodeId, bytes: Bytes) -> bool {
        if bytes.len() > DATAGRAM_BYTES_MAX {
            increment(&self.shared.counters.datagrams_dropped);
            return false;
        }
        self.shared.links.get(&peer).is_some_and(|link| link.connection.send_datagram(bytes).is_ok())
    }

    /// Publishes a gossip message on the zone's topic. Never blocks: a message that is too long or finds the
    /// queue full is dropped and counted.
    pub fn publish(&self, bytes: Bytes) {
        self.shared.discovery.publish_gossip(bytes);
    }

    /// Starts dialling a peer, unless it is already linked or being dialled. The result is
    /// [`NetEvent::LinkUp`], [`NetEvent::Refused`], or no event if the dial fails otherwise.
    pub fn dial(&self, to: PeerAddress) {
        self.dial_via(to, AllowedDialPaths::AnyPath);
    }

    /// Dials like [`Net::dial`], but without relays or tunnels, for a peer on scheduled links.
    #[doc(hidden)]
    pub fn dial_udp_only(&self, to: PeerAddress) {
        self.shared.peer_addresses.lock().unwrap_or_else(PoisonError::into_inner).remove(&to.node);
        self.dial_via(to, AllowedDialPaths::UdpOnly);
    }

    fn dial_via(&self, to: PeerAddress, via: AllowedDialPaths) {
        if to.node != self.shared.node_id && !self.is_up(to.node) {
            dial::start_dial(&self.shared, to, via);
        }
    }

    /// Sets this node's advertised addresses, which it publishes ahead of the addresses that it detects
    /// itself.
    #[doc(hidden)]
    pub fn set_advertised_addresses(&self, addresses: Vec<SocketAddr>) {
        self.shared.own_addresses.set_advertised(addresses);
        addresses::refresh_own_addresses(&self.shared);
    }

    /// Subscribes to the addresses at which this node may be reachable, best first.
    #[doc(hidden)]
    pub fn watch_addresses(&self) -> watch::Receiver<Vec<SocketAddr>> {
        self.shared.own_addresses.published_addresses.subscribe()
    }

    /// Returns the addresses to put in a ticket: this node's own, then those of members that can relay a join
    /// request to it. `published` holds the addresses from the members' records.
    #[doc(hidden)]
    pub fn ticket_addresses(&self, published: &BTreeMap<NodeId, Vec<SocketAddr>>) -> Vec<SocketAddr> {
        addresses::ticket_addresses(&self.shared, published)
    }

    /// Sets a member's published addresses, which are probed and redialled when its link is unresponsive. An
    /// empty list removes the member's entry. Pass an empty list for a member on scheduled links.
    #[doc(hidden)]
    pub fn set_peer_addresses(&self, peer: NodeId, addresses: &[SocketAddr]) {
        let addresses = &addresses[..addresses.len().min(ADDRESSES_MAX)];
        {
            let mut known = self.shared.peer_addresses.lock().unwrap_or_else(PoisonError::into_inner);
            if known.len() >= 2 * LINKS_MAX {
                known.retain(|peer, _| self.is_up(*peer));
            }
            match addresses {
                [] => known.remove(&peer),
                _ => known.insert(peer, addresses.to_vec()),
            };
        }
        self.emulated().iter().for_each(|links| links.know(peer, None, addresses));
        self.shared.socket.with_paths(|paths, now| paths.set_peer_addresses(now, peer, addresses));
    }

    /// Returns the path of each link, and this node's detected NAT type.
    #[doc(hidden)]
    pub fn path_report(&self) -> Report {
        let local = self.shared.own_addresses.interface_socket_addresses();
        let mut report = self.shared.socket.with_paths(|paths, now| {
            let totals = paths.counters();
            Report {
                peer_paths: paths.peer_paths(now),
                nat_type: paths.nat_type(&local),
                observed_addresses: paths
                    .observed_addresses(&local)
                    .into_iter()
                    .map(|(address, _)| address)
                    .collect(),
                relayed_bytes: totals.relayed_bytes,
                relay_dropped_packets: totals.relay_dropped_packets,
                path_change_count: totals.path_change_count,
            }
        });
        for path in report.peer_paths.iter_mut().filter(|path| path.rtt.is_some()) {
            path.rtt = self.rtt(path.peer);
        }
        report
    }

    /// Opens a stream to a peer. Nothing is sent until the first write, which also carries the stream's kind.
    pub async fn open(&self, peer: NodeId, kind: StreamKind) -> Result<(SendStream, RecvStream), NetError> {
        let link = self.shared.links.get(&peer).ok_or(NetError::NoLink(peer))?;
        open_stream(&link, kind).await
    }

    /// Returns the round-trip time to a linked peer.
    pub fn rtt(&self, peer: NodeId) -> Option<Duration> {
        self.shared.links.get(&peer).map(|link| link::rtt(&link))
    }

    /// Returns whether a link to this peer is up.
    pub fn is_up(&self, peer: NodeId) -> bool {
        self.shared.links.get(&peer).is_some()
    }

    /// Returns a linked peer's listen address: the address at which it was reached, or its observed IP
    /// address with the port that it reported. Returns `None` while the link is relayed or tunnelled.
    pub fn address(&self, peer: NodeId) -> Option<SocketAddr> {
        let link = self.shared.links.get(&peer)?;
        match self
            .shared
            .socket
            .with_paths(|paths, now| paths.path_of(now, peer))
            .map(|p| (p.path, p.selection_reason))
        {
            Some((PathKind::Direct(address), Reason::FoundByProbing)) => Some(address),
            Some((PathKind::Tcp | PathKind::Relayed { .. }, _)) => None,
            _ => link.listen_address,
        }
    }

    /// Returns the unlinked peers that respond over TCP but not over UDP, with those addresses. UDP to them
    /// is blocked somewhere on the path.
    pub fn tcp_only(&self) -> Vec<PeerAddress> {
        self.shared.tcp_only_peers.peers()
    }

    /// Returns all linked peers, sorted by id.
    pub fn peers(&self) -> Vec<NodeId> {
        self.shared.links.linked_peers()
    }

    /// Returns the counters of sent, received and dropped traffic.
    pub fn counters(&self) -> Counters {
        self.shared.counters.snapshot(self.shared.links.bytes_sent_and_received())
    }

    /// Stores a blob and returns its hash. The blob is durable when this returns.
    pub async fn add_blob(&self, bytes: Bytes) -> Result<Hash, NetError> {
        self.shared.blobs.add(bytes).await
    }

    /// Reads a blob from the local store. Returns `None` unless the blob is complete.
    pub async fn blob(&self, hash: Hash) -> Result<Option<Bytes>, NetError> {
        self.shared.blobs.get(hash).await
    }

    /// Deletes the blobs that are not in `live` and have not been used within the last `grace`. Returns the
    /// number of deleted blobs.
    ///
    /// Call this regularly. A blob's grace period starts at the most recent call that listed it in `live`, or
    /// at the first call if none did.
    #[doc(hidden)]
    pub async fn collect_unused_blobs(
        &self,
        live: &BTreeSet<Hash>,
        grace: Duration,
    ) -> Result<usize, NetError> {
        let live = self.shared.components.sweep(live, grace).await;
        Ok(self.shared.blobs.collect_garbage(&live, grace).await?)
    }

    /// Returns the blobs that were deleted as damaged and are not replaced yet, with their sizes.
    #[doc(hidden)]
    pub async fn damaged_blobs(&self) -> BTreeMap<Hash, u64> {
        self.shared.blobs.find_damaged_blobs().await
    }

    /// Returns whether a blob is stored locally, complete and intact. A damaged blob is deleted, so that it
    /// can be fetched again.
    pub async fn has_blob(&self, hash: Hash) -> Result<bool, NetError> {
        Ok(self.shared.blobs.has_intact_blob(hash).await?)
    }

    /// Stores a blob from a stream of chunks, so that it need not fit in memory. The blob is durable when
    /// this returns.
    pub async fn add_blob_in_pieces(
        &self,
        chunks: impl Stream<Item = io::Result<Bytes>> + Send + Sync + 'static,
    ) -> Result<Hash, NetError> {
        self.shared.blobs.add_chunks(chunks).await
    }

    /// Streams a byte range of a local blob in chunks, verifying each as it is read. Must be called within a
    /// tokio runtime.
    pub fn blob_in_pieces(&self, hash: Hash, range: Range<u64>) -> BlobPieces {
        self.shared.blobs.read_chunks(hash, range)
    }

    /// Fetches a blob from the first peer in `providers` that delivers it, resuming any earlier partial
    /// fetch. The size is verified before the content is downloaded, and every chunk is verified on arrival.
    /// Peers that have stopped responding are tried last. The blob is durable when this returns.
    pub async fn fetch_blob(
        &self,
        hash: Hash,
        size_max: u64,
        providers: &[NodeId],
    ) -> Result<(), FetchError> {
        let is_unresponsive = |node: NodeId| self.is_unresponsive(node);
        let mut providers = providers.to_vec();
        providers.sort_by_cached_key(|node| is_unresponsive(*node));
        let links = providers.iter().map(|node| (*node, self.shared.links.get(node)));
        self.shared.blobs.fetch(hash, size_max, links.collect(), is_unresponsive).await
    }

    /// Fetches at most `bytes_max` of the first missing bytes of a blob of `size` bytes, in whole blocks of
    /// 16 KiB. The peer may have only a prefix of the blob. Blocks that arrived survive a failure and a crash.
    /// With a `bytes_max` of 0, this only reports what is missing.
    #[doc(hidden)]
    pub async fn fetch_blob_slice(
        &self,
        hash: Hash,
        size: u64,
        from: NodeId,
        bytes_max: u64,
    ) -> SliceOutcome {
        let link = self.shared.links.get(&from);
        self.shared.blobs.fetch_slice(hash, size, link.as_deref(), bytes_max).await
    }

    /// Closes the link to a peer and removes the peer from libp2p's allow-list. [`Gate::admit`] decides
    /// whether it may reconnect.
    pub fn evict(&self, peer: NodeId) {
        if let Some(link) = self.shared.links.get(&peer) {
            self.shared.links.close_superseded_connection(&link);
            // The link's own task notifies libp2p and the node.
            link.connection.close(close::PEER_EVICTED.into(), b"admission was withdrawn");
        } else {
            self.shared.socket.with_paths(|paths, now| paths.handle_link_down(now, peer));
        }
    }

    /// Closes the link to a peer that is out of contact, if there is one. Otherwise the link would take
    /// minutes to time out, and would resume slowly if the next contact started before then.
    pub fn hang_up(&self, peer: NodeId) {
        if let Some(link) = self.shared.links.get(&peer) {
            self.shared.links.close_superseded_connection(&link);
            link.connection.close(close::OUT_OF_CONTACT.into(), b"contact ended");
        }
    }

    /// Closes all links and stops the network. The blob store is closed when this returns.
    pub async fn shutdown(self) {
        self.shared.stop_token.cancel();
        // Close relayed links first, while their relays are still linked.
        let paths = self.path_report().peer_paths.into_iter();
        let relayed = paths.filter(|path| matches!(path.path, PathKind::Relayed { .. }));
        let relayed: Vec<_> = relayed.filter_map(|path| self.shared.links.get(&path.peer)).collect();
        if !relayed.is_empty() {
            relayed
                .iter()
                .for_each(|link| link.connection.close(close::SHUTTING_DOWN.into(), b"shutting down"));
            tokio::time::sleep(2 * PATH_LINGER_AFTER_LINK_CLOSE).await;
        }
        self.shared.endpoint.close(close::SHUTTING_DOWN.into(), b"shutting down");
        // If a peer does not acknowledge in time, only the close notification is lost.
        let _ = timeout(SHUTDOWN_GRACE, self.shared.endpoint.wait_idle()).await;
        self.shared.socket.tunnels.close_all();
        self.shared.discovery.wait_stopped().await;
        self.shared.blobs.close().await;
    }
}

fn local_features(config: &NetConfig, options: &Options) -> PeerFeatures {
    let [a, b, c, d, e, f, g, h, ..] = Hash::of(config.zone.as_bytes()).0;
    let zone = u64::from_be_bytes([a, b, c, d, e, f, g, h]);
    PeerFeatures {
        is_relay: options.relay_bytes_per_s.is_some(),
        zone_hash: zone,
        accepts_gossip: config.gossip,
        observed_address: None,
        is_in_leaf: None,
        is_first_link: None,
    }
}

/// Binds UDP, and then libp2p's TCP listener on the same port number. With port 0, retries with another port
/// if the TCP port is in use.
fn bind_udp_and_tcp(
    config: &NetConfig,
    (events, tunnels): (&mpsc::Sender<NetEvent>, &mpsc::Sender<TcpStream>),
    counts: &Arc<AtomicCounters>,
    stop: &CancellationToken,
    limits: crate::limit::TcpLimits,
) -> Result<(UdpSocket, SocketAddr, Discovery), NetError> {
    let mut tries = if config.listen.port() == 0 { FREE_PORT_ATTEMPTS_MAX } else { 1 };
    loop {
        let failed = |source| NetError::Listen { address: config.listen, transport: "udp", source };
        let socket = bind_udp(config.listen).map_err(failed)?;
        let address = socket.local_addr().map_err(failed)?;
        let discovery = Discovery::new(
            config,
            address,
            (events.clone(), tunnels.clone()),
            Arc::clone(counts),
            stop.clone(),
            limits,
        );
        tries -= 1;
        match discovery {
            Err(NetError::Listen { .. }) if tries > 0 => {}
            Err(error) => return Err(error),
            Ok(discovery) => return Ok((socket, address, discovery)),
        }
    }
}
