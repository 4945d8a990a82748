//! `job run`: what is handed in, by flags or by a manifest.

use super::input::{self, Packs};
use super::task_output::print_all;
use super::{away, find, finish, hand_in_ticket, json, must_be_heard, one, ticket_of, until_over, verdict};
use crate::args::JobRunArgs;
use crate::client::hand_in;
use crate::output::{self, Format};
use crate::signing;
use crate::workload::manifests;
use orbweave_api::Client;
use orbweave_api::job::JobView;
use orbweave_api::types::{NodeState, NodeView, Service, Status};
use orbweave_core::job::source::Source;
use orbweave_core::job::ticket::{JobOptions, JobSpec, STEWARDS_MAX};
use orbweave_dir::{StateDir, random_bytes};
use orbweave_failure::Failure;
use orbweave_input::component::registry::PlainHttp;
use orbweave_input::component::unmet::{self, Role};
use orbweave_input::component::{Component, fit};
use orbweave_input::manifest::jobs::Job;
use orbweave_model::{NodeId, Resources, Wall, WorkloadName, limit};
use orbweave_scheduler::rank;
use orbweave_trust::SecretKey;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Digits that a job gets behind its component's name.
const DIGITS: usize = 6;
/// The exit code of a command that lacks something.
const NOT_UNDERSTOOD: u8 = 2;
/// The version of a component that nobody gave one.
const VERSION: &str = "0";

/// Who hands jobs in, and where.
struct Desk<'a> {
    client: &'a Client,
    operator: SecretKey,
    publisher: SecretKey,
    status: Status,
    nodes: Vec<NodeView>,
    /// Whether a name is taken for free where nobody can tell.
    is_forced: bool,
    registries: PlainHttp,
}

/// Hands in what the flags or a manifest describe, and waits for it unless that is not wanted.
pub async fn run(client: &Client, dir: &StateDir, args: JobRunArgs) -> Result<(), Failure> {
    if args.component.is_none() && args.input.len() == 1 {
        return Err(Failure::new("no component is named, only an input for it")
            .fix("write `orbweave job run COMPONENT --input FILE`")
            .code(NOT_UNDERSTOOD));
    }
    let desk = Desk {
        client,
        operator: signing::operator_key(dir, args.operator_key.as_deref())?,
        publisher: signing::publisher_key(dir, args.key.as_deref())?,
        status: client.get("/v1/status").await?,
        nodes: client.get("/v1/nodes").await?,
        is_forced: args.force,
        registries: args.registries.plain(),
    };
    unmet::other_version(&desk.status.version).iter().for_each(|text| output::note(text));
    let format = args.output.format;
    if let Some(job) = args.job() {
        let program = match args.component {
            Some(_) => None,
            None => {
                let about = "the last of --input, which is the component where no other is named";
                Some(desk.program(&job, None).await.map_err(|failure| failure.about(about))?)
            }
        };
        let name = desk.submit(args.name, &job, program).await?;
        return match (args.detach, format) {
            (false, _) => finish(client, &name, format).await,
            (true, Format::Text) => output::say(&format!("{name}\n")),
            (true, Format::Json) => output::say_json(&one(client, &name).await?),
        };
    }
    let path = args.file.unwrap_or_default();
    let (jobs, folder) = manifests::jobs(&path, args.expand_env)?;
    let jobs = jobs.in_order(args.name).map_err(|mut e| {
        e.file = Some(path);
        e
    })?;
    // All or none, as far as that can be told before.
    let jobs: Vec<(WorkloadName, Job)> =
        jobs.into_iter().map(|(name, job)| (name, job.within(&folder))).collect();
    let (mut programs, mut packed) = (BTreeMap::new(), Vec::new());
    for (_, job) in &jobs {
        let program = desk.program(job, programs.get(&job.component)).await?;
        crate::workload::secret::check(client, &job.uses).await?;
        packed.push(program.clone().with_files(&job.uses.files, &folder)?);
        programs.insert(job.component.clone(), program);
    }
    for ((name, job), program) in jobs.iter().zip(packed) {
        desk.submit(Some(name.clone()), job, Some(program)).await?;
        if args.detach && format == Format::Text {
            output::say(&format!("{name}\n"))?;
        }
    }
    let mut views = Vec::new();
    if args.detach {
        if format == Format::Json {
            for (name, _) in &jobs {
                views.push(one(client, name).await?);
            }
            output::say_json(&views)?;
        }
        return Ok(());
    }
    for (name, _) in &jobs {
        views.push(until_over(client, name).await?);
    }
    // What others read is on its way, and not what was asked for.
    let read: BTreeSet<&WorkloadName> = jobs.iter().filter_map(|(_, job)| job.from.as_ref()).collect();
    let is_asked_for = |job: &JobView| !read.contains(&job.name);
    match format {
        Format::Json => json::print_several(client, &views, is_asked_for).await?,
        Format::Text => {
            for job in views.iter().filter(|job| is_asked_for(job)) {
                print_all(client, job, None).await?;
            }
        }
    }
    views.iter().try_for_each(verdict)
}

