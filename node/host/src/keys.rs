//! Tells the core which of the mesh's keys are in the state directory, and which of them a backup contains.

use crate::inbox::ActorHandle;
use orbweave_core::copies::HeldKey;
use orbweave_core::interface::Input;
use orbweave_dir::{KeyFile, StateDir, StateDirError};
use orbweave_model::PublicKey;
use std::path::PathBuf;
use std::time::Duration;

/// The keys that belong to the mesh rather than to a node.
pub const MESH_KEYS: [KeyFile; 4] =
    [KeyFile::Root, KeyFile::Admission, KeyFile::Publisher, KeyFile::Operator];
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the path of the file that lists the public halves of the keys in backups, one on each line.
fn backed_up_keys_path(dir: &StateDir) -> PathBuf {
    dir.path().join("backed-up-keys")
}

/// Notes that a backup contains these keys.
pub fn note_backed_up_keys(dir: &StateDir, keys: &[PublicKey]) -> Result<(), StateDirError> {
    dir.write(
        &backed_up_keys_path(dir),
        keys.iter().map(|key| format!("{key}\n")).collect::<String>().as_bytes(),
    )
}

/// Reports the keys once. Returns `None` if the node has stopped.
pub async fn report_held_keys(actor: &ActorHandle, dir: &StateDir) -> Option<()> {
    let dir = dir.clone();
    let read = move || {
        let backed_up = std::fs::read_to_string(backed_up_keys_path(&dir)).unwrap_or_default();
        let describe = |file: KeyFile| {
            let key = dir.read_key(file).ok()?.public();
            let fingerprint = key.as_bytes().iter().take(4).fold(0, |sum, byte| sum << 8 | u32::from(*byte));
            Some((
                key,
                HeldKey {
                    file: file.name().to_owned(),
                    fingerprint,
                    is_backed_up: backed_up.contains(&key.to_string()),
                },
            ))
        };
        MESH_KEYS.into_iter().filter_map(describe).collect::<Vec<_>>()
    };
    let found = tokio::task::spawn_blocking(read).await.ok()?;
    let valid = |node: &orbweave_core::Node| {
        found.into_iter().filter(|(key, _)| !node.authority().is_revoked(key)).map(|(_, held)| held).collect()
    };
    actor.send_input(Input::Keys { keys: actor.query_node(valid).await? }).await;
    Some(())
}

/// Reports the keys until the node stops, because an operator can add and remove them at any time.
pub async fn watch_held_keys(actor: ActorHandle, dir: StateDir) {
    while report_held_keys(&actor, &dir).await.is_some() {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
