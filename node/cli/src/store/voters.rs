//! Voters of stores and exclusive work: their initial selection during a deploy, and the `orbweave voters`
//! command.

mod change;

use crate::args::VotersArgs;
use crate::client::get_json_if_supported;
use crate::client::naming::workload_not_found_error;
use crate::client::workloads::fetch_workload_details;
use crate::output::{self, Format, TextColour, cell, format_table};
use orbweave_api::Client;
use orbweave_api::types::{ExclusiveView, NodeState, NodeView, Service};
use orbweave_api::voters::{GroupView, VoterState, VoterView};
use orbweave_core::durability::TARGET_COPY_COUNT;
use orbweave_core::exclusive::{Exclusive, LEASE};
use orbweave_core::lineage::new_data_id;
use orbweave_core::register::StoreVoters;
use orbweave_core::workload::{WorkloadOptions, WorkloadSpec};
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_model::uses::{SharedStoreName, Uses};
use orbweave_model::{NodeId, Selector, TRUSTED_LABEL_PREFIX, Wall, WorkloadName};
use orbweave_scheduler::rank;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use serde::de::IgnoredAny;

/// Returns the voters for an exclusive workload. An existing workload keeps its voters, unless it was deleted
/// with its data. A new one gets three live nodes of this zone by rendezvous hashing, or one if there are fewer than three.
pub async fn choose_exclusive_voters(
    client: &Client,
    name: &WorkloadName,
    (lease_ms, requires): (u64, &Selector),
    (existing, options): (Option<&WorkloadSpec>, &WorkloadOptions),
) -> Result<Exclusive, Failure> {
    let previous = existing.and_then(|existing| existing.exclusive.as_ref());
    if let Some(exclusive) = previous.filter(|_| options.drops_stores != Some(true)) {
        return Ok(Exclusive { lease_ms, ..exclusive.clone() });
    }
    if existing.is_some() && previous.is_none() {
        let why = format!(
            "{name} was deployed as non-exclusive, and its replicas may still be running, even if it was \
             deleted"
        );
        return Err(Failure::new(why).fix("choose another name"));
    }
    let nodes: Vec<NodeView> = client.get("/v1/nodes").await?;
    let is_eligible = |node: &&NodeView| is_eligible_voter(node) && requires.matches_trusted(&node.labels);
    let all: Vec<NodeId> = nodes.iter().filter(is_eligible).map(|node| node.id).collect();
    if all.is_empty() {
        return Err(no_voter_error(name.as_str(), requires));
    }
    let count = if all.len() < TARGET_COPY_COUNT { 1 } else { TARGET_COPY_COUNT };
    if count < TARGET_COPY_COUNT {
        output::note(&format!(
            "{name} depends on a single voter, the node that permits it to run, and stops if that node is \
             lost. The workload gets {TARGET_COPY_COUNT} voters once this zone has {TARGET_COPY_COUNT} nodes"
        ));
    }
    let voters = rank::placers(name.as_str(), 0, all.into_iter(), count);
    Ok(match previous {
        Some(deleted) => Exclusive { lease_ms, ..deleted.with_forced_voters(voters) },
        None => Exclusive { voters, lease_ms, next: None },
    })
}

