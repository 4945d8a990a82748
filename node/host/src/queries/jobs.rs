//! Queries job coordinators for the status of their jobs over `Admin` streams, and merges the responses. The
//! reported status is the one on which a majority agrees.

use crate::disk::check_free_space;
use crate::inbox::ActorHandle;
use crate::peers::gate::NodeGate;
use crate::peers::query;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use minicbor::{Decode, Encode};
use orbweave_api::ApiError;
use orbweave_api::backend::Pieces;
use orbweave_api::job::{JobState, JobView, LotView, ReceiptView};
use orbweave_core::job::outcome::{Conclusion, JobReport, Receipt, concluded};
use orbweave_core::job::ticket::JobSpec;
use orbweave_core::schedules::open_ticket;
use orbweave_ingress::frame;
use orbweave_model::{Hash, NodeId, WorkloadName};
use orbweave_net::Net;
use orbweave_net::SendStream;
use orbweave_scheduler::rank;
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::{Release, Strict};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// Maximum size of one node's response with its job reports.
pub const RESPONSE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Timeout for one node's response to a job query, after which that node is skipped.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum time for sending a response to the requesting node.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of nodes to query when a job's coordinators are unknown.
const QUERIED_NODES_MAX: usize = 256;

/// The handles needed to query job coordinators.
#[derive(Clone)]
pub struct JobQueries {
    pub actor: ActorHandle,
    pub net: Net,
    pub authorizer: Arc<NodeGate>,
}

/// A node's response to a job query.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub struct JobReports {
    #[n(0)]
    jobs: Vec<JobReport>,
}

/// Sends this node's reports on one job, or on all jobs, to the member that requested them.
pub async fn send_reports(
    handle: &JobQueries,
    send: &mut SendStream,
    job: Option<&WorkloadName>,
) -> io::Result<()> {
    let mut reports = JobReports { jobs: local_reports(handle, job).await };
    let head = loop {
        match frame::head_bytes(&reports, RESPONSE_BYTES_MAX) {
            Some(head) => break head,
            // Omit the oldest jobs. They can still be queried by name.
            None => reports.jobs.truncate(reports.jobs.len() / 2),
        }
    };
    timeout(SEND_TIMEOUT, send.write_all(&head)).await??;
    send.finish()
}

async fn local_reports(handle: &JobQueries, job: Option<&WorkloadName>) -> Vec<JobReport> {
    let job = job.cloned();
    handle.actor.query_node(move |node| node.jobs(job.as_ref())).await.unwrap_or_default()
}

/// A coordinator's report on a job, together with the job's verified ticket (its signed specification).
struct VerifiedReport {
    job_ticket: Record,
    spec: Arc<JobSpec>,
    report: JobReport,
}

/// Verifies that an operator signed the job's ticket and that the report comes from one of the job's
/// coordinators.
fn verify_report(handle: &JobQueries, report: JobReport) -> Option<VerifiedReport> {
    let ticket = open_ticket(&report.ticket, handle.actor.mesh_id(), &Strict).ok()?;
    let spec = JobSpec::of(&ticket).ok().filter(|spec| spec.flaw().is_none())?;
    let is_valid = ticket.id().kind == RecordKind::JOB
        && orbweave_core::scope::is_author_trusted(&handle.authorizer.authority().load(), &ticket)
        && spec.stewards.contains(&report.steward);
    is_valid.then_some(VerifiedReport { job_ticket: ticket, spec, report })
}

