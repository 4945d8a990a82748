//! Adds suggested fixes to the errors of a node that failed to start, especially if its state directory is
//! damaged.

use crate::output;
use orbweave_core::StartError;
use orbweave_dir::{StateDir, io_error};
use orbweave_failure::Failure;
use orbweave_host::doctor::files::{FRESH_STORE, is_database_damaged, is_database_in_use};
use orbweave_host::driver::{DriverError, StorageError};
use orbweave_net::NetError;
use orbweave_trust::CertificateError;
use std::fs::{self, OpenOptions};

/// Converts a driver error to a failure, with a fix if the state directory is the cause.
pub fn explain_driver_error(dir: &StateDir, error: DriverError) -> Failure {
    let failure = Failure::new(&error);
    match &error {
        DriverError::Storage(error) => explain_storage_error(dir, error),
        DriverError::Twin(_) => failure.fix(
            "give this node its own key: create a ticket on a member (`orbweave ticket create`), then \
                 run `orbweave join TICKET --new-key --name NAME -d` here",
        ),
        DriverError::Start(StartError::Own(_)) => failure.fix(FRESH_STORE),
        DriverError::Start(StartError::Certificate(CertificateError::Revoked { .. })) => failure.fix(
            "join as a new node with the same settings: `orbweave join TICKET --new-key --name NAME -d`",
        ),
        DriverError::Net(NetError::Blobs(why)) if why.contains("orrupted") => {
            let blobs = dir.blobs().display().to_string();
            failure.fix(format!(
                "move the directory aside: mv {blobs} {blobs}.damaged; the node then fetches components \
                 from other nodes, and any that no other node has must be deployed again"
            ))
        }
        _ => failure,
    }
}

/// Converts an error from opening the node's database to a failure, with a fix if one is known.
pub fn explain_storage_error(dir: &StateDir, error: &StorageError) -> Failure {
    let (path, failure) = (dir.database(), Failure::new(error));
    match OpenOptions::new().read(true).write(true).open(&path) {
        Err(e) if e.kind() == std::io::ErrorKind::PermissionDenied => io_error("open", &path)(e).into(),
        Err(_) => failure,
        Ok(_) if is_database_in_use(&path) => failure.fix(DATABASE_IN_USE_HINT),
        Ok(_) if is_database_damaged(&path) || is_corruption_error(error) => failure.fix(FRESH_STORE),
        Ok(_) => failure,
    }
}

const DATABASE_IN_USE_HINT: &str = "another node is still running in this directory, although its lock file was deleted: stop that process \
     first";

/// Renames the node's database, so that the node starts with an empty one. The caller must hold the lock.
pub fn move_database_aside(dir: &StateDir) -> Result<(), Failure> {
    let path = dir.database();
    if !dir.has(&path)? {
        return Ok(());
    }
    if is_database_in_use(&path) {
        return Err(Failure::new(format!("{} is in use", path.display())).fix(DATABASE_IN_USE_HINT));
    }
    let now = output::moment(output::now_ms()).replace(' ', "T").replace(':', "");
    let aside = dir.path().join(format!("state.redb.damaged-{now}"));
    fs::rename(&path, &aside).map_err(io_error("move", &path))?;
    output::note(&format!(
        "The database was moved to {}; delete that file once you are sure that no data is missing",
        aside.display()
    ));
    Ok(())
}

/// Removes the index of the blob store if a first start was killed while it created that file. The caller must
/// hold the lock.
pub fn remove_unfinished_blob_index(dir: &StateDir) -> Result<(), Failure> {
    let index = dir.blobs().join("blobs.db");
    // Every successful start writes the backup of the settings, except in the first release.
    let has_run = dir.has(&dir.last_settings())?
        || fs::read_dir(dir.blobs().join("data")).is_ok_and(|mut blobs| blobs.next().is_some());
    if !has_run && is_database_damaged(&index) {
        fs::remove_file(&index).map_err(io_error("remove", &index))?;
    }
    Ok(())
}

fn is_corruption_error(error: &StorageError) -> bool {
    matches!(error, StorageError::Redb(error) if matches!(**error, redb::Error::Corrupted(_)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_host::driver::Storage;

    #[test]
    fn an_invalid_database_is_moved_aside_but_one_in_use_is_not() {
        let temp = tempfile::tempdir().unwrap();
        let dir = StateDir::locate(Some(temp.path().to_owned())).unwrap();
        let advice =
            || explain_storage_error(&dir, &Storage::open(&dir.database()).err().unwrap()).to_string();
        for content in [&b""[..], b"no store", &[0; 100_000]] {
            fs::write(dir.database(), content).unwrap();
            assert!(advice().contains("--fresh-store"), "{}", advice());
        }
        move_database_aside(&dir).unwrap();
        assert!(!dir.database().exists());
        let open = Storage::open(&dir.database()).unwrap();
        assert!(advice().contains("stop that process"), "{}", advice());
        assert!(move_database_aside(&dir).unwrap_err().to_string().contains("is in use"));
        drop(open);
        move_database_aside(&dir).unwrap();
    }
}
