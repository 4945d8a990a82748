//! Test program for `wasi:cli/run@0.2` that tries the local network and prints the result. Its commands are
//! `tcp PORT`, `udp PORT`, `look-up NAME`, `say NAME PORT TEXT` (sends text to a host and prints the
//! response), `listen`, and `make N` (creates and holds up to N sockets).

use bindings::exports::wasi::cli::run::Guest;
use bindings::wasi::cli::{environment, stdout};
use bindings::wasi::sockets::instance_network::instance_network;
use bindings::wasi::sockets::ip_name_lookup::resolve_addresses;
use bindings::wasi::sockets::network::{ErrorCode, IpAddress, IpAddressFamily, IpSocketAddress, Ipv4SocketAddress};
use bindings::wasi::sockets::tcp_create_socket::create_tcp_socket;
use bindings::wasi::sockets::udp_create_socket::create_udp_socket;
use std::fmt::Debug;

mod bindings {
    wit_bindgen::generate!({
        path: [
            "../../../../../wit/deps/io.wit",
            "../../../../../wit/deps/clocks.wit",
            "../../../../../wit/deps/random.wit",
            "../../../../../wit/deps/filesystem.wit",
            "../../../../../wit/deps/sockets.wit",
            "../../../../../wit/deps/cli.wit",
        ],
        world: "wasi:cli/command",
        generate_all,
    });
}

struct TrySockets;

impl Guest for TrySockets {
    fn run() -> Result<(), ()> {
        let arguments = environment::get_arguments();
        let arguments: Vec<&str> = arguments.iter().skip(1).map(String::as_str).collect();
        match arguments.as_slice() {
            ["tcp", port] => {
                let socket = create_tcp_socket(IpAddressFamily::Ipv4).map_err(|e| print(&e))?;
                let ready = socket.subscribe();
                socket.start_connect(&instance_network(), loopback(port)).map_err(|e| print(&e))?;
                ready.block();
                print(&socket.finish_connect().map(|_| ()));
            }
            ["udp", port] => {
                let socket = create_udp_socket(IpAddressFamily::Ipv4).map_err(|e| print(&e))?;
                let any = IpSocketAddress::Ipv4(Ipv4SocketAddress { port: 0, address: (127, 0, 0, 1) });
                let bound = socket.start_bind(&instance_network(), any).and_then(|()| socket.finish_bind());
                print(&bound.and_then(|()| socket.stream(Some(loopback(port))).map(|_| ())));
            }
            ["look-up", name] => print(&resolve_addresses(&instance_network(), name).map(|_| ())),
            ["say", name, port, text] => match say(name, port, text) {
                Ok(answer) => print(&answer),
                Err(error) => print(&error),
            },
            ["listen"] => {
                let socket = create_tcp_socket(IpAddressFamily::Ipv4).map_err(|e| print(&e))?;
                let any = IpSocketAddress::Ipv4(Ipv4SocketAddress { port: 0, address: (0, 0, 0, 0) });
                let bound = socket.start_bind(&instance_network(), any).and_then(|()| socket.finish_bind());
                print(&bound.and_then(|()| socket.start_listen()).and_then(|()| socket.finish_listen()));
            }
            ["make", count] => {
                let count = count.parse().map_err(|_| ())?;
                let made: Vec<_> = (0..count).map_while(|_| create_tcp_socket(IpAddressFamily::Ipv4).ok()).collect();
                print(&made.len());
            }
            _ => return Err(()),
        }
        Ok(())
    }
}

fn say(name: &str, port: &str, text: &str) -> Result<String, ErrorCode> {
    let found = resolve_addresses(&instance_network(), name)?;
    let address = loop {
        match found.resolve_next_address() {
            Ok(Some(IpAddress::Ipv4(address))) => break address,
            Ok(Some(_)) => {}
            Ok(None) => return Err(ErrorCode::NameUnresolvable),
            Err(ErrorCode::WouldBlock) => found.subscribe().block(),
            Err(error) => return Err(error),
        }
    };
    let port = port.parse().unwrap_or_default();
    let socket = create_tcp_socket(IpAddressFamily::Ipv4)?;
    let ready = socket.subscribe();
    socket.start_connect(&instance_network(), IpSocketAddress::Ipv4(Ipv4SocketAddress { port, address }))?;
    ready.block();
    let (reader, writer) = socket.finish_connect()?;
    let sent = writer.blocking_write_and_flush(text.as_bytes());
    let answer = sent.and_then(|()| reader.blocking_read(1 << 10));
    answer.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).map_err(|_| ErrorCode::ConnectionReset)
}

fn print(answer: &dyn Debug) {
    let _ = stdout::get_stdout().blocking_write_and_flush(format!("{answer:?}").as_bytes());
}

fn loopback(port: &str) -> IpSocketAddress {
    let port = port.parse().unwrap_or_default();
    IpSocketAddress::Ipv4(Ipv4SocketAddress { port, address: (127, 0, 0, 1) })
}

bindings::export!(TrySockets with_types_in bindings);
