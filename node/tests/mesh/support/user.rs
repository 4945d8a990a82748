//! A user who runs no node, and works through a context.

use super::{CommandOutput, Following, Node, ORBWEAVE, secs};
use orbweave_model::Hash;
use orbweave_trust::SecretKey;
use std::process::Stdio;
use tokio::process::Command;

pub struct User {
    pub name: String,
    /// The home directory, which is also the working directory.
    pub home: tempfile::TempDir,
    /// The program and its first arguments.
    pub program: std::process::Command,
    pub variables: Vec<(&'static str, String)>,
}

impl User {
    pub fn new(name: &str) -> Self {
        let (home, program) = (tempfile::tempdir().unwrap(), std::process::Command::new(ORBWEAVE));
        Self { name: name.to_owned(), home, program, variables: Vec::new() }
    }

    /// Has the founder invite this user with these flags, and accepts.
    pub async fn invited(self, founder: &Node, flags: &str) -> Self {
        let invitation = founder.run_line(&format!("invite {} {flags}", self.name)).await.ok();
        self.run(&format!("accept {invitation}")).await.ok();
        self
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(self.program.get_program());
        // A `~` stands for a space within an argument.
        command
            .args(self.program.get_args())
            .args(line.split_whitespace().map(|word| word.replace('~', " ")));
        command
            .env_clear()
            .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
            .env("HOME", self.home.path());
        command
            .envs(self.variables.clone())
            .current_dir(&self.home)
            .stdin(Stdio::null())
            .stderr(Stdio::piped());
        command.kill_on_drop(true);
        command
    }

    pub async fn run(&self, line: &str) -> CommandOutput {
        let output = tokio::time::timeout(secs(300), self.command(line).output()).await.expect(line).unwrap();
        let [stdout, stderr] =
            [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        CommandOutput { code: output.status.code(), stdout, stderr }
    }

    pub fn follow(&self, line: &str) -> Following {
        Following::spawn(self.command(line))
    }

    pub fn write(&self, file: &str, content: impl AsRef<[u8]>) {
        std::fs::write(self.home.path().join(file), content).unwrap();
    }

    pub async fn deploy(&self, manifest: &str) -> CommandOutput {
        self.write("service.yaml", manifest);
        self.run("deploy -f service.yaml --wait --timeout 4m").await
    }

    pub fn key(&self) -> SecretKey {
        let path = self.home.path().join(format!(".config/orbweave/contexts/{}.json", self.name));
        let saved: serde_json::Value = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
        SecretKey::from_bytes(saved["secretKey"].as_str().unwrap().parse::<Hash>().unwrap().0)
    }
}

impl Node {
    pub async fn run_line(&self, line: &str) -> CommandOutput {
        self.run(&line.split_whitespace().collect::<Vec<_>>()).await
    }
}
