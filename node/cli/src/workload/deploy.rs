//! `deploy` and `delete`: submit a new generation of a workload, signed by its operator.

mod delete;
pub(crate) mod deviation;
mod migrations;
pub(crate) mod parts;
pub(crate) mod references;
mod releases;
pub(crate) mod review;
pub mod shared;
mod sizes;

pub use delete::delete;

use super::{fleet, manifests, messaging, plan, provider, rollout, secret, sites, uses, wait};
use crate::args::{DeployArgs, SourceArgs};
use crate::client::naming::fetch_application_workloads;
use crate::client::workloads::{
    Change, fetch_rollout, fetch_spec, fetch_workload_options, submit_change, submit_workload_with_options,
};
use crate::client::{staging, upload_blob};
use crate::output::{self, Format};
use crate::signing::{self, parts::PartList};
use crate::store::voters;
use bytes::Bytes;
use orbweave_api::Client;
use orbweave_api::types::{RolloutState, Status};
use orbweave_core::lineage::ChangeIntent;
use orbweave_core::workload::{PartOf, Rollout, WorkloadOptions, WorkloadSpec};
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_input::component::{Component, fit, unmet};
use orbweave_input::manifest::model::ManifestFile;
use orbweave_model::uses::SharedStoreName;
use orbweave_model::{Hash, PublicKey, WorkloadName};
use orbweave_trust::SecretKey;
use releases::{check_release_matches, find_reusable_release, read_release};
use serde::Serialize;
use std::collections::BTreeSet;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct DeployResult<'a> {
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

/// A workload's manifest, with everything needed to submit its next generation.
pub struct PreparedWorkload {
    /// The workload's manifest.
    pub manifest: ManifestFile,
    /// The component's bytes.
    pub component_bytes: Bytes,
    /// The status of the node to which the command is connected.
    pub node_status: Status,
    /// The current specification, if the workload has one.
    pub current_spec: Option<WorkloadSpec>,
    /// The workload's desired specification.
    pub spec: WorkloadSpec,
    /// The workload's current options, which its record stores next to the specification.
    pub current_options: WorkloadOptions,
    /// The workload's desired options.
    pub desired_options: WorkloadOptions,
    /// The state of the latest rollout, if the workload uses rolling updates.
    pub rollout_state: Option<RolloutState>,
    /// The key that signed a new release for this deploy, or `None` if an existing release is used.
    new_release_publisher: Option<PublicKey>,
    intent: ChangeIntent,
}

impl PreparedWorkload {
    /// Returns the workload's name.
    pub fn name(&self) -> &WorkloadName {
        &self.manifest.manifest.metadata.name
    }

    /// Returns whether exactly this specification and these options are already deployed.
    pub fn is_unchanged(&self) -> bool {
        // Rollout bookkeeping, such as the previous revision, is not part of the desired state.
        let normalize = |spec: &WorkloadSpec| {
            let rollout = spec.rollout.clone();
            let rollout =
                rollout.map(|r| Rollout { previous: None, paused: false, attempt: None, proven: None, ..r });
            WorkloadSpec { generation: 0, origin: None, growth: None, rollout, ..spec.clone() }
        };
        let same = |current: &WorkloadSpec| normalize(current) == normalize(&self.spec);
        // Deploying a rolled-back specification again retries it.
        self.rollout_state != Some(RolloutState::RolledBack)
            && self.current_spec.as_ref().is_some_and(same)
            && self.desired_options == staging::without_progress(&self.current_options)
    }

    /// Returns whether the workload keeps its current revision and has no unfinished rollout. Such a workload
    /// takes no part in its application's update or rollback.
    fn keeps_current_revision(&self) -> bool {
        let is_settled = matches!(self.rollout_state, None | Some(RolloutState::Complete));
        let current = self.current_spec.as_ref().filter(|current| !current.deleted);
        is_settled && current.is_some_and(|current| current.run_key() == self.spec.run_key())
    }
}

/// The workloads that a manifest describes: a single one, or those of an application.
pub struct Source {
    /// The application's name, if the manifest describes one.
    pub application: Option<WorkloadName>,
    /// The workloads in the manifest.
    pub workloads: Vec<PreparedWorkload>,
    /// Deployed workloads of the application that are missing from the manifest.
    pub dropped: Vec<WorkloadName>,
}

