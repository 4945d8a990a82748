//! This node as the holder of a slot: the only one that reads and writes its data.

use super::Leases;
use super::replica::fits;
use super::view::View;
use super::{Opening, Slot, message};
use crate::context::Context;
use crate::exclusive::{Exclusive, Voter};
use crate::io::{CommandId, Output};
use crate::vault::message::{Changes, Copy, Version, Words};
use crate::vault::{KEY_BYTES_MAX, KEYS_MAX, Operation, Outcome, VAULT_BYTES_MAX};
use orbweave_model::Mono;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// Replicas that do not answer are asked again after this.
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// Operations that wait for one store; the next one is refused.
const WAITING_MAX: usize = 4_096;
/// Bytes of changes that go in one write, beyond the first one.
const WRITE_BYTES_MAX: usize = 128 * 1024;

/// Why an operation was not done.
#[derive(Debug, thiserror::Error)]
enum OperationError {
    #[error("its node does not hold it any more")]
    NotHeld,
    /// The only case in which the operation may have been applied.
    #[error("its node lost it before most of its voters answered: it may have been written")]
    Indeterminate,
    #[error("the store has no room for it: 4,096 keys of 256 bytes, 512 KiB in all")]
    Full,
    #[error("too much is asked for at once")]
    ReadTooLarge,
    #[error("{key} is no number that this can be added to")]
    NotANumber { key: String },
    #[error("too many operations wait for it")]
    Overloaded,
}

/// How far a store is open.
#[derive(Debug)]
enum Stage {
    /// Copies by the replicas that answered.
    Reading(BTreeMap<Voter, Copy>),
    /// The newest copy is written back.
    Replacing,
    Open,
}

/// A write that is on its way.
#[derive(Debug, Default)]
struct Writing {
    number: u64,
    changes: Changes,
    answers: Vec<(CommandId, Outcome)>,
}

/// The data of a slot that this node holds.
#[derive(Debug)]
pub(crate) struct Store {
    opening: Opening,
    stage: Stage,
    entries: BTreeMap<String, Vec<u8>>,
    /// The last write that is done.
    number: u64,
    writing: Option<Writing>,
    /// Replicas that have the write that is on its way, or the copy.
    durable: BTreeSet<Voter>,
    /// Replicas that listen to another holder, or ballot.
    fenced: BTreeSet<Voter>,
    waiting: VecDeque<(CommandId, Operation)>,
    asked: Mono,
    /// The write that was on its way when this node came to hold the slot under another ballot.
    carried: Option<(Opening, Writing)>,
    /// What was there when the store was opened.
    found: Version,
}

impl Store {
    fn new(opening: Opening, now: Mono) -> Self {
        Self {
            opening,
            stage: Stage::Reading(BTreeMap::new()),
            entries: BTreeMap::new(),
            number: 0,
            writing: None,
            durable: BTreeSet::new(),
            fenced: BTreeSet::new(),
            waiting: VecDeque::new(),
            asked: now,
            carried: None,
            found: Version::default(),
        }
    }

    /// Whether it waits for its replicas.
    fn is_busy(&self) -> bool {
        self.writing.is_some() || !matches!(self.stage, Stage::Open)
    }

    /// What became of the write that was on its way, now that all that is there is known: it is
    /// part of that; or it goes on from where it began, and nobody else can have it any more; or it
    /// cannot be told.
    fn carry_on(
        &mut self,
        (opening, writing): (Opening, Writing),
    ) -> Vec<(CommandId, Result<Outcome, OperationError>)> {
        let Writing { number, changes, answers } = writing;
        let is_same = (self.found.0, self.found.1) == opening;
        if is_same && self.found.2.checked_add(1) == Some(number) {
            self.durable.clear();
            self.writing = Some(Writing { number: self.number.saturating_add(1), changes, answers });
            return Vec::new();
        }
        let is_done = is_same && self.found.2 >= number;
        let answer =
            |(id, outcome)| (id, if is_done { Ok(outcome) } else { Err(OperationError::Indeterminate) });
        answers.into_iter().map(answer).collect()
    }

    fn copy(&self) -> Copy {
        let entries = self.entries.iter().map(|(key, value)| (key.clone(), value.clone().into()));
        Copy { version: (self.opening.0, self.opening.1, self.number), entries: entries.collect() }
    }

