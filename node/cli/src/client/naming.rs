//! What is called by a name, and what was perhaps meant where nothing is.

use super::workloads::spec_of;
use crate::args::parse::list_of;
use orbweave_api::Client;
use orbweave_api::job::JobView;
use orbweave_api::types::{Describe, NodeView, WorkloadView};
use orbweave_core::workload::WorkloadSpec;
use orbweave_failure::Failure;
use orbweave_input::nearest;
use orbweave_model::WorkloadName;
use std::collections::BTreeSet;

/// Digits of an id that name a node, at least: a slip of the finger should not.
const ID_DIGITS_MIN: usize = 4;

/// The workloads of an application that are not deleted.
pub async fn parts_of(client: &Client, application: &WorkloadName) -> Result<Vec<WorkloadName>, Failure> {
    let all: Vec<WorkloadView> = client.get("/v1/workloads").await?;
    Ok(all.into_iter().filter(|w| is_part(w, application)).map(|workload| workload.name).collect())
}

/// All about a workload. One that was deleted is passed over where an application has its name.
pub async fn workload(client: &Client, name: &WorkloadName) -> Result<Option<Describe>, Failure> {
    match crate::client::workloads::describe(client, name).await? {
        Some(known) if known.workload.deleted && !parts_of(client, name).await?.is_empty() => Ok(None),
        known => Ok(known),
    }
}

/// Whether a workload is there, as part of this application.
pub fn is_part(workload: &WorkloadView, application: &WorkloadName) -> bool {
    !workload.deleted && workload.application.as_ref() == Some(application)
}

/// Nothing can be said of a workload that is not there; an application or a job may have the name.
pub async fn no_workload(client: &Client, name: &WorkloadName) -> Failure {
    let workloads: Vec<WorkloadView> = client.get("/v1/workloads").await.unwrap_or_default();
    if let Some(failure) = other_kind(client, &workloads, name).await {
        return failure;
    }
    let failure = Failure::new(format!("no workload is called {name}"));
    match list_of(name.as_str()) {
        // As in `get nodes`.
        Some(command) => failure.fix(format!("for a list, write `orbweave {command}`")),
        None => failure.fix(instead(name.as_str(), names(&workloads), "see `orbweave get --all`")),
    }
}

/// Those of some workloads that are not there yet: what was perhaps meant, and what was said beside the name.
pub async fn missing<'a>(
    client: &Client,
    wanted: BTreeSet<(&WorkloadName, &'a str)>,
) -> Vec<(String, &'a str)> {
    if wanted.is_empty() {
        return Vec::new();
    }
    let known: Vec<WorkloadView> = client.get("/v1/workloads").await.unwrap_or_default();
    let is_there = |name: &WorkloadName| known.iter().any(|known| known.name == *name && !known.deleted);
    let missing = wanted.into_iter().filter(|(name, _)| !is_there(name));
    let say = |(name, beside): (&WorkloadName, &'a str)| {
        let instead = instead(name.as_str(), self::names(&known), "deploy it");
        (format!("No workload is called {name}: {instead}"), beside)
    };
    missing.map(say).collect()
}

/// What has the name and is no workload.
async fn other_kind(client: &Client, workloads: &[WorkloadView], name: &WorkloadName) -> Option<Failure> {
    let parts: Vec<&str> = workloads.iter().filter(|w| is_part(w, name)).map(|w| w.name.as_str()).collect();
    if !parts.is_empty() {
        return Some(
            Failure::new(format!("{name} is an application, and this is about one workload"))
                .fix(format!("name one of its workloads: {}", parts.join(", "))),
        );
    }
    let nodes: Vec<NodeView> = client.get("/v1/nodes").await.unwrap_or_default();
    if nodes.iter().any(|node| node.name == name.as_str()) {
        return Some(
            Failure::new(format!("no workload is called {name}, but a node is"))
                .fix(format!("see `orbweave describe {name}`")),
        );
    }
    client.get::<JobView>(&format!("/v1/jobs/{name}")).await.ok()?;
    Some(
        Failure::new(format!("no workload is called {name}, but a job is"))
            .fix(format!("see `orbweave job get {name}` and `orbweave job logs {name}`")),
    )
}

