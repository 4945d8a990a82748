//! `job run`: submits the jobs described by flags or by a manifest.

mod coordinators;
pub(crate) mod template;

use super::input::{self, UploadedInputs};
use super::task_output::print_task_outputs;
use super::{
    ensure_job_succeeded, fetch_job, fetch_job_ticket, files, find_job, json, require_coordinator_quorum,
    submit_job_ticket, wait_and_print_job_result, wait_until_finished,
};
use crate::args::qualify::qualify;
use crate::args::{JobPlanningArgs, JobRunArgs};
use crate::client::{get_json_if_supported, upload_blob};
use crate::output::{self, Format};
use crate::signing;
use crate::workload::deploy::shared::check_store_exists;
use crate::workload::manifests;
use coordinators::{select_coordinators, unreachable_coordinator_candidates};
use orbweave_api::Client;
use orbweave_api::drain::CordonView;
use orbweave_api::job::JobView;
use orbweave_api::types::{NodeState, NodeView, Service, Status};
use orbweave_core::job::source::Source;
use orbweave_core::job::ticket::{JobOptions, JobSpec};
use orbweave_dir::{StateDir, random_bytes};
use orbweave_failure::Failure;
use orbweave_input::component::registry::PlainHttp;
use orbweave_input::component::unmet::{self, Role};
use orbweave_input::component::{Component, fit};
use orbweave_input::manifest::model::Job;
use orbweave_model::isolation::{DEFAULT, ISOLATION_LABEL, JOB_PREFIX, SEPARATOR};
use orbweave_model::uses::{EXTENSIONS_LABEL, SITE_LABEL, SharedStoreName, input_folder_labels};
use orbweave_model::{Resources, Wall, WorkloadName, limit};
use orbweave_trust::SecretKey;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

/// Number of random hexadecimal digits appended to the component's name to form a job name.
const JOB_NAME_SUFFIX_DIGITS: usize = 6;
/// Exit code for a usage error.
const EXIT_USAGE: u8 = 2;
/// The placeholder version that is written into the release of a job's component, because jobs are not
/// versioned.
const JOB_RELEASE_VERSION: &str = "0";

/// The client, keys and mesh state needed to submit jobs.
struct JobSubmitter<'a> {
    client: &'a Client,
    operator_key: SecretKey,
    publisher_key: SecretKey,
    node_status: Status,
    nodes: Vec<NodeView>,
    /// Whether `--force` was given: submit the job even if unreachable nodes may already have a job with the
    /// same name.
    force_submission: bool,
    plain_http_registries: PlainHttp,
    planning: JobPlanningArgs,
}