/// Returns the voters for a workload's stores. Existing voters are kept, even if the manifest no longer names
/// a store. The node chooses the voters for new stores, and for a workload whose data was deleted.
pub async fn choose_store_voters(
    client: &Client,
    name: &WorkloadName,
    spec: &WorkloadSpec,
    (existing, wanted): (&WorkloadOptions, &WorkloadOptions),
) -> Result<Option<StoreVoters>, Failure> {
    let (needs_voters, template) = (
        wanted.uses.as_ref().is_some_and(Uses::needs_voters),
        wanted.uses.as_ref().and_then(|uses| uses.per_site.as_ref()),
    );
    if needs_voters && (spec.exclusive.is_some() || template.is_some_and(|of| of.lease_ms.is_some())) {
        let why = format!("{name} is exclusive, so it already has its own store in the mesh");
        return Err(Failure::new(why).fix(
            "leave `mesh` out of `uses.keyvalue`, `uses.sqlite` and `uses.blobstore`, and open the store without a name",
        ));
    }
    // Each site chooses its own.
    if template.is_some() {
        return Ok(None);
    }
    let dropped = existing.stores.as_ref().filter(|_| existing.drops_stores == Some(true));
    match dropped {
        None if existing.stores.is_some() || !needs_voters => return Ok(existing.stores.clone()),
        // A node that runs an older release rejects a restarted voter set.
        Some(dropped) if get_json_if_supported::<IgnoredAny>(client, "/v1/stores").await?.is_none() => {
            return Ok(Some(StoreVoters { since: Wall(output::now_ms()), ..dropped.clone() }));
        }
        _ => {}
    }
    let across_zones = wanted.spread_voters_across_zones == Some(true);
    let chosen = fetch_initial_voters(client, name, across_zones, &spec.requires).await?;
    let shown = SharedStoreName::format_workload_or_store_name(name);
    if chosen.is_empty() {
        return Err(no_voter_error(&shown, &spec.requires));
    }
    if needs_voters && chosen.len() < TARGET_COPY_COUNT {
        let place = if spec.requires.is_empty() { "the mesh" } else { "their zone" };
        output::note(&format!(
            "the stores of {shown} are on a single node: if that node is lost, so is their data. They get \
             {TARGET_COPY_COUNT} copies once {place} has {TARGET_COPY_COUNT} nodes"
        ));
    }
    let voters = match dropped {
        Some(dropped) => dropped.voters.with_forced_voters(chosen),
        None => Exclusive { voters: chosen, lease_ms: LEASE.0.as_millis() as u64, next: None },
    };
    // Releases without this route record no creation time beside the ID.
    let has_lineage = get_json_if_supported::<IgnoredAny>(client, "/v1/site-workloads").await?.is_some();
    let (now, replaced) = (Wall(output::now_ms()), dropped.map(|dropped| dropped.since));
    let since = match has_lineage {
        true => new_data_id(now, replaced, &voters),
        false => replaced.map_or(now, |id| now.max(Wall(id.0 + 1))),
    };
    Ok(Some(StoreVoters { voters, since }))
}

/// Returns the voters that the node would choose for new stores.
pub(super) async fn fetch_initial_voters(
    client: &Client,
    name: &WorkloadName,
    across_zones: bool,
    requires: &Selector,
) -> Result<Vec<NodeId>, Failure> {
    let requires = utf8_percent_encode(&requires.to_string(), NON_ALPHANUMERIC).to_string();
    let path = format!("/v1/workloads/{name}/store-voters?acrossZones={across_zones}&requires={requires}");
    Ok(client.get(&path).await?)
}

fn no_voter_error(shown: &str, requires: &Selector) -> Failure {
    if requires.conditions().any(|condition| condition.contains(TRUSTED_LABEL_PREFIX)) {
        return Failure::new(format!("no node here can hold the data of {shown}, which requires {requires}"))
            .fix("join a node with these trusted labels, or run the command on a node of its zone");
    }
    Failure::new(format!("no node in service can hold the stores of {shown}"))
        .fix("see `orbweave nodes`, and uncordon a node or join a new one")
}

fn is_eligible_voter(node: &NodeView) -> bool {
    node.state == NodeState::Alive && node.service == Service::Open && !node.scheduled
}

/// The output of `voters -o json`.
#[derive(Serialize)]
struct VotersReport {
    /// The voter sets and the lease duration, in the format that earlier releases also print. During a change
    /// of voters, `voters` lists the new voters.
    #[serde(flatten)]
    sets: ExclusiveView,
    /// The state of the voter group. `None` if the node runs a release without `/v1/stores`.
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<GroupView>,
    /// The voters currently in effect, with their states.
    #[serde(skip)]
    current_voters: Vec<VoterView>,
}