    /// What waits, as one write: each operation sees those before it.
    fn next_write(&mut self, refused: &mut Vec<(CommandId, OperationError)>) -> Writing {
        let mut writing = Writing { number: self.number.saturating_add(1), ..Writing::default() };
        let mut draft = Draft { entries: &self.entries, changed: BTreeMap::new(), bytes: 0 };
        while draft.bytes < WRITE_BYTES_MAX
            && let Some((id, operation)) = self.waiting.pop_front()
        {
            match draft.take(operation) {
                Ok(outcome) => writing.answers.push((id, outcome)),
                Err(why) => refused.push((id, why)),
            }
        }
        let changes = draft.changed.into_iter();
        writing.changes = changes.map(|(key, value)| (key, value.map(Into::into))).collect();
        writing
    }

    fn apply(&mut self, changes: Changes) {
        for (key, value) in changes {
            match value {
                Some(value) => drop(self.entries.insert(key, value.into())),
                None => drop(self.entries.remove(&key)),
            }
        }
    }
}

/// The data as it will be after some operations.
struct Draft<'a> {
    entries: &'a BTreeMap<String, Vec<u8>>,
    /// None for what is deleted.
    changed: BTreeMap<String, Option<Vec<u8>>>,
    /// Of all answers and changes.
    bytes: usize,
}

impl Draft<'_> {
    fn get(&self, key: &str) -> Option<&Vec<u8>> {
        self.changed.get(key).map_or_else(|| self.entries.get(key), Option::as_ref)
    }

    fn take(&mut self, operation: Operation) -> Result<Outcome, OperationError> {
        match operation {
            Operation::Get(keys) => {
                let sizes = keys.iter().map(|key| self.get(key).map_or(0, Vec::len));
                let size: usize = sizes.sum();
                if keys.len() > KEYS_MAX || size > 2 * VAULT_BYTES_MAX {
                    return Err(OperationError::ReadTooLarge);
                }
                self.bytes += size;
                Ok(Outcome::Values(keys.iter().map(|key| self.get(key).cloned()).collect()))
            }
            Operation::Keys => {
                let all: BTreeSet<&String> = self.entries.keys().chain(self.changed.keys()).collect();
                Ok(Outcome::Keys(all.into_iter().filter(|key| self.get(key).is_some()).cloned().collect()))
            }
            Operation::Set(changes) => self.set(changes).map(|()| Outcome::Done),
            Operation::Add(key, delta) => {
                let sum = number(self.get(&key)).and_then(|number| number.checked_add(delta));
                let sum = sum.ok_or_else(|| OperationError::NotANumber { key: key.clone() })?;
                self.set(vec![(key, Some(sum.to_string().into_bytes()))])?;
                Ok(Outcome::Number(sum))
            }
        }
    }

    fn set(&mut self, changes: Vec<(String, Option<Vec<u8>>)>) -> Result<(), OperationError> {
        if changes.len() > KEYS_MAX || changes.iter().any(|(key, _)| key.len() > KEY_BYTES_MAX) {
            return Err(OperationError::Full);
        }
        // What is not there need not be deleted.
        let changes: Vec<_> =
            changes.into_iter().filter(|(key, value)| value.is_some() || self.get(key).is_some()).collect();
        let bytes = changes.iter().map(|(key, value)| key.len() + value.as_ref().map_or(0, Vec::len));
        let bytes: usize = bytes.sum();
        let mut next = self.changed.clone();
        next.extend(changes);
        let old = self.entries.iter().filter(|(key, _)| !next.contains_key(*key));
        let old = old.map(|(key, value)| (key, value.len()));
        let new = next.iter().filter_map(|(key, value)| Some((key, value.as_ref()?.len())));
        if !fits(old.chain(new)) {
            return Err(OperationError::Full);
        }
        (self.changed, self.bytes) = (next, self.bytes + bytes);
        Ok(())
    }
}

/// A number is stored as its digits; what is not there counts as 0.
fn number(value: Option<&Vec<u8>>) -> Option<u64> {
    value.map_or(Some(0), |digits| std::str::from_utf8(digits).ok()?.parse().ok())
}

