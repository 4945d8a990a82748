//! Windows, which runs the command line but no nodes. Calls that only a node makes fail as unsupported.
//!
//! Each item is documented where Linux defines it.
#![allow(missing_docs)]

mod files;
mod signals;

pub use files::*;
pub use signals::*;
pub use std::os::windows::fs::symlink_dir;

use crate::types::{ProcessLimits, ProcessSignal};
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::LazyLock;
use std::time::{Duration, Instant};
use tokio::net::{TcpListener, TcpStream};

pub const CAN_RUN_NODES: bool = false;
pub const HOME_VARIABLE: &str = "USERPROFILE";
pub const BROWSER_COMMAND: &[&str] = &["rundll32", "url.dll,FileProtocolHandler"];

pub type LocalListener = TcpListener;

fn unsupported<T>() -> io::Result<T> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "not supported on Windows"))
}

pub fn listen_local(_path: &Path) -> io::Result<LocalListener> {
    unsupported()
}

pub async fn connect_local(_path: &Path) -> io::Result<TcpStream> {
    let advice = "Windows runs no nodes: forward a node's admin port with SSH, and pass --admin IP:PORT";
    Err(io::Error::new(io::ErrorKind::Unsupported, advice))
}

pub fn read_hidden_line(prompt: &str) -> io::Result<String> {
    eprint!("{prompt}");
    console::Term::stderr().read_secure_line()
}

pub fn time_since_boot() -> Duration {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed()
}

/// Returns 0, which [`MetadataExt::uid`] gives as the owner of every file.
pub fn user_id() -> u32 {
    0
}

pub fn is_root() -> bool {
    false
}

pub fn open_files_max() -> Option<u64> {
    None
}

pub fn raise_open_file_limit(_wanted: u64) {}

pub fn restrict_this_process(_limits: ProcessLimits) -> io::Result<()> {
    unsupported()
}

pub fn disable_core_dumps() -> io::Result<()> {
    unsupported()
}

pub fn thread_cpu_time() -> Duration {
    time_since_boot()
}

pub fn send_signal(_pid: u32, _signal: ProcessSignal) -> io::Result<()> {
    unsupported()
}

#[doc(hidden)]
pub fn kill_process_group(_pid: u32) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

pub fn use_own_process_group(command: &mut tokio::process::Command) {
    const CREATE_NEW_PROCESS_GROUP: u32 = 0x200;
    command.creation_flags(CREATE_NEW_PROCESS_GROUP);
}

pub fn detach_from_terminal() -> io::Result<()> {
    unsupported()
}

pub fn has_lost_terminal() -> bool {
    false
}

pub fn discard_stdout() -> io::Result<()> {
    unsupported()
}

pub fn redirect_stderr(_file: &File) -> io::Result<()> {
    unsupported()
}

pub fn stderr_bytes() -> io::Result<u64> {
    unsupported()
}

pub fn is_stderr(_path: &Path) -> bool {
    false
}

pub fn truncate_stderr() -> io::Result<()> {
    unsupported()
}

pub trait ExitStatusExt {
    fn signal(&self) -> Option<i32> {
        None
    }
}

impl ExitStatusExt for std::process::ExitStatus {}
