//! The request format of `Admin` streams, on which members query each other. Only those about tickets,
//! and the retry of messages, change anything.

use minicbor::{Decode, Encode};
use orbweave_ingress::frame;
use orbweave_model::{NodeId, Wall, WorkloadName};
use orbweave_net::{Net, RecvStream, StreamKind};
use orbweave_trust::ledger::LEDGER_BYTES_MAX;
use std::io;
use std::time::Duration;
use tokio::io::AsyncReadExt;

/// Timeout for each step of a query between members: sending the request, reading a line, or sending the
/// history.
pub const QUERY_STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// Time without progress after which a [`call`] fails.
pub const CALL_STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum encoded size of a query from another member.
pub const REQUEST_BYTES_MAX: usize = 1024;
/// Maximum size of the message and of the response of a [`call`].
pub const CALL_BYTES_MAX: usize = LEDGER_BYTES_MAX + 1_024;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Request {
    /// The kind of query. Other values are refused.
    ///
    /// - 1: logs
    /// - 2: events
    /// - 3: the job with this name
    /// - 4: all jobs
    /// - 5: whether the requester is reachable
    /// - 6: the state of the node's replicas, and this workload's exported functions
    /// - 7: the contents of the node's zone
    /// - 8: the contents of the other zones
    /// - 9: the progress of the migration of this workload's store
    /// - 10: the node's links
    /// - 11: the node's report on the drain of `node`
    /// - 12: the failing providers of this workload
    /// - 13: the failing providers of all workloads
    /// - 14: an offer of the [ticket ledger](super::tickets), in a second frame
    /// - 15: a forwarded join request, in a second frame
    /// - 20: the health of the node's plugins
    /// - 21, 22: the activity of the node's workloads, without and with their history
    /// - 23: a query to pass on towards `node`, in a second frame
    /// - 24, 25: a page of the audit log, and the tickets, for [spare copies](crate::spares)
    /// - 26: this voter's data of this exclusive workload
    /// - 27, 28, 29: list, read and retry this workload's [messages that were set aside](crate::queries::aside)
    /// - 30: a [query for a zone or for any hub](crate::queries::zone_query), in a second frame
    /// - 31: the node's message queues
    /// - 32: keys of the node's [whole copy](crate::queries::database_copies) of a database of this workload
    /// - 40: the traffic of a leaf's node to other zones, in a second frame
    #[n(0)]
    pub kind: u8,
    #[n(1)]
    pub workload: WorkloadName,
    #[n(2)]
    pub follow: bool,
    #[n(3)]
    pub node: Option<NodeId>,
    /// The time before which the reader already has the log lines or events.
    #[n(4)]
    pub since_ms: Option<u64>,
    /// A prefix of the IDs of the messages to select.
    #[n(5)]
    pub message: Option<String>,
    #[n(6)]
    pub copy_read: Option<CopyRead>,
}

/// A read of a whole copy of a mirrored database.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct CopyRead {
    /// The database's name in the manifest.
    #[n(0)]
    pub name: String,
    #[n(1)]
    pub data_id: Wall,
    #[n(2)]
    pub keys: Vec<String>,
}

impl Request {
    pub fn new(kind: u8, workload: WorkloadName) -> Self {
        Self { kind, workload, follow: false, node: None, since_ms: None, message: None, copy_read: None }
    }
}

/// Sends a query whose response is a single header frame, and returns the response stream. `kind` is the kind
/// of query, as listed in [`Request`].
pub async fn send_query(
    net: &Net,
    node: NodeId,
    kind: u8,
    workload: Option<&WorkloadName>,
) -> io::Result<RecvStream> {
    let workload =
        workload.map_or_else(|| "all".parse(), |name| Ok(name.clone())).map_err(io::Error::other)?;
    send_request(net, node, &Request::new(kind, workload)).await
}

pub async fn send_request(net: &Net, node: NodeId, request: &Request) -> io::Result<RecvStream> {
    let (mut send, recv) = net.open(node, StreamKind::Admin).await.map_err(io::Error::other)?;
    let head = frame::head_bytes(request, REQUEST_BYTES_MAX);
    send.write_all(&head.ok_or_else(|| io::Error::other("the request is too long"))?).await?;
    send.finish()?;
    Ok(recv)
}

/// Sends a message and reads the response. Returns `None` if the peer's version does not know the query.
pub async fn call<T: for<'b> Decode<'b, ()>>(
    net: &Net,
    peer: NodeId,
    kind: u8,
    message: &impl Encode<()>,
) -> io::Result<Option<T>> {
    let request = Request::new(kind, "all".parse().map_err(io::Error::other)?);
    let frames = [frame::head_bytes(&request, REQUEST_BYTES_MAX), frame::head_bytes(message, CALL_BYTES_MAX)];
    let opened = tokio::time::timeout(CALL_STALL_TIMEOUT, net.open(peer, StreamKind::Admin)).await?;
    let (mut send, mut recv) = opened.map_err(io::Error::other)?;
    let sent_bytes = frames.iter().flatten().map(Vec::len).sum();
    for bytes in frames {
        let bytes = bytes.ok_or_else(|| io::Error::other("the message is too long"))?;
        // An older version stops the stream after the first frame. Its response shows that.
        let _ = send.write_unless_stalled(bytes.into(), CALL_STALL_TIMEOUT).await;
    }
    let _ = send.finish();
    let mut length = [0; 4];
    let read = AsyncReadExt::read_exact(&mut recv, &mut length);
    send.progress().while_sending(CALL_STALL_TIMEOUT, sent_bytes, read).await??;
    // The marker of an aborted body, with which a node refuses a query.
    if length == [u8::MAX; 4] {
        return Ok(None);
    }
    let mut response = AsyncReadExt::chain(&length[..], recv.unless_stalled(CALL_STALL_TIMEOUT));
    frame::read_head("a response about tickets", &mut response, CALL_BYTES_MAX).await.map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_encoding_is_stable() {
        let request = Request { follow: true, ..Request::new(2, "hello".parse().unwrap()) };
        let bytes = frame::head_bytes(&request, REQUEST_BYTES_MAX).unwrap();
        assert_eq!(data_encoding::HEXLOWER.encode(&bytes), "0000000ca30002016568656c6c6f02f5");
    }
}
