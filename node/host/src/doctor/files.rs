//! The files of the state directory, read and judged without changing any.

use super::{clock, disk, identity};
use orbweave_api::finding::Finding;
use orbweave_dir::last_words::{self, LastWords};
use orbweave_dir::membership::{Lack, lack};
use orbweave_dir::{KeyFile, StateDir, StateDirError};
use orbweave_model::Wall;
use orbweave_trust::{Authority, Certificate, CertificateError, Genesis, Strict};
use redb::{DatabaseError, ReadOnlyDatabase};
use rustix::fs::FlockOperation;
use std::fs::{self, File, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

const KEYS: [KeyFile; 5] =
    [KeyFile::Node, KeyFile::Root, KeyFile::Admission, KeyFile::Publisher, KeyFile::Operator];

/// What mends a store that is damaged, or lost.
pub const FRESH_STORE: &str = "start once with `orbweave up -d --fresh-store`, which puts the store aside and begins an empty one. The \
     other nodes bring back what they know; lost is what only this one knew: in a mesh of one all that was \
     deployed, and data of exclusive work that no other voter has";

/// What is to be said of the files whether a node runs or not.
pub fn always(dir: &StateDir) -> Vec<Finding> {
    let mut found = secrets(dir);
    found.extend(not_ours(dir));
    found.extend(disk::writable(dir.path()));
    found
}

/// What keeps a node that does not run from starting, or from taking part once it does.
pub fn while_down(dir: &StateDir, now: Wall) -> Vec<Finding> {
    let at = dir.path().display().to_string();
    if !dir.path().exists() {
        return vec![identity::no_member(&at, &[], false)];
    }
    let mut found = vec![not_running(dir)];
    found.extend(always(dir));
    if let Ok(disk) = disk::read(dir.path()) {
        found.push(disk::judge(dir.path(), disk));
    }
    found.extend(newest(dir).and_then(|(file, written)| clock::behind_files(now, written, &file)));
    found.push(membership(dir, now));
    found.extend(store(dir));
    found
}

/// That no node runs, and why the last one ended, if it said so.
fn not_running(dir: &StateDir) -> Finding {
    let at = dir.path().display();
    if is_held(dir) {
        let process =
            dir.running_pid().map_or_else(|| "a process".to_owned(), |pid| format!("process {pid}"));
        let fix = match dir.running_pid() {
            Some(pid) => format!("wait a moment; if it stays so: kill {pid}, then: orbweave up -d"),
            None => "wait a moment, then: orbweave status".to_owned(),
        };
        return Finding::error("node", format!("{process} holds {at} and does not answer"), fix);
    }
    const START: &str = "orbweave up -d";
    match last_words::of(dir) {
        Some(LastWords { why, fix: Some(fix) }) => {
            Finding::error("node", format!("no node runs in {at}: {why}"), fix)
        }
        Some(LastWords { why, fix: None }) => {
            Finding::warning("node", format!("no node runs in {at}: {why}"), START)
        }
        None => Finding::warning("node", format!("no node runs in {at}"), START),
    }
}

/// Whether a process has the directory's lock. Looking takes it for no longer than that.
pub fn is_held(dir: &StateDir) -> bool {
    let Ok(lock) = File::open(dir.path().join("lock")) else { return false };
    rustix::fs::flock(&lock, FlockOperation::NonBlockingLockShared) == Err(rustix::io::Errno::WOULDBLOCK)
}

/// Secrets that others than the owner can read.
fn secrets(dir: &StateDir) -> Vec<Finding> {
    let files = KEYS.map(|key| dir.key(key)).into_iter().chain([dir.token()]);
    let exposed = files.filter_map(|file| {
        let mode = fs::metadata(&file).ok()?.mode() & 0o777;
        (mode & 0o077 != 0).then(|| {
            let at = file.display();
            Finding::error(
                "readable-key",
                format!("{at} can be read by others (mode {mode:03o}), and a node refuses such a key"),
                format!("chmod 600 {at}"),
            )
        })
    });
    exposed.collect()
}

/// Files of another user, as `sudo orbweave` leaves them.
fn not_ours(dir: &StateDir) -> Option<Finding> {
    let me = rustix::process::geteuid().as_raw();
    let foreign = |(_, meta): &(PathBuf, Metadata)| meta.uid() != me;
    let at = dir.path();
    let own = fs::metadata(at).ok().map(|meta| (at.to_owned(), meta));
    let (file, meta) = own.into_iter().chain(entries(at)).find(foreign)?;
    let what = format!("{} belongs to user {}, and this is user {me}", file.display(), meta.uid());
    Some(Finding::error("owner", what, format!("sudo chown -R \"$(id -un)\" {}", at.display())))
}

fn entries(folder: &Path) -> impl Iterator<Item = (PathBuf, Metadata)> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.filter_map(|entry| Some((entry.path(), entry.metadata().ok()?)))
}

