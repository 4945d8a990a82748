//! Limits how many tests run a mesh concurrently and for how long, and records how long each takes.
//!
//! The package's `build.rs` raises the number of test threads, so that these permits are the only limit.

use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File};
use std::io::Write;
use std::sync::{LazyLock, mpsc};
use std::time::{Duration, Instant};
use tokio::sync::{Semaphore, SemaphorePermit};

/// Most meshes wait for timers most of the time, so several share a processor.
const MESHES_PER_PROCESSOR: usize = 3;
const MESHES_MAX: usize = 16;
/// Time after which an ordinary test counts as hung.
const TEST_TIMEOUT: Duration = Duration::from_secs(900);

static MESH_COUNT: LazyLock<usize> = LazyLock::new(|| {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    (processors * MESHES_PER_PROCESSOR).min(MESHES_MAX)
});
static PERMITS: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(*MESH_COUNT));
/// One line per test of the latest run: seconds, permits and name.
static TIMES: LazyLock<File> =
    LazyLock::new(|| File::create(concat!(env!("CARGO_TARGET_TMPDIR"), "/mesh-times.txt")).unwrap());

/// Permission to run a mesh.
pub struct Permit {
    held: SemaphorePermit<'static>,
    acquired_at: Instant,
    _watchdog: mpsc::SyncSender<()>,
}

impl Permit {
    /// A hung test would block all that need every permit, so it ends the run.
    fn new(held: SemaphorePermit<'static>) -> Self {
        let ((watchdog, released), test) = (mpsc::sync_channel(0), std::thread::current());
        let is_ordinary = env!("CARGO_CRATE_NAME") == "mesh"
            && !super::is_nightly()
            && !std::env::args().any(|arg| arg.ends_with("-ignored"));
        std::thread::spawn(move || {
            if is_ordinary && released.recv_timeout(TEST_TIMEOUT) == Err(mpsc::RecvTimeoutError::Timeout) {
                // The harness captures `eprintln!`.
                let _ =
                    writeln!(std::io::stderr(), "test {} ... FAILED: it hangs", test.name().unwrap_or("?"));
                kill_children();
                std::process::exit(1);
            }
        });
        Self { held, acquired_at: Instant::now(), _watchdog: watchdog }
    }
}

fn kill_children() {
    for thread in fs::read_dir("/proc/self/task").into_iter().flatten().flatten() {
        let children = fs::read_to_string(thread.path().join("children")).unwrap_or_default();
        for child in children.split_whitespace().filter_map(|pid| Pid::from_raw(pid.parse().ok()?)) {
            let _ = kill_process(child, Signal::KILL);
        }
    }
}

/// Waits for a permit to run a mesh alongside the other tests of this binary.
pub async fn acquire_permit() -> Permit {
    Permit::new(PERMITS.acquire().await.unwrap())
}

/// Acquires all permits, so that no other test of this binary runs a mesh concurrently.
pub async fn acquire_all_permits() -> Permit {
    // Queueing would leave permits unused until the slowest running test ends. By polling, these tests run last.
    loop {
        tokio::time::sleep(Duration::from_millis(200)).await;
        if let Ok(held) = PERMITS.try_acquire_many(*MESH_COUNT as u32) {
            return Permit::new(held);
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let (seconds, test) = (self.acquired_at.elapsed().as_secs_f64(), std::thread::current());
        let line = format!("{seconds:6.1} {:2} {}\n", self.held.num_permits(), test.name().unwrap_or("?"));
        let _ = (&*TIMES).write_all(line.as_bytes());
    }
}
