//! `rollout`: how far a change is, and how to stop it, go on with it, or take it back.

use crate::args::{RolloutArgs, RolloutChangeArgs, RolloutCommand};
use crate::client::naming::{no_workload, wanted};
use crate::client::workloads::{describe, submit};
use crate::output::{self, Format};
use crate::signing;
use orbweave_api::Client;
use orbweave_api::types::{Describe, RolloutState, RolloutView, Status, WorkloadView};
use orbweave_core::workload::{PartOf, Revision, Rollout, WorkloadSpec};
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_input::manifest::quantity::Span;
use orbweave_model::{Hash, Wall};
use orbweave_trust::{Release, ReleaseStatement, Strict};
use std::time::Duration;
use tokio::time::Instant;

/// How often the node is asked.
const INTERVAL: Duration = Duration::from_millis(200);

/// Does what was said.
pub async fn run(client: &Client, dir: &StateDir, command: RolloutCommand) -> Result<(), Failure> {
    match command {
        RolloutCommand::Status(args) => status(client, args).await,
        RolloutCommand::Pause(args) => pause(client, dir, args, true).await,
        RolloutCommand::Resume(args) => pause(client, dir, args, false).await,
        RolloutCommand::Undo(args) => undo(client, dir, args).await,
    }
}

/// What a new generation takes over from the rollout before: what it can go back to, and
/// where it runs the same, whether that is paused and how often it was tried.
pub fn carry_on(rollout: &mut Rollout, run_key: Hash, known: &WorkloadSpec, shown: Option<&RolloutView>) {
    let (before, state) = (known.rollout.as_ref(), shown.map(|shown| shown.state));
    if known.deleted || known.run_key() != run_key {
        rollout.previous = previous(known, state);
        return;
    }
    rollout.previous = before.and_then(|before| before.previous.clone());
    rollout.proven = is_proven(before, shown);
    let attempt = before.and_then(|before| before.attempt);
    rollout.attempt = match state {
        Some(RolloutState::RolledBack) => Some(attempt.unwrap_or(0) + 1),
        _ => {
            rollout.paused = before.is_some_and(|before| before.paused);
            attempt
        }
    };
}

/// Whether what runs had settled in all replicas, now or before an earlier change of something
/// else: more of them then begin with it.
pub fn is_proven(before: Option<&Rollout>, shown: Option<&RolloutView>) -> Option<bool> {
    let shown = shown.filter(|shown| shown.state != RolloutState::RolledBack)?;
    let settled = shown.state == RolloutState::Complete && shown.settled > 0;
    before.and_then(|before| before.proven).or(settled.then_some(true))
}

/// A change of one workload of an application alone: nothing else goes back with it, nor it
/// with anything else.
fn by_itself(part: Option<PartOf>) -> Option<PartOf> {
    // A number that no other change has.
    part.map(|part| PartOf { generation: output::now_ms().max(part.generation + 1), ..part })
}

/// What the next revision can go back to: what ran before, if it had come up, and else
/// what that could have gone back to.
fn previous(known: &WorkloadSpec, state: Option<RolloutState>) -> Option<Revision> {
    match state {
        _ if known.deleted => None,
        None | Some(RolloutState::Complete) => Some(known.revision()),
        Some(_) => known.rollout.as_ref()?.previous.clone(),
    }
}

/// What replicas run: of a generation that did not come up, with what the one before had.
pub fn running(known: &WorkloadSpec, state: Option<RolloutState>) -> WorkloadSpec {
    let previous = known.rollout.as_ref().and_then(|rollout| rollout.previous.clone());
    match previous.filter(|_| state == Some(RolloutState::RolledBack)) {
        Some(previous) => with(known.clone(), previous),
        None => known.clone(),
    }
}

/// What replicas run instead of a generation that did not come up, in words.
pub fn what_runs_instead(workload: &WorkloadView, spec: &WorkloadSpec) -> Option<String> {
    let previous = spec.rollout.as_ref()?.previous.as_ref();
    let previous = previous.filter(|previous| Some(previous.generation) == workload.rolled_back_to)?;
    let version = Release::read(&previous.release, &Strict).ok()?.version;
    let (runs, wanted) = (previous.generation, workload.generation);
    Some(format!("version {version} of generation {runs}, since generation {wanted} did not come up"))
}

/// The same workload, of which another revision runs.
fn with(spec: WorkloadSpec, revision: Revision) -> WorkloadSpec {
    let Revision { generation: _, release, need, env, call_time_ms, concurrency, health, links } = revision;
    WorkloadSpec { release, need, env, call_time_ms, concurrency, health, links, ..spec }
}