/// The file that was written last, and when.
fn newest(dir: &StateDir) -> Option<(PathBuf, Wall)> {
    let written = |(path, meta): (PathBuf, Metadata)| {
        let since = meta.modified().ok()?.duration_since(UNIX_EPOCH).ok()?;
        Some((path, Wall(u64::try_from(since.as_millis()).ok()?)))
    };
    entries(dir.path()).filter_map(written).max_by_key(|(_, at)| *at)
}

/// Genesis, key and certificate: there, whole, and of one another.
fn membership(dir: &StateDir, now: Wall) -> Finding {
    if let Ok(Some(Lack::Certificate(why))) = lack(dir)
        && has_another_certificate(dir)
    {
        let what = format!("{} {why}, and the next start brings it back", dir.certificate().display());
        return Finding::warning("member", what, "orbweave up -d");
    }
    let is_lost = |path: &PathBuf| fs::metadata(path).map_or(true, |meta| meta.len() == 0);
    let files = [
        ("genesis", dir.genesis()),
        ("certificate", dir.certificate()),
        ("node.key", dir.key(KeyFile::Node)),
    ];
    let missing: Vec<&str> = files.iter().filter(|(_, path)| is_lost(path)).map(|(name, _)| *name).collect();
    if !missing.is_empty() {
        // With nothing there at all it never was a member.
        return identity::no_member(&dir.path().display().to_string(), &missing, missing.len() < files.len());
    }
    judged_membership(dir, now).unwrap_or_else(|why| {
        let fix =
            "restore the file from a backup, or take part as a new node: orbweave join TICKET --name NAME -d";
        Finding::error("member", why, fix)
    })
}

/// Whether a start finds one in the store, or can issue it.
fn has_another_certificate(dir: &StateDir) -> bool {
    fs::metadata(dir.database()).is_ok_and(|store| store.len() > 0) || dir.key(KeyFile::Admission).exists()
}

fn judged_membership(dir: &StateDir, now: Wall) -> Result<Finding, String> {
    let told = |error: StateDirError| error.to_string();
    let node = dir.read_key(KeyFile::Node).map_err(told)?.node_id();
    let genesis = dir.read(&dir.genesis()).map_err(told)?;
    let (mesh, document) = Genesis::verify(&genesis, None, &Strict)
        .map_err(|error| format!("{}: {error}", dir.genesis().display()))?;
    let certificate = dir.read(&dir.certificate()).map_err(told)?;
    let verified = Certificate::verify(&certificate, &Authority::new(mesh, document), now, &Strict);
    Ok(match verified {
        // Who may admit others is in the store, where delegations came in since.
        Err(CertificateError::UntrustedIssuer { issuer }) => Finding::ok(
            "certificate",
            format!("the certificate was issued by {}, as a delegate", issuer.short()),
        ),
        verified => identity::certificate(node, &verified, now),
    })
}

