//! `job`: runs components to completion, and shows their status and output.

mod files;
pub(crate) mod input;
pub(crate) mod json;
pub(crate) mod submit;
pub(crate) mod task_output;

use crate::args::{JobCancelArgs, JobCommand, JobFilesArgs, JobGetArgs, JobLogsArgs, ListArgs};
use crate::client::interrupt::run_until_interrupted;
use crate::client::naming::job_not_found_error;
use crate::output::{self, Format, TextColour, cell, format_table};
use crate::signing;
use http::StatusCode;
use indicatif::{ProgressBar, ProgressStyle};
use orbweave_api::job::{JobState, JobView, LotView};
use orbweave_api::types::{NodeState, NodeView, Status};
use orbweave_api::{ApiError, Client, ClientError};
use orbweave_core::job::ticket::{JobOptions, JobSpec};
use orbweave_core::schedules::open_ticket;
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_model::{Backoff, Hlc, NodeId, Wall, WorkloadName, limit};
use orbweave_state::record::{Record, RecordKind};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use task_output::print_task_outputs;

/// Initial and maximum interval between polls of a job's coordinators.
const JOB_POLL_BACKOFF: Backoff =
    Backoff { initial_delay: Duration::from_millis(50), max_delay: Duration::from_secs(1) };
/// Maximum time that the command keeps waiting for a job while a majority of the job's coordinators is
/// unreachable.
const COORDINATORS_UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Exit code for a job that did not succeed.
const EXIT_JOB_FAILED: u8 = 1;

/// Runs a `job` subcommand.
pub async fn run(client: &Client, dir: &StateDir, command: JobCommand) -> Result<(), Failure> {
    match command {
        JobCommand::Run(args) => submit::run(client, dir, *args).await,
        JobCommand::Ls(args) => list_jobs(client, args).await,
        JobCommand::Get(args) => show_job(client, args).await,
        JobCommand::Logs(args) => print_job_output(client, args).await,
        JobCommand::Cancel(args) => cancel_job(client, dir, args).await,
        JobCommand::Files(args) => list_or_save_files(client, args).await,
    }
}

async fn list_or_save_files(client: &Client, args: JobFilesArgs) -> Result<(), Failure> {
    let job = fetch_job(client, &args.name).await?;
    ensure_task_exists(&job, args.task)?;
    let files = files::fetch(client, &job, args.task, args.save_to.as_deref()).await?;
    if args.save_to.is_none() || args.output.format == Format::Json {
        files::print(&files, args.output.format)?;
    }
    ensure_output_is_complete(&job, args.task)
}

/// Waits for a job to finish, and prints its result. Saves its files if `save_to` is given.
pub(crate) async fn wait_and_print_job_result(
    client: &Client,
    name: &WorkloadName,
    format: Format,
    save_to: Option<&Path>,
) -> Result<(), Failure> {
    let job = wait_until_finished(client, name).await?;
    let printed = match format {
        Format::Json => json::print_job_json(client, &job).await,
        Format::Text => print_task_outputs(client, &job, None).await,
    };
    // The files are saved even if the reader of the output has left.
    if save_to.is_some() {
        files::fetch(client, &job, None, save_to).await?;
    }
    printed?;
    ensure_job_succeeded(&job)
}

pub(crate) async fn fetch_job_ticket(
    client: &Client,
    status: &Status,
    name: &WorkloadName,
) -> Result<(Record, Arc<JobSpec>), Failure> {
    let ticket = client.get_bytes(&format!("/v1/jobs/{name}/ticket")).await?;
    let ticket = open_ticket(&ticket, status.mesh, &orbweave_trust::Strict).map_err(Failure::new)?;
    let spec = JobSpec::of(&ticket).map_err(Failure::new)?;
    Ok((ticket, spec))
}

pub(crate) async fn submit_job_ticket(
    client: &Client,
    operator: &orbweave_trust::SecretKey,
    status: &Status,
    name: &WorkloadName,
    (spec, options): (&JobSpec, &JobOptions),
) -> Result<(), Failure> {
    let (hlc, body) = (Hlc { wall: Wall(output::now_ms()), count: 0 }, spec.encode_with(options));
    let ticket = Record::sign(operator, status.mesh, RecordKind::JOB, name.as_str(), hlc, body);
    if ticket.len() > limit::RECORD_BYTES_MAX {
        let (size, max) = (ticket.len(), limit::RECORD_BYTES_MAX);
        return Err(Failure::new(format!(
            "the job's specification is {size} bytes, which exceeds the limit of {max}"
        ))
        .fix("shorten the job's arguments and environment variables, or pass them as input"));
    }
    client.post_bytes("/v1/records", ticket.into()).await?;
    Ok(())
}

