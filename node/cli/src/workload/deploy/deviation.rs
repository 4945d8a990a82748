//! `deploy --site` and `rollout rejoin`: let one site run a revision of its own, and end that.

use super::{PreparedWorkload, prepare_manifest, review, shared};
use crate::args::{DeployArgs, RolloutStepArgs};
use crate::client::interrupt::run_until_interrupted;
use crate::client::site_records::{self, POLL_INTERVAL, fetch_fleet, find_site};
use crate::client::{staging, upload_blob};
use crate::output::{self, Format};
use crate::signing;
use crate::workload::{changes, rollout, uses};
use orbweave_api::Client;
use orbweave_api::fleet::{Fleet, SiteHealth, SiteRevision, SiteStage};
use orbweave_core::sites::Deviation;
use orbweave_core::workload::Revision;
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_input::manifest::quantity::Span;
use orbweave_model::uses::{EXTENSIONS_LABEL, PROVIDES};
use orbweave_model::{Hash, Selector, WorkloadName, wire};
use orbweave_state::record::RecordKind;
use orbweave_trust::SecretKey;
use serde::Serialize;
use std::collections::BTreeSet;
use tokio::time::Instant;

/// The fields that a deviation carries besides the revision, and those that mean nothing for one site.
const ACCEPTED_FIELD_PREFIXES: [&str; 2] = ["spec.uses.config.", "spec.update."];

#[derive(Serialize)]
struct Deployed<'a> {
    workload: &'a WorkloadName,
    site: &'a str,
    generation: u64,
    component: Hash,
}

pub(super) async fn deploy(
    client: &Client,
    dir: &StateDir,
    args: &DeployArgs,
    zone: &str,
) -> Result<(), Failure> {
    let operator = signing::load_operator_key(dir, args.operator_key.as_deref())?;
    let fleet = fetch_fleet(client, None).await?;
    let site = find_site(&fleet, zone)?;
    if !site.own && fleet.sites.iter().any(|of| of.own && of.leaf) {
        return Err(Failure::new(format!(
            "this node is in a leaf, which cannot keep a component for {zone}"
        ))
        .fix("run the command on a node of that site or of a hub"));
    }
    let source = prepare_manifest(client, dir, &args.source).await?;
    if let Some(name) = source.dropped.first() {
        return Err(Failure::new(format!("the manifest lacks {name}, which cannot be deleted in one site"))
            .fix("keep it in the manifest"));
    }
    let mut changed = Vec::new();
    for prepared in &source.workloads {
        let differs = check_differences(prepared)?;
        let deviates = || find_revision(&fleet, prepared.name(), zone).is_ok_and(|of| of.deviation.is_some());
        // The other services of an application keep following the fleet.
        if differs || source.application.is_none() || deviates() {
            changed.push((prepared, find_revision(&fleet, prepared.name(), zone)?));
            review::find_refusal(client, prepared)
                .await?
                .map_or(Ok(()), |refusal| Err(Failure::new(refusal)))?;
        }
    }
    let owners = shared::prepare_shared_stores(client, &source.workloads, &[]).await?;
    if let Some(owner) = owners.iter().find(|owner| !owner.is_unchanged) {
        return Err(Failure::new(format!(
            "the settings of the store {} cannot differ in one site",
            owner.name
        ))
        .fix("deploy that change without --site"));
    }
    if changed.is_empty() {
        return Err(Failure::new("no service of the application differs from the fleet's")
            .fix(format!("to keep {zone} on its revisions, run `orbweave sites hold {zone}`")));
    }
    for (prepared, _) in &changed {
        upload_blob(client, prepared.component_bytes.clone()).await?;
    }
    let mut deployed = Vec::new();
    for (prepared, before) in changed {
        // The site's reports tell revisions apart by their generations.
        let used = before.deviation.as_ref().map(|of| of.generation).max(before.generation);
        let generation = prepared.spec.generation.max(used.unwrap_or(0).saturating_add(1));
        let deviation = Deviation {
            revision: Some(Revision { generation, ..prepared.spec.revision() }),
            config: Some(staging::config_of(&prepared.desired_options)),
        };
        let (name, version) = (prepared.name(), &prepared.manifest.manifest.spec.version.0);
        submit(client, &operator, &fleet, (name, zone), &deviation).await?;
        if args.output.format == Format::Text {
            output::print(&format!(
                "Deployed {name} {version} to {zone} only, until `orbweave rollout rejoin {name} --site {zone}`\n"
            ))?;
        }
        deployed.push(Deployed {
            workload: name,
            site: zone,
            generation,
            component: Hash::of(&prepared.component_bytes),
        });
    }
    site_records::note_if_out_of_reach(site);
    for one in deployed.iter().filter(|_| args.wait) {
        let hint =
            || format!("the deviation remains in effect: see `orbweave rollout status {}`", one.workload);
        run_until_interrupted(wait_until_running(client, one, args.timeout), hint).await?;
    }
    match (args.output.format, &source.application) {
        (Format::Text, _) => Ok(()),
        (Format::Json, None) => output::print_json(&deployed.first()),
        (Format::Json, Some(name)) => {
            output::print_json(&serde_json::json!({ "application": name, "workloads": deployed }))
        }
    }
}

