//! What the commands about workloads do differently for one that runs in each site.

use super::deploy::PreparedWorkload;
use crate::client::workloads::fetch_workload_options;
use crate::client::{get_json_if_supported, percent_encode};
use crate::output::{self, progress::Progress};
use orbweave_api::Client;
use orbweave_api::finding::format_names;
use orbweave_api::sites::{SiteView, SiteWorkloadView};
use orbweave_core::workload::{WorkloadOptions, WorkloadSpec};
use orbweave_failure::Failure;
use orbweave_input::manifest::quantity::Span;
use orbweave_model::uses::{MESH, PerSite, SharedStoreName};
use orbweave_model::{Selector, WorkloadName};
use serde::Serialize;
use serde::de::IgnoredAny;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub fn template_of(options: &WorkloadOptions) -> Option<&PerSite> {
    options.uses.as_ref()?.per_site.as_ref()
}

/// Returns whether the sites keep data under a template.
pub fn has_data_in_sites(options: &WorkloadOptions) -> bool {
    let has_stores = options.uses.as_ref().is_some_and(|uses| uses.needs_voters());
    template_of(options).is_some_and(|template| has_stores || template.lease_ms.is_some())
}

/// Fetches the workloads that a template has, or is about to have, in sites.
pub async fn fetch_site_workloads(
    client: &Client,
    template: &WorkloadName,
) -> Result<Vec<SiteWorkloadView>, Failure> {
    let mut all: Vec<SiteWorkloadView> =
        get_json_if_supported(client, "/v1/site-workloads").await?.unwrap_or_default();
    all.retain(|of| of.template == *template);
    Ok(all)
}

/// Checks that the node supports the sites and mirrors of `wanted`, and that a change of `perSite` hides no data.
pub async fn check_change(
    client: &Client,
    name: &WorkloadName,
    (spec, current): (Option<&WorkloadSpec>, &WorkloadOptions),
    wanted: &WorkloadOptions,
) -> Result<(), Failure> {
    let shown = SharedStoreName::format_workload_or_store_name(name);
    let is_new_feature = wanted.uses.as_ref().is_some_and(|uses| {
        uses.per_site.is_some() || uses.mirror_to.is_some() || !uses.mirrored_store_names().is_empty()
    });
    if is_new_feature && get_json_if_supported::<IgnoredAny>(client, "/v1/sites").await?.is_none() {
        return Err(Failure::new(format!(
            "{shown} uses sites or mirrors, but this node runs an earlier release"
        ))
        .fix("deploy through an upgraded node"));
    }
    let has_data = current.stores.is_some()
        || spec.is_some_and(|spec| spec.exclusive.is_some())
        || has_data_in_sites(current);
    let is_changed = template_of(current).is_some() != template_of(wanted).is_some();
    if is_changed && has_data && current.drops_stores != Some(true) {
        let place = if template_of(current).is_some() { "in each site" } else { "once for the whole mesh" };
        return Err(Failure::new(format!("{shown} has its data {place}, so `perSite` cannot change")).fix(format!(
            "keep `perSite` as it was, choose another name, or export the data and run `orbweave delete {shown} --data`"
        )));
    }
    Ok(())
}

/// Warns of conditions and zone names that match nothing now, as a typing error would.
pub async fn warn_of_unmatched(
    client: &Client,
    name: &WorkloadName,
    requires: Option<&Selector>,
    options: &WorkloadOptions,
) -> Result<(), Failure> {
    let (name, template) = (SharedStoreName::format_workload_or_store_name(name), template_of(options));
    let of_placement = requires.filter(|_| template.is_some()).map(ToString::to_string);
    let of_mirrors = options.uses.as_ref().and_then(|uses| uses.mirror_to.clone());
    for (field, conditions) in [("placement", of_placement), ("mirrorTo", of_mirrors)] {
        let Some(conditions) = conditions else { continue };
        if client
            .get::<Vec<SiteView>>(&format!("/v1/sites?requires={}", percent_encode(&conditions)))
            .await?
            .is_empty()
        {
            output::warn(&format!(
                "no site in reach has a node that matches the `{field}` of {name}: {conditions}"
            ));
        }
    }
    for zone in template.iter().flat_map(|template| template.config_by_zone.keys()) {
        if client.get::<Vec<SiteView>>("/v1/sites").await?.iter().all(|site| site.name != *zone) {
            output::warn(&format!("`sites` of {name} names {zone}, which is not a known site"));
        }
    }
    Ok(())
}

/// Names the sites that have not received a template's changes, because they are out of reach.
pub async fn note_absent_sites(client: &Client, name: &WorkloadName) -> Result<(), Failure> {
    let sites =
        fetch_site_workloads(client, name).await?.into_iter().filter(|of| !of.data_only && !of.in_reach);
    let absent: Vec<String> = sites.map(|of| of.site).collect();
    if !absent.is_empty() {
        output::note(&format!("out of reach, and updated on their return: {}", format_names(&absent)));
    }
    Ok(())
}

