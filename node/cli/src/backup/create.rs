//! `backup`: reads a mesh through its admin API, and writes it to one file.

use super::encryption::{EncryptingWriter, recipient_of};
use super::{MESH_SECTION, OpenedMesh, object};
use crate::args::backup::BackupArgs;
use crate::client::get_json_if_supported;
use crate::output::{self, Format};
use crate::signing;
use crate::store::data::export::{Exporter, backup_write_error, print_summary, write_backup_file};
use crate::store::data::remote::{StoreClient, is_unavailable, list_stores, retry_while_unavailable};
use crate::store::data::{TransferTotals, format_transfer_summary, refuse_during_restore};
use crate::store::restore::fetch_mirrors;
use bytes::Bytes;
use orbweave_api::sites::{MirrorView, SiteView};
use orbweave_api::voters::{GroupView, Health};
use orbweave_api::{Client, ClientError};
use orbweave_core::backup::Contents;
use orbweave_data::archive::{Record, SECTIONS_MAX};
use orbweave_dir::{KeyFile, StateDir, random_bytes, read_key_file};
use orbweave_failure::Failure;
use orbweave_host::backup::note_backed_up_keys;
use orbweave_model::uses::SharedStoreName;
use orbweave_model::{Hash, Hlc, PublicKey, Wall, WorkloadName};
use orbweave_state::record::RecordKind;
use orbweave_trust::{Authority, Roles, SecretKey};
use serde::Serialize;
use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::time::Duration;

/// Time for which a node that has just started, or whose peers have, is asked again.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// A warning is printed if a key that a restore needs loses its role within this time.
const KEY_VALIDITY_WANTED: Duration = Duration::from_secs(90 * 24 * 3_600);

/// What a backup contains.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct BackupSummary {
    recipient: PublicKey,
    keys: Vec<&'static str>,
    components: usize,
    secrets: usize,
    exclusive_workloads: usize,
    stores: Vec<TransferTotals>,
    /// What is not in the backup.
    omitted: Vec<String>,
}

struct Backup<'a> {
    client: &'a Client,
    args: &'a BackupArgs,
    summary: BackupSummary,
}

pub async fn run(client: &Client, dir: &StateDir, args: &BackupArgs) -> Result<(), Failure> {
    refuse_during_restore(dir)?;
    let client = &client.in_namespace(None);
    let state =
        match retry_while_unavailable(RETRY_TIMEOUT, async || client.get_bytes("/v1/backup").await).await {
            Err(ClientError::Refused(error)) if error.status == http::StatusCode::NOT_FOUND => {
                return Err(Failure::new("the node runs an earlier release, which cannot back up a mesh")
                    .fix("upgrade and restart it"));
            }
            response => response?,
        };
    let mesh = OpenedMesh::open(&state)?;
    let keys = load_keys(dir, args, &mesh.authority)?;
    ensure_same_recipient(args)?;
    let recipient = match &args.key {
        Some(path) => backup_key(dir, path, &args.file)?.public(),
        None => args.recipient.ok_or_else(|| Failure::new("pass --key or --recipient"))?,
    };
    let (names, stores, omitted) = (keys.keys().copied().collect(), Vec::new(), Vec::new());
    let summary = BackupSummary {
        recipient,
        keys: names,
        components: 0,
        secrets: 0,
        exclusive_workloads: 0,
        stores,
        omitted,
    };
    let mut backup = Backup { client, args, summary };
    let stores = backup.list_stores(&mesh).await?;
    write_backup_file(
        &args.file,
        |file| recipient_of(file).is_some(),
        async |out| {
            let contents = &mesh.state.contents;
            let out = &mut EncryptingWriter::start(out, recipient)
                .map_err(|e| backup_write_error(&args.file, e))?;
            let sizes = stores
                .iter()
                .map(|(_, store)| store.info.bytes)
                .chain(contents.blobs.iter().map(|blob| blob.size));
            let source = (mesh.authority.genesis().name.clone(), sizes.sum());
            let export = &mut Exporter::start(out, &args.file, source, args.skip_unreadable)?;
            export.write_record(&Record::Container(MESH_SECTION.to_owned()))?;
            backup.write_blobs(export, contents).await?;
            for (name, key) in &keys {
                write_object(export, format!("{}{name}", object::KEY), &key.to_bytes())?;
            }
            backup.write_secrets(export, &mesh, &keys[KeyFile::Operator.name()]).await?;
            backup.write_exclusive_data(export, contents).await?;
            write_object(export, object::STATE.to_owned(), &state)?;
            for (section, store) in &stores {
                backup.summary.stores.push(export.export(store, section.clone()).await?);
            }
            export.write_record(&Record::End)
        },
    )
    .await?;
    if dir.has(&dir.genesis())? {
        note_backed_up_keys(dir, &keys.values().map(SecretKey::public).collect::<Vec<_>>())?;
    }
    print_summary(&args.file, &backup.summary.format(&mesh.authority.genesis().name, args.output.format)?)
}

