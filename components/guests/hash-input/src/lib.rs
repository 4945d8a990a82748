//! A command that writes the SHA-256 of its standard input, in hexadecimal, to standard output. For tests, it
//! accepts the arguments `fail`, `spin` and `env NAME`.

use std::fmt::Write;

use sha2::{Digest, Sha256};
use wasi::cli::{environment, stderr, stdin, stdout};
use wasi::io::streams::{OutputStream, StreamError};

wit_bindgen::generate!({
    path: [
        "../../../wit/deps/io.wit",
        "../../../wit/deps/clocks.wit",
        "../../../wit/deps/random.wit",
        "../../../wit/deps/filesystem.wit",
        "../../../wit/deps/sockets.wit",
        "../../../wit/deps/cli.wit",
    ],
    world: "wasi:cli/command",
    generate_all,
});

/// Maximum number of bytes per read.
const READ_MAX: u64 = 1 << 16;

/// Maximum number of bytes that `blocking-write-and-flush` accepts per call.
const WRITE_MAX: usize = 4096;

struct HashInput;

impl exports::wasi::cli::run::Guest for HashInput {
    fn run() -> Result<(), ()> {
        let arguments = environment::get_arguments();
        let arguments: Vec<&str> = arguments.iter().skip(1).map(String::as_str).collect();
        match arguments.as_slice() {
            [] => write_line(&stdout::get_stdout(), &hash_of_input()?),
            ["fail"] => {
                write_line(&stderr::get_stderr(), "asked to fail")?;
                Err(())
            }
            ["spin"] => loop {
                std::hint::spin_loop();
            },
            ["env", name] => write_line(&stdout::get_stdout(), &environment_variable(name)?),
            _ => {
                write_line(&stderr::get_stderr(), "usage: hash-input [fail | spin | env NAME]")?;
                Err(())
            }
        }
    }
}

fn hash_of_input() -> Result<String, ()> {
    let input = stdin::get_stdin();
    let mut hasher = Sha256::new();
    loop {
        match input.blocking_read(READ_MAX) {
            Ok(piece) => hasher.update(&piece),
            Err(StreamError::Closed) => break,
            Err(StreamError::LastOperationFailed(_)) => return Err(()),
        }
    }
    Ok(hasher.finalize().iter().fold(String::new(), |mut digits, byte| {
        let _ = write!(digits, "{byte:02x}");
        digits
    }))
}

/// Returns the value of an environment variable, or an error if it is not set.
fn environment_variable(name: &str) -> Result<String, ()> {
    environment::get_environment()
        .into_iter()
        .find_map(|(key, value)| (key == name).then_some(value))
        .ok_or(())
}

fn write_line(stream: &OutputStream, line: &str) -> Result<(), ()> {
    for chunk in format!("{line}\n").as_bytes().chunks(WRITE_MAX) {
        stream.blocking_write_and_flush(chunk).map_err(drop)?;
    }
    Ok(())
}

export!(HashInput);
