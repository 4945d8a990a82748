//! Requests for secrets, over streams of their own. The answer is the sealed value, or nothing.

use super::SecretsHandle;
use super::copies;
use super::keyring::Value;
use crate::peers::shares::Shares;
use minicbor::{Decode, Decoder, decode};
use orbweave_core::Node;
use orbweave_core::secrets::copies::Control;
use orbweave_core::secrets::{HOPS_MAX, Request, VALUE_BYTES_MAX};
use orbweave_ingress::frame;
use orbweave_model::{WorkloadName, limit};
use orbweave_net::{IncomingStream, StreamKind};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// A node's record and a job's ticket, and the little that stands beside them.
const REQUEST_BYTES_MAX: usize = 2 * limit::RECORD_BYTES_MAX + 1_024;
const ANSWER_BYTES_MAX: usize = VALUE_BYTES_MAX + 1_024;
/// For a request's whole way.
const EXCHANGE_TIME: Duration = Duration::from_secs(8);

/// Requests that are served at once, and those of one peer. Others are asked again.
static SERVES: Semaphore = Semaphore::const_new(128);
static SHARES: Shares = Shares::new(16);

/// The head of a stream.
enum Incoming {
    Request(Request),
    Control(Control),
}

impl<'b> Decode<'b, ()> for Incoming {
    fn decode(decoder: &mut Decoder<'b>, _: &mut ()) -> Result<Self, decode::Error> {
        match decoder.probe().decode()? {
            Control { census: None, copy: None } => decoder.decode().map(Self::Request),
            _ => decoder.decode().map(Self::Control),
        }
    }
}

/// One attempt to get a secret's value from another node.
pub async fn fetch(
    handle: &SecretsHandle,
    name: String,
    attempt: u32,
    job: Option<WorkloadName>,
) -> Option<Value> {
    let request = move |node: &Node| {
        let ticket = job.and_then(|job| Some(node.worker_ticket(&job)?.to_vec().into()));
        let request = node.secrets().request(&name, attempt, &node.zones())?;
        Some((Request { ticket, ..request }, node.secrets().get(&name)?.1))
    };
    let (request, signed) = handle.actor.ask(request).await??;
    let sealed = timeout(EXCHANGE_TIME, forward(handle, request.clone())).await.ok()??;
    Value::new(request.name, signed, request.hash, handle.keyring.unseal(&sealed)?)
}

/// Answers a member, or asks the next node for it.
pub async fn serve(handle: SecretsHandle, IncomingStream { peer, mut send, mut recv, .. }: IncomingStream) {
    let (Ok(_any), Ok(_peer)) = (SERVES.try_acquire(), SHARES.of(peer).try_acquire_owned()) else {
        // An empty response to a census would mean that this node is too old for it.
        return send.reset(0);
    };
    let answer = async {
        let request =
            match frame::read_head("a request for a secret", &mut recv, REQUEST_BYTES_MAX).await.ok()? {
                Incoming::Request(request) => request,
                Incoming::Control(control) => {
                    return send.write_all(&copies::respond(&handle, control).await?).await.ok();
                }
            };
        let sealed = match handle.keyring.value(&request.name, request.hash) {
            Some(value) => {
                value.sealed_to(handle.actor.ask(move |node| node.secrets().recipient(&request)).await??)?
            }
            None => forward(&handle, request).await?,
        };
        send.write_all(&sealed).await.ok()
    };
    let _ = timeout(EXCHANGE_TIME, answer).await;
}

async fn forward(handle: &SecretsHandle, request: Request) -> Option<Vec<u8>> {
    let peers = handle.net.peers();
    // Spare copies are on nodes that the records do not identify.
    let holder = match request.attempt % 2 {
        1 if request.path.len() < HOPS_MAX => {
            copies::linked_holder(handle, request.hash, &request.path).await
        }
        _ => None,
    };
    let route = move |node: &Node| {
        let down = node.down();
        let peers = peers.into_iter().filter(|peer| !down.contains(peer)).collect();
        Some((holder.or_else(|| node.secrets().next_hop(&request, &node.zones(), &peers))?, request))
    };
    let (next, mut request) = handle.actor.ask(route).await??;
    request.path.push(handle.actor.id());
    let (mut send, mut recv) = handle.net.open(next, StreamKind::Secret).await.ok()?;
    send.write_all(&frame::head_bytes(&request, REQUEST_BYTES_MAX)?).await.ok()?;
    send.finish().ok()?;
    recv.read_to_end(ANSWER_BYTES_MAX).await.ok()
}
