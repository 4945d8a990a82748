//! Test program for `wasi:cli/run@0.3` that reads its arguments through WASI 0.2. Without arguments it counts
//! the bytes of its standard input. `fail` returns an error, `exit` exits, and `spin` loops forever.
//! `tcp PORT`, `udp PORT` and `look-up NAME` try the local network and print the result. `say NAME PORT TEXT`
//! sends text to a host and prints the response. `put PATH TEXT`, `add PATH TEXT`, `get PATH`, `list PATH`
//! and `fill PATH BYTES` operate on files in the first preopened directory.

use bindings::exports::wasi::cli0_3_0::run::Guest;
use bindings::wasi::cli0_2_12::environment;
use bindings::wasi::cli0_3_0::{exit, stdin, stdout};
use bindings::wasi::filesystem0_3_0::preopens;
use bindings::wasi::filesystem0_3_0::types::{Descriptor, DescriptorFlags, ErrorCode, OpenFlags, PathFlags};
use bindings::wasi::sockets0_3_0::ip_name_lookup;
use bindings::wasi::sockets0_3_0::types::{
    IpAddress, IpAddressFamily, IpSocketAddress, Ipv4SocketAddress, TcpSocket, UdpSocket,
};
use bindings::wit_stream;
use std::fmt::Debug;

mod bindings {
    wit_bindgen::generate!({
        inline: "
            package test:run-async;
            world run-async {
                import wasi:cli/environment@0.2.12;
                include wasi:cli/command@0.3.0;
            }
        ",
        path: [
            "../../../../../wit/deps/io.wit",
            "../../../../../wit/deps/clocks.wit",
            "../../../../../wit/deps/random.wit",
            "../../../../../wit/deps/filesystem.wit",
            "../../../../../wit/deps/sockets.wit",
            "../../../../../wit/deps/cli.wit",
            "../../../../../wit/deps-0.3/clocks.wit",
            "../../../../../wit/deps-0.3/random.wit",
            "../../../../../wit/deps-0.3/filesystem.wit",
            "../../../../../wit/deps-0.3/sockets.wit",
            "../../../../../wit/deps-0.3/cli.wit",
        ],
        world: "test:run-async/run-async",
        generate_all,
    });
}

struct RunAsync;

impl Guest for RunAsync {
    async fn run() -> Result<(), ()> {
        let arguments = environment::get_arguments();
        let arguments: Vec<&str> = arguments.iter().skip(1).map(String::as_str).collect();
        match arguments.as_slice() {
            [] => {
                let (input, _) = stdin::read_via_stream();
                print(format!("{}", input.collect().await.len())).await;
            }
            ["fail"] => return Err(()),
            ["exit"] => exit::exit_with_code(7),
            ["spin"] => loop {
                core::hint::spin_loop();
            },
            ["tcp", port] => {
                let Ok(socket) = TcpSocket::create(IpAddressFamily::Ipv4) else {
                    print("no socket".to_owned()).await;
                    return Ok(());
                };
                print(told(socket.connect(loopback(port)).await)).await;
            }
            ["udp", port] => {
                let Ok(socket) = UdpSocket::create(IpAddressFamily::Ipv4) else {
                    print("no socket".to_owned()).await;
                    return Ok(());
                };
                print(told(socket.send(b"anybody?".to_vec(), Some(loopback(port))).await)).await;
            }
            ["look-up", name] => {
                let found = ip_name_lookup::resolve_addresses((*name).to_owned()).await;
                print(told(found)).await;
            }
            ["say", name, port, text] => {
                let answer = say(name, port, text).await;
                print(answer.unwrap_or_else(|error| error)).await;
            }
            ["put", path, text] => print(told(write(path, text.as_bytes().to_vec(), false).await)).await,
            ["add", path, text] => print(told(write(path, text.as_bytes().to_vec(), true).await)).await,
            ["fill", path, bytes] => {
                let bytes = vec![b'x'; bytes.parse().map_err(|_| ())?];
                print(told(write(path, bytes, false).await)).await;
            }
            ["get", path] => print(told(get(path).await)).await,
            ["list", path] => print(told(list(path).await)).await,
            _ => return Err(()),
        }
        Ok(())
    }
}

async fn open(path: &str, open: OpenFlags, flags: DescriptorFlags) -> Result<Descriptor, ErrorCode> {
    let (folder, _) = preopens::get_directories().into_iter().next().ok_or(ErrorCode::NoEntry)?;
    folder.open_at(PathFlags::empty(), path.to_owned(), open, flags).await
}

async fn write(path: &str, bytes: Vec<u8>, at_end: bool) -> Result<(), ErrorCode> {
    let file = open(path, OpenFlags::CREATE, DescriptorFlags::WRITE).await?;
    let (mut writer, reader) = wit_stream::new();
    let written = if at_end { file.append_via_stream(reader) } else { file.write_via_stream(reader, 0) };
    writer.write_all(bytes).await;
    drop(writer);
    written.await
}

async fn get(path: &str) -> Result<String, ErrorCode> {
    let file = open(path, OpenFlags::empty(), DescriptorFlags::READ).await?;
    let (bytes, read) = file.read_via_stream(0);
    let bytes = bytes.collect().await;
    read.await.map(|()| String::from_utf8_lossy(&bytes).into_owned())
}

async fn list(path: &str) -> Result<Vec<String>, ErrorCode> {
    let (entries, read) = open(path, OpenFlags::DIRECTORY, DescriptorFlags::READ).await?.read_directory();
    let mut names: Vec<_> = entries.collect().await.into_iter().map(|entry| entry.name).collect();
    names.sort();
    read.await.map(|()| names)
}

async fn say(name: &str, port: &str, text: &str) -> Result<String, String> {
    let found = ip_name_lookup::resolve_addresses(name.to_owned()).await.map_err(|e| format!("{e:?}"))?;
    let found = found.into_iter().find_map(|address| match address {
        IpAddress::Ipv4(address) => Some(address),
        IpAddress::Ipv6(_) => None,
    });
    let (address, port) = (found.ok_or("no address")?, port.parse().unwrap_or_default());
    let socket = TcpSocket::create(IpAddressFamily::Ipv4).map_err(|e| format!("{e:?}"))?;
    let to = IpSocketAddress::Ipv4(Ipv4SocketAddress { port, address });
    socket.connect(to).await.map_err(|e| format!("{e:?}"))?;
    let (mut writer, sent) = wit_stream::new();
    let sending = socket.send(sent);
    let (mut answer, _) = socket.receive();
    writer.write_all(text.as_bytes().to_vec()).await;
    let (_, read) = answer.read(Vec::with_capacity(1 << 10)).await;
    drop(writer);
    let _ = sending.await;
    Ok(String::from_utf8_lossy(&read).into_owned())
}

async fn print(line: String) {
    let (mut writer, reader) = wit_stream::new();
    let written = stdout::write_via_stream(reader);
    writer.write_all(line.into_bytes()).await;
    drop(writer);
    let _ = written.await;
}

fn told<T: Debug, E: Debug>(answer: Result<T, E>) -> String {
    format!("{answer:?}")
}

fn loopback(port: &str) -> IpSocketAddress {
    let port = port.parse().unwrap_or_default();
    IpSocketAddress::Ipv4(Ipv4SocketAddress { port, address: (127, 0, 0, 1) })
}

bindings::export!(RunAsync with_types_in bindings);
