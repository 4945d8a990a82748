//! A three-member etcd cluster, and a gRPC client for it.

use super::Client;
use bytes::{BufMut, Bytes, BytesMut};
use http::Request;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::net::{SocketAddr, TcpListener};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tokio::net::TcpStream;

/// A running etcd cluster. Its processes are killed on drop.
pub struct Cluster {
    members: Vec<Child>,
    pub clients: Vec<SocketAddr>,
    _disk: tempfile::TempDir,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for member in &mut self.members {
            let _ = member.kill();
            let _ = member.wait();
        }
    }
}

fn free_port() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    listener.local_addr().expect("its address").port()
}

impl Cluster {
    pub fn pids(&self) -> Vec<u32> {
        self.members.iter().map(Child::id).collect()
    }

    pub async fn start() -> Self {
        let disk = tempfile::tempdir().expect("a directory");
        let ports: Vec<(u16, u16)> = (0..3).map(|_| (free_port(), free_port())).collect();
        let peer = |n: usize| format!("https://127.0.0.1:{}", ports[n].1);
        let all: Vec<String> = (0..3).map(|n| format!("m{n}={}", peer(n))).collect();
        let member = |n: usize| {
            let client = format!("http://127.0.0.1:{}", ports[n].0);
            let args = [
                format!("--name=m{n}"),
                format!("--data-dir={}", disk.path().join(format!("m{n}")).display()),
                format!("--listen-client-urls={client}"),
                format!("--advertise-client-urls={client}"),
                format!("--listen-peer-urls={}", peer(n)),
                format!("--initial-advertise-peer-urls={}", peer(n)),
                format!("--initial-cluster={}", all.join(",")),
                "--peer-auto-tls".to_owned(),
            ];
            let mut command = Command::new("etcd");
            command.args(args).stdout(Stdio::null()).stderr(Stdio::null());
            command.spawn().expect("etcd runs: install it with `apt-get install etcd-server`")
        };
        let members = (0..3).map(member).collect();
        let clients: Vec<SocketAddr> =
            ports.iter().map(|(client, _)| SocketAddr::from(([127, 0, 0, 1], *client))).collect();
        let cluster = Self { members, clients, _disk: disk };
        for client in &cluster.clients {
            while TcpStream::connect(client).await.is_err() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
        // The first write succeeds once a leader has been elected.
        Grpc::connect(cluster.clients[0]).await.put_or_get("ready".to_owned(), Some(vec![1])).await;
        cluster
    }
}

/// One client's gRPC connection.
pub struct Grpc(SendRequest<Full<Bytes>>);

/// Appends a length-delimited Protocol Buffers field to `message`.
fn put_bytes_field(message: &mut BytesMut, number: u8, bytes: &[u8]) {
    message.put_u8(number << 3 | 2);
    let mut length = bytes.len();
    while length > 0x7f {
        message.put_u8(length as u8 | 0x80);
        length >>= 7;
    }
    message.put_u8(length as u8);
    message.put_slice(bytes);
}

impl Client for Grpc {
    async fn connect(to: SocketAddr) -> Self {
        let stream = TcpStream::connect(to).await.expect("etcd accepts connections");
        stream.set_nodelay(true).expect("a socket");
        let (sender, connection) =
            handshake(TokioExecutor::new(), TokioIo::new(stream)).await.expect("HTTP/2");
        tokio::spawn(connection);
        Self(sender)
    }

    async fn put_or_get(&mut self, key: String, value: Option<Vec<u8>>) {
        let method = if value.is_some() { "Put" } else { "Range" };
        let mut message = BytesMut::new();
        put_bytes_field(&mut message, 1, key.as_bytes());
        value.iter().for_each(|value| put_bytes_field(&mut message, 2, value));
        let mut body = BytesMut::with_capacity(message.len() + 5);
        body.put_u8(0);
        body.put_u32(message.len() as u32);
        body.extend_from_slice(&message);
        let request = Request::post(format!("http://etcd/etcdserverpb.KV/{method}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(Full::from(body.freeze()))
            .expect("a request");
        self.0.ready().await.expect("an open connection");
        let response = self.0.send_request(request).await.expect("a response");
        let collected = response.into_body().collect().await.expect("a complete response");
        let status = collected.trailers().and_then(|trailers| trailers.get("grpc-status"));
        assert!(status.is_some_and(|status| status == "0"), "{:?}", collected.trailers());
    }
}
