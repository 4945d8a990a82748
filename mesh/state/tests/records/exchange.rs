//! Test harness that reconciles two stores over a link that may be cut at any frame.

use crate::MESH;
use orbweave_model::{NodeId, PublicKey, Wall};
use orbweave_state::record::{Record, Scope};
use orbweave_state::store::{Merge, Store};
use orbweave_state::sync::{Cursors, Opening, Session, Step, WireVersion};
use orbweave_trust::Strict;
use std::collections::VecDeque;

pub const NOW: Wall = Wall(1_800_000_000_000);

/// The measured cost and outcome of a session.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Cost {
    pub frames: usize,
    pub bytes: usize,
    /// The part of `bytes` that consists of records.
    pub record_bytes: usize,
    /// Number of times that the direction of traffic changed.
    pub turns: usize,
    /// Whether ranges were compared.
    pub used_ranges: bool,
    /// Whether both sides finished the session successfully.
    pub completed: bool,
}

/// A store and its cursors.
pub struct Side {
    pub id: NodeId,
    pub store: Store,
    pub cursors: Cursors,
    /// If set, records with this wall time or later are rejected.
    pub rejects_from: Option<Wall>,
    pub wire_version: WireVersion,
    /// The scope of the records shared with the other side.
    pub scope: Scope,
}

impl Side {
    pub fn new(id: u8, store: Store) -> Self {
        Self {
            id: NodeId([id; 32]),
            store,
            cursors: Cursors::default(),
            rejects_from: None,
            wire_version: WireVersion::Current,
            scope: Scope::Zone,
        }
    }

    pub fn opening(&self, peer: NodeId, salt: u64) -> Opening {
        let (speaks, scope) = (self.wire_version, self.scope);
        Opening { seen: self.cursors.get(&peer), salt, speaks, scope, ..Opening::default() }
    }

    pub fn merge_received(&mut self, envelopes: Vec<Vec<u8>>) {
        for bytes in envelopes {
            let record = Record::open(&bytes, MESH, &Strict).expect("a valid record");
            if self.rejects_from.is_none_or(|from| record.hlc().wall < from) {
                assert_ne!(self.store.merge(record), Merge::Full);
            }
        }
    }

    /// Simulates a restart that loses the cursors and the `lost` newest records.
    pub fn restart(&mut self, instance_id: u64, lost: usize) {
        let mut records: Vec<Record> = self.store.iter().cloned().collect();
        records.sort_by_key(|r| r.hlc());
        records.truncate(records.len().saturating_sub(lost));
        (self.store, self.cursors) = (Store::new(instance_id), Cursors::default());
        for record in records {
            self.store.merge(record);
        }
    }
}

/// Runs one session. Frames after the first `cut` are lost.
pub fn run_session(a: &mut Side, b: &mut Side, now: Wall, salt: u64, cut: usize) -> Cost {
    let mut cost = Cost::default();
    let (mut first, hello) = Session::initiate(&a.store, now, a.opening(b.id, salt)).unwrap();
    let mut second = Session::respond(b.opening(a.id, salt + 1));
    let mut in_flight = VecDeque::from([(true, hello)]);
    let (mut ended, mut direction) = ([false; 2], None);
    while let Some((to_second, bytes)) = in_flight.pop_front() {
        if cost.frames == cut {
            return cost;
        }
        cost.frames += 1;
        cost.bytes += bytes.len();
        if direction != Some(to_second) {
            (direction, cost.turns) = (Some(to_second), cost.turns + 1);
        }
        let (session, side, peer) =
            if to_second { (&mut second, &mut *b, a.id) } else { (&mut first, &mut *a, b.id) };
        let step = session.handle(&side.store, now, &bytes).unwrap();
        let due = step.answer_due;
        let mut steps = vec![step];
        let received = std::mem::take(&mut steps[0].received);
        cost.record_bytes += received.iter().map(Vec::len).sum::<usize>();
        side.merge_received(received);
        if due {
            steps.push(session.answer(&side.store).unwrap());
        }
        for Step { send, finished, seen, ranges, .. } in steps {
            ended[usize::from(to_second)] |= finished;
            cost.used_ranges |= ranges;
            if let Some(mark) = seen {
                side.cursors.advance(peer, mark);
            }
            in_flight.extend(send.into_iter().map(|bytes| (!to_second, bytes)));
        }
    }
    cost.completed = ended == [true, true];
    cost
}

/// Runs a complete session between two stores that have no cursors.
pub fn reconcile(a: &mut Store, b: &mut Store) -> Cost {
    let mut left = Side::new(1, std::mem::take(a));
    let mut right = Side::new(2, std::mem::take(b));
    let cost = run_session(&mut left, &mut right, NOW, 1, usize::MAX);
    assert!(cost.completed, "both sides finished the session");
    (*a, *b) = (left.store, right.store);
    cost
}

pub fn equal(a: &Store, b: &Store) -> bool {
    a.iter().map(Record::digest).eq(b.iter().map(Record::digest))
}

/// Returns whether both stores have the same unexpired records at `cutoff`.
pub fn equal_at(a: &Store, b: &Store, cutoff: Wall) -> bool {
    live_digests(a, cutoff) == live_digests(b, cutoff)
}

/// Returns the digests of the unexpired records, without using the index.
pub fn live_digests(store: &Store, cutoff: Wall) -> Vec<orbweave_model::Hash> {
    let is_live = |r: &&Record| store.expires(r).is_none_or(|end| end > cutoff);
    store.iter().filter(is_live).map(Record::digest).collect()
}

pub fn unused_key() -> PublicKey {
    PublicKey([0xee; 32])
}
