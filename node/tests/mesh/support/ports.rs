//! Allocates ranges of free ports below the system's ephemeral range.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

const FIRST: u32 = 20_000;
const END: u32 = 32_000;
const PER_NODE: u32 = 4;

/// Index of this process's next range, relative to a starting point that differs between processes.
static NEXT: AtomicU32 = AtomicU32::new(0);

/// Returns the first of four consecutive free ports that no other test of this binary has been given.
pub fn allocate_four() -> u16 {
    let ranges = (END - FIRST) / PER_NODE;
    let offset = std::process::id().wrapping_mul(2_654_435_761) % ranges;
    for _ in 0..ranges {
        let index = (offset + NEXT.fetch_add(1, Relaxed)) % ranges;
        let first = u16::try_from(FIRST + index * PER_NODE).unwrap();
        if (first..first + 4).all(is_free) {
            return first;
        }
    }
    panic!("no four free ports between {FIRST} and {END}");
}

fn is_free(port: u16) -> bool {
    let at = (Ipv4Addr::UNSPECIFIED, port);
    TcpListener::bind(at).is_ok() && UdpSocket::bind(at).is_ok()
}
