//! TLS for the ingress, using the operator's certificate. The certificate is reloaded when its files change.
//! Open connections keep the old certificate, and new connections get the new one.

use super::certificate::{Certificate, CertificateError, CertificateFiles, Stamp};
use arc_swap::ArcSwap;
use rustls::ServerConfig;
use rustls::crypto::CryptoProvider;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tokio_rustls::TlsAcceptor;
use tracing::{info, warn};

/// The ALPN protocol identifier of HTTP/2.
pub const ALPN_HTTP_2: &[u8] = b"h2";
const ALPN_HTTP_1: &[u8] = b"http/1.1";
/// Interval between checks of the certificate files. A change is applied only after a check finds no further
/// change, because the two files are rarely written at the same time.
const CERTIFICATE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The TLS configuration of the ingress: the current certificate and the files that it was loaded from.
pub struct Tls {
    files: CertificateFiles,
    crypto_provider: Arc<CryptoProvider>,
    current_certificate: Arc<CurrentCertificate>,
    files_fingerprint: Stamp,
    acceptor: TlsAcceptor,
}

/// The certificate presented to new connections.
#[derive(Debug)]
struct CurrentCertificate(ArcSwap<Certificate>);

impl ResolvesServerCert for CurrentCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.load().pair.clone())
    }
}

impl Tls {
    /// Reads the certificate and its key.
    pub fn load(files: CertificateFiles) -> Result<Self, CertificateError> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let stamp = files.stamp();
        let certificate = files.read(&provider)?;
        // Only warn: the node has other work to do, and its clock may be wrong.
        warn_if_outside_validity(&files, &certificate);
        let current = Arc::new(CurrentCertificate(ArcSwap::from_pointee(certificate)));
        let mut config = ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .map_err(|e| CertificateError::Content {
                path: files.certificate.clone(),
                what: format!("cannot be served: {e}"),
            })?
            .with_no_client_auth()
            .with_cert_resolver(current.clone());
        config.alpn_protocols = vec![ALPN_HTTP_2.to_vec(), ALPN_HTTP_1.to_vec()];
        Ok(Self {
            files,
            crypto_provider: provider,
            current_certificate: current,
            files_fingerprint: stamp,
            acceptor: TlsAcceptor::from(Arc::new(config)),
        })
    }

    /// Returns the acceptor, which performs the TLS handshake and negotiates HTTP/2 or HTTP/1.1.
    pub fn acceptor(&self) -> TlsAcceptor {
        self.acceptor.clone()
    }

    /// Watches the certificate and key files, and reloads the certificate when they change. Runs until the
    /// future is dropped.
    pub async fn follow(self) {
        let (mut loaded, mut previous) = (self.files_fingerprint, self.files_fingerprint);
        let mut warned = self.is_certificate_expired();
        loop {
            sleep(CERTIFICATE_POLL_INTERVAL).await;
            if self.is_certificate_expired() && !warned {
                warn_if_outside_validity(&self.files, &self.current_certificate.0.load());
            }
            warned = self.is_certificate_expired();
            let files = self.files.clone();
            let Ok(found) = spawn_blocking(move || files.stamp()).await else { return };
            if found != loaded && found == previous {
                loaded = found;
                self.reload_certificate().await;
            }
            previous = found;
        }
    }

    async fn reload_certificate(&self) {
        let (files, provider) = (self.files.clone(), self.crypto_provider.clone());
        let Ok(found) = spawn_blocking(move || files.read(&provider)).await else { return };
        let path = self.files.certificate.display();
        match found {
            Err(e) => warn!("cannot reload the certificate; keeping the previous one: {e}"),
            Ok(new) if new.validity.is_over(SystemTime::now()) && !self.is_certificate_expired() => {
                warn!(
                    "the new certificate in {path} expired on {}: keeping the previous one",
                    new.validity.ends.date()
                );
            }
            Ok(new) => {
                info!(
                    "now serving the certificate in {path}, which is valid until {}",
                    new.validity.ends.date()
                );
                warn_if_outside_validity(&self.files, &new);
                self.current_certificate.0.store(Arc::new(new));
            }
        }
    }

    fn is_certificate_expired(&self) -> bool {
        self.current_certificate.0.load().validity.is_over(SystemTime::now())
    }
}

/// Logs a warning if the certificate has expired or is not valid yet.
fn warn_if_outside_validity(files: &CertificateFiles, certificate: &Certificate) {
    let (now, validity) = (SystemTime::now(), certificate.validity);
    let path = files.certificate.display();
    if validity.is_over(now) {
        warn!(
            "the certificate in {path} expired on {}, and clients will reject it: renew the file",
            validity.ends.date()
        );
    } else if validity.begins_after(now) {
        warn!(
            "the certificate in {path} is not valid before {}, and clients will reject it until then: check \
             this machine's clock",
            validity.begins.date()
        );
    }
}
