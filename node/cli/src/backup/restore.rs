//! `restore`: makes the first node of a mesh from a backup.
//!
//! The state directory is written first, and the genesis document last, as `init` does. The node then starts
//! cordoned, receives the components and the contents of the stores, and is uncordoned. A marker file identifies the
//! backup until then, so that an interrupted restore can be repeated.

use super::encryption::{DecryptError, decrypt};
use super::{MESH_SECTION, OpenedMesh, object};
use crate::admin::cordon::submit_cordon_record;
use crate::args::UpArgs;
use crate::args::backup::RestoreArgs;
use crate::args::settings::Settings;
use crate::client::interrupt::run_until_interrupted;
use crate::client::upload_blob;
use crate::node::{daemon, init};
use crate::output::{self, Format, hints};
use crate::store::data::database::{Mode, is_database};
use crate::store::data::import::{SectionReader, import_section, is_same_kind};
use crate::store::data::remote::list_stores;
use crate::store::data::{TransferTotals, format_transfer_summary, is_stdio_path, new_progress_bar};
use orbweave_api::Client;
use orbweave_api::types::{Status, ZONE_DEFAULT};
use orbweave_core::backup::{Founder, RaisedLimit};
use orbweave_core::cordon::Service;
use orbweave_core::schedules::Schedule;
use orbweave_data::archive::{BackupSection, Reader, Record, Summary};
use orbweave_dir::{KeyFile, StateDir, read_key_file};
use orbweave_failure::Failure;
use orbweave_host::backup::{MESH_KEYS, RestoredValues, note_backed_up_keys, restore_marker};
use orbweave_host::state_dir::membership::node_name;
use orbweave_model::{Hash, NodeId, Wall, WorkloadName, wire};
use orbweave_trust::{Certificate, Roles, SecretKey};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, Read};

/// What a backup holds besides blobs and stores.
struct MeshSection {
    mesh: OpenedMesh,
    /// Identifies the backup.
    id: String,
    keys: BTreeMap<String, SecretKey>,
    values: RestoredValues,
}

pub async fn run(dir: &StateDir, args: RestoreArgs) -> Result<(), Failure> {
    let marker = restore_marker(dir.path());
    if !args.verify_only {
        if !dir.has(&marker)? {
            init::ensure_not_member(dir)
                .map_err(|failure| failure.fix("restore into an empty directory, with --dir"))?;
        }
        dir.create()?;
    }
    let backup = open_backup(&args, dir)?;
    let (mesh_section, stores) = (backup.sections.split_first())
        .filter(|(first, _)| first.name == MESH_SECTION)
        .ok_or_else(|| malformed("it does not describe a mesh"))?;
    let section = MeshSection::read(mesh_section, backup.created_ms)?;
    section.key_with_role(KeyFile::Admission, Roles::ADMIT)?;
    let operator = section.key_with_role(KeyFile::Operator, Roles::OPERATE)?.clone();
    let (name, created) = (&backup.workload_name, output::moment(backup.created_ms));
    output::note(&format!("The backup of the mesh {name} from {created} is intact."));
    if args.verify_only {
        let keys: Vec<&str> = section.keys.keys().map(String::as_str).collect();
        let (stores, secrets) = (stores.len(), section.values.secrets.len());
        let keys = output::sanitise_for_terminal(&keys.join(", "));
        return output::print(&format!(
            "keys: {keys}\nstores and containers: {stores}\nsecrets: {secrets}\n"
        ));
    }
    let adopted = section.schedules_of_others(&operator);
    if dir.has(&marker)? && dir.read(&marker)? != section.id.as_bytes() {
        return Err(Failure::new(format!(
            "{} holds an unfinished restore of another backup",
            dir.path().display()
        ))
        .fix("restore that backup, or stop the node and empty the directory"));
    }
    let finish = async {
        if !dir.has(&dir.genesis())? {
            section.write_state_dir(dir, &args, stores).await?;
        }
        let client = Client::new(dir);
        if client.get::<Status>("/v1/status").await.is_err() {
            daemon::run(
                dir,
                &UpArgs { detach: true, detached: false, fresh_store: false, node: args.node.clone() },
            )
            .await?;
        } else {
            output::note("Continuing on the running node, which keeps its name and its flags.");
        }
        let node = client.get::<Status>("/v1/status").await?.node;
        let imported = fill_node(&client, mesh_section, stores).await?;
        // From here on, workloads write to the stores, which a repeated restore must not replace.
        std::fs::remove_file(&marker)
            .and_then(|()| orbweave_platform::sync_dir(dir.path()))
            .map_err(Failure::new)?;
        Ok::<_, Failure>((client, node, imported))
    };
    let finish = run_until_interrupted(finish, || "the node may still be running".to_owned());
    let (client, node, imported) = finish.await.map_err(|failure| {
        let first = failure.way_out().map(|fix| format!("{fix}; then ")).unwrap_or_default();
        failure.about("the restore is incomplete").fix(format!("{first}run this command again"))
    })?;
    start_workloads(&client, &operator, node).await?;
    if !adopted.is_empty() {
        output::warn(&format!(
            "the operator key now signs these schedules, so they continue if their authors lose access: {}",
            adopted.join(", ")
        ));
    }
    output::print(&format!(
        "{}Restored the mesh {name} on this node, which has the only copy of its data.\nNext: join more nodes, with \
         a ticket from `{}`\n",
        format_transfer_summary("Imported", &imported, Format::Text)?,
        hints::with_dir_flag("orbweave ticket create")
    ))
}

