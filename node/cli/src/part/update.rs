//! `part update`: checks a new part against every workload that uses it, and then rolls it out.

use super::replace::Replacement;
use super::users::{PartState, User, fetch_users};
use crate::args::part::PartUpdateArgs;
use crate::client::upload_blob;
use crate::client::workloads::{fetch_spec, submit_workload};
use crate::output::progress::Progress;
use crate::output::{self, Format, TextColour, cell, format_table};
use crate::signing::{self, parts::ListedPart};
use crate::workload::deploy::parts::{PartRequest, Publishers};
use crate::workload::wait::wait_until_replicas_running;
use orbweave_api::Client;
use orbweave_api::types::{RolloutState, Status};
use orbweave_core::workload::WorkloadSpec;
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_model::{MeshId, WorkloadName};
use orbweave_trust::SecretKey;
use serde::Serialize;
use std::time::{Duration, Instant};

/// The progress of the update in one workload.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct WorkloadUpdate {
    workload: WorkloadName,
    /// The version of the part before the update.
    from: String,
    outcome: Outcome,
    generation: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    #[serde(skip)]
    next_spec: Option<WorkloadSpec>,
    /// Whether the workload's latest generation is being rolled out, or has been.
    #[serde(skip)]
    is_in_effect: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
enum Outcome {
    /// The workload already has the new part, or is removing the old one.
    Unchanged,
    /// The new part fits, and nothing was submitted.
    Fits,
    /// The workload cannot be updated.
    Blocked,
    /// The rollout has started.
    Submitted,
    /// All replicas run the new part.
    Updated,
    /// The submission failed, or the rollout failed or did not finish in time.
    Failed,
}

#[derive(Serialize)]
struct Report<'a> {
    #[serde(flatten)]
    part: &'a ListedPart,
    workloads: &'a [WorkloadUpdate],
}

impl WorkloadUpdate {
    fn new(user: &User) -> Self {
        let running = user.parts.iter().min_by_key(|(_, state)| *state == PartState::Failed);
        Self {
            workload: user.name.clone(),
            from: running.map(|(part, _)| part.version.clone()).unwrap_or_default(),
            outcome: Outcome::Unchanged,
            generation: user.spec.generation,
            error: None,
            next_spec: None,
            is_in_effect: user.rollout_state() != Some(RolloutState::RolledBack),
        }
    }

    fn fail(&mut self, outcome: Outcome, failure: &Failure) {
        let fix = failure.way_out().map(|fix| format!("; {fix}")).unwrap_or_default();
        (self.outcome, self.error) = (outcome, Some(format!("{}{fix}", failure.message())));
        self.is_in_effect = false;
    }
}

pub(super) async fn run(client: &Client, dir: &StateDir, args: &PartUpdateArgs) -> Result<(), Failure> {
    let operator = signing::load_operator_key(dir, args.operator_key.as_deref())?;
    let replacement = load_replacement(client, dir, args).await?;
    let users = select_users(client, args).await?;
    let mut updates = check_all(client, &replacement, &users, args.dry_run).await;
    if !args.dry_run && count(&updates, Outcome::Blocked) == 0 {
        submit_all(client, &operator, replacement.publishers.mesh, &mut updates).await;
        if args.wait {
            wait_for_all(client, &mut updates, args.timeout.0).await?;
        }
    }
    let printed = match args.output.format {
        Format::Json => output::print_json(&Report { part: &replacement.identity, workloads: &updates }),
        Format::Text => output::print(&format_updates(&replacement.identity, &updates)),
    };
    // A closed output pipe must not hide a failure.
    conclude(&args.name, &updates).and(printed)
}

async fn load_replacement(
    client: &Client,
    dir: &StateDir,
    args: &PartUpdateArgs,
) -> Result<Replacement, Failure> {
    let key = signing::load_publisher_key(dir, args.key.as_deref())?;
    let publishers = Publishers::fetch(client).await?;
    publishers.check(&key)?;
    let request = PartRequest {
        name: &args.name,
        version: &args.version.0,
        component: &args.component,
        release: args.release.as_deref(),
    };
    let part = publishers.load_part(request, &key, &args.registries.plain()).await?;
    let identity = ListedPart::of_release(&part.name, &part.release)?;
    let status: Status = client.get("/v1/status").await?;
    Ok(Replacement { part, identity, publishers, key, origin: status.node })
}

async fn select_users(client: &Client, args: &PartUpdateArgs) -> Result<Vec<User>, Failure> {
    let name = &args.name;
    let mut users = fetch_users(client, Some(name)).await?;
    if users.is_empty() {
        return Err(Failure::new(format!("no workload uses the part {name}")).fix("see `orbweave part ls`"));
    }
    let mut named = args.only.iter().chain(&args.except);
    if let Some(unknown) = named.find(|named| users.iter().all(|user| user.name != **named)) {
        return Err(Failure::new(format!("no workload named {unknown} uses the part {name}"))
            .fix(format!("see `orbweave part ls {name}`")));
    }
    users.retain(|user| !args.except.contains(&user.name));
    users.retain(|user| args.only.is_empty() || args.only.contains(&user.name));
    Ok(users)
}