/// Submits the jobs that the flags or a manifest describe, and waits for them unless `--detach` is set.
pub async fn run(client: &Client, dir: &StateDir, args: JobRunArgs) -> Result<(), Failure> {
    if args.component.is_none() && args.input.len() == 1 {
        return Err(Failure::new("the job has an input, but no component is specified")
            .fix("specify the component: `orbweave job run COMPONENT --input FILE`")
            .code(EXIT_USAGE));
    }
    let submitter = JobSubmitter {
        client,
        operator_key: signing::load_operator_key(dir, args.operator_key.as_deref())?,
        publisher_key: signing::load_publisher_key(dir, args.key.as_deref())?,
        node_status: client.get("/v1/status").await?,
        nodes: client.get("/v1/nodes").await?,
        force_submission: args.force,
        plain_http_registries: args.registries.plain(),
        planning: args.planning.clone(),
    };
    unmet::other_version(&submitter.node_status.version).iter().for_each(|text| output::note(text));
    let format = args.output.format;
    let save_to = args.save_to.as_ref();
    let no_files_error = |fix: &str| {
        Failure::new("--save-to is set, but no output directory is declared").fix(fix).code(EXIT_USAGE)
    };
    if let Some(mut job) = args.job() {
        let output_dir = args.output_dir.as_deref();
        match output_dir {
            Some(dir) => job.mount_output_dir(dir).map_err(|why| Failure::new(why).code(EXIT_USAGE))?,
            None if save_to.is_some() => return Err(no_files_error("add --output-dir PATH, such as /out")),
            None => {}
        }
        let program = match args.component {
            Some(_) => None,
            None => {
                let context =
                    "the last --input value, which is used as the component because none is specified";
                Some(
                    submitter
                        .load_job_component(&job, None)
                        .await
                        .map_err(|failure| failure.about(context))?,
                )
            }
        };
        let name = submitter.submit(args.name, &job, program).await?;
        let save_to = output_dir.map(|_| save_to.cloned().unwrap_or_else(|| name.as_str().into()));
        return match (args.detach, format) {
            (false, _) => wait_and_print_job_result(client, &name, format, save_to.as_deref()).await,
            (true, Format::Text) => output::print(&format!("{name}\n")),
            (true, Format::Json) => output::print_json(&fetch_job(client, &name).await?),
        };
    }
    let path = args.file.unwrap_or_default();
    let (mut jobs, base_dir) = manifests::read_jobs(&path, args.expand_env)?;
    client.namespace().map_or(Ok(()), |namespace| qualify(namespace, &mut jobs.metadata.name))?;
    if save_to.is_some() && jobs.spec.jobs.values().all(|job| job.output_dir.is_none()) {
        return Err(no_files_error("add `outputDir: /out` to a job of the manifest"));
    }
    let jobs = jobs.in_order(args.name).map_err(|mut e| {
        e.file = Some(path);
        e
    })?;
    // Validate all jobs before submitting any, as far as possible.
    let jobs: Vec<(WorkloadName, Job)> =
        jobs.into_iter().map(|(name, job)| (name, job.within(&base_dir))).collect();
    let (mut programs, mut packed) = (BTreeMap::new(), Vec::new());
    for (name, job) in &jobs {
        let program = submitter.load_job_component(job, programs.get(&job.component)).await?;
        crate::workload::secret::check(client, name, &job.uses).await?;
        crate::workload::deploy::references::warn_of_missing_logins(client, name, &job.uses).await?;
        packed.push(program.clone().with_files(&job.uses.files, &base_dir)?);
        programs.insert(job.component.clone(), program);
    }
    for ((name, job), program) in jobs.iter().zip(packed) {
        submitter.submit(Some(name.clone()), job, Some(program)).await?;
        if args.detach && format == Format::Text {
            output::print(&format!("{name}\n"))?;
        }
    }
    let mut views = Vec::new();
    if args.detach {
        if format == Format::Json {
            for (name, _) in &jobs {
                views.push(fetch_job(client, name).await?);
            }
            output::print_json(&views)?;
        }
        return Ok(());
    }
    for (name, _) in &jobs {
        views.push(wait_until_finished(client, name).await?);
    }
    // Output that another job reads is intermediate, and is not printed.
    let consumed: BTreeSet<&WorkloadName> = jobs.iter().filter_map(|(_, job)| job.from.as_ref()).collect();
    let is_final = |job: &JobView| !consumed.contains(&job.name);
    match format {
        Format::Json => json::print_jobs_json(client, &views, is_final).await?,
        Format::Text => {
            for job in views.iter().filter(|job| is_final(job)) {
                print_task_outputs(client, job, None).await?;
            }
        }
    }
    let returns_files =
        |name: &WorkloadName| jobs.iter().any(|(own, job)| own == name && job.output_dir.is_some());
    for job in views.iter().filter(|job| returns_files(&job.name)) {
        let dir: PathBuf = save_to.cloned().unwrap_or_default().join(job.name.as_str());
        files::fetch(client, job, None, Some(&dir)).await?;
    }
    views.iter().try_for_each(ensure_job_succeeded)
}

