//! The commands for namespaces, users, policies and the audit log.

pub(crate) mod audit;
pub(crate) mod grants;
pub(crate) mod invitation;
pub(crate) mod namespace;
pub(crate) mod policy;

use crate::args::access::SignerArgs;
use crate::output::{self, cell, format_table, sanitise_for_terminal};
use crate::signing;
use orbweave_api::Client;
use orbweave_api::access::AccessView;
use orbweave_api::finding::format_names;
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_model::{Hash, Hlc, MeshId, Wall};
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::SecretKey;
use orbweave_trust::access::Statement;

/// Signs a statement with the root keys or a remote user's key, submits it, and returns its ID.
async fn publish(
    client: &Client,
    dir: &StateDir,
    signer: &SignerArgs,
    statement: Statement,
) -> Result<Hash, Failure> {
    let keys = match signing::user_key().filter(|_| signer.root_keys.is_empty()) {
        Some(user) => vec![user.clone()],
        None => signing::load_root_keys(dir, &signer.root_keys)?,
    };
    let AccessView { mesh, older_nodes, .. } = client.get("/v1/access").await?;
    let id = submit(client, mesh, &keys.iter().collect::<Vec<_>>(), statement).await?;
    if !older_nodes.is_empty() {
        let names = format_names(&older_nodes);
        output::warn(&format!(
            "upgrade {names}: earlier versions ignore policies, and the changes of invited users"
        ));
    }
    Ok(id)
}

async fn submit(
    client: &Client,
    mesh: MeshId,
    keys: &[&SecretKey],
    statement: Statement,
) -> Result<Hash, Failure> {
    let wall = Wall(output::now_ms());
    let document = statement.sign(mesh, wall, keys);
    let id = Hash::of(&document);
    let record =
        Record::sign(keys[0], mesh, RecordKind::TRUST, &id.to_string(), Hlc { wall, count: 0 }, document);
    client.post_bytes("/v1/records", record.into()).await?;
    Ok(id)
}

/// Prints a table of text that users have written.
fn print_table<const N: usize>(
    header: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> Result<(), Failure> {
    let cells = |row: [String; N]| row.map(|text| cell(sanitise_for_terminal(&text), None)).into();
    output::print(&format_table(&header, rows.into_iter().map(cells).collect()))
}