/// Composes each workload's new component. Uploads it at once, so that only one is in memory at a time.
async fn check_all(
    client: &Client,
    replacement: &Replacement,
    users: &[User],
    is_dry_run: bool,
) -> Vec<WorkloadUpdate> {
    let (mut progress, mut updates) = (Progress::new(), Vec::new());
    for user in users {
        progress.show(&format!("checking {} ({} of {})", user.name, updates.len() + 1, users.len()));
        let is_needed = !is_dry_run && count(&updates, Outcome::Blocked) == 0;
        let checked = async {
            let Some((spec, component)) = replacement.prepare(client, user).await? else { return Ok(None) };
            if is_needed {
                upload_blob(client, component).await?;
            }
            Ok::<_, Failure>(Some(spec))
        };
        let mut update = WorkloadUpdate::new(user);
        match checked.await {
            Ok(None) => {}
            Ok(spec) => (update.outcome, update.next_spec) = (Outcome::Fits, spec),
            Err(failure) => update.fail(Outcome::Blocked, &failure),
        }
        updates.push(update);
    }
    updates
}

async fn submit_all(client: &Client, operator: &SecretKey, mesh: MeshId, updates: &mut [WorkloadUpdate]) {
    let mut progress = Progress::new();
    for update in updates {
        let Some(spec) = update.next_spec.take() else { continue };
        let (name, checked_generation) = (&update.workload, update.generation);
        progress.show(&format!("submitting {name}"));
        let submitted = async {
            if fetch_spec(client, name).await?.map(|current| current.generation) != Some(checked_generation) {
                return Err(Failure::new("another client changed it after the check"));
            }
            submit_workload(client, operator, mesh, name, &spec).await
        };
        match submitted.await {
            Ok(generation) => {
                (update.outcome, update.generation) = (Outcome::Submitted, generation);
                update.is_in_effect = true;
            }
            Err(failure) => update.fail(Outcome::Failed, &failure),
        }
    }
}

/// Waits for the rollouts, including those that an earlier command started. Fails only if it is interrupted.
async fn wait_for_all(
    client: &Client,
    updates: &mut [WorkloadUpdate],
    timeout: Duration,
) -> Result<(), Failure> {
    let started = Instant::now();
    for update in updates.iter_mut().filter(|update| update.is_in_effect) {
        // Whole seconds keep the timeout's message short.
        let left = timeout.saturating_sub(Duration::from_secs(started.elapsed().as_secs()));
        let generation = update.generation;
        match wait_until_replicas_running(client, &update.workload, generation, generation, left).await {
            Ok(()) if update.outcome == Outcome::Submitted => update.outcome = Outcome::Updated,
            Ok(()) => {}
            Err(failure) if failure.exit_code() != 1 => return Err(failure),
            Err(failure) => update.fail(Outcome::Failed, &failure),
        }
    }
    Ok(())
}

fn format_updates(part: &ListedPart, updates: &[WorkloadUpdate]) -> String {
    let row = |update: &WorkloadUpdate| {
        let colour = update.error.is_some().then_some(TextColour::Red);
        vec![
            cell(update.workload.as_str(), None),
            cell(&*update.from, None),
            cell(&*part.version, None),
            cell(update.generation.to_string(), None),
            cell(format!("{:?}", update.outcome).to_lowercase(), colour),
        ]
    };
    format_table(&["WORKLOAD", "FROM", "TO", "GENERATION", "OUTCOME"], updates.iter().map(row).collect())
}

/// Fails with the reasons if any workload is blocked or has failed.
fn conclude(part: &WorkloadName, updates: &[WorkloadUpdate]) -> Result<(), Failure> {
    let reason =
        |update: &WorkloadUpdate| Some(format!("\n  {}: {}", update.workload, update.error.as_ref()?));
    let (reasons, all) = (updates.iter().filter_map(reason).collect::<String>(), updates.len());
    match (count(updates, Outcome::Blocked), count(updates, Outcome::Failed)) {
        (0, 0) => Ok(()),
        (0, failed) => Err(Failure::new(format!(
            "the update of {part} is incomplete in {failed} of {all} workloads:{reasons}"
        ))
        .fix("fix the cause and run this command again; updated workloads stay as they are")),
        (blocked, _) => Err(Failure::new(format!(
            "nothing was changed, because {part} cannot be replaced in {blocked} of {all} workloads:{reasons}"
        ))
        .fix("fix the cause, or update the other workloads with --except WORKLOAD")),
    }
}

fn count(updates: &[WorkloadUpdate], outcome: Outcome) -> usize {
    updates.iter().filter(|update| update.outcome == outcome).count()
}
