//! TLS with raw public keys (RFC 7250): both sides authenticate with their node key, without certificates.
//!
//! The server name of a dial encodes the expected node, so one client configuration serves every dial and
//! accepts only the expected key.

use crate::NetError;
use data_encoding::BASE32_NOPAD;
use orbweave_model::NodeId;
use orbweave_trust::SecretKey;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

/// The ALPN protocol id of QUIC links.
pub(crate) const QUIC_ALPN: &[u8] = b"orbweave/1";
/// The ALPN protocol id for TLS over streams, which makes tunnels look like any WebSocket over HTTPS.
const TUNNEL_ALPN: &[u8] = b"http/1.1";
/// The TLS server name that a joining node uses when any member of the mesh is acceptable as its peer.
const ANY_NODE_SERVER_NAME: &str = "any.orbweave";
/// The suffix of a server name, after the label that encodes the node's key.
const SERVER_NAME_SUFFIX: &str = ".orbweave";
/// The fixed bytes that precede the key in the DER encoding of an Ed25519 SubjectPublicKeyInfo.
const SPKI_PREFIX: [u8; 12] = [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];
/// The fixed bytes that precede the seed in the DER encoding of an Ed25519 PKCS#8 private key.
const PKCS8_PREFIX: [u8; 16] =
    [0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20];

/// Installs the `ring` crate as the process's TLS crypto provider. Call this at the start of `main`. Further
/// calls have no effect.
pub fn install_crypto_provider() {
    // An error means that a provider is already installed, which is fine.
    let _ = rustls::crypto::ring::default_provider().install_default();
}

/// Returns the TLS server name used to dial a node.
pub(crate) fn server_name(node: &NodeId) -> String {
    let mut name = BASE32_NOPAD.encode(node.as_bytes()).to_ascii_lowercase();
    name.push_str(SERVER_NAME_SUFFIX);
    name
}

/// Returns the TLS server name used to dial `expected`, or any node if it is `None`.
pub(crate) fn server_name_or_any(expected: Option<NodeId>) -> String {
    expected.map_or_else(|| ANY_NODE_SERVER_NAME.to_owned(), |node| server_name(&node))
}

fn node_from_server_name(name: &ServerName<'_>) -> Option<NodeId> {
    let ServerName::DnsName(name) = name else { return None };
    let label = name.as_ref().strip_suffix(SERVER_NAME_SUFFIX)?;
    let bytes = BASE32_NOPAD.decode(label.to_ascii_uppercase().as_bytes()).ok()?;
    bytes.try_into().ok().map(NodeId)
}

fn node_from_spki(spki: &[u8]) -> Option<NodeId> {
    spki.strip_prefix(&SPKI_PREFIX)?.try_into().ok().map(NodeId)
}

/// Returns the id of the remote node, from the key that TLS verified.
pub(crate) fn connection_peer_id(connection: &quinn::Connection) -> Option<NodeId> {
    let identity = connection.peer_identity()?;
    let keys = identity.downcast_ref::<Vec<CertificateDer<'static>>>()?;
    node_from_spki(keys.first()?.as_ref())
}

/// Returns the id of the remote node of a TLS stream, from the key that TLS verified.
pub(crate) fn stream_peer_id(state: &rustls::CommonState) -> Option<NodeId> {
    node_from_spki(state.peer_certificates()?.first()?.as_ref())
}

/// The TLS client and server configurations, for QUIC and for streams.
pub(crate) struct TlsConfigs {
    pub(crate) quic_server_config: Arc<quinn::crypto::rustls::QuicServerConfig>,
    pub(crate) quic_client_config: Arc<quinn::crypto::rustls::QuicClientConfig>,
    acceptor: TlsAcceptor,
    connector: TlsConnector,
}

impl TlsConfigs {
    pub(crate) fn new(secret: &SecretKey) -> Result<Self, NetError> {
        Self::build(secret).map_err(|e| NetError::Tls(e.to_string()))
    }

