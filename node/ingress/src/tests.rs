//! Tests of the ingress with fake nodes that fail, hang, reject requests or drop connections.

mod fake_mesh;
mod http2;
mod remote_zones;
mod responses;

use super::body::{self, IngressBody};
use super::failure::CallFailure;
use super::invoke::{self, Values};
use super::listener::{self, Door};
use super::server::{ATTEMPTS_HEADER, ERROR_HEADER, REPLICA_HEADER, handle_validated_request};
use super::traffic::in_flight_key;
use fake_mesh::{Behavior, DEADLINE, FakeNode, RESPONDS, new_mesh, node};
use http::{Request, Response, StatusCode};
use http_body_util::BodyExt;
use orbweave_model::limit;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::Instant;

fn request(body: impl Into<bytes::Bytes>) -> Request<IngressBody> {
    Request::post("/path?q=1").header("host", "Hello.mesh:8080").body(body::full(body)).unwrap()
}

async fn send_request(ingress: &FakeNode) -> Response<String> {
    collect_response(handle_validated_request(ingress, request("image")).await).await
}

async fn collect_response(response: Response<IngressBody>) -> Response<String> {
    let (parts, body) = response.into_parts();
    let bytes = body.collect().await.unwrap().to_bytes();
    Response::from_parts(parts, String::from_utf8(bytes.to_vec()).unwrap())
}

/// Waits until a condition holds, and panics after `DEADLINE`.
async fn wait_until(condition: impl Fn() -> bool) {
    let waiting = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(DEADLINE, waiting).await.expect("timed out waiting for the condition");
}

fn header<'r>(response: &'r Response<String>, name: &str) -> &'r str {
    response.headers().get(name).map_or("", |value| value.to_str().unwrap())
}

#[tokio::test]
async fn any_node_serves_requests_for_a_service_on_another_node() {
    let ingress = new_mesh(true, &[RESPONDS]);
    let response = send_request(&ingress).await;
    assert_eq!(response.status(), StatusCode::OK);
    assert_eq!(response.body(), "POST http://Hello.mesh:8080/path?q=1 image");
    assert_eq!(header(&response, REPLICA_HEADER), "0101010101/1");
    assert_eq!(header(&response, ATTEMPTS_HEADER), "1");
    assert_eq!(header(&response, "x-guest"), "yes");
    assert_eq!(header(&response, "connection"), "", "hop-by-hop headers are removed");
}

#[tokio::test]
async fn a_local_service_is_called_in_process() {
    let ingress = new_mesh(true, &[]);
    ingress.mesh.set_behavior(0, RESPONDS);
    ingress.mesh.set_routes(true, &[0]);
    let response = send_request(&ingress).await;
    assert_eq!(response.status(), StatusCode::OK);
    assert_eq!(header(&response, REPLICA_HEADER), "0000000000/0");
}

#[tokio::test]
async fn an_idempotent_request_is_retried_when_a_replica_is_dead_absent_or_disconnects() {
    for behavior in [Behavior::Dead, Behavior::Absent, Behavior::Disconnects] {
        let ingress = new_mesh(true, &[behavior, RESPONDS]);
        let mut retried = 0;
        for _ in 0..30 {
            let response = send_request(&ingress).await;
            assert_eq!(response.status(), StatusCode::OK, "{behavior:?}: {}", response.body());
            assert!(response.body().ends_with("image"), "{behavior:?}: {}", response.body());
            assert_eq!(header(&response, REPLICA_HEADER), "0202020202/2");
            retried += u64::from(header(&response, ATTEMPTS_HEADER) == "2");
        }
        assert!(
            (1..10).contains(&retried),
            "{behavior:?}: the node should be avoided for a while, but {retried} requests were retried"
        );
        assert_eq!(ingress.traffic.counters().retries, retried);
        assert_eq!(ingress.traffic.counters().errors, 0);
        assert!(
            !ingress.traffic.to_status().contains_key(&in_flight_key(node(1))),
            "no requests remain in flight"
        );
    }
}

