//! Golden tests for the encoding of handshake messages and invocation streams.
//!
//! A change here is a protocol change: nodes of the previous version must still be able to decode it.
//! `UPDATE_GOLDEN=1` regenerates the files.

use minicbor::{Decode, Encode};
use orbweave_golden::pinned;
use orbweave_model::{MeshId, NodeId, wire};
use orbweave_node::api::handshake::{Hello, JoinRequest, JoinResponse, mesh_of_hello};
use orbweave_node::doctor::pairs::NodeLinkReport;
use orbweave_node::ingress::frame::{
    HEAD_BYTES_MAX, Header, INVOKE_BYTES_MAX, InvokeAnswer, InvokeHead, RequestHead, ResponseHead,
    WireFailure, abort_body, close_body, head_bytes, read_chunk, read_head, write_chunk,
};
use orbweave_node::state_dir::admission_grants::AdmissionGrants;
use std::fmt::Debug;

fn hello() -> Hello {
    Hello { protocol: 1, mesh: MeshId([3; 32]), certificate: b"a certificate".to_vec(), now: None }
}

#[test]
fn handshake_messages_keep_their_encoding() {
    let golden = pinned!("hello", &hello().encode());
    assert_eq!(Hello::decode(&golden), Ok(hello()));
    assert_eq!(mesh_of_hello(&golden), Ok(MeshId([3; 32])));

    let request = JoinRequest::with_token([5; 32], "edge-1");
    assert!(JoinRequest::decode(&pinned!("join-request", &request.encode())) == Ok(request));
    let request = JoinRequest::renewal(b"an old certificate".to_vec());
    assert!(JoinRequest::decode(&pinned!("join-request-renewal", &request.encode())) == Ok(request));

    let response = JoinResponse {
        genesis: b"genesis".to_vec(),
        certificate: b"certificate".to_vec(),
        documents: vec![b"one".to_vec().into(), b"two".to_vec().into()],
    };
    assert_eq!(JoinResponse::decode(&pinned!("join-response", &response.encode())), Ok(response.clone()));
    assert_eq!(AdmissionGrants::decode(&response.encode()), AdmissionGrants::default());

    let grants = AdmissionGrants::decode(b"\xa1\x03\x81\x46record");
    let golden = pinned!("join-response-grants", &grants.clone().encode_with(response.clone()));
    assert_eq!(JoinResponse::decode(&golden), Ok(response));
    assert_eq!(AdmissionGrants::decode(&golden), grants);
}

#[test]
fn a_list_of_links_keeps_its_encoding() {
    let list = NodeLinkReport { is_relay: true, linked_peers: [NodeId([1; 32]), NodeId([2; 32])].into() };
    let golden = pinned!("link-list", &wire::encode(&list));
    assert_eq!(wire::decode_open("a list of links", &golden, golden.len()), Ok(list));
}

#[test]
fn hello_of_a_later_version_is_decoded_without_its_unknown_fields() {
    #[derive(Encode)]
    #[cbor(map)]
    struct FutureHello {
        #[n(0)]
        protocol: u32,
        #[n(1)]
        mesh: MeshId,
        #[n(2)]
        #[cbor(with = "minicbor::bytes")]
        certificate: Vec<u8>,
        #[n(40)]
        features: Vec<String>,
    }
    let later = FutureHello {
        protocol: 1,
        mesh: MeshId([3; 32]),
        certificate: b"a certificate".to_vec(),
        features: vec!["relay".to_owned()],
    };
    assert_eq!(Hello::decode(&wire::encode(&later)), Ok(hello()));
}

async fn assert_frame_encoding<T>(name: &str, head: T, max: usize)
where
    T: Encode<()> + for<'b> Decode<'b, ()> + PartialEq + Debug,
{
    let golden = pinned!(name, &head_bytes(&head, max).unwrap());
    assert_eq!(read_head::<T, _>("a head", &mut &golden[..], max).await.unwrap(), head, "{name}");
    for position in 0..golden.len() {
        let mut flipped = golden.clone();
        flipped[position] ^= 1;
        // Decoding may succeed or fail, but must not panic.
        let _ = read_head::<T, _>("a head", &mut &flipped[..], max).await;
    }
}

#[tokio::test]
async fn request_and_call_frames_keep_their_encoding() {
    let headers = vec![
        Header { name: "content-type".to_owned(), value: b"text/plain".to_vec() },
        Header { name: "x-odd".to_owned(), value: vec![0xff, 0x00] },
    ];
    let request = RequestHead {
        workload: "hello".parse().unwrap(),
        method: "POST".to_owned(),
        target: "/a?b=c".to_owned(),
        authority: "hello.mesh".to_owned(),
        headers: headers.clone(),
        deadline_ms: 1_500,
        body_bytes: Some(3),
        relays: None,
        https: None,
    };
    assert_frame_encoding("http-request", request.clone(), HEAD_BYTES_MAX).await;
    assert_frame_encoding("http-request-open", RequestHead { body_bytes: None, ..request }, HEAD_BYTES_MAX)
        .await;
    let response = ResponseHead { status: Some(200), headers: Some(headers), failure: None };
    assert_frame_encoding("http-response", response, HEAD_BYTES_MAX).await;
    let failure = Some(WireFailure { code: 3, text: "no answer within 1.5s".to_owned() });
    assert_frame_encoding(
        "http-failure",
        ResponseHead { failure: failure.clone(), ..ResponseHead::default() },
        HEAD_BYTES_MAX,
    )
    .await;

    let call = InvokeHead {
        workload: "greeter".parse().unwrap(),
        function: "greeter.greet".to_owned(),
        deadline_ms: 10_000,
        wave: Some("\"Ada\"".to_owned()),
        encoded: None,
        relays: None,
    };
    assert_frame_encoding("invoke-wave", call.clone(), INVOKE_BYTES_MAX).await;
    let encoded = InvokeHead { wave: None, encoded: Some(b"\x03Ada".to_vec().into()), ..call };
    assert_frame_encoding("invoke-encoded", encoded, INVOKE_BYTES_MAX).await;
    let result = InvokeAnswer { wave: Some("\"Hello\"".to_owned()), ..InvokeAnswer::default() };
    assert_frame_encoding("invoke-result", result, INVOKE_BYTES_MAX).await;
    assert_frame_encoding(
        "invoke-failure",
        InvokeAnswer { failure, ..InvokeAnswer::default() },
        INVOKE_BYTES_MAX,
    )
    .await;
}

#[tokio::test]
async fn a_body_keeps_its_encoding() {
    let mut bytes = Vec::new();
    write_chunk(&mut bytes, b"first").await.unwrap();
    write_chunk(&mut bytes, b"second").await.unwrap();
    close_body(&mut bytes, true).await.unwrap();
    let golden = pinned!("http-body", &bytes);
    let mut read = &golden[..];
    let mut chunks = Vec::new();
    while let Some(chunk) = read_chunk(&mut read).await.unwrap() {
        chunks.push(chunk);
    }
    assert_eq!(chunks, [&b"first"[..], b"second"]);
    let mut aborted = Vec::new();
    close_body(&mut aborted, false).await.unwrap();
    assert!(read_chunk(&mut &pinned!("http-body-aborted", &aborted)[..]).await.is_err());
    let mut aborted = Vec::new();
    abort_body(&mut aborted, &WireFailure { code: 4, text: "it trapped".to_owned() }).await.unwrap();
    let error = read_chunk(&mut &pinned!("http-body-aborted-why", &aborted)[..]).await.unwrap_err();
    assert_eq!(error.to_string(), "the sender could not finish the body: it trapped");
}
