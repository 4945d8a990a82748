//! The flags of `up` and `join`, saved in `node.yaml` in the state directory, so that a restart without flags
//! has the same configuration. A flag overrides the saved value, and replaces it once the node has started.

use crate::args::front::{ListenAddress, SniCertificate};
use crate::args::node::{BASE_PORT_MAX, INSTANCES_MAX, to_absolute_path};
use crate::args::plugin::PluginArg;
use crate::args::{
    CompileMemory, CompileTime, DelayArg, FolderArg, Forget, ForgettableNodeFlag, InterfaceArg, NodeArgs,
    NodeFlags, PeerArg, RelayRateLimit, ZoneArg,
};
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_host::driver::CompileOptions;
use orbweave_ingress::proxies::IpRange;
use orbweave_input::address::AdvertisedAddress;
use orbweave_input::manifest::quantity::{Cpu, Memory, Power};
use orbweave_input::manifest::{ManifestError, decode, field, parse_yaml};
use orbweave_model::Label;
use orbweave_telemetry::{Endpoint, SampleRatio};
use serde::{Deserialize, Deserializer};
use std::fmt::Write;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

const SETTINGS_FILE_HEADER: &str = "# The saved flags of `orbweave up` and `orbweave join`, which the next start uses again.\n# A flag on \
     the command line overrides its value here, and is saved. Edit this file only\n# while the node is down, \
     or remove a setting with `orbweave up --forget NAME`.\n";