#[tokio::test]
async fn a_frozen_replica_fails_no_idempotent_request_and_is_avoided() {
    let ingress = new_mesh(true, &[Behavior::Frozen, RESPONDS, RESPONDS]);
    for _ in 0..40 {
        let started = Instant::now();
        let response = send_request(&ingress).await;
        assert_eq!(response.status(), StatusCode::OK);
        assert!(started.elapsed() < DEADLINE, "{:?}", started.elapsed());
    }
    let counters = ingress.traffic.counters();
    assert!((1..10).contains(&counters.hedges), "{counters:?}");
    assert_eq!(counters.errors, 0);
}

#[tokio::test]
async fn a_request_is_retried_when_its_node_is_removed_from_the_routes() {
    let ingress = new_mesh(true, &[Behavior::Frozen]);
    let started = Instant::now();
    let request_task = tokio::spawn({
        let ingress = ingress.clone();
        async move { send_request(&ingress).await }
    });
    wait_until(|| ingress.mesh.hung_count() == 1).await;
    ingress.mesh.set_behavior(2, RESPONDS);
    ingress.mesh.set_routes(true, &[2]);
    let response = request_task.await.unwrap();
    assert_eq!(header(&response, REPLICA_HEADER), "0202020202/2");
    assert_eq!(header(&response, ATTEMPTS_HEADER), "2");
    assert_eq!(
        ingress.traffic.counters().hedges,
        0,
        "the retry should not be a hedge: {:?}",
        started.elapsed()
    );
}

#[tokio::test]
async fn an_idempotent_request_waits_for_the_replacement_of_the_only_replica() {
    let ingress = new_mesh(true, &[Behavior::Disconnects]);
    let request_task = tokio::spawn({
        let ingress = ingress.clone();
        async move { send_request(&ingress).await }
    });
    wait_until(|| ingress.mesh.disconnect_count() == 1).await;
    ingress.mesh.set_routes(true, &[]);
    wait_until(|| ingress.traffic.in_flight().is_empty()).await;
    ingress.mesh.set_behavior(2, RESPONDS);
    ingress.mesh.set_routes(true, &[2]);
    let response = request_task.await.unwrap();
    assert_eq!(response.status(), StatusCode::OK, "{}", response.body());
    assert_eq!(header(&response, REPLICA_HEADER), "0202020202/2");
}

#[tokio::test]
async fn the_last_failure_is_returned_if_no_replacement_starts_in_time() {
    let ingress = new_mesh(true, &[Behavior::Disconnects]);
    let started = Instant::now();
    let request_task = tokio::spawn({
        let ingress = ingress.clone();
        async move { send_request(&ingress).await }
    });
    wait_until(|| ingress.mesh.disconnect_count() == 1).await;
    ingress.mesh.set_routes(true, &[]);
    let response = request_task.await.unwrap();
    assert!(
        started.elapsed() >= DEADLINE,
        "the request should wait for a replacement: {:?}",
        started.elapsed()
    );
    assert_eq!(response.status(), StatusCode::BAD_GATEWAY, "{}", response.body());
    assert_eq!(header(&response, ERROR_HEADER), "indeterminate");
    assert_eq!(header(&response, ATTEMPTS_HEADER), "1");
}

#[tokio::test]
async fn a_request_that_may_have_had_effects_is_not_retried() {
    let ingress = new_mesh(false, &[Behavior::Traps, Behavior::Traps]);
    let response = send_request(&ingress).await;
    assert_eq!(response.status(), StatusCode::BAD_GATEWAY);
    assert_eq!(header(&response, ERROR_HEADER), "trapped");
    assert_eq!(ingress.mesh.handled_by.lock().unwrap().len(), 1);

    let ingress = new_mesh(false, &[Behavior::Frozen, RESPONDS]);
    ingress.traffic.avoid_node(node(2), DEADLINE);
    let response = send_request(&ingress).await;
    assert_eq!(response.status(), StatusCode::GATEWAY_TIMEOUT);
    assert_eq!(ingress.mesh.handled_by.lock().unwrap().len(), 0);
}

