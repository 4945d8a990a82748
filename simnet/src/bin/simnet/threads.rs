//! Distributes tasks across threads, for `swarm`, `run --seeds` and `plants`.

use std::sync::Mutex;
use std::thread;

/// Calls `work` for each task on `jobs` threads (by default, one per processor). Tasks start in order.
pub fn for_each_parallel<T: Send>(
    jobs: Option<usize>,
    tasks: impl IntoIterator<Item = T, IntoIter: Send>,
    work: impl Fn(T) + Sync,
) {
    let tasks = Mutex::new(tasks.into_iter());
    let next = || tasks.lock().ok().and_then(|mut tasks| tasks.next());
    let jobs = jobs.unwrap_or_else(|| thread::available_parallelism().map_or(1, usize::from));
    thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(|| {
                while let Some(task) = next() {
                    work(task);
                }
            });
        }
    });
}
