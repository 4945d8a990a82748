//! Stores objects as files in a local directory. Each write replaces its file atomically.

mod root;

use super::file_name::{name_to_path, path_to_name};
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

/// A directory that the node's operator allows workloads to use.
pub(super) struct AllowedDir {
    path: PathBuf,
    is_clean: AtomicBool,
    /// Limits the threads that do blocking IO on the directory, because a network file system may block them
    /// for a long time.
    threads: Arc<Semaphore>,
}

impl AllowedDir {
    pub fn new(path: PathBuf) -> Arc<Self> {
        let threads = Arc::new(Semaphore::new(limit::FOLDER_THREADS_MAX));
        Arc::new(Self { path, is_clean: AtomicBool::new(false), threads })
    }

    /// Runs `work` on a blocking thread.
    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        let permit = Arc::clone(&self.threads).acquire_owned().await.map_err(|e| e.to_string())?;
        let task = spawn_blocking(move || {
            // Hold the permit until `work` returns, because the thread stays busy even if the caller is
            // cancelled.
            let _permit = permit;
            work()
        });
        task.await.map_err(|e| e.to_string())?.map_err(|e| e.to_string())
    }

    /// Opens the directory and runs `work` on a blocking thread. The first call also removes stale uploads.
    async fn with_root<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(Root) -> io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        let location = Arc::clone(self);
        let with_root = move || {
            let root = Root::open(&location.path)?;
            if !location.is_clean.swap(true, Relaxed) {
                root.remove_stale_uploads()?;
            }
            work(root)
        };
        self.run_blocking(with_root).await
    }

    async fn write(self: Arc<Self>, name: String, chunks: Chunks) -> Result<(), String> {
        let path = name_to_path(&name)?;
        let mut upload = self.with_root(Upload::create).await?;
        let mut parts = PartSplitter::new(chunks, limit::FILE_CHUNK_BYTES);
        loop {
            let part = parts.next().await?;
            let is_last = part.len() < limit::FILE_CHUNK_BYTES;
            upload = self.run_blocking(move || upload.write(&part)).await?;
            if is_last {
                break;
            }
        }
        self.run_blocking(move || upload.finish(&path)).await
    }

    /// Streams a byte range of `file`. The range must lie within the file.
    fn read(self: Arc<Self>, file: File, range: Range<u64>) -> Chunks {
        let file = Arc::new(file);
        stream::try_unfold(range.start, move |at| {
            let (file, location) = (Arc::clone(&file), Arc::clone(&self));
            let len = usize::try_from(range.end.saturating_sub(at)).unwrap_or(usize::MAX);
            async move {
                if len == 0 {
                    return Ok(None);
                }
                let read = location.run_blocking(move || {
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

/// A container in a local directory. `location` is `None` if the node has no directory of that name.
pub(super) struct DirContainer {
    pub name: String,
    pub location: Option<Arc<AllowedDir>>,
}

impl DirContainer {
    fn location(&self) -> Result<Arc<AllowedDir>, String> {
        let name = &self.name;
        self.location.clone().ok_or_else(|| {
            format!("this node has no directory named {name}: start it with --allow-folder {name}=PATH")
        })
    }
}

impl Container for DirContainer {
    fn put(&self, name: String, chunks: Chunks) -> Later<()> {
        let location = self.location();
        async move { location?.write(name, chunks).await }.boxed()
    }

    fn get(&self, name: String, range: Range<u64>) -> Later<Option<Object>> {
        let location = self.location();
        async move {
            let (location, path) = (location?, name_to_path(&name)?);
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
            let (location, path) = (location?, name_to_path(&name)?);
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
            let walk = location.with_root(Walk::start).await?;
            Ok(stream::try_unfold(walk, move |mut walk| {
                let location = Arc::clone(&location);
                async move {
                    let (paths, walk) = location.run_blocking(move || Ok((walk.next_paths()?, walk))).await?;
                    let names = |paths: Vec<String>| {
                        let names = paths.into_iter().filter_map(|path| path_to_name(&path));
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
            let paths = names.iter().map(|name| name_to_path(name)).collect::<Result<Vec<_>, _>>()?;
            location?.with_root(move |root| paths.iter().try_for_each(|path| root.delete(path))).await
        }
        .boxed()
    }
}