#[tokio::test]
async fn a_non_idempotent_request_fails_as_indeterminate_when_its_node_is_declared_down() {
    let ingress = new_mesh(false, &[Behavior::Frozen, RESPONDS]);
    ingress.traffic.avoid_node(node(2), DEADLINE);
    let request_task = tokio::spawn({
        let ingress = ingress.clone();
        async move { send_request(&ingress).await }
    });
    wait_until(|| ingress.mesh.hung_count() == 1).await;
    ingress.mesh.declare_down(&[2]);
    ingress.mesh.declare_down(&[1]);
    let response = request_task.await.unwrap();
    assert_eq!(response.status(), StatusCode::BAD_GATEWAY, "{}", response.body());
    assert_eq!(header(&response, ERROR_HEADER), "indeterminate");
    assert_eq!(header(&response, ATTEMPTS_HEADER), "1");
    assert!(response.body().contains("it may already have been executed"), "{}", response.body());
    assert_eq!(ingress.mesh.handled_by.lock().unwrap().len(), 0, "no other replica received the request");
}

#[tokio::test]
async fn a_call_fails_without_a_retry_when_its_node_is_declared_down() {
    let ingress = new_mesh(false, &[Behavior::Frozen, RESPONDS]);
    ingress.traffic.avoid_node(node(2), DEADLINE);
    let calling = tokio::spawn({
        let ingress = ingress.clone();
        let echo = Values::Wave("\"hi\"".to_owned());
        async move { invoke::call(&ingress, &"hello".parse().unwrap(), "echo", &echo, DEADLINE).await }
    });
    wait_until(|| ingress.mesh.hung_count() == 1).await;
    ingress.mesh.declare_down(&[1]);
    let failure = calling.await.unwrap().unwrap_err();
    assert_eq!(failure, CallFailure::Broken { node: node(1), why: "the node was declared down".to_owned() });
    assert_eq!(ingress.mesh.handled_by.lock().unwrap().len(), 0, "no other replica received the call");
}

#[tokio::test]
async fn a_draining_node_completes_a_non_idempotent_request() {
    let ingress = new_mesh(false, &[Behavior::Responds(Duration::from_millis(50))]);
    let request_task = tokio::spawn({
        let ingress = ingress.clone();
        async move { send_request(&ingress).await }
    });
    wait_until(|| ingress.mesh.handled_by.lock().unwrap().len() == 1).await;
    ingress.mesh.set_routes(false, &[]);
    assert_eq!(request_task.await.unwrap().status(), StatusCode::OK);
}

#[tokio::test]
async fn a_response_body_fails_when_its_node_is_declared_down() {
    let ingress = new_mesh(false, &[Behavior::Stalls]);
    let response = handle_validated_request(&ingress, request("image")).await;
    assert_eq!(response.status(), StatusCode::OK);
    wait_until(|| ingress.mesh.hung_count() == 1).await;
    ingress.mesh.declare_down(&[1]);
    let broken = response.into_body().collect().await.unwrap_err().to_string();
    assert_eq!(broken, "the node was declared down");
}

#[tokio::test]
async fn a_request_that_cannot_have_had_effects_is_retried() {
    let ingress = new_mesh(false, &[Behavior::Dead, RESPONDS]);
    for _ in 0..10 {
        assert_eq!(send_request(&ingress).await.status(), StatusCode::OK);
    }
}

#[tokio::test]
async fn without_a_live_replica_the_response_is_503_with_retry_after() {
    for (idempotent, behaviors) in
        [(true, &[][..]), (false, &[]), (true, &[Behavior::Dead]), (false, &[Behavior::Dead])]
    {
        let ingress = new_mesh(idempotent, behaviors);
        let started = Instant::now();
        let response = send_request(&ingress).await;
        assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(header(&response, "retry-after"), "1");
        assert!(started.elapsed() < DEADLINE);
        assert_eq!(ingress.traffic.counters().errors, 1);
    }
}

#[tokio::test]
async fn the_deadline_is_enforced_when_every_replica_hangs() {
    let ingress = new_mesh(true, &[Behavior::Frozen, Behavior::Frozen]);
    let started = Instant::now();
    let response = send_request(&ingress).await;
    assert_eq!(response.status(), StatusCode::GATEWAY_TIMEOUT);
    assert_eq!(header(&response, ERROR_HEADER), "deadline-exceeded");
    assert!(started.elapsed() >= DEADLINE);
}

