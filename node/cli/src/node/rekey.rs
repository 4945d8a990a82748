//! `join --new-key`: the node becomes another one. What made it the former one is moved into a
//! folder of its own, and nothing is deleted.

use orbweave_dir::{KeyFile, StateDir, StateDirError, io_error};
use std::fs;
use std::path::PathBuf;

/// Moves the identity, and what the node knew and gave out as such, aside. Settings, components
/// and the keys of people (root, admission, publisher, operator) stay. The folder, if there was
/// anything to move.
pub fn set_aside(dir: &StateDir) -> Result<Option<PathBuf>, StateDirError> {
    // The key last: until then the folder can be named after it again.
    let files = [
        dir.database(),
        dir.genesis(),
        dir.certificate(),
        dir.peers(),
        dir.sealed(),
        dir.tickets(),
        dir.token(),
        dir.key(KeyFile::Node),
    ];
    let there: Vec<_> = files.into_iter().filter(|file| file.exists()).collect();
    if there.is_empty() {
        return Ok(None);
    }
    let name = dir.read_key(KeyFile::Node).map_or_else(|_| "unknown".to_owned(), |key| key.node_id().short());
    let folder = free(dir, &name);
    fs::create_dir(&folder).map_err(io_error("make", &folder))?;
    for file in there {
        let Some(name) = file.file_name() else { continue };
        fs::rename(&file, folder.join(name)).map_err(io_error("move", &file))?;
    }
    Ok(Some(folder))
}

/// The key that the mesh has let in becomes the node's own.
pub fn take_next_key(dir: &StateDir) -> Result<(), StateDirError> {
    let next = dir.key(KeyFile::NextNode);
    fs::rename(&next, dir.key(KeyFile::Node)).map_err(io_error("move", &next))
}

/// A folder that is not there yet: one key may be put aside more than once.
fn free(dir: &StateDir, name: &str) -> PathBuf {
    let first = dir.path().join(format!("former-{name}"));
    let more = (2_u32..).map(|n| dir.path().join(format!("former-{name}-{n}")));
    std::iter::once(first.clone()).chain(more).find(|folder| !folder.exists()).unwrap_or(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_identity_is_moved_aside_and_the_rest_stays() {
        let temp = tempfile::tempdir().unwrap();
        let dir = StateDir::locate(Some(temp.path().to_owned())).unwrap();
        assert_eq!(set_aside(&dir).unwrap(), None, "there is nothing to move");
        let former = dir.create_key(KeyFile::Node).unwrap().node_id();
        dir.create_key(KeyFile::Admission).unwrap();
        for file in [dir.certificate(), dir.genesis(), dir.database(), dir.settings()] {
            dir.write(&file, b"x").unwrap();
        }
        let next = dir.create_key(KeyFile::NextNode).unwrap().node_id();
        let folder = set_aside(&dir).unwrap().unwrap();
        assert_eq!(folder, dir.path().join(format!("former-{}", former.short())));
        take_next_key(&dir).unwrap();
        assert_eq!(dir.read_key(KeyFile::Node).unwrap().node_id(), next);
        let mut left: Vec<_> = fs::read_dir(dir.path()).unwrap().map(|e| e.unwrap().file_name()).collect();
        left.sort();
        let folder = folder.file_name().unwrap();
        assert_eq!(left, ["admission.key", folder.to_str().unwrap(), "node.key", "node.yaml"]);
        assert_ne!(free(&dir, &former.short()).file_name(), Some(folder), "nothing is written over");
    }
}