/// Reads the mesh's keys. A restore needs the admission key and the operator key.
fn load_keys(
    dir: &StateDir,
    args: &BackupArgs,
    authority: &Authority,
) -> Result<BTreeMap<&'static str, SecretKey>, Failure> {
    let (mut keys, now) = (BTreeMap::new(), Wall(output::now_ms()));
    for (file, role, key) in [
        (KeyFile::Operator, Roles::OPERATE, signing::load_operator_key(dir, args.operator_key.as_deref())?),
        (KeyFile::Admission, Roles::ADMIT, signing::load_admission_key(dir, args.admission_key.as_deref())?),
    ] {
        let (name, public) = (file.name().trim_end_matches(".key"), key.public());
        if !authority.may(&public, role, now) {
            return Err(Failure::new(format!(
                "the {name} key {} does not have that role in this mesh",
                public.short()
            ))
            .fix(format!("pass the current key with --{name}-key FILE: a restore needs it")));
        }
        if !authority.may(&public, role, now + KEY_VALIDITY_WANTED) {
            output::warn(&format!(
                "the role of the {name} key expires within 90 days, and this backup cannot be restored afterwards: \
                 renew it with `orbweave grant`, and back up again"
            ));
        }
        keys.insert(file.name(), key);
    }
    for (file, given) in [(KeyFile::Root, &args.root_key), (KeyFile::Publisher, &args.publisher_key)] {
        let name = file.name().trim_end_matches(".key");
        match given.clone().or_else(|| Some(dir.key(file)).filter(|path| path.exists())) {
            Some(path) => {
                let key = read_key_file(&path)?;
                let has_role = match file {
                    KeyFile::Root => authority.genesis().roots.contains(&key.public()),
                    _ => authority.may(&key.public(), Roles::PUBLISH, now),
                };
                let what = format!("{} is not a current {name} key of this mesh", path.display());
                match (has_role, given) {
                    (true, _) => drop(keys.insert(file.name(), key)),
                    (false, None) => output::warn(&format!("{what}, and is left out")),
                    (false, Some(_)) => {
                        return Err(Failure::new(what).fix(format!("pass another file to --{name}-key")));
                    }
                }
            }
            None => output::warn(&format!(
                "the backup will not contain the {name} key: keep it safe, or pass --{name}-key FILE"
            )),
        }
    }
    Ok(keys)
}

/// Refuses to replace a backup with one that another key opens, as a typing error would.
fn ensure_same_recipient(args: &BackupArgs) -> Result<(), Failure> {
    let is_file = args.file.metadata().is_ok_and(|file| file.is_file());
    let Some(previous) = is_file.then(|| File::open(&args.file).ok().and_then(recipient_of)).flatten() else {
        return Ok(());
    };
    let from_file = args.key.as_deref().filter(|path| path.exists()).map(read_key_file).transpose()?;
    if from_file.map(|key| key.public()).or(args.recipient) == Some(previous) {
        return Ok(());
    }
    Err(Failure::new(format!("{} is a backup for another key, {previous}", args.file.display()))
        .fix("check --key or --recipient; to change the key, write to a new file"))
}

/// Reads the key that opens backups, or creates it.
fn backup_key(dir: &StateDir, path: &Path, backup: &Path) -> Result<SecretKey, Failure> {
    let absolute = |path: &Path| std::path::absolute(path).map_err(Failure::new);
    let path = absolute(path)?;
    if path.starts_with(dir.path()) || path == absolute(backup)? {
        return Err(Failure::new(format!(
            "the key {} would be lost together with what it protects",
            path.display()
        ))
        .fix("name a file of its own, outside the state directory"));
    }
    if path.exists() {
        return Ok(read_key_file(&path)?);
    }
    let key = dir.create_key_at(&path)?;
    output::note(&format!(
        "Created the key {}. Nothing else opens the backup: move it off this machine.",
        path.display()
    ));
    Ok(key)
}

