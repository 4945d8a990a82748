//! Runs a command that follows logs or events.

use super::{Node, secs};
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

pub struct Following {
    /// The lines that the command has printed.
    pub lines: Vec<String>,
    output: Lines<BufReader<ChildStdout>>,
    process: Child,
}

impl Following {
    pub fn start(node: &Node, args: &[&str]) -> Self {
        let mut command = Command::new(&node.program);
        command.arg("--dir").arg(node.dir.path()).args(args).stderr(Stdio::null());
        Self::spawn(command)
    }

    /// Waits until the command fails by itself, and returns its standard error if that is piped.
    pub async fn failure(self) -> String {
        let output = tokio::time::timeout(secs(60), self.process.wait_with_output()).await.unwrap().unwrap();
        assert_eq!(output.status.code(), Some(1));
        String::from_utf8_lossy(&output.stderr).into_owned()
    }

    pub fn spawn(mut command: Command) -> Self {
        command.stdout(Stdio::piped());
        let mut process = command.kill_on_drop(true).spawn().unwrap();
        Self { lines: Vec::new(), output: BufReader::new(process.stdout.take().unwrap()).lines(), process }
    }

    /// Reads up to a line that contains `text`.
    pub async fn wait_for(&mut self, text: &str) {
        while !self.lines.iter().any(|line| line.contains(text)) {
            let line = tokio::time::timeout(secs(90), self.output.next_line()).await;
            self.lines.push(line.expect(text).unwrap().expect("the command has ended"));
        }
    }
}
