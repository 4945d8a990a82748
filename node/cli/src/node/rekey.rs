//! `join --new-key`: gives the node a new identity. The files of the former identity move to a separate
//! directory, and nothing is deleted.

use orbweave_dir::{KeyFile, StateDir, StateDirError, io_error};
use std::fs;
use std::path::PathBuf;

/// Moves the node's identity, with the state and credentials tied to it, to a new archive directory. Returns
/// that directory, or `None` if there was nothing to move.
///
/// Settings, components and the root, admission, publisher and operator keys are not moved.
pub fn archive_identity(dir: &StateDir) -> Result<Option<PathBuf>, StateDirError> {
    // Move the key last, so that a retry can still name the directory after it.
    let files = [
        dir.database(),
        dir.genesis(),
        dir.certificate(),
        dir.peers(),
        dir.journal(),
        dir.sealed(),
        dir.tickets(),
        dir.token(),
        dir.key(KeyFile::Node),
    ];
    let existing: Vec<_> = files.into_iter().filter(|file| file.exists()).collect();
    if existing.is_empty() {
        return Ok(None);
    }
    let name = dir.read_key(KeyFile::Node).map_or_else(|_| "unknown".to_owned(), |key| key.node_id().short());
    let archive_dir = unused_archive_dir(dir, &name);
    fs::create_dir(&archive_dir).map_err(io_error("create", &archive_dir))?;
    for file in existing {
        let Some(name) = file.file_name() else { continue };
        fs::rename(&file, archive_dir.join(name)).map_err(io_error("move", &file))?;
    }
    Ok(Some(archive_dir))
}

/// Replaces the node's key file with the new key that the mesh has just admitted.
pub fn activate_new_node_key(dir: &StateDir) -> Result<(), StateDirError> {
    let next = dir.key(KeyFile::NextNode);
    fs::rename(&next, dir.key(KeyFile::Node)).map_err(io_error("move", &next))
}

/// Returns a directory path that does not exist yet. The same key may be archived more than once.
fn unused_archive_dir(dir: &StateDir, name: &str) -> PathBuf {
    let first = dir.path().join(format!("former-{name}"));
    let more = (2_u32..).map(|n| dir.path().join(format!("former-{name}-{n}")));
    std::iter::once(first.clone()).chain(more).find(|archive_dir| !archive_dir.exists()).unwrap_or(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_identity_is_moved_aside_and_the_rest_stays() {
        let temp = tempfile::tempdir().unwrap();
        let dir = StateDir::locate(Some(temp.path().to_owned())).unwrap();
        assert_eq!(archive_identity(&dir).unwrap(), None, "there is nothing to move");
        let former = dir.create_key(KeyFile::Node).unwrap().node_id();
        dir.create_key(KeyFile::Admission).unwrap();
        for file in [dir.certificate(), dir.genesis(), dir.database(), dir.settings()] {
            dir.write(&file, b"x").unwrap();
        }
        let next = dir.create_key(KeyFile::NextNode).unwrap().node_id();
        let archive_dir = archive_identity(&dir).unwrap().unwrap();
        assert_eq!(archive_dir, dir.path().join(format!("former-{}", former.short())));
        activate_new_node_key(&dir).unwrap();
        assert_eq!(dir.read_key(KeyFile::Node).unwrap().node_id(), next);
        let mut remaining: Vec<_> =
            fs::read_dir(dir.path()).unwrap().map(|e| e.unwrap().file_name()).collect();
        remaining.sort();
        let archive_dir = archive_dir.file_name().unwrap();
        assert_eq!(remaining, ["admission.key", archive_dir.to_str().unwrap(), "node.key", "node.yaml"]);
        assert_ne!(
            unused_archive_dir(&dir, &former.short()).file_name(),
            Some(archive_dir),
            "nothing is overwritten"
        );
    }
}
