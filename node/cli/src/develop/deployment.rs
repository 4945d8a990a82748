//! Runs a built project on the temporary node: deploys its services, or runs its jobs.

use super::kept::KeptState;
use super::node::own_command;
use crate::args::{DeleteArgs, DeployArgs, OutputArg, RegistryArgs, SourceArgs};
use crate::client::workloads::{fetch_spec, fetch_workload_details, submit_workload};
use crate::logs::follow::fetch_failure_events;
use crate::output::{self, Format, format_runtime_log_message};
use crate::signing;
use crate::workload::deploy::{self, PreparedWorkload};
use bytes::Bytes;
use orbweave_api::Client;
use orbweave_api::types::{InstanceView, Phase, Status};
use orbweave_core::workload::{RouteRule, WorkloadSpec};
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_input::manifest::model::{Jobs, ManifestFile};
use orbweave_input::manifest::quantity::Span;
use orbweave_model::{Selector, WorkloadName};
use orbweave_scheduler::verdict::Verdict;
use std::collections::BTreeSet;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};
use tokio::process::Command;

/// The interval between polls of a starting service grows, so that they take little CPU time from its compilation.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(20);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(250);
const AUDIT_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Time after which a workload that the node has not accepted is reported as failed.
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(5);
const RESET_ADVICE: &str =
    "if it has run only here, restart with `orbweave dev --reset`, which deletes the data";

/// The project's services and jobs on the temporary node.
pub(super) struct Deployment {
    client: Client,
    dir: StateDir,
    kept: Option<KeptState>,
    services: BTreeSet<WorkloadName>,
    /// The jobs of the latest run, unless it has finished.
    unfinished_jobs: Vec<WorkloadName>,
    run_count: u64,
}

impl Deployment {
    /// Creates the deployment on the node whose state is in `dir`. It is empty, unless that state was kept.
    pub fn new(dir: &StateDir, kept: Option<KeptState>) -> Self {
        Self {
            client: Client::new(dir),
            dir: dir.clone(),
            services: kept.as_ref().map(KeptState::services).unwrap_or_default(),
            kept,
            unfinished_jobs: Vec::new(),
            run_count: 0,
        }
    }

    /// Deploys the manifest's services, and deletes those that it no longer has. Returns the public routes.
    pub async fn submit_services(&mut self, manifest: &Path) -> Result<Vec<RouteRule>, Failure> {
        let files = ManifestFile::read(manifest)?;
        let wanted: BTreeSet<WorkloadName> =
            files.into_iter().map(|file| file.manifest.metadata.name).collect();
        // A renamed service must release its route first.
        for name in self.services.difference(&wanted) {
            let details = fetch_workload_details(&self.client, name).await?;
            if details.is_some_and(|details| !details.workload.deleted) {
                let args =
                    DeleteArgs { names: vec![name.clone()], file: None, data: false, operator_key: None };
                deploy::delete(&self.client, &self.dir, args).await?;
            }
        }
        self.kept.iter().try_for_each(|kept| kept.save_services(&wanted))?;
        self.services = wanted;
        let args = DeployArgs {
            without_quorum: false,
            site: None,
            source: SourceArgs {
                file: manifest.to_owned(),
                expand_env: false,
                key: None,
                release: None,
                registries: RegistryArgs::default(),
            },
            wait: false,
            timeout: Span(Duration::ZERO),
            operator_key: None,
            output: OutputArg { format: Format::Text },
        };
        let mut routes = Vec::new();
        let fit_to_one_node = |prepared: &mut PreparedWorkload| {
            let spec = &mut prepared.spec;
            // Without a rollout, a revision that fails is not replaced by the previous one.
            (spec.replicas, spec.requires, spec.policy, spec.rollout) = (1, Selector::default(), None, None);
            let rules = RouteRule::of_workload(spec, &prepared.desired_options);
            routes.extend(rules.into_iter().filter(|rule| !rule.is_internal));
        };
        deploy::run_adjusted(&self.client, &self.dir, args, fit_to_one_node).await.map_err(advise_reset)?;
        Ok(routes)
    }

