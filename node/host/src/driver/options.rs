//! Options for starting a node.

use crate::executor::CompileOptions;
use crate::peers::contacts_file::ContactsFile;
use crate::peers::emulation::LinksFile;
use crate::peers::network::NetworkOptions;
use orbweave_api::types::{NodeSettings, Ports};
use orbweave_core::link_plan::LinkPlan;
use orbweave_core::messages::MessageOptions;
use orbweave_ingress::certificate::{CertificateError, CertificateFiles};
use orbweave_ingress::proxies::TrustedProxies;
use orbweave_ingress::tls::Tls;
use orbweave_model::uses::{ListenPort, PluginInterface};
use orbweave_model::{Labels, Resources};
use orbweave_net::PeerAddress;
use orbweave_providers::Policy;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The basic options with which the driver starts a node.
#[derive(Debug, Clone, PartialEq)]
pub struct UpOptions {
    /// Labels of this node.
    pub labels: Labels,
    /// The zone of this node.
    pub zone: String,
    /// The IP address on which the node listens.
    pub listen: IpAddr,
    /// The first of the node's four consecutive ports: HTTP, mesh, admin API and HTTPS.
    pub port: u16,
    /// The peers that the node dials at startup.
    pub peers: Vec<PeerAddress>,
    /// Whether to discover nodes on the local network with mDNS.
    pub mdns: bool,
    /// Whether to broadcast updates by gossip.
    pub gossip: bool,
    /// The resources that this node offers to workloads.
    pub capacity: Resources,
    /// Interfaces, or packages of interfaces, that no guest on this node may import.
    pub denies: Vec<String>,
    /// The schedule of when this node is reachable. `None` means always.
    pub plan: Option<LinkPlan>,
    /// The TCP address of the admin API, if the API listens on TCP. The driver does not bind this address; it
    /// only reports it.
    pub admin: Option<SocketAddr>,
    /// The certificate of the HTTP ingress, if the ingress also serves TLS.
    pub certificate: Option<CertificateFiles>,
    /// The reverse proxies that the ingress trusts to report information about the original client.
    pub proxies: TrustedProxies,
}

/// Additional options for starting a node. Start from the default value and set fields.
#[derive(Default)]
#[non_exhaustive]
pub struct Setup {
    /// Emulated network links that replace the node's real links.
    pub links: Option<LinksFile>,
    /// Options for compiling components.
    pub compile: CompileOptions,
    /// The policy that determines which non-public addresses workloads may connect to.
    pub policy: Policy,
    /// Directories on this machine that workloads may use, by name.
    pub folders: BTreeMap<String, PathBuf>,
    /// Maximum total size of the workloads' scratch directories, in bytes. If 0, workloads that use files do
    /// not run on this node. If `None`, only the disk's free space limits the size.
    pub scratch_bytes: Option<u64>,
    /// Advertised addresses, relaying, the TCP fallback and port mapping.
    #[doc(hidden)]
    pub network: NetworkOptions,
    /// Time for which a voter may be down before this node proposes its replacement. `None` selects the
    /// default.
    #[doc(hidden)]
    pub voter_replacement_delay: Option<Duration>,
    /// Time for which unreferenced blobs and compiled components stay on disk. `None` selects the default.
    #[doc(hidden)]
    pub unused_blob_retention: Option<Duration>,
    /// Whether idle services release their machine code. [`NodeHandle::service`](super::NodeHandle::service) does not
    /// find those.
    #[doc(hidden)]
    pub releases_idle_services: bool,
    /// Time for which a starting node is not ready, unless it has reached the majority of its zone.
    #[doc(hidden)]
    pub rejoin_timeout: Duration,
    /// Whether the system clock is right even if it is earlier than the node's certificate or stored data.
    #[doc(hidden)]
    pub trusts_system_clock: bool,
    /// Separate listen addresses, additional certificates and the redirect to HTTPS.
    #[doc(hidden)]
    pub listeners: ListenerOptions,
    /// The contacts file, which replaces [`UpOptions::plan`] and is reloaded when it changes.
    #[doc(hidden)]
    pub contacts: Option<ContactsFile>,
    /// The socket of each plugin.
    #[doc(hidden)]
    pub plugins: BTreeMap<PluginInterface, PathBuf>,
    /// The export of telemetry, and the access log.
    #[doc(hidden)]
    pub telemetry: orbweave_telemetry::Config,
    /// The ports on which workloads may listen, if their manifests list them.
    #[doc(hidden)]
    pub listen_ports: Vec<ListenPort>,
    /// Maximum total size of the queued messages, in bytes. `None` selects a size that suits the disk.
    #[doc(hidden)]
    pub message_storage_bytes: Option<u64>,
}

