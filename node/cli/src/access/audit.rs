//! `audit`: lists changes from their signed records, and verifies an export.

use super::print_table;
use crate::args::access::AuditArgs;
use crate::output::{self, Format};
use data_encoding::BASE64;
use orbweave_api::Client;
use orbweave_api::access::Evidence;
use orbweave_core::audit::{self, Entry};
use orbweave_failure::Failure;
use orbweave_model::{MeshId, Wall};
use orbweave_state::record::Record;
use orbweave_trust::{Genesis, Strict};
use serde::{Deserialize, Serialize};
use std::path::Path;

/// The output of `-o json`.
#[derive(Serialize, Deserialize)]
struct Export {
    mesh: MeshId,
    entries: Vec<Entry>,
    #[serde(flatten)]
    evidence: Evidence,
}

/// Verifies all signatures, and returns the mesh, the records and their entries.
pub(crate) fn open(
    evidence: &Evidence,
    mesh: Option<MeshId>,
) -> Result<(MeshId, Vec<Record>, Vec<Entry>), Failure> {
    let decode = |text: &str| BASE64.decode(text.as_bytes()).map_err(Failure::new);
    let (mesh, genesis) =
        Genesis::verify(&decode(&evidence.genesis)?, mesh, &Strict).map_err(Failure::new)?;
    let mut records = Vec::new();
    for (index, text) in evidence.records.iter().enumerate() {
        let record = decode(text).and_then(|bytes| Record::open(&bytes, mesh, &Strict).map_err(Failure::new));
        records.push(record.map_err(|failure| failure.about(format!("records[{index}]")))?);
    }
    let entries = audit::entries(mesh, genesis, &records);
    Ok((mesh, records, entries))
}

pub(crate) async fn run(client: &Client, args: AuditArgs) -> Result<(), Failure> {
    let evidence = client.get("/v1/audit").await?;
    let (mesh, _, mut entries) = open(&evidence, None)?;
    entries.retain(|entry| {
        args.since.is_none_or(|since| entry.at_ms.saturating_add(since.millis()) >= output::now_ms())
    });
    print(Export { mesh, entries, evidence }, args.output.format)
}

pub(crate) fn verify(path: &Path, mesh: MeshId, format: Format) -> Result<(), Failure> {
    let export = read_verified(path, mesh).map_err(|failure| failure.about(path.display()))?;
    let count = export.entries.len();
    print(export, format)?;
    output::note(&format!("Verified {count} changes of the mesh {}", mesh.short()));
    Ok(())
}

fn read_verified(path: &Path, mesh: MeshId) -> Result<Export, Failure> {
    let text = orbweave_input::manifest::decode(&std::fs::read(path).map_err(Failure::new)?)?;
    let export: Export = serde_json::from_str(&text)
        .map_err(|e| Failure::new(e).fix("pass the output of `orbweave audit -o json`"))?;
    let (.., derived) = open(&export.evidence, Some(mesh))?;
    // `--since` omits only the oldest entries.
    let mut derived = derived.iter().rev();
    for (index, entry) in export.entries.iter().enumerate().rev() {
        if derived.next() != Some(entry) || export.mesh != mesh {
            return Err(Failure::new(format!(
                "entries[{index}] does not match the signed records: the file was altered"
            )));
        }
        if !entry.authorised {
            return Err(Failure::new(format!(
                "entries[{index}] is signed by {}, which had no right to it",
                entry.key
            )));
        }
    }
    Ok(export)
}

fn print(export: Export, format: Format) -> Result<(), Failure> {
    let row = |entry: Entry| {
        let Entry { at_ms, author, key, action, namespaces, subject, detail, authorised, .. } = entry;
        let author = if authorised { author } else { format!("{author}, UNAUTHORISED") };
        [Wall(at_ms).to_string(), author, key.short(), action, namespaces.to_string(), subject, detail]
    };
    let header = ["TIME (UTC)", "AUTHOR", "KEY", "ACTION", "NAMESPACE", "SUBJECT", "DETAIL"];
    match format {
        Format::Json => output::print_json(&export),
        Format::Text => print_table(header, export.entries.into_iter().map(row)),
    }
}
