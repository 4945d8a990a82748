//! Serves mirrors, from this node's copy as a voter or from its own mirror.
//!
//! One voter can lack a write, or have one that never takes effect. So it sends only what a quorum has under one
//! ballot at the time of the request, which is what a read would have returned.

use super::comparing::{self, KEYS_PER_REQUEST_MAX, RANGES_PER_REQUEST_MAX};
use super::view::MirrorsView;
use super::{Mirrors, new_request_id, send};
use crate::common::Quorum;
use crate::context::Context;
use crate::exclusive::Change;
use crate::io::BatchId;
use crate::peer_message::PeerMessage;
use crate::protocol::mirror::{
    Entries, FetchRequest, Key, LogPosition, LogState, MirrorMessage, Page, STREAM_FLAG, SourceState, Value,
    Verdict,
};
use crate::protocol::stored_value::CopyRole;
use crate::register::Ballot;
use crate::replica::changes::ChangeIndex;
use crate::replica::{OnlyOnDisk, Register, Replica, ballot_time_at, is_far_ahead};
use orbweave_model::plant::DataDefect;
use orbweave_model::{Mono, NodeId, Wall, WorkloadName, limit};
use rand::Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum size of the values on a page or in verdicts, which the last one may exceed.
const VALUES_BYTES_MAX: usize = 256 << 10;
/// Estimated size of a value's ballot and framing.
const VALUE_OVERHEAD_BYTES: usize = 28;
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for which a page waits for the remaining voters, if the first quorum does not settle it.
const REMAINING_VOTERS_TIMEOUT: Duration = Duration::from_secs(1);
/// Age from which a write on which the voters disagree counts as abandoned.
const ABANDONED_WRITE_AGE: Duration = Duration::from_secs(10);
/// Maximum number of pages that wait for a quorum, and of verdicts that wait for the disk.
const WAITING_MAX: usize = 256;
const WATCH_DURATION: Duration = Duration::from_secs(60);
const WATCHERS_MAX: usize = 16 * limit::MEMBERS_MAX;

/// A message's sender, workload and ID.
type Sender<'a> = (NodeId, &'a WorkloadName, u64);

#[derive(Debug, Default)]
pub(super) struct Sources {
    unconfirmed_pages: BTreeMap<u64, UnconfirmedPage>,
    verdicts_awaiting_disk: Vec<(BatchId, (NodeId, WorkloadName, u64), MirrorMessage)>,
    /// The mirrors to notify of the next change, each with its data's ID, its position and an expiry time.
    watchers: BTreeMap<(WorkloadName, NodeId), (Wall, LogPosition, Mono)>,
    /// The keys that no quorum confirms, and that no writer is about to settle.
    keys_to_repair: Vec<(WorkloadName, Key)>,
}

#[derive(Debug)]
struct UnconfirmedPage {
    requester: (NodeId, WorkloadName, u64),
    page: Page,
    values: Entries<Key>,
    voters: Vec<NodeId>,
    verdicts: BTreeMap<NodeId, (Vec<Verdict>, u64)>,
    deadline: Mono,
}

fn value_of(replica: &Replica, key: &Key) -> Result<Option<Value>, OnlyOnDisk> {
    let Some(held) = replica.get_register_if_written(key) else { return Ok(None) };
    let value = |bytes| Value { ballot: held.accepted_ballot, bytes, expires: held.expires };
    Ok(held.content()?.value.clone().map(value))
}

fn version_of(replica: &Replica, key: &Key) -> (Ballot, u32) {
    replica
        .get_register_if_written(key)
        .map(|held| (held.accepted_ballot, held.content_checksum))
        .unwrap_or_default()
}

