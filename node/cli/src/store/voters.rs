//! The voters of stores and exclusive work: the first choice at a deploy, and `orbweave voters`.

mod change;

use crate::args::{VotersArgs, VotersFlags};
use crate::client::naming::no_workload;
use crate::client::optional;
use crate::client::workloads::describe;
use crate::output::{self, Format, Paint, cell, table};
use orbweave_api::Client;
use orbweave_api::types::{ExclusiveView, NodeState, NodeView, Service};
use orbweave_api::voters::{GroupView, VoterState, VoterView};
use orbweave_core::durability::COPIES;
use orbweave_core::exclusive::{Exclusive, LEASE};
use orbweave_core::register::StoreVoters;
use orbweave_core::workload::{WorkloadOptions, WorkloadSpec};
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_model::uses::{SharedName, Uses};
use orbweave_model::{NodeId, Wall, WorkloadName};
use orbweave_scheduler::rank;
use serde::Serialize;
use serde::de::IgnoredAny;

/// The voters of exclusive work: the current ones, or for a new name three live nodes of this zone by rendezvous
/// hashing, or one if there are fewer.
pub async fn of(
    client: &Client,
    name: &WorkloadName,
    lease_ms: u64,
    known: Option<&WorkloadSpec>,
) -> Result<Exclusive, Failure> {
    if let Some(exclusive) = known.and_then(|known| known.exclusive.as_ref()) {
        return Ok(Exclusive { lease_ms, ..exclusive.clone() });
    }
    if known.is_some() {
        let why = format!("{name} was not exclusive, and some of it may still run, also when it was deleted");
        return Err(Failure::new(why).fix("choose another name"));
    }
    let nodes: Vec<NodeView> = client.get("/v1/nodes").await?;
    let all: Vec<NodeId> = nodes.iter().filter(|node| may_vote(node)).map(|node| node.id).collect();
    let count = if all.len() < COPIES { 1 } else { COPIES };
    if count < COPIES {
        output::note(&format!(
            "{name} has one voter, and stops if that node is lost. It gets {COPIES} once this zone has {COPIES} nodes"
        ));
    }
    let voters = rank::placers(name.as_str(), 0, all.into_iter(), count);
    Ok(Exclusive { voters, lease_ms, next: None })
}

/// The voters of a workload's stores: the current ones, even if the manifest no longer names a store. The node
/// chooses those of new stores, and of a name whose data was deleted.
pub async fn of_stores(
    client: &Client,
    name: &WorkloadName,
    spec: &WorkloadSpec,
    (known, wanted): (&WorkloadOptions, &WorkloadOptions),
) -> Result<Option<StoreVoters>, Failure> {
    let shares = wanted.uses.as_ref().is_some_and(Uses::needs_voters);
    if shares && spec.exclusive.is_some() {
        let why = format!("{name} is exclusive, and has a store of its own in the mesh");
        return Err(Failure::new(why).fix(
            "leave `mesh` out of `uses.keyvalue` and `uses.blobstore`, and open the store without a name",
        ));
    }
    let since = Wall(output::now_ms());
    let dropped = known.stores.as_ref().filter(|_| known.drops_stores == Some(true));
    match dropped {
        None if known.stores.is_some() || !shares => return Ok(known.stores.clone()),
        // A released node refuses a restart of the voters.
        Some(dropped) if optional::<IgnoredAny>(client, "/v1/stores").await?.is_none() => {
            return Ok(Some(StoreVoters { since, ..dropped.clone() }));
        }
        _ => {}
    }
    let across_zones = wanted.across_zones == Some(true);
    let chosen: Vec<NodeId> =
        client.get(&format!("/v1/workloads/{name}/store-voters?acrossZones={across_zones}")).await?;
    let shown = SharedName::display_owner(name);
    if chosen.is_empty() {
        return Err(Failure::new(format!("no node is in service that can keep the stores of {shown}"))
            .fix("see `orbweave nodes`, and uncordon or join one"));
    }
    if shares && chosen.len() < COPIES {
        output::note(&format!(
            "one node keeps the stores of {shown}: if it is lost, so is their data. They get {COPIES} copies once the \
             mesh has {COPIES} nodes"
        ));
    }
    Ok(Some(match dropped {
        Some(dropped) => StoreVoters {
            voters: dropped.voters.restarted_with(chosen),
            since: since.max(Wall(dropped.since.0 + 1)),
        },
        None => {
            let lease_ms = LEASE.0.as_millis() as u64;
            StoreVoters { voters: Exclusive { voters: chosen, lease_ms, next: None }, since }
        }
    }))
}

fn may_vote(node: &NodeView) -> bool {
    node.state == NodeState::Alive && node.service == Service::Open && !node.scheduled
}