async fn start_workloads(client: &Client, operator: &SecretKey, node: NodeId) -> Result<(), Failure> {
    submit_cordon_record(client, operator, &node.to_string(), (Service::Open, false)).await.map(drop).map_err(
        |failure| {
            failure
                .about("the mesh is restored, but runs nothing")
                .fix(format!("run `orbweave uncordon {node}`"))
        },
    )
}

fn malformed(why: impl std::fmt::Display) -> Failure {
    Failure::new(format!("the backup is damaged: {why}. Nothing was changed"))
        .fix("copy the file again, or use another backup")
}

/// Decrypts the backup into an unnamed file, and verifies all of it.
fn open_backup(args: &RestoreArgs, dir: &StateDir) -> Result<Summary, Failure> {
    let (key, name) = (read_key_file(&args.key)?, args.file.display());
    let unreadable = |error| Failure::new(format!("cannot read {name}: {error}"));
    let (mut input, size): (Box<dyn Read>, u64) = match is_stdio_path(&args.file) {
        true => (Box::new(io::stdin()), 0),
        false => {
            let file = File::open(&args.file).map_err(unreadable)?;
            let size = file.metadata().map_err(unreadable)?.len();
            (Box::new(BufReader::new(file)), size)
        }
    };
    let scratch = if args.verify_only { std::env::temp_dir() } else { dir.path().to_owned() };
    let unpack_error =
        |error| Failure::new(format!("cannot decrypt {name} into {}: {error}", scratch.display()));
    let mut plain = tempfile::tempfile_in(&scratch).map_err(unpack_error)?;
    let bar = new_progress_bar("decrypting", size);
    decrypt(&mut input, &key, &mut plain, &|offset| bar.set_position(offset)).map_err(|error| match error {
        DecryptError::NotABackup => Failure::new(format!("{name} was not created by `orbweave backup`"))
            .fix("if it is compressed, unpack it first; for a file of `store export`, use `orbweave store import`"),
        DecryptError::UnsupportedVersion(version) => Failure::new(format!("{name} has the unknown format version {version}"))
            .fix("restore it with the release that wrote it, or a later one"),
        DecryptError::OtherKey(recipient) => {
            let recipient = data_encoding::HEXLOWER.encode(&recipient);
            Failure::new(format!("{} does not open {name}, whose recipient is {recipient}", args.key.display()))
                .fix("pass the key file with which the backup was written")
        }
        DecryptError::Damaged(offset) => malformed(format!("the block at byte {offset} is incomplete or was altered")),
        DecryptError::Io(error) => unpack_error(error),
    })?;
    let bar = new_progress_bar("verifying", plain.metadata().map_err(unpack_error)?.len());
    Reader::open(plain)
        .and_then(|reader| Summary::from_reader(reader, &|offset| bar.set_position(offset)))
        .map_err(malformed)
}

