//! Detects that this node's disk went back in time, as after the restore of a snapshot.
//!
//! Each batch of writes that holds data or votes advances a persisted count. Messages carry the durable count as
//! a [`ProgressMark`]. Peers remember the latest marks, and send them back when a link comes up. A mark beyond
//! what the disk holds proves that acknowledged writes are missing.

use crate::context::Context;
use crate::entry::DatabaseEntry;
use crate::io::{BatchId, Write};
use crate::protocol::progress::ProgressMark;
use orbweave_model::{Hash, Mono, NodeId, Wall, limit, wire};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// Number of random bits below the start time in the ID of a run.
const RUN_RANDOM_BITS: u32 = 22;
const EARLIER_RUNS_MAX: usize = 16;
/// Number of runs of a peer whose marks are kept. The current run may send a mark before it has heard of the
/// previous one's.
pub(crate) const MARKS_PER_PEER_MAX: usize = 2;
const PEERS_MAX: usize = 4 * limit::MEMBERS_MAX;
const PEER_MARK_SAVE_INTERVAL: Duration = Duration::from_secs(10);
/// How often a peer is sent its marks, one tick apart, because datagrams can be lost.
const REMINDER_COUNT: u8 = 3;
/// The key of the count. It has the prefix of stores, whose entries the driver can write cheaply.
const PROGRESS_KEY: &[u8] = b"store !progress";
const EARLIER_RUNS_KEY: &[u8] = b"progress runs";

#[derive(Debug, Default)]
pub(crate) struct ProgressTracker {
    tag_key: [u8; 32],
    run: u64,
    batch_count: u64,
    counts_awaiting_disk: VecDeque<(BatchId, u64)>,
    /// The final batch count of each earlier run, oldest first.
    earlier_runs: Vec<(u64, u64)>,
    /// The marks of runs that started up to this time and are not in `earlier_runs` prove nothing.
    forgotten_until: Wall,
    marks_by_peer: BTreeMap<NodeId, Vec<ProgressMark>>,
    unsaved_peers: BTreeSet<NodeId>,
    next_save_at: Mono,
    remaining_reminders_by_peer: BTreeMap<NodeId, u8>,
}

fn start_time(run: u64) -> Wall {
    Wall(run >> RUN_RANDOM_BITS)
}

fn put(key: &[u8], entry: &DatabaseEntry) -> Write {
    Write::PutEntry { key: key.to_vec(), value: wire::encode(entry) }
}

fn peer_key(peer: NodeId) -> Vec<u8> {
    format!("progress of {peer}").into_bytes()
}

impl ProgressTracker {
    pub fn new(ctx: &Context, random: u64) -> Self {
        let secret = ctx.sign_statement(&wire::encode(&("progress marks",)));
        let run = ctx.wall_time().0 << RUN_RANDOM_BITS | random >> (u64::BITS - RUN_RANDOM_BITS);
        Self { tag_key: Hash::of(&secret.0).0, run, ..Self::default() }
    }

    /// Restores the entries of earlier runs.
    pub fn restore(&mut self, ctx: &mut Context, entries: &[DatabaseEntry]) {
        let mut last_run = None;
        for entry in entries {
            match entry {
                DatabaseEntry::Progress(run, count) => last_run = Some((*run, *count)),
                DatabaseEntry::EarlierRuns(runs, until) => {
                    (self.earlier_runs, self.forgotten_until) = (runs.clone(), *until)
                }
                DatabaseEntry::PeerProgress(peer, marks) => {
                    drop(self.marks_by_peer.insert(*peer, marks.clone()))
                }
                _ => {}
            }
        }
        let Some(last_run) = last_run.filter(|run| !self.earlier_runs.contains(run)) else { return };
        self.earlier_runs.push(last_run);
        if self.earlier_runs.len() > EARLIER_RUNS_MAX {
            self.forgotten_until = self.forgotten_until.max(start_time(self.earlier_runs.remove(0).0));
        }
        self.persist_earlier_runs(ctx);
    }

    fn persist_earlier_runs(&self, ctx: &mut Context) {
        let entry = DatabaseEntry::EarlierRuns(self.earlier_runs.clone(), self.forgotten_until);
        ctx.queue_write(put(EARLIER_RUNS_KEY, &entry));
    }