impl JobSubmitter<'_> {
    /// Returns a job's component, after checking that it can run as a job. The component is read from its
    /// file or registry unless `cached` is given.
    async fn load_job_component(&self, job: &Job, cached: Option<&Component>) -> Result<Component, Failure> {
        let path = &job.component;
        let component = match cached {
            Some(cached) => cached.clone(),
            None => Component::read(path, &self.plain_http_registries).await?,
        };
        if !component.interfaces.is_command() {
            let path = path.display();
            return Err(Failure::new(format!(
                "{path} does not export wasi:cli/run (version 0.2 or 0.3), which a job needs"
            ))
            .fix("build the component as a command, or deploy it as a service with `orbweave deploy`"));
        }
        if job.output_dir.is_some() && !component.interfaces.imports("wasi:filesystem/preopens") {
            let problem =
                format!("{} cannot write files: it does not import wasi:filesystem", path.display());
            return Err(Failure::new(problem).fix("remove --output-dir, or `outputDir` in a manifest"));
        }
        unmet::check_granted(&component, Role::Job, &fit::granted_capabilities(&job.uses))
            .and_then(|()| fit::reject_idle_uses(&component.interfaces, &job.uses))
            .map_err(|failure| failure.about(path.display()))?;
        if cached.is_none() {
            component.tell();
        }
        Ok(component)
    }

    /// Submits a job, unless a job with this name already exists, and returns the job's name. Loads the job's
    /// component unless `program` is given.
    async fn submit(
        &self,
        name: Option<WorkloadName>,
        job: &Job,
        program: Option<Component>,
    ) -> Result<WorkloadName, Failure> {
        let has_explicit_name = name.is_some();
        if let Some(name) = &name
            && self.job_exists(name).await?
        {
            return Ok(name.clone());
        }
        let program = match program {
            Some(program) => program,
            None => self.load_job_component(job, None).await?,
        };
        let namespace = self.client.namespace().map(|name| name.as_str()).filter(|name| *name != DEFAULT);
        let name =
            name.map_or_else(|| generate_job_name(&job_name_prefix_in(namespace, &program.name)), Ok)?;
        let described = self.describe(&name, has_explicit_name, job, &program).await?;
        self.send(name, has_explicit_name, described).await
    }

    /// Uploads a job's component and input, and returns the content of its ticket.
    async fn describe(
        &self,
        name: &WorkloadName,
        has_explicit_name: bool,
        job: &Job,
        program: &Component,
    ) -> Result<(JobSpec, JobOptions), Failure> {
        let (client, status) = (self.client, &self.node_status);
        let mut job = job.clone();
        program.mount_own_files(&mut job.uses.files);
        let namespace = crate::client::isolated_namespace_of(client, name.as_str()).await?;
        let component = job_name_prefix_in(namespace, &program.name);
        let source = match job.from.clone() {
            Some(mut from) => {
                orbweave_model::isolation::qualify(namespace.unwrap_or(DEFAULT), &mut from)
                    .map_err(Failure::new)?;
                Some(self.resolve_source_job(&from).await?)
            }
            None => None,
        };
        let (tasks, UploadedInputs { batch_size, batch_inputs: inputs }) = match &source {
            Some((source, spec)) => derive_tasks_from_source_job(&source.job, spec, job.tasks)?,
            None => {
                let inputs = input::read(&job.input, job.lines.as_deref(), job.tasks.unwrap_or(1))?;
                (inputs.task_count(), inputs.upload(client, self.nodes.len()).await?)
            }
        };
        upload_blob(client, program.bytes.clone()).await?;
        let (validity, mesh) = (signing::DEPLOY_RELEASE_VALIDITY, Some(status.mesh));
        // No workload can have this name. Otherwise, a workload deployed later could count as a newer release
        // of the component and stop the job.
        let signed_as = format!("{JOB_PREFIX}{component}");
        let signed = signing::sign_release(
            &self.publisher_key,
            &program.bytes,
            &signed_as,
            JOB_RELEASE_VERSION,
            validity,
            mesh,
            &job.component,
        )?;
        let mut requires = fit::node_conditions(&job.uses, &job.requires)?;
        for label in self.planning.input_folder.as_deref().into_iter().flat_map(input_folder_labels) {
            requires.and(&label).map_err(|error| {
                Failure::new(format!("cannot select the nodes that have the input folder: {error}"))
                    .fix("remove a condition from --requires")
            })?;
        }
        if job.output_dir.is_some() {
            requires.and(EXTENSIONS_LABEL).map_err(fit::too_many_conditions)?;
        }
        if job.uses.shared_stores().next().is_some() && requires.conditions().all(|of| of != SITE_LABEL) {
            requires.and(SITE_LABEL).map_err(fit::too_many_conditions)?;
        }
        if namespace.is_some() {
            requires.and(ISOLATION_LABEL).map_err(fit::too_many_conditions)?;
        }
        let spec = JobSpec {
            release: signed.into(),
            args: job.args.clone(),
            env: job.env.iter().map(|(name, value)| (name.clone(), value.0.clone())).collect(),
            tasks,
            lot: batch_size,
            inputs,
            requires,
            need: Resources {
                cpu_milli: job.resources.cpu.0,
                memory_bytes: job.resources.memory.0,
                instances: 1,
                accelerator_milli: 0,
                power_milliwatt: None,
            },
            task_ms: job.time.millis(),
            deadline: Wall(output::now_ms()) + job.deadline.0,
            retries: job.retries,
            stewards: select_coordinators(name, (!has_explicit_name).then_some(status.node), &self.nodes),
            cancelled: false,
            source: source.map(|(source, _)| source),
        };
        if let Some(reason) = spec.flaw() {
            return Err(Failure::new(format!("the job {name} is invalid: {reason}")));
        }
        let mut options = JobOptions::default();
        options.output_bytes_max = job.max_output.map(|max| max.0);
        options.uses = job.uses.as_agreed();
        options.uses.iter_mut().for_each(|uses| uses.output_dir.clone_from(&job.output_dir));
        options.uses.iter_mut().for_each(|uses| uses.qualify_secrets(namespace.unwrap_or(DEFAULT)));
        let in_own_namespace = |store: &SharedStoreName| {
            let own = namespace.filter(|_| store.namespace().as_str() == DEFAULT)?;
            SharedStoreName::new(&own.parse().ok()?, store.name()).ok()
        };
        options.uses.iter_mut().for_each(|uses| uses.rename_shared_stores(in_own_namespace));
        for used in job.uses.shared_stores() {
            let name = in_own_namespace(&used.name).unwrap_or_else(|| used.name.clone());
            if namespace.is_none_or(|own| name.namespace().as_str() == own) {
                check_store_exists(client, &name, used).await?;
            }
        }
        options.expected_task_ms = self.planning.expect_time.map(|time| time.millis());
        options.expected_output_bytes = self.planning.expect_output;
        options.input_folder.clone_from(&self.planning.input_folder);
        Ok((spec, options))
    }

    /// Signs and submits a job's ticket, and returns the job's name.
    async fn send(
        &self,
        name: WorkloadName,
        has_explicit_name: bool,
        (spec, options): (JobSpec, JobOptions),
    ) -> Result<WorkloadName, Failure> {
        let (client, tasks) = (self.client, spec.tasks);
        submit_job_ticket(client, &self.operator_key, &self.node_status, &name, (&spec, &options)).await?;
        // Another client may have submitted the same name concurrently. Its deadline would differ from ours.
        let accepted = if has_explicit_name { find_job(client, &name).await.ok().flatten() } else { None };
        if accepted.is_some_and(|job| job.deadline_ms != spec.deadline.0) {
            print_job_exists_note(&name);
            return Ok(name);
        }
        output::note(&format!(
            "{name}: accepted, with {tasks} {} to run",
            if tasks == 1 { "task" } else { "tasks" }
        ));
        if let [only_coordinator] = spec.stewards[..] {
            let node = self.nodes.iter().find(|node| node.id == only_coordinator);
            output::note(&format!(
                "only the node {} tracks the job {name}, because there are fewer than three nodes: the \
                 job's status is unavailable while that node is down",
                node.map_or_else(|| only_coordinator.short(), |node| node.name.clone())
            ));
        }
        Ok(name)
    }

    /// Returns whether a job with this name was already submitted. Jobs are identified by name only.
    async fn job_exists(&self, name: &WorkloadName) -> Result<bool, Failure> {
        let client = self.client;
        if let Some(existing) = find_job(client, name).await? {
            if existing.tasks_over < existing.tasks
                && existing.answering as usize <= existing.stewards.len() / 2
            {
                // The job may not have been accepted yet, which requires a majority of its coordinators to
                // store it.
                require_coordinator_quorum(&existing, &self.nodes)?;
                let ticket = client.get_bytes(&format!("/v1/jobs/{name}/ticket")).await?;
                client.post_bytes("/v1/records", ticket).await?;
            }
            print_job_exists_note(name);
            return Ok(true);
        }
        let forgotten = get_json_if_supported(client, "/v1/nodes/forgotten").await?.unwrap_or_default();
        let unreachable =
            unreachable_coordinator_candidates(name, &self.nodes_with_jobs().await?, &forgotten);
        if !unreachable.is_empty() && !self.force_submission {
            return Err(Failure::new(format!(
                "cannot determine whether {name} has already run: the nodes that would store the job ({}) \
                 cannot be reached",
                unreachable.join(" and ")
            ))
            .fix(
                "wait until those nodes are reachable again, or pass --force and accept that the job may \
                 run twice",
            ));
        }
        Ok(false)
    }

    /// Returns the nodes, without those that have stopped after a drain in which they handed their jobs over.
    async fn nodes_with_jobs(&self) -> Result<Vec<NodeView>, Failure> {
        let mut nodes = Vec::new();
        for node in &self.nodes {
            let is_gone =
                node.service == Service::Drained && matches!(node.state, NodeState::Down | NodeState::Left);
            let cordon: Option<CordonView> = match is_gone {
                true => get_json_if_supported(self.client, &format!("/v1/nodes/{}/cordon", node.id)).await?,
                false => None,
            };
            nodes.extend(cordon.is_none_or(|cordon| cordon.keeps_data).then(|| node.clone()));
        }
        Ok(nodes)
    }

    /// Looks up the job whose output another job will read.
    async fn resolve_source_job(&self, name: &WorkloadName) -> Result<(Source, Arc<JobSpec>), Failure> {
        let job = fetch_job(self.client, name).await?;
        if job.tasks_over == job.tasks && job.answering as usize <= job.stewards.len() / 2 {
            // Its results come from spare copies, which the coordinators of another job do not read.
            return Err(Failure::new(format!(
                "a job cannot read from {name}: most of the nodes that ran it are gone"
            ))
            .fix(format!("save the output with `orbweave job logs {name}`, and pass it with --input")));
        }
        let (ticket, spec) = fetch_job_ticket(self.client, &self.node_status, name).await?;
        let identity = spec.identity(&ticket.id().author);
        Ok((Source { job: name.clone(), identity, stewards: spec.stewards.clone() }, spec))
    }
}