pub(crate) async fn rejoin(
    client: &Client,
    dir: &StateDir,
    args: RolloutStepArgs,
    zone: &str,
) -> Result<(), Failure> {
    let (operator, name) = (signing::load_operator_key(dir, args.operator_key.as_deref())?, &args.name);
    let fleet = fetch_fleet(client, Some(name)).await?;
    let site = find_site(&fleet, zone)?;
    if find_revision(&fleet, name, zone)?.deviation.is_none() {
        return output::print(&format!("{zone} already follows the fleet's revision of {name}\n"));
    }
    submit(client, &operator, &fleet, (name, zone), &Deviation::default()).await?;
    site_records::note_if_out_of_reach(site);
    if site.hold.is_some() || site.window.is_some() {
        output::note(&format!(
            "{zone} has a hold or a window, so it may first return to the revision that it ran before"
        ));
    }
    output::print(&format!("{zone} follows the fleet's revision of {name} again\n"))
}

/// Ends the deviations of a deleted workload, so that they do not apply to the next one with its name.
pub(super) async fn end_all(
    client: &Client,
    operator: &SecretKey,
    before: &Fleet,
    name: &WorkloadName,
) -> Result<(), Failure> {
    let sites = before.workload(name).into_iter().flat_map(|workload| &workload.sites);
    for site in sites.filter(|of| of.deviation.is_some()) {
        let (key, body) = (Deviation::key(name, &site.site), wire::encode(&Deviation::default()));
        site_records::submit(client, operator, before, (RecordKind::DEVIATION, &key), body, |_| true).await?;
    }
    Ok(())
}

/// Refuses the changes that a deviation cannot carry, and returns whether there are others.
fn check_differences(prepared: &PreparedWorkload) -> Result<bool, Failure> {
    let (name, old, new) = (prepared.name(), &prepared.current_options, &prepared.desired_options);
    let Some(current) = prepared.current_spec.as_ref().filter(|current| !current.deleted) else {
        return Err(Failure::new(format!("{name} is not deployed, so no site can deviate from it"))
            .fix("deploy it without --site"));
    };
    let mut rest = rollout::with_revision(prepared.spec.clone(), current.revision());
    // A node that knows deviations has the labels that configuration and newer components require.
    let stated = |of: &Selector| {
        of.conditions()
            .filter(|condition| ![PROVIDES, EXTENSIONS_LABEL].contains(&&**condition))
            .collect::<BTreeSet<_>>()
    };
    if stated(&rest.requires) == stated(&current.requires) {
        rest.requires.clone_from(&current.requires);
    }
    let of_spec = changes::between(Some(current), &rest);
    let all = of_spec.into_iter().chain(changes::of_topics(old, new)).chain(uses::changed_fields(old, new));
    let refused: Vec<String> = all
        .map(|change| change.field)
        .filter(|field| !ACCEPTED_FIELD_PREFIXES.iter().any(|start| field.starts_with(start)))
        .collect();
    if !refused.is_empty() {
        return Err(Failure::new(format!(
            "these fields of {name} cannot differ in one site: {}",
            refused.join(", ")
        ))
        .fix(
            "leave them as the fleet has them: --site changes only the component, `version`, `args`, `env`, \
             `resources`, `limits`, `health`, `links` and `uses.config`",
        ));
    }
    Ok(current.run_key() != prepared.spec.run_key() || staging::config_of(old) != staging::config_of(new))
}

fn find_revision<'a>(fleet: &'a Fleet, name: &WorkloadName, zone: &str) -> Result<&'a SiteRevision, Failure> {
    let workload = fleet.workload(name).ok_or_else(|| {
        Failure::new(format!("{name} is not a service that runs in each site or on each node"))
            .fix("--site needs a deployed service with `perSite: true` or `replicas: each-node`")
    })?;
    workload.sites.iter().find(|of| of.site == zone).ok_or_else(|| {
        Failure::new(format!("{name} does not run in {zone}"))
            .fix(format!("see `orbweave rollout status {name} --all`"))
    })
}

async fn submit(
    client: &Client,
    operator: &SecretKey,
    fleet: &Fleet,
    (name, zone): (&WorkloadName, &str),
    deviation: &Deviation,
) -> Result<(), Failure> {
    let generation = deviation.revision.as_ref().map(|revision| revision.generation);
    let is_in_effect = |fleet: &Fleet| {
        find_revision(fleet, name, zone)
            .is_ok_and(|of| of.deviation.as_ref().map(|of| of.generation) == generation)
    };
    let key = Deviation::key(name, zone);
    site_records::submit(
        client,
        operator,
        fleet,
        (RecordKind::DEVIATION, &key),
        wire::encode(deviation),
        is_in_effect,
    )
    .await
}

async fn wait_until_running(client: &Client, deployed: &Deployed<'_>, timeout: Span) -> Result<(), Failure> {
    let (Deployed { workload: name, site: zone, generation, .. }, deadline) =
        (deployed, Instant::now() + timeout.0);
    loop {
        let fleet = fetch_fleet(client, Some(name)).await?;
        let of = find_revision(&fleet, name, zone)?;
        if (of.stage, of.generation, of.health)
            == (Some(SiteStage::Deviating), Some(*generation), SiteHealth::Healthy)
        {
            output::note(&format!(
                "{} of {} replicas of {name} are running in {zone}",
                of.running, of.wanted
            ));
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(Failure::new(format!(
                "after {timeout}, {zone} has not reported that it runs this revision of {name}"
            ))
            .fix(format!(
                "the site keeps trying the deviation: see `orbweave events {name} --site {zone}`, or end it with \
                     `orbweave rollout rejoin {name} --site {zone}`"
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
