//! What the admin API says, as JSON in camelCase. The same types serve the server,
//! the client and `-o json`, so that a script and a person read the same facts.
//!
//! A reader of a later version skips fields that it does not know; fields are
//! added, never given another meaning.

use crate::event::Event;
pub use crate::explanation::*;
use crate::finding::Finding;
pub use crate::instance::{InstanceView, Phase};
use crate::message::TopicsView;
use crate::node::zone_default;
pub use crate::node::{NodeState, NodeView, Service};
use crate::uses::UsesView;
pub use crate::zone::*;
use orbweave_core::exclusive::Exclusive;
use orbweave_model::{
    Hash, InstanceId, Labels, MeshId, Namespace, NodeId, PublicKey, Resources, Selector, WorkloadName,
};
use orbweave_scheduler::contract::Contract;
use orbweave_scheduler::quota::Bounds;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

/// The node that answers, and how it sees its mesh.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    /// The node.
    pub node: NodeId,
    /// Its name in the mesh.
    pub name: String,
    /// The mesh.
    pub mesh: MeshId,
    /// What its founder called the mesh.
    pub mesh_name: String,
    /// The version of the program.
    pub version: String,
    /// The process.
    pub pid: u32,
    /// Time since the node came up.
    pub uptime_ms: u64,
    /// Peers with a link that is up.
    pub peers: u32,
    /// Members by state.
    pub members: MemberCounts,
    /// Where it listens.
    pub ports: Ports,
    /// What else it was told.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings: Option<NodeSettings>,
    /// Resident memory of the process.
    pub memory_bytes: u64,
    /// Routes that more than one workload names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conflicts: Vec<RouteConflict>,
    /// What is wrong with it, the worst first. `GET /v1/doctor` has what is well, too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<Finding>,
    /// Bytes, messages and decisions since the start, by name.
    pub counters: BTreeMap<String, u64>,
}

/// A route that more than one workload names: they were deployed on two sides of a
/// partition, or by nodes that had not heard of one another's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RouteConflict {
    /// The host and the path.
    pub route: String,
    /// The workloads in order of their names; the first answers.
    pub workloads: Vec<WorkloadName>,
}

impl From<orbweave_ingress::Conflict> for RouteConflict {
    fn from(conflict: orbweave_ingress::Conflict) -> Self {
        Self { route: conflict.place, workloads: conflict.workloads }
    }
}

/// Members by state, the answering node among the alive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MemberCounts {
    /// Alive, those that are dark as planned among them.
    pub alive: u32,
    /// Suspected, or overdue.
    pub suspect: u32,
    /// Down.
    pub down: u32,
}

/// Where a node listens.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Ports {
    /// HTTP ingress (TCP).
    pub http: SocketAddr,
    /// The same with TLS, where there is a certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub https: Option<SocketAddr>,
    /// Node to node: quinn on UDP, libp2p on TCP.
    pub mesh: SocketAddr,
    /// The admin API on loopback, where it was asked for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub admin: Option<SocketAddr>,
}

/// What a node was told when it was started, or an earlier time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeSettings {
    /// Its zone.
    #[serde(default = "zone_default")]
    pub zone: String,
    /// Its labels.
    pub labels: Labels,
    /// What it offers.
    pub capacity: Resources,
    /// Nodes that it asks first.
    pub peers: Vec<NodeId>,
    /// Whether it looks for nodes on the local network.
    pub mdns: bool,
    /// Whether it pushes news by gossip.
    pub gossip: bool,
    /// Proxies whose word about a client counts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub trusted_proxies: Vec<String>,
    /// Where the certificate of its ingress lies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls_cert: Option<PathBuf>,
    /// What says how its links are, where they are emulated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub links: Option<PathBuf>,
}

/// A workload and how far it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct WorkloadView {
    /// Its name.
    pub name: WorkloadName,
    /// Whose it is.
    #[serde(default)]
    pub namespace: Namespace,
    /// The application that it is part of.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub application: Option<WorkloadName>,
    /// The generation of its specification.
    pub generation: u64,
    /// The version that its release names.
    pub version: String,
    /// Replicas wanted.
    pub replicas: u32,
    /// Whether there is one on each node that can take it: `replicas` counts these nodes then,
    /// those of the answering node's zone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub on_each_node: bool,
    /// Replicas running in the view of the answering node.
    pub running: u32,
    /// Whether it was deleted; the deletion is kept as a generation.
    pub deleted: bool,
    /// The hash of its component.
    pub component: Hash,
    /// Where requests for it come in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub route: Option<RouteView>,
    /// Other workloads that name the same host and path: the first by name answers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rivals: Vec<WorkloadName>,
    /// When this generation was submitted, in milliseconds since 1970.
    pub created_ms: u64,
    /// The generation that runs again, because this one did not come up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rolled_back_to: Option<u64>,
}

/// A namespace, and what its workloads have of what they may have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct QuotaView {
    /// The namespace.
    pub namespace: Namespace,
    /// The generation of its quota; 0 where it never had one.
    pub generation: u64,
    /// When that was said, in milliseconds since 1970.
    pub since_ms: u64,
    /// What all its replicas together may have.
    pub bounds: Bounds,
    /// What those take that are covered, whether they run or not.
    pub used: Resources,
    /// Replicas that are wanted and not covered.
    pub uncovered: u32,
}

