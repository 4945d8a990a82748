//! Arguments of the commands for namespaces, users, policies and the audit log.

use super::{ListArgs, OutputArg};
use clap::{Args, Subcommand, ValueEnum};
use orbweave_input::manifest::quantity::Span;
use orbweave_model::uses::PluginInterface;
use orbweave_model::{MeshId, Namespace, WorkloadName};
use std::path::PathBuf;

#[derive(Debug, Args)]
pub(crate) struct SignerArgs {
    /// Sign with this root key; repeat it for several [default: the context's key, or root.key]
    #[arg(long = "root-key", value_name = "FILE")]
    pub root_keys: Vec<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum NamespaceCommand {
    /// Create an isolated namespace, or change what is assigned to it
    #[command(visible_alias = "create")]
    Set(NamespaceSetArgs),
    /// List the isolated namespaces
    #[command(alias = "list")]
    Ls(ListArgs),
}

#[derive(Debug, Args)]
pub(crate) struct NamespaceSetArgs {
    /// The namespace
    pub name: Namespace,
    /// Assign a host, such as shop.example.com or '*.shop.example.com'
    #[arg(long = "host", value_name = "HOST", value_parser = parse_host)]
    pub hosts: Vec<String>,
    /// Let its workloads open the nodes' directory of this name
    #[arg(long = "folder", value_name = "NAME")]
    pub folders: Vec<String>,
    /// Let its workloads call this plugin
    #[arg(long = "plugin", value_name = "INTERFACE")]
    pub plugins: Vec<PluginInterface>,
    /// Take back a host, directory or plugin
    #[arg(long, value_name = "ITEM")]
    pub remove: Vec<String>,
    #[command(flatten)]
    pub signer: SignerArgs,
}

fn parse_host(text: &str) -> Result<String, String> {
    let host = text.trim_end_matches('.').to_ascii_lowercase();
    let mut labels = host.strip_prefix("*.").unwrap_or(&host).split('.');
    match labels.all(|label| label.parse::<WorkloadName>().is_ok()) {
        true if host.ends_with(".mesh") => {
            Err("each namespace already has the hosts NAMESPACE--NAME.mesh".to_owned())
        }
        true => Ok(host),
        false => Err("write a host in ASCII without a scheme, port or path, or `*.` and a domain".to_owned()),
    }
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum RoleArg {
    /// Reads status, logs and events
    Viewer,
    /// Also changes workloads, jobs, schedules and secrets
    Deployer,
    /// Also invites, sets policies, and reads stored data and the audit log
    Admin,
}

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  orbweave invite ci --role deployer -n shop --for 90d")]
pub(crate) struct InviteArgs {
    /// The name of the person or pipeline, for the audit log
    pub name: WorkloadName,
    /// The role, in the namespace of -n or else in `default`
    #[arg(long, value_enum, ignore_case = true)]
    pub role: RoleArg,
    /// Grant the role in these namespaces too
    #[arg(long, value_name = "NAMESPACES", value_delimiter = ',')]
    pub also: Vec<Namespace>,
    /// Grant the role in all namespaces, including later ones
    #[arg(long, conflicts_with = "also")]
    pub all_namespaces: bool,
    /// How long the grant lasts
    #[arg(long = "for", value_name = "TIME", default_value = "90d")]
    pub lasts: Span,
    /// How long the invitation can be accepted
    #[arg(long, value_name = "TIME", default_value = "3d")]
    pub ttl: Span,
    #[command(flatten)]
    pub signer: SignerArgs,
}

#[derive(Debug, Args)]
pub(crate) struct AcceptArgs {
    /// The invitation, or - to read it from standard input
    pub invitation: String,
    /// The name of the new context [default: the name in the invitation]
    #[arg(long = "as", value_name = "NAME")]
    pub name: Option<WorkloadName>,
    /// Save nothing, and print the value of ORBWEAVE_CREDENTIALS for a pipeline's secret store
    #[arg(long, conflicts_with = "name")]
    pub print: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum AccessCommand {
    /// List your own grants, and those in the namespaces that you administer
    #[command(alias = "list")]
    Ls(ListArgs),
    /// Grant a user's role again, in your name
    Renew {
        #[command(flatten)]
        user: UserArgs,
        /// How long the grant lasts from now
        #[arg(long = "for", value_name = "TIME", default_value = "90d")]
        lasts: Span,
    },
    /// Withdraw a user's grants or an invitation; deployed services keep running
    Rm(UserArgs),
}

#[derive(Debug, Args)]
pub(crate) struct UserArgs {
    /// The user's name or key
    #[arg(value_name = "NAME|KEY")]
    pub user: String,
    #[command(flatten)]
    pub signer: SignerArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ContextCommand {
    /// List the contexts of this machine
    #[command(alias = "list")]
    Ls(ListArgs),
    /// Make a context the default; with -n, also set its namespace
    Use {
        /// The context, or `local` for this machine's node
        name: WorkloadName,
    },
    /// Delete a context and its key
    Rm {
        /// The context
        name: WorkloadName,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum PolicyCommand {
    /// Publish a Rego policy for the selected namespace, or else for all
    Set(PolicySetArgs),
    /// List the policies; -o json includes their source
    #[command(alias = "list")]
    Ls(ListArgs),
    /// Remove a policy
    Rm {
        /// The policy
        name: WorkloadName,
        #[command(flatten)]
        signer: SignerArgs,
    },
}

#[derive(Debug, Args)]
pub(crate) struct PolicySetArgs {
    /// The policy's name
    pub name: WorkloadName,
    /// The Rego source
    #[arg(short, long, value_name = "FILE")]
    pub file: PathBuf,
    /// Only report violations
    #[arg(long)]
    pub warn: bool,
    /// List the deployed workloads that it would deny, and publish nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Enforce it although deployed workloads violate it
    #[arg(long, conflicts_with_all = ["warn", "dry_run"])]
    pub force: bool,
    #[command(flatten)]
    pub signer: SignerArgs,
    #[command(flatten)]
    pub output: OutputArg,
}

#[derive(Debug, Args)]
pub(crate) struct AuditArgs {
    /// List only the changes of this last period
    #[arg(long, value_name = "TIME", conflicts_with = "verify")]
    pub since: Option<Span>,
    /// Verify the output of `audit -o json`, without a node
    #[arg(long, value_name = "FILE", requires = "mesh")]
    pub verify: Option<PathBuf>,
    /// The ID of the mesh that the file must come from, as `status -o json` shows it
    #[arg(long, value_name = "MESHID", requires = "verify")]
    pub mesh: Option<MeshId>,
    #[command(flatten)]
    pub output: OutputArg,
}