/// Waits until all batches of a job have finished, and shows the progress.
pub(crate) async fn wait_until_finished(client: &Client, name: &WorkloadName) -> Result<JobView, Failure> {
    let hint = || {
        format!(
            "{name} keeps running: see `orbweave job get {name}`, or stop it with `orbweave job cancel \
             {name}`"
        )
    };
    run_until_interrupted(poll_until_finished(client, name), hint).await
}

async fn poll_until_finished(client: &Client, name: &WorkloadName) -> Result<JobView, Failure> {
    // The bar is drawn on standard error, and only if that is a terminal.
    let bar = ProgressBar::new(1);
    if let Ok(style) =
        ProgressStyle::with_template("{bar:30} {pos}/{len} tasks {msg} ({elapsed}, {eta} left)")
    {
        bar.set_style(style);
    }
    let (mut interval, mut last_known, mut note) = (JOB_POLL_BACKOFF.initial_delay, Instant::now(), None);
    loop {
        let found = match send_job_query(client, name).await {
            Ok(found) => found,
            // The node may be restarting, and the job continues without it.
            Err(e) if e.is_away() && last_known.elapsed() <= COORDINATORS_UNREACHABLE_TIMEOUT => None,
            Err(e) => {
                bar.finish_and_clear();
                let hint = format!(
                    "{name} keeps running without this node: `orbweave job get {name}` shows its \
                         progress"
                );
                return Err(if e.is_away() { Failure::from(e).fix(hint) } else { e.into() });
            }
        };
        // The job may be temporarily unknown to all reachable nodes.
        let Some(job) = found else {
            if last_known.elapsed() > COORDINATORS_UNREACHABLE_TIMEOUT {
                bar.finish_and_clear();
                return Err(job_not_found_error(client, name).await);
            }
            tokio::time::sleep(JOB_POLL_BACKOFF.max_delay).await;
            continue;
        };
        bar.set_length(job.tasks.into());
        bar.set_position(job.tasks_over.into());
        if job.tasks_failed > 0 {
            bar.set_message(format!("{} failed", job.tasks_failed));
        }
        if job.tasks_over == job.tasks {
            bar.finish_and_clear();
            return Ok(job);
        }
        if job.state != JobState::Indeterminate {
            last_known = Instant::now();
        } else if last_known.elapsed() > COORDINATORS_UNREACHABLE_TIMEOUT {
            bar.finish_and_clear();
            return Ok(job);
        }
        if job.note.is_some() && job.note != note {
            note = job.note.clone();
            bar.suspend(|| print_waiting_note(&job));
        }
        tokio::time::sleep(interval).await;
        interval = JOB_POLL_BACKOFF.next_delay(interval);
    }
}

fn print_waiting_note(job: &JobView) {
    if let Some(note) = &job.note {
        output::note(&format!("waiting: {}", output::sanitise_for_terminal(note)));
    }
}

pub(crate) async fn find_job(client: &Client, name: &WorkloadName) -> Result<Option<JobView>, Failure> {
    Ok(send_job_query(client, name).await?)
}

async fn send_job_query(client: &Client, name: &WorkloadName) -> Result<Option<JobView>, ClientError> {
    match client.get(&format!("/v1/jobs/{name}")).await {
        Err(ClientError::Refused(ApiError { status: StatusCode::NOT_FOUND, .. })) => Ok(None),
        result => result.map(Some),
    }
}

pub(crate) async fn fetch_job(client: &Client, name: &WorkloadName) -> Result<JobView, Failure> {
    match find_job(client, name).await? {
        Some(job) => Ok(job),
        None => Err(job_not_found_error(client, name).await),
    }
}

