//! What to do about a node that did not come up: each damage of the state directory with the
//! way out of it.

use crate::output;
use orbweave_core::StartError;
use orbweave_dir::{StateDir, io_error};
use orbweave_failure::Failure;
use orbweave_host::doctor::files::FRESH_STORE;
use orbweave_host::driver::{DriverError, StorageError};
use orbweave_net::NetError;
use orbweave_trust::CertificateError;
use redb::{Database, DatabaseError};
use std::fs::{self, OpenOptions};
use std::path::Path;

/// What the driver says, with the way out where the state directory is to blame.
pub fn of(dir: &StateDir, error: DriverError) -> Failure {
    let failure = Failure::new(&error);
    match &error {
        DriverError::Storage(error) => of_store(dir, error),
        DriverError::Twin(_) => failure
            .fix("give this one a key of its own: make a ticket on a member (`orbweave ticket create`), then `orbweave join TICKET --new-key --name NAME -d` here"),
        DriverError::Start(StartError::Own(_)) => failure.fix(FRESH_STORE),
        DriverError::Start(StartError::Certificate(CertificateError::Revoked { .. })) => {
            failure.fix("join as a new node with the same settings: `orbweave join TICKET --new-key --name NAME -d`")
        }
        DriverError::Net(NetError::Blobs(_)) if is_damaged(&dir.blobs().join("blobs.db")) => {
            let blobs = dir.blobs().display().to_string();
            failure.fix(format!(
                "move the folder away: mv {blobs} {blobs}.damaged; the node fetches components anew from \
                 others, and what no other node has is deployed again"
            ))
        }
        _ => failure,
    }
}

/// What to do about a store that cannot be used.
pub fn of_store(dir: &StateDir, error: &StorageError) -> Failure {
    let (path, failure) = (dir.database(), Failure::new(error));
    match OpenOptions::new().read(true).write(true).open(&path) {
        Err(e) if e.kind() == std::io::ErrorKind::PermissionDenied => io_error("open", &path)(e).into(),
        Err(_) => failure,
        Ok(_) if is_open_elsewhere(&path) => failure.fix(STILL_OPEN),
        Ok(_) if is_damaged(&path) || is_corrupted(error) => failure.fix(FRESH_STORE),
        Ok(_) => failure,
    }
}

const STILL_OPEN: &str = "another node still runs there, though its lock was deleted: end that process first";

/// Puts the store aside, so that the node begins with an empty one. The caller holds the lock.
pub fn put_store_aside(dir: &StateDir) -> Result<(), Failure> {
    let path = dir.database();
    if !dir.has(&path)? {
        return Ok(());
    }
    if is_open_elsewhere(&path) {
        return Err(Failure::new(format!("{} is in use", path.display())).fix(STILL_OPEN));
    }
    let now = output::moment(output::now_ms()).replace(' ', "T").replace(':', "");
    let aside = dir.path().join(format!("state.redb.damaged-{now}"));
    fs::rename(&path, &aside).map_err(io_error("move", &path))?;
    output::note(&format!("The store is now {}; delete it once nothing is missed", aside.display()));
    Ok(())
}

fn is_open_elsewhere(path: &Path) -> bool {
    matches!(Database::open(path), Err(DatabaseError::DatabaseAlreadyOpen))
}

/// Whether the file itself is at fault. What the operating system refuses (no room, no right) is
/// no damage.
fn is_damaged(path: &Path) -> bool {
    match Database::open(path) {
        Err(DatabaseError::Storage(redb::StorageError::Corrupted(_))) => true,
        Err(DatabaseError::Storage(redb::StorageError::Io(error))) => error.raw_os_error().is_none(),
        _ => false,
    }
}

fn is_corrupted(error: &StorageError) -> bool {
    matches!(error, StorageError::Redb(error) if matches!(**error, redb::Error::Corrupted(_)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_host::driver::Storage;

    #[test]
    fn a_store_that_is_none_is_put_aside_and_one_that_is_in_use_is_not() {
        let temp = tempfile::tempdir().unwrap();
        let dir = StateDir::locate(Some(temp.path().to_owned())).unwrap();
        let advice = || of_store(&dir, &Storage::open(&dir.database()).err().unwrap()).to_string();
        for content in [&b""[..], b"no store", &[0; 100_000]] {
            fs::write(dir.database(), content).unwrap();
            assert!(advice().contains("--fresh-store"), "{}", advice());
        }
        put_store_aside(&dir).unwrap();
        assert!(!dir.database().exists());
        let open = Storage::open(&dir.database()).unwrap();
        assert!(advice().contains("end that process"), "{}", advice());
        assert!(put_store_aside(&dir).unwrap_err().to_string().contains("is in use"));
        drop(open);
        put_store_aside(&dir).unwrap();
    }
}
