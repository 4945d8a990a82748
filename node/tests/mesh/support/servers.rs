//! Redis and NATS on loopback. Where one is not installed its tests say so and are skipped, except in CI.

use super::{ports, secs, until};
use std::process::{Child, Command, Stdio};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// Of Redis.
pub const PASSWORD: &str = "battery-staple";

/// It ends with this.
pub struct Server {
    pub port: u16,
    command: Command,
    process: Child,
    _folder: tempfile::TempDir,
}

impl Server {
    pub fn redis() -> Option<Self> {
        Self::start("redis-server", &["--bind", "127.0.0.1", "--save", "", "--requirepass", PASSWORD])
    }

    /// With the bucket `data`.
    pub async fn nats() -> Option<Self> {
        let server = Self::start("nats-server", &["-js", "-a", "127.0.0.1", "-sd", "."])?;
        let connect = async || TcpStream::connect(("127.0.0.1", server.port)).await.ok();
        let mut stream = until("NATS listens", secs(60), connect).await;
        let config =
            r#"{"name":"KV_data","subjects":["$KV.data.>"],"max_msgs_per_subject":1,"discard":"new"}"#;
        let create = format!("PUB $JS.API.STREAM.CREATE.KV_data made {}\r\n{config}\r\n", config.len());
        stream.write_all(format!("CONNECT {{}}\r\nSUB made 1\r\n{create}").as_bytes()).await.unwrap();
        let mut lines = BufReader::new(stream).lines();
        while !lines.next_line().await.unwrap().unwrap().starts_with("MSG") {}
        Some(server)
    }

    pub fn kill(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }

    pub fn restart(&mut self) {
        self.kill();
        self.process = self.command.spawn().unwrap();
    }

    fn start(program: &str, flags: &[&str]) -> Option<Self> {
        let (port, folder) = (ports::four(), tempfile::tempdir().unwrap());
        let mut command = Command::new(program);
        command.args(flags).args(["--port", &port.to_string()]).current_dir(folder.path());
        command.stdout(Stdio::null()).stderr(Stdio::null());
        let process = orbweave_golden::require_program(program).then(|| command.spawn().unwrap())?;
        Some(Self { port, command, process, _folder: folder })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}
