//! Runs a command that follows logs or events.

use super::{Node, secs};
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

pub struct Following {
    /// The lines that the command has printed.
    pub lines: Vec<String>,
    output: Lines<BufReader<ChildStdout>>,
    _process: Child,
}

impl Following {
    pub fn start(node: &Node, args: &[&str]) -> Self {
        let mut command = Command::new(&node.program);
        command.arg("--dir").arg(node.dir.path()).args(args).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut process = command.kill_on_drop(true).spawn().unwrap();
        Self {
            lines: Vec::new(),
            output: BufReader::new(process.stdout.take().unwrap()).lines(),
            _process: process,
        }
    }

    /// Reads up to a line that contains `text`.
    pub async fn wait_for(&mut self, text: &str) {
        while !self.lines.iter().any(|line| line.contains(text)) {
            let line = tokio::time::timeout(secs(90), self.output.next_line()).await;
            self.lines.push(line.expect(text).unwrap().expect("the command has ended"));
        }
    }
}
