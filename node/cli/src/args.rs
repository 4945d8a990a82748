//! What can be said on the command line.

mod compile;
mod folder;
mod job;
pub(crate) mod line;
mod network;
mod node;
mod node_flags;
mod quota;
mod trust;
mod uses;
mod work;

pub use compile::{CompileMemory, CompileTime};
pub use folder::{AssetArg, FolderArg};
pub use job::*;
pub use network::RelayLimit;
pub use node::{Forget, InterfaceArg, NodeArgs, PeerArg, ZoneArg};
pub(crate) use node_flags::{Delay, ForgetFlag, NodeFlags};
pub use quota::{QuotaCommand, QuotaListArgs, QuotaRemoveArgs, QuotaSetArgs};
pub use trust::{GrantArgs, RevokeArgs};
pub use uses::*;
pub use work::*;

use super::failure::Failure;
use super::output::Format;
use clap::{Args, Parser, Subcommand};
use clap_complete::Shell;
use orbweave_host::api::Client;
use orbweave_host::state_dir::StateDir;
use orbweave_input::component::registry::PlainHttp;
use orbweave_input::manifest::SchemaOf;
use orbweave_input::manifest::quantity::Span;
use orbweave_model::uses::SharedName;
use orbweave_model::{MeshId, WorkloadName};
use orbweave_trust::Ticket;
use std::net::SocketAddr;
use std::path::PathBuf;

/// Runs signed WebAssembly components over a fleet of nodes, with no broker and no control plane.
#[derive(Debug, Parser)]
#[command(name = "orbweave", version, max_term_width = 100)]
pub struct Cli {
    /// What every command takes.
    #[command(flatten)]
    pub global: GlobalArgs,
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// Where help shows what every command takes.
const WHICH_NODE: &str = "Which node";

/// What every command takes.
#[derive(Debug, Args)]
pub struct GlobalArgs {
    /// The state directory [default: $XDG_STATE_HOME/orbweave or ~/.local/state/orbweave]
    #[arg(
        long,
        global = true,
        env = "ORBWEAVE_DIR",
        value_name = "DIR",
        hide_env_values = true,
        help_heading = WHICH_NODE
    )]
    pub dir: Option<PathBuf>,
    /// Ask a node's admin API on loopback instead of the socket; its token is admin.token of --dir or ORBWEAVE_TOKEN
    #[arg(
        long,
        global = true,
        env = "ORBWEAVE_ADMIN",
        value_name = "IP:PORT",
        hide_env_values = true,
        help_heading = WHICH_NODE
    )]
    pub admin: Option<SocketAddr>,
}

impl GlobalArgs {
    /// A client of the node that is meant.
    pub fn client(&self, dir: &StateDir) -> Result<Client, Failure> {
        let Some(address) = self.admin else { return Ok(Client::new(dir)) };
        let token = match std::env::var("ORBWEAVE_TOKEN") {
            Ok(token) => token,
            Err(_) if !dir.has(&dir.token())? => {
                return Err(Failure::new(format!("{} is not there, and holds the token", dir.token().display()))
                    .fix("give the --dir of that node, or its token in ORBWEAVE_TOKEN; it has one once it was started with --admin-tcp"));
            }
            Err(_) => String::from_utf8_lossy(&dir.read(&dir.token())?).into_owned(),
        };
        Ok(Client::over_tcp(address, token.trim().to_owned()))
    }
}

