//! Tests that guests can create sockets but cannot reach any address by default.

use crate::support::{Bench, LIMITS, SECOND, bench, built_guest, verified};
use orbweave_wasm::{Program, Service, limit};
use std::io::ErrorKind;
use std::net::{TcpListener, UdpSocket};

/// One guest for each WASI version. Both take the same arguments.
const GUESTS: [&str; 2] = ["try-sockets", "run-async"];

async fn serve(bench: &Bench, guest: &str) -> Service {
    bench.serve(&verified(guest, built_guest(guest)), LIMITS).await
}

async fn run_for_stdout(service: &Service, args: &[&str]) -> String {
    let args = ["guest"].iter().chain(args).map(|&arg| arg.to_owned()).collect();
    let program = Program { args, output_max: 1 << 10, ..Program::default() };
    let ended = service.run(program, 5 * SECOND).await.unwrap();
    assert_eq!(ended.status, 0, "{ended:?}");
    String::from_utf8(ended.stdout.to_vec()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guest_is_denied_every_address_and_nothing_is_sent() {
    let bench = bench();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let receiver = UdpSocket::bind("127.0.0.1:0").unwrap();
    receiver.set_nonblocking(true).unwrap();
    let (tcp, udp) = (listener.local_addr().unwrap().port(), receiver.local_addr().unwrap().port());
    for guest in GUESTS {
        let service = serve(&bench, guest).await;
        let denied = [
            (["tcp", &tcp.to_string()], "AccessDenied"),
            (["udp", &udp.to_string()], "AccessDenied"),
            (["look-up", "localhost"], "PermanentResolverFailure"),
        ];
        for (args, error) in denied {
            let output = run_for_stdout(&service, &args).await;
            // One guest prints the error in Rust style, the other in WIT style.
            let normalized = output.replace('-', "").to_lowercase();
            assert!(normalized.contains(&error.to_lowercase()), "{guest} {args:?}: {output}");
        }
    }
    // The guests have exited, so anything that they sent over loopback would have arrived.
    assert_eq!(listener.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
    assert_eq!(receiver.recv(&mut [0; 16]).unwrap_err().kind(), ErrorKind::WouldBlock);
}

#[tokio::test(flavor = "multi_thread")]
async fn guest_sockets_cannot_exhaust_the_nodes_file_descriptors() {
    let bench = bench();
    let service = serve(&bench, "try-sockets").await;
    // The second run shows that the permits were released.
    for _ in 0..2 {
        assert_eq!(
            run_for_stdout(&service, &["make", "1000"]).await,
            limit::SOCKETS_PER_CALL_MAX.to_string()
        );
    }
}
