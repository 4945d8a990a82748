//! The `sites` command: lists the sites, with the versions that they run and the age of their mirrors.

use crate::args::ListArgs;
use crate::output::{self, Format, TextColour, cell, format_table};
use comfy_table::Cell;
use orbweave_api::Client;
use orbweave_api::sites::{MirrorView, SiteView, SiteWorkloadView};
use orbweave_failure::Failure;
use orbweave_input::words::age;
use serde::Serialize;
use std::collections::BTreeMap;

#[derive(Serialize)]
struct Site {
    #[serde(flatten)]
    site: SiteView,
    workloads: Vec<SiteWorkloadView>,
    mirrors: Vec<MirrorView>,
}

pub async fn run(client: &Client, args: ListArgs) -> Result<(), Failure> {
    let views: Vec<SiteView> =
        crate::client::get_json_if_supported(client, "/v1/sites").await?.ok_or_else(|| {
            Failure::new("this node runs an earlier release, which has no sites")
                .fix("upgrade it, or see `orbweave zones`")
        })?;
    let new = |site: SiteView| (site.name.clone(), Site { site, workloads: Vec::new(), mirrors: Vec::new() });
    let mut sites: BTreeMap<String, Site> = views.into_iter().map(new).collect();
    for workload in client.get::<Vec<SiteWorkloadView>>("/v1/site-workloads").await? {
        sites.get_mut(&workload.site).into_iter().for_each(|site| site.workloads.push(workload.clone()));
    }
    for mirror in client.get::<Vec<MirrorView>>("/v1/mirrors").await? {
        sites.get_mut(&mirror.site).into_iter().for_each(|site| site.mirrors.push(mirror.clone()));
    }
    match args.output.format {
        Format::Json => output::print_json(&sites.values().collect::<Vec<_>>()),
        Format::Text => output::print(&format_sites(&sites, output::now_ms())),
    }
}

fn format_sites(sites: &BTreeMap<String, Site>, now_ms: u64) -> String {
    let rows = sites.values().map(|site| format_site_row(site, now_ms)).collect();
    let mut text = format_table(&["SITE", "LAST CONTACT", "NODES", "SERVICES"], rows);
    let mirrors = sites.values().flat_map(|site| &site.mirrors);
    let rows: Vec<_> = mirrors.map(|mirror| format_mirror_row(mirror, now_ms)).collect();
    if !rows.is_empty() {
        text += "\n";
        text += &format_table(&["MIRROR OF", "SITE", "NODE", "AGE", "KEYS", "SIZE"], rows);
    }
    text
}

fn format_site_row(Site { site, workloads, .. }: &Site, now_ms: u64) -> Vec<Cell> {
    let contact = match site.last_contact_ms {
        _ if site.in_reach => cell("now", Some(TextColour::Green)),
        Some(at) => cell(format!("{} ago", age(now_ms.saturating_sub(at))), Some(TextColour::Yellow)),
        None => cell("unknown", Some(TextColour::Yellow)),
    };
    let service = |of: &SiteWorkloadView| match (&of.version, site.in_reach) {
        (None, _) => format!("{} (starting)", of.template),
        (Some(version), _) if !of.current => format!("{} {version} (update pending)", of.template),
        (Some(version), true) => format!("{} {version} ({}/{})", of.template, of.running, of.replicas),
        (Some(version), false) => format!("{} {version}", of.template),
    };
    let services: Vec<String> = workloads.iter().filter(|of| !of.data_only).map(service).collect();
    vec![
        cell(format!("{}{}", site.name, if site.own { " (own)" } else { "" }), None),
        contact,
        cell(site.nodes.to_string(), None),
        cell(
            if services.is_empty() {
                "-".to_owned()
            } else {
                output::sanitise_for_terminal(&services.join(", ")).to_string()
            },
            None,
        ),
    ]
}

fn format_mirror_row(mirror: &MirrorView, now_ms: u64) -> Vec<Cell> {
    let state = match mirror.as_of_ms {
        _ if !mirror.current => cell("replaced", Some(TextColour::Dim)),
        None => cell("first copy", Some(TextColour::Yellow)),
        Some(_) if mirror.in_sync => cell("in sync", Some(TextColour::Green)),
        Some(at) => cell(age(now_ms.saturating_sub(at)), Some(TextColour::Yellow)),
    };
    let [name, site, node] =
        [&mirror.name, &mirror.site, &mirror.node_name].map(|text| cell(text.as_str(), None));
    vec![
        name,
        site,
        node,
        state,
        cell(mirror.keys.to_string(), None),
        cell(output::bytes(mirror.bytes), None),
    ]
}