/// Prepares a manifest for deployment: reads it and its components, and signs a release for each component
/// that has no reusable release. Submits nothing.
///
/// If an application's manifest names an existing standalone workload, that workload becomes part of the
/// application.
pub async fn prepare_manifest(client: &Client, dir: &StateDir, args: &SourceArgs) -> Result<Source, Failure> {
    let files = manifests::read_workloads(client, &args.file, args.expand_env).await?;
    let application = files.first().and_then(|file| file.application.clone());
    if application.is_some() && args.release.is_some() {
        return Err(Failure::new(
            "--release applies to a single component, but the manifest describes an application",
        )
        .fix("name each release in the manifest: `component: { file: …, release: … }`"));
    }
    let (mut workloads, status) = (Vec::new(), client.get::<Status>("/v1/status").await?);
    for file in files {
        workloads.push(prepare_workload(client, dir, args, (file, status.clone())).await?);
    }
    for prepared in &workloads {
        let current = prepared.current_spec.as_ref().filter(|current| !current.deleted);
        let owner = current.and_then(|current| current.part_of.as_ref()).map(|part| &part.application);
        if let Some(other) = owner.filter(|owner| Some(*owner) != application.as_ref()) {
            let name = prepared.name();
            return Err(Failure::new(format!("{name} is part of the application {other}"))
                .fix("choose another name, or delete that workload first"));
        }
    }
    let mut dropped = Vec::new();
    if let Some(application) = &application {
        // All workloads that this deploy changes share one application generation.
        let mut generation = 0;
        for name in fetch_application_workloads(client, application).await? {
            let current = fetch_spec(client, &name).await?;
            // Otherwise, the other namespace's workloads would be deleted as missing from the manifest.
            if let (Some(current), Some(wanted)) = (&current, workloads.first())
                && current.namespace() != wanted.spec.namespace()
            {
                let holder = current.namespace();
                return Err(Failure::new(format!(
                    "the application {application} belongs to the namespace {holder}"
                ))
                .fix("choose another name"));
            }
            let current = current.and_then(|spec| spec.part_of);
            generation = current.map_or(generation, |part| generation.max(part.generation));
            if workloads.iter().all(|prepared| *prepared.name() != name) {
                dropped.push(name);
            }
        }
        let deployment = Some(deployment_id(&workloads));
        let submitted = workloads.iter().filter_map(|prepared| {
            let current = prepared
                .current_spec
                .as_ref()
                .filter(|_| prepared.current_options.deployment == deployment)?;
            (current.part_of.as_ref()?.generation == generation)
                .then(|| current.run_key() == prepared.spec.run_key())
        });
        let is_resumed = submitted.reduce(|all_same, is_same| all_same && is_same) == Some(true)
            && workloads.iter().all(|prepared| prepared.rollout_state != Some(RolloutState::RolledBack));
        let part =
            PartOf { application: application.clone(), generation: generation + u64::from(!is_resumed) };
        for prepared in &mut workloads {
            let current = prepared.current_spec.as_ref().filter(|current| !current.deleted);
            // Keep the current application generation at first, so that unchanged workloads compare equal.
            let before = current.map(|current| current.part_of.as_ref().map_or(0, |part| part.generation));
            let generation = before.unwrap_or(part.generation);
            prepared.spec.part_of = Some(PartOf { generation, ..part.clone() });
            prepared.desired_options.deployment = prepared.current_options.deployment;
        }
        if workloads.iter().any(|prepared| !prepared.is_unchanged()) {
            for prepared in workloads.iter_mut().filter(|prepared| !prepared.keeps_current_revision()) {
                (prepared.spec.part_of, prepared.desired_options.deployment) =
                    (Some(part.clone()), deployment);
            }
        }
    }
    Ok(Source { application, workloads, dropped })
}

/// Returns a number that is the same whenever the same revisions of an application are deployed.
fn deployment_id(workloads: &[PreparedWorkload]) -> u64 {
    let revisions = workloads.iter().flat_map(|prepared| {
        // Signing a component again changes its release.
        let version = prepared.manifest.manifest.spec.version.0.clone();
        let settings = WorkloadSpec { release: version.into_bytes(), ..prepared.spec.clone() }.run_key();
        [Hash::of(prepared.name().as_str().as_bytes()).0, Hash::of(&prepared.component_bytes).0, settings.0]
    });
    let [a, b, c, d, e, f, g, h, ..] = Hash::of(&revisions.flatten().collect::<Vec<u8>>()).0;
    u64::from_be_bytes([a, b, c, d, e, f, g, h])
}

