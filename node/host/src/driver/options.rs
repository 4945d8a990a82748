//! What a node is told by whoever starts it.

use crate::executor::CompileOptions;
use crate::peers::emulation::LinksFile;
use crate::peers::network::NetworkOptions;
use orbweave_api::types::{NodeSettings, Ports};
use orbweave_core::link_plan::LinkPlan;
use orbweave_ingress::certificate::CertificateFiles;
use orbweave_ingress::proxies::TrustedProxies;
use orbweave_model::{Labels, Resources};
use orbweave_net::PeerAddress;
use orbweave_providers::Policy;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

/// What the driver is told beside the state directory.
#[derive(Debug, Clone, PartialEq)]
pub struct UpOptions {
    /// Labels of this node.
    pub labels: Labels,
    /// The zone of this node.
    pub zone: String,
    /// The address to listen on.
    pub listen: IpAddr,
    /// The first of the four ports.
    pub port: u16,
    /// Nodes to ask first.
    pub peers: Vec<PeerAddress>,
    /// Whether to look for nodes on the local network.
    pub mdns: bool,
    /// Whether to push news by gossip.
    pub gossip: bool,
    /// What this node offers.
    pub capacity: Resources,
    /// Interfaces, or packages of them, that no guest gets here.
    pub denies: Vec<String>,
    /// When this node can be reached; at any time, if nothing is said.
    pub plan: Option<LinkPlan>,
    /// Where the admin API listens on TCP, if it does; the driver only reports it.
    pub admin: Option<SocketAddr>,
    /// The certificate of the HTTP ingress, if it speaks TLS too.
    pub certificate: Option<CertificateFiles>,
    /// Proxies whose word about a client counts.
    pub proxies: TrustedProxies,
}

/// What else can be set. Begin with the default.
#[derive(Default)]
#[non_exhaustive]
pub struct Setup {
    /// Emulated links, in the place of the real ones.
    pub links: Option<LinksFile>,
    /// How components are compiled.
    pub compile: CompileOptions,
    /// Which addresses workloads may reach beyond public ones.
    pub policy: Policy,
    /// Folders of this machine that workloads may use, by name.
    pub folders: BTreeMap<String, PathBuf>,
    /// What scratch folders of workloads may hold together; if 0, workloads with files do not run here. As much as the
    /// disk has room for, if nothing is said.
    pub scratch_bytes: Option<u64>,
    /// Advertised addresses, relaying, the TCP fallback and port mapping.
    #[doc(hidden)]
    pub network: NetworkOptions,
    /// How long a voter may be dead before this node proposes its replacement. None for the default.
    #[doc(hidden)]
    pub replace_after: Option<Duration>,
    /// How long unreferenced blobs and compiled components stay on disk. None for the default.
    #[doc(hidden)]
    pub reclaim_after: Option<Duration>,
}

impl UpOptions {
    /// Where the HTTP ingress listens (TCP).
    pub fn http(&self) -> SocketAddr {
        SocketAddr::new(self.listen, self.port)
    }

    /// Where it listens with TLS (TCP), and the certificate, if there is one.
    pub fn https(&self) -> Option<(SocketAddr, &CertificateFiles)> {
        Some((SocketAddr::new(self.listen, self.port + 3), self.certificate.as_ref()?))
    }

    /// Where peers reach the node (UDP and TCP).
    pub fn mesh(&self) -> SocketAddr {
        SocketAddr::new(self.listen, self.port + 1)
    }
}

/// Where a node listens.
pub fn ports(options: &UpOptions) -> Ports {
    Ports {
        http: options.http(),
        https: options.https().map(|(address, _)| address),
        mesh: options.mesh(),
        admin: options.admin,
    }
}

/// What else a node was told.
pub fn settings(options: &UpOptions) -> NodeSettings {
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