    /// Queues writes for everything that this part persists.
    pub fn rewrite(&mut self, ctx: &mut Context) {
        self.persist_earlier_runs(ctx);
        self.unsaved_peers.extend(self.marks_by_peer.keys());
        self.next_save_at = ctx.now.mono;
        ctx.advances_progress = true;
    }

    fn mark(&self, run: u64, batch_count: u64) -> ProgressMark {
        let hash = blake3::keyed_hash(&self.tag_key, [run, batch_count].map(u64::to_le_bytes).as_flattened());
        let tag = hash.as_bytes().iter().take(8).fold(0, |tag, byte| tag << 8 | u64::from(*byte));
        ProgressMark { run, batch_count, tag }
    }

    /// Counts the next batch, which holds data or votes.
    pub fn advance(&mut self, ctx: &mut Context) {
        self.batch_count += 1;
        self.counts_awaiting_disk.push_back((ctx.next_batch_id(), self.batch_count));
        ctx.queue_write(put(PROGRESS_KEY, &DatabaseEntry::Progress(self.run, self.batch_count)));
    }

    pub fn on_persisted(&mut self, ctx: &mut Context, batch: BatchId) {
        while let Some((_, count)) =
            self.counts_awaiting_disk.pop_front_if(|(written_in, _)| *written_in <= batch)
        {
            ctx.durable_progress = Some(self.mark(self.run, count));
        }
    }

    /// Checks a mark of this node that a peer has seen. Returns whether the disk lacks the writes that it counts.
    pub fn is_beyond_disk(&mut self, mark: ProgressMark) -> bool {
        if mark != self.mark(mark.run, mark.batch_count) {
            return false;
        }
        if mark.run == self.run {
            // The machine resumed from a snapshot that includes its memory.
            let is_beyond = mark.batch_count > self.batch_count;
            self.batch_count = self.batch_count.max(mark.batch_count);
            return is_beyond;
        }
        let is_beyond = match self.earlier_runs.iter().find(|(run, _)| *run == mark.run) {
            Some((_, count)) => mark.batch_count > *count,
            None => start_time(mark.run) > self.forgotten_until,
        };
        if is_beyond {
            self.forgotten_until = self.forgotten_until.max(start_time(mark.run));
        }
        is_beyond
    }

    /// Forgets the earlier runs, so that a peer that returns later does not reveal the same loss again.
    pub fn on_state_lost(&mut self, ctx: &mut Context) {
        let starts = self.earlier_runs.drain(..).map(|(run, _)| start_time(run));
        self.forgotten_until = starts.fold(self.forgotten_until.max(ctx.wall_time()), Wall::max);
        self.persist_earlier_runs(ctx);
        ctx.advances_progress = true;
    }

    pub fn on_peer_mark(&mut self, peer: NodeId, mark: ProgressMark) {
        let marks = self.marks_by_peer.entry(peer).or_default();
        match marks.iter_mut().find(|known| known.run == mark.run) {
            Some(known) if known.batch_count >= mark.batch_count => return,
            Some(known) => *known = mark,
            None => {
                if !marks.is_empty() {
                    self.remaining_reminders_by_peer.entry(peer).or_insert(1);
                }
                marks.insert(0, mark);
                marks.truncate(MARKS_PER_PEER_MAX);
            }
        }
        self.unsaved_peers.insert(peer);
    }

    /// Returns the marks to send to a peer whose link has come up, and schedules their repetition.
    pub fn on_link_up(&mut self, peer: NodeId) -> Option<Vec<ProgressMark>> {
        let marks = self.marks_by_peer.get(&peer)?.clone();
        self.remaining_reminders_by_peer.insert(peer, REMINDER_COUNT - 1);
        Some(marks)
    }

    /// Returns the marks to send to their peers again.
    pub fn take_reminders(&mut self) -> Vec<(NodeId, Vec<ProgressMark>)> {
        let peers = self.remaining_reminders_by_peer.keys();
        let due = peers.filter_map(|peer| Some((*peer, self.marks_by_peer.get(peer)?.clone()))).collect();
        self.remaining_reminders_by_peer.retain(|_, count| {
            *count -= 1;
            *count > 0
        });
        due
    }

