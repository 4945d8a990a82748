//! Records the end of a toolchain's output, so that `dev` can include it in a response.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::io::{AsyncRead, AsyncReadExt};

/// Maximum number of bytes that are kept.
const TAIL_BYTES_MAX: usize = 16 << 10;
const ESCAPE: char = '\x1b';

tokio::task_local! {
    static CURRENT: OutputTail;
}

/// The last bytes that the latest program of a build has printed. Clones share the bytes.
#[derive(Clone, Default)]
pub(crate) struct OutputTail(Arc<Mutex<TailState>>);

#[derive(Default)]
struct TailState {
    bytes: VecDeque<u8>,
    is_truncated: bool,
}

impl OutputTail {
    /// Awaits `build`, and records the output of its programs. They write to pipes instead of the terminal.
    pub(crate) async fn record<T>(&self, build: impl Future<Output = T>) -> T {
        CURRENT.scope(self.clone(), build).await
    }

    /// Returns the output as plain text. Unless it is empty, it ends with a newline.
    pub(crate) fn text(&self) -> String {
        let mut state = self.lock();
        let text = to_plain_text(&String::from_utf8_lossy(state.bytes.make_contiguous()));
        match text.trim_end() {
            "" => String::new(),
            text if state.is_truncated => {
                let whole_lines = text.split_once('\n').map_or(text, |(_, rest)| rest);
                format!("(the terminal of `orbweave dev` has the earlier output)\n{whole_lines}\n")
            }
            text => format!("{text}\n"),
        }
    }

    /// Empties and returns the tail of the current build, or returns `None` if that is not recorded.
    pub(super) fn start_program() -> Option<Self> {
        let tail = CURRENT.try_with(Self::clone).ok()?;
        *tail.lock() = TailState::default();
        Some(tail)
    }

    /// Records the bytes from `pipe` and copies them to standard error, until the pipe is closed.
    pub(super) async fn forward(self, pipe: Option<impl AsyncRead + Unpin>) {
        let Some(mut pipe) = pipe else { return };
        let mut chunk = vec![0; TAIL_BYTES_MAX];
        while let Ok(length @ 1..) = pipe.read(&mut chunk).await {
            self.push(&chunk[..length]);
            // A closed standard error must not stop the build.
            let _ = io::stderr().write_all(&chunk[..length]);
        }
    }

    fn push(&self, chunk: &[u8]) {
        let mut state = self.lock();
        state.bytes.extend(chunk);
        let excess = state.bytes.len().saturating_sub(TAIL_BYTES_MAX);
        state.bytes.drain(..excess);
        state.is_truncated |= excess > 0;
    }

    fn lock(&self) -> MutexGuard<'_, TailState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Removes colours, hyperlinks, and control characters other than newlines and tabs.
fn to_plain_text(text: &str) -> String {
    let (mut plain, mut characters) = (String::new(), text.chars());
    while let Some(character) = characters.next() {
        if character == ESCAPE {
            let _last_of_sequence = match characters.next() {
                Some('[') => characters.find(|c| ('@'..='~').contains(c)),
                Some(']') => match characters.find(|c| matches!(*c, '\x07' | ESCAPE)) {
                    Some(ESCAPE) => characters.next(),
                    last => last,
                },
                last => last,
            };
        } else if !character.is_control() || matches!(character, '\n' | '\t') {
            plain.push(character);
        }
    }
    plain
}
