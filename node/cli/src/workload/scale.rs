//! `scale`: another number of replicas of a workload, and nothing else.

use super::deploy::replicas;
use super::{plan, rollout, wait};
use crate::args::ScaleArgs;
use crate::client::naming::wanted;
use crate::client::workloads::{describe, submit};
use crate::output::{self, Format};
use crate::signing;
use orbweave_api::Client;
use orbweave_api::types::Status;
use orbweave_core::workload::WorkloadSpec;
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_model::WorkloadName;
use serde::Serialize;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Scaled<'a> {
    workload: &'a WorkloadName,
    generation: u64,
    replicas: u32,
    /// How many there were to be before.
    before: u32,
    unchanged: bool,
}

/// Says how many replicas there shall be, and what keeps those that no node can take.
pub async fn run(client: &Client, dir: &StateDir, args: ScaleArgs) -> Result<(), Failure> {
    let operator = signing::operator_key(dir, args.operator_key.as_deref())?;
    let status: Status = client.get("/v1/status").await?;
    let name = &args.name;
    let known = wanted(client, name).await?;
    if known.is_on_each_node() {
        return Err(Failure::new(format!("{name} has one replica on each node, and no number of them"))
            .fix("give a number as `replicas` in its manifest, and deploy that"));
    }
    let (before, unchanged) = (known.replicas, known.replicas == args.replicas);
    let spec = if unchanged { known } else { scaled(client, name, known, args.replicas).await? };
    // Who waits is told by and by.
    let misgivings = if args.wait { None } else { plan::misgivings(client, name, &spec).await };
    if !unchanged {
        submit(client, &operator, status.mesh, name, &spec).await?;
    }
    let generation = spec.generation;
    if args.output.format == Format::Text {
        output::say(&match unchanged {
            true => format!("{name} has {} already\n", replicas(before)),
            false => {
                format!(
                    "Scaled {name} from {} to {}, generation {generation}\n",
                    replicas(before),
                    args.replicas
                )
            }
        })?;
    }
    misgivings.iter().for_each(|text| output::note(text));
    if args.wait {
        wait::until_running(client, name, generation, 0, args.timeout.0).await?;
    }
    match args.output.format {
        Format::Text => Ok(()),
        Format::Json => output::say_json(&Scaled {
            workload: name,
            generation,
            replicas: args.replicas,
            before,
            unchanged,
        }),
    }
}

/// The next generation, with so many replicas.
async fn scaled(
    client: &Client,
    name: &WorkloadName,
    known: WorkloadSpec,
    replicas: u32,
) -> Result<WorkloadSpec, Failure> {
    let shown = describe(client, name).await?.and_then(|d| d.rollout);
    let is_quarter = |max_unavailable: u32| max_unavailable == known.replicas.div_ceil(4);
    let mut rollout = known.rollout.clone();
    if let Some(rollout) = &mut rollout {
        rollout.proven = rollout::is_proven(Some(rollout), shown.as_ref());
        if is_quarter(rollout.max_unavailable) {
            // As where the manifest says nothing.
            rollout.max_unavailable = replicas.div_ceil(4);
        }
    }
    // How it grows is said when it is handed in.
    Ok(WorkloadSpec { generation: known.generation + 1, replicas, rollout, growth: None, ..known })
}
