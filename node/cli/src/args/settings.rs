//! The node flags that are saved between starts. One table defines their fields in `node.yaml`, the values of
//! `--forget`, and the arguments of the background process.

use super::front::{ListenAddress, SniCertificate};
use super::network::MonthlyBudget;
use super::node::{
    BASE_PORT_MAX, DelayArg, INSTANCES_MAX, InterfaceArg, NodeArgs, PeerArg, ZoneArg, to_absolute_path,
};
use super::plugin::PluginArg;
use super::{CompileMemory, CompileTime, FolderArg, RelayRateLimit};
use clap::ValueEnum;
use clap::builder::PossibleValue;
use orbweave_ingress::proxies::IpRange;
use orbweave_input::address::AdvertisedAddress;
use orbweave_input::manifest::field::{self, parsed_list, parsed_option};
use orbweave_input::manifest::quantity::{Cpu, Memory, Power};
use orbweave_model::Label;
use orbweave_model::uses::ListenPort;
use orbweave_telemetry::{Endpoint, SampleRatio};
use serde::{Deserialize, Deserializer};
use std::ffi::OsString;
use std::net::IpAddr;
use std::path::PathBuf;

macro_rules! saved_flags {
    (|$args:ident| $($flag:literal, $help:literal, $field:ident: $type:ty = $given:expr $(, $parser:literal)?;)*) => {
        /// The saved node settings. A field that is `None` has its default.
        #[derive(Debug, Clone, Default, PartialEq, Deserialize)]
        #[serde(rename_all = "camelCase", deny_unknown_fields, default)]
        pub(crate) struct Settings {
            $($(#[serde(deserialize_with = $parser)])? pub $field: Option<$type>,)*
        }

        const FORGETTABLE: &[Forget] = &[$(Forget($flag, $help),)* Forget("all", "All saved flags")];

        impl Settings {
            /// Replaces the settings that the flags state or forget.
            fn apply(&mut self, $args: &NodeArgs) {
                $(self.$field = $given.or(self.$field.take().filter(|_| !$args.forgets($flag)));)*
            }

            /// Returns the flag, the field's name and the value of each setting that is set.
            fn values(&self) -> impl Iterator<Item = (&'static str, &'static str, Value)> {
                [$(self.$field.as_ref().map(|value| ($flag, stringify!($field), value.to_value()))),*].into_iter().flatten()
            }
        }
    };
}

// Each row has the flag and its help under `--forget`; then the field, its value from the flags, and its parser.
saved_flags! {
    |args|
    "label", "Node labels",
        labels: Vec<Label> = list(&args.labels), "parsed_list";
    "zone", "Zone",
        zone: ZoneArg = args.zone.clone(), "parsed_option";
    "port", "First port",
        port: u16 = args.port, "deserialize_port";
    "listen", "Listen address",
        listen: IpAddr = args.listen, "parsed_option";
    "peer", "Initial peers",
        peers: Vec<PeerArg> = list(&args.peers), "parsed_list";
    "no-mdns", "Re-enable mDNS discovery",
        mdns: bool = args.no_mdns.then_some(false);
    "no-gossip", "Re-enable gossip",
        gossip: bool = args.no_gossip.then_some(false);
    "cpu", "CPU capacity",
        cpu: Cpu = args.cpu, "parsed_option";
    "memory", "Memory capacity",
        memory: Memory = args.memory, "deserialize_memory";
    "instances", "Replica limit",
        instances: u32 = args.instances, "deserialize_instances";
    "accelerators", "Accelerator capacity",
        accelerators: Cpu = args.accelerators, "parsed_option";
    "power", "Power capacity",
        power: Power = args.power, "parsed_option";
    "deny", "Denied interfaces",
        denies: Vec<InterfaceArg> = list(&args.denies), "parsed_list";
    "contacts", "Contact file",
        contacts: PathBuf = absolute(&args.contacts), "parsed_option";
    "links", "Link emulation",
        links: PathBuf = absolute(&args.links), "parsed_option";
    "compile-time", "CPU time limit for compilation",
        compile_time: CompileTime = args.compile.compile_time, "parsed_option";
    "compile-memory", "Memory limit for compilation",
        compile_memory: CompileMemory = args.compile.compile_memory, "parsed_option";
    "cache", "Cache directory for compiled components",
        cache: PathBuf = absolute(&args.compile.cache), "parsed_option";
    "tls-cert", "TLS certificate and its private key",
        tls_cert: PathBuf = absolute(&args.tls_cert), "parsed_option";
    "tls-key", "TLS private key",
        tls_key: PathBuf = absolute(&args.tls_key), "parsed_option";
    "trusted-proxy", "Trusted proxies",
        trusted_proxies: Vec<IpRange> = list(&args.trusted_proxies), "parsed_list";
    "allow-network", "Allowed address ranges",
        allowed_networks: Vec<IpRange> = list(&args.allowed_networks), "parsed_list";
    "allow-listen", "Ports on which programs may listen",
        allowed_ports: Vec<ListenPort> = list(&args.allowed_ports), "parsed_list";
    "allow-folder", "Allowed directories",
        allowed_folders: Vec<FolderArg> = list(&Vec::from_iter(args.allowed_folders.iter().map(|folder| folder.at(to_absolute_path)))), "parsed_list";
    "scratch", "Size limit for scratch directories",
        scratch: Memory = args.scratch, "deserialize_memory";
    "message-storage", "Size limit for queued messages",
        message_storage: Memory = args.message_storage, "deserialize_memory";
    "admin-tcp", "Admin API on loopback",
        admin_tcp: bool = args.admin_tcp.then_some(true);
    "advertise", "Advertised addresses",
        advertise: Vec<AdvertisedAddress> = list(&args.network.advertise), "parsed_list";
    "no-relay", "Re-enable relaying",
        relay: bool = args.network.no_relay.then_some(false);
    "relay-limit", "Relay rate limit",
        relay_limit: RelayRateLimit = args.network.relay_limit, "parsed_option";
    "fallback-port", "Additional TCP port",
        fallback_port: u16 = args.network.fallback_port, "deserialize_fallback_port";
    "port-mapping", "Port mapping",
        port_mapping: bool = args.network.port_mapping.then_some(true);
    "leaf", "Make the zone a hub again",
        leaf: bool = args.network.leaf.then_some(true);
    "metered", "Monthly budget of the uplink",
        metered: MonthlyBudget = args.network.metered, "parsed_option";
    "http-address", "Address of the HTTP ingress",
        http_address: ListenAddress = args.front.http_address, "parsed_option";
    "https-address", "Address of the HTTPS ingress",
        https_address: ListenAddress = args.front.https_address, "parsed_option";
    "mesh-address", "Address for traffic between nodes",
        mesh_address: ListenAddress = args.front.mesh_address, "parsed_option";
    "admin-address", "Address of the admin API",
        admin_address: ListenAddress = args.front.admin_address, "parsed_option";
    "metrics-token-file", "Metrics token",
        metrics_token_file: PathBuf = absolute(&args.front.metrics_token_file), "parsed_option";
    "sni-cert", "Additional TLS certificates",
        sni_certs: Vec<SniCertificate> = list(&args.front.sni_certs), "parsed_list";
    "redirect-to-https", "Redirect to HTTPS",
        redirect_to_https: bool = args.front.redirect_to_https.then_some(true);
    "otlp-endpoint", "OTLP collector",
        otlp_endpoint: Endpoint = args.telemetry.otlp_endpoint.clone(), "parsed_option";
    "trace-sample", "Share of traces to record",
        trace_sample: SampleRatio = args.telemetry.trace_sample, "parsed_option";
    "telemetry-buffer", "Size of the telemetry buffer",
        telemetry_buffer: Memory = args.telemetry.telemetry_buffer, "deserialize_memory";
    "access-log", "Access log",
        access_log: PathBuf = args.telemetry.access_log_path(), "parsed_option";
    "replace-voters-after", "Delay before a voter is replaced",
        replace_voters_after: DelayArg = args.replace_voters_after, "parsed_option";
    "reclaim-after", "Delay before unused data is removed",
        reclaim_after: DelayArg = args.reclaim_after, "parsed_option";
    "rejoin-timeout", "Time to wait for the zone after a start",
        rejoin_timeout: DelayArg = args.rejoin_timeout, "parsed_option";
    "plugin", "Plugins",
        plugins: Vec<PluginArg> = list(&args.plugins), "parsed_list";
}

impl Settings {
    /// Returns these settings with the command line flags applied.
    #[must_use]
    pub fn with_overrides(mut self, args: &NodeArgs) -> Self {
        // The key is useless without its certificate, and a new limit overrides a saved --no-relay.
        self.tls_key.take_if(|_| args.forgets("tls-cert"));
        self.relay.take_if(|_| args.network.relay_limit.is_some());
        // A metered zone is a leaf.
        self.metered.take_if(|_| args.forgets("leaf"));
        self.apply(args);
        self
    }

    pub fn yaml_lines(&self) -> String {
        let line = |(_, field, value): (_, &str, Value)| {
            let mut words = field.split('_');
            let first = words.next().unwrap_or_default().to_owned();
            let name = words.fold(first, |name, word| name + &word[..1].to_uppercase() + &word[1..]);
            format!("{name}: {}\n", value.to_yaml())
        };
        self.values().map(line).collect()
    }
}

impl NodeArgs {
    /// Converts the flags back to arguments for the background process. That process has another working directory,
    /// so paths are absolute.
    pub fn to_args(&self) -> Vec<OsString> {
        let given = Settings::default().with_overrides(self);
        let saved = given.values().flat_map(|(flag, _, value)| value.to_args(flag));
        let delay = self.shutdown_delay.map(|delay| format!("--shutdown-delay={delay}"));
        let forgotten = self.forget.iter().map(|Forget(flag, _)| format!("--forget={flag}"));
        let trust_clock = self.trust_clock.then(|| "--trust-clock".to_owned());
        saved.chain(forgotten.chain(delay).chain(trust_clock).map(OsString::from)).collect()
    }

    fn forgets(&self, flag: &str) -> bool {
        self.forget.iter().any(|Forget(name, _)| [flag, "all"].contains(name))
    }
}

/// A value of `--forget`: the name of a saved flag, and its help.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Forget(&'static str, &'static str);

impl ValueEnum for Forget {
    fn value_variants<'a>() -> &'a [Self] {
        FORGETTABLE
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        Some(PossibleValue::new(self.0).help(self.1))
    }
}

/// The value of a setting, ready to be written.
enum Value {
    Switch(bool),
    Number(u32),
    Text(OsString),
    List(Vec<Value>),
}

impl Value {
    fn to_yaml(&self) -> String {
        match self {
            Self::Switch(is_on) => is_on.to_string(),
            Self::Number(number) => number.to_string(),
            // A JSON string is also a YAML string.
            Self::Text(text) => serde_json::Value::from(text.to_string_lossy()).to_string(),
            Self::List(items) => {
                format!("[{}]", items.iter().map(Self::to_yaml).collect::<Vec<_>>().join(", "))
            }
        }
    }

    fn to_args(&self, flag: &str) -> Vec<OsString> {
        match self {
            Self::Switch(_) => vec![format!("--{flag}").into()],
            Self::Number(number) => vec![format!("--{flag}={number}").into()],
            Self::Text(text) => vec![[format!("--{flag}=").into(), text.clone()].into_iter().collect()],
            Self::List(items) => items.iter().flat_map(|item| item.to_args(flag)).collect(),
        }
    }
}

trait ToValue {
    fn to_value(&self) -> Value;
}

macro_rules! to_value {
    ($($($type:ty)|+ => |$value:ident| $body:expr;)*) => {$($(
        impl ToValue for $type {
            fn to_value(&self) -> Value {
                let $value = self;
                $body
            }
        }
    )+)*};
}

to_value! {
    bool => |is_on| Value::Switch(*is_on);
    u16 => |number| Value::Number((*number).into());
    u32 => |number| Value::Number(*number);
    PathBuf => |path| Value::Text(path.into());
    Label => |label| Value::Text(format!("{}={}", label.key, label.value).into());
    PeerArg => |peer| Value::Text(format!("{}@{}", peer.node, peer.address).into());
    AdvertisedAddress | CompileMemory | CompileTime | Cpu | DelayArg | Endpoint | FolderArg | InterfaceArg | IpAddr
        | IpRange | ListenAddress | ListenPort | Memory | PluginArg | Power | RelayRateLimit | SampleRatio
        | MonthlyBudget | SniCertificate | ZoneArg => |value| Value::Text(value.to_string().into());
}

impl<T: ToValue> ToValue for Vec<T> {
    fn to_value(&self) -> Value {
        Value::List(self.iter().map(T::to_value).collect())
    }
}

fn list<T: Clone>(items: &[T]) -> Option<Vec<T>> {
    (!items.is_empty()).then(|| items.to_vec())
}

fn absolute(path: &Option<PathBuf>) -> Option<PathBuf> {
    path.as_deref().map(to_absolute_path)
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
