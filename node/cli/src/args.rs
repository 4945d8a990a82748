//! The commands and flags of the command line.

pub(crate) mod access;
mod compile;
pub(crate) mod contacts;
pub(crate) mod convert;
pub(crate) mod develop;
mod environment;
pub(crate) mod front;
mod help;
mod job;
pub(crate) mod line;
mod network;
pub(crate) mod node;
mod node_flags;
pub(crate) mod parse;
pub(crate) mod part;
mod path_mapping;
pub(crate) mod plugin;
pub(crate) mod project;
pub(crate) mod qualify;
mod quota;
#[cfg(test)]
mod reference;
pub(crate) mod schedule;
pub(crate) mod start;
pub(crate) mod store;
pub(crate) mod telemetry;
pub(crate) mod ticket;
pub(crate) mod trust;
mod uses;
mod work;

pub use compile::{CompileMemory, CompileTime};
pub use job::*;
pub use network::RelayRateLimit;
pub use node::{Forget, InterfaceArg, NodeArgs, PeerArg, ZoneArg};
pub(crate) use node_flags::{DelayArg, ForgettableNodeFlag, NodeFlags};
pub use path_mapping::{AssetArg, FolderArg};
pub use quota::{QuotaCommand, QuotaListArgs, QuotaRemoveArgs, QuotaSetArgs};
pub use trust::{GrantArgs, RevokeArgs};
pub use uses::*;
pub use work::*;

use crate::output::Format;
use clap::{Args, Parser, Subcommand};
use clap_complete::Shell;
use orbweave_api::Client;
use orbweave_demo::DemoArgs;
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_input::component::registry::PlainHttp;
use orbweave_input::manifest::SchemaOf;
use orbweave_input::manifest::quantity::Span;
use orbweave_model::uses::SharedStoreName;
use orbweave_model::{MeshId, WorkloadName};
use orbweave_trust::Ticket;
use std::net::SocketAddr;
use std::path::PathBuf;

/// Runs signed WebAssembly components over a fleet of nodes, with no broker and no control plane.
#[derive(Debug, Parser)]
#[command(name = "orbweave", version = orbweave_api::version::current(), max_term_width = 100)]
pub struct Cli {
    /// Flags that apply to every command.
    #[command(flatten)]
    pub global: GlobalArgs,
    /// The subcommand.
    #[command(subcommand)]
    pub command: Command,
}

/// The heading of the global flags in help.
const NODE_SELECTION_HEADING: &str = "Node selection";

/// Flags that apply to every command.
#[derive(Debug, Args)]
pub struct GlobalArgs {
    /// State directory [default: $XDG_STATE_HOME/orbweave or ~/.local/state/orbweave]
    #[arg(
        long,
        global = true,
        env = "ORBWEAVE_DIR",
        value_name = "DIR",
        hide_env_values = true,
        help_heading = NODE_SELECTION_HEADING
    )]
    pub dir: Option<PathBuf>,
    /// Use the admin API on this loopback address instead of the socket, with the token in ORBWEAVE_TOKEN or in
    /// admin.token of --dir
    #[arg(
        long,
        global = true,
        env = "ORBWEAVE_ADMIN",
        value_name = "IP:PORT",
        hide_env_values = true,
        help_heading = NODE_SELECTION_HEADING
    )]
    pub admin: Option<SocketAddr>,
}

impl GlobalArgs {
    /// Creates an admin API client for the node that `--dir` or `--admin` selects.
    pub fn client(&self, dir: &StateDir) -> Result<Client, Failure> {
        let Some(address) = self.admin else { return Ok(Client::new(dir)) };
        let token = match std::env::var("ORBWEAVE_TOKEN") {
            Ok(token) => token,
            Err(_) if !dir.has(&dir.token())? => {
                return Err(Failure::new(format!(
                    "the admin token file {} does not exist",
                    dir.token().display()
                ))
                .fix(
                    "pass that node's --dir, or set its token in ORBWEAVE_TOKEN; a node has a token \
                         once it has been started with --admin-tcp",
                ));
            }
            Err(_) => String::from_utf8_lossy(&dir.read(&dir.token())?).into_owned(),
        };
        Ok(Client::over_tcp(address, token.trim().to_owned()))
    }
}

