//! A durable copy of a database that always holds one whole version.
//!
//! A mirror receives keys in any order, so it may lack blobs of its head, for ever if its link fails. A follower
//! copies the blobs of a head into a directory, and only then replaces its own head.

use crate::database::random_seed;
use crate::driver::blocking;
use crate::protocol::{BlobId, Failure, HEAD_KEY, Head, Image, Loader, StoreError};
use crate::store::{BULK_TIMEOUT, Reply, Store};
use crate::sync::lock;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::runtime::Handle;

const BLOBS_PER_REQUEST: usize = 32;
const TEMPORARY_NAME: &str = "incomplete";

/// The copy. As a [`Store`] it is read-only: open a read-only [`Database`](crate::Database) on it to query or
/// export. Clones share their state.
#[derive(Clone)]
pub struct Follower(Arc<Inner>);

/// The outcome of [`Follower::sync`]. The copy holds a whole version in each case, if it ever had one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// The copy has the source's version.
    Current,
    /// The source lacks keys of its version. Those that it has are kept for the next attempt.
    Incomplete,
}

/// A failed attempt to follow. The copy still holds its version.
#[derive(Debug, thiserror::Error)]
pub enum FollowError {
    /// The source failed, or has an unreadable value.
    #[error("cannot read the database's mirror: {0}")]
    Source(#[from] Failure),
    /// The directory cannot be read or written.
    #[error("cannot write the copy of the database: {0}")]
    Io(#[from] io::Error),
}

struct Inner {
    directory: PathBuf,
    /// The blobs whose files have been verified or written.
    intact: Mutex<BTreeSet<BlobId>>,
    /// Held during an attempt.
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The version of the copy's head, once it has been loaded.
    current: Option<Arc<Image>>,
    /// The version before, which running queries may still read.
    previous: Option<Arc<Image>>,
    /// The last version that was loaded from the source, complete or not.
    target: Arc<Image>,
}

impl Follower {
    /// Opens or creates the copy in a directory that holds nothing else.
    pub fn open(directory: impl Into<PathBuf>) -> io::Result<Self> {
        let directory = directory.into();
        fs::create_dir_all(&directory)?;
        Ok(Self(Arc::new(Inner { directory, intact: Mutex::default(), state: Mutex::default() })))
    }

    /// Returns the revision of the copy's version, if it has one. Of two copies, the higher is the newer.
    pub fn revision(&self) -> Option<u64> {
        let value = self.0.read_file(HEAD_KEY).ok()??;
        Head::from_value(Some(&value)).ok().map(|head| head.revision)
    }

    /// Moves to the source's version if the source has all of it, and replaces damaged files.
    ///
    /// The source needs only `get`. The copy also follows it back, as after a recovery of its home.
    pub async fn sync(&self, source: Arc<dyn Store>) -> Result<Progress, FollowError> {
        let (follower, runtime) = (self.clone(), Handle::current());
        blocking(move || {
            let get = |keys| runtime.block_on(source.get(keys, BULK_TIMEOUT)).map_err(Failure::before_commit);
            let mut state = lock(&follower.0.state);
            let Some(value) = get(vec![HEAD_KEY.to_owned()])?.pop().flatten() else {
                return Ok(Progress::Incomplete);
            };
            follower.0.follow(&mut state, value, &get)
        })
        .await?
    }
}

type Source<'a> = &'a dyn Fn(Vec<String>) -> Result<Vec<Option<Vec<u8>>>, Failure>;

impl Inner {
    fn follow(&self, state: &mut State, value: Vec<u8>, source: Source<'_>) -> Result<Progress, FollowError> {
        let own_value = self.read_file(HEAD_KEY)?;
        let is_same = own_value.as_ref() == Some(&value);
        if state.current.is_none() {
            // While the own version is unreadable, none of its files is deleted.
            state.current = self.load(Arc::default(), own_value, &|_| Ok(Vec::new()), &mut Vec::new()).ok();
        }
        let mut touched = Vec::new();
        let mut copy = || {
            state.target = self.load(state.target.clone(), Some(value.clone()), source, &mut touched)?;
            let absent: Vec<_> = state.target.blobs().filter(|id| !lock(&self.intact).contains(id)).collect();
            let mut is_complete = true;
            for batch in absent.chunks(BLOBS_PER_REQUEST) {
                is_complete &= self.obtain(batch, source)?.iter().all(Option::is_some);
            }
            Ok(is_complete)
        };
        let is_complete = match copy() {
            Err(FollowError::Source(Failure::Missing(_))) => false,
            result => result?,
        };
        if is_complete && !is_same {
            self.flush_directory()?;
            self.write_file(HEAD_KEY, &value)?;
            state.previous = state.current.replace(state.target.clone());
            self.flush_directory()?;
        } else if is_complete {
            (state.previous, state.current) = (None, Some(state.target.clone()));
        }
        if state.current.is_some() {
            let versions = state.current.iter().chain(&state.previous).chain([&state.target]);
            self.delete_except(&versions.flat_map(|image| image.blobs()).chain(touched).collect())?;
        }
        Ok(if is_complete { Progress::Current } else { Progress::Incomplete })
    }

    fn load(
        &self,
        known: Arc<Image>,
        value: Option<Vec<u8>>,
        source: Source<'_>,
        touched: &mut Vec<BlobId>,
    ) -> Result<Arc<Image>, FollowError> {
        let mut loader = Loader::new(known, value, random_seed())?;
        loop {
            let wanted = loader.wanted();
            if wanted.is_empty() {
                return Ok(Arc::new(loader.finish()?));
            }
            touched.extend(&wanted);
            loader.supply(&self.obtain(&wanted, source)?)?;
        }
    }

    /// Returns the values of blobs, and copies those that the directory lacks from the source.
    fn obtain(&self, ids: &[BlobId], source: Source<'_>) -> Result<Vec<Option<Vec<u8>>>, FollowError> {
        let mut values: Vec<_> = ids.iter().map(|id| self.read_blob(*id)).collect();
        let absent: Vec<_> = ids.iter().zip(&mut values).filter(|(_, value)| value.is_none()).collect();
        if !absent.is_empty() {
            let fetched = source(absent.iter().map(|(id, _)| id.key()).collect())?;
            for ((id, value), fetched) in absent.into_iter().zip(fetched) {
                let Some(fetched) = fetched.filter(|fetched| id.matches(fetched)) else { continue };
                self.write_file(&id.key(), &fetched)?;
                *value = Some(fetched);
            }
        }
        lock(&self.intact)
            .extend(ids.iter().zip(&values).filter(|(_, value)| value.is_some()).map(|(id, _)| *id));
        Ok(values)
    }

    fn read_blob(&self, id: BlobId) -> Option<Vec<u8>> {
        let value = self.read_file(&id.key()).ok().flatten().filter(|value| id.matches(value));
        if value.is_none() {
            lock(&self.intact).remove(&id);
        }
        value
    }

    fn read_file(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        match fs::read(self.directory.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            result => result.map(Some),
        }
    }

    fn write_file(&self, name: &str, value: &[u8]) -> io::Result<()> {
        let temporary = self.directory.join(TEMPORARY_NAME);
        let mut file = File::create(&temporary)?;
        file.write_all(value)?;
        file.sync_all()?;
        drop(file);
        fs::rename(temporary, self.directory.join(name))
    }

    fn flush_directory(&self) -> io::Result<()> {
        // Windows cannot open a directory as a file.
        if cfg!(unix) { File::open(&self.directory)?.sync_all() } else { Ok(()) }
    }

    fn delete_except(&self, kept: &BTreeSet<BlobId>) -> io::Result<()> {
        for entry in fs::read_dir(&self.directory)? {
            let entry = entry?;
            if let Some(id) =
                entry.file_name().to_str().and_then(BlobId::from_key).filter(|id| !kept.contains(id))
            {
                lock(&self.intact).remove(&id);
                fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }

    fn get(&self, key: &str) -> Result<Option<Vec<u8>>, StoreError> {
        if key != HEAD_KEY {
            return Ok(BlobId::from_key(key).and_then(|id| self.read_blob(id)));
        }
        let value = self.read_file(key).map_err(|error| StoreError::NotApplied(error.to_string()))?;
        let reason = "the mirror has no complete copy of the database yet";
        value.map(Some).ok_or_else(|| StoreError::NotApplied(reason.to_owned()))
    }
}

impl Store for Follower {
    fn get(&self, keys: Vec<String>, _: Duration) -> Reply<Vec<Option<Vec<u8>>>> {
        let inner = self.0.clone();
        Box::pin(async move {
            let values = blocking(move || keys.iter().map(|key| inner.get(key)).collect()).await;
            values.map_err(|failure| StoreError::NotApplied(failure.to_string()))?
        })
    }

    fn set(&self, _: Vec<(String, Option<Vec<u8>>)>, _: Duration) -> Reply<()> {
        refuse()
    }

    fn swap(&self, _: String, _: Option<Vec<u8>>, _: Vec<u8>, _: Duration) -> Reply<bool> {
        refuse()
    }

    fn list(&self, _: Option<String>, _: Duration) -> Reply<(Vec<String>, Option<String>)> {
        refuse()
    }
}

fn refuse<T: Send + 'static>() -> Reply<T> {
    Box::pin(std::future::ready(Err(StoreError::NotApplied(
        "the copy of a database can only be read".to_owned(),
    ))))
}
