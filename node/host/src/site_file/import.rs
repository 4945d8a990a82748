//! Verifies a site file, and only then applies it: first the components, then the records, and last the signature,
//! by which the site's nodes refuse older files.

use super::contents::{Contents, Selection, Site, signed_components};
use super::format::{FormatError, IntactFile, hash_of};
use crate::disk::check_free_space;
use crate::executor::reclaim::fetch_blob_if_missing;
use crate::inbox::SubmitError;
use crate::spares::SpareTransfers;
use bytes::Bytes;
use minicbor::bytes::ByteVec;
use orbweave_api::ApiError;
use orbweave_api::site_file::{SiteFileComponent, SiteFileSummary, SiteImport};
use orbweave_core::Node;
use orbweave_core::backup::open_records;
use orbweave_core::copies::Ledger;
use orbweave_core::interface::Input;
use orbweave_core::sites::ZoneStatus;
use orbweave_model::{Hash, PublicKey, Wall, limit};
use orbweave_state::record::{Record, RecordKind, Scope};
use orbweave_trust::{Authority, Roles};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::sleep;

const CHUNK_BYTES: u64 = 256 * 1024;
/// Time for which a node that has just started is given to get the records of its zone.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(15);
/// Time for which the site's other nodes are asked for components. They serve one once they have its record.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// What a node knows before an import.
struct Known {
    zone: String,
    authority: Authority,
    now: Wall,
    /// The signatures of the files that the site has applied: the last of each key.
    signatures: Vec<Record>,
    status: Arc<ZoneStatus>,
}

/// A file that may be applied.
struct Verified {
    file: IntactFile,
    records: Vec<Record>,
    components: Vec<SiteFileComponent>,
    is_applied: bool,
}

pub async fn run(spares: SpareTransfers, file: File) -> Result<SiteImport, ApiError> {
    // A node that was off may not know the last file yet. But if no peer responds, it may need this one to catch up.
    while !query(&spares, Node::has_awaited_peers).await? {
        sleep(POLL_INTERVAL).await;
    }
    let now = spares.gate.corrected_wall_time();
    let known = query(&spares, move |node| Known {
        zone: node.zone().to_owned(),
        authority: node.authority().clone(),
        now,
        signatures: node
            .records()
            .filter(|record| record.id().kind == RecordKind::SITE_IMPORT)
            .cloned()
            .collect(),
        status: own_status(node),
    });
    let known = known.await?;
    let before = Arc::clone(&known.status);
    let Verified { file, records, mut components, is_applied } =
        blocking(move || verify(file, known)).await?;
    let (signature, expires, bytes) = (file.signature.clone(), file.expires, file.bytes);

    let new_components = store_components(&spares, file, &components).await?;
    let new_records = apply_records(&spares, records.clone()).await?;
    if !is_applied {
        apply_records(&spares, vec![signature.clone()]).await?;
        audit(&spares, signature.clone()).await;
    }

    let record_count = records.len();
    let describe = move |node: &Node| {
        let site = Site { node, zone: node.zone(), status: &own_status(node) };
        site.contents(&records, &before, Selection::Needed)
    };
    let Contents { workloads, components: needed } = query(&spares, describe).await?;
    for component in &mut components {
        component.required = needed.iter().any(|of| of.hash == component.hash && of.required);
    }
    let file = SiteFileSummary {
        id: Hash::of(signature.body()).short(),
        zone: signature.id().key.clone(),
        signer: signature.id().author,
        created_ms: signature.hlc().wall.0,
        expires_ms: expires.0,
        bytes,
        records: record_count,
        components,
        missing_components: find_missing(&spares, needed).await?,
        workloads,
    };
    tracing::info!(id = file.id, new_records, new_components, "imported a site file");
    Ok(SiteImport { file, already_applied: is_applied, new_records, new_components })
}

