//! The output of a batch: a pack of its tasks' outputs. The pack grows on disk as tasks finish, and is then
//! streamed into the blob store, so that only a few chunks are in memory at a time.

use super::files::ReturnedFiles;
use crate::disk::check_free_space;
use bytes::Bytes;
use futures::stream;
use orbweave_core::job::pack::TaskOutput;
use orbweave_core::job::pack::pieces::{self, Frame};
use orbweave_core::job::ticket::Pack;
use orbweave_net::Net;
use orbweave_wasm::Written;
use std::collections::BTreeMap;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use tempfile::SpooledTempFile;
use tokio::sync::mpsc;

/// Maximum size of a pack (the combined output of a batch) that stays in memory until it is stored. A larger
/// pack spills to disk.
const BATCH_OUTPUT_IN_MEMORY_BYTES_MAX: usize = 16 << 20;
/// Size of the chunks in which a batch's output is streamed from disk into the blob store.
const STREAM_CHUNK_BYTES: usize = 256 << 10;
const QUEUED_CHUNKS_MAX: usize = 4;
/// Space reserved for each task's exit status and failure reason, in addition to its output.
const TASK_OUTCOME_BYTES_MAX: u64 = 4 << 10;

/// A temporary file that collects the outputs of a batch's tasks, in the order in which the tasks finish.
pub struct BatchOutputFile {
    file: SpooledTempFile,
    spill_dir: PathBuf,
    /// The byte range of each task's output in the file, by task number.
    range_by_task: BTreeMap<u32, Range<u64>>,
    written_bytes: u64,
    /// Maximum total size of the tasks' output, in bytes.
    bytes_max: u64,
}

/// The standard output, standard error and files of one task.
#[derive(Default)]
pub struct TaskData {
    pub streams: [Written; 2],
    pub files: Option<ReturnedFiles>,
}

/// Error indicating that a batch's tasks exceeded their total output limit.
pub struct OutputLimitExceeded;

impl BatchOutputFile {
    /// Creates an empty output file for a batch of `tasks` tasks. Their output may total at most `bytes_max`
    /// bytes.
    pub fn new(dir: &Path, tasks: usize, bytes_max: u64) -> Self {
        Self {
            file: SpooledTempFile::new_in(BATCH_OUTPUT_IN_MEMORY_BYTES_MAX, dir),
            spill_dir: dir.to_owned(),
            range_by_task: BTreeMap::new(),
            written_bytes: 0,
            bytes_max: bytes_max.saturating_sub((tasks as u64 + 1) * TASK_OUTCOME_BYTES_MAX),
        }
    }

    /// Appends a task's output and outcome. Appends nothing if the output would exceed the limit.
    pub fn append_task_output(
        &mut self,
        task: u32,
        end: &TaskOutput,
        outputs: TaskData,
    ) -> io::Result<Result<(), OutputLimitExceeded>> {
        let TaskData { streams: [mut stdout, mut stderr], files } = outputs;
        let archive_bytes = files.as_ref().map_or(0, ReturnedFiles::archive_bytes);
        let start = self.written_bytes;
        let written = stdout.len().saturating_add(stderr.len()).saturating_add(archive_bytes);
        if written > 0 && start.saturating_add(written) > self.bytes_max {
            return Ok(Err(OutputLimitExceeded));
        }
        if archive_bytes > BATCH_OUTPUT_IN_MEMORY_BYTES_MAX as u64 {
            check_free_space(&self.spill_dir, archive_bytes).map_err(io::Error::other)?;
        }
        let frame = Frame::with_files(end, stdout.len(), stderr.len(), archive_bytes);
        self.file.seek(SeekFrom::Start(start))?;
        self.file.write_all(&frame.before)?;
        io::copy(&mut stdout, &mut self.file)?;
        self.file.write_all(&frame.between)?;
        io::copy(&mut stderr, &mut self.file)?;
        self.file.write_all(&frame.after)?;
        files.iter().try_for_each(|files| files.write_archive(&mut self.file))?;
        self.written_bytes = start + frame.bytes(stdout.len(), stderr.len()) + archive_bytes;
        self.range_by_task.insert(task, start..self.written_bytes);
        Ok(Ok(()))
    }

    /// Adds the collected outputs to the blob store as one blob, ordered by task number.
    pub async fn store_as_blob(mut self, net: &Net) -> Result<Pack, String> {
        let head = pieces::head(self.range_by_task.len() as u64);
        let size = head.len() as u64 + self.written_bytes;
        if !self.file.is_rolled() {
            let mut pack = head;
            for part in std::mem::take(&mut self.range_by_task).into_values() {
                self.copy_range(part, &mut pack).map_err(|e| e.to_string())?;
            }
            let hash = net.add_blob(pack.into()).await.map_err(|e| e.to_string())?;
            return Ok(Pack { hash, size });
        }
        check_free_space(&self.spill_dir, size)?;
        let (sender, mut pieces) = mpsc::channel(QUEUED_CHUNKS_MAX);
        tokio::task::spawn_blocking(move || {
            let mut writer = ChunkWriter { sender, chunk: head };
            let parts = std::mem::take(&mut self.range_by_task).into_values();
            let sent = parts.into_iter().try_for_each(|part| self.copy_range(part, &mut writer));
            if let Err(error) = sent.and_then(|()| writer.flush()) {
                // If the receiver is gone, storing has failed and reports its own error.
                let _ = writer.sender.blocking_send(Err(error));
            }
        });
        let pieces = stream::poll_fn(move |cx| pieces.poll_recv(cx));
        let hash = net.add_blob_in_pieces(pieces).await.map_err(|e| e.to_string())?;
        Ok(Pack { hash, size })
    }

    fn copy_range(&mut self, part: Range<u64>, to: &mut impl Write) -> io::Result<()> {
        self.file.seek(SeekFrom::Start(part.start))?;
        let length = part.end - part.start;
        let copied = io::copy(&mut (&mut self.file).take(length), to)?;
        if copied == length { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }
}

/// A writer that sends its data to a channel in chunks.
struct ChunkWriter {
    sender: mpsc::Sender<io::Result<Bytes>>,
    chunk: Vec<u8>,
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.chunk.len() >= STREAM_CHUNK_BYTES {
            self.flush()?;
        }
        let length = bytes.len().min(STREAM_CHUNK_BYTES);
        self.chunk.extend_from_slice(&bytes[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        let chunk = Bytes::from(std::mem::take(&mut self.chunk));
        self.sender.blocking_send(Ok(chunk)).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}
