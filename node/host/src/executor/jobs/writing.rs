//! What a lot leaves behind: the pack of what its tasks wrote. It grows on the disk as tasks end, and
//! goes from there into the store, so that no more than a few pieces of it are in memory.

use crate::disk::room_for;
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

/// Packs up to this are in memory until they are stored.
const IN_MEMORY_BYTES_MAX: usize = 16 << 20;
/// A larger one goes into the store in pieces of this, of which so many wait.
const PIECE_BYTES: usize = 256 << 10;
const PIECES_AHEAD: usize = 4;
/// What there is room for beside what a task wrote: its end, and why it failed.
const END_BYTES_MAX: u64 = 4 << 10;

/// The outputs of a lot's tasks, in the order in which these ended.
pub struct PackFile {
    file: SpooledTempFile,
    folder: PathBuf,
    /// Where each task's part is.
    parts: BTreeMap<u32, Range<u64>>,
    bytes: u64,
    /// What the tasks may write in all.
    bytes_max: u64,
}

/// The tasks of a lot wrote more than they may in all.
pub struct NoRoom;

impl PackFile {
    /// Of so many tasks, whose pack has at most `bytes_max`.
    pub fn new(folder: &Path, tasks: usize, bytes_max: u64) -> Self {
        Self {
            file: SpooledTempFile::new_in(IN_MEMORY_BYTES_MAX, folder),
            folder: folder.to_owned(),
            parts: BTreeMap::new(),
            bytes: 0,
            bytes_max: bytes_max.saturating_sub((tasks as u64 + 1) * END_BYTES_MAX),
        }
    }

    /// Adds what a task wrote, and how it ended. Nothing of it is added where there is no room.
    pub fn add(
        &mut self,
        task: u32,
        end: &TaskOutput,
        outputs: [Written; 2],
    ) -> io::Result<Result<(), NoRoom>> {
        let [mut stdout, mut stderr] = outputs;
        let (begin, written) = (self.bytes, stdout.len().saturating_add(stderr.len()));
        if written > 0 && begin.saturating_add(written) > self.bytes_max {
            return Ok(Err(NoRoom));
        }
        let frame = Frame::new(end, stdout.len(), stderr.len());
        self.file.seek(SeekFrom::Start(begin))?;
        self.file.write_all(&frame.before)?;
        io::copy(&mut stdout, &mut self.file)?;
        self.file.write_all(&frame.between)?;
        io::copy(&mut stderr, &mut self.file)?;
        self.file.write_all(&frame.after)?;
        self.bytes = begin + frame.bytes(stdout.len(), stderr.len());
        self.parts.insert(task, begin..self.bytes);
        Ok(Ok(()))
    }

    /// Puts the pack into the store, its tasks in their order.
    pub async fn store(mut self, net: &Net) -> Result<Pack, String> {
        let head = pieces::head(self.parts.len() as u64);
        let size = head.len() as u64 + self.bytes;
        if !self.file.is_rolled() {
            let mut pack = head;
            for part in std::mem::take(&mut self.parts).into_values() {
                self.copy(part, &mut pack).map_err(|e| e.to_string())?;
            }
            let hash = net.add_blob(pack.into()).await.map_err(|e| e.to_string())?;
            return Ok(Pack { hash, size });
        }
        room_for(&self.folder, size)?;
        let (sender, mut pieces) = mpsc::channel(PIECES_AHEAD);
        tokio::task::spawn_blocking(move || {
            let mut to = Sending { sender, piece: head };
            let parts = std::mem::take(&mut self.parts).into_values();
            let sent = parts.into_iter().try_for_each(|part| self.copy(part, &mut to));
            if let Err(error) = sent.and_then(|()| to.flush()) {
                // Where nobody takes it, storing it failed, and says why.
                let _ = to.sender.blocking_send(Err(error));
            }
        });
        let pieces = stream::poll_fn(move |cx| pieces.poll_recv(cx));
        let hash = net.add_blob_in_pieces(pieces).await.map_err(|e| e.to_string())?;
        Ok(Pack { hash, size })
    }

    fn copy(&mut self, part: Range<u64>, to: &mut impl Write) -> io::Result<()> {
        self.file.seek(SeekFrom::Start(part.start))?;
        let length = part.end - part.start;
        let copied = io::copy(&mut (&mut self.file).take(length), to)?;
        if copied == length { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }
}

/// Hands on what is written to it, a piece at a time.
struct Sending {
    sender: mpsc::Sender<io::Result<Bytes>>,
    piece: Vec<u8>,
}

impl Write for Sending {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.piece.len() >= PIECE_BYTES {
            self.flush()?;
        }
        let length = bytes.len().min(PIECE_BYTES);
        self.piece.extend_from_slice(&bytes[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        let piece = Bytes::from(std::mem::take(&mut self.piece));
        self.sender.blocking_send(Ok(piece)).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}