/// Returns an error, with its exit code, if the job failed, was cancelled or is indeterminate.
pub(crate) fn ensure_job_succeeded(job: &JobView) -> Result<(), Failure> {
    let name = &job.name;
    let failure = match job.state {
        JobState::Succeeded | JobState::Running => return Ok(()),
        JobState::Failed => {
            Failure::new(format!("{} of {} tasks of {name} failed", job.tasks_failed, job.tasks))
        }
        JobState::Cancelled => Failure::new(format!("{name} was cancelled")),
        JobState::Indeterminate => Failure::new(format!("it is unknown whether some tasks of {name} ran"))
            .fix(format!("see `orbweave job get {name}`")),
    };
    Err(failure.code(EXIT_JOB_FAILED))
}

async fn list_jobs(client: &Client, args: ListArgs) -> Result<(), Failure> {
    let mut jobs: Vec<JobView> = client.get("/v1/jobs").await?;
    jobs.sort_by_key(|job| std::cmp::Reverse(job.created_ms));
    match args.output.format {
        Format::Json => output::print_json(&jobs),
        Format::Text if jobs.is_empty() => {
            output::note("No jobs in this mesh; run one with `orbweave job run COMPONENT`");
            Ok(())
        }
        Format::Text => output::print(&format_job_table(&jobs, output::now_ms())),
    }
}

fn format_job_table(jobs: &[JobView], now: u64) -> String {
    let row = |job: &JobView| {
        vec![
            cell(job.name.as_str(), None),
            cell(format!("{:?}", job.state), Some(job_state_colour(job.state))),
            cell(format!("{}/{}", job.tasks_ran, job.tasks), None),
            cell(job.tasks_failed.to_string(), (job.tasks_failed > 0).then_some(TextColour::Red)),
            cell(format!("{}/{}", job.answering, job.stewards.len()), None),
            cell(output::age(now.saturating_sub(job.created_ms)), None),
        ]
    };
    format_table(&["NAME", "STATE", "RAN", "FAILED", "STEWARDS", "AGE"], jobs.iter().map(row).collect())
}

fn job_state_colour(state: JobState) -> TextColour {
    match state {
        JobState::Succeeded => TextColour::Green,
        JobState::Running | JobState::Indeterminate => TextColour::Yellow,
        JobState::Failed => TextColour::Red,
        JobState::Cancelled => TextColour::Dim,
    }
}

async fn show_job(client: &Client, args: JobGetArgs) -> Result<(), Failure> {
    let job = fetch_job(client, &args.name).await?;
    if args.output.format == Format::Json {
        return output::print_json(&job);
    }
    output::print(&format_job_table(std::slice::from_ref(&job), output::now_ms()))?;
    print_waiting_note(&job);
    let nodes: Vec<NodeView> = client.get("/v1/nodes").await?;
    let unreachable = unreachable_coordinators(&job.stewards, &nodes);
    if !unreachable.is_empty() && job.state == JobState::Indeterminate {
        output::note(&format!(
            "the job's results may be out of date: this node cannot reach {}, where the job's progress is \
             recorded",
            unreachable.join(" and ")
        ));
    }
    let name = |id: NodeId| {
        let known = nodes.iter().find(|node| node.id == id).map(|node| node.name.clone());
        known.filter(|name| !name.is_empty()).unwrap_or_else(|| id.short())
    };
    let row = |batch: &LotView| {
        let tasks = format!("{}-{}", batch.tasks.0, batch.tasks.1.saturating_sub(1));
        let receipt = batch.receipt.as_ref();
        vec![
            cell(tasks, None),
            cell(receipt.map_or("-".to_owned(), |receipt| name(receipt.worker)), None),
            cell(receipt.map_or("-".to_owned(), |receipt| output::age(receipt.took_ms)), None),
            cell(receipt.map_or("-".to_owned(), |receipt| receipt.failed.to_string()), None),
            cell(receipt.map_or("-".to_owned(), |receipt| output::bytes(receipt.bytes)), None),
            cell(batch.why.clone().unwrap_or_default(), Some(TextColour::Dim)),
        ]
    };
    if job.ends.is_empty() {
        return Ok(());
    }
    let header = ["TASKS", "RAN ON", "TOOK", "FAILED", "OUTPUT", "NOTE"];
    output::print(&format!("\n{}", format_table(&header, job.ends.iter().map(row).collect())))
}

