//! Checks the files of the state directory without modifying them.

use super::{clock, disk, identity};
use crate::storage::{self, FileCondition, StorageError};
use orbweave_api::finding::Finding;
use orbweave_dir::last_words::{self, LastWords};
use orbweave_dir::membership::{Lack, lack};
use orbweave_dir::{KeyFile, StateDir, StateDirError};
use orbweave_model::Wall;
use orbweave_platform::MetadataExt;
use orbweave_trust::{Authority, Certificate, CertificateError, Genesis, Strict};
use std::fs::{self, File, Metadata};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

const CHECKED_KEY_FILES: [KeyFile; 5] =
    [KeyFile::Node, KeyFile::Root, KeyFile::Admission, KeyFile::Publisher, KeyFile::Operator];

/// The fix that is suggested when the node's database is damaged or lost.
pub const FRESH_STORE: &str = "start once with `orbweave up -d --fresh-store`, which moves the store aside and creates an empty one. \
     The other nodes restore the data that they have; data that only this node had is lost: all deployments \
     in a single-node mesh, and data of exclusive work that no other voter has";

/// Runs the file checks that apply whether or not the node is running.
pub fn always(dir: &StateDir) -> Vec<Finding> {
    let mut found = check_secret_file_permissions(dir);
    found.extend(check_ownership(dir));
    found.extend(disk::writable(dir.path()));
    found
}

/// Checks a stopped node for problems that would prevent it from starting or from taking part in the mesh.
pub fn while_down(dir: &StateDir, now: Wall) -> Vec<Finding> {
    let at = dir.path().display().to_string();
    if !dir.path().exists() {
        return vec![identity::no_member(&at, &[], false)];
    }
    let mut found = vec![not_running_finding(dir)];
    found.extend(always(dir));
    if let Ok(disk) = disk::read(dir.path()) {
        found.push(disk::judge(dir.path(), disk));
    }
    found.extend(newest_file(dir).and_then(|(file, written)| clock::behind_files(now, written, &file)));
    found.push(check_membership(dir, now));
    found.extend(check_database(dir));
    found.extend(super::integrity::damaged_file_findings(dir));
    found
}

/// Reports that no node is running, and why the previous node process exited if it recorded a reason.
fn not_running_finding(dir: &StateDir) -> Finding {
    let at = dir.path().display();
    if is_held(dir) {
        let process =
            dir.running_pid().map_or_else(|| "a process".to_owned(), |pid| format!("process {pid}"));
        let fix = match dir.running_pid() {
            Some(pid) => format!("wait a moment; if this persists: kill {pid}, then: orbweave up -d"),
            None => "wait a moment, then: orbweave status".to_owned(),
        };
        return Finding::error("node", format!("{process} holds the lock on {at} but does not respond"), fix);
    }
    const START_COMMAND: &str = "orbweave up -d";
    match last_words::of(dir) {
        Some(LastWords { why, fix: Some(fix) }) => {
            Finding::error("node", format!("no node runs in {at}: {why}"), fix)
        }
        Some(LastWords { why, fix: None }) => {
            Finding::warning("node", format!("no node runs in {at}: {why}"), START_COMMAND)
        }
        None => Finding::warning("node", format!("no node runs in {at}"), START_COMMAND),
    }
}

/// Returns whether a process holds the directory's lock. Takes a shared lock only for the duration of the
/// check.
pub fn is_held(dir: &StateDir) -> bool {
    let Ok(lock) = File::open(dir.path().join("lock")) else { return false };
    matches!(lock.try_lock_shared(), Err(fs::TryLockError::WouldBlock))
}

/// Reports key and token files that users other than the owner can access.
fn check_secret_file_permissions(dir: &StateDir) -> Vec<Finding> {
    let files = CHECKED_KEY_FILES.map(|key| dir.key(key)).into_iter().chain([dir.token()]);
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

/// Reports a state directory of another user, or a file in it that has another owner, such as one created by
/// `sudo orbweave`.
fn check_ownership(dir: &StateDir) -> Option<Finding> {
    let (at, me) = (dir.path(), orbweave_platform::user_id());
    let (owner, shown) = (fs::metadata(at).ok()?.uid(), at.display());
    // Root may inspect the node of another user, such as the system service's.
    if owner != me && !orbweave_platform::is_root() {
        let what = format!("{shown} belongs to user {owner}, but the current user is {me}");
        let fix = format!("use sudo, or if the node should be yours: sudo chown -R \"$(id -un)\" {shown}");
        return Some(Finding::error("owner", what, fix));
    }
    let (file, meta) = list_entries(at).find(|(_, meta)| meta.uid() != owner)?;
    let what = format!("{} belongs to user {}, but its directory to {owner}", file.display(), meta.uid());
    Some(Finding::error("owner", what, format!("sudo chown -R {owner} {shown}")))
}

fn list_entries(dir: &Path) -> impl Iterator<Item = (PathBuf, Metadata)> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(|entry| Some((entry.path(), entry.metadata().ok()?)))
}

