//! Configures the quinn endpoint: one UDP port, resource limits, and reset keys that stay the same across
//! restarts.

use crate::error::Failure;
use crate::limit::{
    DATAGRAM_BUFFER_BYTES, DIAL_DEADLINE, DIAL_STAGGER, HANDSHAKES_MAX, KEEP_ALIVE, LINK_IDLE_TIMEOUT,
    QUIC_PACKET_BYTES_MAX, SLOW_HANDSHAKE_EXTENSION, STRANGER_WINDOW_BYTES,
};
use crate::socket::{MultipathSocket, bind_udp};
use crate::tls::{TlsConfigs, server_name};
use crate::{EmulatedLinks, NetError, PeerAddress, congestion};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt, TryFutureExt};
use orbweave_model::limit::ADDRESSES_MAX;
use orbweave_paths::{Paths, is_placeholder};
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

/// Returns a random number, used for example to distinguish one run of a process from the next.
pub(crate) fn random_u64() -> u64 {
    let mut bytes = [0; 8];
    // Ignore the error: if the system RNG failed, TLS would already have failed.
    let _ = rustls::crypto::ring::default_provider().secure_random.fill(&mut bytes);
    u64::from_be_bytes(bytes)
}

/// Returns 256 random bits.
pub(crate) fn random_seed() -> [u8; 32] {
    let mut seed = [0; 32];
    seed.chunks_exact_mut(8).for_each(|eight| eight.copy_from_slice(&random_u64().to_be_bytes()));
    seed
}

/// Wraps a UDP socket with path selection, and with link emulation if `emulated` is set.
pub(crate) fn wrap_udp_socket(
    udp: UdpSocket,
    config: orbweave_paths::Config,
    emulated: Option<&EmulatedLinks>,
) -> io::Result<Arc<MultipathSocket>> {
    let udp = TokioRuntime.wrap_udp_socket(udp)?;
    let udp = emulated.map_or(Arc::clone(&udp), |links| links.wrap_socket(udp));
    MultipathSocket::new(udp, Paths::new(config))
}

/// Creates an endpoint that both accepts and dials connections.
pub(crate) fn create_server_endpoint(
    secret: &SecretKey,
    tls: &TlsConfigs,
    socket: &Arc<MultipathSocket>,
) -> Result<quinn::Endpoint, NetError> {
    let mut server = quinn::ServerConfig::with_crypto(tls.quic_server_config.clone());
    // An unadmitted peer may not open streams. The acceptor opens the first stream, for the hello exchange.
    server.transport_config(Arc::new(transport_config(0)));
    server.max_incoming(2 * HANDSHAKES_MAX);
    server.incoming_buffer_size(64 * 1024);
    server.incoming_buffer_size_total(4 * 1024 * 1024);
    create_endpoint(secret, tls, Some(server), socket)
}

/// Creates a dial-only endpoint for IPv4 and IPv6, for a node that is not a member yet.
pub(crate) fn create_client_endpoint(
    secret: &SecretKey,
    tls: &TlsConfigs,
) -> Result<(quinn::Endpoint, Arc<MultipathSocket>), NetError> {
    let address = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
    let config = orbweave_paths::Config {
        node_key: secret.clone(),
        boot_id: 0,
        rng_seed: random_seed(),
        relay_bytes_per_s: None,
    };
    let socket = bind_udp((Ipv6Addr::UNSPECIFIED, 0).into())
        .or_else(|_| bind_udp(address))
        .and_then(|udp| wrap_udp_socket(udp, config, None))
        .map_err(|source| NetError::Listen { address, transport: "udp", source })?;
    Ok((create_endpoint(secret, tls, None, &socket)?, socket))
}

fn create_endpoint(
    secret: &SecretKey,
    tls: &TlsConfigs,
    server: Option<quinn::ServerConfig>,
    socket: &Arc<MultipathSocket>,
) -> Result<quinn::Endpoint, NetError> {
    let (config, runtime) = (endpoint_config(secret), Arc::new(TokioRuntime));
    let mut endpoint =
        quinn::Endpoint::new_with_abstract_socket(config, server, socket.clone(), runtime).map_err(
            |source| NetError::Listen { address: socket.udp_local_address(), transport: "udp", source },
        )?;
    endpoint.set_default_client_config(client_config(Arc::clone(&tls.quic_client_config)));
    Ok(endpoint)
}

