//! Finds the workloads that use a part, from the releases of their current and previous revisions.

use crate::client::workloads::fetch_workload_details;
use crate::signing::parts::{ListedPart, PartList};
use crate::workload::deploy::parts::fetch_all_specs;
use orbweave_api::Client;
use orbweave_api::types::{RolloutState, RolloutView};
use orbweave_core::workload::WorkloadSpec;
use orbweave_failure::Failure;
use orbweave_model::WorkloadName;
use serde::Serialize;

/// A workload that has parts.
pub(super) struct User {
    pub name: WorkloadName,
    pub spec: WorkloadSpec,
    pub rollout: Option<RolloutView>,
    /// The requested parts. A rollout can involve two versions of one part.
    pub parts: Vec<(ListedPart, PartState)>,
}

/// The state of one version of a part in a workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum PartState {
    /// All replicas have this version.
    Current,
    /// A rollout is introducing this version.
    Incoming,
    /// A rollout is removing this version, and some replicas still run it.
    Outgoing,
    /// The revision with this version was rolled back.
    Failed,
    /// A revocation has stopped the workload.
    Stopped,
}

impl User {
    pub fn rollout_state(&self) -> Option<RolloutState> {
        self.rollout.as_ref().map(|rollout| rollout.state)
    }
}

/// Fetches the workloads that use the part `wanted`, or any part.
pub(super) async fn fetch_users(
    client: &Client,
    wanted: Option<&WorkloadName>,
) -> Result<Vec<User>, Failure> {
    let parts_of = |release: &[u8]| {
        let mut parts = PartList::of_release(release).parts;
        parts.retain(|part| wanted.is_none_or(|wanted| part.name == *wanted));
        parts
    };
    let mut users = Vec::new();
    for (name, spec) in fetch_all_specs(client).await? {
        let original = spec.original_before_revocation();
        let latest = parts_of(&original.as_ref().unwrap_or(&spec).release);
        let previous = spec.rollout.as_ref().and_then(|rollout| rollout.previous.as_ref());
        let previous = previous.map(|previous| parts_of(&previous.release)).unwrap_or_default();
        if latest.is_empty() && previous.is_empty() {
            continue;
        }
        let Some(details) = fetch_workload_details(client, &name).await? else { continue };
        // The states of the parts that only the previous revision has, and only the latest one.
        let (old, new) = match &details.rollout {
            _ if original.is_some() => (None, PartState::Stopped),
            Some(view) if view.state == RolloutState::RolledBack => {
                (Some(PartState::Current), PartState::Failed)
            }
            Some(view)
                if view.state != RolloutState::Complete && view.updated < details.workload.replicas =>
            {
                (Some(PartState::Outgoing), PartState::Incoming)
            }
            _ => (None, PartState::Current),
        };
        let removed = previous.iter().filter(|part| !latest.contains(part));
        let mut parts: Vec<_> = removed.filter_map(|part| Some((part.clone(), old?))).collect();
        for part in latest {
            let state = if previous.contains(&part) { PartState::Current } else { new };
            parts.push((part, state));
        }
        if !parts.is_empty() {
            users.push(User { name, spec, rollout: details.rollout, parts });
        }
    }
    Ok(users)
}
