//! Workloads that a manifest names beside its own. One that is not there is no error, since it may come
//! later; but it may as well be a slip.

use super::Prepared;
use crate::client::naming;
use crate::output;
use orbweave_api::Client;
use orbweave_core::workload::WorkloadSpec;
use orbweave_model::WorkloadName;
use orbweave_scheduler::policy::Target;
use std::collections::BTreeSet;

/// Says which of them are not there, what was perhaps meant, and what comes of it until they are.
pub async fn warn_of_missing(client: &Client, workloads: &[Prepared]) {
    let mentions = workloads.iter().flat_map(|prepared| of(&prepared.spec));
    let others = mentions.filter(|(name, _)| workloads.iter().all(|prepared| prepared.name() != *name));
    for (missing, then) in naming::missing(client, others.collect()).await {
        output::note(&format!("{missing}; {then} until then"));
    }
}

/// The names, each with what comes of it while nothing has it.
fn of(spec: &WorkloadSpec) -> BTreeSet<(&WorkloadName, &'static str)> {
    let policy = spec.policy();
    let links = spec.links.iter().flatten().map(|link| (&link.workload, "calls over the link to it fail"));
    let apart = policy.apart_from.iter().map(|name| (name, "`apartFrom` keeps nothing away"));
    let near = policy.near.iter().filter_map(|near| match (&near.to, near.within_ms) {
        (Target::Workload(name), Some(_)) => Some((name, "`near` refuses every node")),
        (Target::Workload(name), None) => Some((name, "`near` ranks no node")),
        _ => None,
    });
    links.chain(apart).chain(near).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_core::workload::Link;
    use orbweave_scheduler::policy::{Near, Policy};

    #[test]
    fn every_name_is_told_with_what_comes_of_it() {
        let name = |text: &str| text.parse::<WorkloadName>().unwrap();
        let near = |to, within_ms| Near { to: Target::Workload(name(to)), within_ms };
        let policy = Policy {
            apart_from: vec![name("db")],
            near: vec![near("cache", None), near("feed", Some(5))],
            ..Policy::default()
        };
        let links = Some(vec![Link { import: "a:b/c".into(), workload: name("greeter") }]);
        let spec = WorkloadSpec { policy: Some(policy), links, ..WorkloadSpec::deletion(1) };
        let told: Vec<_> = of(&spec).into_iter().map(|(name, then)| format!("{name}: {then}")).collect();
        let expected = [
            "cache: `near` ranks no node",
            "db: `apartFrom` keeps nothing away",
            "feed: `near` refuses every node",
            "greeter: calls over the link to it fail",
        ];
        assert_eq!(told, expected);
    }
}
