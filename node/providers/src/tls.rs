//! TLS by rustls, with the certificates that the operating system trusts.

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use std::io;
use std::sync::{Arc, OnceLock};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// Speaks TLS as a client. The certificates are read when the first connection wants them.
pub(crate) struct Tls {
    given: Option<RootCertStore>,
    config: OnceLock<Result<Arc<ClientConfig>, String>>,
}

impl Tls {
    /// Trusts these certificates, or those of the system.
    pub fn new(given: Option<RootCertStore>) -> Self {
        Self { given, config: OnceLock::new() }
    }

    /// Greets a host, whose certificate must be for this name.
    pub async fn greet(&self, host: &str, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let connector = TlsConnector::from(self.shared_config().map_err(io::Error::other)?);
        let bare = host.trim_start_matches('[').trim_end_matches(']');
        let name = ServerName::try_from(bare.to_owned()).map_err(io::Error::other)?;
        connector.connect(name, stream).await
    }

    /// For a client that does its own handshake.
    pub fn config(&self) -> Result<ClientConfig, String> {
        self.shared_config().map(Arc::unwrap_or_clone)
    }

    fn shared_config(&self) -> Result<Arc<ClientConfig>, String> {
        self.config.get_or_init(|| config(self.given.clone())).clone()
    }
}

fn config(given: Option<RootCertStore>) -> Result<Arc<ClientConfig>, String> {
    let roots = match given {
        Some(roots) => roots,
        None => {
            let found = rustls_native_certs::load_native_certs();
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(found.certs);
            if roots.is_empty() {
                let errors = found.errors.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
                return Err(format!(
                    "this node's machine trusts no certificate ({errors}): install ca-certificates"
                ));
            }
            roots
        }
    };
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config.map_err(|e| e.to_string())?.with_root_certificates(roots).with_no_client_auth();
    Ok(Arc::new(config))
}
