//! Reads a script or a shell's input as it arrives, and divides it into statements.

use crate::output;
use crate::store::data::is_stdio_path;
use orbweave_failure::Failure;
use orbweave_sqlite::split_statements;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use tokio::sync::mpsc::{self, Receiver};

const READ_BYTES: usize = 256 << 10;
/// The engine's limit on the length of a statement.
const STATEMENT_BYTES_MAX: usize = 1 << 20;
const TABLES_QUERY: &str =
    "SELECT name, type FROM sqlite_schema WHERE type IN ('table', 'view') ORDER BY name;";
const SCHEMA_QUERY: &str = "SELECT sql FROM sqlite_schema WHERE sql IS NOT NULL ORDER BY tbl_name, rowid;";

pub(super) struct Input {
    chunks: Receiver<io::Result<Vec<u8>>>,
    /// The text after the last complete statement.
    pending: Vec<u8>,
    has_ended: bool,
    /// The numbers of the statements and line breaks before `pending`.
    statement_count: usize,
    line_count: usize,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Statement {
    pub text: String,
    pub number: usize,
    pub line: usize,
}

impl Input {
    /// Reads the text, or else the file, or else standard input.
    pub fn open(text: Option<String>, file: Option<&Path>) -> Result<Self, Failure> {
        let mut source: Box<dyn Read + Send> = match (&text, file.filter(|file| !is_stdio_path(file))) {
            (Some(_), _) => Box::new(io::empty()),
            (None, Some(path)) => Box::new(
                File::open(path).map_err(|e| Failure::new(format!("cannot read {}: {e}", path.display())))?,
            ),
            (None, None) => Box::new(io::stdin()),
        };
        let (sender, chunks) = mpsc::channel(1);
        std::thread::spawn(move || {
            let mut buffer = vec![0; READ_BYTES];
            loop {
                let chunk = match source.read(&mut buffer) {
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                    Ok(0) => return,
                    read => read.map(|count| buffer[..count].to_vec()),
                };
                if sender.blocking_send(chunk).is_err() {
                    return;
                }
            }
        });
        let pending = text.unwrap_or_default().into_bytes();
        Ok(Self { chunks, pending, has_ended: false, statement_count: 0, line_count: 0 })
    }

    pub fn has_ended(&self) -> bool {
        self.has_ended
    }

    pub fn has_partial_statement(&self) -> bool {
        !split_statements(&String::from_utf8_lossy(&self.pending)).is_empty()
    }

    pub fn discard(&mut self) {
        self.pending.clear();
    }

    /// Waits for more text, or for the end. This method is cancel safe.
    pub async fn read(&mut self) -> Result<(), Failure> {
        match self.chunks.recv().await.transpose() {
            Ok(Some(chunk)) => self.pending.extend(chunk),
            Ok(None) => self.has_ended = true,
            Err(error) => return Err(Failure::new(format!("cannot read the statements: {error}"))),
        }
        Ok(())
    }

    /// Replaces a command that starts with a dot. A shell runs no unfinished statement when its input ends.
    pub fn expand_shell_command(&mut self, help: &str) {
        let query = match self.pending.trim_ascii() {
            _ if self.has_ended => "",
            b".tables" => TABLES_QUERY,
            b".schema" => SCHEMA_QUERY,
            b".quit" | b".exit" => {
                self.has_ended = true;
                ""
            }
            [b'.', ..] => {
                output::note(help);
                ""
            }
            _ => return,
        };
        self.pending = query.into();
    }

    /// Removes the complete statements. The last of a script needs no semicolon.
    pub fn take_statements(&mut self) -> Result<Vec<Statement>, Failure> {
        let text = self.pending.utf8_chunks().next().map_or("", |chunk| chunk.valid());
        let is_cut = |error: std::str::Utf8Error| error.error_len().is_none() && !self.has_ended;
        if !str::from_utf8(&self.pending).err().is_none_or(is_cut) || text.contains('\0') {
            let line =
                self.line_count + text.split('\0').next().unwrap_or_default().matches('\n').count() + 1;
            return Err(self
                .unusable(format!("line {line} is not UTF-8 text"))
                .fix("convert a script to UTF-8, for example with `iconv`; to load an SQLite file, use `orbweave store import`"));
        }
        // More text keeps an unfinished statement from ending where the input does.
        let extended = format!("{text}{}", if self.has_ended { "" } else { "\nmore" });
        let (mut statements, mut taken) = (Vec::new(), 0);
        for piece in split_statements(&extended) {
            let start = piece.as_ptr().addr() - extended.as_ptr().addr();
            let Some(with_gap) = text.get(taken..start + piece.len()) else { break };
            let comments =
                piece.lines().map(str::trim).take_while(|of| of.is_empty() || of.starts_with("--"));
            let line = self.line_count + text[taken..start].matches('\n').count() + comments.count() + 1;
            self.line_count += with_gap.matches('\n').count();
            self.statement_count += 1;
            statements.push(Statement { text: piece.to_owned(), number: self.statement_count, line });
            taken += with_gap.len();
        }
        self.pending.drain(..taken);
        if self.pending.len() > STATEMENT_BYTES_MAX {
            let problem = format!("statement {} is longer than 1 MiB", self.statement_count + 1);
            return Err(self.unusable(problem).fix("divide the statement, or close its quotes"));
        }
        Ok(statements)
    }

    fn unusable(&self, problem: String) -> Failure {
        match self.statement_count {
            0 => Failure::new(format!("not applied: {problem}")),
            count => Failure::new(format!(
                "not applied: {problem}. What the first {count} statements committed remains"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_and_their_lines_do_not_depend_on_how_the_text_arrives() {
        let script = "SELECT 'é;x';\n\n-- two;\nCREATE TRIGGER t AFTER DELETE ON a BEGIN\n SELECT 1; END; /* ; */\nSELECT 3";
        for chunk_bytes in 1..=script.len() {
            let (mut input, mut found) = (Input::open(Some(String::new()), None).unwrap(), Vec::new());
            for chunk in script.as_bytes().chunks(chunk_bytes).chain([&[][..]]) {
                input.pending.extend(chunk);
                input.has_ended = chunk.is_empty();
                found.extend(input.take_statements().unwrap());
            }
            let ends: Vec<_> =
                found.iter().map(|of| (of.number, of.line, &of.text[of.text.len() - 4..])).collect();
            assert_eq!(ends, [(1, 1, ";x';"), (2, 4, "END;"), (3, 5, "CT 3")]);
        }
    }
}