/// The subcommands of `orbweave`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a mesh, with its keys and its first node
    Init(InitArgs),
    /// Start this node
    Up(UpArgs),
    /// Join a mesh with a ticket, and start the node
    Join(JoinArgs),
    /// Create, list or remove the tickets that let other nodes join
    #[command(subcommand)]
    Ticket(TicketCommand),
    /// Deploy a service or an application from a manifest
    Deploy(DeployArgs),
    /// Sign a release of a component
    Sign(SignArgs),
    /// Push a component to a registry
    Push(PushArgs),
    /// Delete workloads or applications
    Delete(DeleteArgs),
    /// List replicas and their nodes
    Ps(PsArgs),
    /// List workloads
    Get(GetArgs),
    /// List nodes
    Nodes(ListArgs),
    /// List zones
    Zones(ListArgs),
    /// List the messages queued on this node, and their destinations
    Messages(ListArgs),
    /// Show the details of a workload or a node
    Describe(DescribeArgs),
    /// Explain a replica's placement, or what a job is waiting for
    Why(WhyArgs),
    /// Preview a deploy; exits with 0 for no changes, 1 for changes, 255 on error
    Plan(PlanArgs),
    /// Change the number of replicas of a workload
    Scale(ScaleArgs),
    /// Show or replace the voters of a store or of exclusive work
    Voters(VotersArgs),
    /// Watch, pause, resume or undo an update
    #[command(subcommand)]
    Rollout(RolloutCommand),
    /// List, set or remove the resource quotas of namespaces
    #[command(subcommand)]
    Quota(QuotaCommand),
    /// Set, list or delete secrets
    #[command(subcommand)]
    Secret(SecretCommand),
    /// List or change the providers of a workload's stores
    #[command(subcommand)]
    Provider(ProviderCommand),
    /// Run batch jobs and get their results
    #[command(subcommand)]
    Job(JobCommand),
    /// Stop placing new work on a node
    Cordon(CordonArgs),
    /// Cordon a node, and move its replicas, messages and data to other nodes
    Drain(DrainArgs),
    /// Return a cordoned or drained node to service
    Uncordon(CordonArgs),
    /// Permanently ban a node or a key from the mesh
    Revoke(RevokeArgs),
    /// Allow a key to publish releases, operate workloads or admit nodes
    Grant(GrantArgs),
    /// Call an exported function, with arguments and result in WAVE syntax
    Call(CallArgs),
    /// Print a workload's logs, or all logs of this node
    Logs(LogsArgs),
    /// Print a workload's events, or all events of this node
    Events(EventsArgs),
    /// Print the dashboard's address, and open it in a browser
    Ui(UiArgs),
    /// Show this node's addresses, peers, capacity and problems
    Status(ListArgs),
    /// Diagnose problems and suggest fixes; exits with 1 if one is serious
    Doctor(ListArgs),
    /// Create a diagnostic report that contains no secrets
    SupportBundle(SupportBundleArgs),
    /// Stop this node
    Down,
    /// Run a demo of clouds, ground stations and satellites on this machine
    Demo(DemoArgs),
    /// Print the JSON Schema of manifests
    Schema {
        /// Kind of manifest
        #[arg(value_enum, default_value_t)]
        kind: SchemaOf,
    },
    /// Print a shell completion script: source <(orbweave completion bash)
    Completion {
        /// Shell
        shell: Shell,
    },
}

/// Arguments of `orbweave init`.
#[derive(Debug, Args)]
pub struct InitArgs {
    /// Name of the mesh
    #[arg(value_name = "NAME")]
    pub mesh: WorkloadName,
    /// Name of this node [default: the host name]
    #[arg(long, value_name = "NAME")]
    pub name: Option<WorkloadName>,
    /// Longest network partition that the mesh must tolerate
    #[arg(long, value_name = "TIME", default_value = "7d")]
    pub partition: Span,
    /// Output format
    #[command(flatten)]
    pub output: OutputArg,
}

/// Arguments of `orbweave up`.
#[derive(Debug, Args)]
pub struct UpArgs {
    /// Run in the background, and log to node.log in the state directory
    #[arg(short = 'd', long)]
    pub detach: bool,
    /// Set by `up -d` on the process that it starts
    #[arg(long, hide = true, conflicts_with = "detach")]
    pub detached: bool,
    /// Rename a damaged database (state.redb) and start with an empty one; this flag is not saved
    #[arg(long)]
    pub fresh_store: bool,
    /// The node's settings.
    #[command(flatten)]
    pub node: NodeArgs,
}

/// Arguments of `orbweave join`.
#[derive(Debug, Args)]
pub struct JoinArgs {
    /// Ticket, from `orbweave ticket create` on a member
    #[arg(value_name = "TICKET")]
    pub ticket: Ticket,
    /// Name of this node [default: the host name]
    #[arg(long, value_name = "NAME")]
    pub name: Option<WorkloadName>,
    /// Join as a new node with a new key, after a disk was cloned or the key was lost. The former node's state moves
    /// to former-ID in the state directory, and the settings are kept
    #[arg(long)]
    pub new_key: bool,
    /// The flags of `up`.
    #[command(flatten)]
    pub up: UpArgs,
}

