//! Builds a node's libp2p behaviours and configures their limits.

use super::routing::RoutingBehaviour;
use crate::counters::{AtomicCounters, CountedStream};
use crate::error::NetError;
use crate::limit::{GOSSIP_BYTES_MAX, LIBP2P_MEMORY_SHARE_MAX, LIBP2P_STREAMS_MAX, TcpLimits};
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
const TLS_HANDSHAKE_FIRST_BYTE: u8 = 0x16;
const GOSSIP_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
const PING_INTERVAL: Duration = Duration::from_secs(60);
const IDENTIFY_INTERVAL: Duration = Duration::from_secs(600);
const LIBP2P_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const KAD_QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// An effectively infinite idle timeout: connections are closed through the allow-list instead.
/// `Duration::MAX` would overflow when added to the current time.
const IDLE_CONNECTION_TIMEOUT: Duration = Duration::from_secs(30 * 24 * 3600);
/// Maximum size of a Kademlia message, enough for twenty peers with several addresses each.
const KAD_PACKET_BYTES_MAX: usize = 16 * 1024;
/// Space in a gossip message for its source, sequence number, signature and topic.
const GOSSIP_OVERHEAD_BYTES: usize = 1024;
/// Maximum number of connections per peer. Simultaneous dials can briefly create a second one.
const CONNECTIONS_PER_PEER_MAX: u32 = 2;

pub(crate) type GossipBehaviour = gossipsub::Behaviour<IdentityTransform, WhitelistSubscriptionFilter>;

/// A node's libp2p behaviours. Field order matters: routing first records the addresses to be dialled, then
/// the allow-list rejects unlisted peers, and only then do the other behaviours see a connection.
#[derive(NetworkBehaviour)]
pub(crate) struct DiscoveryBehaviour {
    pub(crate) routing: RoutingBehaviour,
    pub(crate) allowed: allow_block_list::Behaviour<AllowedPeers>,
    limits: connection_limits::Behaviour,
    memory: memory_connection_limits::Behaviour,
    pub(crate) identify: identify::Behaviour,
    ping: ping::Behaviour,
    pub(crate) mdns: Toggle<mdns::tokio::Behaviour>,
    pub(crate) gossip: Toggle<GossipBehaviour>,
}

/// The libp2p protocol names and gossip topic of one mesh and zone.
pub(crate) struct ProtocolNames {
    pub(crate) identify_protocol: String,
    pub(crate) kad_protocol: String,
    pub(crate) gossip_topic: IdentTopic,
}

impl ProtocolNames {
    pub(crate) fn new(mesh: &orbweave_model::MeshId, zone: &str) -> Self {
        Self {
            identify_protocol: format!("orbweave/{}/1", mesh.short()),
            kad_protocol: format!("/orbweave/{}/kad/1", mesh.short()),
            gossip_topic: IdentTopic::new(format!("orbweave/{mesh}/zone/{zone}")),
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
    limits: TcpLimits,
) -> Result<Swarm<DiscoveryBehaviour>, NetError> {
    let peer = key.public().to_peer_id();
    let mut yamux = yamux::Config::default();
    yamux.set_max_num_streams(LIBP2P_STREAMS_MAX);
    let noise = noise::Config::new(key).map_err(setup_error)?;
    let transport = tcp::tokio::Transport::new(tcp::Config::default().nodelay(true))
        .and_then(move |stream, endpoint| {
            divert_tls_connection_to_tunnels(stream, endpoint.is_listener(), tunnels)
        })
        .map(move |stream, _| CountedStream::new(stream, counts))
        .upgrade(Version::V1Lazy)
        .authenticate(noise)
        .multiplex(yamux)
        .timeout(LIBP2P_HANDSHAKE_TIMEOUT)
        .boxed();
    let mdns = with_mdns
        .then(|| mdns::tokio::Behaviour::new(mdns::Config::default(), peer))
        .transpose()
        .map_err(|e| setup_error(format!("mDNS: {e}")))?;
    let gossip = with_gossip.then(|| build_gossip(key, &names.gossip_topic)).transpose()?;
    let behaviour = DiscoveryBehaviour {
        routing: build_routing(peer, &names.kad_protocol)?,
        allowed: allow_block_list::Behaviour::default(),
        limits: connection_limits::Behaviour::new(connection_limits(limits)),
        memory: memory_connection_limits::Behaviour::with_max_percentage(LIBP2P_MEMORY_SHARE_MAX),
        identify: identify::Behaviour::new(
            identify::Config::new(names.identify_protocol.clone(), key.public())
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

/// Diverts an incoming TLS connection from libp2p to the `tunnels` channel, because on this port TLS is used
/// only by the TCP tunnels that carry links where UDP is blocked.
async fn divert_tls_connection_to_tunnels(
    stream: tcp::tokio::TcpStream,
    is_incoming: bool,
    tunnels: mpsc::Sender<TcpStream>,
) -> io::Result<tcp::tokio::TcpStream> {
    let mut first = [0];
    if is_incoming && stream.0.peek(&mut first).await? == 1 && first == [TLS_HANDSHAKE_FIRST_BYTE] {
        // If the channel is full, the connection closes and the peer retries.
        let _ = tunnels.try_send(stream.0);
        return Err(io::Error::other("the connection is a TLS tunnel, not a libp2p connection"));
    }
    Ok(stream)
}

fn connection_limits(limits: TcpLimits) -> connection_limits::ConnectionLimits {
    connection_limits::ConnectionLimits::default()
        .with_max_pending_incoming(Some(limits.pending))
        .with_max_pending_outgoing(Some(limits.pending))
        .with_max_established(Some(limits.established))
        .with_max_established_per_peer(Some(CONNECTIONS_PER_PEER_MAX))
}

/// Builds Kademlia for peer routing only: it stores no records and generates no periodic traffic.
fn build_routing(peer: libp2p::PeerId, name: &str) -> Result<RoutingBehaviour, NetError> {
    let protocol = StreamProtocol::try_from_owned(name.to_owned()).map_err(setup_error)?;
    let mut config = kad::Config::new(protocol);
    config
        .set_query_timeout(KAD_QUERY_TIMEOUT)
        .set_substreams_timeout(KAD_QUERY_TIMEOUT)
        .set_max_packet_size(KAD_PACKET_BYTES_MAX)
        .set_kbucket_inserts(kad::BucketInserts::Manual)
        .set_record_filtering(kad::StoreInserts::FilterBoth)
        .set_replication_interval(None)
        .set_publication_interval(None)
        .set_provider_publication_interval(None)
        .set_periodic_bootstrap_interval(None);
    Ok(RoutingBehaviour::new(peer, config))
}

fn build_gossip(key: &Keypair, topic: &IdentTopic) -> Result<GossipBehaviour, NetError> {
    let config = gossipsub::ConfigBuilder::default()
        .heartbeat_interval(GOSSIP_HEARTBEAT_INTERVAL)
        .heartbeat_initial_delay(Duration::from_secs(1))
        .validation_mode(ValidationMode::Strict)
        .validate_messages()
        .max_transmit_size(GOSSIP_BYTES_MAX + GOSSIP_OVERHEAD_BYTES)
        .build()
        .map_err(setup_error)?;
    let filter = WhitelistSubscriptionFilter([topic.hash()].into());
    let mut gossip = GossipBehaviour::new_with_subscription_filter(
        MessageAuthenticity::Signed(key.clone()),
        config,
        filter,
    )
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