fn print_job_exists_note(name: &WorkloadName) {
    output::note(&format!(
        "the job {name} already exists and is not run again, even if its settings have changed; to run a \
         new job, use another name"
    ));
}

/// Returns the task count and batch size of a job that reads the output of the job `source`. The new job
/// either has the same tasks and batches as `source`, or has a single task that reads all of the output.
fn derive_tasks_from_source_job(
    source: &WorkloadName,
    source_spec: &JobSpec,
    tasks: Option<u32>,
) -> Result<(u32, UploadedInputs), Failure> {
    let inputs = Vec::new();
    match tasks {
        Some(1) => Ok((1, UploadedInputs { batch_size: 1, batch_inputs: inputs })),
        Some(other) if other != source_spec.tasks => Err(Failure::new(format!(
            "the input job {source} has {} tasks, and their output cannot be divided among {other} tasks",
            source_spec.tasks
        ))
        .fix("omit --tasks, or pass --tasks 1 for one task that reads all of the output")),
        _ => Ok((source_spec.tasks, UploadedInputs { batch_size: source_spec.lot, batch_inputs: inputs })),
    }
}

/// Derives the prefix of a job's name from its component's name.
fn job_name_prefix(component: &str) -> String {
    let name: String =
        component.to_lowercase().chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect();
    let name = name.trim_matches('-');
    let name: String = name.chars().take(limit::NAME_BYTES_MAX - JOB_NAME_SUFFIX_DIGITS - 1).collect();
    if name.parse::<WorkloadName>().is_ok() { name } else { "job".to_owned() }
}

fn job_name_prefix_in(namespace: Option<&str>, component: &str) -> String {
    let prefix = job_name_prefix(component);
    let Some(namespace) = namespace else { return prefix };
    format!("{namespace}{SEPARATOR}{prefix}")
        .chars()
        .take(limit::NAME_BYTES_MAX - JOB_NAME_SUFFIX_DIGITS - 1)
        .collect()
}

fn generate_job_name(component: &str) -> Result<WorkloadName, Failure> {
    let random: [u8; JOB_NAME_SUFFIX_DIGITS / 2] = random_bytes().map_err(Failure::new)?;
    format!("{component}-{}", data_encoding::HEXLOWER.encode(&random)).parse().map_err(Failure::new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_name_is_derived_from_the_component_name() {
        for (component, name) in [("hash-input", "hash-input"), ("My Tool_2", "my-tool-2"), ("..", "job")] {
            assert_eq!(job_name_prefix(component), name);
        }
        assert!(generate_job_name(&job_name_prefix(&"x".repeat(200))).is_ok());
    }
}
