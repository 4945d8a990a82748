//! What the API needs of the node. The server knows no more of it than this, so that
//! it can be tested without one.

use crate::error::ApiError;
use crate::event::Event;
use crate::finding::Finding;
use crate::job::JobView;
use crate::log::LogEntry;
use crate::message::QueueView;
use crate::paths::Paths;
use crate::secret::{SecretView, SetSecret};
use crate::sky::{LinkView, Sky};
use crate::types::{
    CallRequest, CallResponse, Describe, InstanceView, LogLine, NodeView, Plan, QuotaView, Status, Why,
    WorkloadRollout, WorkloadView, ZoneContent, ZoneView,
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

/// What other nodes can be asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Source {
    /// What guests wrote.
    Logs = 1,
    /// What happened.
    Events = 2,
}

/// What waits for a listener that hears something in another form.
const MAPPED_MAX: usize = 4_096;

/// Bytes that need not fit into memory.
pub struct Pieces {
    /// How many there are in all.
    pub bytes: u64,
    /// The bytes in order. An error breaks off what is being answered.
    pub pieces: BoxStream<'static, io::Result<Bytes>>,
}

impl From<Bytes> for Pieces {
    fn from(bytes: Bytes) -> Self {
        Self { bytes: bytes.len() as u64, pieces: stream::iter([Ok(bytes)]).boxed() }
    }
}

/// The body of `GET /v1/stopped`.
#[doc(hidden)]
pub type StopReasons = BTreeMap<WorkloadName, String>;

/// Routes by the token that they need.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct Routes {
    /// Open to the read-only token: they change nothing, and show no secrets or stored values.
    pub reading: axum::Router,
    /// Open to the full token only.
    pub changing: axum::Router,
}

