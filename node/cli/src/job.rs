//! `job`: components that run to their end, and what they leave behind.

pub(crate) mod input;
pub(crate) mod json;
pub(crate) mod submit;
pub(crate) mod task_output;

use crate::args::{JobCancelArgs, JobCommand, JobGetArgs, JobLogsArgs, ListArgs};
use crate::client::interrupt::unless_interrupted;
use crate::client::naming::no_job;
use crate::output::{self, Format, Paint, cell, table};
use crate::signing;
use http::StatusCode;
use indicatif::{ProgressBar, ProgressStyle};
use orbweave_api::job::{JobState, JobView, LotView};
use orbweave_api::types::{NodeState, NodeView, Status};
use orbweave_api::{ApiError, Client, ClientError};
use orbweave_core::job::ticket::{JobOptions, JobSpec};
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_model::{Backoff, Hlc, NodeId, Wall, WorkloadName, limit};
use orbweave_state::record::{Record, RecordKind};
use std::sync::Arc;
use std::time::{Duration, Instant};
use task_output::print_all;

/// How often the stewards are asked, at first and at most.
const INTERVAL: Backoff = Backoff { first: Duration::from_millis(50), longest: Duration::from_secs(1) };
/// Most stewards may be out of reach for so long.
const UNKNOWN_MAX: Duration = Duration::from_secs(30);
/// Of a job that did not end as it should.
const FAILED: u8 = 1;

/// Does what was said.
pub async fn run(client: &Client, dir: &StateDir, command: JobCommand) -> Result<(), Failure> {
    match command {
        JobCommand::Run(args) => submit::run(client, dir, *args).await,
        JobCommand::Ls(args) => list(client, args).await,
        JobCommand::Get(args) => get(client, args).await,
        JobCommand::Logs(args) => logs(client, args).await,
        JobCommand::Cancel(args) => cancel(client, dir, args).await,
    }
}

/// Waits for a job, and says what came of it.
pub(crate) async fn finish(client: &Client, name: &WorkloadName, format: Format) -> Result<(), Failure> {
    let job = until_over(client, name).await?;
    match format {
        Format::Json => json::print(client, &job).await?,
        Format::Text => print_all(client, &job, None).await?,
    }
    verdict(&job)
}

pub(crate) async fn ticket_of(
    client: &Client,
    status: &Status,
    name: &WorkloadName,
) -> Result<(Record, Arc<JobSpec>), Failure> {
    let ticket = client.get_bytes(&format!("/v1/jobs/{name}/ticket")).await?;
    let ticket = Record::open(&ticket, status.mesh, &orbweave_trust::Strict).map_err(Failure::new)?;
    let spec = JobSpec::of(&ticket).map_err(Failure::new)?;
    Ok((ticket, spec))
}

pub(crate) async fn hand_in_ticket(
    client: &Client,
    operator: &orbweave_trust::SecretKey,
    status: &Status,
    name: &WorkloadName,
    (spec, options): (&JobSpec, &JobOptions),
) -> Result<(), Failure> {
    let (hlc, body) = (Hlc { wall: Wall(output::now_ms()), count: 0 }, spec.encode_with(options));
    let ticket = Record::sign(operator, status.mesh, RecordKind::JOB, name.as_str(), hlc, body);
    if ticket.len() > limit::RECORD_BYTES_MAX {
        let (have, max) = (ticket.len(), limit::RECORD_BYTES_MAX);
        return Err(Failure::new(format!("the job has {have} bytes in all, more than the {max} allowed"))
            .fix("shorten its arguments and variables, or give them as input"));
    }
    client.post_bytes("/v1/records", ticket.into()).await?;
    Ok(())
}

/// Waits until every lot has an end, and shows how far it is.
pub(crate) async fn until_over(client: &Client, name: &WorkloadName) -> Result<JobView, Failure> {
    let goes_on = || {
        format!("{name} goes on: see `orbweave job get {name}`, or end it with `orbweave job cancel {name}`")
    };
    unless_interrupted(watch(client, name), goes_on).await
}

