//! Findings about rollouts across sites.

use orbweave_api::finding::{Finding, format_names};
use orbweave_api::fleet::{Fleet, FleetWorkload, SiteHealth, SiteRevision, SiteStage};

/// In a mesh of one zone, `get` and `describe` report a rollback, so only deviations are reported here.
pub(crate) fn findings(fleet: &Fleet) -> Vec<Finding> {
    let all = fleet.workloads.iter().flat_map(workload_findings);
    all.filter(|finding| fleet.sites.len() > 1 || finding.code == "site-deviating").collect()
}

fn workload_findings(workload: &FleetWorkload) -> Vec<Finding> {
    let FleetWorkload { name, generation, .. } = workload;
    let sites = |is_selected: &dyn Fn(&SiteRevision) -> bool| -> Vec<String> {
        workload.sites.iter().filter(|site| is_selected(site)).map(|site| site.site.clone()).collect()
    };
    let stopped = workload.failed_zone.as_ref().map(|zone| {
        Finding::warning(
            "rollout-stopped",
            format!("{name} is rolled back in all sites, because generation {generation} failed in {zone}"),
            format!(
                "see `orbweave events {name} --site {zone}`, then deploy a fix or run `orbweave rollout undo {name}`"
            ),
        )
    });
    let failed = sites(&|site| {
        site.stage == Some(SiteStage::Failed) && workload.failed_zone.as_ref() != Some(&site.site)
    });
    let failed = failed.first().map(|first| {
        Finding::warning(
            "site-failed",
            format!("{name} failed with generation {generation} in {}", format_names(&failed)),
            format!("see `orbweave events {name} --site {first}` and `orbweave rollout status {name}`"),
        )
    });
    let is_deviating =
        |site: &SiteRevision| site.stage == Some(SiteStage::Deviating) && site.deviation.is_some();
    let is_down = |site: &SiteRevision| is_deviating(site) && site.health == SiteHealth::Down;
    let down = sites(&is_down);
    let down = down.first().map(|first| {
        Finding::error(
            "site-deviating",
            format!("{name} is down in {}: it deviates from the fleet, and the fix does not run", format_names(&down)),
            format!(
                "return to the fleet's revision with `orbweave rollout rejoin {name} \
                 --site {first}`, or deploy another fix; `orbweave events {name} --site {first}` shows the cause"
            ),
        )
    });
    let is_stuck = |site: &SiteRevision| is_deviating(site) && site.pending_deviation().is_some();
    let stuck = sites(&|site| is_stuck(site) && !is_down(site));
    let stuck = stuck.first().map(|first| {
        Finding::warning(
            "site-deviating",
            format!("{name} deviates from the fleet in {}, but the fix does not run there", format_names(&stuck)),
            format!(
                "see `orbweave events {name} --site {first}`; deploy another fix, or run `orbweave rollout rejoin \
                 {name} --site {first}`; meanwhile the site runs its earlier revision"
            ),
        )
    });
    let deviating = sites(&|site| site.deviation.is_some() && !is_stuck(site) && !is_down(site));
    let deviating = deviating.first().map(|first| {
        Finding::warning(
            "site-deviating",
            format!("{name} deviates from the fleet, and gets no updates, in {}", format_names(&deviating)),
            format!("once the fleet's revision has the fix: `orbweave rollout rejoin {name} --site {first}`"),
        )
    });
    [stopped, failed, down, stuck, deviating].into_iter().flatten().collect()
}