#[tokio::test]
async fn an_unknown_host_gets_a_404_that_explains_routing() {
    let ingress = new_mesh(true, &[RESPONDS]);
    let request = Request::get("/").header("host", "other").body(body::full("")).unwrap();
    let response = collect_response(handle_validated_request(&ingress, request).await).await;
    assert_eq!(response.status(), StatusCode::NOT_FOUND);
    assert!(response.body().contains("Host header"), "{}", response.body());
}

#[tokio::test]
async fn oversized_bodies_and_requests_over_capacity_are_rejected() {
    let ingress = new_mesh(true, &[RESPONDS]);
    let response = handle_validated_request(&ingress, request(vec![0; limit::BODY_BYTES_MAX + 1])).await;
    assert_eq!(response.status(), StatusCode::PAYLOAD_TOO_LARGE);
    drop(response);
    let permits = &ingress.traffic.client_request_permits;
    let _of_neighbour: Vec<_> =
        (0..).map_while(|client| permits.try_acquire("default", "other", client)).collect();
    assert_eq!(send_request(&ingress).await.status(), StatusCode::OK);
    let _rest: Vec<_> = (0..).map_while(|n| permits.try_acquire(&format!("other-{n}"), "other", 0)).collect();
    assert_eq!(send_request(&ingress).await.status(), StatusCode::SERVICE_UNAVAILABLE);
}

#[tokio::test]
async fn a_replica_that_keeps_failing_is_ejected_while_another_works() {
    for idempotent in [true, false] {
        let ingress = new_mesh(idempotent, &[Behavior::Traps, RESPONDS]);
        let mut failures = 0;
        for _ in 0..100 {
            failures += u32::from(send_request(&ingress).await.status() != StatusCode::OK);
        }
        assert_eq!(failures, 10);
        let routes = crate::mesh::Mesh::routes(&ingress);
        assert_eq!(ingress.traffic.ejected_replicas(&routes), [("hello".parse().unwrap(), node(1))]);
    }
}

#[tokio::test]
async fn a_large_body_is_transferred_intact_in_both_directions() {
    for idempotent in [true, false] {
        let ingress = new_mesh(idempotent, &[RESPONDS]);
        let image = vec![b'x'; 6 * 1024 * 1024];
        let response = collect_response(handle_validated_request(&ingress, request(image)).await).await;
        assert_eq!(response.status(), StatusCode::OK);
        assert!(response.body().len() > 6 * 1024 * 1024);
    }
}

#[tokio::test]
async fn the_listener_serves_http_until_shutdown() {
    let ingress = new_mesh(true, &[RESPONDS]);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let serving = tokio::spawn(listener::serve(ingress, listener, Door::default(), async move {
        let _ = stopped.await;
    }));
    let mut socket = TcpStream::connect(address).await.unwrap();
    let request =
        b"POST /x HTTP/1.1\r\nHost: hello.mesh\r\nContent-Length: 3\r\nConnection: close\r\n\r\nabc";
    socket.write_all(request).await.unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");
    assert!(response.contains("orbweave-replica: 0101010101/1\r\n"), "{response}");
    assert!(response.ends_with("POST http://hello.mesh/x abc"), "{response}");
    stop.send(()).unwrap();
    tokio::time::timeout(DEADLINE, serving).await.unwrap().unwrap();
    assert!(TcpStream::connect(address).await.is_err());
}

#[tokio::test]
async fn the_listener_refuses_new_clients_while_requests_finish() {
    let ingress = new_mesh(false, &[Behavior::Frozen]);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, stop) = (listener.local_addr().unwrap(), tokio_util::sync::CancellationToken::new());
    let mut serving = Box::pin(listener::serve(ingress.clone(), listener, Door::default(), stop.cancelled()));
    let free = ingress.traffic.client_request_permits.available_permits();
    let mut socket = TcpStream::connect(address).await.unwrap();
    socket.write_all(b"GET / HTTP/1.1\r\nHost: hello.mesh\r\n\r\n").await.unwrap();
    tokio::select! {
        () = &mut serving => panic!("the listener stopped early"),
        () = wait_until(|| ingress.traffic.client_request_permits.available_permits() < free) => {}
    }
    // No other task runs from here on, so the request stays in flight.
    stop.cancel();
    assert!(futures::FutureExt::now_or_never(&mut serving).is_none());
    assert!(std::net::TcpStream::connect(address).is_err());
}

