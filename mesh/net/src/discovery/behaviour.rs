//! Builds a node's libp2p behaviours and configures their limits.

use super::routing::Routing;
use crate::counters::{AtomicCounters, CountedStream};
use crate::error::NetError;
use crate::limit::{
    GOSSIP_BYTES_MAX, LIBP2P_CONNECTIONS_MAX, LIBP2P_MEMORY_SHARE_MAX, LIBP2P_PENDING_MAX, LIBP2P_STREAMS_MAX,
};
use libp2p::allow_block_list::{self, AllowedPeers};
use libp2p::core::upgrade::Version;
use libp2p::gossipsub::{
    self, IdentTopic, IdentityTransform, MessageAuthenticity, PeerScoreParams, PeerScoreThresholds,
    TopicScoreParams, ValidationMode, WhitelistSubscriptionFilter,
};
use libp2p::identity::Keypair;
use libp2p::kad;
use libp2p::swarm::behaviour::toggle::Toggle;
use libp2p::swarm::{self, NetworkBehaviour, Swarm};
use libp2p::{
    StreamProtocol, Transport, connection_limits, identify, mdns, memory_connection_limits, noise, ping, tcp,
    yamux,
};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::mpsc;

/// The first byte of a TLS handshake. A libp2p connection starts with 0x13.
const TLS_HANDSHAKE: u8 = 0x16;
const GOSSIP_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
const PING_INTERVAL: Duration = Duration::from_secs(60);
const IDENTIFY_INTERVAL: Duration = Duration::from_secs(600);
const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(10);
const QUERY_DEADLINE: Duration = Duration::from_secs(10);
/// An effectively infinite idle timeout: connections are closed through the allow-list instead.
/// `Duration::MAX` would overflow when added to the current time.
const IDLE_CONNECTION_TIMEOUT: Duration = Duration::from_secs(30 * 24 * 3600);
/// Maximum size of a Kademlia message, enough for twenty peers with several addresses each.
const KAD_PACKET_BYTES_MAX: usize = 16 * 1024;
/// Space in a gossip message for its source, sequence number, signature and topic.
const GOSSIP_OVERHEAD_BYTES: usize = 1024;
/// Maximum number of connections per peer. Simultaneous dials can briefly create a second one.
const CONNECTIONS_PER_PEER_MAX: u32 = 2;

pub(crate) type Gossip = gossipsub::Behaviour<IdentityTransform, WhitelistSubscriptionFilter>;

/// A node's libp2p behaviours. Field order matters: routing first records the addresses to be dialled, then
/// the allow-list rejects unlisted peers, and only then do the other behaviours see a connection.
#[derive(NetworkBehaviour)]
pub(crate) struct Behaviour {
    pub(crate) routing: Routing,
    pub(crate) allowed: allow_block_list::Behaviour<AllowedPeers>,
    limits: connection_limits::Behaviour,
    memory: memory_connection_limits::Behaviour,
    pub(crate) identify: identify::Behaviour,
    ping: ping::Behaviour,
    pub(crate) mdns: Toggle<mdns::tokio::Behaviour>,
    pub(crate) gossip: Toggle<Gossip>,
}

/// The libp2p protocol names and gossip topic of one mesh and zone.
pub(crate) struct ProtocolNames {
    pub(crate) identify: String,
    pub(crate) kad: String,
    pub(crate) topic: IdentTopic,
}

impl ProtocolNames {
    pub(crate) fn new(mesh: &orbweave_model::MeshId, zone: &str) -> Self {
        Self {
            identify: format!("orbweave/{}/1", mesh.short()),
            kad: format!("/orbweave/{}/kad/1", mesh.short()),
            topic: IdentTopic::new(format!("orbweave/{mesh}/zone/{zone}")),
        }
    }
}

/// Builds the swarm: TCP, Noise and Yamux, with all behaviours.
pub(crate) fn build_swarm(
    key: &Keypair,
    names: &ProtocolNames,
    counts: Arc<AtomicCounters>,
    tunnels: mpsc::Sender<TcpStream>,
    with_mdns: bool,
    with_gossip: bool,
) -> Result<Swarm<Behaviour>, NetError> {
    let peer = key.public().to_peer_id();
    let mut yamux = yamux::Config::default();
    yamux.set_max_num_streams(LIBP2P_STREAMS_MAX);
    let noise = noise::Config::new(key).map_err(setup_error)?;
    let transport = tcp::tokio::Transport::new(tcp::Config::default().nodelay(true))
        .and_then(move |stream, endpoint| divert_tunnel(stream, endpoint.is_listener(), tunnels))
        .map(move |stream, _| CountedStream::new(stream, counts))
        .upgrade(Version::V1Lazy)
        .authenticate(noise)
        .multiplex(yamux)
        .timeout(HANDSHAKE_DEADLINE)
        .boxed();
    let mdns = with_mdns
        .then(|| mdns::tokio::Behaviour::new(mdns::Config::default(), peer))
        .transpose()
        .map_err(|e| setup_error(format!("mDNS: {e}")))?;
    let gossip = with_gossip.then(|| build_gossip(key, &names.topic)).transpose()?;
    let behaviour = Behaviour {
        routing: build_routing(peer, &names.kad)?,
        allowed: allow_block_list::Behaviour::default(),
        limits: connection_limits::Behaviour::new(connection_limits()),
        memory: memory_connection_limits::Behaviour::with_max_percentage(LIBP2P_MEMORY_SHARE_MAX),
        identify: identify::Behaviour::new(
            identify::Config::new(names.identify.clone(), key.public())
                .with_interval(IDENTIFY_INTERVAL)
                .with_cache_size(0),
        ),
        ping: ping::Behaviour::new(ping::Config::new().with_interval(PING_INTERVAL)),
        mdns: mdns.into(),
        gossip: gossip.into(),
    };
    let config = swarm::Config::with_tokio_executor().with_idle_connection_timeout(IDLE_CONNECTION_TIMEOUT);
    Ok(Swarm::new(transport, behaviour, peer, config))
}

