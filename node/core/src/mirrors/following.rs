//! Keeps a mirror up to date: chooses its source, and the next request to send there.

use super::applying::PendingPage;
use super::comparing::Differences;
use super::view::MirrorPlan;
use super::{DataId, Mirror, new_request_id, send};
use crate::common::Backoff;
use crate::context::Context;
use crate::protocol::mirror::{
    Completion, FetchRequest, Key, LogPosition, LogState, MirrorMessage, MirrorState, Page, STREAM_FLAG,
    SourceState, Stamp,
};
use orbweave_model::plant::DataDefect;
use orbweave_model::{Mono, NodeId};
use rand::Rng;
use std::collections::BTreeSet;
use std::time::Duration;

/// Interval at which a current mirror asks for changes. Its source also reports them at once.
const POLL_INTERVAL: Duration = Duration::from_secs(30);
const RETRY_BACKOFF: Backoff = Backoff { initial_delay: Duration::from_secs(1), max_delay: POLL_INTERVAL };
const REQUEST_TIMEOUT: Backoff =
    Backoff { initial_delay: Duration::from_secs(5), max_delay: Duration::from_secs(120) };
/// Age from which another mirror is not enough as a source.
const SOURCE_AGE_MAX: Duration = Duration::from_secs(75);
/// Allowance for the clocks of different voters, when the stamps of different readers are compared.
const CLOCK_MARGIN: Duration = Duration::from_secs(60);
/// The range of page sizes. Pages double while they arrive within `FAST_PAGE_TIME`, and halve after a timeout.
const PAGE_BYTES: (u32, u32) = (16 << 10, 256 << 10);
const RESENDS_MAX: u32 = 2;
const INCOMPLETE_ENDS_MAX: u32 = 3;
const FAST_PAGE_TIME: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Follower {
    plan: MirrorPlan,
    source: Option<NodeId>,
    /// The sources that have been of no use since the last pause.
    tried_sources: BTreeSet<NodeId>,
    request: Option<Request>,
    /// The time of the next request, or the deadline of the one in flight.
    next_at: Mono,
    has_source_changed: bool,
    position: Option<LogPosition>,
    differences: Differences,
    /// The point at which the mirror is complete once these keys have arrived.
    awaited: Option<(Completion, BTreeSet<Key>)>,
    page_bytes: u32,
    timeout_count: u32,
    /// The number of attempts since the mirror was last complete.
    failure_count: u32,
    /// The number of times that the current source's log has ended without completing the mirror.
    incomplete_end_count: u32,
    follows_mirror: bool,
}

#[derive(Debug)]
struct Request {
    /// The ID of the last attempt. Each resend adds one, and sets `STREAM_FLAG`.
    id: u64,
    sent_at: Mono,
    resend_count: u32,
    message: MirrorMessage,
}

impl Request {
    fn had_id(&self, id: u64) -> bool {
        self.id.wrapping_sub(id) & !STREAM_FLAG <= u64::from(self.resend_count)
    }
}

impl Follower {
    pub fn new(now: Mono) -> Self {
        Self { next_at: now, page_bytes: PAGE_BYTES.0, follows_mirror: true, ..Self::default() }
    }

    pub fn set_plan(&mut self, now: Mono, plan: MirrorPlan) {
        if self.source.is_some_and(|source| plan.sources().all(|node| node != source)) {
            self.leave_source(now);
        }
        if self.request.is_none() && plan.sources().any(|node| self.plan.sources().all(|known| known != node))
        {
            (self.next_at, self.failure_count) = (now, 0);
        }
        self.plan = plan;
    }

    pub fn next_due(&self) -> Mono {
        self.next_at
    }

    pub fn needs_home(&self) -> bool {
        self.plan.preferred_mirrors.is_empty() || !self.follows_mirror
    }

    /// Gives up the current source. What remains to be fetched from it is found again by comparing.
    pub fn leave_source(&mut self, now: Mono) {
        self.tried_sources.extend(self.source.take());
        (self.request, self.awaited, self.differences) = (None, None, Differences::default());
        (self.next_at, self.incomplete_end_count) = (now, 0);
    }

    /// Handles an end of the source's log at which the mirror is not complete. A few are normal during writes.
    fn on_incomplete_end(&mut self, now: Mono) {
        self.incomplete_end_count += 1;
        if self.incomplete_end_count > INCOMPLETE_ENDS_MAX {
            self.leave_source(now);
        }
    }

    /// Returns whether an object is lost for good, given the nodes that do not have it.
    pub fn is_object_lost(&self, nodes_without_object: &[NodeId]) -> bool {
        self.plan.reaches_all_voters
            && self.plan.voters.iter().all(|voter| nodes_without_object.contains(voter))
    }

