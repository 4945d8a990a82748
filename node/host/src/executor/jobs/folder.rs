//! Job input from a directory that the node's operator allows with `--allow-folder`.

use super::input::InputReadFailureCell;
use futures::{StreamExt, TryStreamExt, stream};
use orbweave_providers::NodeProviders;
use orbweave_wasm::{Container, Input};
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use tokio_util::io::StreamReader;

/// Maximum total length of the names of the objects that one task reads. The names are sorted in memory.
const NAMES_BYTES_MAX: usize = 16 << 20;
/// Maximum number of objects that one task reads.
const OBJECTS_MAX: usize = 100_000;
/// Maximum number of characters of an object's name in a message.
const NAME_CHARS_SHOWN_MAX: usize = 200;

/// The objects of a directory whose names start with a prefix.
pub struct InputFolder {
    container: Arc<dyn Container>,
    name: String,
    prefix: String,
}

impl InputFolder {
    /// Selects the objects that `NAME` or `NAME/PREFIX` refers to.
    pub fn new(providers: &NodeProviders, selection: &str) -> Self {
        let (name, prefix) = selection.split_once('/').unwrap_or((selection, ""));
        Self { container: providers.open_folder(name), name: name.to_owned(), prefix: prefix.to_owned() }
    }

    /// Returns the sorted names of the objects. Fails if there are none or too many.
    pub async fn list(&self) -> Result<Vec<String>, String> {
        let Self { name: folder, prefix, .. } = self;
        let (mut all, mut names, mut names_bytes) = (self.container.list(), Vec::new(), 0);
        while let Some(name) =
            all.try_next().await.map_err(|why| format!("cannot list folder {folder}: {why}"))?
        {
            if !name.starts_with(prefix.as_str()) {
                continue;
            }
            names_bytes += name.len();
            if names.len() == OBJECTS_MAX || names_bytes > NAMES_BYTES_MAX {
                return Err(format!(
                    "folder {folder} has too many objects for one job, which reads at most {OBJECTS_MAX} with \
                     {} MiB of names: select fewer with --input-folder {folder}/PREFIX",
                    NAMES_BYTES_MAX >> 20
                ));
            }
            names.push(name);
        }
        if names.is_empty() {
            let selection = if prefix.is_empty() {
                String::new()
            } else {
                format!(" whose names start with {}", quote(prefix))
            };
            return Err(format!(
                "folder {folder} has no objects{selection} on the node that ran the task; symbolic links and \
                 hidden files are not objects"
            ));
        }
        names.sort_unstable();
        Ok(names)
    }

    /// Opens an object as the standard input of one run.
    pub async fn open(&self, name: &str) -> Result<(Input, InputReadFailureCell), String> {
        let object = self.container.get(name.to_owned(), 0..u64::MAX).await?;
        let object = object.ok_or("it was deleted while the task was running")?;
        let failure = InputReadFailureCell::default();
        let failure_slot = Arc::clone(&failure);
        // The mutex only makes the stream `Sync`.
        let chunks = Mutex::new(object.chunks);
        let chunks = stream::poll_fn(move |cx| {
            chunks.lock().unwrap_or_else(PoisonError::into_inner).poll_next_unpin(cx)
        });
        let chunks = chunks.map_err(move |why: String| {
            let _ = failure_slot.set(why.clone());
            io::Error::other(why)
        });
        Ok((Input::reader(StreamReader::new(chunks)), failure))
    }

    /// Formats the reason why the task failed at an object.
    pub fn failure_at(&self, name: &str, why: &str) -> String {
        format!("object {} of folder {}: {why}", quote(name), self.name)
    }
}

fn quote(name: &str) -> String {
    let shown: String = name.chars().take(NAME_CHARS_SHOWN_MAX).collect();
    format!("{shown:?}{}", if shown.len() < name.len() { "…" } else { "" })
}