/// Returns the most recently modified file and its modification time.
fn newest_file(dir: &StateDir) -> Option<(PathBuf, Wall)> {
    let written = |(path, meta): (PathBuf, Metadata)| {
        let since = meta.modified().ok()?.duration_since(UNIX_EPOCH).ok()?;
        Some((path, Wall(u64::try_from(since.as_millis()).ok()?)))
    };
    list_entries(dir.path()).filter_map(written).max_by_key(|(_, at)| *at)
}

/// Checks that the genesis document, key and certificate exist, are intact and belong together.
fn check_membership(dir: &StateDir, now: Wall) -> Finding {
    if let Ok(Some(Lack::Certificate(why))) = lack(dir)
        && can_restore_certificate(dir)
    {
        let what = format!("{} {why}; the next start restores it", dir.certificate().display());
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
        // If all files are missing, the node has never been a member.
        return identity::no_member(&dir.path().display().to_string(), &missing, missing.len() < files.len());
    }
    verify_membership(dir, now).unwrap_or_else(|why| {
        let fix =
            "restore the file from a backup, or join as a new node: orbweave join TICKET --name NAME -d";
        Finding::error("member", why, fix)
    })
}

/// Returns whether the node's next start can restore its certificate from its database, or issue a new
/// certificate.
fn can_restore_certificate(dir: &StateDir) -> bool {
    fs::metadata(dir.database()).is_ok_and(|store| store.len() > 0) || dir.key(KeyFile::Admission).exists()
}

fn verify_membership(dir: &StateDir, now: Wall) -> Result<Finding, String> {
    let to_text = |error: StateDirError| error.to_string();
    let node = dir.read_key(KeyFile::Node).map_err(to_text)?.node_id();
    let genesis = dir.read(&dir.genesis()).map_err(to_text)?;
    let (mesh, document) = Genesis::verify(&genesis, None, &Strict)
        .map_err(|error| format!("{}: {error}", dir.genesis().display()))?;
    let certificate = dir.read(&dir.certificate()).map_err(to_text)?;
    let verified = Certificate::verify(&certificate, &Authority::new(mesh, document), now, &Strict);
    Ok(match verified {
        // The issuer may be a delegate. Delegations are in the store, which is not read here.
        Err(CertificateError::UntrustedIssuer { issuer }) => Finding::ok(
            "certificate",
            format!(
                "the certificate was issued by {}, whose delegation cannot be checked while the node is \
                 stopped",
                issuer.short()
            ),
        ),
        verified => identity::certificate(node, &verified, now),
    })
}

/// Checks that the node's database can be opened, without modifying or repairing it.
fn check_database(dir: &StateDir) -> Option<Finding> {
    let path = dir.database();
    let at = path.display();
    let Ok(meta) = fs::metadata(&path) else {
        let what = format!("the store {at} (the node's database) is missing");
        // A node that has never run has neither a store nor blobs.
        return dir.blobs().exists().then(|| Finding::warning("store", what, FRESH_STORE));
    };
    if meta.len() == 0 {
        return Some(Finding::error(
            "store",
            format!("the store {at} (the node's database) is empty, which can happen after a power failure"),
            FRESH_STORE,
        ));
    }
    let subject = format!("the store {at} (the node's database)");
    Some(match storage::verify_file(&path) {
        Ok(FileCondition::Sound) => Finding::ok("store", format!("{subject} can be opened, and is intact")),
        Ok(FileCondition::Damaged) => Finding::warning(
            "store",
            format!(
                "{subject} is damaged; the next start keeps its intact parts, and restores the rest from other nodes"
            ),
            "orbweave up -d",
        ),
        Ok(FileCondition::Unreadable) => Finding::error(
            "store",
            format!("{subject} cannot be opened: the file has no valid header"),
            FRESH_STORE,
        ),
        // A node is starting concurrently.
        Err(StorageError::Redb(error)) if matches!(*error, redb::Error::DatabaseAlreadyOpen) => return None,
        // An operating system error does not mean that the file is damaged.
        Err(error) => {
            let fix = "keep the file; `dmesg | tail` and `ls -l` show why the system cannot read the file";
            Finding::error("store", format!("{subject} cannot be read: {error}"), fix)
        }
    })
}

