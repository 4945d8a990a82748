//! Checks for forbidden calls: IO in sans-IO code, system-specific calls, and placeholder macros.

use crate::Finding;
use crate::rust_text::{code_only, lines_with, product_code};

/// The directories of the sans-IO crates.
pub const SANS_IO: &[&str] = &[
    "mesh/model",
    "mesh/trust",
    "mesh/contact",
    "mesh/state",
    "mesh/links",
    "mesh/paths",
    "scheduler",
    "node/core",
    "node/pages",
    "simnet",
];

/// Names that are forbidden in sans-IO code, each with the reason. Clippy checks most of them by resolved
/// path; this list also applies where Clippy is not run.
pub const FORBIDDEN_IN_SANS_IO: &[(&str, &str)] = &[
    ("Instant::now", TIME_ADVICE),
    ("SystemTime::now", TIME_ADVICE),
    ("tokio::", "tasks and timers belong in the driver: return an output"),
    ("thread::", "tasks and timers belong in the driver: return an output"),
    ("thread_rng", RANDOMNESS_ADVICE),
    ("rand::rng(", RANDOMNESS_ADVICE),
    ("rand::random", RANDOMNESS_ADVICE),
    ("OsRng", RANDOMNESS_ADVICE),
    ("SysRng", RANDOMNESS_ADVICE),
    ("getrandom::", RANDOMNESS_ADVICE),
    ("HashMap", ORDER_ADVICE),
    ("HashSet", ORDER_ADVICE),
    ("RandomState", ORDER_ADVICE),
    ("fs::", "file access belongs in the driver: stage the write and return an output"),
    ("File::open", "file access belongs in the driver: stage the write and return an output"),
    ("TcpStream", "sockets belong in the driver: return an output"),
    ("TcpListener", "sockets belong in the driver: return an output"),
    ("UdpSocket", "sockets belong in the driver: return an output"),
    ("env::var", "pass configuration as an argument"),
    ("process::Command", "processes belong in the driver: return an output"),
];

const TIME_ADVICE: &str = "pass the time as a `Now` argument";
const RANDOMNESS_ADVICE: &str = "derive all randomness from the seed";
const ORDER_ADVICE: &str = "iteration order differs between runs: use BTreeMap or BTreeSet";

/// Names that do not compile on every supported system, or that select one.
const SYSTEM_SPECIFIC: &[&str] =
    &["rustix::", "libc::", "os::unix", "os::linux", "signal::unix", "target_os"];

/// The code that may use them. `root.rs` needs only POSIX, and Windows has a module in its place.
const PLATFORM_PATHS: &[&str] = &["node/platform/", "node/providers/src/blobs/directory/root.rs"];

/// Macros that mark unfinished work. Clippy also denies them, where it is run.
pub const UNFINISHED: &[&str] = &["todo!", "unimplemented!", "dbg!"];

/// Binaries inside sans-IO crates. They may use clocks, files and threads, and contain no protocol logic.
const BINARY_DIRS: &[&str] = &["simnet/src/bin/"];

/// The file of defects that the simulator injects. It is exempt because one defect uses a forbidden call, and
/// it is never part of a shipped binary.
const INJECTED_DEFECTS_FILE: &str = "node/core/src/defects.rs";

/// Finds uses of system time, randomness, tasks, hash ordering and IO in a file of a sans-IO crate. Comments,
/// literals and tests are ignored.
pub fn ambient(path: &str, source: &str) -> Vec<Finding> {
    if !is_sans_io(path) || is_test(path) || path == INJECTED_DEFECTS_FILE {
        return Vec::new();
    }
    let code = product_code(source);
    let found = |&(word, why): &(&str, &str)| {
        let message = format!("`{word}` in sans-IO code: {why}");
        lines_with(&code, word).into_iter().map(move |line| (line, message.clone()))
    };
    FORBIDDEN_IN_SANS_IO
        .iter()
        .flat_map(found)
        .map(|(line, message)| Finding::at(path, line, message))
        .collect()
}

/// Finds calls that only some operating systems have, in the program's code outside `orbweave-platform`.
pub fn system_specific(path: &str, source: &str) -> Vec<Finding> {
    let is_in_program = ["node/", "mesh/", "scheduler/"].iter().any(|dir| path.starts_with(dir));
    if !is_in_program || is_test(path) || PLATFORM_PATHS.iter().any(|allowed| path.starts_with(allowed)) {
        return Vec::new();
    }
    let code = product_code(source);
    SYSTEM_SPECIFIC
        .iter()
        .flat_map(|word| lines_with(&code, word).into_iter().map(move |line| (line, word)))
        .map(|(line, word)| Finding::at(path, line, format!("`{word}`: use or extend `orbweave-platform`")))
        .collect()
}

/// Finds placeholder macros such as `todo!` in any source file.
pub fn unfinished(path: &str, source: &str) -> Vec<Finding> {
    let code = code_only(source);
    UNFINISHED
        .iter()
        .flat_map(|word| lines_with(&code, word).into_iter().map(move |line| (line, word)))
        .map(|(line, word)| Finding::at(path, line, format!("`{word}`: finish it, or return an error")))
        .collect()
}

fn is_sans_io(path: &str) -> bool {
    let inside = |dir: &str| path.strip_prefix(dir).is_some_and(|rest| rest.starts_with('/'));
    SANS_IO.iter().any(|dir| inside(dir)) && !BINARY_DIRS.iter().any(|program| path.starts_with(program))
}

pub(crate) fn is_test(path: &str) -> bool {
    path.ends_with("/tests.rs")
        || path.ends_with("_tests.rs")
        || path.contains("/tests/")
        || path.contains("/benches/")
        || path.contains("/examples/")
}
