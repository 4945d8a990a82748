//! Node configuration flags, which are saved between starts.

use super::compile::CompileArgs;
use super::path_mapping::FolderArg;
use clap::{Args, ValueEnum};
use orbweave_ingress::proxies::IpRange;
use orbweave_input::address::HostPort;
use orbweave_input::manifest::quantity::{Cpu, Memory, Power};
use orbweave_model::{Label, NodeId, limit};
use std::ffi::OsString;
use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;

/// The node configuration flags of `up` and `join`. They are saved in node.yaml in the state directory and apply to
/// later starts.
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
    /// Allow workloads to store objects in a local directory, which manifests refer to by NAME, such as
    /// photos=/srv/photos; may be repeated [default: none]
    #[arg(long = "allow-folder", value_name = "NAME=PATH")]
    pub allowed_folders: Vec<FolderArg>,
    /// Total size limit for scratch directories on this node, such as 10Gi; with 0, workloads that use files do not run
    /// here [default: the available disk space]
    #[arg(long, value_name = "SIZE", value_parser = Memory::any)]
    pub scratch: Option<Memory>,
    /// Also serve the admin API on loopback at PORT + 2, with token authentication
    #[arg(long)]
    pub admin_tcp: bool,
    /// Reset a flag saved by an earlier start to its default; may be repeated
    #[arg(long, value_name = "FLAG")]
    pub forget: Vec<Forget>,
}

/// A value of `--forget`: the saved node flag to reset to its default.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Forget {
    /// Node labels
    Label,
    /// Zone
    Zone,
    /// First port
    Port,
    /// Listen address
    Listen,
    /// Initial peers
    Peer,
    /// Re-enable mDNS discovery
    NoMdns,
    /// Re-enable gossip
    NoGossip,
    /// CPU capacity
    Cpu,
    /// Memory capacity
    Memory,
    /// Replica limit
    Instances,
    /// Accelerator capacity
    Accelerators,
    /// Power capacity
    Power,
    /// Denied interfaces
    Deny,
    /// Contact file
    Contacts,
    /// Link emulation
    Links,
    /// CPU time limit for compilation
    CompileTime,
    /// Memory limit for compilation
    CompileMemory,
    /// Cache directory for compiled components
    Cache,
    /// TLS certificate and its private key
    TlsCert,
    /// TLS private key
    TlsKey,
    /// Trusted proxies
    TrustedProxy,
    /// Allowed address ranges
    AllowNetwork,
    /// Allowed directories
    AllowFolder,
    /// Size limit for scratch directories
    Scratch,
    /// Admin API on loopback
    AdminTcp,
    /// All saved flags
    All,
}

impl NodeArgs {
    /// Converts the flags back to arguments for the background process.
    pub fn to_args(&self) -> Vec<OsString> {
        let mut args: Vec<String> = Vec::new();
        args.extend(self.zone.as_ref().map(|zone| format!("--zone={zone}")));
        args.extend(self.port.map(|port| format!("--port={port}")));
        args.extend(self.listen.map(|ip| format!("--listen={ip}")));
        args.extend(self.instances.map(|n| format!("--instances={n}")));
        args.extend(self.labels.iter().map(|l| format!("--label={}={}", l.key, l.value)));
        args.extend(self.peers.iter().map(|p| format!("--peer={}@{}", p.node, p.address)));
        args.extend(self.cpu.map(|cpu| format!("--cpu={cpu}")));
        args.extend(self.memory.map(|memory| format!("--memory={memory}")));
        args.extend(self.accelerators.map(|n| format!("--accelerators={n}")));
        args.extend(self.power.map(|power| format!("--power={power}")));
        args.extend(self.scratch.map(|size| format!("--scratch={size}")));
        args.extend(self.denies.iter().map(|interface| format!("--deny={interface}")));
        args.extend(self.trusted_proxies.iter().map(|range| format!("--trusted-proxy={range}")));
        args.extend(self.allowed_networks.iter().map(|range| format!("--allow-network={range}")));
        let forget = self.forget.iter().filter_map(ValueEnum::to_possible_value);
        args.extend(forget.map(|flag| format!("--forget={}", flag.get_name())));
        let flags =
            [(self.no_mdns, "--no-mdns"), (self.no_gossip, "--no-gossip"), (self.admin_tcp, "--admin-tcp")];
        args.extend(flags.iter().filter(|(set, _)| *set).map(|(_, flag)| (*flag).to_owned()));
        let mut args: Vec<OsString> = args.into_iter().map(OsString::from).collect();
        args.extend(self.compile.to_args());
        let files = [
            ("--contacts=", &self.contacts),
            ("--links=", &self.links),
            ("--tls-cert=", &self.tls_cert),
            ("--tls-key=", &self.tls_key),
        ];
        let files = files.into_iter().filter_map(|(flag, path)| Some((flag.to_owned(), path.as_ref()?)));
        let folders = self.allowed_folders.iter().map(|f| (format!("--allow-folder={}=", f.name), &f.path));
        args.extend(files.chain(folders).map(|(flag, path)| {
            // The background process has a different working directory.
            let mut arg = OsString::from(flag);
            arg.push(to_absolute_path(path));
            arg
        }));
        args
    }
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

/// Highest allowed value of `--port`, which is the first of the four consecutive ports that a node uses.
pub const BASE_PORT_MAX: u32 = 65_532;

/// Highest allowed value of `--instances`, the maximum number of replicas on one node.
pub const INSTANCES_MAX: u32 = 65_536;

/// Makes a path absolute, so that it is independent of the working directory.
pub fn to_absolute_path(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}
