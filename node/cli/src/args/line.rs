//! The tree of all commands.

use super::backup::{BackupArgs, RestoreArgs};
use super::contacts::{ContactsArgs, RouteArgs};
use super::convert::ConvertArgs;
use super::develop::{DevArgs, InspectArgs};
use super::messages::MessagesArgs;
use super::part::PartCommand;
use super::plugin::PluginCommand;
use super::project::{BuildArgs, NewArgs};
use super::schedule::ScheduleCommand;
use super::start::{self, StartArgs};
use super::store::StoreCommand;
use super::telemetry::TopArgs;
use super::ticket::{self, JoinArgs};
use super::*;
use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser};
use clap_complete::Shell;
use orbweave_demo::DemoArgs;
use orbweave_input::manifest::SchemaOf;

/// Runs signed WebAssembly components over a fleet of nodes, with no broker and no control plane.
#[derive(Debug, Parser)]
#[command(name = "orbweave", version = orbweave_api::version::current(), max_term_width = 100)]
pub(crate) struct CommandLine {
    /// Flags that apply to every command.
    #[command(flatten)]
    pub global: GlobalArgs,
    /// The subcommand.
    #[command(subcommand)]
    pub command: Command,
    /// Whether `--dir` or `--admin` is a flag, and `--context` is not.
    #[arg(skip)]
    pub names_local_node: bool,
}

/// The subcommands of `orbweave`. `help.rs` sorts them into groups.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a mesh, with its keys and its first node
    Init(InitArgs),
    /// Start this node
    Up(Box<UpArgs>),
    /// Join a mesh with a ticket, and start the node
    Join(Box<JoinArgs>),
    /// Run this node as a service; create or join a mesh on the first start
    Start(Box<StartArgs>),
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
    /// List the nodes of all zones
    Nodes(NodesArgs),
    /// List zones
    Zones(ListArgs),
    /// List sites with their last contact and their versions, or control their updates
    Sites(super::sites::SitesArgs),
    /// List the messages queued on this node, or handle those that were set aside
    Messages(MessagesArgs),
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
    /// Watch, approve, pause, resume or undo an update
    #[command(subcommand)]
    Rollout(RolloutCommand),
    /// List, set or remove the resource quotas of namespaces
    #[command(subcommand)]
    Quota(QuotaCommand),
    /// Set, list or delete secrets
    #[command(subcommand)]
    Secret(SecretCommand),
    /// Order, add, list or remove TLS certificates
    #[command(subcommand, alias = "certificate")]
    Cert(super::certificate::CertificateCommand),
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
    Grant {
        #[command(flatten)]
        args: GrantArgs,
        /// With --role admit: the key admits nodes to this zone only, also while the zone is cut off
        #[arg(long, value_name = "ZONE")]
        zone: Option<super::node::ZoneArg>,
    },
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
    /// List, read, back up, restore or recover stored data
    #[command(subcommand)]
    Store(StoreCommand),
    /// Run SQL statements or a shell on an SQLite database
    ///
    /// A script stops at its first error, and a transaction without a COMMIT is rolled back. The exit code is 1 if the
    /// failed statement was not applied, and 3 if it may have been.
    #[command(
        after_help = "Examples:\n  orbweave sql shop\n  orbweave sql shop/orders 'SELECT * FROM orders' -o json\n  orbweave sql till-at-ship@mirror -f report.sql"
    )]
    Sql(super::sql::SqlArgs),
    /// List the next passes of satellites and the queued work, or change a contact plan
    Contacts(ContactsArgs),
    /// Find the earliest time at which data from one node can reach another
    Route(RouteArgs),
    /// Create a project from a template
    New(NewArgs),
    /// Build a project's component with its language's toolchain
    Build(BuildArgs),
    /// Run a project on a temporary node, and rebuild it when a file changes
    Dev(DevArgs),
    /// List a component's imports and exports, and the `uses` that it needs
    Inspect(InspectArgs),
    /// Convert a wasmCloud or Spin application into a manifest
    Convert(ConvertArgs),
    /// List the workloads that contain a shared component, or update it in all of them
    #[command(subcommand)]
    Part(PartCommand),
    /// Run a job at regular times
    #[command(subcommand)]
    Schedule(ScheduleCommand),
    /// Manage the interfaces that native processes offer on nodes
    #[command(subcommand)]
    Plugin(PluginCommand),
    /// Show the live request rate, errors, latency, CPU and memory of workloads and nodes
    Top(TopArgs),
    /// Create and list isolated namespaces
    #[command(subcommand)]
    Namespace(access::NamespaceCommand),
    /// Invite a person or a pipeline to work remotely
    Invite(access::InviteArgs),
    /// Accept an invitation with a new key, and save a context
    Accept(access::AcceptArgs),
    /// List, renew and withdraw the grants of invited users
    #[command(subcommand)]
    Access(access::AccessCommand),
    /// Select the mesh and the key for remote work
    #[command(subcommand)]
    Context(access::ContextCommand),
    /// Restrict what may run, with Rego policies
    #[command(subcommand)]
    Policy(access::PolicyCommand),
    /// List who changed what and when
    Audit(access::AuditArgs),
    /// Write an encrypted backup of the whole mesh
    Backup(BackupArgs),
    /// Restore a mesh from a backup, and start its first node
    Restore(Box<RestoreArgs>),
    /// Write the man pages to a directory
    Man {
        /// Directory for the pages, such as /usr/local/share/man/man1; created if it does not exist
        #[arg(value_name = "DIR")]
        destination: PathBuf,
    },
}

/// Builds the clap definition used for parsing, help and completion.
pub(crate) fn build_command() -> clap::Command {
    let with_variables =
        |root: clap::Command, name| root.mut_subcommand(name, node_flags::name_variables_in_help);
    help::with_grouped_help(
        ["up", "join", "start", "restore"].into_iter().fold(CommandLine::command(), with_variables),
    )
}

impl CommandLine {
    /// Builds the command line from the matches of [`build_command`], and from the variables of node flags.
    pub fn from_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut line = Self::from_arg_matches(matches)?;
        let is_flag = |id| matches.value_source(id) == Some(ValueSource::CommandLine);
        line.names_local_node = (is_flag("dir") || is_flag("admin")) && !is_flag("context");
        let matches = matches.subcommand().map_or(matches, |(_, matches)| matches);
        match &mut line.command {
            Command::Up(args) => args.node = node_flags::parse_with_variables(matches)?,
            Command::Restore(args) => args.node = node_flags::parse_with_variables(matches)?,
            Command::Join(args) => {
                args.ticket_source = ticket::select_ticket_source(args, matches)?;
                args.up.node = node_flags::parse_with_variables(matches)?;
            }
            Command::Start(args) => {
                args.node = node_flags::parse_with_variables(matches)?;
                start::check_ticket_file(args, matches)?;
            }
            _ => {}
        }
        Ok(line)
    }
}