/// Subcommands of `orbweave ticket`.
#[derive(Debug, Subcommand)]
pub enum TicketCommand {
    /// Create a ticket; anyone who has it can join until it is used up or expires
    Create(TicketCreateArgs),
}

/// Arguments of `orbweave ticket create`.
#[derive(Debug, Args)]
pub struct TicketCreateArgs {
    /// Number of nodes that may join with it
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_024))]
    pub uses: u32,
    /// Time until it expires
    #[arg(long, value_name = "TIME", default_value = "1h")]
    pub ttl: Span,
    /// Output format
    #[command(flatten)]
    pub output: OutputArg,
}

/// Arguments of `orbweave sign`.
#[derive(Debug, Args)]
pub struct SignArgs {
    /// Component's `.wasm` file, or its image in a registry: registry.example/team/app:1.2
    pub component: PathBuf,
    /// Name of the component
    #[arg(long)]
    pub name: WorkloadName,
    /// Version of the component
    #[arg(long = "version", id = "release_version", value_name = "VERSION")]
    pub version: String,
    /// File to write the release to
    #[arg(short, long = "out", value_name = "FILE")]
    pub out: PathBuf,
    /// Publisher's key [default: publisher.key of the state directory]
    #[arg(long, value_name = "FILE")]
    pub key: Option<PathBuf>,
    /// Time until the release can no longer be deployed
    #[arg(long, value_name = "TIME", default_value = "365d")]
    pub expires: Span,
    /// Restrict the release to this mesh [default: any mesh that trusts the publisher]
    #[arg(long, value_name = "MESHID")]
    pub mesh: Option<MeshId>,
    /// Include a file or directory that `uses.files` of the manifest names, such as /assets=./assets; may be repeated
    #[arg(long = "file", value_name = "PATH=FILE")]
    pub files: Vec<AssetArg>,
    /// Registry options.
    #[command(flatten)]
    pub registries: RegistryArgs,
}

/// Registry options of the commands that pull or push components.
#[derive(Debug, Default, Args)]
pub struct RegistryArgs {
    /// Use HTTP instead of HTTPS for this registry (not needed for localhost); may be repeated
    #[arg(long, value_name = "REGISTRY")]
    plain_http: Vec<String>,
}

impl RegistryArgs {
    /// Returns the registries that are accessed over plain HTTP instead of HTTPS.
    pub fn plain(&self) -> PlainHttp {
        PlainHttp(self.plain_http.iter().map(|registry| registry.to_lowercase()).collect())
    }
}

/// Arguments of `orbweave push`.
#[derive(Debug, Args)]
pub struct PushArgs {
    /// Component's `.wasm` file
    #[arg(value_name = "FILE")]
    pub component: PathBuf,
    /// Destination, such as registry.example/team/app:1.2
    #[arg(value_name = "REFERENCE")]
    pub reference: String,
    /// Add an annotation to the image, such as org.opencontainers.image.version=1.2; may be repeated
    #[arg(long = "annotation", value_name = "KEY=VALUE", value_parser = parse_key_value)]
    pub annotations: Vec<(String, String)>,
    /// Registry options.
    #[command(flatten)]
    pub registries: RegistryArgs,
    /// Output format
    #[command(flatten)]
    pub output: OutputArg,
}

/// Parses `KEY=VALUE`. The key must not be empty.
fn parse_key_value(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("write KEY=VALUE".to_owned()),
    }
}

/// Arguments of `orbweave delete`.
#[derive(Debug, Args)]
pub struct DeleteArgs {
    /// Workloads, applications, or shared stores (shared:NAME[.NAMESPACE], with --data)
    #[arg(required_unless_present = "file", value_name = "NAME", value_parser = SharedStoreName::parse_workload_or_store_name)]
    pub names: Vec<WorkloadName>,
    /// Delete the workloads of this manifest
    #[arg(short, long, value_name = "FILE", conflicts_with = "names")]
    pub file: Option<PathBuf>,
    /// Also permanently delete the data in its mesh stores
    #[arg(long)]
    pub data: bool,
    /// Operator's key [default: operator.key of the state directory]
    #[arg(long, value_name = "FILE")]
    pub operator_key: Option<PathBuf>,
}

