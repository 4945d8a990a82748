//! The released command line, for programs that parse it. `orbweave` itself uses `args::line`.

#![allow(deprecated)]

use crate::args::*;
use clap::{Args, Parser, Subcommand};
use clap_complete::Shell;
use orbweave_demo::DemoArgs;
use orbweave_input::manifest::SchemaOf;
use orbweave_model::WorkloadName;
use orbweave_trust::Ticket;

/// Runs signed WebAssembly components over a fleet of nodes, with no broker and no control plane.
#[deprecated(note = "it lacks the later commands: use `run`")]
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

/// The subcommands of `orbweave`.
#[deprecated(note = "it lacks the later commands: use `run`")]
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