    /// Performs a TLS client handshake on a stream. If `expected` is set, only that node's key is accepted.
    pub(crate) async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        expected: Option<NodeId>,
        stream: S,
    ) -> io::Result<client::TlsStream<S>> {
        let name = ServerName::try_from(server_name_or_any(expected)).map_err(io::Error::other)?;
        self.connector.connect(name, stream).await
    }

    /// Performs a TLS server handshake on a stream.
    pub(crate) async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
    ) -> io::Result<server::TlsStream<S>> {
        self.acceptor.accept(stream).await
    }

    fn build(secret: &SecretKey) -> Result<Self, Box<dyn std::error::Error>> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let verifier = Arc::new(RawKeyVerifier { algorithms: provider.signature_verification_algorithms });
        let key = certified_key(secret, &provider)?;

        let mut server = rustls::ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(Arc::clone(&verifier) as Arc<dyn ClientCertVerifier>)
            .with_cert_resolver(Arc::new(rustls::server::AlwaysResolvesServerRawPublicKeys::new(
                Arc::clone(&key),
            )));
        server.alpn_protocols = vec![QUIC_ALPN.to_vec()];
        // A resumed session would skip the verification of the client's key.
        server.send_tls13_tickets = 0;

        let mut client = rustls::ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_cert_resolver(Arc::new(rustls::client::AlwaysResolvesClientRawPublicKeys::new(key)));
        client.alpn_protocols = vec![QUIC_ALPN.to_vec()];
        client.resumption = rustls::client::Resumption::disabled();

        let (mut acceptor, mut connector) = (server.clone(), client.clone());
        acceptor.alpn_protocols = vec![TUNNEL_ALPN.to_vec()];
        connector.alpn_protocols = vec![TUNNEL_ALPN.to_vec()];
        Ok(Self {
            quic_server_config: Arc::new(server.try_into()?),
            quic_client_config: Arc::new(client.try_into()?),
            acceptor: Arc::new(acceptor).into(),
            connector: Arc::new(connector).into(),
        })
    }
}

fn certified_key(secret: &SecretKey, provider: &CryptoProvider) -> Result<Arc<CertifiedKey>, Error> {
    let mut pkcs8 = Vec::with_capacity(PKCS8_PREFIX.len() + 32);
    pkcs8.extend_from_slice(&PKCS8_PREFIX);
    pkcs8.extend_from_slice(&secret.to_bytes()[..]);
    let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(pkcs8));
    let signer = provider.key_provider.load_private_key(key)?;
    let mut spki = SPKI_PREFIX.to_vec();
    spki.extend_from_slice(secret.node_id().as_bytes());
    Ok(Arc::new(CertifiedKey::new(vec![CertificateDer::from(spki)], signer)))
}

/// A verifier that accepts only Ed25519 raw public keys. As a client, it also requires the key that the
/// server name encodes, if any.
#[derive(Debug)]
struct RawKeyVerifier {
    algorithms: WebPkiSupportedAlgorithms,
}

impl RawKeyVerifier {
    fn verify_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let spki = SubjectPublicKeyInfoDer::from(key.as_ref());
        verify_tls13_signature_with_raw_key(message, &spki, signature, &self.algorithms)
    }
}

fn tls13_required_error() -> Error {
    Error::PeerIncompatible(rustls::PeerIncompatible::Tls13RequiredForQuic)
}

impl ServerCertVerifier for RawKeyVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match (node_from_spki(end_entity.as_ref()), node_from_server_name(server_name)) {
            (Some(given), Some(expected)) if given == expected => Ok(ServerCertVerified::assertion()),
            (Some(_), None) if server_name.to_str() == ANY_NODE_SERVER_NAME => {
                Ok(ServerCertVerified::assertion())
            }
            (Some(_), _) => Err(CertificateError::NotValidForName.into()),
            (None, _) => Err(CertificateError::BadEncoding.into()),
        }
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(tls13_required_error())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

impl ClientCertVerifier for RawKeyVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        // Admission is decided later, from the certificate in the hello.
        match node_from_spki(end_entity.as_ref()) {
            Some(_) => Ok(ClientCertVerified::assertion()),
            None => Err(CertificateError::BadEncoding.into()),
        }
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(tls13_required_error())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}