/// Reads the objects of a section whose names `is_wanted` accepts.
fn objects(
    section: &BackupSection,
    is_wanted: impl Fn(&str) -> bool,
) -> impl Iterator<Item = Result<(String, Vec<u8>), Failure>> {
    let (mut records, mut current) = (SectionReader::new(section), None::<(String, Vec<u8>)>);
    std::iter::from_fn(move || {
        loop {
            let finished = match records.next_record() {
                Err(failure) => return Some(Err(failure)),
                Ok(None) => return current.take().map(Ok),
                Ok(Some(Record::Object(name))) => {
                    std::mem::replace(&mut current, is_wanted(&name).then(|| (name, Vec::new())))
                }
                Ok(Some(Record::ObjectChunk(chunk))) => {
                    current.iter_mut().for_each(|(_, bytes)| bytes.extend(&chunk));
                    None
                }
                Ok(Some(_)) => None,
            };
            if finished.is_some() {
                return finished.map(Ok);
            }
        }
    })
}

impl MeshSection {
    fn read(section: &BackupSection, created_ms: u64) -> Result<Self, Failure> {
        let (mut keys, mut values, mut state) = (BTreeMap::new(), RestoredValues::default(), None);
        for object in objects(section, |name| !name.starts_with(object::BLOB)) {
            let (name, bytes) = object?;
            let invalid = || malformed(format!("{name:?} is invalid"));
            if let Some(file) = name.strip_prefix(object::KEY) {
                keys.insert(file.to_owned(), SecretKey::from_bytes(bytes.try_into().map_err(|_| invalid())?));
            } else if let Some(secret) = name.strip_prefix(object::SECRET) {
                values.secrets.insert(secret.to_owned(), bytes);
            } else if let Some(workload) = name.strip_prefix(object::SLOTS) {
                let slots =
                    wire::decode_open("exclusive data", &bytes, bytes.len()).map_err(|_| invalid())?;
                values.slots.insert(workload.parse().map_err(|_| invalid())?, slots);
            } else if name == object::STATE {
                state = Some(bytes);
            } else {
                return Err(Failure::new(format!(
                    "the backup contains {name:?}, which this release cannot restore"
                ))
                .fix("restore it with the release that wrote it, or a later one"));
            }
        }
        let state = state.ok_or_else(|| malformed("it has no records"))?;
        Ok(Self {
            mesh: OpenedMesh::open(&state)?,
            id: format!("{created_ms} {}\n", Hash::of(&state)),
            keys,
            values,
        })
    }

    /// Returns the schedules that other keys than `operator` have set.
    fn schedules_of_others(&self, operator: &SecretKey) -> Vec<String> {
        let of_others = self.mesh.records.iter().filter(|record| record.id().author != operator.public());
        of_others
            .filter_map(Schedule::of)
            .filter(|of| of.plan.is_some())
            .map(|of| of.name.to_string())
            .collect()
    }

    fn key_with_role(&self, file: KeyFile, role: Roles) -> Result<&SecretKey, Failure> {
        let has_role =
            |key: &&SecretKey| self.mesh.authority.may(&key.public(), role, Wall(output::now_ms()));
        self.keys.get(file.name()).filter(has_role).ok_or_else(|| {
            Failure::new(format!("the role of {} in the backup is not valid now", file.name()))
                .fix("check the clock of this machine, or use a newer backup")
        })
    }

