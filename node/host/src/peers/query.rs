//! The request format of `Admin` streams, on which members query each other. A query changes nothing.

use minicbor::{Decode, Encode};
use orbweave_ingress::frame;
use orbweave_model::{NodeId, WorkloadName};
use orbweave_net::{Net, RecvStream, StreamKind};
use std::io;
use std::time::Duration;

/// A peer has this long to ask, to take a line, or to send what it remembers.
pub const PATIENCE: Duration = Duration::from_secs(5);

/// The longest request.
pub const REQUEST_BYTES_MAX: usize = 1024;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Request {
    /// 1: logs, 2: events, 3: the job of this name, 4: all jobs, 5: whether the
    /// reader can be reached, 6: how the replicas are that the node holds, and what can be called of this
    /// workload, 7: what is in its zone, 8: what is in the others, 9: how far the migration of this
    /// workload's store is, 10: the node's links, 11: its report on the drain of `node`, 12: the failing providers of this
    /// workload, 13: those of all. Others are refused.
    #[n(0)]
    pub what: u8,
    #[n(1)]
    pub workload: WorkloadName,
    #[n(2)]
    pub follow: bool,
    #[n(3)]
    pub node: Option<NodeId>,
}

/// Asks what one head answers.
pub async fn question(
    net: &Net,
    node: NodeId,
    what: u8,
    workload: Option<&WorkloadName>,
) -> io::Result<RecvStream> {
    let workload =
        workload.map_or_else(|| "all".parse(), |name| Ok(name.clone())).map_err(io::Error::other)?;
    open(net, node, &Request { what, workload, follow: false, node: None }).await
}

pub async fn open(net: &Net, node: NodeId, request: &Request) -> io::Result<RecvStream> {
    let (mut send, recv) = net.open(node, StreamKind::Admin).await.map_err(io::Error::other)?;
    let head = frame::head_bytes(request, REQUEST_BYTES_MAX);
    send.write_all(&head.ok_or_else(|| io::Error::other("the question is too long"))?).await?;
    send.finish()?;
    Ok(recv)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_request_has_the_bytes_that_it_always_had() {
        let request = Request { what: 2, workload: "hello".parse().unwrap(), follow: true, node: None };
        let bytes = frame::head_bytes(&request, REQUEST_BYTES_MAX).unwrap();
        assert_eq!(data_encoding::HEXLOWER.encode(&bytes), "0000000ca30002016568656c6c6f02f5");
    }
}