/// What can be done.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Found a mesh: its keys, its first document, and this node's certificate
    Init(InitArgs),
    /// Run the node of the state directory
    Up(UpArgs),
    /// Join a mesh with a ticket and run the node
    Join(JoinArgs),
    /// Make tickets with which other nodes join
    #[command(subcommand)]
    Ticket(TicketCommand),
    /// Deploy the service that a manifest describes, or an application of several
    Deploy(DeployArgs),
    /// Sign a release of a component
    Sign(SignArgs),
    /// Push a component to a registry
    Push(PushArgs),
    /// Delete workloads or applications
    Delete(DeleteArgs),
    /// List the replicas of every workload and who holds them
    Ps(PsArgs),
    /// List the workloads
    Get(GetArgs),
    /// List the nodes
    Nodes(ListArgs),
    /// List the zones
    Zones(ListArgs),
    /// List the messages that wait on this node, and where they go
    Messages(ListArgs),
    /// Tell all about a workload or a node, and why it runs where it does
    Describe(DescribeArgs),
    /// Tell why a replica is where it is, or nowhere
    Why(WhyArgs),
    /// Tell what deploying a manifest would change; exits with 0 for nothing, 1 for something, 255 for an error
    Plan(PlanArgs),
    /// Change the number of replicas of a workload
    Scale(ScaleArgs),
    /// Show or replace the voters of a store or of exclusive work
    Voters(VotersArgs),
    /// Follow a change, stop it, go on with it, or take it back
    #[command(subcommand)]
    Rollout(RolloutCommand),
    /// List or set what all workloads of a namespace together may have
    #[command(subcommand)]
    Quota(QuotaCommand),
    /// Set, list or delete the secrets that manifests name
    #[command(subcommand)]
    Secret(SecretCommand),
    /// List where a workload keeps its data, or change that while it runs
    #[command(subcommand)]
    Provider(ProviderCommand),
    /// Run components to their end, over all nodes, and see what came of it
    #[command(subcommand)]
    Job(JobCommand),
    /// Take a node out of service: it takes nothing new
    Cordon(CordonArgs),
    /// Take a node out of service, and move its replicas, messages and data to other nodes
    Drain(DrainArgs),
    /// Take a node back into service
    Uncordon(CordonArgs),
    /// Bar a node or a key from the mesh, for ever
    Revoke(RevokeArgs),
    /// Let a key publish releases, operate workloads or admit nodes
    Grant(GrantArgs),
    /// Call an exported function; arguments and result are in WAVE
    Call(CallArgs),
    /// Print what a workload wrote, wherever it runs, or all on this node
    Logs(LogsArgs),
    /// Print what happened to a workload, wherever it runs, or all on this node
    Events(EventsArgs),
    /// Show the mesh in a browser: print the address of the node's dashboard, and open it on a desktop
    Ui(UiArgs),
    /// Tell how this node is: where it listens, which others it sees, and what it offers
    Status(ListArgs),
    /// Find out what keeps the node from taking part, and what mends it; exits with 1 if something is wrong
    Doctor(ListArgs),
    /// Write down for somebody who helps how the node is, without any secret
    SupportBundle(SupportBundleArgs),
    /// Stop the node
    Down,
    /// Show a mesh of five nodes on this machine that loses some of them
    Demo(DemoArgs),
    /// Print the JSON Schema of manifests
    Schema {
        /// Of which kind
        #[arg(value_enum, default_value_t)]
        kind: SchemaOf,
    },
    /// Print a script that completes commands in a shell: source <(orbweave completion bash)
    Completion {
        /// Which shell
        shell: Shell,
    },
}

/// `init`
#[derive(Debug, Args)]
pub struct InitArgs {
    /// What the mesh is called
    #[arg(value_name = "NAME")]
    pub mesh: WorkloadName,
    /// What this node is called [default: the host's name]
    #[arg(long, value_name = "NAME")]
    pub name: Option<WorkloadName>,
    /// The longest partition that the mesh plans for
    #[arg(long, value_name = "TIME", default_value = "7d")]
    pub partition: Span,
    /// How to say what was made
    #[command(flatten)]
    pub output: OutputArg,
}

/// `up`
#[derive(Debug, Args)]
pub struct UpArgs {
    /// Run in the background, with what it writes in node.log of the state directory
    #[arg(short = 'd', long)]
    pub detach: bool,
    /// Set by `up -d` on the process that it starts
    #[arg(long, hide = true, conflicts_with = "detach")]
    pub detached: bool,
    /// Put the store (state.redb) aside, for this start alone, and begin with an empty one: for one that is damaged
    #[arg(long)]
    pub fresh_store: bool,
    /// What the node is and where it listens.
    #[command(flatten)]
    pub node: NodeArgs,
}

/// `join`
#[derive(Debug, Args)]
pub struct JoinArgs {
    /// The ticket, from `orbweave ticket create` on a member
    #[arg(value_name = "TICKET")]
    pub ticket: Ticket,
    /// What this node is called [default: the host's name]
    #[arg(long, value_name = "NAME")]
    pub name: Option<WorkloadName>,
    /// Join as a new node, with a new key: for a copy of another machine's disk, or a key that is lost. What belonged
    /// to the former node is moved to former-ID in the state directory, and the settings stay
    #[arg(long)]
    pub new_key: bool,
    /// As of `up`.
    #[command(flatten)]
    pub up: UpArgs,
}

/// `ticket`
#[derive(Debug, Subcommand)]
pub enum TicketCommand {
    /// Make a ticket: whoever has it may join until it is used up or over
    Create(TicketCreateArgs),
}

