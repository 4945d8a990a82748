//! Randomised tests that two or five stores converge despite insertions, supersessions, expiry, evictions,
//! restarts and sessions cut at any frame.

use crate::exchange::{NOW, Side, equal_at, live_digests, run_session, unused_key};
use crate::{key, open, signed_envelope};
use orbweave_model::Wall;
use orbweave_state::record::{Record, RecordKind};
use orbweave_state::store::{Mark, NODE_RECORD_LIFE, Store};
use orbweave_state::sync::{Opening, Session};
use proptest::prelude::*;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::Duration;

const KINDS: [RecordKind; 4] = [RecordKind::WORKLOAD, RecordKind::CLAIM, RecordKind::NODE, RecordKind(200)];
const MINUTE_MS: u64 = 60_000;
/// Maximum duration of a generated history.
const HISTORY_MS: u64 = 40 * MINUTE_MS;

/// Pre-signed records, indexed by the minute of their timestamp.
static POOL: LazyLock<Vec<Vec<Record>>> = LazyLock::new(|| {
    let mut pool = vec![Vec::new(); 41];
    for author in 1..5_u8 {
        for kind in KINDS {
            for name in 0..4 {
                let name = match kind {
                    RecordKind::NODE if name > 0 => continue,
                    RecordKind::NODE => key(author).public().to_string(),
                    _ => format!("n{name}"),
                };
                for (minute, pool) in (0..).zip(&mut pool) {
                    let wall = NOW.0 + minute * MINUTE_MS + u64::from(author) * 7;
                    pool.push(open(&signed_envelope(author, kind, &name, wall, 0, &[author; 40])));
                }
            }
        }
    }
    pool
});

struct World {
    rng: Xoshiro256PlusPlus,
    sides: Vec<Side>,
    now: Wall,
    /// For each identity, the newest record that any side has published.
    published: BTreeMap<String, Record>,
    /// Counter that supplies session salts and store instance IDs.
    next_id: u64,
}

impl World {
    fn new(count: u8, seed: u64) -> Self {
        let sides = (0..count).map(|i| Side::new(i, Store::new(u64::from(i)))).collect();
        let rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        Self { rng, sides, now: NOW + Duration::from_secs(1), published: BTreeMap::new(), next_id: 1_000 }
    }

    fn random_below(&mut self, below: usize) -> usize {
        self.rng.random_range(0..below)
    }

    fn random_pair(&mut self) -> (usize, usize) {
        let (a, b) = (self.random_below(self.sides.len()), self.random_below(self.sides.len() - 1));
        (a, if b < a { b } else { b + 1 })
    }

    fn reconcile(&mut self, a: usize, b: usize, cut: usize) -> crate::exchange::Cost {
        self.next_id += 2;
        let (low, high) = self.sides.split_at_mut(a.max(b));
        let (first, second) = if a < b { (&mut low[a], &mut high[0]) } else { (&mut high[0], &mut low[b]) };
        run_session(first, second, self.now, self.next_id, cut)
    }

    /// Publishes some records from the last few minutes on a random side. These records must never be lost.
    fn publish_records(&mut self) {
        let publisher = self.random_below(self.sides.len());
        for _ in 0..1 + self.random_below(6) {
            let minute = ((self.now.0 - NOW.0) / MINUTE_MS) as usize;
            let minute = minute - self.random_below(minute.min(4) + 1);
            let record = POOL[minute][self.random_below(POOL[0].len())].clone();
            self.sides[publisher].store.merge(record.clone());
            let name = format!("{:?}", (&record.id().kind, &record.id().key, &record.id().author));
            if self.published.get(&name).is_none_or(|held| record.supersedes(held)) {
                self.published.insert(name, record);
            }
        }
    }

    fn step(&mut self) {
        match self.random_below(20) {
            0..8 => self.publish_records(),
            8..11 => self.now = self.now + Duration::from_secs(self.rng.random_range(1..300)),
            11 => {
                let i = self.random_below(self.sides.len());
                let now = self.now;
                self.sides[i].store.expire(now, &unused_key(), |_| false);
            }
            12 => {
                // A crash loses records that are not durable. Here it loses only records that other sides
                // also have.
                let i = self.random_below(self.sides.len());
                let lost = self.random_below(4);
                let newest = self.newest_digests(i, lost);
                let known = newest.iter().all(|digest| {
                    (0..self.sides.len())
                        .any(|j| j != i && self.sides[j].store.iter().any(|r| r.digest() == *digest))
                });
                self.next_id += 1;
                let number = self.next_id;
                self.sides[i].restart(number, if known { lost } else { 0 });
            }
            13 => {
                let i = self.random_below(self.sides.len());
                self.sides[i].rejects_from = match self.random_below(3) {
                    0 => Some(self.now - Duration::from_secs(60)),
                    _ => None,
                };
            }
            14..17 => {
                let (a, b) = self.random_pair();
                let cut = self.random_below(9);
                self.reconcile(a, b, cut);
            }
            _ => {
                let (a, b) = self.random_pair();
                self.reconcile(a, b, usize::MAX);
            }
        }
    }

    fn newest_digests(&self, i: usize, count: usize) -> Vec<orbweave_model::Hash> {
        let mut records: Vec<&Record> = self.sides[i].store.iter().collect();
        records.sort_by_key(|r| r.hlc());
        records.iter().rev().take(count).map(|r| r.digest()).collect()
    }

