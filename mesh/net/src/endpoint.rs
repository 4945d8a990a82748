//! The quinn endpoint: one UDP port, bounded, and recognisable after a restart.

use crate::error::Failure;
use crate::limit::{
    DATAGRAM_BUFFER_BYTES, DIAL_DEADLINE, DIAL_STAGGER, HANDSHAKES_MAX, KEEP_ALIVE, LINK_IDLE_TIMEOUT,
    PACKET_BYTES_MAX, STRANGER_WINDOW_BYTES,
};
use crate::socket::{Socket, bind_udp};
use crate::tls::{Tls, server_name};
use crate::{EmulatedLinks, NetError, PeerAddress, congestion};
use futures::stream::FuturesUnordered;
use futures::{StreamExt, TryFutureExt};
use orbweave_model::limit::ADDRESSES_MAX;
use orbweave_paths::{Paths, is_stand_in};
use orbweave_trust::SecretKey;
use quinn::crypto::{CryptoError, HmacKey};
use quinn::{
    Connection, EndpointConfig, IdleTimeout, MtuDiscoveryConfig, Runtime, TokioRuntime, TransportConfig,
    VarInt,
};
use quinn_proto::HashedConnectionIdGenerator;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use tokio::time::timeout;

/// A number that tells one life of a process from the next.
pub(crate) fn random_u64() -> u64 {
    let mut bytes = [0; 8];
    // A failing system RNG would have stopped TLS long before.
    let _ = rustls::crypto::ring::default_provider().secure_random.fill(&mut bytes);
    u64::from_be_bytes(bytes)
}

/// 256 random bits.
pub(crate) fn random_seed() -> [u8; 32] {
    let mut seed = [0; 32];
    seed.chunks_exact_mut(8).for_each(|eight| eight.copy_from_slice(&random_u64().to_be_bytes()));
    seed
}

/// Puts the path machine, and emulated links if there are any, on a UDP socket.
pub(crate) fn socket(
    udp: UdpSocket,
    config: orbweave_paths::Config,
    emulated: Option<&EmulatedLinks>,
) -> io::Result<Arc<Socket>> {
    let udp = TokioRuntime.wrap_udp_socket(udp)?;
    let udp = emulated.map_or(Arc::clone(&udp), |links| links.wrap(udp));
    Socket::new(udp, Paths::new(config))
}

/// An endpoint for both roles.
pub(crate) fn server(
    secret: &SecretKey,
    tls: &Tls,
    socket: &Arc<Socket>,
) -> Result<quinn::Endpoint, NetError> {
    let mut server = quinn::ServerConfig::with_crypto(tls.server.clone());
    // A stranger may open no stream: the first one, the hello's, is ours.
    server.transport_config(Arc::new(transport(0)));
    server.max_incoming(2 * HANDSHAKES_MAX);
    server.incoming_buffer_size(64 * 1024);
    server.incoming_buffer_size_total(4 * 1024 * 1024);
    endpoint(secret, tls, Some(server), socket)
}

/// An endpoint that only dials, over IPv4 and IPv6, for a stranger.
pub(crate) fn client(secret: &SecretKey, tls: &Tls) -> Result<(quinn::Endpoint, Arc<Socket>), NetError> {
    let address = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
    let config =
        orbweave_paths::Config { key: secret.clone(), boot: 0, seed: random_seed(), relay_bytes_per_s: None };
    let socket = bind_udp((Ipv6Addr::UNSPECIFIED, 0).into())
        .or_else(|_| bind_udp(address))
        .and_then(|udp| socket(udp, config, None))
        .map_err(|source| NetError::Listen { address, transport: "udp", source })?;
    Ok((endpoint(secret, tls, None, &socket)?, socket))
}

fn endpoint(
    secret: &SecretKey,
    tls: &Tls,
    server: Option<quinn::ServerConfig>,
    socket: &Arc<Socket>,
) -> Result<quinn::Endpoint, NetError> {
    let (config, runtime) = (endpoint_config(secret), Arc::new(TokioRuntime));
    let mut endpoint = quinn::Endpoint::new_with_abstract_socket(config, server, socket.clone(), runtime)
        .map_err(|source| NetError::Listen { address: socket.local(), transport: "udp", source })?;
    endpoint.set_default_client_config(client_config(Arc::clone(&tls.client)));
    Ok(endpoint)
}

