//! The calls that differ between operating systems. This crate is internal to Orbweave, and has no stable API.
//!
//! Every system exports the same names, so that other crates need no conditional compilation:
//!
//! | System | Modules | Runs |
//! |---|---|---|
//! | Linux | `unix`, `linux` | everything |
//! | macOS | `unix`, `macos`, `portable` | the command line, and a node for development |
//! | Windows | `windows`, `portable` | the command line |
//!
//! ```
//! assert!(orbweave_platform::cpu_milli() > 0);
//! ```
#![doc(hidden)]

#[cfg(target_os = "linux")]
mod linux;
// The tests run the fallbacks for other systems on Linux too.
#[cfg(all(unix, any(test, not(target_os = "linux"))))]
#[cfg_attr(test, allow(dead_code))]
mod macos;
#[cfg(any(test, not(target_os = "linux")))]
mod portable;
#[cfg(all(test, target_os = "linux"))]
mod tests;
mod types;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(target_os = "linux")]
pub use linux::*;
#[cfg(all(unix, not(target_os = "linux")))]
pub use macos::*;
#[cfg(not(target_os = "linux"))]
pub use portable::*;
pub use types::*;
#[cfg(unix)]
pub use unix::*;
#[cfg(windows)]
pub use windows::*;

use rustix::io::Errno as SocketErrno;

/// The memory that is assumed if the operating system does not report it.
const MEMORY_BYTES_DEFAULT: u64 = 1 << 30;

/// Returns the memory that this process may use, in bytes.
pub fn memory_bytes() -> u64 {
    effective_memory().map_or(MEMORY_BYTES_DEFAULT, |memory| memory.total)
}

/// Returns whether binding a socket failed because this machine does not have the address.
pub fn is_foreign_address_error(error: &std::io::Error) -> bool {
    matches!(SocketErrno::from_io_error(error), Some(SocketErrno::ADDRNOTAVAIL | SocketErrno::AFNOSUPPORT))
}