    /// Makes all sides accept all records, and reconciles every pair.
    fn heal(&mut self) {
        for side in &mut self.sides {
            side.rejects_from = None;
        }
        for _ in 0..2 {
            for a in 0..self.sides.len() {
                for b in (0..self.sides.len()).filter(|b| *b != a) {
                    assert!(self.reconcile(a, b, usize::MAX).completed);
                }
            }
        }
    }

    /// Checks that all sides have the same records, and that no unexpired published record is missing.
    fn check_converged(&self) -> Result<(), TestCaseError> {
        let first = &self.sides[0].store;
        for side in &self.sides {
            prop_assert!(equal_at(&side.store, first, self.now));
            let total = side.store.live(self.now).total();
            prop_assert_eq!(total.count as usize, live_digests(&side.store, self.now).len());
        }
        for record in self.published.values() {
            let never_expires = record.id().kind == RecordKind::WORKLOAD;
            if never_expires || record.hlc().wall + NODE_RECORD_LIFE > self.now {
                let held = first.get(record.id()).map(Record::digest);
                prop_assert_eq!(held, Some(record.digest()), "{:?} is lost", record);
            }
        }
        Ok(())
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 250, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn two_and_five_stores_converge_after_any_history(seed: u64, five: bool, steps in 10..150_usize) {
        let mut world = World::new(if five { 5 } else { 2 }, seed);
        for _ in 0..steps {
            world.step();
            if world.now.0 >= NOW.0 + HISTORY_MS {
                break;
            }
        }
        world.heal();
        world.check_converged()?;
    }

    #[test]
    fn a_session_that_was_cut_leaves_the_cursors_where_they_were(seed: u64, cuts in proptest::collection::vec(0..8_usize, 1..5)) {
        let mut world = World::new(2, seed);
        world.reconcile(0, 1, usize::MAX);
        for cut in cuts {
            world.publish_records();
            world.publish_records();
            let (a, b) = world.random_pair();
            world.reconcile(a, b, cut);
        }
        // Records that the cut sessions did not transfer are still after the cursors, so no ranges are
        // needed.
        let cost = world.reconcile(0, 1, usize::MAX);
        prop_assert!(cost.completed && !cost.used_ranges, "{:?}", cost);
        world.check_converged()?;
    }
}

#[test]
fn a_rejected_record_behind_the_cursor_is_found_by_range_comparison() {
    let mut world = World::new(2, 1);
    world.reconcile(0, 1, usize::MAX);
    let record = POOL[0][0].clone();
    world.sides[0].store.merge(record.clone());
    world.sides[1].rejects_from = Some(Wall(0));
    for _ in 0..3 {
        let cost = world.reconcile(1, 0, usize::MAX);
        assert!(cost.completed && cost.used_ranges, "{cost:?}");
    }
    world.sides[1].rejects_from = None;
    world.reconcile(0, 1, usize::MAX);
    assert_eq!(world.sides[1].store.len(), 1);
}

#[test]
fn a_claim_that_expired_on_one_side_but_was_refreshed_on_the_other_is_restored() {
    let mut world = World::new(2, 1);
    let find = |kind: RecordKind, minute: u64| {
        let wall = NOW.0 + minute * MINUTE_MS + 7;
        POOL[minute as usize].iter().find(|r| r.id().kind == kind && r.hlc().wall.0 == wall).unwrap().clone()
    };
    let (claim, refresh) = (find(RecordKind::CLAIM, 0), find(RecordKind::NODE, 14));
    for side in &mut world.sides {
        side.store.merge(claim.clone());
        side.store.merge(find(RecordKind::NODE, 0));
    }
    world.now = NOW + Duration::from_secs(1);
    world.reconcile(0, 1, usize::MAX);
    // Only the first store receives the refresh of the holder's node record.
    world.sides[0].store.merge(refresh);
    world.now = NOW + NODE_RECORD_LIFE + Duration::from_secs(1);
    for side in &mut world.sides {
        side.store.expire(world.now, &unused_key(), |_| false);
    }
    assert_eq!(world.sides[1].store.len(), 0);
    world.reconcile(1, 0, usize::MAX);
    assert!(
        world.sides[1].store.get(claim.id()).is_some(),
        "the claim is restored although the cursor had passed it"
    );
}

#[test]
fn a_cursor_for_another_store_instance_is_ignored() {
    let (mut first, mut second) = (Store::new(1), Store::new(2));
    for (n, record) in (0..).zip(&POOL[0]).take(9) {
        let store = if n % 2 == 0 { &mut first } else { &mut second };
        store.merge(record.clone());
    }
    let cursor_for =
        |store: &Store, id_offset: u64| Some(Mark { store: store.mark().store + id_offset, upto: 1 });
    for (first_offset, second_offset) in [(0, 0), (10, 0), (0, 10), (10, 10)] {
        let opening = Opening { seen: cursor_for(&second, second_offset), salt: 1, ..Opening::default() };
        let (_, hello) = Session::initiate(&first, NOW + Duration::from_secs(1), opening).unwrap();
        let mut responder = Session::respond(Opening {
            seen: cursor_for(&first, first_offset),
            salt: 1,
            ..Opening::default()
        });
        let step = responder.handle(&second, NOW, &hello).unwrap();
        // The session starts with ranges, unless both cursors match the peer's store instance.
        assert_eq!(step.ranges, (first_offset, second_offset) != (0, 0), "{first_offset} {second_offset}");
    }
}