/// `ticket create`
#[derive(Debug, Args)]
pub struct TicketCreateArgs {
    /// How many nodes may join with it
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_024))]
    pub uses: u32,
    /// How long it lasts
    #[arg(long, value_name = "TIME", default_value = "1h")]
    pub ttl: Span,
    /// How to print it
    #[command(flatten)]
    pub output: OutputArg,
}

/// `sign`
#[derive(Debug, Args)]
pub struct SignArgs {
    /// The component's `.wasm` file, or its image in a registry: registry.example/team/app:1.2
    pub component: PathBuf,
    /// The name of the component
    #[arg(long)]
    pub name: WorkloadName,
    /// Its version
    #[arg(long = "version", id = "release_version", value_name = "VERSION")]
    pub version: String,
    /// Where to write the release
    #[arg(short, long = "out", value_name = "FILE")]
    pub out: PathBuf,
    /// The publisher's key [default: publisher.key of the state directory]
    #[arg(long, value_name = "FILE")]
    pub key: Option<PathBuf>,
    /// How long the release may be deployed
    #[arg(long, value_name = "TIME", default_value = "365d")]
    pub expires: Span,
    /// The one mesh that it is for [default: any that trusts the publisher]
    #[arg(long, value_name = "MESHID")]
    pub mesh: Option<MeshId>,
    /// A folder or a file that travels with it, as `uses.files` of the manifest names it, such as /assets=./assets; may be
    /// repeated
    #[arg(long = "file", value_name = "PATH=FILE")]
    pub files: Vec<AssetArg>,
    /// How registries are asked.
    #[command(flatten)]
    pub registries: RegistryArgs,
}

/// How registries are asked: of each command that reads components or pushes them.
#[derive(Debug, Args)]
pub struct RegistryArgs {
    /// Ask this registry over HTTP instead of HTTPS, as those on this machine always are; may be given several times
    #[arg(long, value_name = "REGISTRY")]
    plain_http: Vec<String>,
}

impl RegistryArgs {
    /// Those that speak plain HTTP.
    pub fn plain(&self) -> PlainHttp {
        PlainHttp(self.plain_http.iter().map(|registry| registry.to_lowercase()).collect())
    }
}

/// `push`
#[derive(Debug, Args)]
pub struct PushArgs {
    /// The component's `.wasm` file
    #[arg(value_name = "FILE")]
    pub component: PathBuf,
    /// Where to: registry.example/team/app:1.2
    #[arg(value_name = "REFERENCE")]
    pub reference: String,
    /// What the image says of itself, beside what the component does: org.opencontainers.image.version=1.2
    #[arg(long = "annotation", value_name = "KEY=VALUE", value_parser = pair)]
    pub annotations: Vec<(String, String)>,
    /// How registries are asked.
    #[command(flatten)]
    pub registries: RegistryArgs,
    /// How to say what was pushed
    #[command(flatten)]
    pub output: OutputArg,
}

/// `KEY=VALUE`, of which the key is not empty.
fn pair(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("write KEY=VALUE".to_owned()),
    }
}

/// `delete`
#[derive(Debug, Args)]
pub struct DeleteArgs {
    /// Workloads, applications, or shared stores (shared:NAME[.NAMESPACE], with --data)
    #[arg(required_unless_present = "file", value_name = "NAME", value_parser = SharedName::parse_owner)]
    pub names: Vec<WorkloadName>,
    /// What this manifest describes, as it was deployed
    #[arg(short, long, value_name = "FILE", conflicts_with = "names")]
    pub file: Option<PathBuf>,
    /// Delete what its stores in the mesh hold, too, for good
    #[arg(long)]
    pub data: bool,
    /// The operator's key [default: operator.key of the state directory]
    #[arg(long, value_name = "FILE")]
    pub operator_key: Option<PathBuf>,
}

/// A command that only lists.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// How to list
    #[command(flatten)]
    pub output: OutputArg,
}

/// `ui`
#[derive(Debug, Args)]
pub struct UiArgs {
    /// Let the page also make join tickets and call functions; without it, it only shows
    #[arg(long)]
    pub may_change: bool,
    /// Only print the address
    #[arg(long)]
    pub no_open: bool,
    /// How to print the address
    #[command(flatten)]
    pub output: OutputArg,
}

/// `ps`
#[derive(Debug, Args)]
pub struct PsArgs {
    /// Only of this workload or application
    pub name: Option<WorkloadName>,
    /// How to list
    #[command(flatten)]
    pub output: OutputArg,
}