fn client_config(tls: Arc<quinn::crypto::rustls::QuicClientConfig>) -> quinn::ClientConfig {
    let mut client = quinn::ClientConfig::new(tls);
    // Allow one stream, for the hello exchange. The limit is raised once both sides have admitted each other.
    client.transport_config(Arc::new(transport_config(1)));
    client
}

fn transport_config(initial_streams: u32) -> TransportConfig {
    let mut transport = TransportConfig::default();
    congestion::configure_transport(&mut transport);
    let mut mtu_discovery = MtuDiscoveryConfig::default();
    mtu_discovery.upper_bound(QUIC_PACKET_BYTES_MAX);
    transport
        .mtu_discovery_config(Some(mtu_discovery))
        .max_concurrent_bidi_streams(initial_streams.into())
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

/// Returns an endpoint configuration whose stateless reset key and connection id key are derived from the
/// node's key. A node restarted on the same port therefore recognises its earlier connection ids, and
/// immediately resets the old connections.
fn endpoint_config(secret: &SecretKey) -> EndpointConfig {
    let reset = StatelessResetKey(secret.derive("orbweave quic stateless reset v1"));
    let mut config = EndpointConfig::new(Arc::new(reset));
    let seed = secret.derive("orbweave quic connection ids v1");
    let mut key = [0; 8];
    key.copy_from_slice(&seed[..8]);
    let key = u64::from_be_bytes(key);
    // Path frames are recognised by a first byte in which the QUIC bit is clear.
    config.grease_quic_bit(false);
    config.cid_generator(move || Box::new(HashedConnectionIdGenerator::from_key(key)));
    config
}

/// The key with which QUIC stateless reset tokens are authenticated, using keyed BLAKE3 as the MAC.
struct StatelessResetKey([u8; 32]);

impl HmacKey for StatelessResetKey {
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

/// Dials all addresses with staggered starts, and returns the first connection to the expected node.
pub(crate) async fn connect(endpoint: &quinn::Endpoint, to: &PeerAddress) -> Result<Connection, NetError> {
    let name = server_name(&to.node);
    let mut waiting =
        to.addresses.iter().copied().filter(|address| !is_placeholder(*address)).take(2 * ADDRESSES_MAX);
    let mut attempts = FuturesUnordered::new();
    let mut tried = 0;
    let mut last_error = "no address of the node is known".to_owned();
    let mut next = waiting.next();
    loop {
        if let Some(address) = next.take() {
            tried += 1;
            attempts.push(
                connect_to_address(endpoint, address, &name)
                    .map_err(move |last_error| format!("{address}: {last_error}")),
            );
        }
        if attempts.is_empty() {
            return Err(NetError::Unreachable { peer: to.node, tried, why: last_error });
        }
        match timeout(DIAL_STAGGER, attempts.next()).await {
            Ok(Some(Ok(connection))) => return Ok(connection),
            Ok(Some(Err(error))) => last_error = error,
            Ok(None) | Err(_) => {}
        }
        next = waiting.next();
    }
}

/// Performs one handshake at `address` with the node that the server name `name` identifies.
pub(crate) async fn connect_to_address(
    endpoint: &quinn::Endpoint,
    address: SocketAddr,
    name: &str,
) -> Result<Connection, Failure> {
    let mut connecting =
        endpoint.connect(address, name).map_err(|error| Failure::Other(error.to_string()))?;
    let mut connected = timeout(DIAL_DEADLINE, &mut connecting).await;
    if connected.is_err() && matches!(connecting.handshake_data().now_or_never(), Some(Ok(_))) {
        connected = timeout(SLOW_HANDSHAKE_EXTENSION, connecting).await;
    }
    let connected = connected.map_err(|_| Failure::Timeout)?;
    connected.map_err(|error| Failure::Other(error.to_string()))
}
