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
use orbweave_core::copies::FinishedJob;
use orbweave_core::job::outcome::{Conclusion, JobReport, Receipt, concluded};
use orbweave_core::job::ticket::JobSpec;
use orbweave_core::schedules::open_ticket;
use orbweave_ingress::frame;
use orbweave_model::{Hash, NodeId, WorkloadName};
use orbweave_net::{Net, SendStream};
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
/// Maximum number of nodes that are tried for a spare copy of an output.
const SPARE_PROVIDERS_MAX: usize = 16;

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
    /// Finished jobs that can be read without their coordinators.
    #[n(1)]
    copies: Option<Vec<FinishedJob>>,
}

/// Sends this node's reports on one job, or on all jobs, to the member that requested them.
pub async fn send_reports(
    handle: &JobQueries,
    send: &mut SendStream,
    job: Option<&WorkloadName>,
) -> io::Result<()> {
    let mut reports = local_reports(handle, job).await;
    let head = loop {
        match frame::head_bytes(&reports, RESPONSE_BYTES_MAX) {
            Some(head) => break head,
            // Omit the oldest jobs. They can still be queried by name.
            None => {
                reports.jobs.truncate(reports.jobs.len() / 2);
                reports.copies.iter_mut().for_each(|copies| copies.truncate(copies.len() / 2));
            }
        }
    };
    timeout(SEND_TIMEOUT, send.write_all(&head)).await??;
    send.finish()
}

async fn local_reports(handle: &JobQueries, job: Option<&WorkloadName>) -> JobReports {
    let job = job.cloned();
    let read = move |node: &orbweave_core::Node| JobReports {
        jobs: node.jobs(job.as_ref()),
        copies: Some(node.finished_job_copies(job.as_ref())).filter(|copies| !copies.is_empty()),
    };
    handle.actor.query_node(read).await.unwrap_or_default()
}

/// A coordinator's report on a job, together with the job's verified ticket (its signed specification).
struct VerifiedReport {
    job_ticket: Record,
    spec: Arc<JobSpec>,
    report: JobReport,
    /// Whether `report` is a copy of the final results, rather than the state of one coordinator.
    is_copy: bool,
}

/// Returns the reports of one node whose ticket an operator has signed. A coordinator reports only for itself.
fn verify_reports(
    handle: &JobQueries,
    node: NodeId,
    JobReports { jobs, copies }: JobReports,
) -> Vec<VerifiedReport> {
    let mesh = handle.actor.mesh_id();
    let own = jobs.into_iter().filter_map(|report| {
        let job_ticket = open_ticket(&report.ticket, mesh, &Strict).ok()?;
        let spec = JobSpec::of(&job_ticket).ok().filter(|spec| spec.flaw().is_none())?;
        let is_valid = job_ticket.id().kind == RecordKind::JOB
            && report.steward == node
            && spec.stewards.contains(&node);
        is_valid.then_some(VerifiedReport { job_ticket, spec, report, is_copy: false })
    });
    let copies = copies.into_iter().flatten().filter_map(|copy| {
        let (job_ticket, spec) = copy.open(mesh, &Strict)?;
        let report = JobReport {
            steward: node,
            ticket: copy.ticket,
            lots: copy.batches,
            running: Vec::new(),
            waits: None,
        };
        Some(VerifiedReport { job_ticket, spec, report, is_copy: true })
    });
    let authority = handle.authorizer.authority().load();
    own.chain(copies)
        .filter(|of| orbweave_core::scope::is_author_trusted(&authority, &of.job_ticket))
        .collect()
}

/// Returns the reports of coordinators, without the copies.
fn coordinator_reports<'a>(verified: impl IntoIterator<Item = &'a VerifiedReport>) -> Vec<JobReport> {
    verified.into_iter().filter(|entry| !entry.is_copy).map(|entry| entry.report.clone()).collect()
}

/// Collects the reports on one job from its coordinators, or on all jobs from all members.
async fn collect_reports(handle: &JobQueries, job: Option<&WorkloadName>) -> Vec<VerifiedReport> {
    let mut all = verify_reports(handle, handle.actor.id(), local_reports(handle, job).await);
    let alive = handle.actor.query_node(orbweave_core::Node::alive).await.unwrap_or_default();
    let has_majority =
        |spec: &JobSpec| spec.stewards.iter().filter(|node| alive.contains(node)).count() >= spec.majority();
    let targets: Vec<NodeId> = match all.first().filter(|known| job.is_some() && has_majority(&known.spec)) {
        Some(known) => known.spec.stewards.clone(),
        // Rank nodes as the job's submitter does when it chooses coordinators, so that those are queried first.
        None => {
            rank::placers(job.map_or("", WorkloadName::as_str), 0, alive.iter().copied(), QUERIED_NODES_MAX)
        }
    };
    let mut known: BTreeSet<NodeId> = [handle.actor.id()].into();
    let query = |node: NodeId| async move {
        let reports = timeout(QUERY_TIMEOUT, query_job_reports(&handle.net, node, job)).await;
        verify_reports(handle, node, reports.ok().and_then(Result::ok).unwrap_or_default())
    };
    let mut responses: FuturesUnordered<_> =
        targets.into_iter().filter(|node| known.insert(*node)).map(query).collect();
    // Stop waiting for unresponsive nodes once a majority has reported the job's outcome, or cannot.
    let is_settled = |all: &[VerifiedReport]| {
        are_all_batch_outcomes_known(all)
            || all.iter().any(|entry| entry.is_copy && !has_majority(&entry.spec))
    };
    while !(job.is_some() && is_settled(&all))
        && let Some(reports) = responses.next().await
    {
        all.extend(reports);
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
    concluded(&first.spec, &coordinator_reports(same)).len() as u64 == u64::from(first.spec.lots())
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
        // Any other member may have a spare copy, most likely the best-ranked ones.
        let others: Vec<NodeId> = net.peers().into_iter().filter(|peer| !providers.contains(peer)).collect();
        providers.extend(rank::placers(job.as_str(), 0, others.into_iter(), SPARE_PROVIDERS_MAX));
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
    let reports = coordinator_reports(&verified);
    let mut ends = concluded(&spec, &reports);
    // A copy, which one coordinator has signed, counts only where no majority has reported a result.
    for batch in
        verified.into_iter().find(|entry| entry.is_copy).into_iter().flat_map(|copy| copy.report.lots)
    {
        ends.entry(batch.lot).or_insert(batch.conclusion);
    }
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
