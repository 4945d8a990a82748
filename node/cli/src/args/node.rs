//! Node configuration flags, which are saved between starts.

use super::compile::CompileArgs;
use super::front::ClientAccessArgs;
use super::network::NetworkArgs;
use super::path_mapping::FolderArg;
use super::plugin::PluginArg;
use super::settings::Forget;
use super::telemetry::TelemetryArgs;
use clap::Args;
use orbweave_ingress::proxies::IpRange;
use orbweave_input::address::HostPort;
use orbweave_input::manifest::quantity::{Cpu, Memory, Power, QuantityError, Span};
use orbweave_model::uses::ListenPort;
use orbweave_model::{Label, NodeId, limit};
use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

/// The node configuration flags of `up` and `join`. They are saved in node.yaml in the state directory and apply to
/// later starts. Each saved flag has a row in `settings.rs`.
#[derive(Debug, Clone, PartialEq, Args)]
pub struct NodeArgs {
    /// Node label, used for placement; may be repeated
    #[arg(long = "label", value_name = "KEY=VALUE")]
    pub labels: Vec<Label>,
    /// Zone of this node, such as a region, site or orbital plane [default: default]
    #[arg(long, value_name = "NAME")]
    pub zone: Option<ZoneArg>,
    /// First of four consecutive ports: HTTP ingress (TCP), mesh (UDP and TCP), dashboard and admin API (TCP on
    /// loopback), HTTPS ingress (TCP, with a certificate) [default: 8080]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..=i64::from(BASE_PORT_MAX)))]
    pub port: Option<u16>,
    /// IP address to listen on [default: all IPv4 and IPv6 addresses]
    #[arg(long, value_name = "IP")]
    pub listen: Option<IpAddr>,
    /// Peer to connect to first, with its IP address or DNS name and its mesh port; may be repeated
    #[arg(long = "peer", value_name = "NODEID@HOST:PORT")]
    pub peers: Vec<PeerArg>,
    /// Disable mDNS discovery of nodes on the local network
    #[arg(long)]
    pub no_mdns: bool,
    /// Disable gossip; updates then spread only through reconciliation
    #[arg(long)]
    pub no_gossip: bool,
    /// CPU available to workloads, in cores (2, 0.5) or millicores (500m) [default: all cores, or the cgroup's limit]
    #[arg(long, value_name = "CPU")]
    pub cpu: Option<Cpu>,
    /// Memory available to workloads, such as 2Gi [default: half of the machine's memory, or of the cgroup's limit]
    #[arg(long, value_name = "MEMORY", value_parser = Memory::any)]
    pub memory: Option<Memory>,
    /// Maximum number of replicas on this node [default: 256]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=i64::from(INSTANCES_MAX)))]
    pub instances: Option<u32>,
    /// Accelerators available to workloads, in devices (2, 0.5) or thousandths of a device (500m) [default: none]
    #[arg(long, value_name = "N")]
    pub accelerators: Option<Cpu>,
    /// Average electrical power available to workloads, such as 20W; for a satellite, the solar panels' average over an
    /// orbit [default: no limit]
    #[arg(long, value_name = "POWER")]
    pub power: Option<Power>,
    /// Deny workloads on this node an interface or a whole package, such as wasi:sockets; may be repeated
    #[arg(long = "deny", value_name = "INTERFACE")]
    pub denies: Vec<InterfaceArg>,
    /// Contact file with this node's orbit, passes or ground station location, which determines when the node is
    /// reachable; reloaded when it changes [default: always reachable]
    #[arg(long, value_name = "FILE")]
    pub contacts: Option<PathBuf>,
    /// Emulate the link delay, loss, bandwidth and contacts described in a file; disables mDNS, gossip and the TCP
    /// fallback [default: no emulation]
    #[arg(long, value_name = "FILE")]
    pub links: Option<PathBuf>,
    /// Compilation limits and cache.
    #[command(flatten)]
    pub compile: CompileArgs,
    /// Serve HTTPS with this PEM certificate chain by default, leaf certificate first; reloaded when the file changes
    #[arg(long, value_name = "FILE")]
    pub tls_cert: Option<PathBuf>,
    /// Unencrypted PEM private key for --tls-cert [default: read from the --tls-cert file]
    #[arg(long, value_name = "FILE")]
    pub tls_key: Option<PathBuf>,
    /// Trust the X-Forwarded-For and Forwarded headers from proxies at this address or range, such as 10.0.0.0/8; may
    /// be repeated [default: none]
    #[arg(long = "trusted-proxy", value_name = "CIDR")]
    pub trusted_proxies: Vec<IpRange>,
    /// Allow workloads to connect to a non-public address range, such as 10.0.0.0/8, for hosts listed in their
    /// manifests; may be repeated [default: public addresses, and private addresses that a manifest lists by IP]
    #[arg(long = "allow-network", value_name = "CIDR")]
    pub allowed_networks: Vec<IpRange>,
    /// Allow programs to listen on a port that their manifests list, such as 5005/udp or 9000/tcp; may be repeated
    /// [default: none]
    #[arg(long = "allow-listen", value_name = "PORT/PROTO")]
    pub allowed_ports: Vec<ListenPort>,
    /// Allow workloads to store objects in a local directory, which manifests refer to by NAME, such as
    /// photos=/srv/photos; may be repeated [default: none]
    #[arg(long = "allow-folder", value_name = "NAME=PATH")]
    pub allowed_folders: Vec<FolderArg>,
    /// Total size limit for scratch directories on this node, such as 10Gi; with 0, workloads that use files do not run
    /// here [default: the available disk space]
    #[arg(long, value_name = "SIZE", value_parser = Memory::any)]
    pub scratch: Option<Memory>,
    /// Total size limit for the messages queued on this node, such as 10Gi [default: a tenth of the disk, between 64Mi
    /// and 64Gi]
    #[arg(long, value_name = "SIZE", value_parser = Memory::any)]
    pub message_storage: Option<Memory>,
    /// Also serve the admin API on loopback at PORT + 2, with token authentication
    #[arg(long)]
    pub admin_tcp: bool,
    #[command(flatten)]
    pub(crate) network: NetworkArgs,
    #[command(flatten)]
    pub(crate) front: ClientAccessArgs,
    #[command(flatten)]
    pub(crate) telemetry: TelemetryArgs,
    /// How long a voter can be down before another node replaces it and copies its data; use the same value on all
    /// nodes [default: 5m]
    #[arg(long, value_name = "DURATION")]
    pub(crate) replace_voters_after: Option<DelayArg>,
    /// How long to keep unused components and job data on disk [default: 1h]
    #[arg(long, value_name = "DURATION")]
    pub(crate) reclaim_after: Option<DelayArg>,
    /// After a start, fail the readiness check until the node has reached the majority of its zone, for at most this
    /// long [default: do not wait]
    #[arg(long, value_name = "DURATION")]
    pub(crate) rejoin_timeout: Option<DelayArg>,
    /// Offer an interface that a native process serves over wRPC on this Unix socket; may be repeated
    #[arg(long = "plugin", value_name = "INTERFACE=SOCKET")]
    pub(crate) plugins: Vec<PluginArg>,
    /// After SIGTERM or `down`, fail the readiness check and keep serving for this long, so that load balancers can
    /// react; this flag is not saved [default: 0s]
    #[arg(long, value_name = "DURATION", value_parser = super::start::parse_shutdown_delay)]
    pub(crate) shutdown_delay: Option<Span>,
    /// Use this machine's clock even if it is earlier than the node's certificate or data, as after correcting a clock
    /// that was ahead; this flag is not saved
    #[arg(long)]
    pub(crate) trust_clock: bool,
    /// Reset a flag saved by an earlier start to its default; may be repeated
    #[arg(long, value_name = "FLAG")]
    pub forget: Vec<Forget>,
}

