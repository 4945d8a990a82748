//! This node as a voter: what it answers to those who read and write.

use super::Registers;
use super::is_current;
use super::view::{Since, View};
use crate::context::Context;
use crate::entry::{Entry, StoreEntry};
use crate::io::{BatchId, Write};
use crate::object::{self, CONTAINER_BYTES_MAX};
use crate::register::{Ballot, Content, KEY_BYTES_MAX, Place, RegisterBody, RegisterEntry};
use crate::replica::{Key, Replica, is_sound};
use orbweave_model::{NodeId, WorkloadName, wire};

/// What a store may hold beyond its size: writes that were on their way together.
const OVER_BYTES_MAX: u64 = 64 << 20;
/// The same of a container: objects that were.
const OVER_OBJECTS_BYTES_MAX: u64 = CONTAINER_BYTES_MAX;

impl Registers {
    /// Another node, or this one, asks something of what this node keeps.
    pub(super) fn on_request(
        &mut self,
        ctx: &mut Context,
        view: &View<'_>,
        from: NodeId,
        round: u64,
        body: RegisterBody,
    ) {
        let to = (from != ctx.me).then_some(from);
        let place = match body {
            RegisterBody::Copy(workload, after) => {
                return self.give_copy(view, (from, round), (workload, after));
            }
            RegisterBody::Read(ref place)
            | RegisterBody::Prepare(ref place, _)
            | RegisterBody::Accept(ref place, ..)
            | RegisterBody::Forget(ref place, _)
            | RegisterBody::List(ref place) => place.clone(),
            _ => return,
        };
        let Place { workload, change, store, key } = place;
        let is_known = is_current(&store, view.others.since(&workload));
        if !is_known || view.others.votes_by(&workload) != Some(change) || !view.others.may_use(from) {
            let is_outdated = view.others.voters(&workload).is_some_and(|voters| voters.change > change);
            if is_outdated && to.is_some() && view.others.may_use(from) {
                self.outdated.insert((from, workload));
            }
            // So that it need not wait: it may be that this node does not know of it yet.
            return self.post.send(to, round, RegisterBody::Refused(Ballot::default()));
        }
        let (wall, batch, key) = (ctx.wall(), ctx.next_batch(), (store, key));
        let writes = ctx.disk.writes();
        let started = self.started;
        let replica = self.replicas.entry(workload.clone()).or_insert_with(|| Replica::new(started));
        let terms = view.others.terms(&workload, &key.0);
        let is_index = object::container_of(&key.0).is_some();
        let over = if is_index { OVER_OBJECTS_BYTES_MAX } else { OVER_BYTES_MAX };
        let bytes_max = terms.map_or(0, |terms| terms.bytes_max).saturating_add(over);
        let is_bounded = key.1.len() <= KEY_BYTES_MAX
            && replica.bytes(&key.0) <= bytes_max
            && (terms.is_some() || replica.takes_unnamed(&key.0));
        let answer = match body {
            RegisterBody::Read(_) => replica.read(&key),
            RegisterBody::List(_) => (replica.list(&key), BatchId(0)),
            // As if it were away: nothing would become durable.
            _ if !writes => return,
            // No honest node asks for that.
            RegisterBody::Prepare(..) | RegisterBody::Accept(..) if !is_bounded => return,
            RegisterBody::Accept(_, _, ref content, _) if !is_sound(content) => return,
            RegisterBody::Prepare(_, ballot) => match replica.prepare(key, ballot, wall) {
                (body @ RegisterBody::Promised(..), held_in) => {
                    if let Some(reserved) = replica.reserve(ballot, (wall, batch)) {
                        ctx.write(put_promise(&workload, reserved));
                    }
                    (body, held_in.max(replica.reserved_in(ballot, wall)))
                }
                refused => refused,
            },
            RegisterBody::Accept(_, ballot, content, next) => {
                match replica.accept(&key, (ballot, next), &content, (wall, batch)) {
                    Ok(()) => {
                        ctx.write(put(&workload, &key, ballot, content));
                        self.sessions.note_write(&workload, &key);
                        (RegisterBody::Accepted, batch)
                    }
                    Err(promised) => (RegisterBody::Refused(promised), BatchId(0)),
                }
            }
            RegisterBody::Forget(_, ballot) => {
                // A copy in progress could miss the deletion, or bring the value back.
                let is_copying = self.sessions.is_serving(&workload) || self.copies.contains_key(&workload);
                if !is_copying && replica.forget(&key, ballot) {
                    ctx.write(Write::DropEntry { key: disk_key(&workload, &key) });
                }
                return;
            }
            _ => return,
        };
        self.post.answer(to, round, answer);
    }

    /// One entry that this node's disk gave back.
    pub fn restore(&mut self, entry: StoreEntry) {
        let workload = match &entry {
            StoreEntry::Register(register) => register.workload.clone(),
            StoreEntry::Promised(workload, _) => workload.clone(),
        };
        let started = self.started;
        let replica = self.replicas.entry(workload).or_insert_with(|| Replica::new(started));
        match entry {
            StoreEntry::Register(register) => replica.restore(register),
            StoreEntry::Promised(_, reserved) => replica.restore_reserved(reserved),
        }
    }

    /// Forgets stores that were deleted for good.
    pub(super) fn drop_stores(&mut self, ctx: &mut Context, view: &View<'_>) {
        for (workload, replica) in &mut self.replicas {
            let (since, is_replaced) = (view.others.since(workload), view.others.is_replaced(workload));
            let is_gone = |store: &str| is_replaced || since == Since::Deleted || !is_current(store, since);
            let removed = replica.remove_stores(is_gone);
            if !removed.is_empty() {
                // Copies in progress may have listed these keys.
                self.sessions.close(workload);
                self.lost.remove(workload);
            }
            for key in removed {
                ctx.write(Write::DropEntry { key: disk_key(workload, &key) });
            }
        }
    }
}

pub(super) fn put_promise(workload: &WorkloadName, ballot: u64) -> Write {
    let value = wire::encode(&Entry::Store(StoreEntry::Promised(workload.clone(), ballot)));
    Write::PutEntry { key: promise_key(workload), value }
}

/// What the keys of all entries of shared stores begin with.
pub const STORE_ENTRIES: &str = "store ";

fn promise_key(workload: &WorkloadName) -> Vec<u8> {
    format!("{STORE_ENTRIES}{workload}").into_bytes()
}

pub(super) fn disk_key(workload: &WorkloadName, (store, key): &Key) -> Vec<u8> {
    format!("{STORE_ENTRIES}{workload}/{store} {key}").into_bytes()
}

pub(super) fn put(workload: &WorkloadName, key: &Key, ballot: Ballot, content: Content) -> Write {
    let entry = entry(workload, key, ballot, &content);
    Write::PutEntry {
        key: disk_key(workload, key),
        value: wire::encode(&Entry::Store(StoreEntry::Register(entry))),
    }
}

pub(super) fn entry(workload: &WorkloadName, key: &Key, ballot: Ballot, content: &Content) -> RegisterEntry {
    let (store, key) = key.clone();
    RegisterEntry { workload: workload.clone(), store, key, ballot, content: content.clone() }
}