/// Starts a listener for the node with the given stall timeout, and returns its address.
async fn start_listener(ingress: &FakeNode, stall_time_max: Duration) -> std::net::SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let config = Door { stall_time_max, ..Door::default() };
    tokio::spawn(listener::serve(ingress.clone(), listener, config, std::future::pending()));
    address
}

#[tokio::test]
async fn a_client_that_uploads_too_much_without_expect_still_receives_the_error() {
    for (idempotent, host) in [(true, "hello.mesh"), (false, "hello.mesh"), (true, "nobody.mesh")] {
        let ingress = new_mesh(idempotent, &[RESPONDS]);
        let mut socket = TcpStream::connect(start_listener(&ingress, DEADLINE).await).await.unwrap();
        let length = limit::BODY_BYTES_MAX + 8 * 1024 * 1024;
        let head = format!("POST / HTTP/1.1\r\nHost: {host}\r\nContent-Length: {length}\r\n\r\n");
        // Send the whole body before reading the response, as a simple client does.
        socket.write_all(head.as_bytes()).await.unwrap();
        socket.write_all(&vec![7; length]).await.unwrap();
        socket.write_all(b"GET / HTTP/1.1\r\nHost: hello.mesh\r\nConnection: close\r\n\r\n").await.unwrap();
        let mut received = String::new();
        socket.read_to_string(&mut received).await.unwrap();
        let expected = if host == "hello.mesh" { "HTTP/1.1 413 " } else { "HTTP/1.1 404 " };
        assert!(received.starts_with(expected), "{received}");
        assert!(received.contains("HTTP/1.1 200 OK"), "the connection can be used again: {received}");
    }
}

#[tokio::test]
async fn a_client_that_reads_nothing_does_not_hold_its_request_for_ever() {
    let ingress = new_mesh(true, &[]);
    ingress.mesh.set_behavior(0, RESPONDS);
    ingress.mesh.set_routes(true, &[0]);
    let free = ingress.traffic.client_request_permits.available_permits();
    let address = start_listener(&ingress, Duration::from_millis(100)).await;
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(4096).unwrap();
    let mut socket = socket.connect(address).await.unwrap();
    let length = limit::BODY_BYTES_MAX;
    let head = format!("POST / HTTP/1.1\r\nHost: hello.mesh\r\nContent-Length: {length}\r\n\r\n");
    socket.write_all(head.as_bytes()).await.unwrap();
    socket.write_all(&vec![7; length]).await.unwrap();
    wait_until(|| ingress.mesh.handled_by.lock().unwrap().len() == 1).await;
    wait_until(|| ingress.traffic.client_request_permits.available_permits() == free).await;
    drop(socket);
}

#[tokio::test]
async fn a_call_reaches_a_live_replica_and_is_not_retried_if_it_may_have_had_effects() {
    let hello = "hello".parse().unwrap();
    let ingress = new_mesh(true, &[Behavior::Dead, Behavior::Absent, RESPONDS]);
    let echo = Values::Wave("\"a\"".to_owned());
    let called = invoke::call(&ingress, &hello, "echo", &echo, DEADLINE).await.unwrap();
    assert_eq!((called.result, called.node), (echo.clone(), node(3)));
    let bytes = Values::Encoded(vec![1, 2, 3]);
    assert_eq!(invoke::call(&ingress, &hello, "echo", &bytes, DEADLINE).await.unwrap().result, bytes);
    let failure = invoke::call(&ingress, &hello, "other", &echo, DEADLINE).await.unwrap_err();
    assert_eq!(failure, CallFailure::BadRequest("there is no function other".to_owned()));

    let ingress = new_mesh(true, &[Behavior::Traps, RESPONDS]);
    ingress.traffic.avoid_node(node(2), DEADLINE);
    let failure = invoke::call(&ingress, &hello, "echo", &echo, DEADLINE).await.unwrap_err();
    assert_eq!(failure, CallFailure::Trapped("unreachable code".to_owned()));
    let other = "other".parse().unwrap();
    let failure = invoke::call(&ingress, &other, "echo", &echo, DEADLINE).await.unwrap_err();
    assert_eq!(failure, CallFailure::NoSuchWorkload(other));
}