async fn print_job_output(client: &Client, args: JobLogsArgs) -> Result<(), Failure> {
    let job = fetch_job(client, &args.name).await?;
    ensure_task_exists(&job, args.task)?;
    match args.output.format {
        Format::Json => json::print_task_json_lines(client, &job, args.task).await?,
        Format::Text => print_task_outputs(client, &job, args.task).await?,
    }
    ensure_output_is_complete(&job, args.task)
}

fn ensure_task_exists(job: &JobView, task: Option<u32>) -> Result<(), Failure> {
    if let Some(task) = task.filter(|task| *task >= job.tasks) {
        return Err(Failure::new(format!(
            "{} has no task {task}: its tasks are numbered 0 to {}",
            job.name,
            job.tasks - 1
        )));
    }
    Ok(())
}

/// Fails if the output of the task `only`, or of any task, is missing, so that saved output can be trusted to be
/// complete.
fn ensure_output_is_complete(job: &JobView, only: Option<u32>) -> Result<(), Failure> {
    let mut ran = job.ends.iter().filter(|batch| batch.receipt.is_some());
    let (name, lacks_quorum) = (&job.name, job.answering as usize <= job.stewards.len() / 2);
    let missing = match only {
        Some(task) if ran.any(|batch| (batch.tasks.0..batch.tasks.1).contains(&task)) => return Ok(()),
        Some(task) => format!("task {task} of {name}"),
        None if job.tasks_ran == job.tasks => return Ok(()),
        None => format!("{} of {} tasks of {name}", job.tasks - job.tasks_ran, job.tasks),
    };
    let failure = if lacks_quorum {
        Failure::new(format!(
            "the status of {missing} is unknown: a majority of the job's coordinators is not responding"
        ))
    } else {
        Failure::new(format!("there is no output from {missing}"))
    };
    Err(failure.fix(format!("see `orbweave job get {name}`")).code(EXIT_JOB_FAILED))
}

/// Fails unless a majority of the job's coordinators is reachable. Submitting or cancelling a job needs such
/// a majority.
pub(crate) fn require_coordinator_quorum(job: &JobView, nodes: &[NodeView]) -> Result<(), Failure> {
    let unreachable = unreachable_coordinators(&job.stewards, nodes);
    if job.stewards.len() - unreachable.len() > job.stewards.len() / 2 {
        return Ok(());
    }
    let (name, names) = (&job.name, unreachable.join(" and "));
    Err(Failure::new(format!(
        "a majority of the nodes that coordinate the job {name} must respond, but {names} cannot be reached"
    ))
    .fix(format!(
        "wait until the coordinators are reachable again: `orbweave job get {name}` shows how many respond"
    )))
}

/// Returns the names of the given coordinators that are down or have left.
pub(crate) fn unreachable_coordinators(coordinators: &[NodeId], nodes: &[NodeView]) -> Vec<String> {
    let is_unreachable = |node: &&NodeView| {
        coordinators.contains(&node.id) && matches!(node.state, NodeState::Down | NodeState::Left)
    };
    nodes.iter().filter(is_unreachable).map(|node| node.name.clone()).collect()
}

async fn cancel_job(client: &Client, dir: &StateDir, args: JobCancelArgs) -> Result<(), Failure> {
    let operator = signing::load_operator_key(dir, args.operator_key.as_deref())?;
    let (name, status) = (&args.name, client.get::<Status>("/v1/status").await?);
    let job = fetch_job(client, name).await?;
    if job.tasks_over == job.tasks {
        return output::print(&format!("{name} has already finished\n"));
    }
    require_coordinator_quorum(&job, &client.get::<Vec<NodeView>>("/v1/nodes").await?)?;
    let (ticket, spec) = fetch_job_ticket(client, &status, name).await?;
    let options = JobOptions::of(&ticket).map_err(Failure::new)?;
    if ticket.id().author != operator.public() || ticket.id().key != name.as_str() {
        return Err(Failure::new(format!(
            "{name} was signed by another operator, {}",
            ticket.id().author.short()
        ))
        .fix("pass the key that signed the job with --operator-key FILE"));
    }
    let spec = JobSpec { cancelled: true, ..JobSpec::clone(&spec) };
    submit_job_ticket(client, &operator, &status, name, (&spec, &options)).await?;
    output::print(&format!("Cancelled {name}\n"))
}