async fn prepare_workload(
    client: &Client,
    dir: &StateDir,
    args: &SourceArgs,
    (mut file, status): (ManifestFile, Status),
) -> Result<PreparedWorkload, Failure> {
    let (path, plain_http) = (file.component(), args.registries.plain());
    let mut component = Component::of_service(&file, &plain_http).await?;
    let mut presigned = args.release.clone().or_else(|| file.release());
    let mut main_publisher = None;
    if parts::has_parts(&file) {
        let key = signing::load_publisher_key(dir, args.key.as_deref())?;
        // That release covers only the main component, so the composed one needs its own.
        let main_release = presigned.take();
        let about = format!("{}: spec.compose of {}", args.file.display(), file.manifest.metadata.name);
        let composed = parts::compose(client, &file, (component, main_release.as_deref()), &key, &plain_http);
        component = composed.await.map_err(|failure| failure.about(about))?;
        if let Some(path) = &main_release {
            let statement = orbweave_trust::Release::read(&read_release(path)?, &orbweave_trust::Strict);
            main_publisher = Some(statement.map_err(Failure::new)?.publisher);
        }
    }
    let interfaces = &component.interfaces;
    file.is_program = interfaces.is_program();
    file.has_newer_imports = unmet::has_newer_imports(interfaces);
    let name = &file.manifest.metadata.name;
    let (current, current_options) =
        (fetch_spec(client, name).await?, fetch_workload_options(client, name).await?);
    if let Some(store) = SharedStoreName::from_owner_workload(name)
        .filter(|_| current.as_ref().is_none_or(|current| current.deleted))
    {
        return Err(Failure::new(format!("the name {name} is reserved for the store {store}"))
            .fix("choose another name"));
    }
    if let Some(site) = current_options.uses.as_ref().and_then(|uses| uses.site.as_ref()) {
        return Err(Failure::new(format!(
            "the name {name} belongs to {} in the zone {}",
            site.template, site.zone
        ))
        .fix("choose another name"));
    }
    if let Some(current) = &current {
        delete::ensure_name_available_in_namespace(
            name,
            &file.manifest.metadata.namespace,
            current,
            &current_options,
        )?;
    }
    fit::check_service(
        &component,
        &file,
        &args.file,
        current
            .as_ref()
            .is_some_and(|current| current.exclusive.is_some() && current_options.drops_stores != Some(true)),
    )?;
    let component = component.with_files_and_migrations(&file.manifest.spec.uses, file.folder())?;
    component.mount_own_files(&mut file.manifest.spec.uses.files);
    component.tell();
    let bytes = component.bytes;
    unmet::other_version(&status.version).iter().for_each(|text| output::note(text));
    let before = if current.is_some() { fetch_rollout(client, name).await? } else { None };
    let state = before.as_ref().map(|before| before.state);
    let running = current.as_ref().map(|current| rollout::running_spec(current, state));
    let running_parts = running.map(|spec| PartList::of_release(&spec.release)).unwrap_or_default();
    parts::review_changes(client, name, &running_parts, &bytes).await?;
    let (release, publisher) = match presigned {
        Some(path) => {
            let release = read_release(&path)?;
            check_release_matches(&release, &path, &file, &bytes)?;
            (release, None)
        }
        None => {
            let key = signing::load_publisher_key(dir, args.key.as_deref())?;
            let version = &file.manifest.spec.version.0;
            let known = PartList { main_publisher, ..running_parts };
            let sign = || {
                let validity = signing::DEPLOY_RELEASE_VALIDITY;
                signing::sign_workload_release(
                    &key,
                    (&bytes, &known),
                    (name.as_str(), version),
                    (validity, current.as_ref().map(|current| &current.release[..])),
                    Some(status.mesh),
                    &path,
                )
            };
            match current
                .as_ref()
                .and_then(|current| find_reusable_release(current, &key.public(), &file, &bytes))
                .filter(|release| PartList::of_release(release).main_publisher == main_publisher)
            {
                Some(release) => (release, None),
                None => (sign()?, Some(key.public())),
            }
        }
    };
    let generation = current.as_ref().map_or(1, |current| current.generation + 1);
    let mut spec = file.workload_spec(generation, release, status.node).map_err(fit::too_many_conditions)?;
    if let Some(exclusive) = &mut spec.exclusive {
        *exclusive = voters::choose_exclusive_voters(
            client,
            name,
            (exclusive.lease_ms, &spec.requires),
            (current.as_ref(), &current_options),
        )
        .await?;
    }
    let run_key = spec.run_key();
    if let (Some(rollout), Some(current)) = (&mut spec.rollout, &current) {
        rollout::inherit_rollout_state(rollout, run_key, current, before.as_ref());
    }
    let mut options = file.workload_options();
    fleet::check_support(client, name, &mut options).await?;
    sites::check_change(client, name, (current.as_ref(), &current_options), &options).await?;
    sizes::check_databases(client, name, &current_options, &options).await?;
    migrations::check_applied(client, name, &options, &bytes).await?;
    sites::warn_of_unmatched(client, name, Some(&spec.requires), &options).await?;
    shared::warn_of_uncopied_private_data(name, &current_options, &options);
    let wanted = &file.manifest.spec;
    secret::check(client, name, &wanted.uses).await?;
    references::warn_of_missing_logins(client, name, &wanted.uses).await?;
    let login = wanted.mqtt.as_ref().and_then(|mqtt| mqtt.secret.as_ref());
    if let Some(login) = login.filter(|login| !wanted.uses.secrets.contains_key(*login)) {
        secret::check_field(client, name, "mqtt.secret", login).await?;
    }
    provider::preserve_provider_overrides(name, &current_options, &mut options)?;
    options.stores = voters::choose_store_voters(client, name, &spec, (&current_options, &options)).await?;
    Ok(PreparedWorkload {
        component_bytes: bytes,
        node_status: status,
        current_spec: current,
        spec,
        current_options,
        desired_options: options,
        new_release_publisher: publisher,
        intent: ChangeIntent::default(),
        manifest: file,
        rollout_state: state,
    })
}