async fn watch(client: &Client, name: &WorkloadName) -> Result<JobView, Failure> {
    // Draws on standard error, and only where that is a terminal.
    let bar = ProgressBar::new(1);
    if let Ok(style) =
        ProgressStyle::with_template("{bar:30} {pos}/{len} tasks {msg} ({elapsed}, {eta} left)")
    {
        bar.set_style(style);
    }
    let (mut interval, mut known, mut note) = (INTERVAL.first, Instant::now(), None);
    loop {
        let found = match look(client, name).await {
            Ok(found) => found,
            // The node may be starting anew, and the job goes on without it.
            Err(e) if e.is_away() && known.elapsed() <= UNKNOWN_MAX => None,
            Err(e) => {
                bar.finish_and_clear();
                let goes_on =
                    format!("{name} goes on without it: `orbweave job get {name}` tells how far it is");
                return Err(if e.is_away() { Failure::from(e).fix(goes_on) } else { e.into() });
            }
        };
        // Nobody whom the node reaches may know of it for a while.
        let Some(job) = found else {
            if known.elapsed() > UNKNOWN_MAX {
                bar.finish_and_clear();
                return Err(no_job(client, name).await);
            }
            tokio::time::sleep(INTERVAL.longest).await;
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
            known = Instant::now();
        } else if known.elapsed() > UNKNOWN_MAX {
            bar.finish_and_clear();
            return Ok(job);
        }
        if job.note.is_some() && job.note != note {
            note = job.note.clone();
            bar.suspend(|| output::note(&format!("it waits: {}", note.as_deref().unwrap_or_default())));
        }
        tokio::time::sleep(interval).await;
        interval = INTERVAL.next(interval);
    }
}

pub(crate) async fn find(client: &Client, name: &WorkloadName) -> Result<Option<JobView>, Failure> {
    Ok(look(client, name).await?)
}

async fn look(client: &Client, name: &WorkloadName) -> Result<Option<JobView>, ClientError> {
    match client.get(&format!("/v1/jobs/{name}")).await {
        Err(ClientError::Refused(ApiError { status: StatusCode::NOT_FOUND, .. })) => Ok(None),
        answer => answer.map(Some),
    }
}

pub(crate) async fn one(client: &Client, name: &WorkloadName) -> Result<JobView, Failure> {
    match find(client, name).await? {
        Some(job) => Ok(job),
        None => Err(no_job(client, name).await),
    }
}

/// The exit code says whether all went well.
pub(crate) fn verdict(job: &JobView) -> Result<(), Failure> {
    let name = &job.name;
    let failure = match job.state {
        JobState::Succeeded | JobState::Running => return Ok(()),
        JobState::Failed => {
            Failure::new(format!("{} of {} tasks of {name} failed", job.tasks_failed, job.tasks))
        }
        JobState::Cancelled => Failure::new(format!("{name} was called off")),
        JobState::Indeterminate => {
            Failure::new(format!("of some tasks of {name} nobody can tell whether they ran"))
                .fix(format!("see `orbweave job get {name}`"))
        }
    };
    Err(failure.code(FAILED))
}

async fn list(client: &Client, args: ListArgs) -> Result<(), Failure> {
    let mut jobs: Vec<JobView> = client.get("/v1/jobs").await?;
    jobs.sort_by_key(|job| std::cmp::Reverse(job.created_ms));
    match args.output.format {
        Format::Json => output::say_json(&jobs),
        Format::Text if jobs.is_empty() => {
            output::note("No job in this mesh; run one with `orbweave job run COMPONENT`");
            Ok(())
        }
        Format::Text => output::say(&text(&jobs, output::now_ms())),
    }
}

fn text(jobs: &[JobView], now: u64) -> String {
    let row = |job: &JobView| {
        vec![
            cell(job.name.as_str(), None),
            cell(format!("{:?}", job.state), Some(state_paint(job.state))),
            cell(format!("{}/{}", job.tasks_ran, job.tasks), None),
            cell(job.tasks_failed.to_string(), (job.tasks_failed > 0).then_some(Paint::Red)),
            cell(format!("{}/{}", job.answering, job.stewards.len()), None),
            cell(output::age(now.saturating_sub(job.created_ms)), None),
        ]
    };
    table(&["NAME", "STATE", "RAN", "FAILED", "STEWARDS", "AGE"], jobs.iter().map(row).collect())
}

fn state_paint(state: JobState) -> Paint {
    match state {
        JobState::Succeeded => Paint::Green,
        JobState::Running | JobState::Indeterminate => Paint::Yellow,
        JobState::Failed => Paint::Red,
        JobState::Cancelled => Paint::Dim,
    }
}

