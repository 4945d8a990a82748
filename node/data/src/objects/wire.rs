//! What nodes say to one another about the bytes of objects, a stream each: a request, and its answer.

use crate::files::{Place, hashes_bytes};
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_core::object::OBJECT_BYTES_MAX;
use orbweave_ingress::frame;
use orbweave_model::{Hash, NodeId, UploadId};
use orbweave_net::{Net, RecvStream, SendStream, StreamKind};
use std::io;
use std::time::Duration;
use tokio::time::timeout;

/// A request: names and numbers.
pub const REQUEST_BYTES_MAX: usize = 4 * 1024;
/// An answer has the hashes of a whole object at most.
pub const ANSWER_BYTES_MAX: usize = hashes_bytes(OBJECT_BYTES_MAX) as usize + 1024;
/// Who takes or sends nothing for so long is given up.
pub const STALL: Duration = Duration::from_secs(10);
/// The failure with which a node reports that it lacks an upload. Released nodes send this text.
pub const NOT_HERE: &str = "it is not here";
/// Bytes of objects yield to calls on the same link.
const PRIORITY: i32 = -1;

/// What is asked of an upload.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Request {
    /// The container.
    #[n(0)]
    pub place: Place,
    /// The upload.
    #[n(1)]
    pub upload: UploadId,
    /// What.
    #[n(2)]
    pub ask: Ask,
}

/// What is asked.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Ask {
    /// Keep what follows as a body: it is for the object of this name.
    #[n(0)]
    Keep(#[n(0)] String),
    /// Give the pieces from this one on, before that one. They follow the answer.
    #[n(1)]
    Give(#[n(0)] u64, #[n(1)] u64),
    /// Have you all of it?
    #[n(2)]
    Have,
}

/// The answer.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub struct Answer {
    /// Why not.
    #[n(0)]
    pub failure: Option<String>,
    /// To `Keep`: what is on the disk now.
    #[n(1)]
    pub hash: Option<Hash>,
    /// To `Give`: the hashes of all pieces, one behind the other.
    #[n(2)]
    pub hashes: Option<ByteVec>,
}

impl Answer {
    /// Why not.
    pub fn failure(why: impl Into<String>) -> Self {
        Self { failure: Some(why.into()), ..Self::default() }
    }
}

/// Asks a node.
pub async fn ask(net: &Net, node: NodeId, request: &Request) -> io::Result<(SendStream, RecvStream)> {
    let (mut send, recv) = net.open(node, StreamKind::Object).await.map_err(io::Error::other)?;
    send.set_priority(PRIORITY);
    write_head(&mut send, request, REQUEST_BYTES_MAX).await?;
    Ok((send, recv))
}

/// Whether a node confirms that it has an upload.
pub async fn has(net: &Net, node: NodeId, place: &Place, upload: UploadId) -> bool {
    let asking = async {
        let (_, mut recv) = ask(net, node, &Request { place: place.clone(), upload, ask: Ask::Have }).await?;
        frame::read_sole_head::<Answer, _>("an answer about an object", &mut recv, ANSWER_BYTES_MAX).await
    };
    matches!(timeout(STALL, asking).await, Ok(Ok(Answer { failure: None, .. })))
}

/// Writes a request or an answer.
pub async fn write_head<T: Encode<()>>(send: &mut SendStream, head: &T, max: usize) -> io::Result<()> {
    let bytes = frame::head_bytes(head, max).ok_or_else(|| io::Error::other("it is too long"))?;
    timeout(STALL, send.write_all(&bytes)).await?
}

#[cfg(test)]
mod tests {
    use super::*;
    use data_encoding::HEXLOWER;
    use orbweave_model::{Wall, wire};

    /// Pinned: nodes of other versions read it.
    #[test]
    fn requests_and_answers_have_the_bytes_that_they_always_had() {
        let request = |ask| Request {
            place: Place { workload: "shop".parse().unwrap(), container: "images".into(), since: Wall(9) },
            upload: UploadId([7; 16]),
            ask,
        };
        let place = "a3006473686f700166696d616765730209";
        let upload = "07".repeat(16);
        for (ask, bytes) in [
            (Ask::Keep("a.jpg".into()), "82008165612e6a7067"),
            (Ask::Give(1, 3), "8201820103"),
            (Ask::Have, "820280"),
        ] {
            let request = request(ask);
            let encoded = wire::encode(&request);
            assert_eq!(HEXLOWER.encode(&encoded), format!("a300{place}0150{upload}02{bytes}"));
            assert_eq!(wire::decode_open("a request", &encoded, REQUEST_BYTES_MAX), Ok(request));
        }
        let answer = Answer { failure: None, hash: Some(Hash([8; 32])), hashes: Some(vec![1, 2].into()) };
        let bytes = format!("a2015820{}02420102", "08".repeat(32));
        assert_eq!(HEXLOWER.encode(&wire::encode(&answer)), bytes);
        assert_eq!(HEXLOWER.encode(&wire::encode(&Answer::failure("no"))), "a100626e6f");
    }
}