fn write_object(export: &mut Exporter<'_>, name: String, bytes: &[u8]) -> Result<(), Failure> {
    export.write_record(&Record::Object(name))?;
    export.write_record(&Record::ObjectChunk(bytes.to_vec()))
}

impl<'a> Backup<'a> {
    fn omit(&mut self, what: String) {
        output::warn(&format!("not in the backup: {what}"));
        self.summary.omitted.push(what);
    }

    /// Sends a request for `what`. Returns `None` if it is unavailable and may be left out.
    async fn fetch(
        &mut self,
        (what, is_required): (String, bool),
        request: impl AsyncFn() -> Result<Bytes, ClientError>,
    ) -> Result<Option<Bytes>, Failure> {
        let is_required = is_required && !self.args.skip_unreadable;
        match retry_while_unavailable(if is_required { RETRY_TIMEOUT } else { Duration::ZERO }, request).await {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if is_unavailable(&error) && !is_required => {
                self.omit(format!("{what}: {}", Failure::from(error).message()));
                Ok(None)
            }
            Err(error) if is_unavailable(&error) => Err(Failure::from(error)
                .about(format!("cannot read {what}"))
                .fix("start the nodes that have it (see `orbweave doctor`), or back up the rest with --skip-unreadable")),
            Err(error) => Err(Failure::from(error).about(format!("cannot read {what}"))),
        }
    }

    /// Returns the stores to write, each with the name of its section, and notes what else the mesh keeps.
    async fn list_stores(&mut self, mesh: &OpenedMesh) -> Result<Vec<(String, StoreClient<'a>)>, Failure> {
        let contents = &mesh.state.contents;
        if contents.is_cut_off {
            let what = "changes on the nodes that this node cannot reach, which are half of the mesh or more";
            if !self.args.skip_unreadable {
                return Err(Failure::new(format!("the backup would lack {what}"))
                    .fix("see `orbweave nodes`; to back up what this node knows, add --skip-unreadable"));
            }
            self.omit(what.to_owned());
        }
        if !mesh.state.has_whole_audit_log {
            self.omit(
                "some entries of the audit log, or tickets, which could not be read (see `orbweave doctor`)"
                    .to_owned(),
            );
        }
        for name in &contents.undecided_workloads {
            self.omit(format!("the concurrent versions or set-aside data of {name} (see `orbweave doctor`)"));
        }
        let mut stores = Vec::new();
        for owner in &contents.workloads_with_stores {
            for store in self.readable_stores(owner).await? {
                match store.info.bytes_max {
                    Some(_) => stores.push((format!("{owner}/{}", store.info.name), store)),
                    None if store.info.bytes == 0 => {}
                    None => self.omit(format!(
                        "{store}, which its workload no longer uses (see `orbweave store export`)"
                    )),
                }
            }
        }
        if stores.len() >= SECTIONS_MAX {
            return Err(Failure::new(format!(
                "the mesh has {} stores, and a backup holds fewer than {SECTIONS_MAX}",
                stores.len()
            ))
            .fix("back them up with `orbweave store export`"));
        }
        Ok(stores)
    }

