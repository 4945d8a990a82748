//! What tasks read. What another job wrote may be larger than memory: of that a task holds a piece at
//! a time, straight from the store.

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

/// Of a pack that is not in memory so much is looked at at once, to find where outputs begin.
const WINDOW_BYTES: u64 = 64 << 10;

/// The standard input of a task, one piece behind the other.
#[derive(Debug, Clone, Default)]
pub struct TaskInput(Vec<Piece>);

#[derive(Debug, Clone)]
enum Piece {
    Here(Bytes),
    Stored(Hash, Range<u64>),
}

/// Why a task could not read all of its input. Most programs take that for its end.
pub type ReadFailure = Arc<OnceLock<String>>;

impl From<Bytes> for TaskInput {
    fn from(bytes: Bytes) -> Self {
        Self(vec![Piece::Here(bytes)])
    }
}

impl TaskInput {
    /// What one task reads that reads all of these.
    pub fn all_of(inputs: Vec<Self>) -> Self {
        Self(inputs.into_iter().flat_map(|input| input.0).collect())
    }

    /// From its beginning, for one run.
    pub fn open(&self, net: &Net) -> (Input, ReadFailure) {
        let failure = ReadFailure::default();
        if let [Piece::Here(bytes)] = &self.0[..] {
            return (bytes.clone().into(), failure);
        }
        let (net, noted) = (net.clone(), Arc::clone(&failure));
        let open = move |piece| match piece {
            Piece::Here(bytes) => Either::Left(stream::iter([Ok(bytes)])),
            Piece::Stored(hash, range) => Either::Right(net.blob_in_pieces(hash, range)),
        };
        let pieces = stream::iter(self.0.clone()).map(open).flatten();
        let pieces = pieces.inspect(move |piece: &io::Result<Bytes>| {
            if let Err(error) = piece {
                let _ = noted.set(error.to_string());
            }
        });
        (Input::reader(StreamReader::new(pieces)), failure)
    }
}

/// What each task of a lot wrote to its standard output, as the next one's input. The pack is in the
/// store, and in memory as long as they are, if it is `small` enough.
pub async fn outputs_in(net: &Net, pack: Pack, small: bool) -> Result<Vec<TaskInput>, String> {
    let whole = if small { net.blob(pack.hash).await.map_err(|e| e.to_string())? } else { None };
    let input = |range: Range<u64>| match &whole {
        Some(bytes) => {
            let at = |offset: u64| usize::try_from(offset).unwrap_or(usize::MAX).min(bytes.len());
            TaskInput::from(bytes.slice(at(range.start)..at(range.end)))
        }
        None => TaskInput(vec![Piece::Stored(pack.hash, range)]),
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
            window = read(net, pack.hash, at..pack.size.min(at + WINDOW_BYTES)).await?;
        }
        let (length, part) = reader.feed(&window).map_err(|e| e.to_string())?;
        let (is_end, is_all) = (matches!(part, Some(Part::End(_))), part.is_none());
        at += length as u64;
        window.advance(length);
        if is_end {
            inputs.push(input(std::mem::replace(&mut stdout, 0..0)));
        } else if is_all && window.is_empty() && at >= pack.size {
            break;
        }
    }
    reader.finish().map_err(|e| e.to_string())?;
    Ok(inputs)
}

async fn read(net: &Net, hash: Hash, range: Range<u64>) -> Result<Bytes, String> {
    let pieces: Vec<io::Result<Bytes>> = net.blob_in_pieces(hash, range).collect().await;
    let pieces: Vec<Bytes> = pieces.into_iter().collect::<Result<_, _>>().map_err(|e| e.to_string())?;
    Ok(pieces.concat().into())
}