/// Nothing can be said of a job that is not there; a workload may have the name.
pub async fn no_job(client: &Client, name: &WorkloadName) -> Failure {
    let workloads: Vec<WorkloadView> = client.get("/v1/workloads").await.unwrap_or_default();
    if workloads.iter().any(|w| w.name == *name && !w.deleted) {
        return Failure::new(format!("no job is called {name}, but a workload is"))
            .fix(format!("see `orbweave describe {name}` and `orbweave logs {name}`"));
    }
    let jobs: Vec<JobView> = client.get("/v1/jobs").await.unwrap_or_default();
    let names = jobs.iter().map(|job| job.name.as_str());
    Failure::new(format!("no job is called {name}")).fix(instead(
        name.as_str(),
        names,
        "see `orbweave job ls`",
    ))
}

/// The node of this name, or whose id begins so.
pub async fn find_node(client: &Client, name: &str) -> Result<NodeView, Failure> {
    let nodes: Vec<NodeView> = client.get("/v1/nodes").await?;
    one_of(&nodes, name)?.cloned().ok_or_else(|| no_node(&nodes, name))
}

/// None of these nodes has the name.
pub fn no_node(nodes: &[NodeView], name: &str) -> Failure {
    Failure::new(format!("no node is called {name:?}")).fix(instead(
        name,
        nodes.iter().map(|node| &*node.name),
        "see `orbweave nodes`; one of another zone is known to the nodes there (`--dir`)",
    ))
}

/// Neither a workload nor one of these nodes has the name.
pub async fn nothing(client: &Client, nodes: &[NodeView], name: &str) -> Failure {
    let workloads: Vec<WorkloadView> = client.get("/v1/workloads").await.unwrap_or_default();
    if let Ok(name) = name.parse()
        && let Some(failure) = other_kind(client, &workloads, &name).await
    {
        return failure;
    }
    let known = names(&workloads).chain(nodes.iter().map(|node| &*node.name));
    Failure::new(format!("no workload and no node is called {name:?}")).fix(instead(
        name,
        known,
        "see `orbweave get --all` for workloads, and `orbweave nodes`",
    ))
}

/// The one of these nodes that is meant, if there is any.
pub fn one_of<'a>(nodes: &'a [NodeView], name: &str) -> Result<Option<&'a NodeView>, Failure> {
    let by_name = nodes.iter().any(|n| n.name == name);
    let matches = |n: &&NodeView| match by_name {
        true => n.name == name,
        false => name.len() >= ID_DIGITS_MIN && n.id.to_string().starts_with(&name.to_lowercase()),
    };
    let mut found = nodes.iter().filter(matches);
    match (found.next(), found.count()) {
        (Some(_), more) if more > 0 => Err(Failure::new(format!("{} nodes are meant by {name:?}", more + 1))
            .fix("give more of the id: see `orbweave nodes`")),
        (found, _) => Ok(found),
    }
}

/// What can be named where a workload is asked for. An application then says what it consists of.
fn names(workloads: &[WorkloadView]) -> impl Iterator<Item = &str> {
    let there = workloads.iter().filter(|workload| !workload.deleted);
    there
        .flat_map(|workload| [Some(&workload.name), workload.application.as_ref()])
        .flatten()
        .map(|n| n.as_str())
}

/// What to do about a name that nothing has: take the nearest one, or look at all.
fn instead<'a>(given: &str, known: impl IntoIterator<Item = &'a str>, see: &str) -> String {
    // It may have come just now.
    let others = known.into_iter().filter(|name| *name != given);
    match nearest(given, others) {
        Some(name) => format!("did you mean {name}? Or {see}"),
        None => see.to_owned(),
    }
}

/// What is wanted of a workload that is there. Fields that only a newer version knows are lost when
/// it is handed in again.
pub async fn wanted(client: &Client, name: &WorkloadName) -> Result<WorkloadSpec, Failure> {
    let known = spec_of(client, name).await?.filter(|spec| !spec.deleted);
    match known {
        Some(known) => Ok(known),
        None => Err(no_workload(client, name).await),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_name_is_offered_beside_the_command_that_lists_all() {
        let see = "see `orbweave nodes`";
        let said = |given| instead(given, ["edge-1", "cloud"], see);
        assert_eq!(said("clod"), "did you mean cloud? Or see `orbweave nodes`");
        assert_eq!(said("nobody"), see);
        assert_eq!(instead("cloud", [], see), see);
    }
}