impl VotersReport {
    async fn fetch(client: &Client, name: &WorkloadName) -> Result<Self, Failure> {
        let known = fetch_workload_details(client, name).await?;
        if let Some(group) = GroupView::fetch(client, name).await? {
            let lease_ms = known.and_then(|known| known.exclusive).map_or(0, |exclusive| exclusive.lease_ms);
            let (voters, before) = match &group.change {
                Some(change) => (&change.to, change.from.clone()),
                None => (&group.voters, Vec::new()),
            };
            let sets = ExclusiveView { voters: voter_ids(voters), lease_ms, before };
            return Ok(Self { sets, current_voters: group.voters.clone(), group: Some(group) });
        }
        let Some(known) = known.filter(|known| !known.workload.deleted) else {
            return Err(workload_not_found_error(client, name).await);
        };
        let stores =
            known.stores.map(|of| ExclusiveView { voters: of.voters, lease_ms: 0, before: of.before });
        let sets =
            known.exclusive.or(stores).ok_or_else(|| {
                Failure::new(format!(
                "{name} has no voters (nodes that hold its data or permit it to run): only workloads that \
                 are declared exclusive or have their own `mesh` store have voters"
            ))
            .fix("if the workload uses a shared store, specify the store as shared:NAME; see `orbweave store \
                 ls`")
            })?;
        let nodes: Vec<NodeView> = client.get("/v1/nodes").await?;
        let current = sets.voters.iter().map(|id| voter_view_from_node_list(*id, &nodes)).collect();
        Ok(Self { sets, group: None, current_voters: current })
    }

    fn print(&self, nodes: &[NodeView], format: Format) -> Result<(), Failure> {
        if format == Format::Json {
            return output::print_json(self);
        }
        let joining = self.group.iter().flat_map(|group| &group.change).flat_map(|change| &change.to);
        let mut all: Vec<VoterView> = Vec::new();
        let previous = self.sets.before.iter().map(|id| voter_view_from_node_list(*id, nodes));
        for voter in joining.chain(&self.current_voters).cloned().chain(previous) {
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
                VoterState::Ready => TextColour::Green,
                VoterState::Copying => TextColour::Yellow,
                VoterState::Unreachable | VoterState::Revoked => TextColour::Red,
            };
            let texts = [&*voter.name, &voter.id.short(), voter.zone.as_deref().unwrap_or("-"), role];
            texts
                .into_iter()
                .map(|text| cell(text, None))
                .chain([cell(voter.format_state(), Some(paint))])
                .collect()
        };
        output::print(&format_table(
            &["NODE", "ID", "ZONE", "ROLE", "STATE"],
            all.iter().map(row).collect(),
        ))?;
        if let Some(group) = &self.group {
            let deleted = if group.deleted { " (deleted, data kept)" } else { "" };
            output::note(&format!("{}{deleted}: {}", group.name, group.format_summary()));
            if let Some(obstacle) = group.obstacle {
                output::note(&format!(
                    "the voters cannot be changed, because {obstacle}: {}",
                    output::hints::with_dir_flag(&group.advice_for_obstacle(obstacle))
                ));
            }
        }
        Ok(())
    }
}

fn voter_ids(voters: &[VoterView]) -> Vec<NodeId> {
    voters.iter().map(|voter| voter.id).collect()
}

fn is_live(voter: &VoterView) -> bool {
    matches!(voter.state, VoterState::Ready | VoterState::Copying)
}

/// Builds a voter's view from the node list, for use when no report on the voter group is available. A node
/// that is alive is assumed to be ready.
pub fn voter_view_from_node_list(id: NodeId, nodes: &[NodeView]) -> VoterView {
    let node = nodes.iter().find(|node| node.id == id);
    let is_alive = node.is_some_and(|node| node.state == NodeState::Alive);
    VoterView {
        id,
        name: node.map_or_else(|| id.short(), |node| node.name.clone()),
        zone: node.map(|node| node.zone.clone()),
        state: if is_alive { VoterState::Ready } else { VoterState::Unreachable },
        percent: None,
        problem: None,
        drained: node.is_some_and(|node| node.service == Service::Drained),
        too_old: false,
    }
}

/// Runs `orbweave voters`: shows a workload's voters, after changing them if requested.
pub async fn run(client: &Client, dir: &StateDir, args: VotersArgs) -> Result<(), Failure> {
    let mut voters = VotersReport::fetch(client, &args.name).await?;
    let nodes = crate::client::nodes::fetch_nodes_of_all_zones(client).await?;
    if args.replace || args.home || !args.to.is_empty() || args.wait {
        voters = change::run(client, dir, &args, voters, &nodes).await?;
    }
    voters.print(&nodes, args.output.format)
}