/// The JSON output of deploying an application.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct DeployedApplication<'a> {
    application: &'a WorkloadName,
    workloads: Vec<DeployResult<'a>>,
    deleted: &'a [WorkloadName],
}

/// Signs the releases, uploads the components, and submits the workloads.
pub(crate) async fn run(client: &Client, dir: &StateDir, args: DeployArgs) -> Result<(), Failure> {
    if let Some(zone) = &args.site {
        return deviation::deploy(client, dir, &args, zone).await;
    }
    let without_quorum = args.without_quorum;
    run_adjusted(client, dir, args, |prepared| prepared.intent.skips_quorum_check = without_quorum).await
}

/// Like [`run`], but lets `adjust` change each workload before it is submitted.
pub async fn run_adjusted(
    client: &Client,
    dir: &StateDir,
    args: DeployArgs,
    adjust: impl FnMut(&mut PreparedWorkload),
) -> Result<(), Failure> {
    // Load the key first, because nothing can be submitted without it.
    let operator = signing::load_operator_key(dir, args.operator_key.as_deref())?;
    let mut source = prepare_manifest(client, dir, &args.source).await?;
    source.workloads.iter_mut().for_each(adjust);
    for prepared in &source.workloads {
        review::find_refusal(client, prepared).await?.map_or(Ok(()), |refusal| Err(Failure::new(refusal)))?;
    }
    let owners = shared::prepare_shared_stores(client, &source.workloads, &source.dropped).await?;
    // Upload all components before any workload of an application changes.
    for prepared in &source.workloads {
        if let Some(key) = prepared.new_release_publisher {
            let (name, version) = (prepared.name(), &prepared.manifest.manifest.spec.version.0);
            output::note(&format!("Signed {name} {version} with the publisher key {}", key.short()));
        }
        upload_blob(client, prepared.component_bytes.clone()).await?;
    }
    references::warn_of_missing_workloads(client, &source.workloads).await;
    for owner in owners.iter().filter(|owner| !owner.is_unchanged) {
        let status: Status = client.get("/v1/status").await?;
        submit_workload_with_options(
            client,
            &operator,
            status.mesh,
            owner.name.owner_workload(),
            (&owner.spec, &owner.options),
        )
        .await?;
        if let (Format::Text, Some(summary)) = (args.output.format, owner.format_summary()) {
            output::print(&summary)?;
        }
    }
    let mut deployed = Vec::new();
    for prepared in &source.workloads {
        let outcome = deploy_workload(client, &operator, prepared, &args).await;
        deployed.push(outcome.map_err(|failure| {
            if deployed.is_empty() {
                return failure;
            }
            failure.fix(
                "the workloads listed above are already deployed: fix this error and deploy the same \
                     manifest again",
            )
        })?);
    }
    if args.wait {
        for (prepared, result) in source.workloads.iter().zip(&deployed) {
            if sites::template_of(&prepared.desired_options).is_some() {
                fleet::wait::for_template(client, prepared.name(), result.generation, args.timeout.0).await?;
                continue;
            }
            let generation = result.generation;
            wait::wait_until_replicas_running(
                client,
                prepared.name(),
                generation,
                generation,
                args.timeout.0,
            )
            .await?;
        }
    }
    // Delete these last, because the previous revisions may call them until they are replaced.
    let mut deleted = &source.dropped[..];
    for (prepared, result) in source.workloads.iter().zip(&deployed).filter(|_| !source.dropped.is_empty()) {
        let name = prepared.name();
        if fleet::keeps_earlier_revision(client, name, result.generation).await? {
            for kept in std::mem::take(&mut deleted) {
                output::note(&format!(
                    "{kept} is not deleted yet, because an earlier revision of {name} may call it: deploy again after \
                     the rollout, or run `orbweave delete {kept}`"
                ));
            }
            break;
        }
    }
    for name in deleted {
        delete::delete_workload(client, &operator, name, false).await?;
        if args.output.format == Format::Text {
            output::print(&format!("Deleted {name}, which is no longer in the manifest\n"))?;
        }
    }
    match (args.output.format, &source.application) {
        (Format::Text, _) => Ok(()),
        (Format::Json, None) => output::print_json(&deployed.first()),
        (Format::Json, Some(application)) => {
            output::print_json(&DeployedApplication { application, workloads: deployed, deleted })
        }
    }
}

