//! What stewards say of their jobs, asked of them over streams of kind `Admin`, and put
//! together: what is reported is what most of them say alike.

use crate::disk::room_for;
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

/// What one node says of its jobs, in all.
pub const ANSWER_BYTES_MAX: usize = 16 * 1024 * 1024;
/// A node that has not answered by then is passed over.
const PATIENCE: Duration = Duration::from_secs(3);
/// Whoever asked has taken the answer by then.
const SENT_WITHIN: Duration = Duration::from_secs(10);
/// Nodes that are asked where nobody knows the stewards.
const NODES_MAX: usize = 256;

/// Queries the coordinators of jobs.
#[derive(Clone)]
pub struct JobQueries {
    pub actor: ActorHandle,
    pub net: Net,
    pub gate: Arc<NodeGate>,
}

/// A node's answer.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub struct JobReports {
    #[n(0)]
    jobs: Vec<JobReport>,
}

/// Tells a member what this node has of one job, or of all.
pub async fn answer(
    handle: &JobQueries,
    send: &mut SendStream,
    job: Option<&WorkloadName>,
) -> io::Result<()> {
    let mut reports = JobReports { jobs: own(handle, job).await };
    let head = loop {
        match frame::head_bytes(&reports, ANSWER_BYTES_MAX) {
            Some(head) => break head,
            // The oldest are left out: who wants one of them asks for it.
            None => reports.jobs.truncate(reports.jobs.len() / 2),
        }
    };
    timeout(SENT_WITHIN, send.write_all(&head)).await??;
    send.finish()
}

async fn own(handle: &JobQueries, job: Option<&WorkloadName>) -> Vec<JobReport> {
    let job = job.cloned();
    handle.actor.ask(move |node| node.jobs(job.as_ref())).await.unwrap_or_default()
}

/// A steward's word on a job, of which the ticket is good.
struct Word {
    ticket: Record,
    spec: Arc<JobSpec>,
    report: JobReport,
}

/// What a steward says, if an operator signed the job and it is a steward of it.
fn word(handle: &JobQueries, report: JobReport) -> Option<Word> {
    let ticket = Record::open(&report.ticket, handle.actor.mesh(), &Strict).ok()?;
    let spec = JobSpec::of(&ticket).ok().filter(|spec| spec.flaw().is_none())?;
    let is_good = ticket.id().kind == RecordKind::JOB
        && handle.gate.was_operator(&ticket.id().author)
        && spec.stewards.contains(&report.steward);
    is_good.then_some(Word { ticket, spec, report })
}

/// What the stewards of one job say, or all members of their jobs.
async fn words(handle: &JobQueries, job: Option<&WorkloadName>) -> Vec<Word> {
    let own = own(handle, job).await;
    let mut all: Vec<Word> = own.into_iter().filter_map(|report| word(handle, report)).collect();
    let asked: Vec<NodeId> = match all.first().filter(|_| job.is_some()) {
        Some(known) => known.spec.stewards.clone(),
        None => {
            let alive = handle.actor.ask(orbweave_core::Node::alive).await.unwrap_or_default();
            // As whoever hands a job in chooses its stewards: these are asked first.
            let name = job.map_or("", WorkloadName::as_str);
            rank::placers(name, 0, alive.into_iter(), NODES_MAX)
        }
    };
    let mut known: BTreeSet<NodeId> = [handle.actor.id()].into();
    let ask = |node: NodeId| async move {
        let jobs = timeout(PATIENCE, ask_jobs(&handle.net, node, job)).await;
        let mut jobs = jobs.ok().and_then(Result::ok).unwrap_or_default().jobs;
        // Another steward's word is for that one to give.
        jobs.retain(|report| report.steward == node);
        jobs
    };
    let mut answers: FuturesUnordered<_> =
        asked.into_iter().filter(|node| known.insert(*node)).map(ask).collect();
    // Who is silent need not be waited for once most have said how the job ended.
    while !(job.is_some() && is_over(&all))
        && let Some(reports) = answers.next().await
    {
        all.extend(reports.into_iter().filter_map(|report| word(handle, report)));
        all.retain(|word| job.is_none_or(|job| word.ticket.id().key == job.as_str()));
        if job.is_some() {
            let stewards = all.iter().flat_map(|word| word.spec.stewards.iter().copied());
            answers.extend(stewards.filter(|node| known.insert(*node)).map(ask));
        }
    }
    all
}

/// Whether these words on one job say how each of its lots ended.
fn is_over(words: &[Word]) -> bool {
    let Some(first) = words.first() else { return false };
    let identity = |word: &Word| word.spec.identity(&word.ticket.id().author);
    let same = words.iter().filter(|word| identity(word) == identity(first));
    let reports: Vec<JobReport> = same.map(|word| word.report.clone()).collect();
    concluded(&first.spec, &reports).len() as u64 == u64::from(first.spec.lots())
}

/// A job's ticket, the newest that a steward has.
pub async fn ticket(handle: &JobQueries, job: &WorkloadName) -> Option<Bytes> {
    let newest =
        words(handle, Some(job)).await.into_iter().map(|word| word.ticket).max_by_key(Record::hlc)?;
    Some(newest.bytes().to_vec().into())
}

