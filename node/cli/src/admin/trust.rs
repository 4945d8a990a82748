//! `revoke` and `grant`: change which keys the mesh trusts, with statements signed by its root keys.

mod revoke;
mod successors;

pub use revoke::revoke;

use crate::args::GrantArgs;
use crate::{output, signing};
use orbweave_api::Client;
use orbweave_api::types::Status;
use orbweave_dir::{StateDir, read_key_file};
use orbweave_failure::Failure;
use orbweave_model::{Hash, Hlc, Wall};
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::{Roles, SecretKey, TrustStatement};

/// Grants roles in this mesh to a key for a limited time.
pub async fn grant(
    client: &Client,
    dir: &StateDir,
    args: GrantArgs,
    zone: Option<String>,
) -> Result<(), Failure> {
    let roots = signing::load_root_keys(dir, &args.root_keys)?;
    if zone.is_some() && args.roles != Roles::ADMIT {
        return Err(Failure::new("only the role admit can be limited to a zone")
            .fix("pass --role admit, or limit other roles to a namespace with `orbweave access invite`"));
    }
    let key = match (args.key, &args.key_file) {
        (Some(key), _) => key,
        (None, Some(file)) if dir.has(file)? => read_key_file(file)?.public(),
        (None, Some(file)) => {
            let key = dir.create_key_at(&std::path::absolute(file).map_err(Failure::new)?)?;
            output::note(&format!("Generated a key: {}, readable only by you", file.display()));
            key.public()
        }
        (None, None) => {
            return Err(Failure::new("no key is specified").fix("pass a public key, or --key-file FILE"));
        }
    };
    if revoke::fetch_key_report(client, key).await?.is_some_and(|report| report.is_revoked) {
        return Err(Failure::new(format!(
            "the key {} is revoked, and a revocation is permanent",
            key.short()
        ))
        .fix("grant the role to a new key: pass --key-file with a file that does not exist yet"));
    }
    let not_after = Wall(output::now_ms()) + args.lasts.0;
    let roots: Vec<&SecretKey> = roots.iter().collect();
    let roles = if zone.is_some() { Roles::ADMIT_TO_ZONE } else { args.roles };
    let what =
        zone.as_ref().map_or_else(|| roles.to_string(), |zone| format!("admit nodes to the zone {zone}"));
    submit_trust_statement(client, &roots, &TrustStatement::Delegate { key, roles, not_after }, zone).await?;
    output::print(&format!("{key} may {what} until {not_after} UTC\n"))
}

async fn submit_trust_statement(
    client: &Client,
    roots: &[&SecretKey],
    statement: &TrustStatement,
    zone: Option<String>,
) -> Result<(), Failure> {
    let status: Status = client.get("/v1/status").await?;
    let document = statement.sign_for_zone(status.mesh, roots, zone);
    let name = Hash::of(&document).to_string();
    let hlc = Hlc { wall: Wall(output::now_ms()), count: 0 };
    let record = Record::sign(roots[0], status.mesh, RecordKind::TRUST, &name, hlc, document);
    client.post_bytes("/v1/records", record.into()).await?;
    Ok(())
}