/// Returns the page for a request, and the keys of its values, which are not on it yet.
fn select_keys(
    replica: &Replica,
    request: &FetchRequest,
    source: SourceState,
) -> Option<(Page, BTreeSet<Key>)> {
    let (index, bytes_max) = (replica.change_index()?, VALUES_BYTES_MAX.min(request.bytes_max as usize));
    let (mut selected, mut bytes) = (BTreeSet::new(), 0);
    let mut add = |key: &Key| {
        let fits = bytes <= bytes_max;
        if fits && selected.insert(key.clone()) {
            let value_bytes = replica.get_register_if_written(key).map_or(0, Register::value_bytes);
            bytes += key.0.len() + key.1.len() + VALUE_OVERHEAD_BYTES + value_bytes;
        }
        fits
    };
    let keys: BTreeSet<Key> = request.keys.iter().take(KEYS_PER_REQUEST_MAX).cloned().collect();
    let deferred_keys: Vec<Key> = keys.into_iter().filter(|key| !add(key)).collect();
    let (mut position, mut log, mut remaining_ranges) = (index.position(), LogState::HasMore, Vec::new());
    if request.ranges.is_empty() {
        match request.position.and_then(|position| index.changes_after(position)) {
            None => log = LogState::Unknown,
            Some(mut changes) => match changes.find(|(_, key)| !add(key)) {
                Some((next, _)) => position.1 = next - 1,
                None => log = LogState::AtEnd,
            },
        }
    }
    for range in request.ranges.iter().copied().take(RANGES_PER_REQUEST_MAX) {
        remaining_ranges
            .extend(index.values_in(range).find(|(_, key)| !add(key)).map(|(next, _)| (*next, range.1)));
    }
    let digest_of_rest = replica.digest_without(selected.iter().chain(&deferred_keys));
    let page = Page {
        source,
        stores: Vec::new(),
        later_keys: Vec::new(),
        deferred_keys,
        remaining_ranges,
        position,
        log,
        digest_of_rest,
    };
    Some((page, selected))
}

/// Puts values, which are sorted by key, on a page.
fn finish_page(mut page: Page, values: impl IntoIterator<Item = (Key, Option<Value>)>) -> MirrorMessage {
    for ((store, key), value) in values {
        match page.stores.last_mut().filter(|(last, _)| *last == store) {
            Some((_, entries)) => entries.push((key, value)),
            None => page.stores.push((store, vec![(key, value)])),
        }
    }
    MirrorMessage::Page(Box::new(page))
}