    fn pause_after_failure(&mut self, now: Mono) {
        self.failure_count = self.failure_count.saturating_add(1);
        self.next_at = now + RETRY_BACKOFF.delay_after_failures(self.failure_count);
    }

    /// Returns the source for the next request, or pauses if all have been tried.
    fn choose_source(&mut self, now: Mono, last: Option<NodeId>) -> Option<NodeId> {
        if self.source.is_none() {
            let untried = |node: &NodeId| !self.tried_sources.contains(node);
            // Another voter would not know the position in the log.
            let last_voter = last.filter(|last| self.plan.voters.contains(last));
            let first = self.plan.preferred_mirrors.iter().copied().chain(last_voter);
            self.source = first.chain(self.plan.sources()).find(untried);
            self.follows_mirror &=
                self.source.is_some_and(|node| self.plan.preferred_mirrors.contains(&node));
        }
        if self.source.is_none() {
            self.tried_sources.clear();
            self.pause_after_failure(now);
        }
        self.source
    }

    /// Schedules the next request after a page has been applied. `retries` are its keys that must be fetched again.
    pub fn on_page_applied(&mut self, now: Mono, retries: Vec<Key>, has_entries: bool) {
        let is_stuck = !retries.is_empty() && !has_entries && self.differences.has_only_keys();
        self.differences.add_keys(retries);
        if is_stuck && self.next_at <= now {
            self.pause_after_failure(now);
        }
        if !self.differences.is_empty() && !is_stuck || std::mem::take(&mut self.has_source_changed) {
            self.next_at = now;
        }
    }
}

/// Returns whether a mirror in the state `own` may take values from the mirror `from`, without any going back.
fn is_as_new(own: &MirrorState, from: NodeId, (theirs, completion): (Stamp, Completion)) -> bool {
    let has_served = own.completion.is_some() || own.has_lost_values == Some(true);
    let Some(own_stamp) = own.newest.filter(|_| has_served && !DataDefect::MirrorFollowsOlderCopy.is_on())
    else {
        return true;
    };
    match theirs.epoch.cmp(&own_stamp.epoch) {
        std::cmp::Ordering::Equal if theirs.reader != own_stamp.reader && own.source != Some(from) => {
            completion.time >= own_stamp.time + CLOCK_MARGIN
        }
        // No value of the last source goes back, so it need not be complete.
        std::cmp::Ordering::Equal if own.source == Some(from) => theirs.time >= own_stamp.time,
        std::cmp::Ordering::Equal => completion.time >= own_stamp.time,
        order => order.is_gt(),
    }
}

impl Mirror {
    pub(super) fn send_due_request(&mut self, ctx: &mut Context, (name, data_id): &DataId) {
        let now = ctx.now.mono;
        let is_due = |follower: &&mut Follower| follower.next_at <= now && self.pending_page.is_none();
        let Some(follower) = self.follower.as_mut().filter(is_due) else { return };
        if let Some(request) = &mut follower.request {
            follower.timeout_count = follower.timeout_count.saturating_add(1);
            follower.page_bytes = PAGE_BYTES.0.max(follower.page_bytes / 2);
            (request.resend_count, request.sent_at) = (request.resend_count + 1, now);
            request.id = request.id.wrapping_add(1) | STREAM_FLAG;
            // Another source would start the comparison again.
            if let Some(source) = follower.source.filter(|_| request.resend_count <= RESENDS_MAX) {
                if let MirrorMessage::Fetch(fetch) = &mut request.message {
                    fetch.bytes_max = follower.page_bytes;
                }
                send(ctx, source, (name, request.id), request.message.clone());
                follower.next_at = now + REQUEST_TIMEOUT.delay_after_failures(follower.timeout_count);
                return;
            }
            follower.leave_source(now);
        }
        if !ctx.disk.is_writable() {
            return follower.pause_after_failure(now);
        }
        let Some(source) = follower.choose_source(now, self.state.source) else { return };
        self.replica.index_changes(|| ctx.rng.next_u64());
        let Some(index) = self.replica.change_index() else { return };
        let message = match follower.differences.next_comparison(index) {
            Some(lists) => MirrorMessage::Compare(*data_id, lists),
            None => {
                let (keys, ranges) = follower.differences.take_next_fetch();
                let (position, bytes_max) = (follower.position, follower.page_bytes);
                MirrorMessage::Fetch(FetchRequest { data_id: *data_id, position, keys, ranges, bytes_max })
            }
        };
        // After a timeout, each further lost datagram would cost twice as much time.
        let id = new_request_id(ctx, follower.timeout_count > 0);
        send(ctx, source, (name, id), message.clone());
        follower.request = Some(Request { id, sent_at: now, resend_count: 0, message });
        follower.next_at = now + REQUEST_TIMEOUT.delay_after_failures(follower.timeout_count + 1);
    }