    async fn write_state_dir(
        self,
        dir: &StateDir,
        args: &RestoreArgs,
        stores: &[BackupSection],
    ) -> Result<(), Failure> {
        let _lock = dir.lock()?;
        let admission = self.key_with_role(KeyFile::Admission, Roles::ADMIT)?.clone();
        let operator = &self.key_with_role(KeyFile::Operator, Roles::OPERATE)?.clone();
        let Self { mesh: OpenedMesh { state, authority, records }, id, keys, values } = self;
        let keys: Vec<_> =
            MESH_KEYS.into_iter().filter_map(|file| Some((file, keys.get(file.name())?))).collect();
        for (file, key) in &keys {
            if dir.has(&dir.key(*file))? && dir.read_key(*file)?.public() != key.public() {
                return Err(Failure::new(format!(
                    "{} holds another key than the backup",
                    dir.key(*file).display()
                ))
                .fix("move that file away"));
            }
        }
        dir.write(&restore_marker(dir.path()), id.as_bytes())?;
        for (file, key) in &keys {
            dir.write(
                &dir.key(*file),
                format!("{}\n", data_encoding::HEXLOWER.encode(&key.to_bytes())).as_bytes(),
            )?;
        }
        note_backed_up_keys(dir, &keys.iter().map(|(_, key)| key.public()).collect::<Vec<_>>())?;
        let (key, now) = (&dir.key_or_new(KeyFile::Node)?, Wall(output::now_ms()));
        let name = args.name.clone().unwrap_or_else(|| node_name(key.node_id()));
        let draft =
            Certificate::draft(&authority, key.node_id(), name.as_str(), admission.public(), now, None, 1);
        dir.write(&dir.certificate(), &draft.map_err(Failure::new)?.issue(&admission))?;
        let raised_limits = &limits_to_raise(stores, &records);
        let settings = Settings::load(dir)?.with_overrides(&args.node);
        let zone = &settings.zone.as_ref().map_or_else(|| ZONE_DEFAULT.to_owned(), ToString::to_string);
        state
            .write_to(
                dir,
                Founder { key, zone, operator, authority: &authority, now, raised_limits },
                &records,
                values,
            )
            .await?;
        Ok(dir.write_new(&dir.genesis(), &state.genesis)?)
    }
}

/// Returns the limits of the stores that would not take their contents, and warns about each.
fn limits_to_raise(stores: &[BackupSection], records: &[orbweave_state::record::Record]) -> Vec<RaisedLimit> {
    let raise = |section: &BackupSection| {
        let (owner, name) = section.name.split_once('/')?;
        let (is_container, bytes_max) = match section.is_container && is_database(name) {
            true => (false, orbweave_sqlite::store_bytes_for(section.data_bytes)),
            false => (section.is_container, section.quota_usage_bytes),
        };
        let needed =
            RaisedLimit { owner: owner.parse().ok()?, name: name.to_owned(), is_container, bytes_max };
        needed.is_needed(records).then(|| {
            let mib = bytes_max.div_ceil(1 << 20);
            output::warn(&format!("{} holds more than its limit, which is raised to {mib}Mi", section.name));
            RaisedLimit { bytes_max: mib << 20, ..needed }
        })
    };
    stores.iter().filter_map(raise).collect()
}

/// Uploads the blobs, and imports the stores.
async fn fill_node(
    client: &Client,
    mesh: &BackupSection,
    stores: &[BackupSection],
) -> Result<Vec<TransferTotals>, Failure> {
    let bar = new_progress_bar("restoring", stores.last().unwrap_or(mesh).end_offset);
    for blob in objects(mesh, |name| name.starts_with(object::BLOB)) {
        let (_, bytes) = blob?;
        bar.inc(bytes.len() as u64);
        upload_blob(client, bytes.into()).await?;
    }
    let mut imported = Vec::new();
    for section in stores {
        let missing =
            || Failure::new(format!("the store {:?} belongs to no workload of the backup", section.name));
        let (owner, name) = section.name.split_once('/').ok_or_else(missing)?;
        let all = list_stores(client, &owner.parse::<WorkloadName>().map_err(|_| missing())?).await?;
        let store = all.iter().find(|store| store.info.name == name && is_same_kind(section, store));
        let store = store.ok_or_else(missing)?;
        bar.set_message(store.to_string());
        // No replica has started yet, and the first will run the migrations that a database lacks.
        imported.push(import_section(section, store, (Mode::Restore, None), &bar).await?);
    }
    Ok(imported)
}
