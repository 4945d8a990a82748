//! The `store discard` command, which deletes data that was set aside.

use crate::args::store::DiscardArgs;
use crate::client::naming::workload_not_found_error;
use crate::client::workloads::{Change, fetch_conflicts, fetch_spec, fetch_workload_options, submit_change};
use crate::{output, signing};
use orbweave_api::Client;
use orbweave_api::types::Status;
use orbweave_api::voters::GroupView;
use orbweave_core::lineage::ChangeIntent;
use orbweave_core::workload::WorkloadSpec;
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_model::Wall;
use orbweave_model::uses::SharedStoreName;

pub(crate) async fn run(client: &Client, dir: &StateDir, args: DiscardArgs) -> Result<(), Failure> {
    let operator = signing::load_operator_key(dir, args.operator_key.as_deref())?;
    let name = &args.name.owner_workload;
    let shown = SharedStoreName::format_workload_or_store_name(name);
    let (Some(id), None) = (args.name.set_aside_id, &args.name.store) else {
        return Err(Failure::new(format!(
            "{} does not name a whole set of data that was set aside",
            args.name
        ))
        .fix(format!("write {shown}@ID, as `orbweave store ls` shows it")));
    };
    let set_aside = GroupView::fetch(client, name).await?.map(|group| group.set_aside).unwrap_or_default();
    if !set_aside.iter().any(|data| data.id == id && data.holders.is_empty()) {
        // This fails unless the data exists. Data that has lost all copies is discarded to end the report of that.
        args.name.resolve(client).await?;
    }
    if !fetch_conflicts(client, name).await?.is_empty() {
        return Err(Failure::new(format!("{shown} has concurrent changes, so nothing was deleted"))
            .fix(format!("choose one first: orbweave rollout resolve {shown}")));
    }
    let Some(current) = fetch_spec(client, name).await? else {
        return Err(workload_not_found_error(client, name).await);
    };
    let spec = WorkloadSpec { generation: current.generation + 1, ..current };
    let (options, status) =
        (fetch_workload_options(client, name).await?, client.get::<Status>("/v1/status").await?);
    let change = Change {
        intent: ChangeIntent { discards: Some(Wall(id)), ..ChangeIntent::default() },
        ..Change::default()
    };
    submit_change(client, &operator, status.mesh, name, (&spec, &options), change).await?;
    output::print(&format!("Discarded {}: each node deletes its copy when it learns of this\n", args.name))
}
