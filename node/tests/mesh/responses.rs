//! Tests that responses are complete and sent only once, both on the node that runs the guest and through
//! another node, on idempotent and non-idempotent routes.

use crate::support::{
    Mesh, Node, ROUTES, acquire_permit, async_guest, component_path, http_request, http_with_method, secs,
    wait_for,
};
use orbweave_node::ingress::ATTEMPTS_HEADER;
use orbweave_requires::requires;
use std::io::Write as _;
use std::process::Stdio;
use std::time::Instant;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

async fn start_mesh(limits: &str) -> Mesh {
    Mesh::with_both_routes(
        &component_path("answer-as-asked"),
        &[],
        &format!("limits: {{ {limits} }}"),
        "deadline: 5s",
    )
    .await
}

/// Returns how many times the guest handled `path`, according to its log.
async fn count_invocations(node: &Node, workload: &str, path: &str) -> usize {
    let log = node.run(&["logs", workload]).await.ok();
    log.lines().filter(|line| line.ends_with(path)).count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn complete_response_is_delivered_once_even_if_the_guest_then_exits_or_traps() {
    let _permit = acquire_permit().await;
    let mesh = start_mesh("callTime: 10s").await;
    for (n, node) in mesh.nodes.iter().enumerate() {
        for host in ROUTES {
            for (k, query) in
                ["then=exit0", "then=exit1", "then=trap", "bytes=300000&then=trap"].iter().enumerate()
            {
                for length in ["", "&chunked"] {
                    let path = format!("/{n}{k}?{query}{length}");
                    let response = http_request(node.ingress(), host, &path, "").await;
                    let response = response.unwrap_or_else(|e| panic!("{host}{path} at {}: {e}", node.name));
                    assert_eq!(response.status, 200, "{host}{path} at {}: {response:?}", node.name);
                    assert_eq!(response.header(ATTEMPTS_HEADER), "1", "{host}{path} at {}", node.name);
                    let expected_len = if query.contains("bytes") { 300_000 } else { path.len() + 5 };
                    assert_eq!(response.body.len(), expected_len, "{host}{path} at {}", node.name);
                    assert_eq!(
                        count_invocations(&mesh.nodes[1], host.trim_end_matches(".mesh"), &path).await,
                        1
                    );
                }
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn trap_during_a_response_is_logged_and_not_retried() {
    let _permit = acquire_permit().await;
    let mesh = start_mesh("callTime: 10s").await;
    for node in &mesh.nodes {
        for host in ROUTES {
            let path = format!("/{}?bytes=8&body=half&chunked&then=trap", node.name);
            let error = http_request(node.ingress(), host, &path, "").await.unwrap_err();
            assert!(error.contains("the answer broke off"), "{host} at {}: {error}", node.name);
            let workload = host.trim_end_matches(".mesh");
            assert_eq!(
                count_invocations(&mesh.nodes[1], workload, &path).await,
                1,
                "{host} at {}",
                node.name
            );
            let log = mesh.nodes[1].run(&["logs", workload]).await.ok();
            assert!(log.contains("unreachable"), "{log}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bodyless_response_keeps_its_content_length() {
    let _permit = acquire_permit().await;
    let mesh = start_mesh("callTime: 10s").await;
    for node in &mesh.nodes {
        for host in ROUTES {
            for (method, path) in [("HEAD", "/?bytes=70000"), ("GET", "/?bytes=70000&status=304")] {
                for body_option in ["", "&body=always"] {
                    let path = format!("{path}{body_option}");
                    let response = http_with_method(node.ingress(), host, method, &path).await.unwrap();
                    assert_eq!(response.header(ATTEMPTS_HEADER), "1", "{method} {host}{path}: {response:?}");
                    assert_eq!(response.header("content-length"), "70000", "{method} {host}{path}");
                    assert!(response.body.is_empty());
                }
            }
            let response = http_request(node.ingress(), host, "/?status=204", "").await.unwrap();
            assert_eq!((response.status.as_u16(), response.header(ATTEMPTS_HEADER)), (204, "1"));
            assert_eq!((response.header("content-length"), response.header("via")), ("", "1.1 orbweave"));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn body_written_before_the_headers_arrives_complete() {
    let _permit = acquire_permit().await;
    let mesh = start_mesh("callTime: 10s").await;
    for node in &mesh.nodes {
        for host in ROUTES {
            for bytes in [4_096, 8_192, 5_000_000] {
                let path = format!("/?body=first&bytes={bytes}");
                let response = http_request(node.ingress(), host, &path, "").await.unwrap();
                assert_eq!(
                    (response.status.as_u16(), response.body.len()),
                    (200, bytes),
                    "{host} at {}",
                    node.name
                );
            }
            let started = Instant::now();
            let refused =
                http_request(node.ingress(), host, "/?body=first&bytes=20000000", "").await.unwrap();
            assert_eq!(refused.status, 502);
            assert!(refused.text().contains("response-outparam.set first"), "{}", refused.text());
            assert!(started.elapsed() < secs(5), "at once: {:?}", started.elapsed());
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_sent_events_are_streamed_and_outlast_the_route_deadline() {
    let _permit = acquire_permit().await;
    let mesh = start_mesh("callTime: 1m").await;
    for node in &mesh.nodes {
        for host in ROUTES {
            let mut stream = TcpStream::connect(node.ingress()).await.unwrap();
            let request =
                format!("GET /?events=4&every=2000 HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n");
            let started = Instant::now();
            stream.write_all(request.as_bytes()).await.unwrap();
            let mut received = Vec::new();
            while !received.ends_with(b"data: 1\n\n\r\n") {
                assert!(
                    stream.read_buf(&mut received).await.unwrap() > 0,
                    "{}",
                    String::from_utf8_lossy(&received)
                );
            }
            assert!(started.elapsed() < secs(2), "{host} at {}: {:?}", node.name, started.elapsed());
            stream.read_to_end(&mut received).await.unwrap();
            let received = String::from_utf8_lossy(&received);
            assert!(
                received.contains("data: 4\n\n") && received.ends_with("\r\n0\r\n\r\n"),
                "{host}: {received}"
            );
            assert!(started.elapsed() > secs(5), "longer than the route's deadline");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_poll_succeeds_on_the_first_attempt_within_a_long_route_deadline() {
    let _permit = acquire_permit().await;
    let guest = component_path("sleep-then-answer");
    let mesh = Mesh::with_both_routes(&guest, &[], "limits: { callTime: 1m }", "deadline: 1m").await;
    let polls =
        mesh.nodes.iter().flat_map(|node| ROUTES.map(|host| (node, host))).map(async |(node, host)| {
            // Longer than the default route deadline.
            let response = http_request(node.ingress(), host, "/?ms=11000", "").await.unwrap();
            let got = (response.text(), response.header(ATTEMPTS_HEADER));
            assert_eq!(got, ("slept 11000 ms\n".to_owned(), "1"), "{host} at {}", node.name);
        });
    futures::future::join_all(polls).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wasi_0_3_guest_sends_one_complete_response() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::with_both_routes(&async_guest("serve-async"), &[], "", "").await;
    for node in &mesh.nodes {
        for host in ROUTES {
            for (method, query, expected) in [
                ("GET", "bytes=9&then=trap", Some((200, 9))),
                ("GET", "bytes=9&chunked&then=exit0", Some((200, 9))),
                ("GET", "bytes=300000&chunked&then=trap", Some((200, 300_000))),
                ("GET", "bytes=300000&then=exit1", Some((200, 300_000))),
                ("HEAD", "bytes=70000", Some((200, 0))),
                ("GET", "bytes=70000&status=304", Some((304, 0))),
                ("GET", "status=204", Some((204, 0))),
                ("GET", "bytes=8&body=half&chunked&then=trap", None),
            ] {
                let path = format!("/as-asked/{}?{query}", node.name);
                let response = http_with_method(node.ingress(), host, method, &path).await;
                let got =
                    response.as_ref().ok().map(|response| (response.status.as_u16(), response.body.len()));
                assert_eq!(got, expected, "{method} {host}{path}: {:?}", response.err());
                assert_eq!(
                    count_invocations(&mesh.nodes[1], host.trim_end_matches(".mesh"), &path).await,
                    1,
                    "{host}{path}"
                );
            }
            let sent = vec![7; 1_000_000];
            assert!(
                http_request(node.ingress(), host, "/echo", sent.clone()).await.unwrap().body == sent,
                "{host}"
            );
        }
    }
    let (program, input) = (async_guest("run-async"), mesh.root.path().join("input"));
    std::fs::write(&input, "seven b").unwrap();
    let run = ["job", "run", program.to_str().unwrap(), "--input", input.to_str().unwrap()];
    assert_eq!(mesh.nodes[0].run(&run).await.ok().trim(), "7");
}

/// Uploads `bytes` zero bytes with curl, using the extra `args`. Returns curl's exit code and output.
async fn curl(node: &Node, host: &str, path: &str, args: &[&str], bytes: usize) -> (Option<i32>, String) {
    let mut command = std::process::Command::new("curl");
    command.args(["-sS", "--max-time", "60", "-w", " %{http_code}", "-H", &format!("host: {host}")]);
    command.args(args).arg(format!("http://{}{path}", node.ingress()));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let run = move || {
        let mut child = command.spawn().unwrap();
        let mut stdin = child.stdin.take().unwrap();
        // The write may fail, because curl closes its stdin once it has the response.
        let sending = std::thread::spawn(move || stdin.write_all(&vec![0; bytes]));
        let output = child.wait_with_output().unwrap();
        let _ = sending.join().unwrap();
        (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    };
    tokio::task::spawn_blocking(run).await.unwrap()
}

#[requires("curl")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_upload_gets_a_response_instead_of_a_broken_pipe() {
    let _permit = acquire_permit().await;
    let mesh = start_mesh("callTime: 10s").await;
    for node in &mesh.nodes {
        for host in ROUTES {
            // curl sends `Expect: 100-continue` if the body is large or of unknown length.
            for (args, bytes) in [
                (&["--data-binary", "@-"][..], 1_100_000),
                (&["-T", "-"], 200_000),
                (&["-T", "-", "-H", "expect:"], 3_000_000),
                (&["--data-binary", "@-", "--http2-prior-knowledge"], 5_000_000),
                (&["-T", "-", "--http2-prior-knowledge"], 5_000_000),
            ] {
                let (code, output) = curl(node, host, "/", args, bytes).await;
                assert_eq!(code, Some(0), "{args:?} to {host} at {}: {output}", node.name);
                assert!(output.ends_with(" 200"), "{args:?} to {host} at {}: {output}", node.name);
            }
            // The guest reads this upload, which exceeds the body limit of every route.
            let (code, output) = curl(node, host, "/?read", &["-T", "-"], 60_000_000).await;
            assert_eq!(code, Some(0), "{host} at {}: {output}", node.name);
            assert!(output.ends_with(" 413"), "{host} at {}: {output}", node.name);
        }
    }
}

#[requires("curl")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streaming_guest_receives_its_upload_and_an_oversized_upload_is_logged() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::with_both_routes(&component_path("echo-body"), &[], "", "").await;
    for node in &mesh.nodes {
        for host in ROUTES {
            let mut stream = TcpStream::connect(node.ingress()).await.unwrap();
            let request = format!(
                "POST / HTTP/1.1\r\nhost: {host}\r\ncontent-length: 5\r\nexpect: 100-continue\r\nconnection: close\r\n\r\n"
            );
            stream.write_all(request.as_bytes()).await.unwrap();
            let mut interim = [0; 25];
            stream.read_exact(&mut interim).await.unwrap();
            assert_eq!(
                String::from_utf8_lossy(&interim),
                "HTTP/1.1 100 Continue\r\n\r\n",
                "{host} at {}",
                node.name
            );
            stream.write_all(b"given").await.unwrap();
            let mut received = String::new();
            stream.read_to_string(&mut received).await.unwrap();
            assert!(
                received.starts_with("HTTP/1.1 200") && received.contains("given"),
                "{host} at {}: {received}",
                node.name
            );
        }
    }
    for (before, node) in mesh.nodes.iter().enumerate() {
        let (code, _) = curl(node, "once.mesh", "/", &["-T", "-", "-o", "/dev/null"], 17 << 20).await;
        assert_ne!(code, Some(0), "the answer has begun, and breaks off");
        wait_for("the limit in the log", secs(20), async || {
            let log = mesh.nodes[1].run(&["logs", "once"]).await.ok();
            (log.matches("the body exceeds the limit of 16777216 bytes").count() > before).then_some(())
        })
        .await;
    }
}
