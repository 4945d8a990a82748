//! `deploy` and `delete`: a new generation of a workload, signed by its operator.

mod delete;
pub(crate) mod references;
mod releases;
pub mod shared;

pub use delete::delete;

use super::{manifests, plan, provider, rollout, secret, uses, wait};
use crate::args::{DeployArgs, SourceArgs};
use crate::client::hand_in;
use crate::client::naming::parts_of;
use crate::client::workloads::{describe, options_of, spec_of, submit_with};
use crate::output::{self, Format};
use crate::signing;
use crate::store::voters;
use bytes::Bytes;
use orbweave_api::Client;
use orbweave_api::types::{RolloutState, Status};
use orbweave_core::messages::TopicFilter;
use orbweave_core::workload::{PartOf, Rollout, WorkloadOptions, WorkloadSpec};
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_input::component::{Component, fit, unmet};
use orbweave_input::manifest::ManifestFile;
use orbweave_model::uses::SharedName;
use orbweave_model::{Hash, PublicKey, WorkloadName};
use orbweave_trust::SecretKey;
use releases::{read_release, same_component, still_good};
use serde::Serialize;
use std::collections::BTreeSet;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Deployed<'a> {
    workload: &'a WorkloadName,
    generation: u64,
    component: Hash,
    #[serde(skip_serializing_if = "Option::is_none")]
    publisher: Option<PublicKey>,
    operator: PublicKey,
    unchanged: bool,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    shared_stores: BTreeSet<String>,
}

/// A manifest with all that a new generation of its workload is made of.
pub struct Prepared {
    /// The manifest.
    pub file: ManifestFile,
    /// The component.
    pub bytes: Bytes,
    /// The node that is asked.
    pub status: Status,
    /// What holds so far, if there is any.
    pub known: Option<WorkloadSpec>,
    /// What should run.
    pub spec: WorkloadSpec,
    /// What is said beside the specification so far.
    pub known_options: WorkloadOptions,
    /// What should be.
    pub options: WorkloadOptions,
    /// How far the last change is, where it goes to a few replicas at a time.
    pub state: Option<RolloutState>,
    /// The key that signed the release just now; none if one was there.
    publisher: Option<PublicKey>,
}

impl Prepared {
    /// What the workload is called.
    pub fn name(&self) -> &WorkloadName {
        &self.file.manifest.metadata.name
    }

    /// Whether the mesh wants exactly this already.
    pub fn is_known(&self) -> bool {
        // What a rollout could go back to is no part of what is wanted.
        let plain = |spec: &WorkloadSpec| {
            let rollout = spec.rollout.clone();
            let rollout =
                rollout.map(|r| Rollout { previous: None, paused: false, attempt: None, proven: None, ..r });
            WorkloadSpec { generation: 0, origin: None, growth: None, rollout, ..spec.clone() }
        };
        let same = |known: &WorkloadSpec| plain(known) == plain(&self.spec);
        // What was taken back is wanted, and does not run: it is tried once more.
        self.state != Some(RolloutState::RolledBack)
            && self.known.as_ref().is_some_and(same)
            && self.options == self.known_options
    }

    /// Whether it has come to rest and goes on as it runs: it is no part of what changes around
    /// it, and does not go back with that.
    fn stays(&self) -> bool {
        let rests = matches!(self.state, None | Some(RolloutState::Complete));
        let known = self.known.as_ref().filter(|known| !known.deleted);
        rests && known.is_some_and(|known| known.run_key() == self.spec.run_key())
    }
}

/// What a manifest describes: one workload, or those of an application.
pub struct Source {
    /// The application, if it is one.
    pub application: Option<WorkloadName>,
    /// Its workloads.
    pub workloads: Vec<Prepared>,
    /// Workloads of the application that the manifest names no more.
    pub dropped: Vec<WorkloadName>,
}