/// The saved node settings. A field that is `None` has its default.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(crate) struct Settings {
    /// Labels of this node.
    #[serde(deserialize_with = "field::parsed_list")]
    pub labels: Option<Vec<Label>>,
    /// The zone of this node.
    #[serde(deserialize_with = "field::parsed_option")]
    pub zone: Option<ZoneArg>,
    /// The first of the node's four consecutive ports.
    #[serde(deserialize_with = "deserialize_port")]
    pub port: Option<u16>,
    /// The address to listen on.
    #[serde(deserialize_with = "field::parsed_option")]
    pub listen: Option<IpAddr>,
    /// Peers to connect to first.
    #[serde(deserialize_with = "field::parsed_list")]
    pub peers: Option<Vec<PeerArg>>,
    /// Addresses at which other nodes reach this one.
    #[serde(deserialize_with = "field::parsed_list")]
    pub advertise: Option<Vec<AdvertisedAddress>>,
    /// Whether this node relays traffic between other members.
    pub relay: Option<bool>,
    /// Maximum relay rate per peer, in bytes per second.
    #[serde(deserialize_with = "field::parsed_option")]
    pub relay_limit: Option<RelayRateLimit>,
    /// An additional TCP port for peers that cannot use UDP.
    #[serde(deserialize_with = "deserialize_fallback_port")]
    pub fallback_port: Option<u16>,
    /// Whether to request a port mapping from the router.
    pub port_mapping: Option<bool>,
    /// Whether to discover nodes on the local network with mDNS.
    pub mdns: Option<bool>,
    /// Whether to broadcast updates by gossip.
    pub gossip: Option<bool>,
    /// CPU available to workloads.
    #[serde(deserialize_with = "field::parsed_option")]
    pub cpu: Option<Cpu>,
    /// Memory available to workloads.
    #[serde(deserialize_with = "deserialize_memory")]
    pub memory: Option<Memory>,
    /// Maximum number of replicas on this node.
    #[serde(deserialize_with = "deserialize_instances")]
    pub instances: Option<u32>,
    /// Accelerators available to workloads.
    #[serde(deserialize_with = "field::parsed_option")]
    pub accelerators: Option<Cpu>,
    /// Average electrical power available to workloads.
    #[serde(deserialize_with = "field::parsed_option")]
    pub power: Option<Power>,
    /// WebAssembly interfaces, or whole packages, that no guest on this node may use.
    #[serde(deserialize_with = "field::parsed_list")]
    pub denies: Option<Vec<InterfaceArg>>,
    /// Path of the file that describes this node's scheduled contacts.
    #[serde(deserialize_with = "field::parsed_option")]
    pub contacts: Option<PathBuf>,
    /// Path of the link emulation file.
    #[serde(deserialize_with = "field::parsed_option")]
    pub links: Option<PathBuf>,
    /// CPU time limit for compiling one component.
    #[serde(deserialize_with = "field::parsed_option")]
    pub compile_time: Option<CompileTime>,
    /// Memory limit for compiling one component.
    #[serde(deserialize_with = "field::parsed_option")]
    pub compile_memory: Option<CompileMemory>,
    /// Cache directory for compiled components.
    #[serde(deserialize_with = "field::parsed_option")]
    pub cache: Option<PathBuf>,
    /// Path of the TLS certificate of the HTTP ingress.
    #[serde(deserialize_with = "field::parsed_option")]
    pub tls_cert: Option<PathBuf>,
    /// Path of the TLS certificate's private key.
    #[serde(deserialize_with = "field::parsed_option")]
    pub tls_key: Option<PathBuf>,
    /// Proxies whose forwarding headers are trusted to identify the client.
    #[serde(deserialize_with = "field::parsed_list")]
    pub trusted_proxies: Option<Vec<IpRange>>,
    /// Private addresses that workloads may reach.
    #[serde(deserialize_with = "field::parsed_list")]
    pub allowed_networks: Option<Vec<IpRange>>,
    /// Directories that workloads may use.
    #[serde(deserialize_with = "field::parsed_list")]
    pub allowed_folders: Option<Vec<FolderArg>>,
    /// Total size limit for the scratch directories of workloads.
    #[serde(deserialize_with = "deserialize_memory")]
    pub scratch: Option<Memory>,
    /// Whether the admin API also listens on a loopback TCP port.
    pub admin_tcp: Option<bool>,
    /// The address of the HTTP ingress.
    #[serde(deserialize_with = "field::parsed_option")]
    pub http_address: Option<ListenAddress>,
    /// The address of the HTTPS ingress.
    #[serde(deserialize_with = "field::parsed_option")]
    pub https_address: Option<ListenAddress>,
    /// The address for traffic between nodes.
    #[serde(deserialize_with = "field::parsed_option")]
    pub mesh_address: Option<ListenAddress>,
    /// The TCP address of the admin API.
    #[serde(deserialize_with = "field::parsed_option")]
    pub admin_address: Option<ListenAddress>,
    /// Path of the token that may only read the metrics.
    #[serde(deserialize_with = "field::parsed_option")]
    pub metrics_token_file: Option<PathBuf>,
    /// Additional TLS certificates, selected by server name.
    #[serde(deserialize_with = "field::parsed_list")]
    pub sni_certs: Option<Vec<SniCertificate>>,
    /// Whether plain HTTP requests are redirected to HTTPS.
    pub redirect_to_https: Option<bool>,
    /// How long a voter may be down before it is replaced.
    #[serde(deserialize_with = "field::parsed_option")]
    pub replace_voters_after: Option<DelayArg>,
    /// How long unused components and job data stay on disk.
    #[serde(deserialize_with = "field::parsed_option")]
    pub reclaim_after: Option<DelayArg>,
    /// Interfaces that native processes serve, with their sockets.
    #[serde(deserialize_with = "field::parsed_list")]
    pub plugins: Option<Vec<PluginArg>>,
    /// The URL of the OTLP collector.
    #[serde(deserialize_with = "field::parsed_option")]
    pub otlp_endpoint: Option<Endpoint>,
    /// The share of new traces that is recorded.
    #[serde(deserialize_with = "field::parsed_option")]
    pub trace_sample: Option<SampleRatio>,
    /// The memory for telemetry that waits for the collector.
    #[serde(deserialize_with = "deserialize_memory")]
    pub telemetry_buffer: Option<Memory>,
    /// Path of the access log.
    #[serde(deserialize_with = "field::parsed_option")]
    pub access_log: Option<PathBuf>,
}