/// Where requests for a workload come in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RouteView {
    /// The host name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// The beginning of the path.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// Whether a request whose replica died is sent again.
    pub idempotent: bool,
    /// The time that a request has, retries included.
    pub deadline_ms: u64,
}

/// All that a node can say about one workload.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Describe {
    /// What `get` says.
    pub workload: WorkloadView,
    /// Conditions on labels of nodes.
    pub requires: Selector,
    /// What each replica needs.
    pub need: Resources,
    /// The longest that one call may take.
    pub call_time_ms: u64,
    /// Calls at once in one replica.
    pub concurrency: u32,
    /// Environment variables of the guest.
    pub env: BTreeMap<String, String>,
    /// What becomes of replicas while nodes do not hear one another, where the manifest says it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition: Option<Contract>,
    /// The topics that it may publish and subscribe to, where the manifest names any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub messages: Option<TopicsView>,
    /// What it may use of the world outside the mesh, where the manifest names any of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uses: Option<UsesView>,
    /// Who lends the replicas, where each runs on one node at a time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exclusive: Option<ExclusiveView>,
    /// Who keeps the stores that its replicas share.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stores: Option<StoresView>,
    /// How far the last change is, where it went to a few replicas at a time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollout: Option<RolloutView>,
    /// The signed release; none once the workload was deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<ReleaseView>,
    /// Who holds what.
    pub instances: Vec<InstanceView>,
    /// Exported functions, where a replica runs on the answering node.
    #[serde(default)]
    pub functions: Vec<String>,
    /// Why each node does or does not hold a replica, in words.
    pub verdicts: Vec<Verdict>,
    /// The last events about it on the answering node, oldest first.
    pub events: Vec<Event>,
}

/// The leases of exclusive work.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ExclusiveView {
    /// The nodes that lend: more than half must.
    pub voters: Vec<NodeId>,
    /// For how long at a time, in milliseconds.
    pub lease_ms: u64,
    /// While voters are being changed: those of before, until more than half of the new ones lend.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub before: Vec<NodeId>,
}

impl ExclusiveView {
    /// What a specification says, and whether its last voters lend already.
    pub fn of(exclusive: &Exclusive, is_lent_as_said: bool) -> Self {
        let before = if is_lent_as_said { Vec::new() } else { exclusive.voters.clone() };
        Self { voters: exclusive.lenders().to_vec(), lease_ms: exclusive.lease_ms, before }
    }
}

/// The stores that the replicas of a workload share.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct StoresView {
    /// The nodes that keep them: more than half must answer.
    pub voters: Vec<NodeId>,
    /// While voters are being changed: those of before, until more than half of the new ones keep them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub before: Vec<NodeId>,
    /// Keys, where the answering node is one of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<u64>,
    /// Their bytes, with the values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
}

/// What a release states.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ReleaseView {
    /// The name that it was signed for.
    pub name: String,
    /// The version.
    pub version: String,
    /// The publisher's key.
    pub publisher: PublicKey,
    /// Its place in the publisher's order: an older one is refused.
    pub sequence: u64,
    /// Bytes of the component.
    pub size: u64,
    /// Valid from, in milliseconds since 1970.
    pub not_before_ms: u64,
    /// Valid until, in milliseconds since 1970.
    pub expires_ms: u64,
    /// Interfaces that it imports.
    pub imports: Vec<String>,
    /// Interfaces that it exports.
    pub exports: Vec<String>,
}

/// Why a node does or does not hold a replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Verdict {
    /// The slot, where it is about one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slot: Option<u32>,
    /// The node.
    pub node: NodeId,
    /// Its name.
    #[serde(default)]
    pub node_name: String,
    /// Whether the node would do.
    pub eligible: bool,
    /// The reason in words.
    pub text: String,
}

/// Where a line came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum LogStream {
    /// The guest's standard output.
    Stdout,
    /// The guest's standard error.
    Stderr,
    /// A message of the host about the guest.
    Host,
}

/// A line that a guest wrote.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LogLine {
    /// When, in milliseconds since 1970.
    pub at_ms: u64,
    /// On which node.
    pub node: NodeId,
    /// Of which workload.
    pub workload: WorkloadName,
    /// Of which instance.
    pub instance: InstanceId,
    /// Where it came from.
    pub stream: LogStream,
    /// The line, without its end.
    pub text: String,
}

/// Asks for a join ticket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TicketRequest {
    /// How many nodes may use it.
    pub uses: u32,
    /// How long it lasts.
    pub ttl_ms: u64,
}

/// A join ticket, in its text form.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TicketResponse {
    /// The ticket: whoever has it may join.
    pub ticket: String,
}

/// A component that was taken in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BlobResponse {
    /// Its BLAKE3 hash.
    pub hash: Hash,
    /// Its size.
    pub size: u64,
}

/// Calls an exported function, wherever a replica runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct CallRequest {
    /// The workload.
    pub workload: WorkloadName,
    /// The function: `name`, `interface.name` or `package:ns/interface.name`.
    pub function: String,
    /// The arguments in WAVE, apart by commas.
    #[serde(default)]
    pub args: String,
    /// The time that the call has.
    pub deadline_ms: u64,
}

/// What a call gave back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CallResponse {
    /// The result in WAVE; empty where the function has none.
    pub result: String,
    /// The node that ran it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
}