    /// Waits until every service runs its latest generation. Fails as soon as one does not start.
    pub async fn wait_for_services(&self) -> Result<(), Failure> {
        let (since, since_ms) = (Instant::now(), output::now_ms());
        for name in &self.services {
            while !self.is_current(name, since.elapsed()).await? {
                let failures = fetch_failure_events(&self.client, name).await?;
                if let Some(event) = failures.iter().find(|event| event.at_ms >= since_ms) {
                    let cause = format_runtime_log_message(event.cause.as_ref().unwrap_or(&event.text));
                    return Err(advise_reset(Failure::new(format!("{name} does not start: {cause}"))));
                }
                tokio::time::sleep((since.elapsed() / 16).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)).await;
            }
        }
        // The node publishes its routes and grants after it has answered the requests that were waiting.
        self.client.get_bytes("/v1/status").await?;
        Ok(())
    }

    /// Scales the services that did not start to zero. Otherwise the node would keep retrying them, and its growing
    /// backoff would delay the correction. Unlike a deletion, this keeps the services' `memory` stores.
    pub async fn withdraw_failed_revisions(&self) -> Result<(), Failure> {
        let operator = signing::load_operator_key(&self.dir, None)?;
        let status: Status = self.client.get("/v1/status").await?;
        for name in &self.services {
            let Some(failed) = fetch_spec(&self.client, name).await? else { continue };
            if self.is_current(name, Duration::ZERO).await? {
                continue;
            }
            let spec =
                WorkloadSpec { generation: failed.generation + 1, replicas: 0, growth: None, ..failed };
            submit_workload(&self.client, &operator, status.mesh, name, &spec).await?;
        }
        Ok(())
    }

    /// Returns the node's record of signed changes, such as those of secrets, workloads and trusted keys.
    pub async fn audit_log(&self) -> Option<Bytes> {
        self.client.get_bytes("/v1/audit").await.ok()
    }

    /// Completes when a command has changed the node since its audit log was `known`.
    pub async fn changed_since(&self, known: Option<Bytes>) {
        while self.audit_log().await == known {
            tokio::time::sleep(AUDIT_POLL_INTERVAL).await;
        }
    }

    /// Returns whether the service's only replica runs its latest generation.
    async fn is_current(&self, name: &WorkloadName, waited: Duration) -> Result<bool, Failure> {
        let Some(details) = fetch_workload_details(&self.client, name).await? else { return Ok(false) };
        let placed: Vec<&InstanceView> = details.instances.iter().filter(|i| i.node.is_some()).collect();
        if let Some(verdict) = details.verdicts.iter().find(|verdict| !verdict.eligible)
            && placed.is_empty()
            // In these states, the replica is placed without any change.
            && [Verdict::Fits, Verdict::BackingOff, Verdict::Draining].iter().all(|passing| verdict.text != passing.to_string())
            && waited > PLACEMENT_TIMEOUT
        {
            return Err(Failure::new(format!("the temporary node cannot run {name}: {}", verdict.text)).fix(
                "change the manifest, or pass flags to the node, as in `orbweave dev -- --memory=8Gi`",
            ));
        }
        let generation = Some(details.workload.generation);
        Ok(!placed.is_empty()
            && placed.iter().all(|i| i.phase == Phase::Running && i.generation == generation))
    }

    /// Runs the manifest's jobs under new names, and prints their output. Returns whether they succeeded.
    pub async fn run_jobs(&mut self, manifest: &Path) -> Result<bool, Failure> {
        self.run_count += 1;
        let prefix: WorkloadName = format!("run{}", self.run_count).parse().map_err(Failure::new)?;
        let (jobs, ..) = Jobs::read(manifest, None)?;
        let returns_files = jobs.spec.jobs.values().any(|job| job.output_dir.is_some());
        self.unfinished_jobs =
            jobs.in_order(Some(prefix.clone()))?.into_iter().map(|(name, _)| name).collect();
        let mut command = self.job_command();
        command.args(["run", "--name", prefix.as_str(), "--file"]).arg(manifest);
        if returns_files {
            // Files in the project would count as a change, and start the next run.
            command.arg("--save-to").arg(self.dir.path().with_file_name("output"));
        }
        let status = command.status().await;
        let status = status.map_err(|e| Failure::new(format!("cannot start `orbweave job run`: {e}")))?;
        if status.success() {
            self.unfinished_jobs.clear();
        }
        Ok(status.success())
    }

    /// Cancels the jobs of an interrupted run, so that they release the node's capacity.
    pub async fn cancel_jobs(&mut self) {
        for name in std::mem::take(&mut self.unfinished_jobs) {
            // This fails for a job that has finished or was never submitted.
            let _ = self.job_command().args(["cancel", name.as_str()]).output().await;
        }
    }

    fn job_command(&self) -> Command {
        let mut command = own_command();
        command.env("ORBWEAVE_DIR", self.dir.path()).arg("job").stdin(Stdio::null());
        command
    }
}

fn advise_reset(failure: Failure) -> Failure {
    let is_history_changed = failure.message().contains("undo that, and add a migration");
    if is_history_changed { failure.fix(RESET_ADVICE) } else { failure }
}