impl Mirrors {
    /// Returns the replica from which this node serves some data, and how current it is.
    fn source_replica<'a>(
        &'a mut self,
        ctx: &mut Context,
        view: &'a mut MirrorsView<'_>,
        (name, data_id): (&WorkloadName, Wall),
    ) -> Option<(&'a Replica, SourceState)> {
        let (replica, state) =
            match view.homes.own_voter_set(name).filter(|_| view.homes.data_id(name) == Some(data_id)) {
                Some((_, voters)) => (
                    view.voter_replicas
                        .entry(name.clone())
                        .or_insert_with(|| Replica::new(view.homes.started_at())),
                    SourceState::Home(voters.forced_change_count(), ctx.wall_time(), false),
                ),
                None => {
                    let mirror = self.copies.get_mut(&(name.clone(), data_id))?;
                    (&mut mirror.replica, SourceState::Mirror(mirror.state.newest?, mirror.state.completion?))
                }
            };
        replica.index_changes(|| ctx.rng.next_u64());
        Some((replica, state))
    }

    pub(super) fn on_fetch(
        &mut self,
        ctx: &mut Context,
        view: &mut MirrorsView<'_>,
        sender: Sender<'_>,
        request: FetchRequest,
    ) {
        let ((from, name, id), data_id, homes) = (sender, request.data_id, view.homes);
        let mut selected = None;
        if let Some((replica, state)) = self.source_replica(ctx, view, (name, data_id))
            && let Some((page, keys)) = select_keys(replica, &request, state)
        {
            let is_home = matches!(state, SourceState::Home(..));
            let values = keys.iter().map(|key| Ok((key.clone(), value_of(replica, key)?)));
            let Ok(values) = values.collect::<Result<Entries<Key>, OnlyOnDisk>>() else {
                let request = PeerMessage::Mirror(name.clone(), id, MirrorMessage::Fetch(request));
                let role = if is_home { CopyRole::Voter } else { CopyRole::Mirror };
                return replica.read_from_disk(ctx, (name, role), &keys, Some((from, request)));
            };
            let describe = |key: Key| {
                let (ballot, checksum) = version_of(replica, &key);
                (key, ballot, checksum)
            };
            selected =
                Some((is_home.then(|| keys.into_iter().map(describe).collect::<Vec<_>>()), page, values));
        }
        let sources = &mut self.sources;
        sources.unconfirmed_pages.retain(|_, page| (page.requester.0, &page.requester.1) != (from, name));
        let Some((to_confirm, page, values)) =
            selected.filter(|_| sources.unconfirmed_pages.len() < WAITING_MAX)
        else {
            return send(ctx, from, (name, id), MirrorMessage::Unavailable);
        };
        if page.log == LogState::AtEnd && sources.watchers.len() < WATCHERS_MAX {
            sources
                .watchers
                .insert((name.clone(), from), (data_id, page.position, ctx.now.mono + WATCH_DURATION));
        }
        let Some((keys, (set, voters))) = to_confirm.zip(homes.own_voter_set(name)) else {
            return send(ctx, from, (name, id), finish_page(page, values));
        };
        let (confirmation, voters) = (new_request_id(ctx, id & STREAM_FLAG != 0), voters.lenders().to_vec());
        for voter in &voters {
            send(ctx, *voter, (name, confirmation), MirrorMessage::Confirm(data_id, set, keys.clone()));
        }
        let is_hasty = DataDefect::MirrorServedWithoutQuorum.is_on();
        let timeout = if is_hasty { REMAINING_VOTERS_TIMEOUT } else { CONFIRMATION_TIMEOUT };
        let (requester, deadline) = ((from, name.clone(), id), ctx.now.mono + timeout);
        let waiting =
            UnconfirmedPage { requester, page, values, voters, verdicts: BTreeMap::new(), deadline };
        sources.unconfirmed_pages.insert(confirmation, waiting);
    }

    pub(super) fn on_compare(
        &mut self,
        ctx: &mut Context,
        view: &mut MirrorsView<'_>,
        (from, name, id): Sender<'_>,
        (data_id, lists): (Wall, &[Vec<Ballot>]),
    ) {
        let index =
            self.source_replica(ctx, view, (name, data_id)).and_then(|(replica, _)| replica.change_index());
        let found = index.and_then(|index| comparing::fingerprints(index, lists));
        send(ctx, from, (name, id), found.map_or(MirrorMessage::Unavailable, MirrorMessage::Fingerprints));
    }

    pub(super) fn on_confirm(
        &mut self,
        ctx: &mut Context,
        view: &MirrorsView<'_>,
        (from, name, id): Sender<'_>,
        (data_id, set, keys): (Wall, Change, &[(Key, Ballot, u32)]),
    ) {
        let is_fellow = view
            .homes
            .own_voter_set(name)
            .is_some_and(|(own, of)| own == set && of.lenders().contains(&from));
        if !is_fellow || view.homes.data_id(name) != Some(data_id) {
            return;
        }
        let empty = Replica::new(Wall(0));
        let replica = view.voter_replicas.get(name).unwrap_or(&empty);
        let (mut differences, mut bytes, mut batch) = (Vec::new(), 0, BatchId(0));
        for (key, ballot, checksum) in keys {
            let held = replica.get_register_if_written(key);
            batch = batch.max(held.map_or(BatchId(0), |held| held.disk_write_batch));
            let differs = version_of(replica, key) != (*ballot, *checksum);
            differences.push(differs.then_some(key));
            let sent = held.filter(|held| differs && held.has_value());
            bytes += sent.map_or(0, |held| held.value_bytes() + VALUE_OVERHEAD_BYTES);
            if bytes > VALUES_BYTES_MAX {
                break;
            }
        }
        let verdict =
            |difference: &Option<&Key>| match difference {
                Some(key) => Ok(value_of(replica, key)?
                    .map_or(Verdict::Absent(replica.accepted_ballot(key)), Verdict::Other)),
                None => Ok(Verdict::Same),
            };
        let Ok(verdicts) = differences.iter().map(verdict).collect::<Result<_, OnlyOnDisk>>() else {
            let request =
                PeerMessage::Mirror(name.clone(), id, MirrorMessage::Confirm(data_id, set, keys.to_vec()));
            return replica.read_from_disk(
                ctx,
                (name, CopyRole::Voter),
                differences.into_iter().flatten(),
                Some((from, request)),
            );
        };
        let response = MirrorMessage::Confirmed(verdicts, replica.digest().checksum);
        if batch <= self.durable_batch {
            send(ctx, from, (name, id), response);
        } else if self.sources.verdicts_awaiting_disk.len() < WAITING_MAX {
            self.sources.verdicts_awaiting_disk.push((batch, (from, name.clone(), id), response));
        }
    }

    pub fn take_keys_to_repair(&mut self) -> Vec<(WorkloadName, Key)> {
        std::mem::take(&mut self.sources.keys_to_repair)
    }

    /// Notifies the mirrors whose source has changed, and gives up on pages that no quorum confirms.
    pub fn tick(&mut self, ctx: &mut Context, view: &MirrorsView<'_>) {
        let now = ctx.now.mono;
        let overdue = self.sources.unconfirmed_pages.extract_if(.., |_, waiting| waiting.deadline <= now);
        for (_, waiting) in overdue.collect::<Vec<_>>() {
            self.sources.respond(ctx, view, waiting);
        }
        self.sources.watchers.retain(|(name, node), (data_id, position, until)| {
            let of_mirror = || Some(&self.copies.get(&(name.clone(), *data_id))?.replica);
            let replica =
                view.homes.own_voter_set(name).map_or_else(of_mirror, |_| view.voter_replicas.get(name));
            let has_changed =
                replica.and_then(Replica::change_index).is_none_or(|index| index.position() != *position);
            if has_changed {
                send(ctx, *node, (name, 0), MirrorMessage::Changed);
            }
            !has_changed && now < *until
        });
    }
}