/// Returns whether another process has a database file open.
#[doc(hidden)]
pub fn is_database_in_use(path: &Path) -> bool {
    storage::is_file_in_use(path)
}

/// Returns whether a database file is damaged. Operating system errors, such as a denied permission, do not count.
#[doc(hidden)]
pub fn is_database_damaged(path: &Path) -> bool {
    storage::verify_file(path).is_ok_and(|condition| condition != FileCondition::Sound)
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_api::finding::Level;
    use orbweave_failure::Failure;
    use std::os::unix::fs::PermissionsExt;

    fn temp_state_dir() -> (tempfile::TempDir, StateDir) {
        let temp = tempfile::tempdir().unwrap();
        let dir = StateDir::locate(Some(temp.path().join("state"))).unwrap();
        (temp, dir)
    }

    fn now() -> Wall {
        Wall(orbweave_input::words::now_ms())
    }

    fn find_by_code<'a>(found: &'a [Finding], code: &str) -> &'a Finding {
        found.iter().find(|finding| finding.code == code).unwrap_or_else(|| panic!("no {code}: {found:?}"))
    }

    #[test]
    fn missing_directory_belongs_to_no_mesh_and_is_not_created() {
        let (_temp, dir) = temp_state_dir();
        let found = while_down(&dir, now());
        assert!(
            found.len() == 1
                && find_by_code(&found, "member").fix.as_ref().unwrap().contains("orbweave init")
        );
        assert!(!dir.path().exists());
    }

    #[test]
    fn recorded_exit_reason_is_reported() {
        let (_temp, dir) = temp_state_dir();
        dir.create().unwrap();
        assert_eq!(find_by_code(&while_down(&dir, now()), "node").level, Level::Warning);
        last_words::keep(&dir, &Failure::new("the disk\nis full").fix("make room"));
        let found = while_down(&dir, now());
        let node = find_by_code(&found, "node");
        assert!(node.what.ends_with("ago: the disk is full") && node.fix.as_deref() == Some("make room"));
        let _lock = dir.lock().unwrap();
        let found = while_down(&dir, now());
        let process = format!("process {} holds", std::process::id());
        assert!(find_by_code(&found, "node").what.starts_with(&process), "{found:?}");
    }

    #[test]
    fn keys_readable_by_others_are_reported_with_a_chmod_command() {
        let (_temp, dir) = temp_state_dir();
        dir.create().unwrap();
        dir.create_key(KeyFile::Operator).unwrap();
        assert!(always(&dir).is_empty());
        let path = dir.key(KeyFile::Operator);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        assert_eq!(
            find_by_code(&always(&dir), "readable-key").fix,
            Some(format!("chmod 600 {}", path.display()))
        );
    }

    #[test]
    fn empty_or_damaged_store_is_an_error() {
        let (_temp, dir) = temp_state_dir();
        dir.create().unwrap();
        assert_eq!(check_database(&dir), None, "a node that has never run has no store");
        drop(redb::Database::create(dir.database()).unwrap());
        assert_eq!(check_database(&dir).unwrap().level, Level::Ok);
        for damaged in [&b""[..], &[7; 8_192]] {
            fs::write(dir.database(), damaged).unwrap();
            let found = check_database(&dir).unwrap();
            assert!(found.level == Level::Error && found.fix.unwrap().contains("--fresh-store"));
        }
    }

    #[test]
    fn missing_membership_files_are_named() {
        let (_temp, dir) = temp_state_dir();
        dir.create().unwrap();
        dir.create_key(KeyFile::Node).unwrap();
        fs::write(dir.genesis(), "a genesis").unwrap();
        fs::write(dir.certificate(), "").unwrap();
        let found = while_down(&dir, now());
        assert!(
            find_by_code(&found, "member")
                .what
                .ends_with("lacks certificate: the node has lost its mesh membership")
        );
        fs::write(dir.certificate(), "no certificate").unwrap();
        assert!(find_by_code(&while_down(&dir, now()), "member").what.contains("genesis"));
    }
}