fn deserialize_port<'de, D: Deserializer<'de>>(d: D) -> Result<Option<u16>, D::Error> {
    let port = field::number(d, 1, BASE_PORT_MAX)?;
    u16::try_from(port).map(Some).map_err(serde::de::Error::custom)
}

fn deserialize_fallback_port<'de, D: Deserializer<'de>>(d: D) -> Result<Option<u16>, D::Error> {
    let port = field::number(d, 1, u16::MAX.into())?;
    u16::try_from(port).map(Some).map_err(serde::de::Error::custom)
}

fn deserialize_instances<'de, D: Deserializer<'de>>(d: D) -> Result<Option<u32>, D::Error> {
    field::number(d, 0, INSTANCES_MAX).map(Some)
}

fn deserialize_memory<'de, D: Deserializer<'de>>(d: D) -> Result<Option<Memory>, D::Error> {
    Memory::any(&String::deserialize(d)?).map(Some).map_err(serde::de::Error::custom)
}

impl Settings {
    /// Loads the settings saved in the state directory. An error names the file, line and field.
    pub fn load(dir: &StateDir) -> Result<Self, Failure> {
        let path = dir.settings();
        if !dir.has(&path)? {
            return Ok(Self::default());
        }
        let bytes = dir.read(&path)?;
        if is_blank(&bytes) {
            if let Some(last) = Self::load_backup(dir) {
                return Ok(last);
            }
            // Do not fall back to the defaults, with which the node would listen on all addresses.
            let path = path.display();
            return Err(Failure::new(format!(
                "{path} is empty, as can happen after a power failure: this node's saved flags (--listen, \
                 --port, --no-mdns, …) are lost"
            ))
            .fix(format!("rm {path}, and pass the flags again: orbweave up -d --listen IP --port PORT …")));
        }
        decode(&bytes).and_then(|text| Self::parse(&text)).map_err(|mut e| {
            e.file = Some(path);
            Failure::new(e).fix("correct that line, or delete the file and pass the flags again")
        })
    }

    /// Returns whether the settings file is empty, and the settings come from the backup of the last start.
    pub fn are_restored_from_backup(dir: &StateDir) -> bool {
        dir.read(&dir.settings()).is_ok_and(|bytes| is_blank(&bytes)) && Self::load_backup(dir).is_some()
    }

    fn load_backup(dir: &StateDir) -> Option<Self> {
        let bytes = dir.read(&dir.last_settings()).ok().filter(|bytes| !is_blank(bytes))?;
        Self::parse(&decode(&bytes).ok()?).ok()
    }

    fn parse(text: &str) -> Result<Self, ManifestError> {
        let has_content = |line: &str| !line.trim().is_empty() && !line.trim_start().starts_with('#');
        if text.lines().any(has_content) { parse_yaml(text) } else { Ok(Self::default()) }
    }

    /// Returns these settings with the command line flags applied.
    #[must_use]
    pub fn with_overrides(self, args: &NodeArgs, flags: &NodeFlags) -> Self {
        self.with_node_args(args).with_node_flags(flags)
    }

