//! Runs Redis, NATS and other servers on loopback.

use super::{ports, secs, wait_for};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// Password of the Redis server.
pub const PASSWORD: &str = "battery-staple";

/// A server process. It is killed on drop.
pub struct Server {
    pub port: u16,
    command: Command,
    process: Child,
    _dir: tempfile::TempDir,
}

impl Server {
    pub fn redis() -> Self {
        Self::start("redis-server", &["--bind", "127.0.0.1", "--save", "", "--requirepass", PASSWORD])
    }

    /// Starts NATS with the key-value bucket `data`.
    pub async fn nats() -> Self {
        let server = Self::start("nats-server", &["-js", "-a", "127.0.0.1", "-sd", "."]);
        let connect = async || TcpStream::connect(("127.0.0.1", server.port)).await.ok();
        let mut stream = wait_for("NATS listens", secs(60), connect).await;
        let config =
            r#"{"name":"KV_data","subjects":["$KV.data.>"],"max_msgs_per_subject":1,"discard":"new"}"#;
        let create = format!("PUB $JS.API.STREAM.CREATE.KV_data made {}\r\n{config}\r\n", config.len());
        stream.write_all(format!("CONNECT {{}}\r\nSUB made 1\r\n{create}").as_bytes()).await.unwrap();
        let mut lines = BufReader::new(stream).lines();
        while !lines.next_line().await.unwrap().unwrap().starts_with("MSG") {}
        server
    }

    pub fn kill(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }

    pub fn restart(&mut self) {
        self.kill();
        self.process = self.command.spawn().unwrap();
    }

    /// Starts Prometheus with a configuration file.
    pub fn prometheus(config: &Path) -> Self {
        let flag = format!("--config.file={}", config.display());
        Self::start_on_port("prometheus", &[&flag], |port| {
            ["--web.listen-address".into(), format!("127.0.0.1:{port}")]
        })
    }

    /// Starts a program that takes `--port`.
    pub fn start(program: &str, flags: &[&str]) -> Self {
        Self::start_on_port(program, flags, |port| ["--port".into(), port.to_string()])
    }

    fn start_on_port(program: &str, flags: &[&str], port_flags: fn(u16) -> [String; 2]) -> Self {
        let (port, dir) = (ports::allocate_four(), tempfile::tempdir().unwrap());
        let mut command = Command::new(program);
        command.args(flags).args(port_flags(port)).current_dir(dir.path());
        command.stdout(Stdio::null()).stderr(Stdio::null());
        let process = command.spawn().expect(program);
        Self { port, command, process, _dir: dir }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}