/// Reads the whole file, and changes nothing. This blocks.
fn verify(file: File, mut known: Known) -> Result<Verified, ApiError> {
    let file = IntactFile::open(file, known.authority.mesh())?;
    let (zone, signer) = (&file.signature.id().key, file.signature.id().author);
    if *zone != known.zone {
        return Err(ApiError::refused(format!(
            "the file is for the zone {zone:?}, and this is {}",
            known.zone
        ))
        .fix(format!(
            "on a node of a hub, write one for this site: orbweave sites export {} FILE",
            known.zone
        )));
    }
    let (envelopes, mut reader) = file.read()?;
    let envelopes: Vec<ByteVec> = envelopes.into_iter().map(Into::into).collect();
    // The file may bring its signer's grant, or a revocation.
    let records = open_records(&envelopes, &mut known.authority);
    check_signer(&known.authority, &signer, known.now)?;
    if records.len() != envelopes.len() || records.iter().any(|of| of.id().kind.scope() != Scope::Mesh) {
        return Err(FormatError::Altered("it has a record that is invalid, or of one zone only").into());
    }
    let is_applied = check_age(&file, &known)?;
    let (mut signed, mut components) = (signed_components(records.iter()), Vec::new());
    while let Some((hash, size, bytes)) = reader.next().map_err(FormatError::from)? {
        // Each is allowed once, so the signed sizes limit what is decompressed.
        let component = signed.remove(&hash).filter(|component| component.bytes == size);
        components.push(component.ok_or(FormatError::Altered("it has a component that no release names"))?);
        if hash_of(bytes).map_err(FormatError::from)? != (hash, size) {
            return Err(FormatError::Altered("a component does not match its signed hash").into());
        }
    }
    drop(reader);
    Ok(Verified { file, records, components, is_applied })
}

/// Checks that a key may sign site files at a time.
pub fn check_signer(authority: &Authority, signer: &PublicKey, now: Wall) -> Result<(), ApiError> {
    let why = match () {
        () if authority.may(signer, Roles::OPERATE, now) => return Ok(()),
        () if authority.is_revoked(signer) => "it was revoked",
        () if authority.was_entrusted(signer, Roles::OPERATE) => "its role has expired",
        () => "it is no operator key of this mesh",
    };
    Err(ApiError::refused(format!("the key {} may not sign site files: {why}", signer.short()))
        .fix("export with a current operator key: --operator-key FILE"))
}

/// Refuses a file that is outside its validity, or older than the site's last. Returns whether it is that last one.
fn check_age(
    file: &IntactFile,
    Known { authority, now, signatures, zone, .. }: &Known,
) -> Result<bool, ApiError> {
    let created = file.signature.hlc().wall;
    if *now > file.expires {
        return Err(ApiError::refused(format!("the file expired at {}, and it is {now}", file.expires))
            .fix("export a new file; for a long journey, raise --valid-for"));
    }
    if created > *now + limit::CLOCK_AHEAD_MAX {
        return Err(ApiError::refused(format!(
            "the file was written at {created}, and it is only {now} here"
        ))
        .fix("correct the clocks of this site, or wait"));
    }
    // Nodes of earlier releases accept this kind of record from any member.
    let applied = signatures
        .iter()
        .filter(|of| of.id().key == *zone && authority.was_entrusted(&of.id().author, Roles::OPERATE));
    match applied.max_by_key(|of| (of.hlc(), of.digest())) {
        Some(last) if (last.hlc(), last.body()) == (file.signature.hlc(), file.signature.body()) => Ok(true),
        Some(last) if last.supersedes(&file.signature) => Err(ApiError::refused(format!(
            "the file of {created} is older than the last that this site applied, of {}",
            last.hlc().wall
        ))
        .fix("import the newest file; to go back to an earlier version, deploy that and export again")),
        _ => Ok(false),
    }
}

/// Stores the components that this node lacks, and returns their number.
async fn store_components(
    spares: &SpareTransfers,
    file: IntactFile,
    components: &[SiteFileComponent],
) -> Result<usize, ApiError> {
    let (mut lacking, mut bytes) = (BTreeSet::new(), 0);
    for component in components {
        if !spares.net.has_blob(component.hash).await.unwrap_or(false) {
            lacking.insert(component.hash);
            bytes += component.bytes;
        }
    }
    if lacking.is_empty() {
        return Ok(0);
    }
    check_free_space(&spares.gate.large_files(), bytes)?;
    let (net, runtime) = (spares.net.clone(), Handle::current());
    let failed = |error: &dyn std::fmt::Display| {
        ApiError::unavailable(format!("cannot store a component, so no record was applied: {error}"))
            .fix("see `orbweave doctor`, and import the file again")
    };
    blocking(move || {
        let (_, mut reader) = file.read()?;
        while let Some((hash, _, mut bytes)) = reader.next().map_err(|error| failed(&error))? {
            if !lacking.contains(&hash) {
                io::copy(&mut bytes, &mut io::sink()).map_err(|error| failed(&error))?;
                continue;
            }
            let ((sender, mut receiver), net) = (mpsc::channel(2), net.clone());
            let chunks = futures::stream::poll_fn(move |context| receiver.poll_recv(context));
            let stored = runtime.spawn(async move { net.add_blob_in_pieces(chunks).await });
            let sent = send_chunks(bytes, sender);
            let stored = runtime.block_on(stored).map_err(|error| failed(&error))?;
            sent.map_err(|error| failed(&error))?;
            if stored.map_err(|error| failed(&error))? != hash {
                return Err(failed(&"it changed on this node's disk"));
            }
        }
        Ok(lacking.len())
    })
    .await
}

