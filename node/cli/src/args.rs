//! The commands and flags of the command line.

pub(crate) mod access;
pub(crate) mod backup;
pub(crate) mod certificate;
mod compile;
pub(crate) mod contacts;
pub(crate) mod convert;
pub(crate) mod develop;
mod environment;
pub(crate) mod front;
mod help;
mod job;
pub(crate) mod line;
pub(crate) mod messages;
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
pub(crate) mod settings;
pub(crate) mod site_file;
pub(crate) mod sites;
pub(crate) mod sql;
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
pub use node::NodeArgs;
pub use path_mapping::{AssetArg, FolderArg};
pub use quota::{QuotaCommand, QuotaListArgs, QuotaRemoveArgs, QuotaSetArgs};
pub use trust::{GrantArgs, RevokeArgs};
pub use uses::*;
pub use work::*;

use crate::output::Format;
use clap::{Args, Subcommand};
use orbweave_api::Client;
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_input::component::registry::PlainHttp;
use orbweave_input::manifest::quantity::Span;
use orbweave_model::uses::SharedStoreName;
use orbweave_model::{Label, MeshId, Namespace, WorkloadName};
use std::net::SocketAddr;
use std::path::PathBuf;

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
    /// Work in this namespace [default: the context's, or else all]
    #[arg(short = 'n', long = "namespace", global = true, env = "ORBWEAVE_NAMESPACE", value_name = "NAME")]
    #[arg(hide_env_values = true, help_heading = NODE_SELECTION_HEADING)]
    pub selected_namespace: Option<Namespace>,
    /// Work remotely with this context, or on this machine's node with `local`
    #[arg(long, global = true, env = "ORBWEAVE_CONTEXT", value_name = "NAME")]
    #[arg(hide_env_values = true, help_heading = NODE_SELECTION_HEADING)]
    pub context: Option<WorkloadName>,
    /// With a context, use this node, through other members if necessary
    #[arg(long, global = true, env = "ORBWEAVE_VIA", value_name = "NODE")]
    #[arg(hide_env_values = true, help_heading = NODE_SELECTION_HEADING)]
    pub via: Option<String>,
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

/// Subcommands of `orbweave ticket`.
#[derive(Debug, Subcommand)]
pub enum TicketCommand {
    /// Create a ticket; anyone who has it can join until it is used up or expires
    Create(TicketCreateArgs),
    /// List the tickets that have not expired, including used and removed ones, without their secrets
    Ls(OutputArg),
    /// Invalidate a ticket on all admitting nodes; nodes that joined with it remain members
    Rm(ticket::TicketRemoveArgs),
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
    /// Fix a label in the certificates of the joining nodes; its key starts with trusted.orbweave.dev/
    #[arg(long = "label", value_name = "KEY=VALUE")]
    pub labels: Vec<Label>,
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

/// Arguments of `orbweave nodes`.
#[derive(Debug, Args)]
pub(crate) struct NodesArgs {
    /// List only this zone, and query it even if it is a leaf
    #[arg(long, value_name = "ZONE")]
    pub site: Option<String>,
    /// Output format
    #[command(flatten)]
    pub output: OutputArg,
}

/// Arguments of `orbweave ps`.
#[derive(Debug, Args)]
pub struct PsArgs {
    /// List only the replicas of this workload or application
    pub name: Option<WorkloadName>,
    /// List only this zone, and query it even if it is a leaf
    #[arg(long, value_name = "ZONE")]
    pub site: Option<String>,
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
    /// Query only this zone, even if it is a leaf
    #[arg(long, value_name = "ZONE", requires = "workload", conflicts_with = "here")]
    pub site: Option<String>,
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
    /// Query only this zone, even if it is a leaf
    #[arg(long, value_name = "ZONE", requires = "workload", conflicts_with = "here")]
    pub site: Option<String>,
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
