//! Arguments of `revoke` and `grant`.

use super::OutputArg;
use clap::Args;
use orbweave_input::manifest::quantity::Span;
use orbweave_model::PublicKey;
use orbweave_trust::Roles;
use std::path::PathBuf;

/// Arguments of `orbweave revoke`.
#[derive(Debug, Args)]
pub struct RevokeArgs {
    /// Node name or ID, or the public key of a publisher, operator or node
    #[arg(value_name = "NODE|KEY")]
    pub subject: String,
    /// Root key file; may be repeated [default: root.key in the state directory]
    #[arg(long = "root-key", value_name = "FILE")]
    pub root_keys: Vec<PathBuf>,
    /// List the affected workloads, secrets and other records without changing anything
    #[arg(long)]
    pub dry_run: bool,
    /// Re-sign the affected workloads and secrets with your keys so that they keep working; can also be used after the
    /// key was revoked
    #[arg(long)]
    pub resign: bool,
    /// Operator key file for signing the replacement records [default: operator.key in the state directory]
    #[arg(long, value_name = "FILE")]
    pub operator_key: Option<PathBuf>,
    /// Publisher key file for re-signing releases [default: publisher.key in the state directory]
    #[arg(long, value_name = "FILE", requires = "resign")]
    pub key: Option<PathBuf>,
    /// Maximum time to wait for replicas of re-signed releases to start before revoking the key
    #[arg(long, value_name = "TIME", default_value = "60s", requires = "resign")]
    pub timeout: Span,
    #[command(flatten)]
    pub output: OutputArg,
}

/// Arguments of `orbweave grant`.
#[derive(Debug, Args)]
pub struct GrantArgs {
    /// Public key that receives the roles
    #[arg(required_unless_present = "key_file", conflicts_with = "key_file")]
    pub key: Option<PublicKey>,
    /// Secret key file to use instead of a public key; a new key is generated if the file does not exist
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// Comma-separated roles to grant: publish (sign releases), operate (manage workloads), admit (admit nodes)
    #[arg(long = "role", value_name = "ROLE")]
    pub roles: Roles,
    /// How long the grant is valid
    #[arg(long = "for", value_name = "TIME", default_value = "365d")]
    pub lasts: Span,
    /// Root key file; may be repeated [default: root.key in the state directory]
    #[arg(long = "root-key", value_name = "FILE")]
    pub root_keys: Vec<PathBuf>,
}
