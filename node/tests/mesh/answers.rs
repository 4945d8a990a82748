//! Answers are given once and whole, at the node that runs the guest and through another,
//! on routes that may be repeated and on others.

use crate::support::{Mesh, Node, ROUTES, async_guest, component, secs, turn, until, web, web_method};
use orbweave_node::ingress::ATTEMPTS_HEADER;
use std::io::Write as _;
use std::process::Stdio;
use std::time::Instant;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

async fn mesh(limits: &str) -> Mesh {
    Mesh::with_both_routes(
        &component("answer-as-asked"),
        &[],
        &format!("limits: {{ {limits} }}"),
        "deadline: 5s",
    )
    .await
}

/// What the guest printed of its requests, as its node's log has it.
async fn runs(node: &Node, workload: &str, path: &str) -> usize {
    let log = node.run(&["logs", workload]).await.ok();
    log.lines().filter(|line| line.ends_with(path)).count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_whole_answer_stands_and_is_given_once_however_its_guest_ends() {
    let _turn = turn().await;
    let mesh = mesh("callTime: 10s").await;
    for (n, node) in mesh.nodes.iter().enumerate() {
        for host in ROUTES {
            for (k, query) in
                ["then=exit0", "then=exit1", "then=trap", "bytes=300000&then=trap"].iter().enumerate()
            {
                for length in ["", "&chunked"] {
                    let path = format!("/{n}{k}?{query}{length}");
                    let answer = web(node.ingress(), host, &path, "").await;
                    let answer = answer.unwrap_or_else(|e| panic!("{host}{path} at {}: {e}", node.name));
                    assert_eq!(answer.status, 200, "{host}{path} at {}: {answer:?}", node.name);
                    assert_eq!(answer.header(ATTEMPTS_HEADER), "1", "{host}{path} at {}", node.name);
                    let whole = if query.contains("bytes") { 300_000 } else { path.len() + 5 };
                    assert_eq!(answer.body.len(), whole, "{host}{path} at {}", node.name);
                    assert_eq!(runs(&mesh.nodes[1], host.trim_end_matches(".mesh"), &path).await, 1);
                }
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_guest_that_traps_within_its_answer_is_not_asked_again_and_its_log_says_why() {
    let _turn = turn().await;
    let mesh = mesh("callTime: 10s").await;
    for node in &mesh.nodes {
        for host in ROUTES {
            let path = format!("/{}?bytes=8&body=half&chunked&then=trap", node.name);
            let broken = web(node.ingress(), host, &path, "").await.unwrap_err();
            assert!(broken.contains("the answer broke off"), "{host} at {}: {broken}", node.name);
            let workload = host.trim_end_matches(".mesh");
            assert_eq!(runs(&mesh.nodes[1], workload, &path).await, 1, "{host} at {}", node.name);
            let log = mesh.nodes[1].run(&["logs", workload]).await.ok();
            assert!(log.contains("unreachable"), "{log}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_answer_that_ends_with_its_head_keeps_its_length() {
    let _turn = turn().await;
    let mesh = mesh("callTime: 10s").await;
    for node in &mesh.nodes {
        for host in ROUTES {
            for (method, path) in [("HEAD", "/?bytes=70000"), ("GET", "/?bytes=70000&status=304")] {
                for manner in ["", "&body=always"] {
                    let path = format!("{path}{manner}");
                    let answer = web_method(node.ingress(), host, method, &path).await.unwrap();
                    assert_eq!(answer.header(ATTEMPTS_HEADER), "1", "{method} {host}{path}: {answer:?}");
                    assert_eq!(answer.header("content-length"), "70000", "{method} {host}{path}");
                    assert!(answer.body.is_empty());
                }
            }
            let answer = web(node.ingress(), host, "/?status=204", "").await.unwrap();
            assert_eq!((answer.status.as_u16(), answer.header(ATTEMPTS_HEADER)), (204, "1"));
            assert_eq!((answer.header("content-length"), answer.header("via")), ("", "1.1 orbweave"));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_body_that_is_written_before_its_head_arrives_whole() {
    let _turn = turn().await;
    let mesh = mesh("callTime: 10s").await;
    for node in &mesh.nodes {
        for host in ROUTES {
            for bytes in [4_096, 8_192, 5_000_000] {
                let path = format!("/?body=first&bytes={bytes}");
                let answer = web(node.ingress(), host, &path, "").await.unwrap();
                assert_eq!(
                    (answer.status.as_u16(), answer.body.len()),
                    (200, bytes),
                    "{host} at {}",
                    node.name
                );
            }
            let begun = Instant::now();
            let refused = web(node.ingress(), host, "/?body=first&bytes=20000000", "").await.unwrap();
            assert_eq!(refused.status, 502);
            assert!(refused.text().contains("response-outparam.set first"), "{}", refused.text());
            assert!(begun.elapsed() < secs(5), "at once: {:?}", begun.elapsed());
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_arrive_as_they_are_sent_and_outlast_the_deadline_of_their_route() {
    let _turn = turn().await;
    let mesh = mesh("callTime: 1m").await;
    for node in &mesh.nodes {
        for host in ROUTES {
            let mut stream = TcpStream::connect(node.ingress()).await.unwrap();
            let ask =
                format!("GET /?events=4&every=2000 HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n");
            let begun = Instant::now();
            stream.write_all(ask.as_bytes()).await.unwrap();
            let mut said = Vec::new();
            while !said.ends_with(b"data: 1\n\n\r\n") {
                assert!(stream.read_buf(&mut said).await.unwrap() > 0, "{}", String::from_utf8_lossy(&said));
            }
            assert!(begun.elapsed() < secs(2), "{host} at {}: {:?}", node.name, begun.elapsed());
            stream.read_to_end(&mut said).await.unwrap();
            let said = String::from_utf8_lossy(&said);
            assert!(said.contains("data: 4\n\n") && said.ends_with("\r\n0\r\n\r\n"), "{host}: {said}");
            assert!(begun.elapsed() > secs(5), "longer than the route's deadline");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_poll_is_answered_once_when_its_route_waits_for_it() {
    let _turn = turn().await;
    let guest = component("sleep-then-answer");
    let mesh = Mesh::with_both_routes(&guest, &[], "limits: { callTime: 1m }", "deadline: 1m").await;
    let polls =
        mesh.nodes.iter().flat_map(|node| ROUTES.map(|host| (node, host))).map(async |(node, host)| {
            // Longer than the deadline of a route that names none.
            let answer = web(node.ingress(), host, "/?ms=11000", "").await.unwrap();
            let got = (answer.text(), answer.header(ATTEMPTS_HEADER));
            assert_eq!(got, ("slept 11000 ms\n".to_owned(), "1"), "{host} at {}", node.name);
        });
    futures::future::join_all(polls).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_guest_of_wasi_0_3_answers_once_and_whole_too() {
    let _turn = turn().await;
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
                let answer = web_method(node.ingress(), host, method, &path).await;
                let got = answer.as_ref().ok().map(|answer| (answer.status.as_u16(), answer.body.len()));
                assert_eq!(got, expected, "{method} {host}{path}: {:?}", answer.err());
                assert_eq!(
                    runs(&mesh.nodes[1], host.trim_end_matches(".mesh"), &path).await,
                    1,
                    "{host}{path}"
                );
            }
            let sent = vec![7; 1_000_000];
            assert!(web(node.ingress(), host, "/echo", sent.clone()).await.unwrap().body == sent, "{host}");
        }
    }
    let (program, input) = (async_guest("run-async"), mesh.root.path().join("input"));
    std::fs::write(&input, "seven b").unwrap();
    let run = ["job", "run", program.to_str().unwrap(), "--input", input.to_str().unwrap()];
    assert_eq!(mesh.nodes[0].run(&run).await.ok().trim(), "7");
}

/// What curl reads, and how it ends, when it sends `bytes` in a way of its own.
async fn curl(node: &Node, host: &str, path: &str, args: &[&str], bytes: usize) -> (Option<i32>, String) {
    let mut command = std::process::Command::new("curl");
    command.args(["-sS", "--max-time", "60", "-w", " %{http_code}", "-H", &format!("host: {host}")]);
    command.args(args).arg(format!("http://{}{path}", node.ingress()));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let run = move || {
        let mut child = command.spawn().unwrap();
        let mut stdin = child.stdin.take().unwrap();
        // curl closes its end when it has its answer.
        let sending = std::thread::spawn(move || stdin.write_all(&vec![0; bytes]));
        let output = child.wait_with_output().unwrap();
        let _ = sending.join().unwrap();
        (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    };
    tokio::task::spawn_blocking(run).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upload_that_nobody_reads_ends_with_an_answer_and_not_with_a_broken_pipe() {
    let _turn = turn().await;
    let mesh = mesh("callTime: 10s").await;
    for node in &mesh.nodes {
        for host in ROUTES {
            // curl asks for leave to send where a body is long or its length is not known.
            for (args, bytes) in [
                (&["--data-binary", "@-"][..], 1_100_000),
                (&["-T", "-"], 200_000),
                (&["-T", "-", "-H", "expect:"], 3_000_000),
                (&["--data-binary", "@-", "--http2-prior-knowledge"], 5_000_000),
                (&["-T", "-", "--http2-prior-knowledge"], 5_000_000),
            ] {
                let (code, said) = curl(node, host, "/", args, bytes).await;
                assert_eq!(code, Some(0), "{args:?} to {host} at {}: {said}", node.name);
                assert!(said.ends_with(" 200"), "{args:?} to {host} at {}: {said}", node.name);
            }
            // This one is read, and is too long for any route.
            let (code, said) = curl(node, host, "/?read", &["-T", "-"], 60_000_000).await;
            assert_eq!(code, Some(0), "{host} at {}: {said}", node.name);
            assert!(said.ends_with(" 413"), "{host} at {}: {said}", node.name);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_guest_that_answers_while_it_reads_gets_its_upload_and_its_log_says_if_that_was_too_long() {
    let _turn = turn().await;
    let mesh = Mesh::with_both_routes(&component("echo-body"), &[], "", "").await;
    for node in &mesh.nodes {
        for host in ROUTES {
            let mut stream = TcpStream::connect(node.ingress()).await.unwrap();
            let ask = format!(
                "POST / HTTP/1.1\r\nhost: {host}\r\ncontent-length: 5\r\nexpect: 100-continue\r\nconnection: close\r\n\r\n"
            );
            stream.write_all(ask.as_bytes()).await.unwrap();
            let mut leave = [0; 25];
            stream.read_exact(&mut leave).await.unwrap();
            assert_eq!(
                String::from_utf8_lossy(&leave),
                "HTTP/1.1 100 Continue\r\n\r\n",
                "{host} at {}",
                node.name
            );
            stream.write_all(b"given").await.unwrap();
            let mut said = String::new();
            stream.read_to_string(&mut said).await.unwrap();
            assert!(
                said.starts_with("HTTP/1.1 200") && said.contains("given"),
                "{host} at {}: {said}",
                node.name
            );
        }
    }
    for (before, node) in mesh.nodes.iter().enumerate() {
        let (code, _) = curl(node, "once.mesh", "/", &["-T", "-", "-o", "/dev/null"], 17 << 20).await;
        assert_ne!(code, Some(0), "the answer has begun, and breaks off");
        until("the limit in the log", secs(20), async || {
            let log = mesh.nodes[1].run(&["logs", "once"]).await.ok();
            (log.matches("a body has at most 16777216 bytes").count() > before).then_some(())
        })
        .await;
    }
}