impl Leases {
    /// An instance asks something of its store.
    pub fn operate(
        &mut self,
        ctx: &mut Context,
        view: &View<'_>,
        id: CommandId,
        key: Slot,
        operation: Operation,
    ) {
        let Some(ballot) = self.ballot_of(ctx, &key) else {
            return self.answer_operation(ctx, id, Err(OperationError::NotHeld));
        };
        self.open_store(ctx, view, &key, ballot);
        let Some(store) = self.stores.get_mut(&key) else { return };
        if store.waiting.len() >= WAITING_MAX {
            return self.answer_operation(ctx, id, Err(OperationError::Overloaded));
        }
        store.waiting.push_back((id, operation));
        self.write_store(ctx, &key);
    }

    /// Opens the data of a slot under a ballot, unless it is open under that. Waiting operations wait on.
    fn open_store(&mut self, ctx: &mut Context, view: &View<'_>, key: &Slot, ballot: u64) {
        if self.stores.get(key).is_some_and(|store| store.opening.0 == ballot) {
            return;
        }
        // Higher than any of this node's lives before.
        self.openings += 1;
        let opening = (ballot, (view.generation << 32).saturating_add(self.openings));
        let mut store = Store::new(opening, ctx.now.mono);
        if let Some(before) = self.stores.remove(key) {
            store.waiting = before.waiting;
            store.carried = before.writing.map(|writing| (before.opening, writing)).or(before.carried);
        }
        self.stores.insert(key.clone(), store);
        self.ask_replicas(ctx, key);
    }

    fn answer_operation(
        &mut self,
        ctx: &mut Context,
        id: CommandId,
        result: Result<Outcome, OperationError>,
    ) {
        ctx.emit(Output::Vault { id, result: result.map_err(|e| e.to_string()) });
    }

    /// Refuses all waiting operations. The write that was on its way may still be done.
    fn close_store(&mut self, ctx: &mut Context, key: &Slot) {
        let Some(store) = self.stores.remove(key) else { return };
        let carried = store.carried.map(|(_, writing)| writing);
        for (id, _) in store.writing.into_iter().chain(carried).flat_map(|writing| writing.answers) {
            self.answer_operation(ctx, id, Err(OperationError::Indeterminate));
        }
        for (id, _) in store.waiting {
            self.answer_operation(ctx, id, Err(OperationError::NotHeld));
        }
    }

    /// Whether this node still has the slot under the ballot of an opening.
    fn holds_store(&self, ctx: &Context, key: &Slot, opening: Opening) -> bool {
        self.ballot_of(ctx, key) == Some(opening.0)
    }

    /// Repeats requests without an answer, and closes stores of slots that this node lost.
    pub fn advance_stores(&mut self, ctx: &mut Context, view: &View<'_>) {
        let now = ctx.now.mono;
        for key in self.stores.keys().cloned().collect::<Vec<_>>() {
            let Some(store) = self.stores.get(&key) else { continue };
            let (is_due, opening) = (store.is_busy() && now >= store.asked + RETRY_AFTER, store.opening);
            match self.ballot_of(ctx, &key) {
                None => self.close_store(ctx, &key),
                Some(ballot) if ballot != opening.0 => self.open_store(ctx, view, &key, ballot),
                Some(_) if is_due => self.ask_replicas(ctx, &key),
                Some(_) => {}
            }
        }
    }

    /// When that is due.
    pub fn store_due(&self) -> Option<Mono> {
        let busy = self.stores.values().filter(|store| store.is_busy());
        busy.map(|store| store.asked + RETRY_AFTER).min()
    }

    /// Sends the request of this stage to the replicas that have not answered.
    fn ask_replicas(&mut self, ctx: &mut Context, key: &Slot) {
        let now = ctx.now.mono;
        let Some(exclusive) = self.exclusive(&key.0) else { return };
        let replicas: Vec<Voter> =
            self.voters_of(ctx, key).iter().map(|node| exclusive.voter(*node)).collect();
        let Some(store) = self.stores.get_mut(key) else { return };
        store.asked = now;
        let words = match (&store.stage, &store.writing) {
            (Stage::Reading(_), _) => Words::Open,
            (Stage::Replacing, _) => Words::Replace(store.copy()),
            (Stage::Open, Some(writing)) => Words::Change(writing.number, writing.changes.clone()),
            (Stage::Open, None) => return,
        };
        let answered = |replica: &Voter| match &store.stage {
            Stage::Reading(copies) => copies.contains_key(replica),
            _ => store.durable.contains(replica),
        };
        let silent: Vec<Voter> = replicas.into_iter().filter(|replica| !answered(replica)).collect();
        let opening = store.opening;
        for (_, replica) in silent {
            ctx.send(replica, message(key, opening, words.clone()));
        }
    }