impl Desk<'_> {
    /// The component of a job, which runs to its end. It is read if it was not yet.
    async fn program(&self, job: &Job, known: Option<&Component>) -> Result<Component, Failure> {
        let path = &job.component;
        let component = match known {
            Some(known) => known.clone(),
            None => Component::read(path, &self.registries).await?,
        };
        if !component.interfaces.is_command() {
            let path = path.display();
            return Err(Failure::new(format!(
                "{path} does not export wasi:cli/run (version 0.2 or 0.3), which a job needs"
            ))
            .fix("build it as a command, or deploy it as a service with `orbweave deploy`"));
        }
        unmet::check_granted(&component, Role::Job, &fit::granted(&job.uses))
            .and_then(|()| fit::idle_uses(&component.interfaces, &job.uses))
            .map_err(|failure| failure.about(path.display()))?;
        if known.is_none() {
            component.tell();
        }
        Ok(component)
    }

    /// Hands a job in, unless one of this name is there already. Its program is read if it was not yet.
    async fn submit(
        &self,
        name: Option<WorkloadName>,
        job: &Job,
        program: Option<Component>,
    ) -> Result<WorkloadName, Failure> {
        let (client, status, is_chosen) = (self.client, &self.status, name.is_some());
        if let Some(name) = &name
            && self.is_there(name).await?
        {
            return Ok(name.clone());
        }
        let program = match program {
            Some(program) => program,
            None => self.program(job, None).await?,
        };
        let component = component_name(&program.name);
        let name = name.map_or_else(|| with_digits(&component), Ok)?;
        let source = match &job.from {
            Some(from) => Some(self.source_of(from).await?),
            None => None,
        };
        let (tasks, Packs { lot, inputs }) = match &source {
            Some((source, spec)) => cut_as(&source.job, spec, job.tasks)?,
            None => {
                let inputs = input::read(&job.input, job.lines.as_deref(), job.tasks.unwrap_or(1))?;
                (inputs.tasks(), inputs.hand_in(client, self.nodes.len()).await?)
            }
        };
        hand_in(client, program.bytes.clone()).await?;
        let (life, mesh) = (signing::DEPLOY_LIFE, Some(status.mesh));
        // No workload can have this name: what is deployed later would else pass for a newer release of
        // it, and stop the job.
        let signed_as = format!("job/{component}");
        let signed =
            signing::sign(&self.publisher, &program.bytes, &signed_as, VERSION, life, mesh, &job.component)?;
        let spec = JobSpec {
            release: signed.into(),
            args: job.args.clone(),
            env: job.env.iter().map(|(name, value)| (name.clone(), value.0.clone())).collect(),
            tasks,
            lot,
            inputs,
            requires: fit::conditions(&job.uses, &job.requires)?,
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
            stewards: stewards(&name, (!is_chosen).then_some(status.node), &self.nodes),
            cancelled: false,
            source: source.map(|(source, _)| source),
        };
        if let Some(flaw) = spec.flaw() {
            return Err(Failure::new(format!("{name} cannot be a job: {flaw}")));
        }
        let mut options = JobOptions::default();
        options.output_bytes_max = job.max_output.map(|max| max.0);
        options.uses = job.uses.as_agreed();
        hand_in_ticket(client, &self.operator, status, &name, (&spec, &options)).await?;
        // Somebody else may have asked for it at the same moment. Two callers name two deadlines.
        let accepted = if is_chosen { find(client, &name).await.ok().flatten() } else { None };
        if accepted.is_some_and(|job| job.deadline_ms != spec.deadline.0) {
            note_that_it_is_there(&name);
            return Ok(name);
        }
        output::note(&format!(
            "{name}: accepted, with {tasks} {} to run",
            if tasks == 1 { "task" } else { "tasks" }
        ));
        if let [alone] = spec.stewards[..] {
            let node = self.nodes.iter().find(|node| node.id == alone);
            output::note(&format!(
                "{} alone looks after {name}, since there are fewer than three nodes: while it is away nothing is \
                 known of the job",
                node.map_or_else(|| alone.short(), |node| node.name.clone())
            ));
        }
        Ok(name)
    }

    /// Whether a job of this name was handed in before: the name is what tells.
    async fn is_there(&self, name: &WorkloadName) -> Result<bool, Failure> {
        let client = self.client;
        if let Some(known) = find(client, name).await? {
            if known.answering as usize <= known.stewards.len() / 2 {
                // It may not have been accepted: most stewards must have it.
                must_be_heard(&known, &self.nodes)?;
                let ticket = client.get_bytes(&format!("/v1/jobs/{name}/ticket")).await?;
                client.post_bytes("/v1/records", ticket).await?;
            }
            note_that_it_is_there(name);
            return Ok(true);
        }
        let silent = silent_stewards(name, &self.nodes);
        if !silent.is_empty() && !self.is_forced {
            return Err(Failure::new(format!(
                "nobody can tell whether {name} was run before: {} would know, and cannot be reached",
                silent.join(" and ")
            ))
            .fix("wait for them, or say --force, and it may run twice"));
        }
        Ok(false)
    }

    /// A job whose output another one shall read.
    async fn source_of(&self, name: &WorkloadName) -> Result<(Source, Arc<JobSpec>), Failure> {
        one(self.client, name).await?;
        let (ticket, spec) = ticket_of(self.client, &self.status, name).await?;
        let identity = spec.identity(&ticket.id().author);
        Ok((Source { job: name.clone(), identity, stewards: spec.stewards.clone() }, spec))
    }
}