/// The flags of a listing command.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// Output format
    #[command(flatten)]
    pub output: OutputArg,
}

/// Arguments of `orbweave ui`.
#[derive(Debug, Args)]
pub struct UiArgs {
    /// Allow the dashboard to create tickets and call functions; by default it is read-only
    #[arg(long)]
    pub may_change: bool,
    /// Only print the address
    #[arg(long)]
    pub no_open: bool,
    /// Output format
    #[command(flatten)]
    pub output: OutputArg,
}

/// Arguments of `orbweave ps`.
#[derive(Debug, Args)]
pub struct PsArgs {
    /// List only the replicas of this workload or application
    pub name: Option<WorkloadName>,
    /// Output format
    #[command(flatten)]
    pub output: OutputArg,
}

/// Arguments of `orbweave support-bundle`.
#[derive(Debug, Args)]
pub struct SupportBundleArgs {
    /// File to create; it must not exist [default: orbweave-support-TIME.txt]
    #[arg(value_name = "FILE")]
    pub file: Option<PathBuf>,
}

/// The `--output` flag.
#[derive(Debug, Clone, Copy, Args)]
pub struct OutputArg {
    /// Output format: text or json
    #[arg(
        short = 'o',
        long = "output",
        value_name = "FORM",
        default_value = "text",
        hide_possible_values = true
    )]
    pub format: Format,
}

/// Arguments of `orbweave get`.
#[derive(Debug, Args)]
pub struct GetArgs {
    /// Show only this workload
    pub name: Option<WorkloadName>,
    /// Include deleted workloads
    #[arg(short, long)]
    pub all: bool,
    /// Output format
    #[command(flatten)]
    pub output: OutputArg,
}

/// Arguments of `orbweave describe`.
#[derive(Debug, Args)]
pub struct DescribeArgs {
    /// A workload, or a node by name or ID prefix
    pub name: String,
    /// Describe the node, even if a workload has the same name
    #[arg(long)]
    pub node: bool,
    /// Output format
    #[command(flatten)]
    pub output: OutputArg,
}

/// Arguments of `orbweave call`.
#[derive(Debug, Args)]
pub struct CallArgs {
    /// Workload
    pub workload: WorkloadName,
    /// Function: `name`, `interface.name` or `package:ns/interface.name`; omit it to list all functions
    pub function: Option<String>,
    /// Comma-separated arguments in WAVE syntax: '"Ada", {x: 1, y: 2}'
    #[arg(default_value = "", hide_default_value = true, allow_hyphen_values = true)]
    pub args: String,
    /// Timeout of the call
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = Span::of_call)]
    pub deadline: Span,
    /// Output format
    #[command(flatten)]
    pub output: OutputArg,
}

/// Arguments of `orbweave logs`.
#[derive(Debug, Args)]
pub struct LogsArgs {
    /// Show only this workload
    pub workload: Option<WorkloadName>,
    /// Query only this node, not the other nodes that run the workload
    #[arg(long)]
    pub here: bool,
    /// Keep printing new lines
    #[arg(short, long)]
    pub follow: bool,
    /// Show only lines newer than this, such as 5m
    #[arg(long, value_name = "TIME")]
    pub since: Option<Span>,
    /// Show only the last N existing lines
    #[arg(long, value_name = "N")]
    pub tail: Option<usize>,
    /// Show only this stream: stdout or stderr
    #[arg(long, value_enum, hide_possible_values = true)]
    pub stream: Option<GuestStream>,
    /// Print the guest's bytes without prefixes. Its stderr goes to stderr, unless '--stream' selects only that
    #[arg(long, conflicts_with = "format")]
    pub raw: bool,
    /// Output format; JSON has one object per line
    #[command(flatten)]
    pub output: OutputArg,
}

/// An output stream of a guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum GuestStream {
    /// Standard output
    Stdout,
    /// Standard error
    Stderr,
}

/// Arguments of `orbweave events`.
#[derive(Debug, Args)]
pub struct EventsArgs {
    /// Show only this workload
    pub workload: Option<WorkloadName>,
    /// Query only this node, not the other nodes that run the workload
    #[arg(long)]
    pub here: bool,
    /// Keep printing new events
    #[arg(short, long)]
    pub follow: bool,
    /// Show only events newer than this, such as 5m
    #[arg(long, value_name = "TIME")]
    pub since: Option<Span>,
    /// Show only the last N existing events
    #[arg(long, value_name = "N")]
    pub tail: Option<usize>,
    /// Output format; JSON has one object per line
    #[command(flatten)]
    pub output: OutputArg,
}