/// Jobs as most of their stewards agree: one, with all its ends, or all without.
pub async fn jobs(handle: &JobQueries, job: Option<&WorkloadName>) -> Vec<JobView> {
    // Two jobs may have one name where two people handed them in at the same moment.
    let mut by_job: BTreeMap<Hash, Vec<Word>> = BTreeMap::new();
    for word in words(handle, job).await {
        by_job.entry(word.spec.identity(&word.ticket.id().author)).or_default().push(word);
    }
    let views = by_job.into_values().filter_map(|words| view(handle, words, job.is_some()));
    let mut views: Vec<JobView> = views.collect();
    views.sort_by_key(|job| (job.answering, job.created_ms));
    views
}

/// What the tasks of a job's lot left behind, brought here first where it is not.
pub async fn output(handle: &JobQueries, job: &WorkloadName, lot: u32) -> Result<Pieces, ApiError> {
    let known = jobs(handle, Some(job)).await.pop();
    let known = known.ok_or_else(|| ApiError::not_found(format!("no job is called {job}")))?;
    let end = known.ends.into_iter().find(|end| end.lot == lot);
    let receipt = end
        .and_then(|end| end.receipt)
        .ok_or_else(|| ApiError::not_found(format!("lot {lot} of {job} has left nothing behind, so far")))?;
    let (net, hash, bytes) = (&handle.net, receipt.output, receipt.bytes);
    if !net.has_blob(hash).await.map_err(|e| ApiError::internal(e.to_string()))? {
        room_for(&handle.gate.large_files(), bytes)?;
        let mut providers = vec![receipt.worker];
        providers.extend(known.stewards);
        let fetched = net.fetch_blob(hash, bytes, &providers).await;
        fetched.map_err(|e| ApiError::unavailable(e.to_string()))?;
    }
    Ok(Pieces { bytes, pieces: net.blob_in_pieces(hash, 0..bytes).boxed() })
}

fn view(handle: &JobQueries, words: Vec<Word>, with_ends: bool) -> Option<JobView> {
    // The newest ticket: one that calls it off comes later.
    let newest = words.iter().max_by_key(|word| word.ticket.hlc())?;
    let (ticket, spec) = (newest.ticket.clone(), Arc::clone(&newest.spec));
    let name: WorkloadName = ticket.id().key.parse().ok()?;
    let first_ms = words.iter().map(|word| word.ticket.hlc().wall.0).min()?;
    let reports: Vec<JobReport> = words.into_iter().map(|word| word.report).collect();
    let mut ends = concluded(&spec, &reports);
    ends.retain(|lot, _| *lot < spec.lots());
    // Also where nobody who answered has the ticket that says so.
    let is_cancelled = spec.cancelled || ends.values().any(|end| *end == Conclusion::Cancelled);
    let ends: Vec<LotView> =
        ends.into_iter().map(|(lot, end)| lot_view(handle, &name, &spec, lot, end)).collect();
    let answering = reports.iter().map(|report| report.steward).collect::<BTreeSet<_>>().len();
    let failed = ends.iter().map(LotView::failed).sum();
    let is_unclear = ends.iter().any(|lot| lot.receipt.is_none() && !lot.not_run);
    let state = if ends.len() < spec.lots() as usize {
        if answering < spec.majority() { JobState::Indeterminate } else { JobState::Running }
    } else if is_unclear {
        if is_cancelled { JobState::Cancelled } else { JobState::Indeterminate }
    } else if failed > 0 {
        JobState::Failed
    } else {
        JobState::Succeeded
    };
    let is_over = ends.len() == spec.lots() as usize;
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
        note: reports.into_iter().find_map(|report| report.waits).filter(|_| !is_over),
        component: Release::read(&spec.release, &Strict).ok()?.blake3,
        operator: ticket.id().author,
        created_ms: first_ms,
        deadline_ms: spec.deadline.0,
        ends: if with_ends { ends } else { Vec::new() },
        name,
    })
}

fn lot_view(handle: &JobQueries, name: &WorkloadName, spec: &JobSpec, lot: u32, end: Conclusion) -> LotView {
    let tasks = spec.tasks_of(lot);
    let not_run = matches!(end, Conclusion::NotRun(_));
    let (receipt, why) = match end {
        Conclusion::Ran(bytes) => match Receipt::open(&bytes, handle.actor.mesh(), name, &Strict) {
            Ok((worker, receipt)) => {
                let Receipt { output, failed, took_ms, .. } = receipt;
                let failed = failed.min(tasks.len() as u32);
                (Some(ReceiptView { worker, output: output.hash, bytes: output.size, failed, took_ms }), None)
            }
            Err(error) => (None, Some(error.to_string())),
        },
        Conclusion::Cancelled => (None, Some("it was called off".to_owned())),
        Conclusion::GivenUp(why) | Conclusion::NotRun(why) => (None, Some(why)),
    };
    LotView { lot, tasks: (tasks.start, tasks.end), receipt, why, not_run }
}

/// What a node has of one job, or of all that it looks after.
async fn ask_jobs(net: &Net, node: NodeId, job: Option<&WorkloadName>) -> io::Result<JobReports> {
    let mut recv = query::question(net, node, if job.is_some() { 3 } else { 4 }, job).await?;
    frame::read_sole_head("what a steward says", &mut recv, ANSWER_BYTES_MAX).await
}