    fn with_node_flags(mut self, flags: &NodeFlags) -> Self {
        for flag in &flags.forgotten {
            match flag {
                ForgettableNodeFlag::Advertise => self.advertise = None,
                ForgettableNodeFlag::NoRelay => self.relay = None,
                ForgettableNodeFlag::RelayLimit => self.relay_limit = None,
                ForgettableNodeFlag::FallbackPort => self.fallback_port = None,
                ForgettableNodeFlag::PortMapping => self.port_mapping = None,
                ForgettableNodeFlag::HttpAddress => self.http_address = None,
                ForgettableNodeFlag::HttpsAddress => self.https_address = None,
                ForgettableNodeFlag::MeshAddress => self.mesh_address = None,
                ForgettableNodeFlag::AdminAddress => self.admin_address = None,
                ForgettableNodeFlag::MetricsTokenFile => self.metrics_token_file = None,
                ForgettableNodeFlag::SniCert => self.sni_certs = None,
                ForgettableNodeFlag::RedirectToHttps => self.redirect_to_https = None,
                ForgettableNodeFlag::ReplaceVotersAfter => self.replace_voters_after = None,
                ForgettableNodeFlag::ReclaimAfter => self.reclaim_after = None,
                ForgettableNodeFlag::Plugin => self.plugins = None,
                ForgettableNodeFlag::OtlpEndpoint => self.otlp_endpoint = None,
                ForgettableNodeFlag::TraceSample => self.trace_sample = None,
                ForgettableNodeFlag::TelemetryBuffer => self.telemetry_buffer = None,
                ForgettableNodeFlag::AccessLog => self.access_log = None,
            }
        }
        let (network, front) = (&flags.network, &flags.front);
        let token_file = front.metrics_token_file.as_deref().map(to_absolute_path);
        Self {
            advertise: Some(network.advertise.clone()).filter(|all| !all.is_empty()).or(self.advertise),
            // A new limit overrides a saved --no-relay.
            relay: network.no_relay.then_some(false).or(self.relay.filter(|_| network.relay_limit.is_none())),
            relay_limit: network.relay_limit.or(self.relay_limit),
            fallback_port: network.fallback_port.or(self.fallback_port),
            port_mapping: network.port_mapping.then_some(true).or(self.port_mapping),
            http_address: front.http_address.or(self.http_address),
            https_address: front.https_address.or(self.https_address),
            mesh_address: front.mesh_address.or(self.mesh_address),
            admin_address: front.admin_address.or(self.admin_address),
            metrics_token_file: token_file.or(self.metrics_token_file),
            sni_certs: Some(front.sni_certs.clone()).filter(|all| !all.is_empty()).or(self.sni_certs),
            redirect_to_https: front.redirect_to_https.then_some(true).or(self.redirect_to_https),
            replace_voters_after: flags.replace_voters_after.or(self.replace_voters_after),
            reclaim_after: flags.reclaim_after.or(self.reclaim_after),
            plugins: Some(flags.plugins.clone()).filter(|all| !all.is_empty()).or(self.plugins),
            otlp_endpoint: flags.telemetry.otlp_endpoint.clone().or(self.otlp_endpoint),
            trace_sample: flags.telemetry.trace_sample.or(self.trace_sample),
            telemetry_buffer: flags.telemetry.telemetry_buffer.or(self.telemetry_buffer),
            access_log: flags.telemetry.access_log_path().or(self.access_log),
            ..self
        }
    }

    fn with_node_args(mut self, args: &NodeArgs) -> Self {
        args.forget.iter().for_each(|flag_to_reset| self.reset_to_default(*flag_to_reset));
        let some = |flag: bool, value: bool| flag.then_some(value);
        let list = |given: bool| given.then_some(());
        Self {
            labels: list(!args.labels.is_empty()).map(|()| args.labels.clone()).or(self.labels),
            zone: args.zone.clone().or(self.zone),
            port: args.port.or(self.port),
            listen: args.listen.or(self.listen),
            peers: list(!args.peers.is_empty()).map(|()| args.peers.clone()).or(self.peers),
            mdns: some(args.no_mdns, false).or(self.mdns),
            gossip: some(args.no_gossip, false).or(self.gossip),
            cpu: args.cpu.or(self.cpu),
            memory: args.memory.or(self.memory),
            instances: args.instances.or(self.instances),
            accelerators: args.accelerators.or(self.accelerators),
            power: args.power.or(self.power),
            denies: list(!args.denies.is_empty()).map(|()| args.denies.clone()).or(self.denies),
            contacts: args.contacts.as_deref().map(to_absolute_path).or(self.contacts),
            links: args.links.as_deref().map(to_absolute_path).or(self.links),
            compile_time: args.compile.compile_time.or(self.compile_time),
            compile_memory: args.compile.compile_memory.or(self.compile_memory),
            cache: args.compile.cache.as_deref().map(to_absolute_path).or(self.cache),
            tls_cert: args.tls_cert.as_deref().map(to_absolute_path).or(self.tls_cert),
            tls_key: args.tls_key.as_deref().map(to_absolute_path).or(self.tls_key),
            trusted_proxies: list(!args.trusted_proxies.is_empty())
                .map(|()| args.trusted_proxies.clone())
                .or(self.trusted_proxies),
            allowed_networks: list(!args.allowed_networks.is_empty())
                .map(|()| args.allowed_networks.clone())
                .or(self.allowed_networks),
            allowed_folders: list(!args.allowed_folders.is_empty())
                .map(|()| args.allowed_folders.iter().map(|folder| folder.at(to_absolute_path)).collect())
                .or(self.allowed_folders),
            scratch: args.scratch.or(self.scratch),
            admin_tcp: some(args.admin_tcp, true).or(self.admin_tcp),
            ..self
        }
    }