/// A validated zone name, as given to `--zone`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ZoneArg(pub String);

impl FromStr for ZoneArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b"-_.".contains(&b);
        if (1..=limit::NAME_BYTES_MAX).contains(&text.len()) && text.bytes().all(is_allowed) {
            return Ok(Self(text.to_owned()));
        }
        let max = limit::NAME_BYTES_MAX;
        let text: String = text.chars().take(80).collect();
        Err(format!("{text:?} is not a valid zone name: use 1 to {max} letters, digits, '-', '_' and '.'"))
    }
}

impl fmt::Display for ZoneArg {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The name of a component model interface or package, as given to `--deny`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InterfaceArg(pub String);

impl FromStr for InterfaceArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b"-:/@.+".contains(&b);
        if text.contains(':') && text.len() <= 128 && text.bytes().all(is_allowed) {
            return Ok(Self(text.to_owned()));
        }
        let text: String = text.chars().take(80).collect();
        Err(format!("{text:?} is not a valid interface: expected package:name or package:name/interface"))
    }
}

impl fmt::Display for InterfaceArg {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A node and one of its addresses: `NODEID@HOST:PORT`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerArg {
    /// The peer's ID.
    pub node: NodeId,
    /// The peer's host and mesh port.
    pub address: HostPort,
}

impl FromStr for PeerArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (node, address) = text.split_once('@').ok_or("write NODEID@HOST:PORT")?;
        let node =
            node.parse().map_err(|e| format!("{e}; `orbweave status` on that node prints the full id"))?;
        let address = address.parse().map_err(|e| format!("{e}"))?;
        Ok(Self { node, address })
    }
}

const DELAY_FLAG_MIN: Duration = Duration::from_secs(1);
const DELAY_FLAG_MAX: Duration = Duration::from_secs(30 * 24 * 3_600);

/// The value of `--replace-voters-after` or `--reclaim-after`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DelayArg(pub Span);

impl FromStr for DelayArg {
    type Err = QuantityError;

    fn from_str(text: &str) -> Result<Self, QuantityError> {
        text.parse::<Span>()?.bounded(DELAY_FLAG_MIN, DELAY_FLAG_MAX).map(Self)
    }
}

impl fmt::Display for DelayArg {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Highest allowed value of `--port`, which is the first of the four consecutive ports that a node uses.
pub const BASE_PORT_MAX: u32 = 65_532;

/// Highest allowed value of `--instances`, the maximum number of replicas on one node.
pub const INSTANCES_MAX: u32 = 65_536;

/// Makes a path absolute, so that it is independent of the working directory.
pub fn to_absolute_path(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}