    pub(super) fn on_response(
        &mut self,
        ctx: &mut Context,
        data: &DataId,
        (from, id): (NodeId, u64),
        message: &MirrorMessage,
    ) {
        let (now, Some(follower)) = (ctx.now.mono, self.follower.as_mut()) else { return };
        if *message == MirrorMessage::Changed {
            follower.has_source_changed = follower.request.is_some() || self.pending_page.is_some();
            follower.next_at = if follower.request.is_none() { now } else { follower.next_at };
            return;
        }
        let Some(request) =
            follower.request.take_if(|request| request.had_id(id) && follower.source == Some(from))
        else {
            return;
        };
        follower.next_at = now;
        // A response to an earlier attempt shows that the link is slow, and not that it lost a message.
        let is_fast = id == request.id && now.since(request.sent_at) < FAST_PAGE_TIME;
        if is_fast {
            follower.timeout_count = 0;
        }
        match (request.message, message, self.replica.change_index()) {
            (MirrorMessage::Compare(_, lists), MirrorMessage::Fingerprints(theirs), Some(index)) => {
                follower.differences.on_fingerprints(index, &lists, theirs);
            }
            (MirrorMessage::Fetch(fetch), MirrorMessage::Page(page), _) => {
                if is_fast && request.resend_count == 0 && page.log == LogState::HasMore {
                    follower.page_bytes = PAGE_BYTES.1.min(2 * follower.page_bytes);
                }
                self.on_page(ctx, data, (from, fetch.ranges.is_empty()), page);
            }
            _ => follower.leave_source(now),
        }
    }

    /// Returns the stamp of a page's values and the point up to which its source is complete, or `None` if the
    /// page could move a key back.
    fn judge_source(
        &self,
        me: NodeId,
        from: NodeId,
        source: SourceState,
    ) -> Option<(Stamp, Option<Completion>)> {
        let newest = self.state.newest;
        match source {
            SourceState::Home(epoch, as_of, may_lack_writes) => {
                let time = newest.map_or(as_of, |own| as_of.max(own.time + Duration::from_millis(1)));
                let is_voter = self.follower.as_ref()?.plan.voters.contains(&from);
                (is_voter && newest.is_none_or(|own| own.epoch <= epoch)).then_some((
                    Stamp { epoch, reader: me, time },
                    (!may_lack_writes).then_some(Completion { time, as_of }),
                ))
            }
            SourceState::Mirror(stamp, completion) => {
                is_as_new(&self.state, from, (stamp, completion)).then_some((stamp, Some(completion)))
            }
        }
    }

    fn on_page(&mut self, ctx: &mut Context, data: &DataId, (from, is_of_log): (NodeId, bool), page: &Page) {
        let (now, judged) = (ctx.now.mono, self.judge_source(ctx.me, from, page.source));
        let pending = PendingPage::new(&self.replica, data.1, page);
        let (Some(follower), Some(index)) = (self.follower.as_mut(), self.replica.change_index()) else {
            return;
        };
        let (Some((stamp, source_completion)), Some(mut pending)) = (judged, pending) else {
            return follower.leave_source(now);
        };
        follower.differences.add_ranges(&page.remaining_ranges);
        let mut state = MirrorState { newest: Some(stamp), source: Some(from), ..self.state };
        if is_of_log {
            follower.position = Some(page.position);
        }
        if let Some((_, keys)) = &mut follower.awaited {
            for key in pending.keys() {
                keys.remove(key);
            }
        }
        if is_of_log && page.log == LogState::Unknown {
            follower.differences.add_range_after_newest(index);
        } else if is_of_log && page.log == LogState::AtEnd && follower.differences.is_empty() {
            let named: BTreeSet<&Key> = pending.keys().chain(&page.deferred_keys).collect();
            let is_equal = self.replica.digest_without(named) == page.digest_of_rest;
            match source_completion {
                _ if !is_equal && !DataDefect::MirrorSkipsDigest.is_on() => {
                    follower.differences.compare_everything();
                    follower.on_incomplete_end(now);
                }
                Some(completion) => {
                    let missing: BTreeSet<Key> =
                        page.deferred_keys.iter().chain(&page.later_keys).cloned().collect();
                    let earlier = follower.awaited.take().filter(|_| !missing.is_empty());
                    follower.on_source_exhausted(ctx, from, completion, missing.is_empty());
                    follower.awaited = earlier.or(Some((completion, missing)));
                }
                None => {
                    follower.next_at = now + RETRY_BACKOFF.initial_delay;
                    follower.on_incomplete_end(now);
                }
            }
        }
        if let Some((completion, _)) = follower.awaited.take_if(|(_, keys)| keys.is_empty()) {
            state.completion = Some(completion).into_iter().chain(state.completion).max_by_key(|of| of.time);
        }
        let sources =
            [from].into_iter().chain(follower.plan.voters.iter().copied().filter(|node| *node != from));
        pending.set_state(state, self.state.completion);
        pending.fetch_objects(ctx, data, &self.replica, &sources.collect::<Vec<_>>());
        self.pending_page = Some(pending);
        self.write_page_if_ready(ctx, data);
    }

