//! Tests of responses that fail midway, never end, or are sent before the request body is read.

use super::fake_mesh::{Behavior, DEADLINE, RESPONDS, new_mesh, node};
use super::{ATTEMPTS_HEADER, request, send_request, start_listener, wait_until};
use crate::server::handle_validated_request;
use http::StatusCode;
use http_body_util::BodyExt;
use orbweave_model::limit::BODY_BYTES_MAX;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

#[tokio::test]
async fn a_trap_in_the_response_body_aborts_the_response_without_a_retry() {
    for idempotent in [true, false] {
        for local in [true, false] {
            let ingress = new_mesh(idempotent, &[Behavior::TrapsInBody, Behavior::TrapsInBody]);
            if local {
                ingress.mesh.set_behavior(0, Behavior::TrapsInBody);
                ingress.mesh.set_routes(idempotent, &[0]);
            }
            let mut response = handle_validated_request(&ingress, request("image")).await;
            assert_eq!(response.status(), StatusCode::OK);
            assert_eq!(response.headers()[ATTEMPTS_HEADER], "1");
            let first = response.body_mut().frame().await.unwrap().unwrap();
            assert_eq!(first.into_data().unwrap(), "first");
            let broken = response.body_mut().frame().await.unwrap().unwrap_err().to_string();
            assert!(broken.contains("unreachable code"), "{broken}");
            assert_eq!(
                ingress.mesh.handled_by.lock().unwrap().len(),
                1,
                "idempotent {idempotent}, local {local}"
            );
        }
    }
}

#[tokio::test]
async fn an_endless_response_is_streamed() {
    for (content_type, limit_ms) in [("text/event-stream; charset=utf-8", 200), ("text/plain", 1_000)] {
        let ingress = new_mesh(true, &[Behavior::Streams(content_type)]);
        let started = Instant::now();
        let mut response = handle_validated_request(&ingress, request("image")).await;
        let first = response.body_mut().frame().await.unwrap().unwrap();
        assert_eq!(first.into_data().unwrap(), "first");
        assert!(
            started.elapsed() < Duration::from_millis(limit_ms),
            "{content_type}: {:?}",
            started.elapsed()
        );
        // The deadline applies only to the start of the response.
        let more = timeout(DEADLINE + Duration::from_millis(500), response.body_mut().frame()).await;
        assert!(more.is_err(), "{content_type}: {more:?}");
    }
}

#[tokio::test]
async fn no_retry_follows_a_trap_even_if_the_first_attempt_is_lost() {
    let ingress = new_mesh(true, &[Behavior::Frozen, Behavior::Traps]);
    ingress.traffic.avoid_node(node(2), DEADLINE);
    let request_task = tokio::spawn({
        let ingress = ingress.clone();
        async move { send_request(&ingress).await }
    });
    // The second replica gets a hedged request because the first is slow.
    wait_until(|| ingress.mesh.handled_by.lock().unwrap().len() == 1).await;
    wait_until(|| ingress.traffic.in_flight().len() == 1).await;
    ingress.mesh.set_behavior(3, RESPONDS);
    ingress.mesh.set_routes(true, &[3]);
    assert_eq!(request_task.await.unwrap().status(), StatusCode::GATEWAY_TIMEOUT);
    assert_eq!(*ingress.mesh.handled_by.lock().unwrap(), [node(2)]);
}

/// Uploads `bytes` bytes with `Expect: 100-continue`, optionally waiting for `100 Continue`, and returns the
/// raw response.
async fn upload_with_expect(idempotent: bool, waits_for_continue: bool, bytes: usize) -> String {
    let ingress = new_mesh(idempotent, &[RESPONDS]);
    let mut socket = TcpStream::connect(start_listener(&ingress, DEADLINE).await).await.unwrap();
    let head = "PUT / HTTP/1.1\r\nHost: hello.mesh\r\nTransfer-Encoding: chunked\r\n\
                Expect: 100-continue\r\nConnection: close\r\n\r\n";
    socket.write_all(head.as_bytes()).await.unwrap();
    if waits_for_continue {
        let mut interim_response = [0; 25];
        socket.read_exact(&mut interim_response).await.unwrap();
        assert_eq!(interim_response, *b"HTTP/1.1 100 Continue\r\n\r\n");
    }
    let chunk = [b"10000\r\n", &[b'x'; 65_536][..], b"\r\n"].concat();
    for _ in 0..bytes.div_ceil(65_536) {
        socket.write_all(&chunk).await.expect("the server should keep reading");
    }
    socket.write_all(b"0\r\n\r\n").await.expect("the server should keep reading");
    let mut received = String::new();
    socket.read_to_string(&mut received).await.expect("the connection should close normally");
    received
}

#[tokio::test]
async fn a_client_that_uploads_too_much_after_100_continue_still_receives_the_error() {
    for idempotent in [true, false] {
        for waits_for_continue in [true, false] {
            let received =
                upload_with_expect(idempotent, waits_for_continue, BODY_BYTES_MAX + 40_000_000).await;
            assert!(
                received.contains("HTTP/1.1 413 "),
                "idempotent {idempotent}, waits {waits_for_continue}: {received}"
            );
        }
    }
}
