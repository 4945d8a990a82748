//! A cache of job programs that are ready to run the next batch.

use orbweave_model::Hash;
use orbweave_model::uses::Uses;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Number of cached programs at which eviction starts.
const CACHED_PROGRAMS_MAX: usize = 64;

/// The key of the program cache: all settings that determine how a job's program is set up.
#[derive(Clone, PartialEq, Eq)]
pub struct Key {
    /// The hash of the program's component.
    pub component: Hash,
    /// The memory limit of a task, in bytes.
    pub memory_bytes: u64,
    /// The time limit of a task.
    pub task_time: Duration,
    /// The job's identity hash and the additional resources granted to it, if there are any. When set, other
    /// jobs cannot use the cached program.
    pub uses: Option<(Hash, Uses)>,
}

/// A cache of job programs that are ready to run. It also tracks which jobs have batches on this node.
pub struct ProgramCache<P>(Arc<Mutex<CacheState<P>>>);

struct CacheState<P> {
    /// The cached programs, oldest first.
    programs: Vec<(Key, P)>,
    batch_count_by_job: BTreeMap<Hash, usize>,
}

impl<P> Default for ProgramCache<P> {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(CacheState { programs: Vec::new(), batch_count_by_job: BTreeMap::new() })))
    }
}

impl<P> Clone for ProgramCache<P> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<P: Clone> ProgramCache<P> {
    /// Registers a batch of this job until the returned guard is dropped. Dropping a job's last guard evicts
    /// the programs that only this job may use, which releases their connections and memory.
    pub fn register_batch(&self, job: Hash) -> BatchGuard<P> {
        *self.lock_state().batch_count_by_job.entry(job).or_default() += 1;
        BatchGuard { cache: self.clone(), job_identity: job }
    }

    /// Returns the cached program for `key`, if any.
    pub fn get(&self, key: &Key) -> Option<P> {
        let state = self.lock_state();
        state.programs.iter().find(|(other, _)| other == key).map(|(_, program)| program.clone())
    }

    /// Caches and returns a program. If another batch has already cached a program for `key`, returns that
    /// program instead.
    pub fn get_or_insert(&self, key: Key, program: P) -> P {
        let programs = &mut self.lock_state().programs;
        if let Some((_, first)) = programs.iter().find(|(other, _)| *other == key) {
            return first.clone();
        }
        if programs.len() >= CACHED_PROGRAMS_MAX
            && let Some(oldest) = programs.iter().position(|(key, _)| key.uses.is_none())
        {
            programs.remove(oldest);
        }
        programs.push((key, program.clone()));
        program
    }
}

impl<P> ProgramCache<P> {
    fn lock_state(&self) -> MutexGuard<'_, CacheState<P>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A guard that keeps a batch registered in the program cache until it is dropped.
pub struct BatchGuard<P> {
    cache: ProgramCache<P>,
    job_identity: Hash,
}

impl<P> Drop for BatchGuard<P> {
    fn drop(&mut self) {
        let mut state = self.cache.lock_state();
        let remaining =
            state.batch_count_by_job.get(&self.job_identity).map_or(0, |count| count.saturating_sub(1));
        if remaining > 0 {
            state.batch_count_by_job.insert(self.job_identity, remaining);
            return;
        }
        state.batch_count_by_job.remove(&self.job_identity);
        let is_of_job = |key: &Key| key.uses.as_ref().is_some_and(|(job, _)| *job == self.job_identity);
        state.programs.retain(|(key, _)| !is_of_job(key));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(component: u8, job: Option<u8>) -> Key {
        let uses = job.map(|job| (Hash([job; 32]), Uses::default()));
        Key { component: Hash([component; 32]), memory_bytes: 1, task_time: Duration::ZERO, uses }
    }

    #[test]
    fn job_specific_program_is_evicted_with_the_last_batch() {
        let ready = ProgramCache::default();
        let [first, second, _other] = [1, 1, 2].map(|job| ready.register_batch(Hash([job; 32])));
        for job in [None, Some(1), Some(2)] {
            assert_eq!(ready.get_or_insert(key(9, job), job), job);
        }
        assert_eq!(ready.get_or_insert(key(9, Some(1)), None), Some(1), "all batches share one program");
        drop(first);
        assert!(ready.get(&key(9, Some(1))).is_some());
        drop(second);
        assert!(ready.get(&key(9, Some(1))).is_none());
        assert!(ready.get(&key(9, Some(2))).is_some() && ready.get(&key(9, None)).is_some());
    }

    #[test]
    fn oldest_program_is_evicted_when_full() {
        let ready = ProgramCache::default();
        for component in 0..=64 {
            ready.get_or_insert(key(component, None), component);
        }
        assert_eq!((ready.get(&key(0, None)), ready.get(&key(1, None))), (None, Some(1)));
    }
}