impl Sources {
    pub fn is_idle(&self) -> bool {
        self.unconfirmed_pages.is_empty() && self.watchers.is_empty() && self.keys_to_repair.is_empty()
    }

    pub fn send_durable_verdicts(&mut self, ctx: &mut Context, durable: BatchId) -> bool {
        let waiting = self.verdicts_awaiting_disk.len();
        for (_, (to, name, id), message) in
            self.verdicts_awaiting_disk.extract_if(.., |(batch, ..)| *batch <= durable)
        {
            send(ctx, to, (&name, id), message);
        }
        self.verdicts_awaiting_disk.len() < waiting
    }

    pub fn on_confirmed(
        &mut self,
        ctx: &mut Context,
        view: &MirrorsView<'_>,
        (from, name, id): Sender<'_>,
        response: (Vec<Verdict>, u64),
    ) {
        let is_asked =
            |waiting: &&mut UnconfirmedPage| waiting.requester.1 == *name && waiting.voters.contains(&from);
        let Some(waiting) = self.unconfirmed_pages.get_mut(&id).filter(is_asked) else { return };
        let Some(index) = view.voter_replicas.get(name).and_then(Replica::change_index) else { return };
        waiting.verdicts.insert(from, response);
        if !waiting.has_quorum(ctx.me) {
            return;
        }
        waiting.deadline = waiting.deadline.min(ctx.now.mono + REMAINING_VOTERS_TIMEOUT);
        let is_settled = (0..waiting.values.len()).all(|position| waiting.agreed_verdict(position).is_some())
            && waiting.reached_positions(ctx.me, index).is_some();
        if (is_settled || waiting.verdicts.len() == waiting.voters.len())
            && let Some(waiting) = self.unconfirmed_pages.remove(&id)
        {
            self.respond(ctx, view, waiting);
        }
    }

    fn respond(&mut self, ctx: &mut Context, view: &MirrorsView<'_>, waiting: UnconfirmedPage) {
        let (to, name, id) = waiting.requester.clone();
        let index = view.voter_replicas.get(&name).and_then(Replica::change_index);
        let may_respond = waiting.has_quorum(ctx.me) || DataDefect::MirrorServedWithoutQuorum.is_on();
        let Some(index) = index.filter(|_| may_respond) else {
            return send(ctx, to, (&name, id), MirrorMessage::Unavailable);
        };
        let abandoned = waiting.abandoned_keys(ctx.wall_time());
        self.keys_to_repair.extend(abandoned.map(|key| (name.clone(), key.clone())));
        send(ctx, to, (&name, id), waiting.into_confirmed_page(ctx.me, index));
    }
}

impl UnconfirmedPage {
    fn has_quorum(&self, me: NodeId) -> bool {
        self.verdicts.contains_key(&me)
            && Quorum(&self.voters).has_majority(|voter| self.verdicts.contains_key(voter))
    }

    fn verdicts_on(&self, position: usize) -> impl Iterator<Item = &Verdict> {
        self.verdicts.values().filter_map(move |(verdicts, _)| verdicts.get(position))
    }