/// Whether the store opens. It is not changed, nor repaired.
fn store(dir: &StateDir) -> Option<Finding> {
    let path = dir.database();
    let at = path.display();
    let Ok(meta) = fs::metadata(&path) else {
        let what = format!("the store {at} is gone");
        // A node that never ran has none yet, and no content either.
        return dir.blobs().exists().then(|| Finding::warning("store", what, FRESH_STORE));
    };
    if meta.len() == 0 {
        return Some(Finding::error(
            "store",
            format!("the store {at} is empty, as a power cut leaves it"),
            FRESH_STORE,
        ));
    }
    Some(match ReadOnlyDatabase::open(&path) {
        Ok(_) => Finding::ok("store", format!("the store {at} opens")),
        Err(DatabaseError::RepairAborted) => {
            Finding::ok("store", format!("the store {at} was not closed in order; the next start repairs it"))
        }
        // Somebody starts at this moment.
        Err(DatabaseError::DatabaseAlreadyOpen) => return None,
        // What the system refuses is no damage of the file.
        Err(DatabaseError::Storage(redb::StorageError::Io(error))) if error.raw_os_error().is_some() => {
            let fix = "keep the file; `dmesg | tail` and `ls -l` say what the system has against it";
            Finding::error("store", format!("the store {at} cannot be read: {error}"), fix)
        }
        Err(error) => {
            Finding::error("store", format!("the store {at} cannot be opened: {error}"), FRESH_STORE)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_api::finding::Level;
    use orbweave_failure::Failure;
    use std::os::unix::fs::PermissionsExt;

    fn fresh() -> (tempfile::TempDir, StateDir) {
        let temp = tempfile::tempdir().unwrap();
        let dir = StateDir::locate(Some(temp.path().join("state"))).unwrap();
        (temp, dir)
    }

    fn now() -> Wall {
        Wall(orbweave_input::words::now_ms())
    }

    fn of<'a>(found: &'a [Finding], code: &str) -> &'a Finding {
        found.iter().find(|finding| finding.code == code).unwrap_or_else(|| panic!("no {code}: {found:?}"))
    }

    #[test]
    fn a_directory_that_is_not_there_belongs_to_no_mesh_and_is_not_made() {
        let (_temp, dir) = fresh();
        let found = while_down(&dir, now());
        assert!(found.len() == 1 && of(&found, "member").fix.as_ref().unwrap().contains("orbweave init"));
        assert!(!dir.path().exists());
    }

    #[test]
    fn why_the_node_ended_is_told_where_it_said_so() {
        let (_temp, dir) = fresh();
        dir.create().unwrap();
        assert_eq!(of(&while_down(&dir, now()), "node").level, Level::Warning);
        last_words::keep(&dir, &Failure::new("the disk\nis full").fix("make room"));
        let found = while_down(&dir, now());
        let node = of(&found, "node");
        assert!(node.what.ends_with("ago: the disk is full") && node.fix.as_deref() == Some("make room"));
        let _lock = dir.lock().unwrap();
        let found = while_down(&dir, now());
        let process = format!("process {} holds", std::process::id());
        assert!(of(&found, "node").what.starts_with(&process), "{found:?}");
    }

    #[test]
    fn keys_that_others_can_read_are_named_with_the_command_that_closes_them() {
        let (_temp, dir) = fresh();
        dir.create().unwrap();
        dir.create_key(KeyFile::Operator).unwrap();
        assert!(always(&dir).is_empty());
        let path = dir.key(KeyFile::Operator);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        assert_eq!(of(&always(&dir), "readable-key").fix, Some(format!("chmod 600 {}", path.display())));
    }

    #[test]
    fn a_store_that_is_empty_or_damaged_is_told_from_one_that_opens() {
        let (_temp, dir) = fresh();
        dir.create().unwrap();
        assert_eq!(store(&dir), None, "a node that never ran has none");
        drop(redb::Database::create(dir.database()).unwrap());
        assert_eq!(store(&dir).unwrap().level, Level::Ok);
        for damaged in [&b""[..], &[7; 8_192]] {
            fs::write(dir.database(), damaged).unwrap();
            let found = store(&dir).unwrap();
            assert!(found.level == Level::Error && found.fix.unwrap().contains("--fresh-store"));
        }
    }

    #[test]
    fn what_is_missing_of_a_member_is_named() {
        let (_temp, dir) = fresh();
        dir.create().unwrap();
        dir.create_key(KeyFile::Node).unwrap();
        fs::write(dir.genesis(), "a genesis").unwrap();
        fs::write(dir.certificate(), "").unwrap();
        let found = while_down(&dir, now());
        assert!(of(&found, "member").what.ends_with("lacks certificate: the node has lost its mesh"));
        fs::write(dir.certificate(), "no certificate").unwrap();
        assert!(of(&while_down(&dir, now()), "member").what.contains("genesis"));
    }
}