/// `support-bundle`
#[derive(Debug, Args)]
pub struct SupportBundleArgs {
    /// Where to write it; nothing is overwritten [default: orbweave-support-TIME.txt in this folder]
    #[arg(value_name = "FILE")]
    pub file: Option<PathBuf>,
}

/// How to print a result.
#[derive(Debug, Clone, Copy, Args)]
pub struct OutputArg {
    /// How to print it: text, or json for programs
    #[arg(
        short = 'o',
        long = "output",
        value_name = "FORM",
        default_value = "text",
        hide_possible_values = true
    )]
    pub format: Format,
}

/// `get`
#[derive(Debug, Args)]
pub struct GetArgs {
    /// Only this workload
    pub name: Option<WorkloadName>,
    /// Deleted ones too
    #[arg(short, long)]
    pub all: bool,
    /// How to list
    #[command(flatten)]
    pub output: OutputArg,
}

/// `describe`
#[derive(Debug, Args)]
pub struct DescribeArgs {
    /// A workload, or a node by name or by the beginning of its id
    pub name: String,
    /// The name is a node's, even where a workload has it too
    #[arg(long)]
    pub node: bool,
    /// How to print it
    #[command(flatten)]
    pub output: OutputArg,
}

/// `call`
#[derive(Debug, Args)]
pub struct CallArgs {
    /// The workload
    pub workload: WorkloadName,
    /// The function: `name`, `interface.name` or `package:ns/interface.name`; without one, all of them are listed
    pub function: Option<String>,
    /// The arguments in WAVE, apart by commas: '"Ada", {x: 1, y: 2}'
    #[arg(default_value = "", hide_default_value = true, allow_hyphen_values = true)]
    pub args: String,
    /// The time that the call has
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = Span::of_call)]
    pub deadline: Span,
    /// How to print the result
    #[command(flatten)]
    pub output: OutputArg,
}

/// `logs`
#[derive(Debug, Args)]
pub struct LogsArgs {
    /// Only this workload
    pub workload: Option<WorkloadName>,
    /// Only of the node that is asked, as without a workload: not of those that hold replicas too
    #[arg(long)]
    pub here: bool,
    /// Go on as new lines come
    #[arg(short, long)]
    pub follow: bool,
    /// Only what was written so long ago or later, such as 5m
    #[arg(long, value_name = "TIME")]
    pub since: Option<Span>,
    /// Of what was written before, only so many lines
    #[arg(long, value_name = "N")]
    pub tail: Option<usize>,
    /// Only what was written to this one: stdout or stderr
    #[arg(long, value_enum, hide_possible_values = true)]
    pub stream: Option<GuestStream>,
    /// Print the bytes as they were written, and nothing else: standard output to standard output, and standard error to standard error unless it alone is asked for with '--stream'
    #[arg(long, conflicts_with = "format")]
    pub raw: bool,
    /// How to print lines; JSON is one object a line
    #[command(flatten)]
    pub output: OutputArg,
}

/// Where a guest writes to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum GuestStream {
    /// Its standard output
    Stdout,
    /// Its standard error
    Stderr,
}

/// `events`
#[derive(Debug, Args)]
pub struct EventsArgs {
    /// Only about this workload
    pub workload: Option<WorkloadName>,
    /// Only of the node that is asked, as without a workload: not of those that hold replicas too
    #[arg(long)]
    pub here: bool,
    /// Go on as things happen
    #[arg(short, long)]
    pub follow: bool,
    /// Only what happened so long ago or later, such as 5m
    #[arg(long, value_name = "TIME")]
    pub since: Option<Span>,
    /// Of what happened before, only so many events
    #[arg(long, value_name = "N")]
    pub tail: Option<usize>,
    /// How to print events; JSON is one object a line
    #[command(flatten)]
    pub output: OutputArg,
}

/// `demo`
#[derive(Debug, Clone, Args)]
pub struct DemoArgs {
    /// Play it to its end without a page or clicks, and end with one line of JSON
    #[arg(long)]
    pub headless: bool,
    /// The short demo: five nodes, two of which fail under load
    #[arg(long, conflicts_with = "headless")]
    pub quick: bool,
    /// The short demo, which ends with one line of JSON
    #[arg(long)]
    pub json: bool,
    /// Leave the nodes running, and tell how to reach them; without --headless those of the short demo
    #[arg(long)]
    pub keep: bool,
}