pub(super) fn setup_error(error: impl std::fmt::Display) -> NetError {
    NetError::Discovery(error.to_string())
}

/// Diverts incoming TLS connections, which are tunnels, from libp2p to `tunnels`.
async fn divert_tunnel(
    stream: tcp::tokio::TcpStream,
    is_incoming: bool,
    tunnels: mpsc::Sender<TcpStream>,
) -> io::Result<tcp::tokio::TcpStream> {
    let mut first = [0];
    if is_incoming && stream.0.peek(&mut first).await? == 1 && first == [TLS_HANDSHAKE] {
        // If the channel is full, the connection closes and the peer retries.
        let _ = tunnels.try_send(stream.0);
        return Err(io::Error::other("the connection is a tunnel"));
    }
    Ok(stream)
}

fn connection_limits() -> connection_limits::ConnectionLimits {
    connection_limits::ConnectionLimits::default()
        .with_max_pending_incoming(Some(LIBP2P_PENDING_MAX))
        .with_max_pending_outgoing(Some(LIBP2P_PENDING_MAX))
        .with_max_established(Some(LIBP2P_CONNECTIONS_MAX))
        .with_max_established_per_peer(Some(CONNECTIONS_PER_PEER_MAX))
}

/// Builds Kademlia for peer routing only: it stores no records and generates no periodic traffic.
fn build_routing(peer: libp2p::PeerId, name: &str) -> Result<Routing, NetError> {
    let protocol = StreamProtocol::try_from_owned(name.to_owned()).map_err(setup_error)?;
    let mut config = kad::Config::new(protocol);
    config
        .set_query_timeout(QUERY_DEADLINE)
        .set_substreams_timeout(QUERY_DEADLINE)
        .set_max_packet_size(KAD_PACKET_BYTES_MAX)
        .set_kbucket_inserts(kad::BucketInserts::Manual)
        .set_record_filtering(kad::StoreInserts::FilterBoth)
        .set_replication_interval(None)
        .set_publication_interval(None)
        .set_provider_publication_interval(None)
        .set_periodic_bootstrap_interval(None);
    Ok(Routing::new(peer, config))
}

fn build_gossip(key: &Keypair, topic: &IdentTopic) -> Result<Gossip, NetError> {
    let config = gossipsub::ConfigBuilder::default()
        .heartbeat_interval(GOSSIP_HEARTBEAT_INTERVAL)
        .heartbeat_initial_delay(Duration::from_secs(1))
        .validation_mode(ValidationMode::Strict)
        .validate_messages()
        .max_transmit_size(GOSSIP_BYTES_MAX + GOSSIP_OVERHEAD_BYTES)
        .build()
        .map_err(setup_error)?;
    let filter = WhitelistSubscriptionFilter([topic.hash()].into());
    let mut gossip =
        Gossip::new_with_subscription_filter(MessageAuthenticity::Signed(key.clone()), config, filter)
            .map_err(setup_error)?;
    gossip.with_peer_score(peer_score_params(topic), PeerScoreThresholds::default()).map_err(setup_error)?;
    gossip.subscribe(topic).map_err(setup_error)?;
    Ok(gossip)
}

/// Returns the peer scoring parameters. Invalid messages and broken IWANT promises are penalized. Delivery
/// rate (P3) is ignored, because it would penalize peers on slow links. Shared IP addresses (P6) are ignored,
/// because a demo runs many nodes on one host.
fn peer_score_params(topic: &IdentTopic) -> PeerScoreParams {
    let topic_params = TopicScoreParams {
        mesh_message_deliveries_weight: 0.0,
        mesh_failure_penalty_weight: 0.0,
        ..TopicScoreParams::default()
    };
    PeerScoreParams {
        topics: [(topic.hash(), topic_params)].into(),
        ip_colocation_factor_weight: 0.0,
        ..PeerScoreParams::default()
    }
}
