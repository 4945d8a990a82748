//! Programs of jobs that are kept ready for the next lot.

use orbweave_model::Hash;
use orbweave_model::uses::Uses;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Programs that are kept ready.
const READY_MAX: usize = 64;

/// What makes a program ready.
#[derive(Clone, PartialEq, Eq)]
pub struct Key {
    /// Its component.
    pub component: Hash,
    /// What a task may take.
    pub memory_bytes: u64,
    /// How long it may run.
    pub task_time: Duration,
    /// The job that may use more than others, and what.
    pub uses: Option<(Hash, Uses)>,
}

/// The programs, and which jobs have lots here.
pub struct Ready<P>(Arc<Mutex<Known<P>>>);

struct Known<P> {
    /// The oldest first.
    programs: Vec<(Key, P)>,
    lots: BTreeMap<Hash, usize>,
}

impl<P> Default for Ready<P> {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(Known { programs: Vec::new(), lots: BTreeMap::new() })))
    }
}

impl<P> Clone for Ready<P> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<P: Clone> Ready<P> {
    /// A lot of this job is here until what is returned is dropped. With the last one go programs that only this job
    /// may use, with their connections and what they have in the node's memory.
    pub fn lot(&self, job: Hash) -> Lot<P> {
        *self.known().lots.entry(job).or_default() += 1;
        Lot { ready: self.clone(), job }
    }

    /// A program that is ready.
    pub fn get(&self, key: &Key) -> Option<P> {
        let known = self.known();
        known.programs.iter().find(|(other, _)| other == key).map(|(_, program)| program.clone())
    }

    /// Keeps a program, unless another lot was faster: then all take that one.
    pub fn keep(&self, key: Key, program: P) -> P {
        let programs = &mut self.known().programs;
        if let Some((_, first)) = programs.iter().find(|(other, _)| *other == key) {
            return first.clone();
        }
        if programs.len() >= READY_MAX
            && let Some(oldest) = programs.iter().position(|(key, _)| key.uses.is_none())
        {
            programs.remove(oldest);
        }
        programs.push((key, program.clone()));
        program
    }
}

impl<P> Ready<P> {
    fn known(&self) -> MutexGuard<'_, Known<P>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// See [`Ready::lot`].
pub struct Lot<P> {
    ready: Ready<P>,
    job: Hash,
}

impl<P> Drop for Lot<P> {
    fn drop(&mut self) {
        let mut known = self.ready.known();
        let left = known.lots.get(&self.job).map_or(0, |lots| lots.saturating_sub(1));
        if left > 0 {
            known.lots.insert(self.job, left);
            return;
        }
        known.lots.remove(&self.job);
        let is_of_job = |key: &Key| key.uses.as_ref().is_some_and(|(job, _)| *job == self.job);
        known.programs.retain(|(key, _)| !is_of_job(key));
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
    fn what_a_job_alone_may_use_goes_with_its_last_lot() {
        let ready = Ready::default();
        let [first, second, _other] = [1, 1, 2].map(|job| ready.lot(Hash([job; 32])));
        for job in [None, Some(1), Some(2)] {
            assert_eq!(ready.keep(key(9, job), job), job);
        }
        assert_eq!(ready.keep(key(9, Some(1)), None), Some(1), "all lots have the same");
        drop(first);
        assert!(ready.get(&key(9, Some(1))).is_some());
        drop(second);
        assert!(ready.get(&key(9, Some(1))).is_none());
        assert!(ready.get(&key(9, Some(2))).is_some() && ready.get(&key(9, None)).is_some());
    }

    #[test]
    fn the_oldest_program_makes_room() {
        let ready = Ready::default();
        for component in 0..=64 {
            ready.keep(key(component, None), component);
        }
        assert_eq!((ready.get(&key(0, None)), ready.get(&key(1, None))), (None, Some(1)));
    }
}
