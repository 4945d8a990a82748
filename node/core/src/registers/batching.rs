//! When rounds begin: what is asked for while others are under way waits for these, though just for a moment, and begins
//! as one batch. So a busy node sends few messages and seldom flushes its disk; sequential operations never wait.

use super::Register;
use orbweave_model::Mono;
use std::time::Duration;

/// The longest time for which something waits for others.
const WAIT_MAX: Duration = Duration::from_millis(10);

/// Reads, or writes: these wait for disks, so that reads do not wait for them.
#[derive(Debug, Default)]
struct Group {
    waiting: Vec<Register>,
    /// When they begin, whatever becomes of the others.
    due: Mono,
    /// Which batch was begun last, and how many of its rounds have not ended.
    batch: u64,
    left: usize,
}

/// The batch of a round: of reads or of writes, and its number.
pub(super) type Batch = (bool, u64);

#[derive(Debug, Default)]
pub(super) struct Batching {
    reads: Group,
    writes: Group,
}

impl Batching {
    fn group(&mut self, reads: bool) -> &mut Group {
        if reads { &mut self.reads } else { &mut self.writes }
    }

    /// Somebody wants something of a register.
    pub fn add(&mut self, now: Mono, reads: bool, register: Register) {
        let group = self.group(reads);
        if group.waiting.is_empty() {
            group.due = now + WAIT_MAX;
        }
        group.waiting.push(register);
    }

    /// What begins now, and as which batch.
    pub fn take_ready(&mut self, now: Mono) -> Option<(Batch, Vec<Register>)> {
        for reads in [true, false] {
            let group = self.group(reads);
            if !group.waiting.is_empty() && (group.left == 0 || group.due <= now) {
                (group.batch, group.left) = (group.batch + 1, 0);
                return Some(((reads, group.batch), std::mem::take(&mut group.waiting)));
            }
        }
        None
    }

    /// A round of this batch begins.
    pub fn begin(&mut self, (reads, batch): Batch) {
        let group = self.group(reads);
        group.left += usize::from(group.batch == batch);
    }

    /// It has ended.
    pub fn end(&mut self, (reads, batch): Batch) {
        let group = self.group(reads);
        group.left = group.left.saturating_sub(usize::from(group.batch == batch));
    }

    /// When something begins though others have not ended.
    pub fn due(&self) -> Option<Mono> {
        let groups = [&self.reads, &self.writes].into_iter();
        groups.filter(|group| !group.waiting.is_empty()).map(|group| group.due).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_model::WorkloadName;

    #[test]
    fn what_is_asked_for_meanwhile_begins_once_the_others_have_ended_or_after_a_moment() {
        let mut batching = Batching::default();
        let register = |key: &str| {
            let workload: WorkloadName = "shop".parse().unwrap();
            (workload, (String::new(), key.to_owned()))
        };
        let (now, later) = (Mono(0), Mono(0) + WAIT_MAX);
        let keys = |ready: Option<(Batch, Vec<Register>)>| {
            ready.map(|(_, ready)| ready.into_iter().map(|(_, (_, key))| key).collect::<Vec<_>>())
        };
        batching.add(now, false, register("a"));
        let (batch, ready) = batching.take_ready(now).unwrap();
        assert_eq!(ready, [register("a")]);
        batching.begin(batch);
        batching.add(now, false, register("b"));
        batching.add(now, false, register("c"));
        assert_eq!(batching.take_ready(now), None);
        batching.add(now, true, register("d"));
        assert_eq!(keys(batching.take_ready(now)), Some(vec!["d".to_owned()]), "a read waits for no write");
        batching.end(batch);
        assert_eq!(keys(batching.take_ready(now)), Some(vec!["b".to_owned(), "c".to_owned()]));
        batching.begin((false, 2));
        batching.add(now, false, register("e"));
        batching.end(batch);
        assert_eq!((batching.take_ready(now), batching.due()), (None, Some(later)));
        assert_eq!(keys(batching.take_ready(later)), Some(vec!["e".to_owned()]));
        assert_eq!(batching.due(), None);
    }
}