    /// Forgets a completion that depended on a page whose objects did not all arrive.
    pub(super) fn on_objects_missing(&mut self) {
        self.follower.iter_mut().for_each(|follower| follower.awaited = None);
    }
}

impl Follower {
    /// Handles the end of a source's changes: waits for more, or tries the next source if this one is stale.
    fn on_source_exhausted(
        &mut self,
        ctx: &Context,
        source: NodeId,
        completion: Completion,
        has_all_keys: bool,
    ) {
        let (now, is_voter) = (ctx.now.mono, self.plan.voters.contains(&source));
        self.incomplete_end_count = 0;
        if !has_all_keys {
            return;
        }
        self.source = None;
        if is_voter || ctx.wall_time() < completion.as_of + SOURCE_AGE_MAX {
            self.tried_sources.clear();
            (self.next_at, self.failure_count) = (now + POLL_INTERVAL, 0);
            self.follows_mirror = self.plan.preferred_mirrors.contains(&source);
        } else {
            self.tried_sources.insert(source);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestMesh;
    use orbweave_model::Wall;

    /// Sends a request three times, responds to one attempt at once, and returns the timeout of the next request.
    fn timeout_after_response_to(attempt: usize) -> Duration {
        let (mut ctx, source) = (TestMesh::new().context(1), NodeId([2; 32]));
        let (data, mut follower) = (("prices".parse().unwrap(), Wall(1)), Follower::new(ctx.now.mono));
        follower.set_plan(ctx.now.mono, MirrorPlan { voters: vec![source], ..MirrorPlan::default() });
        let mut mirror = Mirror { follower: Some(follower), ..Mirror::default() };
        let send_next = |mirror: &mut Mirror, ctx: &mut Context| {
            ctx.now.mono = mirror.follower.as_ref().unwrap().next_due();
            mirror.send_due_request(ctx, &data);
            mirror.follower.as_ref().unwrap().request.as_ref().map(|request| request.id)
        };
        let ids = [(); 3].map(|()| send_next(&mut mirror, &mut ctx).unwrap());
        mirror.on_response(&mut ctx, &data, (source, ids[attempt]), &MirrorMessage::Unavailable);
        assert_eq!(send_next(&mut mirror, &mut ctx), None, "the response counts");
        send_next(&mut mirror, &mut ctx).unwrap();
        mirror.follower.unwrap().next_due().since(ctx.now.mono)
    }

    #[test]
    fn timeouts_stay_long_on_a_slow_link_but_not_after_lost_messages() {
        assert_eq!([0, 2].map(|attempt| timeout_after_response_to(attempt).as_secs()), [40, 10]);
    }

    #[test]
    fn a_mirror_follows_another_only_if_no_key_can_go_back() {
        let [a, b, c] = [1, 2, 3].map(|n| NodeId([n; 32]));
        let stamp = |epoch, reader, time| Stamp { epoch, reader, time: Wall(time) };
        let own = MirrorState { newest: Some(stamp(1, a, 100)), source: Some(b), ..MirrorState::default() };
        let oldest = (stamp(0, c, 1), Completion { time: Wall(1), as_of: Wall(1) });
        assert!(is_as_new(&own, c, oldest), "an incomplete first copy has shown nothing");
        let own = MirrorState { completion: Some(oldest.1), ..own };
        let follows = |from, theirs, complete| {
            is_as_new(&own, from, (theirs, Completion { time: Wall(complete), as_of: Wall(complete) }))
        };
        assert!(follows(c, stamp(1, a, 100), 100) && !follows(c, stamp(1, a, 200), 99));
        assert!(follows(b, stamp(1, a, 100), 50) && !follows(b, stamp(1, a, 99), 99), "the last source");
        assert!(
            !follows(c, stamp(1, c, 5_000), 5_000) && follows(c, stamp(1, c, 70_000), 70_000),
            "another clock"
        );
        assert!(
            follows(c, stamp(2, c, 1), 1) && !follows(b, stamp(0, a, 900_000), 900_000),
            "a recovered home"
        );
    }
}