    /// Persists the marks of peers, if that is due. They need no count of their own: losing them loses no data.
    pub fn save_peer_marks(&mut self, ctx: &mut Context, is_leaving: bool) {
        let is_due = is_leaving || ctx.now.mono >= self.next_save_at;
        if !is_due || self.unsaved_peers.is_empty() {
            return;
        }
        self.next_save_at = ctx.now.mono + PEER_MARK_SAVE_INTERVAL;
        while self.marks_by_peer.len() > PEERS_MAX
            && let Some((&oldest, _)) =
                self.marks_by_peer.iter().min_by_key(|(_, marks)| marks.first().map(|mark| mark.run))
        {
            self.marks_by_peer.remove(&oldest);
            ctx.queue_uncounted_write(Write::DropEntry { key: peer_key(oldest) });
        }
        for peer in std::mem::take(&mut self.unsaved_peers) {
            if let Some(marks) = self.marks_by_peer.get(&peer) {
                ctx.queue_uncounted_write(put(
                    &peer_key(peer),
                    &DatabaseEntry::PeerProgress(peer, marks.clone()),
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::interface::Output;
    use crate::testing::TestMesh;

    type Disk = BTreeMap<Vec<u8>, DatabaseEntry>;

    struct Process {
        ctx: Context,
        tracker: ProgressTracker,
    }

    impl Process {
        fn start(disk: &Disk, second: u64) -> Self {
            let mut ctx = TestMesh::new().context(1);
            ctx.now.wall = ctx.now.wall + Duration::from_secs(second);
            let mut tracker = ProgressTracker::new(&ctx, 0);
            tracker.restore(&mut ctx, &disk.values().cloned().collect::<Vec<_>>());
            Self { ctx, tracker }
        }

        fn write(&mut self, disk: &mut Disk) -> ProgressMark {
            self.tracker.advance(&mut self.ctx);
            let batch = self.ctx.commit_batch();
            let Some(Output::Persist { writes, .. }) = self.ctx.poll_output() else {
                panic!("nothing was written")
            };
            for write in writes {
                let Write::PutEntry { key, value } = write else { continue };
                disk.insert(key, minicbor::decode(&value).unwrap());
            }
            self.tracker.on_persisted(&mut self.ctx, batch);
            self.ctx.durable_progress.unwrap()
        }
    }

    #[test]
    fn a_mark_reveals_a_snapshot_once_and_cannot_be_forged() {
        let mut disk = Disk::new();
        let mut first = Process::start(&disk, 1);
        let (early, mut snapshot) = (first.write(&mut disk), disk.clone());
        let late = first.write(&mut disk);
        assert!(!Process::start(&disk, 2).tracker.is_beyond_disk(late), "an ordinary restart");
        assert!(Process::start(&Disk::new(), 2).tracker.is_beyond_disk(early), "an empty disk");
        let mut restored = Process::start(&snapshot, 2);
        assert!(!restored.tracker.is_beyond_disk(early));
        assert!(!restored.tracker.is_beyond_disk(ProgressMark { batch_count: 9, ..early }));
        restored.write(&mut snapshot);
        assert!(Process::start(&snapshot, 3).tracker.is_beyond_disk(late), "also after another restart");
        assert!(restored.tracker.is_beyond_disk(late));
        restored.tracker.on_state_lost(&mut restored.ctx);
        restored.write(&mut snapshot);
        assert!(
            !restored.tracker.is_beyond_disk(late)
                && !Process::start(&snapshot, 3).tracker.is_beyond_disk(late)
        );
    }

    #[test]
    fn a_peer_that_was_away_for_many_restarts_reveals_no_loss() {
        let mut disk = Disk::new();
        let marks: Vec<_> = (1..=40).map(|second| Process::start(&disk, second).write(&mut disk)).collect();
        let mut last = Process::start(&disk, 41);
        assert!(marks.into_iter().all(|mark| !last.tracker.is_beyond_disk(mark)));
    }
}
