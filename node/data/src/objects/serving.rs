//! What other nodes ask of the objects here.

use super::wire::{ANSWER_BYTES_MAX, Answer, Ask, NOT_HERE, REQUEST_BYTES_MAX, Request, STALL, write_head};
use crate::Driver;
use crate::files::Place;
use futures::{StreamExt, stream};
use orbweave_core::Node;
use orbweave_core::object::UPLOAD_TIME_MAX;
use orbweave_ingress::frame;
use orbweave_model::NodeId;
use orbweave_net::{RecvStream, SendStream};
use orbweave_wasm::Chunks;
use std::io;
use std::sync::Arc;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// Requests that are served concurrently. Each has a chunk in memory.
const SERVES_MAX: usize = 512;

static SERVES: Semaphore = Semaphore::const_new(SERVES_MAX);

impl Driver {
    /// Serves a member's request. `share` limits the concurrent requests of that member.
    pub async fn serve(&self, peer: NodeId, share: Arc<Semaphore>, mut send: SendStream, recv: RecvStream) {
        let served = timeout(UPLOAD_TIME_MAX, answer(self, share, &mut send, recv)).await;
        if let Err(error) = served.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
            tracing::debug!(peer = %peer.short(), %error, "an object was not served");
            send.reset(0);
        }
    }
}

async fn answer(
    driver: &Driver,
    share: Arc<Semaphore>,
    send: &mut SendStream,
    mut recv: RecvStream,
) -> io::Result<()> {
    let asked = frame::read_head("a request for an object", &mut recv, REQUEST_BYTES_MAX);
    let Request { place, upload, ask } = timeout(STALL, asked).await??;
    let (Ok(_any), Ok(_peer)) = (SERVES.try_acquire(), share.try_acquire_owned()) else {
        return finish(send, &Answer::failure("it is busy with other objects")).await;
    };
    let files = driver.files();
    match ask {
        Ask::Have => {
            let missing = (!files.has(&place, upload)).then(|| Answer::failure(NOT_HERE));
            finish(send, &missing.unwrap_or_default()).await
        }
        Ask::Keep(name) => {
            let kept = match bytes_max(driver, &place).await {
                Some(bytes_max) => files.keep(place, (upload, name), chunks(recv), bytes_max).await,
                None => Err("this node does not keep the container".to_owned()),
            };
            let hash = kept.map(|hash| Answer { hash: Some(hash), ..Answer::default() });
            finish(send, &hash.unwrap_or_else(Answer::failure)).await
        }
        Ask::Give(from, to) => {
            let reading = match files.read(place, upload).await {
                Ok(Some(reading)) => reading,
                Ok(None) => return finish(send, &Answer::failure(NOT_HERE)).await,
                Err(why) => return finish(send, &Answer::failure(why)).await,
            };
            let hashes = Some(reading.hashes.to_vec().into());
            write_head(send, &Answer { hashes, ..Answer::default() }, ANSWER_BYTES_MAX).await?;
            for number in from..to.min(reading.pieces()) {
                let piece = reading.piece(number).await.map_err(io::Error::other)?;
                // Whoever reads may do so as slowly as its own reader.
                send.write_chunk(piece).await?;
            }
            send.finish()
        }
    }
}

async fn finish(send: &mut SendStream, answer: &Answer) -> io::Result<()> {
    write_head(send, answer, ANSWER_BYTES_MAX).await?;
    send.finish()
}

/// The limit of a container whose uploads this node accepts. None if it accepts none.
async fn bytes_max(driver: &Driver, place: &Place) -> Option<u64> {
    let Place { workload, container, since } = place.clone();
    let limit = move |node: &Node| {
        let report = node.container(&workload, &container)?;
        report.bytes_max.filter(|_| report.since == Some(since) && node.holds_objects(&workload))
    };
    driver.ask(limit).await?
}

/// The body that a peer sends.
fn chunks(recv: RecvStream) -> Chunks {
    let next = |mut recv| async move {
        let chunk = frame::read_chunk(&mut recv).await.map_err(|e| e.to_string())?;
        Ok(chunk.map(|chunk| (chunk.into(), recv)))
    };
    stream::try_unfold(recv, next).boxed()
}