    fn reset_to_default(&mut self, flag: Forget) {
        match flag {
            Forget::Label => self.labels = None,
            Forget::Zone => self.zone = None,
            Forget::Port => self.port = None,
            Forget::Listen => self.listen = None,
            Forget::Peer => self.peers = None,
            Forget::NoMdns => self.mdns = None,
            Forget::NoGossip => self.gossip = None,
            Forget::Cpu => self.cpu = None,
            Forget::Memory => self.memory = None,
            Forget::Instances => self.instances = None,
            Forget::Accelerators => self.accelerators = None,
            Forget::Power => self.power = None,
            Forget::Deny => self.denies = None,
            Forget::Contacts => self.contacts = None,
            Forget::Links => self.links = None,
            Forget::CompileTime => self.compile_time = None,
            Forget::CompileMemory => self.compile_memory = None,
            Forget::Cache => self.cache = None,
            // The key is useless without its certificate.
            Forget::TlsCert => (self.tls_cert, self.tls_key) = (None, None),
            Forget::TlsKey => self.tls_key = None,
            Forget::TrustedProxy => self.trusted_proxies = None,
            Forget::AllowNetwork => self.allowed_networks = None,
            Forget::AllowFolder => self.allowed_folders = None,
            Forget::Scratch => self.scratch = None,
            Forget::AdminTcp => self.admin_tcp = None,
            Forget::All => *self = Self::default(),
        }
    }

    /// Saves the settings for the next start, and a backup next to them. Leaves the file untouched if it
    /// already has these settings, to preserve manual edits.
    pub fn save(&self, dir: &StateDir) -> Result<(), Failure> {
        if Self::are_restored_from_backup(dir) || Self::load(dir)? != *self {
            dir.write(&dir.settings(), self.to_yaml().as_bytes())?;
        }
        if Self::load_backup(dir).as_ref() != Some(self) {
            dir.write(&dir.last_settings(), self.to_yaml().as_bytes())?;
        }
        Ok(())
    }