async fn status(client: &Client, args: RolloutArgs) -> Result<(), Failure> {
    let deadline = Instant::now() + args.timeout.0;
    loop {
        let known = describe(client, &args.name).await?.filter(|d| !d.workload.deleted);
        let Some(known) = known else { return Err(no_workload(client, &args.name).await) };
        let state = known.rollout.as_ref().map(|rollout| rollout.state);
        let over = match state {
            // The first generation has nothing to take the place of: it is to run.
            None => known.workload.running >= known.workload.replicas,
            Some(state) => !matches!(state, RolloutState::Progressing | RolloutState::Paused),
        };
        if over || !args.wait {
            match args.output.format {
                Format::Json => output::say_json(&known.rollout)?,
                Format::Text => output::say(&format!("{}\n", text(&known)))?,
            }
            let failed = args.wait && state == Some(RolloutState::RolledBack);
            return if failed { Err(Failure::only_code(1)) } else { Ok(()) };
        }
        if Instant::now() >= deadline {
            let name = &args.name;
            let fix = match state {
                Some(RolloutState::Paused) => format!("go on with `orbweave rollout resume {name}`"),
                None => format!("it goes on: see `orbweave why {name}`"),
                _ => format!(
                    "it goes on: see `orbweave why {name}`, or take it back with `orbweave rollout undo {name}`"
                ),
            };
            return Err(Failure::new(format!("after {}: {}", Span(args.timeout.0), text(&known))).fix(fix));
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// A rollout in words.
fn text(known: &Describe) -> String {
    let (name, replicas) = (&known.workload.name, known.workload.replicas);
    let Some(rollout) = &known.rollout else {
        let WorkloadView { generation, running, .. } = known.workload;
        return match running < replicas {
            true => format!(
                "{name}: {running} of {replicas} replicas run generation {generation}, and there is nothing to go back to"
            ),
            false => format!(
                "{name}: nothing is rolled out: generation {generation} runs, and there is nothing to go back to"
            ),
        };
    };
    let RolloutView { generation, previous, updated, settled, .. } = rollout;
    let progress = format!("{updated} of {replicas} replicas run it, {settled} have settled");
    match rollout.state {
        RolloutState::Complete => format!("{name}: generation {generation} is rolled out; {progress}"),
        RolloutState::Progressing => format!(
            "{name}: generation {generation} takes the place of {previous}, {} at a time; {progress}",
            rollout.max_unavailable
        ),
        RolloutState::Paused => format!("{name}: generation {generation} is paused; {progress}"),
        RolloutState::RolledBack => {
            format!("{name}: generation {generation} did not come up, and replicas run {previous} again")
        }
    }
}

async fn pause(
    client: &Client,
    dir: &StateDir,
    args: RolloutChangeArgs,
    paused: bool,
) -> Result<(), Failure> {
    let operator = signing::operator_key(dir, args.operator_key.as_deref())?;
    let status: Status = client.get("/v1/status").await?;
    let name = &args.name;
    let known = wanted(client, name).await?;
    let under_way = known.rollout.clone().filter(|rollout| rollout.previous.is_some());
    let Some(rollout) = under_way else {
        return Err(Failure::new(format!("nothing of {name} is rolled out")).fix("deploy a change first"));
    };
    let state = describe(client, name).await?.and_then(|d| d.rollout).map(|rollout| rollout.state);
    if state == Some(RolloutState::RolledBack) && !paused {
        let attempt = Some(rollout.attempt.unwrap_or(0) + 1);
        let generation = known.generation + 1;
        let rollout = Some(Rollout { attempt, paused, ..rollout });
        let part_of = by_itself(known.part_of.clone());
        let spec = WorkloadSpec { generation, rollout, part_of, ..known };
        submit(client, &operator, status.mesh, name, &spec).await?;
        return output::say(&format!("Tries once more to roll {name} out, as generation {generation}\n"));
    }
    if matches!(state, Some(RolloutState::RolledBack | RolloutState::Complete)) {
        return Err(Failure::new(format!("the rollout of {name} is over"))
            .fix(format!("see `orbweave rollout status {name}`")));
    }
    if rollout.paused == paused {
        let state = if paused { "is paused" } else { "goes on" };
        return output::say(&format!("The rollout of {name} {state} already\n"));
    }
    let generation = known.generation + 1;
    let spec = WorkloadSpec { generation, rollout: Some(Rollout { paused, ..rollout }), ..known };
    submit(client, &operator, status.mesh, name, &spec).await?;
    let done = if paused { "Paused the rollout of" } else { "Goes on with the rollout of" };
    output::say(&format!("{done} {name}\n"))
}

async fn undo(client: &Client, dir: &StateDir, args: RolloutChangeArgs) -> Result<(), Failure> {
    let operator = signing::operator_key(dir, args.operator_key.as_deref())?;
    let publisher = signing::publisher_key(dir, args.key.as_deref())?;
    let status: Status = client.get("/v1/status").await?;
    let name = &args.name;
    let known = wanted(client, name).await?;
    let state = describe(client, name).await?.and_then(|d| d.rollout).map(|rollout| rollout.state);
    let back = known.rollout.as_ref().and_then(|rollout| rollout.previous.clone());
    let (Some(back), Some(rollout)) = (back, known.rollout.clone()) else {
        return Err(Failure::new(format!("there is nothing that {name} could go back to"))
            .fix("deploy what should run"));
    };
    let now = Wall(output::now_ms());
    let read = |release: &[u8]| {
        Release::read(release, &Strict).map_err(|e| Failure::new(format!("what ran before: {e}")))
    };
    let stated = read(&back.release)?;
    let wanted = Revision { generation: back.generation, release: back.release.clone(), ..known.revision() };
    if wanted == back && read(&known.release)?.blake3 == stated.blake3 {
        return Err(Failure::new(format!("{name} went back already, to version {}", stated.version))
            .fix("deploy what should run"));
    }
    let version = stated.version.clone();
    // Signed anew: nodes refuse a release that is older than one they know.
    let statement = ReleaseStatement {
        publisher: publisher.public(),
        sequence: now.0,
        expires: now + signing::DEPLOY_LIFE,
        ..stated
    };
    let previous = previous(&known, state);
    let before = back.generation;
    let spec = WorkloadSpec {
        generation: known.generation + 1,
        part_of: by_itself(known.part_of.clone()),
        rollout: Some(Rollout { previous, paused: false, attempt: None, proven: None, ..rollout }),
        ..with(known, Revision { release: statement.sign(&publisher), ..back })
    };
    submit(client, &operator, status.mesh, name, &spec).await?;
    let generation = spec.generation;
    output::say(&format!(
        "{name} goes back to version {version}, which was generation {before}, as generation {generation}\n"
    ))
}