async fn deploy_workload<'a>(
    client: &Client,
    operator: &SecretKey,
    prepared: &'a PreparedWorkload,
    args: &DeployArgs,
) -> Result<DeployResult<'a>, Failure> {
    let (name, spec) = (prepared.name(), &prepared.spec);
    // With `--wait`, placement problems are reported during the wait.
    let placement_warning = if args.wait { None } else { plan::placement_warning(client, name, spec).await };
    let unchanged =
        prepared.current_spec.as_ref().filter(|_| prepared.is_unchanged()).map(|current| current.generation);
    let generation = match unchanged {
        Some(generation) => generation,
        None => {
            delete::wait_for_leases_of_deleted_work(client, prepared).await?;
            let (next, change) =
                ((spec, &prepared.desired_options), Change { intent: prepared.intent, ..Change::default() });
            submit_change(client, operator, prepared.node_status.mesh, name, next, change).await?
        }
    };
    if args.output.format == Format::Text {
        output::print(&match unchanged {
            Some(generation) => format!("{name} is unchanged, generation {generation}\n"),
            None => {
                let (topics, uses) = (
                    messaging::format_summary(&prepared.desired_options),
                    uses::format_uses_summary(&prepared.desired_options),
                );
                format!(
                    "Deployed {name}, generation {generation}, {}{topics}{uses}\n",
                    format_replicas(spec, &prepared.desired_options)
                )
            }
        })?;
    }
    if let Some(text) = placement_warning {
        output::note(&text);
    }
    fleet::note_exceptions(client, prepared).await;
    Ok(DeployResult {
        workload: name,
        generation,
        component: Hash::of(&prepared.component_bytes),
        publisher: prepared.new_release_publisher,
        operator: operator.public(),
        unchanged: unchanged.is_some(),
        shared_stores: prepared
            .manifest
            .manifest
            .spec
            .uses
            .shared_stores()
            .map(|used| used.name.to_string())
            .collect(),
    })
}

fn format_replicas(spec: &WorkloadSpec, options: &WorkloadOptions) -> String {
    let (count, place) =
        sites::template_of(options).map_or((spec.replicas, ""), |of| (of.replicas, " in each site"));
    let replicas = if spec.is_on_each_node() {
        "one replica on each node".to_owned()
    } else if let Some(autoscale) = options.uses.as_ref().and_then(|uses| uses.autoscale) {
        format!("{count} to {}", format_replica_count(autoscale.replicas_max))
    } else {
        format_replica_count(count)
    };
    replicas + place
}

/// Formats a number of replicas, such as "1 replica" or "3 replicas".
pub fn format_replica_count(count: u32) -> String {
    if count == 1 { "1 replica".to_owned() } else { format!("{count} replicas") }
}
