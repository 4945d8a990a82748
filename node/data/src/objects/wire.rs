//! Wire protocol for transferring objects between nodes. Each stream carries one request and its response.

use crate::files::{Place, chunk_hashes_len};
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_core::object::OBJECT_BYTES_MAX;
use orbweave_ingress::frame;
use orbweave_model::{Hash, NodeId, UploadId};
use orbweave_net::{Net, RecvStream, SendStream, StreamKind};
use std::io;
use std::time::Duration;
use tokio::time::timeout;

/// Maximum size of an encoded object request. The limit is small because a request contains only names and
/// numbers.
pub const REQUEST_BYTES_MAX: usize = 4 * 1024;
/// Maximum size of an encoded response, which may contain the chunk hashes of a whole object.
pub const RESPONSE_BYTES_MAX: usize = chunk_hashes_len(OBJECT_BYTES_MAX) as usize + 1024;
/// Time after which a transfer is aborted if the peer makes no progress. Some round trips are added.
pub const TRANSFER_STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Error message with which a node reports that it lacks an upload. Released versions send this exact text.
pub const UPLOAD_NOT_FOUND_MESSAGE: &str = "it is not here";
/// Stream priority of object transfers. It is lower than the priority of calls on the same link.
const OBJECT_STREAM_PRIORITY: i32 = -1;

/// A request to another node to store, fetch or check for one upload of an object.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Request {
    /// The container to which the upload belongs.
    #[n(0)]
    pub place: Place,
    /// The ID of the upload that the request concerns.
    #[n(1)]
    pub upload: UploadId,
    /// The requested operation.
    #[n(2)]
    pub ask: RequestKind,
}

/// The operation that a [`Request`] specifies.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum RequestKind {
    /// Stores the request body as an upload for the object with the given name.
    #[n(0)]
    PutUpload(#[n(0)] String),
    /// Fetches the chunks from the first index (inclusive) to the second (exclusive). The chunks follow the
    /// response header.
    #[n(1)]
    GetChunks(#[n(0)] u64, #[n(1)] u64),
    /// Checks whether the node has the complete upload.
    #[n(2)]
    HasUpload,
}

/// The response to a [`Request`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub struct Answer {
    /// The error message, if the request failed.
    #[n(0)]
    pub failure: Option<String>,
    /// For `PutUpload`: the hash of the upload that was persisted.
    #[n(1)]
    pub hash: Option<Hash>,
    /// For `GetChunks`: the concatenated hashes of all chunks.
    #[n(2)]
    pub hashes: Option<ByteVec>,
}

impl Answer {
    /// Creates an error response.
    pub fn failure(reason: impl Into<String>) -> Self {
        Self { failure: Some(reason.into()), ..Self::default() }
    }
}

/// Opens a stream to `node` and sends a request.
pub async fn send_request(
    net: &Net,
    node: NodeId,
    request: &Request,
) -> io::Result<(SendStream, RecvStream)> {
    let (mut send, recv) = timeout(TRANSFER_STALL_TIMEOUT, net.open(node, StreamKind::Object))
        .await?
        .map_err(io::Error::other)?;
    send.set_priority(OBJECT_STREAM_PRIORITY);
    write_header(&mut send, request, REQUEST_BYTES_MAX).await?;
    Ok((send, recv))
}

/// Returns whether `node` confirms that it has an upload.
pub async fn node_has_upload(net: &Net, node: NodeId, place: &Place, upload: UploadId) -> bool {
    let exchange = async {
        let (_, mut recv) =
            send_request(net, node, &Request { place: place.clone(), upload, ask: RequestKind::HasUpload })
                .await?;
        let mut recv = recv.unless_stalled(TRANSFER_STALL_TIMEOUT);
        frame::read_sole_head::<Answer, _>("an object response", &mut recv, RESPONSE_BYTES_MAX).await
    };
    matches!(exchange.await, Ok(Answer { failure: None, .. }))
}

/// Writes the header of a request or response.
pub async fn write_header<T: Encode<()>>(send: &mut SendStream, head: &T, max: usize) -> io::Result<()> {
    let bytes = frame::head_bytes(head, max).ok_or_else(|| io::Error::other("the header is too long"))?;
    send.write_unless_stalled(bytes.into(), TRANSFER_STALL_TIMEOUT).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use data_encoding::HEXLOWER;
    use orbweave_model::{Wall, wire};

    /// Pins the encoding, because nodes of other versions must be able to decode it.
    #[test]
    fn request_and_response_encoding_is_stable() {
        let request = |kind| Request {
            place: Place { workload: "shop".parse().unwrap(), container: "images".into(), since: Wall(9) },
            upload: UploadId([7; 16]),
            ask: kind,
        };
        let place = "a3006473686f700166696d616765730209";
        let upload = "07".repeat(16);
        for (kind, bytes) in [
            (RequestKind::PutUpload("a.jpg".into()), "82008165612e6a7067"),
            (RequestKind::GetChunks(1, 3), "8201820103"),
            (RequestKind::HasUpload, "820280"),
        ] {
            let request = request(kind);
            let encoded = wire::encode(&request);
            assert_eq!(HEXLOWER.encode(&encoded), format!("a300{place}0150{upload}02{bytes}"));
            assert_eq!(wire::decode_open("a request", &encoded, REQUEST_BYTES_MAX), Ok(request));
        }
        let response = Answer { failure: None, hash: Some(Hash([8; 32])), hashes: Some(vec![1, 2].into()) };
        let bytes = format!("a2015820{}02420102", "08".repeat(32));
        assert_eq!(HEXLOWER.encode(&wire::encode(&response)), bytes);
        assert_eq!(HEXLOWER.encode(&wire::encode(&Answer::failure("no"))), "a100626e6f");
    }
}
