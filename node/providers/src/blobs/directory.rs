//! Stores objects as files in a local directory. Each write replaces its file atomically.

#[cfg_attr(windows, path = "directory/unsupported.rs")]
mod root;

use super::file_name::{name_to_path, path_to_name};
use super::parts::UploadPartReader;
use crate::limit;
use bytes::Bytes;
use futures::{FutureExt, StreamExt, TryFutureExt, TryStreamExt, stream};
use orbweave_platform::FileExt;
use orbweave_wasm::{Chunks, Container, Later, Names, Object, ObjectInfo};
use root::{DirWalk, FileUpload, RootDir};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

/// A directory that the node's operator allows workloads to use.
pub(super) struct OperatorAllowedDir {
    path: PathBuf,
    has_removed_stale_uploads: AtomicBool,
    /// Permits that limit the threads doing blocking IO on the directory, because a network file system may
    /// block those threads for a long time.
    thread_permits: Arc<Semaphore>,
}

impl OperatorAllowedDir {
    pub fn new(path: PathBuf) -> Arc<Self> {
        let threads = Arc::new(Semaphore::new(limit::FOLDER_THREADS_MAX));
        Arc::new(Self { path, has_removed_stale_uploads: AtomicBool::new(false), thread_permits: threads })
    }

    /// Runs `work` on a blocking thread.
    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        let permit = Arc::clone(&self.thread_permits).acquire_owned().await.map_err(|e| e.to_string())?;
        let task = spawn_blocking(move || {
            // Hold the permit until `work` returns, because the thread stays busy even if the caller is
            // cancelled.
            let _permit = permit;
            work()
        });
        task.await.map_err(|e| e.to_string())?.map_err(|e| e.to_string())
    }

    /// Opens the directory and runs `work` on a blocking thread. The first call also removes stale uploads.
    async fn run_blocking_in_root_dir<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(RootDir) -> io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        let location = Arc::clone(self);
        let with_root = move || {
            let root = RootDir::open(&location.path)?;
            if !location.has_removed_stale_uploads.swap(true, Relaxed) {
                root.remove_stale_uploads()?;
            }
            work(root)
        };
        self.run_blocking(with_root).await
    }

    async fn write_object(self: Arc<Self>, name: String, chunks: Chunks) -> Result<(), String> {
        let path = name_to_path(&name)?;
        let mut upload = self.run_blocking_in_root_dir(FileUpload::create).await?;
        let mut parts = UploadPartReader::new(chunks, limit::FILE_CHUNK_BYTES);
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
    fn read_range(self: Arc<Self>, file: File, range: Range<u64>) -> Chunks {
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

/// An object container in a local directory. `allowed_dir` is `None` if the node has no directory with the
/// name `dir_name`.
pub(super) struct DirContainer {
    pub dir_name: String,
    pub allowed_dir: Option<Arc<OperatorAllowedDir>>,
}

impl DirContainer {
    fn allowed_dir_or_error(&self) -> Result<Arc<OperatorAllowedDir>, String> {
        let name = &self.dir_name;
        self.allowed_dir.clone().ok_or_else(|| {
            format!("this node has no directory named {name}: start the node with --allow-folder {name}=PATH")
        })
    }
}

impl Container for DirContainer {
    fn put(&self, name: String, chunks: Chunks) -> Later<()> {
        let location = self.allowed_dir_or_error();
        async move { location?.write_object(name, chunks).await }.boxed()
    }

    fn get(&self, name: String, range: Range<u64>) -> Later<Option<Object>> {
        let location = self.allowed_dir_or_error();
        async move {
            let (location, path) = (location?, name_to_path(&name)?);
            let found = location.run_blocking_in_root_dir(move |root| root.open_object(&path)).await?;
            Ok(found.map(|(file, len)| {
                let range = range.start.min(len)..range.end.min(len);
                let size_bytes = range.end.saturating_sub(range.start);
                Object { size_bytes, chunks: location.read_range(file, range) }
            }))
        }
        .boxed()
    }

    fn info(&self, name: String) -> Later<Option<ObjectInfo>> {
        let location = self.allowed_dir_or_error();
        async move {
            let (location, path) = (location?, name_to_path(&name)?);
            let info = move |root: RootDir| {
                let Some((file, size_bytes)) = root.open_object(&path)? else { return Ok(None) };
                Ok(Some(ObjectInfo { size_bytes, written: file.metadata()?.modified()? }))
            };
            location.run_blocking_in_root_dir(info).await
        }
        .boxed()
    }

    fn list(&self) -> Names {
        let location = self.allowed_dir_or_error();
        let walk = async move {
            let location = location?;
            let walk = location.run_blocking_in_root_dir(DirWalk::start).await?;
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
        let location = self.allowed_dir_or_error();
        async move {
            let paths = names.iter().map(|name| name_to_path(name)).collect::<Result<Vec<_>, _>>()?;
            location?
                .run_blocking_in_root_dir(move |root| {
                    paths.iter().try_for_each(|path| root.delete_object(path))
                })
                .await
        }
        .boxed()
    }
}
