//! The interface between the admin API and the node. The server depends on nothing else, so it can be tested
//! without a node.

#![expect(
    deprecated,
    reason = "`Backend` is released, and its default methods adapt earlier implementations"
)]

use crate::error::ApiError;
use crate::event::{Event, NodeEvent};
use crate::finding::Finding;
use crate::job::JobView;
use crate::log::LogEntry;
use crate::message::{MessageStorageView, QueueDetails, QueueView};
use crate::paths::Paths;
use crate::secret::{SecretView, SetSecret};
use crate::sky::{LinkView, Sky};
use crate::types::{
    CallRequest, CallResponse, Describe, InstanceView, LogLine, NodeView, Plan, QuotaDetails, QuotaView,
    Status, Why, WorkloadDetails, WorkloadRollout, WorkloadView, ZoneContent, ZoneView,
};
use crate::uses::MigrationView;
use crate::voters::GroupView;
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use orbweave_core::WorkloadSpec;
use orbweave_model::{Hash, NodeId, WorkloadName};
use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::time::Duration;
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;

pub use crate::line::Elsewhere;

/// The kind of data to fetch from other nodes: guest logs or node events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Source {
    /// The log output of guests.
    Logs = 1,
    /// Node events.
    Events = 2,
}

/// Capacity of the broadcast channel that `map_receiver` creates for the converted values.
const MAPPED_CHANNEL_CAPACITY: usize = 4_096;

/// A stream of byte chunks whose total size may exceed memory.
pub struct Pieces {
    /// Total length in bytes.
    pub bytes: u64,
    /// The chunks, in order. An error aborts the response.
    pub pieces: BoxStream<'static, io::Result<Bytes>>,
}

impl From<Bytes> for Pieces {
    fn from(bytes: Bytes) -> Self {
        Self { bytes: bytes.len() as u64, pieces: stream::iter([Ok(bytes)]).boxed() }
    }
}

/// The workloads that were stopped by a key revocation, each with the reason. This is the response of
/// `GET /v1/stopped`.
#[doc(hidden)]
pub type RevocationStopReasons = BTreeMap<WorkloadName, String>;

/// The admin API's HTTP routes, grouped by the access level that they require.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct Routes {
    /// Routes that accept the read-only token. They change nothing, and expose no secrets or stored values.
    pub read_only: axum::Router,
    /// Routes that require the full-access token.
    pub full_access: axum::Router,
}

