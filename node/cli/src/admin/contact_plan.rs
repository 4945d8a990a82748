//! `contacts set`: replaces a node's contact plan with one that an operator signs.

use crate::args::contacts::SetArgs;
use crate::client::get_json_if_supported;
use crate::client::nodes::find_node_in_any_zone;
use crate::{output, signing};
use orbweave_api::Client;
use orbweave_api::types::Status;
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_input::manifest::contacts;
use orbweave_model::{Hlc, Wall};
use orbweave_state::record::{Record, RecordKind};
use serde::de::IgnoredAny;

/// Signs the contents of a contacts file, and submits them as a node's contact plan.
pub(crate) async fn set(client: &Client, dir: &StateDir, args: SetArgs) -> Result<(), Failure> {
    let profile = contacts::read_profile(&args.file)?;
    let operator = signing::load_operator_key(dir, args.operator_key.as_deref())?;
    let node = find_node_in_any_zone(client, &args.node).await?;
    let status: Status = client.get("/v1/status").await?;
    if get_json_if_supported::<IgnoredAny>(client, "/v1/contacts?hours=1&limit=1").await?.is_none() {
        let (name, version) = (&status.name, &status.version);
        return Err(Failure::new(format!("{name} runs version {version}, which cannot send contact plans"))
            .fix("restart the node with this version: orbweave down && orbweave up -d"));
    }
    let now = Wall(output::now_ms());
    for remark in contacts::remarks(&profile.plan, now) {
        output::warn(&format!("{}: {remark}", args.file.display()));
    }
    let (key, hlc) = (node.id.to_string(), Hlc { wall: now, count: 0 });
    let record = Record::sign(&operator, status.mesh, RecordKind::CONTACT_PLAN, &key, hlc, profile.encode());
    client.post_bytes("/v1/records", record.into()).await?;
    let name = &node.name;
    output::print(&match profile.plan.is_scheduled() && !node.this {
        true => format!(
            "Set the contact plan of {name}: ground nodes use it now, and {name} gets it at its next contact\n"
        ),
        false => format!("Set the contact plan of {name}: nodes use it as soon as they receive it\n"),
    })
}
