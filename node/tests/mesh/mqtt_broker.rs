//! Runs mosquitto on loopback, and provides a minimal MQTT 3.1.1 client that is independent of the bridge's.

use crate::support::{PASSWORD, allocate_four, secs, wait_for};
use rustix::process::{Pid, Signal, kill_process};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufStream};
use tokio::net::TcpStream;

/// The user of the TLS listener, whose password is [`PASSWORD`].
pub const USER: &str = "bridge";

/// A broker with persistence and no limit on its queues. It is killed on drop.
pub struct Broker {
    /// The port without TLS or a login. The next port requires both.
    pub port: u16,
    command: Command,
    process: Child,
    _dir: tempfile::TempDir,
}

pub fn certificate(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/certificates").join(name)
}

impl Broker {
    pub async fn start() -> Self {
        let (port, dir) = (allocate_four(), tempfile::tempdir().unwrap());
        let mut create_user = Command::new("mosquitto_passwd");
        create_user.args(["-c", "-b", "passwords", USER, PASSWORD]).current_dir(dir.path());
        assert!(create_user.output().unwrap().status.success());
        // `user` applies only to root, which would otherwise switch to a user that cannot write the directory.
        let config = format!(
            "per_listener_settings true\nuser root\npersistence true\npersistence_location {dir}/\n\
             max_queued_messages 0\nmax_inflight_messages 1000\nset_tcp_nodelay true\n\
             listener {port} 127.0.0.1\nallow_anonymous true\n\
             listener {tls_port} 127.0.0.1\npassword_file {dir}/passwords\ncertfile {chain}\nkeyfile {key}\n",
            dir = dir.path().display(),
            tls_port = port + 1,
            chain = certificate("service.pem").display(),
            key = certificate("service.key").display(),
        );
        std::fs::write(dir.path().join("config"), config).unwrap();
        let mut command = Command::new("mosquitto");
        command.args(["-c", "config"]).current_dir(dir.path()).stdout(Stdio::null()).stderr(Stdio::null());
        let broker = Self { port, process: command.spawn().unwrap(), command, _dir: dir };
        broker.client().await;
        broker
    }

    /// Stops the broker so that it saves its sessions.
    pub async fn stop(&mut self) {
        kill_process(Pid::from_child(&self.process), Signal::TERM).unwrap();
        wait_for("mosquitto exits", secs(120), async || self.process.try_wait().unwrap()).await;
    }

    pub async fn resume(&mut self) {
        self.process = self.command.spawn().unwrap();
        self.client().await;
    }

    pub async fn client(&self) -> Client {
        let connect = async || TcpStream::connect(("127.0.0.1", self.port)).await.ok();
        let stream = wait_for("mosquitto listens", secs(120), connect).await;
        stream.set_nodelay(true).unwrap();
        let mut client = Client(BufStream::new(stream));
        // A clean session without an ID or a keep-alive interval.
        client.write(0x10, &[&string("MQTT"), &[4, 2, 0, 0], &string("")]).await;
        assert_eq!(client.read().await, (0x20, vec![0, 0]));
        client
    }

    /// Returns a client that has subscribed to `filter` with QoS 0.
    pub async fn subscriber(&self, filter: &str) -> Client {
        let mut client = self.client().await;
        client.write(0x82, &[&[0, 1], &string(filter), &[0]]).await;
        assert_eq!(client.read().await, (0x90, vec![0, 1, 0]));
        client
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

pub struct Client(BufStream<TcpStream>);

impl Client {
    /// Publishes topics and payloads with QoS 1, and waits until the broker has acknowledged them.
    pub async fn publish_all(&mut self, messages: &[(String, String)]) {
        for (id, (topic, payload)) in (1_u16..).zip(messages) {
            self.write(0x32, &[&string(topic), &id.to_be_bytes(), payload.as_bytes()]).await;
        }
        for _ in messages {
            assert_eq!(self.read().await.0, 0x40);
        }
    }

    pub async fn publish(&mut self, topic: &str, payload: &str) {
        self.publish_all(&[(topic.to_owned(), payload.to_owned())]).await;
    }

    pub async fn retain(&mut self, topic: &str, payload: &str) {
        self.write(0x33, &[&string(topic), &[0, 1], payload.as_bytes()]).await;
        assert_eq!(self.read().await.0, 0x40);
    }

    /// Returns the topic and payload of the next message.
    pub async fn receive(&mut self) -> (String, String) {
        let (kind, body) = self.read().await;
        assert_eq!(kind & 0xFE, 0x30);
        let (topic, payload) = body[2..].split_at(usize::from(u16::from_be_bytes([body[0], body[1]])));
        (String::from_utf8_lossy(topic).into_owned(), String::from_utf8_lossy(payload).into_owned())
    }

    async fn write(&mut self, kind: u8, parts: &[&[u8]]) {
        let (mut packet, mut len) = (vec![kind], parts.iter().map(|part| part.len()).sum::<usize>());
        while len >= 128 {
            packet.push((len % 128) as u8 | 128);
            len /= 128;
        }
        packet.push(len as u8);
        packet.extend(parts.concat());
        self.0.write_all(&packet).await.unwrap();
    }

    async fn read(&mut self) -> (u8, Vec<u8>) {
        self.0.flush().await.unwrap();
        let kind =
            tokio::time::timeout(secs(120), self.0.read_u8()).await.expect("no packet arrived").unwrap();
        let mut len = 0;
        for shift in [0, 7, 14, 21] {
            let byte = self.0.read_u8().await.unwrap();
            len |= usize::from(byte & 127) << shift;
            if byte < 128 {
                break;
            }
        }
        let mut body = vec![0; len];
        self.0.read_exact(&mut body).await.unwrap();
        (kind, body)
    }
}

fn string(text: &str) -> Vec<u8> {
    [&u16::try_from(text.len()).unwrap().to_be_bytes(), text.as_bytes()].concat()
}