/// Reads the manifest and its components, and signs a release where there is none that is
/// still good. Nothing is handed in. A workload that is in no application becomes part of one that
/// names it.
pub async fn prepare(client: &Client, dir: &StateDir, args: &SourceArgs) -> Result<Source, Failure> {
    let files = manifests::workloads(&args.file, args.expand_env)?;
    let application = files.first().and_then(|file| file.application.clone());
    if application.is_some() && args.release.is_some() {
        return Err(Failure::new("--release is of one component, and this is an application")
            .fix("name each release in the manifest: `component: { file: …, release: … }`"));
    }
    let mut workloads = Vec::new();
    for file in files {
        workloads.push(prepare_one(client, dir, args, file).await?);
    }
    for prepared in &workloads {
        let known = prepared.known.as_ref().filter(|known| !known.deleted);
        let owner = known.and_then(|known| known.part_of.as_ref()).map(|part| &part.application);
        if let Some(other) = owner.filter(|owner| Some(*owner) != application.as_ref()) {
            let name = prepared.name();
            return Err(Failure::new(format!("{name} is part of the application {other}"))
                .fix("choose another name, or delete it first"));
        }
    }
    let mut dropped = Vec::new();
    if let Some(application) = &application {
        // All that this changes is one change.
        let mut generation = 0;
        for name in parts_of(client, application).await? {
            let known = spec_of(client, &name).await?;
            // Otherwise its parts would be deleted as no longer named.
            if let (Some(known), Some(wanted)) = (&known, workloads.first())
                && known.namespace() != wanted.spec.namespace()
            {
                let holder = known.namespace();
                return Err(Failure::new(format!(
                    "the application {application} belongs to the namespace {holder}"
                ))
                .fix("choose another name"));
            }
            let known = known.and_then(|spec| spec.part_of);
            generation = known.map_or(generation, |part| generation.max(part.generation));
            if workloads.iter().all(|prepared| *prepared.name() != name) {
                dropped.push(name);
            }
        }
        let part = PartOf { application: application.clone(), generation: generation + 1 };
        for prepared in &mut workloads {
            let known = prepared.known.as_ref().filter(|known| !known.deleted);
            // As it was, so that what did not change is known as such.
            let before = known.map(|known| known.part_of.as_ref().map_or(0, |part| part.generation));
            let generation = before.unwrap_or(part.generation);
            prepared.spec.part_of = Some(PartOf { generation, ..part.clone() });
        }
        if workloads.iter().any(|prepared| !prepared.is_known()) {
            for prepared in workloads.iter_mut().filter(|prepared| !prepared.stays()) {
                prepared.spec.part_of = Some(part.clone());
            }
        }
    }
    Ok(Source { application, workloads, dropped })
}

async fn prepare_one(
    client: &Client,
    dir: &StateDir,
    args: &SourceArgs,
    file: ManifestFile,
) -> Result<Prepared, Failure> {
    let name = &file.manifest.metadata.name;
    let path = file.component();
    let component = Component::read(&path, &args.registries.plain()).await?;
    let (known, known_options) = (spec_of(client, name).await?, options_of(client, name).await?);
    if let Some(store) =
        SharedName::of_owner(name).filter(|_| known.as_ref().is_none_or(|known| known.deleted))
    {
        return Err(Failure::new(format!("the name {name} is reserved for the store {store}"))
            .fix("choose another name"));
    }
    if let Some(known) = &known {
        delete::check_namespace(name, &file.manifest.metadata.namespace, known, &known_options)?;
    }
    fit::check(&component, &file, &args.file, known.as_ref().is_some_and(|known| known.exclusive.is_some()))?;
    let component = component.with_files(&file.manifest.spec.uses.files, file.folder())?;
    component.tell();
    let bytes = component.bytes;
    let status: Status = client.get("/v1/status").await?;
    unmet::other_version(&status.version).iter().for_each(|text| output::note(text));
    let presigned = args.release.clone().or_else(|| file.release());
    let (release, publisher) = match presigned {
        Some(path) => {
            let release = read_release(&path)?;
            same_component(&release, &path, &file, &bytes)?;
            (release, None)
        }
        None => {
            let key = signing::publisher_key(dir, args.key.as_deref())?;
            let version = &file.manifest.spec.version.0;
            let sign = || {
                let life = signing::DEPLOY_LIFE;
                signing::sign(&key, &bytes, name.as_str(), version, life, Some(status.mesh), &path)
            };
            match known.as_ref().and_then(|known| still_good(known, &key.public(), &file, &bytes)) {
                Some(release) => (release, None),
                None => (sign()?, Some(key.public())),
            }
        }
    };
    let generation = known.as_ref().map_or(1, |known| known.generation + 1);
    let mut spec = file.manifest.workload(generation, release, status.node);
    if let Some(exclusive) = &mut spec.exclusive {
        *exclusive = voters::of(client, name, exclusive.lease_ms, known.as_ref()).await?;
    }
    let (run_key, mut state) = (spec.run_key(), None);
    if let (Some(rollout), Some(known)) = (&mut spec.rollout, &known) {
        let before = describe(client, name).await?.and_then(|d| d.rollout);
        state = before.as_ref().map(|before| before.state);
        rollout::carry_on(rollout, run_key, known, before.as_ref());
    }
    let mut options = file.options();
    shared::warn_of_private_data(name, &known_options, &options);
    secret::check(client, &file.manifest.spec.uses).await?;
    provider::carry_on(name, &known_options, &mut options)?;
    options.stores = voters::of_stores(client, name, &spec, (&known_options, &options)).await?;
    Ok(Prepared { bytes, status, known, spec, known_options, options, publisher, file, state })
}

/// What was deployed of an application.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct DeployedApplication<'a> {
    application: &'a WorkloadName,
    workloads: Vec<Deployed<'a>>,
    deleted: &'a [WorkloadName],
}

