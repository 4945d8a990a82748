//! A program that publishes the readings that devices send to it. Its arguments are a port, such as `5005/udp`
//! or `9000/tcp`, and a topic. A reading is a datagram, or a line of a connection. The program replies to each
//! with the line `ok` once it is published, or with the error.

mod bindings {
    wit_bindgen::generate!({
        path: [
            "../../../wit/deps/io.wit",
            "../../../wit/deps/clocks.wit",
            "../../../wit/deps/random.wit",
            "../../../wit/deps/filesystem.wit",
            "../../../wit/deps/sockets.wit",
            "../../../wit/deps/cli.wit",
            "../../../wit/deps/messaging.wit",
        ],
        inline: "package orbweave:receive-readings;
            world receiving {
                include wasi:cli/command@0.2.12;
                import wasmcloud:messaging/consumer@0.2.0;
            }",
        world: "orbweave:receive-readings/receiving",
        generate_all,
    });
}

use bindings::exports::wasi::cli::run::Guest;
use bindings::wasi::cli::{environment, stdout};
use bindings::wasi::io::poll::poll;
use bindings::wasi::io::streams::{InputStream, OutputStream};
use bindings::wasi::sockets::instance_network::instance_network;
use bindings::wasi::sockets::network::{ErrorCode, IpAddressFamily, IpSocketAddress, Ipv4SocketAddress};
use bindings::wasi::sockets::tcp::TcpSocket;
use bindings::wasi::sockets::tcp_create_socket::create_tcp_socket;
use bindings::wasi::sockets::udp::OutgoingDatagram;
use bindings::wasi::sockets::udp_create_socket::create_udp_socket;
use bindings::wasmcloud::messaging::consumer;
use bindings::wasmcloud::messaging::types::BrokerMessage;

/// Maximum length of a line. A connection with a longer one is closed.
const LINE_BYTES_MAX: usize = 64 * 1024;

struct ReceiveReadings;

impl Guest for ReceiveReadings {
    fn run() -> Result<(), ()> {
        let usage = || print_line("usage: receive-readings PORT/udp|PORT/tcp TOPIC");
        let arguments = environment::get_arguments();
        let [_, port, topic] = arguments.as_slice() else { return Err(usage()) };
        let (number, protocol) = port.split_once('/').ok_or_else(usage)?;
        let number = number.parse().map_err(|_| usage())?;
        let address = IpSocketAddress::Ipv4(Ipv4SocketAddress { port: number, address: (0, 0, 0, 0) });
        let result = match protocol {
            "udp" => receive_datagrams(address, topic),
            "tcp" => receive_lines(address, topic),
            _ => return Err(usage()),
        };
        result.map_err(|error| print_line(&format!("cannot listen on {port}: {}", error.name())))
    }
}

fn receive_datagrams(address: IpSocketAddress, topic: &str) -> Result<(), ErrorCode> {
    let socket = create_udp_socket(IpAddressFamily::Ipv4)?;
    socket.start_bind(&instance_network(), address)?;
    socket.finish_bind()?;
    let (incoming, outgoing) = socket.stream(None)?;
    print_line("listening");
    loop {
        incoming.subscribe().block();
        for datagram in incoming.receive(1)? {
            let data = publish(topic, datagram.data).into_bytes();
            let reply = OutgoingDatagram { data, remote_address: Some(datagram.remote_address) };
            // A device that misses the reply sends its reading again.
            outgoing.subscribe().block();
            if outgoing.check_send().is_ok_and(|count| count > 0) {
                let _ = outgoing.send(&[reply]);
            }
        }
    }
}

fn receive_lines(address: IpSocketAddress, topic: &str) -> Result<(), ErrorCode> {
    let listener = create_tcp_socket(IpAddressFamily::Ipv4)?;
    listener.start_bind(&instance_network(), address)?;
    listener.finish_bind()?;
    listener.start_listen()?;
    listener.finish_listen()?;
    print_line("listening");
    let mut connections: Vec<Connection> = Vec::new();
    loop {
        let inputs = connections.iter().map(|connection| connection.input.subscribe());
        let events: Vec<_> = inputs.chain([listener.subscribe()]).collect();
        poll(&events.iter().collect::<Vec<_>>());
        drop(events);
        connections.retain_mut(|connection| connection.publish_lines(topic).is_some());
        if let Ok((socket, input, output)) = listener.accept() {
            connections.push(Connection { input, output, _socket: socket, unfinished: Vec::new() });
        }
    }
}

/// A connection from a device. The streams come first, because they must be dropped before their socket.
struct Connection {
    input: InputStream,
    output: OutputStream,
    _socket: TcpSocket,
    unfinished: Vec<u8>,
}

impl Connection {
    /// Publishes the lines that have arrived. Returns `None` if the connection is to be closed.
    fn publish_lines(&mut self, topic: &str) -> Option<()> {
        self.unfinished.extend(self.input.read(4096).ok()?);
        while let Some(end) = self.unfinished.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = self.unfinished.drain(..=end).collect();
            let reply = publish(topic, line.trim_ascii_end().to_vec());
            // Waiting for a device that does not read would stall all others.
            if self.output.check_write().ok()? >= reply.len() as u64 {
                self.output.write(reply.as_bytes()).ok()?;
            }
        }
        (self.unfinished.len() <= LINE_BYTES_MAX).then_some(())
    }
}

/// Publishes a reading, and returns the reply for the device.
fn publish(topic: &str, body: Vec<u8>) -> String {
    let published = consumer::publish(&BrokerMessage { subject: topic.to_owned(), body, reply_to: None });
    published.map_or_else(|error| error + "\n", |()| "ok\n".to_owned())
}

fn print_line(text: &str) {
    let _ = stdout::get_stdout().blocking_write_and_flush(format!("{text}\n").as_bytes());
}

bindings::export!(ReceiveReadings with_types_in bindings);