/// The node operations that the admin API exposes.
pub trait Backend: Clone + Send + Sync + 'static {
    /// Returns the status of the node and its view of the mesh.
    fn status(&self) -> impl Future<Output = Status> + Send;
    /// Returns the results of the node's health checks with their fixes, most severe first. The default
    /// implementation, for nodes of an earlier version, returns an empty list.
    fn findings(&self) -> impl Future<Output = Vec<Finding>> + Send {
        async { Vec::new() }
    }
    /// Returns all known members.
    fn nodes(&self) -> impl Future<Output = Vec<NodeView>> + Send;
    /// Returns the node's addresses, and the path to each peer.
    #[doc(hidden)]
    fn paths(&self) -> impl Future<Output = Paths> + Send {
        async { Paths::default() }
    }
    /// Returns additional routes that the backend serves itself.
    #[doc(hidden)]
    fn extra_routes(&self) -> Routes {
        Routes::default()
    }
    /// Returns the reason why a workload cannot have the routes in the `body` of its record.
    #[doc(hidden)]
    fn route_conflict(&self, _workload: &WorkloadName, _body: &[u8]) -> Option<String> {
        None
    }
    /// Returns all known zones, the node's own zone first.
    fn zones(&self) -> impl Future<Output = Vec<ZoneView>> + Send;
    /// Returns the quota and usage of every known namespace.
    fn quotas(&self) -> impl Future<Output = Vec<QuotaView>> + Send;
    /// Like [`Self::quotas`], with the limits on data and jobs.
    #[doc(hidden)]
    fn quota_details(&self) -> impl Future<Output = Vec<QuotaDetails>> + Send {
        let quotas = self.quotas();
        let details = |quota| QuotaDetails { quota, data_bounds: Default::default(), storage_bytes: 0 };
        async move { quotas.await.into_iter().map(details).collect() }
    }
    /// Returns all known workloads, including deleted ones.
    fn workloads(&self) -> impl Future<Output = Vec<WorkloadView>> + Send;
    /// Returns the workloads of an application.
    #[doc(hidden)]
    fn workloads_of_application(
        &self,
        application: WorkloadName,
    ) -> impl Future<Output = Vec<WorkloadView>> + Send {
        let all = self.workloads();
        async move { all.await.into_iter().filter(|of| of.application.as_ref() == Some(&application)).collect() }
    }
    /// Returns every slot of every workload.
    fn instances(&self) -> impl Future<Output = Vec<InstanceView>> + Send;
    /// Returns the positions of ground stations and satellites, and the times at which the satellites are
    /// reachable.
    fn sky(&self) -> impl Future<Output = Sky> + Send {
        async { Sky::default() }
    }
    /// Returns the most recently reported nodes and replicas of the other zones, and requests an update if
    /// the reports are outdated.
    fn beyond(&self) -> impl Future<Output = Vec<ZoneContent>> + Send {
        async { Vec::new() }
    }
    /// Returns the round-trip times between nodes.
    fn links(&self) -> impl Future<Output = Vec<LinkView>> + Send {
        async { Vec::new() }
    }
    /// Returns the latest rollout of each workload that uses rolling updates.
    fn rollouts(&self) -> impl Future<Output = Vec<WorkloadRollout>> + Send {
        async { Vec::new() }
    }
    /// Returns every replica slot like [`instances`](Self::instances), with more detail. Queries each node
    /// that holds a slot for the time its replica has spent in the current phase, and for the reason of any
    /// failure.
    fn instances_everywhere(&self) -> impl Future<Output = Vec<InstanceView>> + Send {
        self.instances()
    }
    /// Returns the message queues on this node. The default implementation, for nodes of an earlier version,
    /// returns an empty list.
    fn messages(&self) -> impl Future<Output = Vec<QueueView>> + Send {
        async { Vec::new() }
    }
    /// The successor of [`messages`](Self::messages).
    #[doc(hidden)]
    fn queue_details(&self) -> impl Future<Output = Vec<QueueDetails>> + Send {
        let queues = self.messages();
        async { queues.await.into_iter().map(QueueDetails::from).collect() }
    }
    /// Returns this node's measurements of SQLite databases.
    #[doc(hidden)]
    fn database_metrics(&self) -> impl Future<Output = Vec<crate::databases::DatabaseMetrics>> + Send {
        async { Vec::new() }
    }
    /// Returns the use of this node's storage for messages.
    #[doc(hidden)]
    fn message_storage(&self) -> impl Future<Output = MessageStorageView> + Send {
        async { MessageStorageView::default() }
    }
    /// Returns the details of one workload.
    fn describe(&self, workload: &WorkloadName) -> impl Future<Output = Option<Describe>> + Send;
    /// The successor of [`describe`](Self::describe) and [`describe_everywhere`](Self::describe_everywhere).
    #[doc(hidden)]
    fn details(
        &self,
        workload: &WorkloadName,
        everywhere: bool,
    ) -> impl Future<Output = Option<WorkloadDetails>> + Send {
        async move {
            let described = if everywhere {
                self.describe_everywhere(workload).await
            } else {
                self.describe(workload).await
            };
            described.map(Into::into)
        }
    }
    /// Like [`describe`](Self::describe), but also queries the nodes that hold the workload's replicas.
    fn describe_everywhere(&self, workload: &WorkloadName) -> impl Future<Output = Option<Describe>> + Send {
        self.describe(workload)
    }
    /// Selects the voters for the replicated stores of a new workload.
    fn store_voters(&self, workload: &WorkloadName) -> impl Future<Output = Vec<NodeId>> + Send {
        let _ = workload;
        async { Vec::new() }
    }
    /// Selects the initial voters for a workload's new stores, optionally in different zones.
    #[doc(hidden)]
    fn select_initial_voters(
        &self,
        workload: &WorkloadName,
        _across_zones: bool,
        _requires: orbweave_model::Selector,
    ) -> impl Future<Output = Vec<NodeId>> + Send {
        self.store_voters(workload)
    }
    /// Returns the state of each voter group that this node monitors. A voter group is the set of nodes that
    /// hold the copies of a workload's stored data.
    #[doc(hidden)]
    fn voter_groups(&self) -> impl Future<Output = Vec<GroupView>> + Send {
        async { Vec::new() }
    }
    /// Lists the TLS certificates of the mesh.
    #[doc(hidden)]
    fn certificates(&self) -> impl Future<Output = Vec<crate::certificate::CertificateView>> + Send {
        async { Vec::new() }
    }
    /// Describes the uplink of the node's zone, and the node's traffic to other zones.
    #[doc(hidden)]
    fn uplink(&self) -> impl Future<Output = crate::uplink::UplinkView> + Send {
        async { crate::uplink::UplinkView::default() }
    }
    /// Describes the sites, their workloads and the mirrors.
    #[doc(hidden)]
    fn sites(&self) -> impl Future<Output = crate::sites::Sites> + Send {
        async { crate::sites::Sites::default() }
    }
    /// Like [`zones`](Self::zones), but without other leaves. Also returns the number of those.
    #[doc(hidden)]
    fn zones_without_leaves(&self) -> impl Future<Output = (Vec<ZoneView>, usize)> + Send {
        async { (self.zones().await, 0) }
    }
    /// Describes all sites and their rollouts from the node's own records.
    #[doc(hidden)]
    fn fleet(&self) -> impl Future<Output = crate::fleet::Fleet> + Send {
        async { crate::fleet::Fleet::default() }
    }
    /// Describes the copies of the data that the node knows of.
    #[doc(hidden)]
    fn copy_reports(&self) -> impl Future<Output = Vec<orbweave_core::copies::CopyReport>> + Send {
        async { Vec::new() }
    }
    /// Returns the state of the node's ingress, which includes its telemetry.
    #[doc(hidden)]
    fn ingress_traffic(&self) -> Option<&orbweave_ingress::Traffic> {
        None
    }
    /// Returns the workloads that a revocation stopped, each with the reason.
    #[doc(hidden)]
    fn revocation_stop_reasons(&self) -> impl Future<Output = RevocationStopReasons> + Send {
        async { RevocationStopReasons::new() }
    }
    /// Returns the progress of a workload's store migration on each node of this zone that runs the workload.
    fn migration(&self, _workload: &WorkloadName) -> impl Future<Output = Vec<MigrationView>> + Send {
        async { Vec::new() }
    }
    /// Returns all known secrets, including deleted ones.
    fn secrets(&self) -> impl Future<Output = Vec<SecretView>> + Send {
        async { Vec::new() }
    }
    /// Stores a secret. Returns once it is durable on this node.
    fn set_secret(&self, _secret: SetSecret) -> impl Future<Output = Result<(), ApiError>> + Send {
        async { Err(ApiError::refused("this node does not store secrets")) }
    }
    /// Explains why a slot is placed on its node, or is not placed.
    fn why(&self, workload: &WorkloadName, slot: u32) -> impl Future<Output = Option<Why>> + Send;
    /// Returns the changes that submitting `spec` would cause.
    fn plan(&self, workload: &WorkloadName, spec: WorkloadSpec) -> impl Future<Output = Option<Plan>> + Send;
    /// Returns the encoded specification that is in effect for a workload.
    fn spec(&self, workload: &WorkloadName) -> impl Future<Output = Option<Vec<u8>>> + Send;
    /// Submits a signed record. Returns once it is durable on this node.
    fn submit(&self, record: Vec<u8>) -> impl Future<Output = Result<(), ApiError>> + Send;
    /// Returns the given job with its finished batches, or all jobs without their batches if `job` is `None`.
    fn jobs(&self, job: Option<&WorkloadName>) -> impl Future<Output = Vec<JobView>> + Send;
    /// Returns a job's ticket, as signed by its operator.
    fn job_ticket(&self, job: &WorkloadName) -> impl Future<Output = Option<Bytes>> + Send;
    /// Returns the packed task outputs of one batch (`lot`) of a job. Implement either this method or
    /// [`output_in_pieces`](Self::output_in_pieces); each defaults to calling the other.
    fn output(&self, job: &WorkloadName, lot: u32) -> impl Future<Output = Result<Bytes, ApiError>> + Send {
        async move {
            let pieces = self.output_in_pieces(job, lot).await?.pieces;
            let whole: Result<Vec<Bytes>, io::Error> = pieces.try_collect().await;
            whole.map(|pieces| pieces.concat().into()).map_err(|e| ApiError::internal(e.to_string()))
        }
    }
    /// Like [`output`](Self::output), but streams the result in chunks, because it may not fit in memory.
    fn output_in_pieces(
        &self,
        job: &WorkloadName,
        lot: u32,
    ) -> impl Future<Output = Result<Pieces, ApiError>> + Send {
        async move { self.output(job, lot).await.map(Pieces::from) }
    }
    /// Stores a component so that other nodes can fetch it.
    fn add_blob(&self, bytes: Bytes) -> impl Future<Output = Result<Hash, ApiError>> + Send;
    /// Creates a join ticket.
    fn create_ticket(
        &self,
        uses: u32,
        ttl: Duration,
    ) -> impl Future<Output = Result<String, ApiError>> + Send;
    /// Calls an exported function on any node that runs a replica.
    fn call(&self, request: CallRequest) -> impl Future<Output = Result<CallResponse, ApiError>> + Send;
    /// Returns the recent log lines and a receiver for new ones. Implement either this method or
    /// [`log_entries`](Self::log_entries); each defaults to calling the other.
    fn logs(&self, workload: Option<&WorkloadName>) -> (Vec<LogLine>, broadcast::Receiver<LogLine>) {
        let (last, follows) = self.log_entries(workload);
        (last.into_iter().map(|entry| entry.line).collect(), map_receiver(follows, |entry| entry.line))
    }
    /// Like [`logs`](Self::logs), but returns entries that preserve the exact bytes that guests wrote.
    fn log_entries(&self, workload: Option<&WorkloadName>) -> (Vec<LogEntry>, broadcast::Receiver<LogEntry>) {
        let (last, follows) = self.logs(workload);
        (last.into_iter().map(LogEntry::from).collect(), map_receiver(follows, LogEntry::from))
    }
    /// Returns the recent events and a receiver for new ones.
    fn events(&self) -> (Vec<Event>, broadcast::Receiver<Event>);
    /// The successor of [`events`](Self::events).
    #[doc(hidden)]
    fn node_events(&self) -> (Vec<NodeEvent>, broadcast::Receiver<NodeEvent>) {
        convert_stream(self.events())
    }
    /// Responds with events. It reads them without a conversion, which would hide those that a slow reader misses.
    #[doc(hidden)]
    fn respond_with_events(&self, query: crate::line::EventQuery) -> axum::response::Response {
        query.respond(self.events())
    }
    /// Fetches a workload's logs or events from the other nodes that hold its replicas.
    fn elsewhere(
        &self,
        source: Source,
        workload: &WorkloadName,
        follow: bool,
    ) -> impl Future<Output = Elsewhere> + Send;
    /// Like [`elsewhere`](Self::elsewhere), for the given zones.
    #[doc(hidden)]
    fn elsewhere_in(
        &self,
        source: Source,
        workload: &WorkloadName,
        follow: bool,
        _coverage: &crate::zone_reports::Coverage,
    ) -> impl Future<Output = Elsewhere> + Send {
        self.elsewhere(source, workload, follow)
    }
    /// Returns the name that a workload has in the node's zone, or `None` if that zone is not covered.
    #[doc(hidden)]
    fn name_in_own_zone(
        &self,
        workload: &WorkloadName,
        _coverage: &crate::zone_reports::Coverage,
    ) -> impl Future<Output = Option<WorkloadName>> + Send {
        async { Some(workload.clone()) }
    }
    /// Shuts the node down gracefully.
    fn shutdown(&self) -> impl Future<Output = ()> + Send;
    /// Returns how long the node keeps serving after [`shutdown`](Self::shutdown) is called.
    #[doc(hidden)]
    fn shutdown_delay(&self) -> Duration {
        Duration::ZERO
    }
}

/// Returns a receiver that yields the values of `from`, converted by `map`.
fn map_receiver<A, B>(mut from: broadcast::Receiver<A>, map: fn(A) -> B) -> broadcast::Receiver<B>
where
    A: Clone + Send + 'static,
    B: Clone + Send + 'static,
{
    let (sender, receiver) = broadcast::channel(MAPPED_CHANNEL_CAPACITY);
    tokio::spawn(async move {
        loop {
            match from.recv().await {
                Ok(value) => {
                    if sender.send(map(value)).is_err() {
                        return;
                    }
                }
                Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => return,
            }
        }
    });
    receiver
}

/// Converts the recent items of a stream, and those that follow.
#[doc(hidden)]
pub fn convert_stream<A, B>(
    (recent, later): (Vec<A>, broadcast::Receiver<A>),
) -> (Vec<B>, broadcast::Receiver<B>)
where
    A: Clone + Send + 'static,
    B: From<A> + Clone + Send + 'static,
{
    (recent.into_iter().map(B::from).collect(), map_receiver(later, B::from))
}