/// Returns the message options of a node whose state is in `dir`.
pub(super) fn message_options(storage_bytes: Option<u64>, dir: &Path) -> MessageOptions {
    let mut options = MessageOptions::default();
    options.waiting_bytes_max = storage_bytes
        .unwrap_or_else(|| default_message_storage(orbweave_platform::disk_size_at(dir).unwrap_or(0)));
    options
}

/// Returns a tenth of the disk, in whole MiB, between 64 MiB and 64 GiB.
fn default_message_storage(disk_bytes: u64) -> u64 {
    ((disk_bytes / 10) >> 20 << 20).clamp(64 << 20, 64 << 30)
}

impl UpOptions {
    /// Returns the TCP address of the HTTP ingress.
    pub fn http(&self) -> SocketAddr {
        SocketAddr::new(self.listen, self.port)
    }

    /// Returns the TCP address and certificate of the HTTPS ingress, if a certificate is configured.
    pub fn https(&self) -> Option<(SocketAddr, &CertificateFiles)> {
        Some((SocketAddr::new(self.listen, self.port + 3), self.certificate.as_ref()?))
    }

    /// Returns the UDP and TCP address on which the node listens for peers.
    pub fn mesh(&self) -> SocketAddr {
        SocketAddr::new(self.listen, self.port + 1)
    }
}

/// The options for a node's listeners that [`UpOptions`] has no field for.
#[doc(hidden)]
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct ListenerOptions {
    /// The address that replaces [`UpOptions::http`].
    pub http_address: Option<SocketAddr>,
    /// The address that replaces that of [`UpOptions::https`].
    pub https_address: Option<SocketAddr>,
    /// The address that replaces [`UpOptions::mesh`].
    pub mesh_address: Option<SocketAddr>,
    /// The certificates that are served besides [`UpOptions::certificate`], selected by server name.
    pub sni_certificates: Vec<CertificateFiles>,
    /// Whether the HTTP listener redirects to HTTPS.
    pub redirect_to_https: bool,
}

impl ListenerOptions {
    /// Returns the addresses on which the node listens.
    pub fn listen_addresses(&self, options: &UpOptions) -> Ports {
        Ports {
            http: self.http_address.unwrap_or_else(|| options.http()),
            https: self.https_address.or(options.https().map(|(address, _)| address)),
            mesh: self.mesh_address.unwrap_or_else(|| options.mesh()),
            admin: options.admin,
        }
    }

    /// Reads the certificate files of the HTTPS ingress, if there are any.
    pub fn load_tls(&self, options: &UpOptions) -> Result<Tls, CertificateError> {
        Tls::load_any(options.certificate.clone(), &self.sni_certificates)
    }
}

/// Returns the node's settings other than its listen addresses.
pub fn node_settings(options: &UpOptions) -> NodeSettings {
    NodeSettings {
        zone: options.zone.clone(),
        labels: options.labels.clone(),
        capacity: options.capacity,
        peers: options.peers.iter().map(|peer| peer.node).collect(),
        mdns: options.mdns,
        gossip: options.gossip,
        trusted_proxies: options.proxies.0.iter().map(ToString::to_string).collect(),
        tls_cert: options.https().map(|(_, files)| files.certificate.clone()),
        links: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_message_storage_is_a_tenth_of_the_disk_within_limits() {
        let defaults = [0, 100 << 20, 20 << 30, u64::MAX].map(default_message_storage);
        assert_eq!(defaults, [64 << 20, 64 << 20, 2 << 30, 64 << 30]);
    }
}