/// Collects the reports on one job from its coordinators, or on all jobs from all members.
async fn collect_reports(handle: &JobQueries, job: Option<&WorkloadName>) -> Vec<VerifiedReport> {
    let own = local_reports(handle, job).await;
    let mut all: Vec<VerifiedReport> =
        own.into_iter().filter_map(|report| verify_report(handle, report)).collect();
    let targets: Vec<NodeId> = match all.first().filter(|_| job.is_some()) {
        Some(known) => known.spec.stewards.clone(),
        None => {
            let alive = handle.actor.query_node(orbweave_core::Node::alive).await.unwrap_or_default();
            // Rank nodes as the job's submitter does when it chooses coordinators, so that those are queried
            // first.
            let name = job.map_or("", WorkloadName::as_str);
            rank::placers(name, 0, alive.into_iter(), QUERIED_NODES_MAX)
        }
    };
    let mut known: BTreeSet<NodeId> = [handle.actor.id()].into();
    let query = |node: NodeId| async move {
        let jobs = timeout(QUERY_TIMEOUT, query_job_reports(&handle.net, node, job)).await;
        let mut jobs = jobs.ok().and_then(Result::ok).unwrap_or_default().jobs;
        // A coordinator may report only for itself.
        jobs.retain(|report| report.steward == node);
        jobs
    };
    let mut responses: FuturesUnordered<_> =
        targets.into_iter().filter(|node| known.insert(*node)).map(query).collect();
    // Stop waiting for unresponsive nodes once a majority has reported the job's outcome.
    while !(job.is_some() && are_all_batch_outcomes_known(&all))
        && let Some(reports) = responses.next().await
    {
        all.extend(reports.into_iter().filter_map(|report| verify_report(handle, report)));
        all.retain(|word| job.is_none_or(|job| word.job_ticket.id().key == job.as_str()));
        if job.is_some() {
            let stewards = all.iter().flat_map(|word| word.spec.stewards.iter().copied());
            responses.extend(stewards.filter(|node| known.insert(*node)).map(query));
        }
    }
    all
}

/// Returns whether these reports on one job determine the outcome of all its batches.
fn are_all_batch_outcomes_known(verified: &[VerifiedReport]) -> bool {
    let Some(first) = verified.first() else { return false };
    let identity = |entry: &VerifiedReport| entry.spec.identity(&entry.job_ticket.id().author);
    let same = verified.iter().filter(|entry| identity(entry) == identity(first));
    let reports: Vec<JobReport> = same.map(|entry| entry.report.clone()).collect();
    concluded(&first.spec, &reports).len() as u64 == u64::from(first.spec.lots())
}

/// Returns the newest ticket (signed specification) of a job that any of its coordinators has.
pub async fn newest_ticket(handle: &JobQueries, job: &WorkloadName) -> Option<Bytes> {
    let newest = collect_reports(handle, Some(job))
        .await
        .into_iter()
        .map(|verified| verified.job_ticket)
        .max_by_key(Record::hlc)?;
    Some(newest.bytes().to_vec().into())
}

/// Returns the status of jobs as agreed by a majority of their coordinators. If `job` is given, returns that
/// job with the results of its batches; otherwise returns all jobs without batch results.
pub async fn query_job_statuses(handle: &JobQueries, job: Option<&WorkloadName>) -> Vec<JobView> {
    // Two jobs can have the same name if they were submitted concurrently.
    let mut by_job: BTreeMap<Hash, Vec<VerifiedReport>> = BTreeMap::new();
    for verified in collect_reports(handle, job).await {
        by_job.entry(verified.spec.identity(&verified.job_ticket.id().author)).or_default().push(verified);
    }
    let views = by_job.into_values().filter_map(|words| job_view(handle, words, job.is_some()));
    let mut views: Vec<JobView> = views.collect();
    views.sort_by_key(|job| (job.answering, job.created_ms));
    views
}

/// Returns the output of the tasks of one batch, fetching it from other nodes first if necessary.
pub async fn batch_output(handle: &JobQueries, job: &WorkloadName, lot: u32) -> Result<Pieces, ApiError> {
    let known = query_job_statuses(handle, Some(job)).await.pop();
    let known = known.ok_or_else(|| ApiError::not_found(format!("there is no job named {job}")))?;
    let end = known.ends.into_iter().find(|end| end.lot == lot);
    let receipt = end
        .and_then(|end| end.receipt)
        .ok_or_else(|| ApiError::not_found(format!("batch {lot} of the job {job} has no output yet")))?;
    let (net, hash, bytes) = (&handle.net, receipt.output, receipt.bytes);
    if !net.has_blob(hash).await.map_err(|e| ApiError::internal(e.to_string()))? {
        check_free_space(&handle.authorizer.large_files(), bytes)?;
        // The output must not cross a radio link again.
        let worker = receipt.worker;
        let is_scheduled = handle.actor.query_node(move |node| node.is_scheduled(worker)).await;
        let mut providers = Vec::from_iter((is_scheduled != Some(true)).then_some(worker));
        providers.extend(known.stewards);
        let fetched = net.fetch_blob(hash, bytes, &providers).await;
        fetched.map_err(|e| ApiError::unavailable(e.to_string()))?;
    }
    Ok(Pieces { bytes, pieces: net.blob_in_pieces(hash, 0..bytes).boxed() })
}