/// Waits until every matching site in reach runs all replicas. With `is_update`, they must run the current generation.
pub async fn wait_until_sites_run(
    client: &Client,
    name: &WorkloadName,
    is_update: bool,
    timeout: Duration,
) -> Result<(), Failure> {
    let (deadline, mut progress) = (Instant::now() + timeout, Progress::new());
    loop {
        let mut sites = fetch_site_workloads(client, name).await?;
        sites.retain(|of| !of.data_only && of.in_reach);
        let is_ready = |of: &&SiteWorkloadView| {
            of.created && of.running >= of.replicas && (of.current || !is_update || of.replicas == 0)
        };
        let waiting: Vec<&SiteWorkloadView> = sites.iter().filter(|of| !is_ready(of)).collect();
        let state =
            format!("{name} runs in {} of {} sites in reach", sites.len() - waiting.len(), sites.len());
        if waiting.is_empty() && !sites.is_empty() {
            drop(progress);
            output::note(&state);
            return note_absent_sites(client, name).await;
        }
        if Instant::now() >= deadline {
            let names: Vec<String> = waiting.iter().map(|of| of.site.clone()).collect();
            let failure = Failure::new(format!("after {}, {state}", Span(timeout)));
            return Err(match waiting.first() {
                None => {
                    failure.fix("the deployment remains in effect: join a node that matches its `placement`")
                }
                Some(first) => failure.fix(format!(
                    "the deployment remains in effect for {}: see `orbweave why {}` on a node there",
                    format_names(&names),
                    first.workload
                )),
            });
        }
        progress.show(&state);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Something outside a site that its service needs.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Dependency {
    pub on: String,
    pub when_cut_off: &'static str,
}

/// Returns what a service in each site needs from outside that site. `others` are the manifest's workloads.
pub async fn outside_dependencies(
    client: &Client,
    prepared: &PreparedWorkload,
    others: &[PreparedWorkload],
) -> Result<Vec<Dependency>, Failure> {
    const FAILS: &str = "fails, unless it is in the site";
    let Some(uses) = prepared.desired_options.uses.as_ref().filter(|uses| uses.per_site.is_some()) else {
        return Ok(Vec::new());
    };
    let mut found = Vec::new();
    let mut add = |on: String, when_cut_off| found.push(Dependency { on, when_cut_off });
    let (mut hosts, mut callees) = (Vec::new(), Vec::<WorkloadName>::new());
    for host in uses.http.iter().map(ToString::to_string) {
        match host.strip_suffix(".mesh").and_then(|name| name.parse().ok()) {
            Some(callee) => callees.push(callee),
            None => hosts.push(host),
        }
    }
    callees.extend(prepared.spec.links.iter().flatten().map(|link| link.workload.clone()));
    for callee in callees {
        let options = match others.iter().find(|other| *other.name() == callee) {
            Some(other) => other.desired_options.clone(),
            None => fetch_workload_options(client, &callee).await.unwrap_or_default(),
        };
        if template_of(&options).is_none() {
            add(format!("the service {callee}"), "fails, unless a replica is in the site");
        }
    }
    hosts
        .into_iter()
        .chain(uses.tcp.iter().chain(&uses.udp).map(ToString::to_string))
        .for_each(|to| add(format!("the host {to}"), FAILS));
    uses.mqtt.iter().for_each(|bridge| add(format!("the broker {}", bridge.url()), FAILS));
    let stores = uses.stores.values().filter(|of| of.shared_store_name().is_none()).flat_map(|of| &of.url);
    let buckets =
        uses.containers.values().filter(|of| of.shared_store_name().is_none()).flat_map(|of| &of.s3);
    stores.chain(buckets).filter(|url| *url != MESH).for_each(|url| add(format!("the server {url}"), FAILS));
    for used in prepared.manifest.manifest.spec.uses.shared_stores().filter(|used| !used.is_per_site) {
        match used.is_mirror {
            true => {
                add(format!("the mirror of {}", used.name), "keeps its last contents, after a first copy")
            }
            false => add(format!("the store {}", used.name), "fails, except in the store's home"),
        }
    }
    let login =
        uses.mqtt.iter().flat_map(|bridge| &bridge.secret).filter(|name| !uses.secrets.contains_key(*name));
    uses.secrets
        .keys()
        .chain(login)
        .for_each(|name| add(format!("the secret {name}"), "works on nodes that have fetched it"));
    let topics =
        prepared.desired_options.topics.iter().flat_map(|of| of.publishes.iter().chain(&of.subscribes));
    topics.for_each(|topic| {
        add(format!("the topic {}", topic.as_str()), "messages to and from other sites wait")
    });
    Ok(found)
}