    /// Returns a workload's stores, or their mirror if the home has no quorum.
    async fn readable_stores(&mut self, owner: &WorkloadName) -> Result<Vec<StoreClient<'a>>, Failure> {
        let (stores, shown) =
            (list_stores(self.client, owner).await?, SharedStoreName::format_workload_or_store_name(owner));
        if GroupView::fetch(self.client, owner).await?.is_none_or(|group| group.health != Health::Unavailable)
        {
            return Ok(stores);
        }
        let sites: Vec<SiteView> = get_json_if_supported(self.client, "/v1/sites").await?.unwrap_or_default();
        let is_here = |mirror: &MirrorView| sites.iter().any(|site| site.own && site.name == mirror.site);
        let mirrors =
            fetch_mirrors(self.client, owner).await?.into_iter().filter(|of| of.current && is_here(of));
        if let Some(as_of) = mirrors.filter_map(|mirror| mirror.as_of_ms).min() {
            self.omit(format!(
                "writes to {shown} after {} UTC: it is out of reach, so its mirror is used",
                output::moment(as_of)
            ));
            return Ok(stores.into_iter().map(StoreClient::into_mirror).collect());
        }
        if !self.args.skip_unreadable {
            return Ok(stores);
        }
        self.omit(format!("the stores of {shown}, which have no quorum"));
        Ok(Vec::new())
    }

    async fn write_blobs(&mut self, export: &mut Exporter<'_>, contents: &Contents) -> Result<(), Failure> {
        let client = self.client;
        for blob in &contents.blobs {
            let which = if blob.is_in_use { "a component or input" } else { "a previous component" };
            let (what, path) =
                (format!("{which} of {}", blob.owner), format!("/v1/backup/blobs/{}", blob.hash));
            export.progress_bar.set_message(blob.owner.to_string());
            if let Some(bytes) =
                self.fetch((what.clone(), blob.is_in_use), async || client.get_bytes(&path).await).await?
            {
                if Hash::of(&bytes) != blob.hash {
                    return Err(Failure::new(format!("{what} arrived damaged")).fix("run the backup again"));
                }
                write_object(export, format!("{}{}", object::BLOB, blob.hash), &bytes)?;
                self.summary.components += 1;
            }
            export.advance_progress(blob.size);
        }
        Ok(())
    }

    async fn write_secrets(
        &mut self,
        export: &mut Exporter<'_>,
        mesh: &OpenedMesh,
        operator: &SecretKey,
    ) -> Result<(), Failure> {
        // The nodes that pass a value on cannot read it.
        let (client, reader) = (self.client, SecretKey::from_bytes(random_bytes().map_err(Failure::new)?));
        for (name, hash) in &mesh.state.contents.secrets {
            let (hlc, body) = (Hlc { wall: Wall(output::now_ms()), count: 0 }, reader.node_id().0.to_vec());
            let (mesh, kind) = (mesh.authority.mesh(), RecordKind::SECRET_EXPORT);
            let permission =
                Bytes::from(orbweave_state::record::Record::sign(operator, mesh, kind, name, hlc, body));
            let request = async || client.post_bytes("/v1/backup/secrets", permission.clone()).await;
            let Some(sealed) = self.fetch((format!("the secret {name}"), true), request).await? else {
                continue;
            };
            let value = reader.unseal(&sealed).filter(|value| Hash::of(value) == *hash);
            let changed = || {
                Failure::new(format!("the secret {name} changed during the backup"))
                    .fix("run the backup again")
            };
            write_object(export, format!("{}{name}", object::SECRET), &value.ok_or_else(changed)?)?;
            self.summary.secrets += 1;
        }
        Ok(())
    }

    async fn write_exclusive_data(
        &mut self,
        export: &mut Exporter<'_>,
        contents: &Contents,
    ) -> Result<(), Failure> {
        let (client, mut names) = (self.client, contents.exclusive_workloads.clone());
        names.sort();
        for name in names {
            let request = async || client.get_bytes(&format!("/v1/backup/slots/{name}")).await;
            if let Some(slots) = self.fetch((format!("the exclusive data of {name}"), true), request).await? {
                write_object(export, format!("{}{name}", object::SLOTS), &slots)?;
                self.summary.exclusive_workloads += 1;
            }
        }
        Ok(())
    }
}

impl BackupSummary {
    fn format(&self, mesh: &str, format: Format) -> Result<String, Failure> {
        if format == Format::Json {
            return Ok(serde_json::to_string_pretty(self).map_err(Failure::new)? + "\n");
        }
        let is_whole = self.omitted.is_empty() && self.stores.iter().all(|store| store.skipped.is_none());
        Ok(format!(
            "{}Backed up the mesh {mesh}{}\n  keys                 {}\n  components           {}\n  \
             secrets              {}\n  exclusive workloads  {}\n  recipient            {}\n",
            format_transfer_summary("Exported", &self.stores, format)?,
            if is_whole { "" } else { ", except for what the warnings name" },
            self.keys.join(", "),
            self.components,
            self.secrets,
            self.exclusive_workloads,
            self.recipient
        ))
    }
}