fn job_view(handle: &JobQueries, verified: Vec<VerifiedReport>, with_results: bool) -> Option<JobView> {
    // Use the newest ticket, because a cancellation is a later ticket.
    let newest = verified.iter().max_by_key(|entry| entry.job_ticket.hlc())?;
    let (ticket, spec) = (newest.job_ticket.clone(), Arc::clone(&newest.spec));
    let name: WorkloadName = ticket.id().key.parse().ok()?;
    let first_ms = verified.iter().map(|entry| entry.job_ticket.hlc().wall.0).min()?;
    let reports: Vec<JobReport> = verified.into_iter().map(|entry| entry.report).collect();
    let mut ends = concluded(&spec, &reports);
    ends.retain(|lot, _| *lot < spec.lots());
    // A job also counts as cancelled if none of the responding coordinators has the cancelling ticket.
    let is_cancelled = spec.cancelled || ends.values().any(|end| *end == Conclusion::Cancelled);
    let ends: Vec<LotView> =
        ends.into_iter().map(|(lot, end)| batch_view(handle, &name, &spec, lot, end)).collect();
    let answering = reports.iter().map(|report| report.steward).collect::<BTreeSet<_>>().len();
    let failed = ends.iter().map(LotView::failed).sum();
    let is_indeterminate = ends.iter().any(|lot| lot.receipt.is_none() && !lot.not_run);
    let state = if ends.len() < spec.lots() as usize {
        if answering < spec.majority() { JobState::Indeterminate } else { JobState::Running }
    } else if is_indeterminate {
        if is_cancelled { JobState::Cancelled } else { JobState::Indeterminate }
    } else if failed > 0 {
        JobState::Failed
    } else {
        JobState::Succeeded
    };
    let is_finished = ends.len() == spec.lots() as usize;
    Some(JobView {
        state,
        tasks: spec.tasks,
        tasks_over: ends.iter().map(|lot| lot.tasks.1 - lot.tasks.0).sum(),
        tasks_ran: ends.iter().filter(|lot| lot.receipt.is_some()).map(|lot| lot.tasks.1 - lot.tasks.0).sum(),
        tasks_failed: failed,
        lots: spec.lots(),
        lots_running: reports.iter().map(|report| report.running.len() as u32).max().unwrap_or(0),
        stewards: spec.stewards.clone(),
        answering: answering as u32,
        note: reports.into_iter().find_map(|report| report.waits).filter(|_| !is_finished),
        component: Release::read(&spec.release, &Strict).ok()?.blake3,
        operator: ticket.id().author,
        created_ms: first_ms,
        deadline_ms: spec.deadline.0,
        ends: if with_results { ends } else { Vec::new() },
        name,
    })
}

fn batch_view(
    handle: &JobQueries,
    name: &WorkloadName,
    spec: &JobSpec,
    lot: u32,
    end: Conclusion,
) -> LotView {
    let tasks = spec.tasks_of(lot);
    let not_run = matches!(end, Conclusion::NotRun(_));
    let (receipt, why) = match end {
        Conclusion::Ran(bytes) => match Receipt::open(&bytes, handle.actor.mesh_id(), name, &Strict) {
            Ok((worker, receipt)) => {
                let Receipt { output, failed, took_ms, .. } = receipt;
                let failed = failed.min(tasks.len() as u32);
                (Some(ReceiptView { worker, output: output.hash, bytes: output.size, failed, took_ms }), None)
            }
            Err(error) => (None, Some(error.to_string())),
        },
        Conclusion::Cancelled => (None, Some("the job was cancelled".to_owned())),
        Conclusion::GivenUp(why) | Conclusion::NotRun(why) => (None, Some(why)),
    };
    LotView { lot, tasks: (tasks.start, tasks.end), receipt, why, not_run }
}

/// Queries a node for its report on one job, or on all jobs that it coordinates.
async fn query_job_reports(net: &Net, node: NodeId, job: Option<&WorkloadName>) -> io::Result<JobReports> {
    let mut recv = query::send_query(net, node, if job.is_some() { 3 } else { 4 }, job).await?;
    frame::read_sole_head("a job coordinator's report", &mut recv, RESPONSE_BYTES_MAX).await
}