async fn get(client: &Client, args: JobGetArgs) -> Result<(), Failure> {
    let job = one(client, &args.name).await?;
    if args.output.format == Format::Json {
        return output::say_json(&job);
    }
    output::say(&text(std::slice::from_ref(&job), output::now_ms()))?;
    if let Some(note) = &job.note {
        output::note(&format!("it waits: {note}"));
    }
    let nodes: Vec<NodeView> = client.get("/v1/nodes").await?;
    let away = away(&job.stewards, &nodes);
    if !away.is_empty() && job.state == JobState::Indeterminate {
        output::note(&format!("its stewards {} cannot be reached, and may know more", away.join(" and ")));
    }
    let name = |id: NodeId| {
        let known = nodes.iter().find(|node| node.id == id).map(|node| node.name.clone());
        known.filter(|name| !name.is_empty()).unwrap_or_else(|| id.short())
    };
    let row = |lot: &LotView| {
        let tasks = format!("{}-{}", lot.tasks.0, lot.tasks.1.saturating_sub(1));
        let receipt = lot.receipt.as_ref();
        vec![
            cell(tasks, None),
            cell(receipt.map_or("-".to_owned(), |receipt| name(receipt.worker)), None),
            cell(receipt.map_or("-".to_owned(), |receipt| output::age(receipt.took_ms)), None),
            cell(receipt.map_or("-".to_owned(), |receipt| receipt.failed.to_string()), None),
            cell(receipt.map_or("-".to_owned(), |receipt| output::bytes(receipt.bytes)), None),
            cell(lot.why.clone().unwrap_or_default(), Some(Paint::Dim)),
        ]
    };
    if job.ends.is_empty() {
        return Ok(());
    }
    let header = ["TASKS", "RAN ON", "TOOK", "FAILED", "OUTPUT", "NOTE"];
    output::say(&format!("\n{}", table(&header, job.ends.iter().map(row).collect())))
}

async fn logs(client: &Client, args: JobLogsArgs) -> Result<(), Failure> {
    let job = one(client, &args.name).await?;
    if let Some(task) = args.task.filter(|task| *task >= job.tasks) {
        return Err(Failure::new(format!(
            "{} has no task {task}: they go from 0 to {}",
            job.name,
            job.tasks - 1
        )));
    }
    match args.output.format {
        Format::Json => json::print_lines(client, &job, args.task).await?,
        Format::Text => print_all(client, &job, args.task).await?,
    }
    // Whoever reads a file later must be able to rely on it being whole.
    let mut ran = job.ends.iter().filter(|lot| lot.receipt.is_some());
    let (name, silent) = (&job.name, job.answering as usize <= job.stewards.len() / 2);
    let lacking = match args.task {
        Some(task) if ran.any(|lot| (lot.tasks.0..lot.tasks.1).contains(&task)) => return Ok(()),
        Some(task) => format!("task {task} of {name}"),
        None if job.tasks_ran == job.tasks => return Ok(()),
        None => format!("{} of {} tasks of {name}", job.tasks - job.tasks_ran, job.tasks),
    };
    let failure = if silent {
        Failure::new(format!("nothing is known of {lacking}: most of its stewards do not answer"))
    } else {
        Failure::new(format!("there is no output of {lacking}"))
    };
    Err(failure.fix(format!("see `orbweave job get {name}`")).code(FAILED))
}

/// Of what people want of a job most of its stewards must hear.
pub(crate) fn must_be_heard(job: &JobView, nodes: &[NodeView]) -> Result<(), Failure> {
    let away = away(&job.stewards, nodes);
    if job.stewards.len() - away.len() > job.stewards.len() / 2 {
        return Ok(());
    }
    let (name, who) = (&job.name, away.join(" and "));
    Err(Failure::new(format!("most stewards of {name} must hear of it, and {who} cannot be reached"))
        .fix(format!("wait for them: `orbweave job get {name}` tells who answers")))
}

/// Those of some stewards that are not there.
pub(crate) fn away(stewards: &[NodeId], nodes: &[NodeView]) -> Vec<String> {
    let is_away = |node: &&NodeView| {
        stewards.contains(&node.id) && matches!(node.state, NodeState::Down | NodeState::Left)
    };
    nodes.iter().filter(is_away).map(|node| node.name.clone()).collect()
}

async fn cancel(client: &Client, dir: &StateDir, args: JobCancelArgs) -> Result<(), Failure> {
    let operator = signing::operator_key(dir, args.operator_key.as_deref())?;
    let (name, status) = (&args.name, client.get::<Status>("/v1/status").await?);
    let job = one(client, name).await?;
    if job.tasks_over == job.tasks {
        return output::say(&format!("{name} is over already\n"));
    }
    must_be_heard(&job, &client.get::<Vec<NodeView>>("/v1/nodes").await?)?;
    let (ticket, spec) = ticket_of(client, &status, name).await?;
    let options = JobOptions::of(&ticket).map_err(Failure::new)?;
    if ticket.id().author != operator.public() || ticket.id().key != name.as_str() {
        return Err(Failure::new(format!(
            "{name} was signed by another operator, {}",
            ticket.id().author.short()
        ))
        .fix("give the key that signed it with --operator-key FILE"));
    }
    let spec = JobSpec { cancelled: true, ..JobSpec::clone(&spec) };
    hand_in_ticket(client, &operator, &status, name, (&spec, &options)).await?;
    output::say(&format!("Called {name} off\n"))
}