    fn to_yaml(&self) -> String {
        let mut text = SETTINGS_FILE_HEADER.to_owned();
        let mut line = |name: &str, value: Option<String>| {
            if let Some(value) = value {
                let _ = writeln!(text, "{name}: {value}");
            }
        };
        let list = |items: Vec<String>| format!("[{}]", items.join(", "));
        let labels = |labels: &Vec<Label>| {
            list(labels.iter().map(|l| quote_value(format!("{}={}", l.key, l.value))).collect())
        };
        let peers = |peers: &Vec<PeerArg>| {
            list(peers.iter().map(|p| quote_value(format!("{}@{}", p.node, p.address))).collect())
        };
        line("labels", self.labels.as_ref().map(labels));
        line("zone", self.zone.as_ref().map(quote_value));
        line("port", self.port.map(|port| port.to_string()));
        line("listen", self.listen.map(quote_value));
        line("peers", self.peers.as_ref().map(peers));
        line("advertise", self.advertise.as_ref().map(|all| list(all.iter().map(quote_value).collect())));
        line("relay", self.relay.map(|on| on.to_string()));
        line("relayLimit", self.relay_limit.map(quote_value));
        line("fallbackPort", self.fallback_port.map(|port| port.to_string()));
        line("portMapping", self.port_mapping.map(|on| on.to_string()));
        line("mdns", self.mdns.map(|on| on.to_string()));
        line("gossip", self.gossip.map(|on| on.to_string()));
        line("cpu", self.cpu.map(quote_value));
        line("memory", self.memory.map(quote_value));
        line("instances", self.instances.map(|n| n.to_string()));
        line("accelerators", self.accelerators.map(quote_value));
        line("power", self.power.map(quote_value));
        line("denies", self.denies.as_ref().map(|denies| list(denies.iter().map(quote_value).collect())));
        line("contacts", self.contacts.as_ref().map(|path| quote_path(path)));
        line("links", self.links.as_ref().map(|path| quote_path(path)));
        line("compileTime", self.compile_time.map(quote_value));
        line("compileMemory", self.compile_memory.map(quote_value));
        line("cache", self.cache.as_ref().map(|path| quote_path(path)));
        line("tlsCert", self.tls_cert.as_ref().map(|path| quote_path(path)));
        line("tlsKey", self.tls_key.as_ref().map(|path| quote_path(path)));
        let ranges = |all: &Vec<IpRange>| list(all.iter().map(quote_value).collect());
        line("trustedProxies", self.trusted_proxies.as_ref().map(ranges));
        line("allowedNetworks", self.allowed_networks.as_ref().map(ranges));
        let folders = |all: &Vec<FolderArg>| {
            list(all.iter().map(|folder| quote_path(Path::new(&folder.to_string()))).collect())
        };
        line("allowedFolders", self.allowed_folders.as_ref().map(folders));
        line("scratch", self.scratch.map(quote_value));
        line("adminTcp", self.admin_tcp.map(|on| on.to_string()));
        line("httpAddress", self.http_address.map(quote_value));
        line("httpsAddress", self.https_address.map(quote_value));
        line("meshAddress", self.mesh_address.map(quote_value));
        line("adminAddress", self.admin_address.map(quote_value));
        line("metricsTokenFile", self.metrics_token_file.as_ref().map(|path| quote_path(path)));
        let quote_files = |files: &SniCertificate| quote_path(Path::new(&files.to_string()));
        line("sniCerts", self.sni_certs.as_ref().map(|all| list(all.iter().map(quote_files).collect())));
        line("redirectToHttps", self.redirect_to_https.map(|on| on.to_string()));
        line("replaceVotersAfter", self.replace_voters_after.map(quote_value));
        line("reclaimAfter", self.reclaim_after.map(quote_value));
        line("otlpEndpoint", self.otlp_endpoint.as_ref().map(quote_value));
        line("traceSample", self.trace_sample.map(quote_value));
        line("telemetryBuffer", self.telemetry_buffer.map(quote_value));
        line("accessLog", self.access_log.as_ref().map(|path| quote_path(path)));
        let quote_plugin = |plugin: &PluginArg| quote_path(Path::new(&plugin.to_string()));
        line("plugins", self.plugins.as_ref().map(|all| list(all.iter().map(quote_plugin).collect())));
        text
    }
}

/// Returns whether a file's contents are only zero bytes and whitespace. Such a settings file has lost its
/// contents, because `save` always writes a header comment.
fn is_blank(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0 || byte.is_ascii_whitespace())
}

/// Quotes a path for YAML, escaping any single quotes in it.
fn quote_path(path: &Path) -> String {
    format!("'{}'", path.display().to_string().replace('\'', "''"))
}

/// Wraps a value in double quotes for YAML. The value must not contain a quote.
fn quote_value(value: impl std::fmt::Display) -> String {
    format!("\"{value}\"")
}