fn note_that_it_is_there(name: &WorkloadName) {
    output::note(&format!("{name} is there already, and is not run again, whatever has changed"));
}

/// As many tasks as the job before has, in the same lots; or one that reads all.
fn cut_as(source: &WorkloadName, before: &JobSpec, tasks: Option<u32>) -> Result<(u32, Packs), Failure> {
    let inputs = Vec::new();
    match tasks {
        Some(1) => Ok((1, Packs { lot: 1, inputs })),
        Some(other) if other != before.tasks => Err(Failure::new(format!(
            "{source} has {} tasks, and {other} cannot share what they write",
            before.tasks
        ))
        .fix("leave --tasks, or say --tasks 1 for one that reads all of it")),
        _ => Ok((before.tasks, Packs { lot: before.lot, inputs })),
    }
}

/// Whether a node may be a steward.
fn may_look_after(node: &NodeView) -> bool {
    let is_gone = matches!(node.state, NodeState::Left | NodeState::Dark | NodeState::Overdue);
    !is_gone && node.service == Service::Open && !node.scheduled
}

/// Of a name that somebody chose they go by the name alone: whoever hands it in elsewhere at the
/// same moment finds the same ones. Else this node is the first, and works first. The simulator
/// does not test this choice.
fn stewards(name: &WorkloadName, this: Option<NodeId>, nodes: &[NodeView]) -> Vec<NodeId> {
    let others = nodes.iter().filter(|node| may_look_after(node) && Some(node.id) != this);
    let (here, away): (Vec<&NodeView>, Vec<&NodeView>) =
        others.partition(|node| node.state == NodeState::Alive);
    let drawn = |from: Vec<&NodeView>, count| {
        rank::placers(name.as_str(), 0, from.into_iter().map(|node| node.id), count)
    };
    let mut stewards: Vec<NodeId> = this.into_iter().collect();
    stewards.extend(drawn(here, STEWARDS_MAX - stewards.len()));
    if stewards.len() == 2 {
        // Most of three are here: the third takes the job in when it is back.
        stewards.extend(drawn(away, 1));
    }
    // Two must both answer, where one of them alone could.
    if stewards.len() == 2 {
        stewards.truncate(1);
    }
    stewards
}