    fn agreed_verdict(&self, position: usize) -> Option<&Verdict> {
        if DataDefect::MirrorValuesUnconfirmed.is_on()
            || DataDefect::MirrorServedWithoutQuorum.is_on() && self.verdicts.len() == 1
        {
            return Some(&Verdict::Same);
        }
        let count = |one: &Verdict| self.verdicts_on(position).filter(|other| *other == one).count();
        self.verdicts_on(position).find(|one| count(one) >= Quorum(&self.voters).majority_size())
    }

    /// Returns the keys on which the voters disagree, although their last writes are old or of unknown age.
    fn abandoned_keys(&self, wall: Wall) -> impl Iterator<Item = &Key> {
        let is_abandoned = move |ballot: Ballot| {
            ballot.0 < ballot_time_at(wall - ABANDONED_WRITE_AGE) || is_far_ahead(ballot, wall)
        };
        self.values.iter().enumerate().filter_map(move |(position, (key, own))| {
            let is_old = |verdict: &Verdict| match verdict {
                Verdict::Same => own.as_ref().is_none_or(|own| is_abandoned(own.ballot)),
                Verdict::Absent(ballot) | Verdict::Other(Value { ballot, .. }) => is_abandoned(*ballot),
            };
            let is_disputed = self.verdicts_on(position).count() == self.verdicts.len()
                && self.agreed_verdict(position).is_none();
            (is_disputed && self.verdicts_on(position).all(is_old)).then_some(key)
        })
    }

    /// Returns the last positions in this voter's log at which it had the states of enough other voters for a quorum.
    fn reached_positions(&self, me: NodeId, index: &ChangeIndex) -> Option<Vec<u64>> {
        let others = self.verdicts.iter().filter(|(voter, _)| **voter != me);
        let mut reached: Vec<u64> =
            others.filter_map(|(_, (_, digest))| index.position_with_digest(*digest)).collect();
        reached.sort_unstable();
        let surplus = (reached.len() + 1).checked_sub(Quorum(&self.voters).majority_size())?;
        Some(reached.split_off(surplus))
    }

    fn into_confirmed_page(self, me: NodeId, index: &ChangeIndex) -> MirrorMessage {
        let agreed: Vec<Option<Verdict>> =
            (0..self.values.len()).map(|position| self.agreed_verdict(position).cloned()).collect();
        let (reached, Self { mut page, values, .. }) = (self.reached_positions(me, index), self);
        let (mut confirmed, mut bytes) = (Vec::new(), 0);
        for ((key, own), verdict) in values.into_iter().zip(agreed) {
            match verdict {
                Some(Verdict::Same) => confirmed.push((key, own)),
                Some(Verdict::Absent(_)) => confirmed.push((key, None)),
                Some(Verdict::Other(value)) if bytes + value.bytes.len() <= VALUES_BYTES_MAX / 2 => {
                    bytes += value.bytes.len();
                    confirmed.push((key, Some(value)));
                }
                _ => page.deferred_keys.push(key),
            }
        }
        // Each acknowledged write is on some voter of every quorum. So the page ends a complete copy if this voter
        // has passed through the states of a quorum, and the page names the keys in which those states may differ.
        // An earlier state is no proof of an older voter: a deletion leads back to one.
        let later = reached.and_then(|reached| {
            let (log, end) = page.position;
            let is_exact = page.log != LogState::AtEnd || reached.iter().all(|position| *position == end);
            let is_on_page =
                |key: &Key| confirmed.iter().any(|(of, _)| of == key) || page.deferred_keys.contains(key);
            let changes = index.changes_after((log, reached.into_iter().fold(end, u64::min)))?;
            let changes =
                changes.take_while(|_| !is_exact).take(KEYS_PER_REQUEST_MAX + 1).collect::<Vec<_>>();
            let unconfirmed = changes.iter().filter(|(position, key)| *position > end || !is_on_page(key));
            (changes.len() <= KEYS_PER_REQUEST_MAX)
                .then(|| unconfirmed.map(|(_, key)| (*key).clone()).collect::<Vec<_>>())
        });
        if let SourceState::Home(_, _, may_lack_writes) = &mut page.source {
            *may_lack_writes = later.is_none();
        }
        page.later_keys = later.unwrap_or_default();
        finish_page(page, confirmed)
    }
}