impl Settings {
    /// Returns the configured compilation options, with defaults for those that are not set.
    pub fn compile_options(&self) -> CompileOptions {
        let mut options = CompileOptions::default();
        options.time = self.compile_time.map_or(options.time, |time| time.0.0);
        options.memory_bytes = self.compile_memory.map_or(options.memory_bytes, |memory| memory.0.0);
        options.cache = self.cache.clone().or(options.cache);
        options
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: &str = "labels: [\"tier=edge\"]\nzone: \"7.10\"\nport: 9000\nlisten: \"::1\"\nmdns: false\n\
                       gossip: false\n\
                       advertise: [seed.example, \"[2001:db8::1]:443\"]\nrelay: false\nrelayLimit: 2Mi\n\
                       fallbackPort: 443\nportMapping: true\n\
                       cpu: 1500m\nmemory: 512Mi\ninstances: 3\naccelerators: 1500m\npower: 20W\n\
                       denies: [\"wasi:sockets\"]\ncontacts: '/etc/it''s.yaml'\nlinks: '/etc/links.toml'\n\
                       compileTime: 90s\ncompileMemory: 512Mi\ncache: '/var/cache/a'\n\
                       tlsCert: '/etc/a b.pem'\ntlsKey: '/etc/a.key'\n\
                       trustedProxies: [\"10.0.0.0/8\", \"2001:db8::7\"]\n\
                       allowedNetworks: [\"10.0.0.0/8\"]\nallowedFolders: ['a=/srv/it''s']\n\
                       httpAddress: \"[::]:80\"\nhttpsAddress: 0.0.0.0:443\nmeshAddress: 10.0.0.1:7000\n\
                       adminAddress: 0.0.0.0:9100\nmetricsTokenFile: /etc/token\n\
                       sniCerts: ['/etc/a.pem', '/etc/it''s.pem=/etc/b.key']\nredirectToHttps: true\n\
                       plugins: ['a:b/c=/run/it''s.sock']\n\
                       otlpEndpoint: http://localhost:4318\ntraceSample: 0.5\ntelemetryBuffer: 1Mi\naccessLog: '-'\n\
                       scratch: 10Gi\nadminTcp: true\nreplaceVotersAfter: 90s\nreclaimAfter: 2h\n";

    #[test]
    fn settings_round_trip_through_yaml() {
        let all = Settings::parse(ALL).unwrap();
        assert_eq!((all.port, all.instances, all.mdns), (Some(9_000), Some(3), Some(false)));
        assert_eq!(
            all.zone,
            Some("7.10".parse().unwrap()),
            "a zone is a string, even if it looks like a number"
        );
        assert_eq!(Settings::parse(&all.to_yaml()).unwrap(), all);
        let empty = Settings::default();
        assert_eq!(Settings::parse(&empty.to_yaml()).unwrap(), empty);
    }

    #[test]
    fn errors_name_the_line_and_field() {
        let error_for = |text: &str| Settings::parse(text).unwrap_err().to_string();
        assert_eq!(
            error_for("mdns: true\nport: 65533\n"),
            "manifest:2:7: port: 65533 is out of bounds: 1 to 65532 are allowed"
        );
        assert!(
            error_for("# note\nlabel: [a=b]\n")
                .contains(":2:1: unknown field `label`; did you mean `labels`?")
        );
        assert!(
            error_for("labels: [tier]\n").starts_with("manifest:1:10: labels[0]: \"tier\" is not a label")
        );
        assert!(
            error_for("zone: \"a b\"\n").starts_with("manifest:1:7: zone: \"a b\" is not a valid zone name")
        );
        assert!(error_for("listen: here\n").starts_with("manifest:1:9: listen: "));
        assert!(
            error_for("denies: [sockets]\n")
                .starts_with("manifest:1:10: denies[0]: \"sockets\" is not a valid interface")
        );
        assert!(error_for("compileTime: 10ms\n").ends_with("10ms is out of bounds: 1s to 1d are allowed"));
        assert!(error_for("compileMemory: 2\n").ends_with("2 is out of bounds: 64Mi to 1Ti are allowed"));
        assert!(error_for("instances: many\n").contains("must be a whole number from 0 to 65536"));
    }
}