/// The node behind the API.
pub trait Backend: Clone + Send + Sync + 'static {
    /// The node, and how it sees its mesh.
    fn status(&self) -> impl Future<Output = Status> + Send;
    /// How it is, the worst first, with what mends it. A node of an earlier version has none.
    fn findings(&self) -> impl Future<Output = Vec<Finding>> + Send {
        async { Vec::new() }
    }
    /// Every member that is known.
    fn nodes(&self) -> impl Future<Output = Vec<NodeView>> + Send;
    /// The node's addresses, and the path to each peer.
    #[doc(hidden)]
    fn paths(&self) -> impl Future<Output = Paths> + Send {
        async { Paths::default() }
    }
    /// Further routes that the node serves itself.
    #[doc(hidden)]
    fn routes(&self) -> Routes {
        Routes::default()
    }
    /// Every zone that is known, the node's own first.
    fn zones(&self) -> impl Future<Output = Vec<ZoneView>> + Send;
    /// Every namespace that is known, and what it has of what it may have.
    fn quotas(&self) -> impl Future<Output = Vec<QuotaView>> + Send;
    /// Every workload that is known, deleted ones among them.
    fn workloads(&self) -> impl Future<Output = Vec<WorkloadView>> + Send;
    /// Every slot of every workload.
    fn instances(&self) -> impl Future<Output = Vec<InstanceView>> + Send;
    /// Where nodes are, and when satellites can be reached.
    fn sky(&self) -> impl Future<Output = Sky> + Send {
        async { Sky::default() }
    }
    /// What is in other zones, as far as it was told; it is asked for anew where that is a while ago.
    fn beyond(&self) -> impl Future<Output = Vec<ZoneContent>> + Send {
        async { Vec::new() }
    }
    /// How far nodes are from one another.
    fn links(&self) -> impl Future<Output = Vec<LinkView>> + Send {
        async { Vec::new() }
    }
    /// The last change of each workload that changes a few replicas at a time.
    fn rollouts(&self) -> impl Future<Output = Vec<WorkloadRollout>> + Send {
        async { Vec::new() }
    }
    /// The same with what the nodes that hold them say: since when they are as they are, and why one
    /// failed.
    fn instances_everywhere(&self) -> impl Future<Output = Vec<InstanceView>> + Send {
        self.instances()
    }
    /// The messages that wait on this node. One of an earlier version has none.
    fn messages(&self) -> impl Future<Output = Vec<QueueView>> + Send {
        async { Vec::new() }
    }
    /// All about one workload.
    fn describe(&self, workload: &WorkloadName) -> impl Future<Output = Option<Describe>> + Send;
    /// The same with what the nodes that hold its replicas say of them.
    fn describe_everywhere(&self, workload: &WorkloadName) -> impl Future<Output = Option<Describe>> + Send {
        self.describe(workload)
    }
    /// The nodes that are to keep the stores which the replicas of a new workload share.
    fn store_voters(&self, workload: &WorkloadName) -> impl Future<Output = Vec<NodeId>> + Send {
        let _ = workload;
        async { Vec::new() }
    }
    /// The first voters for a workload's new stores, optionally in different zones.
    #[doc(hidden)]
    fn first_voters(
        &self,
        workload: &WorkloadName,
        _across_zones: bool,
    ) -> impl Future<Output = Vec<NodeId>> + Send {
        self.store_voters(workload)
    }
    /// The state of the stored data that this node monitors.
    #[doc(hidden)]
    fn voter_groups(&self) -> impl Future<Output = Vec<GroupView>> + Send {
        async { Vec::new() }
    }
    /// The workloads that a revocation stopped, each with the reason.
    #[doc(hidden)]
    fn stop_reasons(&self) -> impl Future<Output = StopReasons> + Send {
        async { StopReasons::new() }
    }
    /// How far the migration of a workload's store is on each node of this zone that runs it.
    fn migration(&self, _workload: &WorkloadName) -> impl Future<Output = Vec<MigrationView>> + Send {
        async { Vec::new() }
    }
    /// Every secret that is known, deleted ones among them.
    fn secrets(&self) -> impl Future<Output = Vec<SecretView>> + Send {
        async { Vec::new() }
    }
    /// Takes a secret in; returns once it is durable here.
    fn set_secret(&self, _secret: SetSecret) -> impl Future<Output = Result<(), ApiError>> + Send {
        async { Err(ApiError::refused("this node keeps no secrets")) }
    }
    /// Why a slot is where it is, or nowhere.
    fn why(&self, workload: &WorkloadName, slot: u32) -> impl Future<Output = Option<Why>> + Send;
    /// What a specification would change if it were handed in.
    fn plan(&self, workload: &WorkloadName, spec: WorkloadSpec) -> impl Future<Output = Option<Plan>> + Send;
    /// The specification of a workload that holds, as its bytes.
    fn spec(&self, workload: &WorkloadName) -> impl Future<Output = Option<Vec<u8>>> + Send;
    /// Takes a signed record in; returns once it is durable here.
    fn submit(&self, record: Vec<u8>) -> impl Future<Output = Result<(), ApiError>> + Send;
    /// A job with all its ends, or all jobs without.
    fn jobs(&self, job: Option<&WorkloadName>) -> impl Future<Output = Vec<JobView>> + Send;
    /// The ticket of a job, as its operator signed it.
    fn job_ticket(&self, job: &WorkloadName) -> impl Future<Output = Option<Bytes>> + Send;
    /// What the tasks of a job's lot left behind: a pack of outputs. Either this or
    /// [`output_in_pieces`](Self::output_in_pieces) is implemented, and the other one follows.
    fn output(&self, job: &WorkloadName, lot: u32) -> impl Future<Output = Result<Bytes, ApiError>> + Send {
        async move {
            let pieces = self.output_in_pieces(job, lot).await?.pieces;
            let whole: Result<Vec<Bytes>, io::Error> = pieces.try_collect().await;
            whole.map(|pieces| pieces.concat().into()).map_err(|e| ApiError::internal(e.to_string()))
        }
    }
    /// The same a piece at a time: it may be larger than memory.
    fn output_in_pieces(
        &self,
        job: &WorkloadName,
        lot: u32,
    ) -> impl Future<Output = Result<Pieces, ApiError>> + Send {
        async move { self.output(job, lot).await.map(Pieces::from) }
    }
    /// Keeps a component, to be fetched by others.
    fn add_blob(&self, bytes: Bytes) -> impl Future<Output = Result<Hash, ApiError>> + Send;
    /// Makes a join ticket.
    fn create_ticket(
        &self,
        uses: u32,
        ttl: Duration,
    ) -> impl Future<Output = Result<String, ApiError>> + Send;
    /// Calls an exported function, wherever a replica runs.
    fn call(&self, request: CallRequest) -> impl Future<Output = Result<CallResponse, ApiError>> + Send;
    /// The last lines, and those that follow. Either this or [`log_entries`](Self::log_entries) is
    /// implemented, and the other one follows.
    fn logs(&self, workload: Option<&WorkloadName>) -> (Vec<LogLine>, broadcast::Receiver<LogLine>) {
        let (last, follows) = self.log_entries(workload);
        (last.into_iter().map(|entry| entry.line).collect(), mapped(follows, |entry| entry.line))
    }
    /// The same with what tells the bytes that guests wrote.
    fn log_entries(&self, workload: Option<&WorkloadName>) -> (Vec<LogEntry>, broadcast::Receiver<LogEntry>) {
        let (last, follows) = self.logs(workload);
        (last.into_iter().map(LogEntry::from).collect(), mapped(follows, LogEntry::from))
    }
    /// The last events, and those that follow.
    fn events(&self) -> (Vec<Event>, broadcast::Receiver<Event>);
    /// What the other nodes that hold replicas of a workload say about it.
    fn elsewhere(
        &self,
        what: Source,
        workload: &WorkloadName,
        follow: bool,
    ) -> impl Future<Output = Elsewhere> + Send;
    /// Ends the node in order.
    fn shutdown(&self) -> impl Future<Output = ()> + Send;
}

/// What a listener hears, in another form.
fn mapped<A, B>(mut from: broadcast::Receiver<A>, map: fn(A) -> B) -> broadcast::Receiver<B>
where
    A: Clone + Send + 'static,
    B: Clone + Send + 'static,
{
    let (sender, receiver) = broadcast::channel(MAPPED_MAX);
    tokio::spawn(async move {
        loop {
            match from.recv().await {
                Ok(heard) => {
                    if sender.send(map(heard)).is_err() {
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