/// Those that would look after a job of this name had it been handed in before, where so many of them
/// are away that nobody can tell. After a partition of more than 45 minutes their records have
/// expired: they are not found, and the job runs again.
fn silent_stewards(name: &WorkloadName, nodes: &[NodeView]) -> Vec<String> {
    // Also one that left, or takes no more, may look after it.
    let all = nodes.iter().filter(|node| !node.scheduled).map(|node| node.id);
    let mut stewards = rank::placers(name.as_str(), 0, all, STEWARDS_MAX);
    if stewards.len() == 2 {
        stewards.truncate(1);
    }
    let away = away(&stewards, nodes);
    if away.len() * 2 >= stewards.len() { away } else { Vec::new() }
}

/// What a job is called whose component has this name.
fn component_name(component: &str) -> String {
    let name: String =
        component.to_lowercase().chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect();
    let name = name.trim_matches('-');
    let name: String = name.chars().take(limit::NAME_BYTES_MAX - DIGITS - 1).collect();
    if name.parse::<WorkloadName>().is_ok() { name } else { "job".to_owned() }
}

fn with_digits(component: &str) -> Result<WorkloadName, Failure> {
    let random: [u8; DIGITS / 2] = random_bytes().map_err(Failure::new)?;
    format!("{component}-{}", data_encoding::HEXLOWER.encode(&random)).parse().map_err(Failure::new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_free_only_where_most_would_know_it() {
        let nodes = |states: &[NodeState]| -> Vec<NodeView> {
            let node = |(i, state): (usize, &NodeState)| NodeView {
                id: NodeId([i as u8 + 1; 32]),
                name: format!("n{i}"),
                state: *state,
                dark_until_ms: None,
                this: i == 0,
                zone: "default".into(),
                scheduled: false,
                labels: Default::default(),
                addresses: Vec::new(),
                capacity: Resources::default(),
                free: Resources::default(),
                rtt_us: None,
                generation: 1,
                service: Service::Open,
                service_generation: 0,
                service_since_ms: 0,
                last_heard_ms: None,
            };
            states.iter().enumerate().map(node).collect()
        };
        let silent =
            |states: &[NodeState]| silent_stewards(&"nightly".parse().unwrap(), &nodes(states)).len();
        use NodeState::{Alive, Down, Left};
        assert_eq!(silent(&[Alive]), 0);
        assert_eq!(silent(&[Alive, Alive, Down]), 0);
        assert_eq!(silent(&[Alive, Down, Down]), 2);
        assert_eq!(silent(&[Alive, Left, Left]), 2);
        // One alone looks after it, and either may be the one.
        assert_eq!(silent(&[Alive, Down]) + silent(&[Down, Alive]), 1);
    }

    #[test]
    fn a_component_gives_its_job_a_name() {
        for (component, name) in [("hash-input", "hash-input"), ("My Tool_2", "my-tool-2"), ("..", "job")] {
            assert_eq!(component_name(component), name);
        }
        assert!(with_digits(&component_name(&"x".repeat(200))).is_ok());
    }
}
