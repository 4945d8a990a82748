//! Warns about a manifest's references to workloads and logins that do not exist. This is not an error, because they may
//! be deployed later, but it may be a typo.

use super::PreparedWorkload;
use crate::client::{isolated_namespace_of, naming};
use crate::output;
use crate::workload::secret::is_secret_set;
use orbweave_api::Client;
use orbweave_core::workload::WorkloadSpec;
use orbweave_failure::Failure;
use orbweave_input::manifest::model::Uses;
use orbweave_model::WorkloadName;
use orbweave_model::isolation::{DEFAULT, SEPARATOR, full_name};
use orbweave_model::uses::store_field_and_name;
use orbweave_scheduler::policy::Target;
use std::collections::BTreeSet;

/// Prints a note for each referenced workload that does not exist. The note suggests a similar name, and
/// explains the effect of the missing workload.
pub async fn warn_of_missing_workloads(client: &Client, workloads: &[PreparedWorkload]) {
    let referenced = workloads.iter().flat_map(|prepared| referenced_workloads(&prepared.spec));
    // The workloads of other namespaces are not listed.
    let prefix = client.namespace().map(|namespace| full_name(namespace.as_str(), "")).unwrap_or_default();
    let is_listed = |name: &str| {
        client.namespace().is_none()
            || name.strip_prefix(&*prefix).is_some_and(|rest| !rest.contains(SEPARATOR))
    };
    let referenced = referenced.filter(|(name, _)| is_listed(name.as_str()));
    let others = referenced.filter(|(name, _)| workloads.iter().all(|prepared| prepared.name() != *name));
    for (missing, effect) in naming::describe_missing_workloads(client, others.collect()).await {
        output::note(&format!("{missing}; until then, {effect}"));
    }
}

/// Warns about each provider whose login is not set. Its nodes may have the login in a file instead.
pub async fn warn_of_missing_logins(
    client: &Client,
    user: &WorkloadName,
    uses: &Uses,
) -> Result<(), Failure> {
    let uses = uses.as_agreed().unwrap_or_default();
    let stores = uses.stores.iter().map(|(key, used)| (store_field_and_name(key), &used.secret));
    let containers = uses.containers.iter().map(|(name, used)| (("blobstore", name.as_str()), &used.secret));
    let logins: Vec<_> = stores.chain(containers).collect();
    for ((field, name), secret) in logins {
        // Those in `uses.secrets` have their own check.
        let Some(secret) = secret.as_ref().filter(|secret| !uses.secrets.contains_key(*secret)) else {
            continue;
        };
        let own = isolated_namespace_of(client, user.as_str()).await?;
        let secret = full_name(own.unwrap_or(DEFAULT), secret);
        // The secrets of other namespaces are not listed.
        if isolated_namespace_of(client, &secret).await? == own && !is_secret_set(client, &secret).await? {
            output::warn(&format!(
                "the secret {secret} is not set, so `uses.{field}.{name}` cannot log in, except on nodes with a login \
                 file: run `orbweave secret set {secret}`"
            ));
        }
    }
    Ok(())
}

/// Returns the workloads that a specification refers to, each with the effect of its absence.
fn referenced_workloads(spec: &WorkloadSpec) -> BTreeSet<(&WorkloadName, &'static str)> {
    let policy = spec.policy();
    let links =
        spec.links.iter().flatten().map(|link| (&link.workload, "calls over the link to that workload fail"));
    let apart = policy.apart_from.iter().map(|name| (name, "`apartFrom` has no effect"));
    let near = policy.near.iter().filter_map(|near| match (&near.to, near.within_ms) {
        (Target::Workload(name), Some(_)) => Some((name, "`near` rejects every node")),
        (Target::Workload(name), None) => Some((name, "`near` does not affect the ranking of nodes")),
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
    fn every_reference_is_listed_with_its_effect() {
        let name = |text: &str| text.parse::<WorkloadName>().unwrap();
        let near = |to, within_ms| Near { to: Target::Workload(name(to)), within_ms };
        let policy = Policy {
            apart_from: vec![name("db")],
            near: vec![near("cache", None), near("feed", Some(5))],
            ..Policy::default()
        };
        let links = Some(vec![Link { import: "a:b/c".into(), workload: name("greeter") }]);
        let spec = WorkloadSpec { policy: Some(policy), links, ..WorkloadSpec::deletion(1) };
        let listed: Vec<_> = referenced_workloads(&spec)
            .into_iter()
            .map(|(name, effect)| format!("{name}: {effect}"))
            .collect();
        let expected = [
            "cache: `near` does not affect the ranking of nodes",
            "db: `apartFrom` has no effect",
            "feed: `near` rejects every node",
            "greeter: calls over the link to that workload fail",
        ];
        assert_eq!(listed, expected);
    }
}