/// The output of `voters -o json`.
#[derive(Serialize)]
struct Voters {
    /// The released fields. During a change, `voters` are the new ones.
    #[serde(flatten)]
    sets: ExclusiveView,
    /// None if the node runs a release without `/v1/stores`.
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<GroupView>,
    /// The voters that serve, with their states.
    #[serde(skip)]
    current: Vec<VoterView>,
}

impl Voters {
    async fn of(client: &Client, name: &WorkloadName) -> Result<Self, Failure> {
        let known = describe(client, name).await?;
        if let Some(group) = GroupView::of(client, name).await? {
            let lease_ms = known.and_then(|known| known.exclusive).map_or(0, |exclusive| exclusive.lease_ms);
            let (voters, before) = match &group.change {
                Some(change) => (&change.to, change.from.clone()),
                None => (&group.voters, Vec::new()),
            };
            let sets = ExclusiveView { voters: ids(voters), lease_ms, before };
            return Ok(Self { sets, current: group.voters.clone(), group: Some(group) });
        }
        let Some(known) = known.filter(|known| !known.workload.deleted) else {
            return Err(no_workload(client, name).await);
        };
        let stores =
            known.stores.map(|of| ExclusiveView { voters: of.voters, lease_ms: 0, before: of.before });
        let sets = known.exclusive.or(stores).ok_or_else(|| {
            Failure::new(format!(
                "{name} is not exclusive, and has no store of its own in the mesh, so it has no voters"
            ))
            .fix("if it uses a shared store, name that as shared:NAME; see `orbweave store ls`")
        })?;
        let nodes: Vec<NodeView> = client.get("/v1/nodes").await?;
        let current = sets.voters.iter().map(|id| as_voter(*id, &nodes)).collect();
        Ok(Self { sets, group: None, current })
    }

    fn print(&self, nodes: &[NodeView], format: Format) -> Result<(), Failure> {
        if format == Format::Json {
            return output::say_json(self);
        }
        let joining = self.group.iter().flat_map(|group| &group.change).flat_map(|change| &change.to);
        let mut all: Vec<VoterView> = Vec::new();
        let previous = self.sets.before.iter().map(|id| as_voter(*id, nodes));
        for voter in joining.chain(&self.current).cloned().chain(previous) {
            if all.iter().all(|listed| listed.id != voter.id) {
                all.push(voter);
            }
        }
        let row = |voter: &VoterView| {
            let role = match (self.sets.voters.contains(&voter.id), self.sets.before.contains(&voter.id)) {
                (false, _) => "leaving",
                (true, false) if !self.sets.before.is_empty() => "joining",
                (true, _) => "voter",
            };
            let paint = match voter.state {
                VoterState::Ready => Paint::Green,
                VoterState::Copying => Paint::Yellow,
                VoterState::Unreachable | VoterState::Revoked => Paint::Red,
            };
            let texts = [&*voter.name, &voter.id.short(), voter.zone.as_deref().unwrap_or("-"), role];
            texts
                .into_iter()
                .map(|text| cell(text, None))
                .chain([cell(voter.state_text(), Some(paint))])
                .collect()
        };
        output::say(&table(&["NODE", "ID", "ZONE", "ROLE", "STATE"], all.iter().map(row).collect()))?;
        if let Some(group) = &self.group {
            let deleted = if group.deleted { " (deleted, data kept)" } else { "" };
            output::note(&format!("{}{deleted}: {}", group.name, group.summary()));
            if let Some(obstacle) = group.obstacle {
                output::note(&format!(
                    "the voters stay as they are, because {obstacle}: {}",
                    group.advice(obstacle)
                ));
            }
        }
        Ok(())
    }
}

fn ids(voters: &[VoterView]) -> Vec<NodeId> {
    voters.iter().map(|voter| voter.id).collect()
}

fn is_live(voter: &VoterView) -> bool {
    matches!(voter.state, VoterState::Ready | VoterState::Copying)
}

/// A voter as far as the list of nodes describes it.
pub fn as_voter(id: NodeId, nodes: &[NodeView]) -> VoterView {
    let node = nodes.iter().find(|node| node.id == id);
    let is_alive = node.is_some_and(|node| node.state == NodeState::Alive);
    VoterView {
        id,
        name: node.map_or_else(|| id.short(), |node| node.name.clone()),
        zone: node.map(|node| node.zone.clone()),
        state: if is_alive { VoterState::Ready } else { VoterState::Unreachable },
        percent: None,
        drained: node.is_some_and(|node| node.service == Service::Drained),
        too_old: false,
    }
}

/// `orbweave voters`
pub async fn run(
    client: &Client,
    dir: &StateDir,
    args: VotersArgs,
    flags: VotersFlags,
) -> Result<(), Failure> {
    let mut voters = Voters::of(client, &args.name).await?;
    let nodes = crate::client::nodes::nodes_of_all_zones(client).await?;
    if args.replace || !args.to.is_empty() || flags.wait {
        voters = change::run(client, dir, (&args, &flags), voters, &nodes).await?;
    }
    voters.print(&nodes, args.output.format)
}