fn client_config(tls: Arc<quinn::crypto::rustls::QuicClientConfig>) -> quinn::ClientConfig {
    let mut client = quinn::ClientConfig::new(tls);
    // One stream: the hello's. More once both sides admitted.
    client.transport_config(Arc::new(transport(1)));
    client
}

fn transport(streams_at_first: u32) -> TransportConfig {
    let mut transport = TransportConfig::default();
    congestion::configure(&mut transport);
    let mut mtu_discovery = MtuDiscoveryConfig::default();
    mtu_discovery.upper_bound(PACKET_BYTES_MAX);
    transport
        .mtu_discovery_config(Some(mtu_discovery))
        .max_concurrent_bidi_streams(streams_at_first.into())
        .max_concurrent_uni_streams(0u32.into())
        .receive_window(STRANGER_WINDOW_BYTES.into())
        .keep_alive_interval(Some(KEEP_ALIVE))
        .max_idle_timeout(Some(idle_timeout()))
        .datagram_receive_buffer_size(Some(DATAGRAM_BUFFER_BYTES))
        .datagram_send_buffer_size(DATAGRAM_BUFFER_BYTES);
    transport
}

fn idle_timeout() -> IdleTimeout {
    let millis = u32::try_from(LINK_IDLE_TIMEOUT.as_millis()).unwrap_or(u32::MAX);
    IdleTimeout::from(VarInt::from_u32(millis))
}

/// Keys drawn from the node's: a node restarted on its port recognises connection ids of
/// its former life, and answers packets of an old connection with a reset at once.
fn endpoint_config(secret: &SecretKey) -> EndpointConfig {
    let reset = ResetKey(secret.derive("orbweave quic stateless reset v1"));
    let mut config = EndpointConfig::new(Arc::new(reset));
    let seed = secret.derive("orbweave quic connection ids v1");
    let mut key = [0; 8];
    key.copy_from_slice(&seed[..8]);
    let key = u64::from_be_bytes(key);
    // Frames of the path machine begin with a byte in which this bit is clear.
    config.grease_quic_bit(false);
    config.cid_generator(move || Box::new(HashedConnectionIdGenerator::from_key(key)));
    config
}

/// Keyed BLAKE3 as the MAC of reset tokens.
struct ResetKey([u8; 32]);

impl HmacKey for ResetKey {
    fn sign(&self, data: &[u8], signature_out: &mut [u8]) {
        blake3::Hasher::new_keyed(&self.0).update(data).finalize_xof().fill(signature_out);
    }

    fn signature_len(&self) -> usize {
        blake3::OUT_LEN
    }

    fn verify(&self, data: &[u8], signature: &[u8]) -> Result<(), CryptoError> {
        let given: [u8; blake3::OUT_LEN] = signature.try_into().map_err(|_| CryptoError)?;
        // Comparing `blake3::Hash`es takes constant time.
        if blake3::keyed_hash(&self.0, data) == blake3::Hash::from(given) { Ok(()) } else { Err(CryptoError) }
    }
}

/// Dials every address, each a little after the last, until one answers as the expected node.
pub(crate) async fn connect(endpoint: &quinn::Endpoint, to: &PeerAddress) -> Result<Connection, NetError> {
    let name = server_name(&to.node);
    let mut waiting =
        to.addresses.iter().copied().filter(|address| !is_stand_in(*address)).take(2 * ADDRESSES_MAX);
    let mut attempts = FuturesUnordered::new();
    let mut tried = 0;
    let mut why = "no address is known".to_owned();
    let mut next = waiting.next();
    loop {
        if let Some(address) = next.take() {
            tried += 1;
            attempts
                .push(connect_one(endpoint, address, &name).map_err(move |why| format!("{address}: {why}")));
        }
        if attempts.is_empty() {
            return Err(NetError::Unreachable { peer: to.node, tried, why });
        }
        match timeout(DIAL_STAGGER, attempts.next()).await {
            Ok(Some(Ok(connection))) => return Ok(connection),
            Ok(Some(Err(error))) => why = error,
            Ok(None) | Err(_) => {}
        }
        next = waiting.next();
    }
}

/// One handshake, with the node that `name` stands for.
pub(crate) async fn connect_one(
    endpoint: &quinn::Endpoint,
    address: SocketAddr,
    name: &str,
) -> Result<Connection, Failure> {
    let connecting = endpoint.connect(address, name).map_err(|error| Failure::Other(error.to_string()))?;
    let connected = timeout(DIAL_DEADLINE, connecting).await.map_err(|_| Failure::Timeout)?;
    connected.map_err(|error| Failure::Other(error.to_string()))
}
