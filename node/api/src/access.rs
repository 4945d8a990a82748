//! Namespaces, grants, policies and the audit log.

use orbweave_model::isolation::NamespaceSettings;
use orbweave_model::{Hash, Labels, MeshId, Namespace, PublicKey, WorkloadName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The request header that limits listings to one namespace.
pub const NAMESPACE_HEADER: &str = "orbweave-namespace";
/// The request header with which a remote user limits a request to the role `viewer`.
pub const READ_ONLY_HEADER: &str = "orbweave-read-only";

/// The namespaces of a mesh, and how to reach it.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AccessView {
    /// The mesh.
    pub mesh: MeshId,
    /// The isolated namespaces.
    pub namespaces: Vec<NamespaceView>,
    /// Addresses of this node and of some others, each `HOST:PORT`.
    pub addresses: Vec<String>,
    /// The nodes of this zone whose version ignores namespaces, grants and policies.
    pub older_nodes: Vec<String>,
}

/// An isolated namespace.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct NamespaceView {
    /// The name.
    pub name: String,
    /// The resources that are assigned to it.
    #[serde(flatten)]
    pub settings: NamespaceSettings,
}

/// A grant to a person or a pipeline.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GrantView {
    /// The ID of its document.
    pub id: Hash,
    /// The person or pipeline.
    pub name: WorkloadName,
    /// The key of the user, or of an invitation that nobody has accepted.
    pub key: PublicKey,
    /// Whether `key` is a user's.
    pub accepted: bool,
    /// `viewer`, `deployer` or `admin`.
    pub role: String,
    /// The namespaces, or null for all.
    pub namespaces: Option<BTreeSet<Namespace>>,
    /// The state.
    pub state: GrantState,
    /// When the grant or the invitation expires, in milliseconds since the Unix epoch.
    pub expires_ms: u64,
    /// The key of the admin who issued it, or null for the root keys.
    pub issuer: Option<PublicKey>,
}

/// The state of a grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum GrantState {
    /// The user can work.
    Active,
    /// The invitation can be accepted.
    Invited,
    /// The grant or the invitation has expired.
    Expired,
    /// The grant, or that of its issuer, was withdrawn.
    Withdrawn,
    /// The key, or that of its issuer, was revoked.
    Revoked,
}

/// A Rego policy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PolicyView {
    /// The name.
    pub name: WorkloadName,
    /// The namespace that it applies to, or null for all.
    pub namespace: Option<Namespace>,
    /// Whether violations are only reported.
    pub warn_only: bool,
    /// The source.
    pub source: String,
}

/// A workload's violation of a policy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Violation {
    /// The workload, job or schedule.
    pub workload: String,
    /// The policy's name.
    pub policy: WorkloadName,
    /// The rule, or null if the policy could not be evaluated.
    pub rule: Option<String>,
    /// The rule's message, or the error.
    pub message: String,
    /// Whether the policy only warns.
    pub warn_only: bool,
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { workload, policy, message, .. } = self;
        match &self.rule {
            Some(rule) => write!(f, "{workload} violates the policy {policy}, rule {rule}: {message}"),
            None => write!(f, "{workload} cannot be checked against the policy {policy}: {message}"),
        }
    }
}

/// The result of checking a specification against namespace rules and policies.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct Review {
    /// The reasons why it would be refused.
    pub denials: Vec<String>,
    /// The violations of policies that only warn.
    pub warnings: Vec<String>,
}

/// Signed records, with the documents that are needed to verify them.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Evidence {
    /// The genesis document, in Base64.
    pub genesis: String,
    /// The records, each in Base64.
    pub records: Vec<String>,
}

/// A request for a ticket that fixes the trusted labels of its nodes.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct LabelledTicketRequest {
    /// Maximum number of nodes that may join.
    pub uses: u32,
    /// The lifetime, in milliseconds.
    pub ttl_ms: u64,
    /// The labels. Each key starts with `trusted.orbweave.dev/`.
    pub labels: Labels,
}
