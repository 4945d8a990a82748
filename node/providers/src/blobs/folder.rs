//! Objects as files of a folder, each replaced at once or not at all.

mod root;

use super::file_name::{name_of, path_of};
use super::parts::PartSplitter;
use crate::limit;
use bytes::Bytes;
use futures::{FutureExt, StreamExt, TryFutureExt, TryStreamExt, stream};
use orbweave_wasm::{Chunks, Container, Later, Names, Object, ObjectInfo};
use root::{Root, Upload, Walk};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

/// A folder that the node's operator allows.
pub(super) struct Location {
    path: PathBuf,
    is_clean: AtomicBool,
    /// Bounds the threads that wait for its disk: a network file system may block them for long.
    threads: Arc<Semaphore>,
}

impl Location {
    pub fn new(path: PathBuf) -> Arc<Self> {
        let threads = Arc::new(Semaphore::new(limit::FOLDER_THREADS_MAX));
        Arc::new(Self { path, is_clean: AtomicBool::new(false), threads })
    }

    /// Runs blocking calls.
    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        let permit = Arc::clone(&self.threads).acquire_owned().await.map_err(|e| e.to_string())?;
        let working = spawn_blocking(move || {
            // The caller may be gone: the thread is busy until this returns.
            let _permit = permit;
            work()
        });
        working.await.map_err(|e| e.to_string())?.map_err(|e| e.to_string())
    }

    /// Runs blocking calls in the folder.
    async fn with_root<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(Root) -> io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        let location = Arc::clone(self);
        let with_root = move || {
            let root = Root::open(&location.path)?;
            if !location.is_clean.swap(true, Relaxed) {
                root.clean()?;
            }
            work(root)
        };
        self.run(with_root).await
    }

    async fn write(self: Arc<Self>, name: String, chunks: Chunks) -> Result<(), String> {
        let path = path_of(&name)?;
        let mut upload = self.with_root(Upload::begin).await?;
        let mut parts = PartSplitter::new(chunks, limit::FILE_CHUNK_BYTES);
        loop {
            let part = parts.next().await?;
            let is_last = part.len() < limit::FILE_CHUNK_BYTES;
            upload = self.run(move || upload.write(&part)).await?;
            if is_last {
                break;
            }
        }
        self.run(move || upload.finish(&path)).await
    }

    /// The bytes of a file in this range, which it has.
    fn read(self: Arc<Self>, file: File, range: Range<u64>) -> Chunks {
        let file = Arc::new(file);
        stream::try_unfold(range.start, move |at| {
            let (file, location) = (Arc::clone(&file), Arc::clone(&self));
            let len = usize::try_from(range.end.saturating_sub(at)).unwrap_or(usize::MAX);
            async move {
                if len == 0 {
                    return Ok(None);
                }
                let read = location.run(move || {
                    let mut bytes = vec![0; len.min(limit::FILE_CHUNK_BYTES)];
                    file.read_exact_at(&mut bytes, at)?;
                    Ok(Bytes::from(bytes))
                });
                let bytes = read.await?;
                let next = at + bytes.len() as u64;
                Ok(Some((bytes, next)))
            }
        })
        .boxed()
    }
}

/// A container in a folder. Without a location the node has no such folder.
pub(super) struct Folder {
    pub name: String,
    pub location: Option<Arc<Location>>,
}

impl Folder {
    fn location(&self) -> Result<Arc<Location>, String> {
        let name = &self.name;
        self.location.clone().ok_or_else(|| {
            format!("this node has no folder {name}: start it with --allow-folder {name}=PATH")
        })
    }
}

impl Container for Folder {
    fn put(&self, name: String, chunks: Chunks) -> Later<()> {
        let location = self.location();
        async move { location?.write(name, chunks).await }.boxed()
    }

    fn get(&self, name: String, range: Range<u64>) -> Later<Option<Object>> {
        let location = self.location();
        async move {
            let (location, path) = (location?, path_of(&name)?);
            let found = location.with_root(move |root| root.read(&path)).await?;
            Ok(found.map(|(file, len)| {
                let range = range.start.min(len)..range.end.min(len);
                let size_bytes = range.end.saturating_sub(range.start);
                Object { size_bytes, chunks: location.read(file, range) }
            }))
        }
        .boxed()
    }

    fn info(&self, name: String) -> Later<Option<ObjectInfo>> {
        let location = self.location();
        async move {
            let (location, path) = (location?, path_of(&name)?);
            let info = move |root: Root| {
                let Some((file, size_bytes)) = root.read(&path)? else { return Ok(None) };
                Ok(Some(ObjectInfo { size_bytes, written: file.metadata()?.modified()? }))
            };
            location.with_root(info).await
        }
        .boxed()
    }

    fn list(&self) -> Names {
        let location = self.location();
        let walk = async move {
            let location = location?;
            let walk = location.with_root(Walk::begin).await?;
            Ok(stream::try_unfold(walk, move |mut walk| {
                let location = Arc::clone(&location);
                async move {
                    let (paths, walk) = location.run(move || Ok((walk.next()?, walk))).await?;
                    let names = |paths: Vec<String>| {
                        let names = paths.into_iter().filter_map(|path| name_of(&path));
                        stream::iter(names.map(Ok::<_, String>))
                    };
                    Ok::<_, String>(paths.map(|paths| (names(paths), walk)))
                }
            }))
        };
        walk.try_flatten_stream().try_flatten().boxed()
    }

    fn delete(&self, names: Vec<String>) -> Later<()> {
        let location = self.location();
        async move {
            let paths = names.iter().map(|name| path_of(name)).collect::<Result<Vec<_>, _>>()?;
            location?.with_root(move |root| paths.iter().try_for_each(|path| root.delete(path))).await
        }
        .boxed()
    }
}
