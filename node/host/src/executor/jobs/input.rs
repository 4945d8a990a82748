//! Task input. The output of another job may be larger than memory, so a task reads it from the blob store
//! one chunk at a time.

use bytes::{Buf, Bytes};
use futures::StreamExt;
use futures::future::Either;
use futures::stream;
use orbweave_core::job::pack::pieces::{Part, Reader, Stream};
use orbweave_core::job::ticket::Pack;
use orbweave_model::Hash;
use orbweave_net::Net;
use orbweave_wasm::Input;
use std::io;
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use tokio_util::io::StreamReader;

/// Size of each read when a batch's combined output file is scanned to find where each task's output starts.
const SCAN_CHUNK_BYTES: u64 = 64 << 10;

/// The standard input of a task, as a sequence of chunks.
#[derive(Debug, Clone, Default)]
pub struct TaskInput(Vec<InputChunk>);

#[derive(Debug, Clone)]
enum InputChunk {
    InMemory(Bytes),
    InBlobStore(Hash, Range<u64>),
}

/// A shared cell for the reason why a task could not read all of its input. The reason is recorded because
/// most programs treat a read error as the end of the input.
pub type InputReadFailureCell = Arc<OnceLock<String>>;

impl From<Bytes> for TaskInput {
    fn from(bytes: Bytes) -> Self {
        Self(vec![InputChunk::InMemory(bytes)])
    }
}

impl TaskInput {
    /// Concatenates several inputs into one.
    pub fn concat(inputs: Vec<Self>) -> Self {
        Self(inputs.into_iter().flat_map(|input| input.0).collect())
    }

    /// Opens the input from its start, for one run of the task.
    pub fn open(&self, net: &Net) -> (Input, InputReadFailureCell) {
        let failure = InputReadFailureCell::default();
        if let [InputChunk::InMemory(bytes)] = &self.0[..] {
            return (bytes.clone().into(), failure);
        }
        let (net, failure_slot) = (net.clone(), Arc::clone(&failure));
        let open = move |chunk| match chunk {
            InputChunk::InMemory(bytes) => Either::Left(stream::iter([Ok(bytes)])),
            InputChunk::InBlobStore(hash, range) => Either::Right(net.blob_in_pieces(hash, range)),
        };
        let chunks = stream::iter(self.0.clone()).map(open).flatten();
        let chunks = chunks.inspect(move |chunk: &io::Result<Bytes>| {
            if let Err(error) = chunk {
                let _ = failure_slot.set(error.to_string());
            }
        });
        (Input::reader(StreamReader::new(chunks)), failure)
    }
}

/// Returns the standard output of each task in a pack (the combined output of a batch), as input for other
/// tasks. The pack must be in the blob store. If `small` is set, the pack also stays in memory for as long as
/// the inputs exist.
pub async fn task_inputs_from_batch_output(
    net: &Net,
    pack: Pack,
    small: bool,
) -> Result<Vec<TaskInput>, String> {
    let whole = if small { net.blob(pack.hash).await.map_err(|e| e.to_string())? } else { None };
    let input = |range: Range<u64>| match &whole {
        Some(bytes) => {
            let at = |offset: u64| usize::try_from(offset).unwrap_or(usize::MAX).min(bytes.len());
            TaskInput::from(bytes.slice(at(range.start)..at(range.end)))
        }
        None => TaskInput(vec![InputChunk::InBlobStore(pack.hash, range)]),
    };
    let (mut reader, mut inputs) = (Reader::default(), Vec::new());
    let (mut at, mut window, mut stdout) = (0, whole.clone().unwrap_or_default(), 0..0);
    loop {
        if let Some((stream, length)) = reader.skip_output() {
            let end = at + length.min(u64::MAX - at);
            if stream == Stream::Stdout {
                stdout = at..end;
            }
            at = end;
            window.advance(usize::try_from(length).unwrap_or(usize::MAX).min(window.len()));
            continue;
        }
        if window.is_empty() && at < pack.size {
            window = read_blob_range(net, pack.hash, at..pack.size.min(at + SCAN_CHUNK_BYTES)).await?;
        }
        let (length, part) = reader.feed(&window).map_err(|e| e.to_string())?;
        let (is_end, needs_more) = (matches!(part, Some(Part::End(_))), part.is_none());
        at += length as u64;
        window.advance(length);
        if is_end {
            inputs.push(input(std::mem::replace(&mut stdout, 0..0)));
        } else if needs_more && window.is_empty() && at >= pack.size {
            break;
        }
    }
    reader.finish().map_err(|e| e.to_string())?;
    Ok(inputs)
}

async fn read_blob_range(net: &Net, hash: Hash, range: Range<u64>) -> Result<Bytes, String> {
    let chunks: Vec<io::Result<Bytes>> = net.blob_in_pieces(hash, range).collect().await;
    let chunks: Vec<Bytes> = chunks.into_iter().collect::<Result<_, _>>().map_err(|e| e.to_string())?;
    Ok(chunks.concat().into())
}