/// Signs, hands the components in, and says what should run.
pub async fn run(client: &Client, dir: &StateDir, args: DeployArgs) -> Result<(), Failure> {
    // Before anything is made: without the key nothing would come of it.
    let operator = signing::operator_key(dir, args.operator_key.as_deref())?;
    let source = prepare(client, dir, &args.source).await?;
    let owners = shared::prepare(client, &source.workloads, &source.dropped).await?;
    // All components are here before anything of an application changes.
    for prepared in &source.workloads {
        if let Some(key) = prepared.publisher {
            let (name, version) = (prepared.name(), &prepared.file.manifest.spec.version.0);
            output::note(&format!("Signed {name} {version} with the publisher key {}", key.short()));
        }
        hand_in(client, prepared.bytes.clone()).await?;
    }
    references::warn_of_missing(client, &source.workloads).await;
    for owner in owners.iter().filter(|owner| !owner.is_unchanged) {
        let status: Status = client.get("/v1/status").await?;
        submit_with(client, &operator, status.mesh, owner.name.owner(), (&owner.spec, &owner.options))
            .await?;
        if let (Format::Text, Some(summary)) = (args.output.format, owner.summary()) {
            output::say(&summary)?;
        }
    }
    let mut deployed = Vec::new();
    for prepared in &source.workloads {
        let done = deploy_one(client, &operator, prepared, &args).await;
        deployed.push(done.map_err(|failure| {
            if deployed.is_empty() {
                return failure;
            }
            failure
                .fix("what is named above is deployed already: mend this and deploy the same manifest again")
        })?);
    }
    if args.wait {
        for (prepared, said) in source.workloads.iter().zip(&deployed) {
            let generation = said.generation;
            wait::until_running(client, prepared.name(), generation, generation, args.timeout.0).await?;
        }
    }
    // Until then what ran before may call it.
    for name in &source.dropped {
        delete::delete_one(client, &operator, name, false).await?;
        if args.output.format == Format::Text {
            output::say(&format!("Deleted {name}, which the manifest names no more\n"))?;
        }
    }
    match (args.output.format, &source.application) {
        (Format::Text, _) => Ok(()),
        (Format::Json, None) => output::say_json(&deployed.first()),
        (Format::Json, Some(application)) => {
            let deleted = &source.dropped;
            output::say_json(&DeployedApplication { application, workloads: deployed, deleted })
        }
    }
}

async fn deploy_one<'a>(
    client: &Client,
    operator: &SecretKey,
    prepared: &'a Prepared,
    args: &DeployArgs,
) -> Result<Deployed<'a>, Failure> {
    let (name, spec) = (prepared.name(), &prepared.spec);
    // Who waits is told by and by.
    let misgivings = if args.wait { None } else { plan::misgivings(client, name, spec).await };
    let unchanged = prepared.known.as_ref().filter(|_| prepared.is_known()).map(|known| known.generation);
    let generation = unchanged.unwrap_or(spec.generation);
    if unchanged.is_none() {
        submit_with(client, operator, prepared.status.mesh, name, (spec, &prepared.options)).await?;
    }
    if args.output.format == Format::Text {
        output::say(&match unchanged {
            Some(generation) => format!("{name} is unchanged, generation {generation}\n"),
            None => {
                let (topics, uses) = (topics_in_words(&prepared.options), uses::in_words(&prepared.options));
                format!("Deployed {name}, generation {generation}, {}{topics}{uses}\n", in_words(spec))
            }
        })?;
    }
    if let Some(text) = misgivings {
        output::note(&text);
    }
    Ok(Deployed {
        workload: name,
        generation,
        component: Hash::of(&prepared.bytes),
        publisher: prepared.publisher,
        operator: operator.public(),
        unchanged: unchanged.is_some(),
        shared_stores: prepared.file.shared().iter().map(|used| used.name.to_string()).collect(),
    })
}

fn in_words(spec: &WorkloadSpec) -> String {
    if spec.is_on_each_node() { "one replica on each node".to_owned() } else { replicas(spec.replicas) }
}

fn topics_in_words(options: &WorkloadOptions) -> String {
    let Some(topics) = &options.topics else { return String::new() };
    let named = [("publishes", &topics.publishes), ("subscribes to", &topics.subscribes)];
    let named = named.iter().filter(|(_, topics)| !topics.is_empty());
    let text = |(what, topics): &(&str, &Vec<TopicFilter>)| {
        format!("; {what} {}", topics.iter().map(TopicFilter::as_str).collect::<Vec<_>>().join(", "))
    };
    named.map(text).collect()
}

/// A number of replicas in words.
pub fn replicas(count: u32) -> String {
    if count == 1 { "1 replica".to_owned() } else { format!("{count} replicas") }
}