/// Sends all bytes, or as many as the receiver takes. This blocks.
fn send_chunks(mut bytes: impl Read, sender: mpsc::Sender<io::Result<Bytes>>) -> io::Result<()> {
    loop {
        let mut chunk = Vec::new();
        if (&mut bytes).take(CHUNK_BYTES).read_to_end(&mut chunk)? == 0
            || sender.blocking_send(Ok(chunk.into())).is_err()
        {
            return Ok(());
        }
    }
}

/// Passes on the records that this node does not have, and returns how many of them are newer than its own.
async fn apply_records(spares: &SpareTransfers, mut records: Vec<Record>) -> Result<usize, ApiError> {
    let select = move |node: &Node| {
        let held: BTreeMap<_, _> = node.records().map(|record| (record.id(), record)).collect();
        records.retain(|record| held.get(record.id()).is_none_or(|held| held.digest() != record.digest()));
        records
    };
    let unknown = query(spares, select).await?;
    if unknown.is_empty() {
        return Ok(0);
    }
    let records = unknown.iter().map(|record| record.bytes().to_vec()).collect();
    spares.actor.run_command(|id| Input::ImportRecords { id, records }).await.map_err(
        |error| match error {
            SubmitError::Refused(why) => {
                ApiError::refused(format!("the file was not applied completely: {why}"))
                    .fix("see `orbweave events`; the file can be imported again")
            }
            stopping => stopping.into(),
        },
    )?;
    let digests: BTreeSet<Hash> = unknown.iter().map(Record::digest).collect();
    query(spares, move |node| node.digests().filter(|digest| digests.contains(digest)).count()).await
}

/// Returns the components that no node of this site provides. A file relies on a report that may be weeks old.
async fn find_missing(
    spares: &SpareTransfers,
    mut components: Vec<SiteFileComponent>,
) -> Result<Vec<SiteFileComponent>, ApiError> {
    let (started, blob_dir) = (Instant::now(), spares.gate.large_files());
    loop {
        let (mut peers, alive) = (spares.net.peers(), query(spares, Node::alive).await?);
        peers.retain(|peer| alive.contains(peer));
        let mut missing = Vec::new();
        for of in components {
            if fetch_blob_if_missing((&spares.net, &blob_dir), of.hash, of.bytes, &peers).await.is_err() {
                missing.push(of);
            }
        }
        if missing.is_empty() || peers.is_empty() || started.elapsed() > SEARCH_TIMEOUT {
            return Ok(missing);
        }
        components = missing;
        sleep(POLL_INTERVAL).await;
    }
}

/// Adds a record to the audit log.
pub async fn audit(spares: &SpareTransfers, record: Record) {
    spares.audit.append(&spares.gate.authority().load(), vec![record]);
    spares.actor.send_input(Input::LedgerChanged { ledger: Ledger::Audit }).await;
}

pub async fn wait_until_caught_up(spares: &SpareTransfers) -> Result<(), ApiError> {
    let started = Instant::now();
    while !query(spares, Node::has_caught_up).await? {
        if started.elapsed() > CATCH_UP_TIMEOUT {
            return Err(ApiError::unavailable("the node has not received the mesh's records yet")
                .fix("try again in a moment, or on another node"));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

pub async fn query<T: Send + 'static>(
    spares: &SpareTransfers,
    query: impl FnOnce(&Node) -> T + Send + 'static,
) -> Result<T, ApiError> {
    spares.actor.query_node(query).await.ok_or_else(|| SubmitError::Stopping.into())
}

fn own_status(node: &Node) -> Arc<ZoneStatus> {
    node.zone_statuses().remove(node.zone()).map(|(_, status)| status).unwrap_or_default()
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ApiError> + Send + 'static,
) -> Result<T, ApiError> {
    tokio::task::spawn_blocking(work).await.map_err(|error| ApiError::internal(error.to_string()))?
}

impl From<FormatError> for ApiError {
    fn from(error: FormatError) -> Self {
        Self::refused(error.to_string()).fix(match error {
            FormatError::NotASiteFile => "check the file's name",
            FormatError::LaterFormat => "upgrade this node",
            FormatError::OtherMesh(_) => "check the file's name, and --dir or --context",
            FormatError::Altered(_) | FormatError::Unreadable(_) => {
                "copy the file again, or export a new one"
            }
        })
    }
}
