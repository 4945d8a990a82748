//! Tests that guests can create sockets but cannot reach any address by default.

use crate::support::{Bench, LIMITS, SECOND, bench, built_guest, verified};
use futures::future::BoxFuture;
use orbweave_wasm::{HostBindings, LookupError, Network, Program, Service, SocketPlace, limit};
use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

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

/// A network that allows loopback, and has a permit for one socket.
struct OneSocket(Arc<Semaphore>);

impl Network for OneSocket {
    fn look_up(&self, _: String, _: Duration) -> BoxFuture<'static, Result<Vec<IpAddr>, LookupError>> {
        Box::pin(async { Ok(vec![Ipv4Addr::LOCALHOST.into()]) })
    }

    fn may_connect(&self, address: SocketAddr) -> bool {
        address.ip().is_loopback()
    }

    fn has_udp_destinations(&self) -> bool {
        true
    }

    fn is_udp_destination(&self, address: SocketAddr) -> bool {
        address.ip().is_loopback()
    }

    fn socket(&self) -> Option<SocketPlace> {
        Some(Box::new(Arc::clone(&self.0).try_acquire_owned().ok()?))
    }
}

async fn serve_with_one_socket(bench: &Bench, wasm: Vec<u8>) -> Service {
    let loaded = bench.runtime.load(&verified("guest", wasm)).await.unwrap();
    let mut bindings = HostBindings::default();
    bindings.providers.network = Some(Arc::new(OneSocket(Arc::new(Semaphore::new(1)))));
    bench.runtime.start_with(&loaded, LIMITS, Vec::new(), Arc::new(|_| {}), bindings).unwrap()
}

/// Returns the imports that create a TCP socket in WASI 0.2 and in WASI 0.3, as `$socket` and `$create`.
fn socket_imports() -> [String; 2] {
    let common = "access-denied not-supported invalid-argument out-of-memory timeout";
    let old = format!(
        "unknown {common} concurrency-conflict not-in-progress would-block invalid-state new-socket-limit \
         address-not-bindable address-in-use remote-unreachable connection-refused connection-reset \
         connection-aborted datagram-too-large name-unresolvable temporary-resolver-failure \
         permanent-resolver-failure"
    );
    let new = format!(
        "{common} invalid-state address-not-bindable address-in-use remote-unreachable connection-refused \
         connection-broken connection-reset connection-aborted datagram-too-large"
    );
    let old: String = old.split(' ').map(|name| format!(r#" "{name}""#)).collect();
    let new: String = new.split(' ').map(|name| format!(r#" (case "{name}")"#)).collect();
    let constructor = |name: &str, errors: String| {
        format!(
            r#"(type $errors {errors}) (export "error-code" (type $error (eq $errors)))
               (type $families (enum "ipv4" "ipv6")) (export "ip-address-family" (type $family (eq $families)))
               (export "{name}" (func (param "address-family" $family) (result (result (own $s) (error $error)))))"#
        )
    };
    let old = constructor("create-tcp-socket", format!("(enum{old})"));
    let new =
        constructor("[static]tcp-socket.create", format!(r#"(variant{new} (case "other" (option string)))"#));
    [
        format!(
            r#"(import "wasi:sockets/tcp@0.2.0" (instance $tcp (export "tcp-socket" (type (sub resource)))))
               (alias export $tcp "tcp-socket" (type $socket))
               (import "wasi:sockets/tcp-create-socket@0.2.0" (instance $api
                 (export "tcp-socket" (type $s (eq $socket))) {old}))
               (alias export $api "create-tcp-socket" (func $create))"#
        ),
        format!(
            r#"(import "wasi:sockets/types@0.3.0" (instance $api
                 (export "tcp-socket" (type $s (sub resource))) {new}))
               (alias export $api "tcp-socket" (type $socket))
               (alias export $api "[static]tcp-socket.create" (func $create))"#
        ),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guest_that_was_denied_a_socket_gets_another_after_closing_one() {
    let bench = bench();
    for imports in socket_imports() {
        // Each round creates a socket, is denied a second one, and closes the first.
        let program = format!(
            r#"(component {imports}
              (core module $heap (memory (export "memory") 1)
                (func (export "realloc") (param i32 i32 i32 i32) (result i32) i32.const 1024))
              (core instance $heap (instantiate $heap))
              (alias core export $heap "memory" (core memory $memory))
              (alias core export $heap "realloc" (core func $realloc))
              (core func $create (canon lower (func $create) (memory $memory) (realloc $realloc)))
              (core func $drop (canon resource.drop $socket))
              (core module $m
                (import "heap" "memory" (memory 1))
                (import "host" "create" (func $create (param i32 i32)))
                (import "host" "drop" (func $drop (param i32)))
                (func (export "run") (result i32) (local $round i32)
                  (loop $again
                    (call $create (i32.const 0) (i32.const 0))
                    (if (i32.load8_u (i32.const 0)) (then (return (i32.const 1))))
                    (call $create (i32.const 0) (i32.const 64))
                    (if (i32.eqz (i32.load8_u (i32.const 64))) (then unreachable))
                    (call $drop (i32.load (i32.const 4)))
                    (local.set $round (i32.add (local.get $round) (i32.const 1)))
                    (br_if $again (i32.lt_u (local.get $round) (i32.const 100))))
                  (i32.const 0)))
              (core instance $i (instantiate $m (with "heap" (instance $heap))
                (with "host" (instance (export "create" (func $create)) (export "drop" (func $drop))))))
              (func $run (result (result)) (canon lift (core func $i "run")))
              (instance $cli (export "run" (func $run)))
              (export "wasi:cli/run@0.2.0" (instance $cli)))"#
        );
        run_for_stdout(&serve_with_one_socket(&bench, wat::parse_str(program).unwrap()).await, &[]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_streams_of_a_socket_carry_data_and_release_its_permit() {
    let bench = bench();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port().to_string();
    let server = std::thread::spawn(move || {
        for mut stream in listener.incoming().take(2 * GUESTS.len()).map(Result::unwrap) {
            stream.read_exact(&mut [0; 4]).unwrap();
            stream.write_all(b"pong").unwrap();
        }
    });
    for guest in GUESTS {
        let service = serve_with_one_socket(&bench, built_guest(guest)).await;
        for _ in 0..2 {
            let output = run_for_stdout(&service, &["say", "server", &port, "ping"]).await;
            assert!(output.contains("pong"), "{guest}: {output}");
        }
    }
    server.join().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guest_reaches_a_granted_udp_destination() {
    let bench = bench();
    let device = UdpSocket::bind("127.0.0.1:0").unwrap();
    device.set_read_timeout(Some(5 * SECOND)).unwrap();
    let port = device.local_addr().unwrap().port().to_string();
    for guest in GUESTS {
        let service = serve_with_one_socket(&bench, built_guest(guest)).await;
        assert_eq!(run_for_stdout(&service, &["udp", &port]).await, "Ok(())", "{guest}");
    }
    // The guest for WASI 0.2 only connects its socket.
    assert_eq!(device.recv(&mut [0; 16]).unwrap(), "anybody?".len());
}
