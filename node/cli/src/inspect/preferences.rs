//! Formats the links, placement policy and health check that a workload's specification requests. The
//! resulting state is reported by the node, not here.

use orbweave_core::workload::{Link, WorkloadSpec};
use orbweave_input::manifest::quantity::Span;
use orbweave_scheduler::policy::{Near, Policy, Preference, Spread, Target};
use serde::Serialize;
use std::time::Duration;

/// The links, placement policy and health check of a workload, for JSON output.
#[derive(Serialize)]
pub struct SpecSummary<'a> {
    links: Vec<WorkloadLinkView<'a>>,
    placement: &'a Policy,
    #[serde(skip_serializing_if = "Option::is_none")]
    health: Option<&'a str>,
}

#[derive(Serialize)]
struct WorkloadLinkView<'a> {
    import: &'a str,
    workload: &'a str,
}

impl<'a> SpecSummary<'a> {
    /// Extracts the links, placement policy and health check from a workload's specification.
    pub fn from_spec(spec: &'a WorkloadSpec) -> Self {
        let link =
            |link: &'a Link| WorkloadLinkView { import: &link.import, workload: link.workload.as_str() };
        Self {
            links: spec.links.iter().flatten().map(link).collect(),
            placement: spec.policy(),
            health: spec.health.as_deref(),
        }
    }
}

/// Returns a label and a description for each link, placement rule, health check and rollout setting.
pub fn format_spec_rows(spec: &WorkloadSpec) -> Vec<(&'static str, String)> {
    let Policy { prefers, spread, apart_from, near, .. } = spec.policy();
    let span = |ms: u64| Span(Duration::from_millis(ms)).to_string();
    let link = |link: &Link| ("Link", format!("{} is provided by {}", link.import, link.workload));
    let prefers =
        prefers.iter().map(|Preference { wants, weight }| ("Prefers", format!("{wants}, weight {weight}")));
    let bound = |what: &str, bound: Option<u32>| bound.map(|n| format!(", {what} {n}")).unwrap_or_default();
    let spread = spread.iter().map(|Spread { over, at_most, max_skew }| {
        ("Spread", format!("over {over}{}{}", bound("at most", *at_most), bound("skew at most", *max_skew)))
    });
    let near = near.iter().map(|Near { to, within_ms }| {
        let to = match to {
            Target::Node(node) => format!("node {}", node.short()),
            Target::Labels(labels) => format!("nodes with {labels}"),
            Target::Workload(name) => name.to_string(),
        };
        let within = within_ms.map(|ms| format!(", within {}", span(ms.into()))).unwrap_or_default();
        ("Near", format!("{to}{within}"))
    });
    let health = spec.health.iter().map(|path| ("Health", format!("{path} must respond")));
    let update = spec.rollout.iter().map(|rollout| {
        let (count, settle) = (rollout.max_unavailable, span(rollout.settle_ms));
        (
            "Update",
            format!(
                "{count} at a time; each updated replica must run for {settle} before the update continues"
            ),
        )
    });
    let apart = apart_from.iter().map(|name| ("Apart from", name.to_string()));
    let links = spec.links.iter().flatten().map(link);
    links.chain(prefers).chain(spread).chain(apart).chain(near).chain(health).chain(update).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_requested_setting_is_listed() {
        let policy = Policy {
            prefers: vec![Preference { wants: "site=hamburg".parse().unwrap(), weight: 50 }],
            spread: vec![Spread { over: "site".into(), at_most: Some(1), max_skew: None }],
            apart_from: vec!["db".parse().unwrap()],
            near: vec![Near { to: Target::Workload("feed".parse().unwrap()), within_ms: Some(20) }],
            each_node: None,
        };
        let link = Link { import: "shop:prices/lookup".into(), workload: "prices".parse().unwrap() };
        let spec = WorkloadSpec {
            links: Some(vec![link]),
            policy: Some(policy),
            health: Some("/health".into()),
            ..WorkloadSpec::deletion(1)
        };
        let rows: Vec<_> =
            format_spec_rows(&spec).into_iter().map(|(name, text)| format!("{name}: {text}")).collect();
        let expected = [
            "Link: shop:prices/lookup is provided by prices",
            "Prefers: site=hamburg, weight 50",
            "Spread: over site, at most 1",
            "Apart from: db",
            "Near: feed, within 20ms",
            "Health: /health must respond",
        ];
        assert_eq!(rows, expected);
        let json = serde_json::to_value(SpecSummary::from_spec(&spec)).unwrap();
        assert_eq!(json["links"][0]["workload"], "prices");
        assert_eq!(json["placement"]["apartFrom"][0], "db");
    }
}