    /// A replica's answer.
    pub(super) fn on_replica_words(
        &mut self,
        ctx: &mut Context,
        from: Voter,
        key: &Slot,
        opening: Opening,
        words: Words,
    ) {
        let Some(exclusive) = self.exclusive(&key.0).filter(|e| e.has(from)).cloned() else { return };
        if !self.holds_store(ctx, key, opening) {
            return;
        }
        let Some(store) = self.stores.get_mut(key).filter(|store| store.opening == opening) else {
            return;
        };
        match words {
            Words::Opened(copy) => {
                let Stage::Reading(copies) = &mut store.stage else { return };
                if !fits(copy.entries.iter().map(|(key, value)| (key, value.len()))) {
                    return;
                }
                copies.insert(from, copy);
                if !exclusive.is_most(|replica| copies.contains_key(&replica)) {
                    return;
                }
                // Each completed write is on most replicas: so one of these has it. A voter that lies can
                // make up a newer copy.
                let newest = std::mem::take(copies).into_values().max_by_key(|copy| copy.version);
                let Copy { version, entries } = newest.unwrap_or_default();
                store.found = version;
                store.entries = entries.into_iter().map(|(key, value)| (key, value.into())).collect();
                store.stage = Stage::Replacing;
                self.ask_replicas(ctx, key);
            }
            Words::Durable(number) => self.on_durable(ctx, from, key, number, &exclusive),
            Words::Behind => {
                // It was away: it gets all that is done, and then what is on its way.
                let copy = store.copy();
                ctx.send(from.1, message(key, opening, Words::Replace(copy)));
            }
            Words::Fenced => {
                store.fenced.insert(from);
                if !exclusive.is_most(|replica| !store.fenced.contains(&replica)) {
                    self.close_store(ctx, key);
                }
            }
            _ => {}
        }
    }

    fn on_durable(&mut self, ctx: &mut Context, from: Voter, key: &Slot, number: u64, exclusive: &Exclusive) {
        let Some(store) = self.stores.get_mut(key) else { return };
        store.fenced.remove(&from);
        match (&store.stage, &store.writing) {
            (Stage::Replacing, _) => {
                store.durable.insert(from);
                if exclusive.is_most(|replica| store.durable.contains(&replica)) {
                    store.stage = Stage::Open;
                    let carried = store.carried.take();
                    let answers = carried.map(|carried| store.carry_on(carried)).unwrap_or_default();
                    for (id, result) in answers {
                        self.answer_operation(ctx, id, result);
                    }
                    self.ask_replicas(ctx, key);
                    self.write_store(ctx, key);
                }
            }
            (Stage::Open, Some(writing)) if number < writing.number => {
                let words = Words::Change(writing.number, writing.changes.clone());
                let opening = store.opening;
                ctx.send(from.1, message(key, opening, words));
            }
            (Stage::Open, Some(writing)) if number == writing.number => {
                store.durable.insert(from);
                if !exclusive.is_most(|replica| store.durable.contains(&replica)) {
                    return;
                }
                let Some(writing) = store.writing.take() else { return };
                store.number = writing.number;
                store.apply(writing.changes);
                for (id, outcome) in writing.answers {
                    self.answer_operation(ctx, id, Ok(outcome));
                }
                self.write_store(ctx, key);
            }
            _ => {}
        }
    }

    /// Does waiting operations, unless a write is on its way to the replicas.
    fn write_store(&mut self, ctx: &mut Context, key: &Slot) {
        while let Some(store) = self.stores.get_mut(key).filter(|v| !v.is_busy() && !v.waiting.is_empty()) {
            let mut refused = Vec::new();
            let mut writing = store.next_write(&mut refused);
            if !writing.changes.is_empty() {
                store.durable.clear();
                store.writing = Some(writing);
                self.ask_replicas(ctx, key);
            } else {
                // Reads alone: the lease holds, and nobody else wrote anything.
                for (id, outcome) in std::mem::take(&mut writing.answers) {
                    self.answer_operation(ctx, id, Ok(outcome));
                }
            }
            for (id, why) in refused {
                self.answer_operation(ctx, id, Err(why));
            }
        }
    }
}
