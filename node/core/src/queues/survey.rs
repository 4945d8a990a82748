//! Surveys: a node queries the others of its zone for the queues that they hold.
//!
//! The responses decide who owns a queue after a restart or a failure. They also show whether earlier messages of a
//! publishing replica still wait elsewhere, which an ordered subscriber must receive first.

use super::Queues;
use super::copying::CHECK_INTERVAL;
use super::disk;
use super::log::{Queue, Role};
use super::order::{place_of_head, waits_for};
use crate::context::Context;
use crate::messaging::queue::{
    Descriptor, Holding, Mark, Position, QueueId, QueueKey, QueueMessage, Status, digest,
};
use crate::peer_message::PeerMessage;
use orbweave_model::plant::DataDefect;
use orbweave_model::{Mono, NodeId};
use rand::RngExt;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const QUEUES_PER_SURVEY_MAX: usize = 256;
const HOLDINGS_MAX: usize = 4_096;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause between two surveys for one queue.
const PAUSE: Duration = Duration::from_millis(900);
/// The time for which a node that has started waits for the members that it has no link to.
const STARTUP_WAIT: Duration = Duration::from_secs(20);
/// The same before it accepts messages without any link to its zone.
const FIRST_LINK_WAIT: Duration = Duration::from_secs(5);
/// The same for ordered messages, if two members are missing, which could have both copies of earlier ones.
const POWER_CUT_WAIT: Duration = Duration::from_secs(120);
/// The time for which an owner must report a copy on another node before this node discards its own.
const DISCARD_DELAY: Duration = Duration::from_secs(5);
/// The furthest that a position can be moved ahead of this node's clock.
const CLOCK_LEAD_MAX: Duration = Duration::from_secs(24 * 3_600);
/// The time after which a linked member that does not respond to surveys is ignored.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// The number of finished queues that are remembered, for each group and in all.
const FINISHED_MAX: (usize, usize) = (16, 16_384);

#[derive(Debug, Default)]
pub(super) struct Surveys {
    due: BTreeSet<QueueId>,
    running: Option<Survey>,
    silent_since: BTreeMap<NodeId, Mono>,
    /// The queues that this node has sent to their end, for holders that return with an old copy.
    finished: BTreeMap<(u64, Position, QueueId), (Descriptor, Mark)>,
    last_request_number: Option<u64>,
}

#[derive(Debug)]
struct Survey {
    number: u64,
    deadline: Mono,
    awaited: BTreeSet<NodeId>,
    findings: BTreeMap<QueueId, Findings>,
}

#[derive(Debug, Default)]
struct Findings {
    has_owner: bool,
    has_better_holder: bool,
    has_predecessor: bool,
    has_earlier_message: bool,
    held_topics: BTreeSet<u64>,
    latest_start_ms: u64,
    holders: BTreeSet<NodeId>,
}

fn tag(id: QueueId, holder: NodeId) -> u64 {
    digest(&[&id.0.to_le_bytes()[..], &holder.0].concat())
}

impl Surveys {
    /// Returns a number that no request of an earlier process had.
    pub fn next_request_number(&mut self, ctx: &mut Context) -> u64 {
        let number = self.last_request_number.get_or_insert_with(|| ctx.rng.random::<u32>().into());
        *number += 1;
        *number
    }

    fn finished_in(
        &self,
        group: u64,
    ) -> impl Iterator<Item = (&(u64, Position, QueueId), &(Descriptor, Mark))> {
        self.finished.range((group, (0, 0), QueueId(0))..).take_while(move |((of, ..), _)| *of == group)
    }

    pub fn remember_finished(&mut self, ctx: &mut Context, descriptor: Descriptor, end: Mark) {
        let group = descriptor.key.group();
        self.finished.insert((group, descriptor.position, descriptor.id), (descriptor, end));
        let oldest = if self.finished_in(group).count() > FINISHED_MAX.0 {
            self.finished_in(group).next().map(|(key, _)| *key)
        } else {
            (self.finished.len() > FINISHED_MAX.1)
                .then(|| self.finished.keys().copied().min_by_key(|key| key.1))
                .flatten()
        };
        if let Some(key) = oldest {
            self.finished.remove(&key);
            disk::delete_head(ctx, key.2);
        }
    }

    pub fn rewrite(&self, ctx: &mut Context) {
        self.finished.values().for_each(|(descriptor, end)| disk::write_head(ctx, descriptor, *end));
    }
}

impl Queues {
    /// Returns whether messages with this key can be appended, and otherwise starts a survey. A new queue must follow
    /// those of the replica's earlier instances, even if their nodes' clocks are ahead.
    pub fn prepare_to_append(&mut self, ctx: &mut Context, key: &QueueKey) -> bool {
        if let Some(queue) = self.open_queue(key).and_then(|id| self.get(id)) {
            return !queue.awaits_position;
        }
        if self.zone.peers.is_empty() {
            // A node that has just started may be about to reach its zone, which may have replaced its replicas.
            return self.zone.unlinked_count == 0 || ctx.now.mono >= ctx.started_at + FIRST_LINK_WAIT;
        }
        if key.slot.is_none() {
            return true;
        }
        let id = self.open(ctx, key, None);
        self.by_id.get_mut(&id).into_iter().for_each(|queue| queue.awaits_position = true);
        self.surveys.due.insert(id);
        false
    }

    /// Records that another node may now have earlier messages of a queue.
    pub fn on_handing_over(&mut self, id: QueueId) {
        self.by_id.get_mut(&id).into_iter().for_each(|queue| queue.has_first_message = false);
    }

    pub(super) fn request_survey_if_needed(&mut self, now: Mono, id: QueueId) {
        let Some(queue) = self.by_id.get_mut(&id).filter(|queue| !queue.is_empty() && !queue.is_local())
        else {
            return;
        };
        let is_needed = match queue.role {
            Role::Standby(owner, seen_at) if self.zone.peers.contains_key(&owner) => {
                seen_at + 3 * CHECK_INTERVAL <= now
            }
            Role::Standby(_, seen_at) => seen_at + RESPONSE_TIMEOUT <= now,
            Role::Undecided => true,
            Role::Owner => false,
            Role::Discarded => return,
        };
        let is_running =
            self.surveys.running.as_ref().is_some_and(|survey| survey.findings.contains_key(&id));
        if (is_needed || queue.wants_survey) && queue.next_survey_at <= now && !is_running {
            queue.wants_survey = false;
            self.surveys.due.insert(id);
        }
    }

    /// Ends or starts a survey. Returns whether it did.
    pub(super) fn advance_survey(&mut self, ctx: &mut Context) -> bool {
        let (now, peers) = (ctx.now.mono, &self.zone.peers);
        if let Some(survey) = &mut self.surveys.running {
            survey.awaited.retain(|node| peers.contains_key(node));
            let ended =
                self.surveys.running.take_if(|survey| survey.awaited.is_empty() || survey.deadline <= now);
            return ended.map(|survey| self.conclude(ctx, survey)).is_some();
        }
        let due = std::iter::from_fn(|| self.surveys.due.pop_first()).take(QUEUES_PER_SURVEY_MAX);
        let findings: BTreeMap<QueueId, Findings> = due.map(|id| (id, Findings::default())).collect();
        if findings.is_empty() {
            return false;
        }
        let groups: BTreeSet<u64> =
            findings.keys().filter_map(|id| Some(self.by_id.get(id)?.group)).collect();
        let number = self.surveys.next_request_number(ctx);
        peers.keys().for_each(|node| {
            ctx.send(
                *node,
                PeerMessage::Queue(QueueMessage::Survey(number, groups.iter().copied().collect())),
            )
        });
        let slowest = peers.values().map(|peer| peer.round_trip_time).max().unwrap_or_default();
        let (deadline, awaited) = (now + RESPONSE_TIMEOUT + 4 * slowest, peers.keys().copied().collect());
        self.surveys.running = Some(Survey { number, deadline, awaited, findings });
        true
    }

    pub(super) fn respond_to_survey(&mut self, ctx: &mut Context, from: NodeId, number: u64, groups: &[u64]) {
        let (me, groups) = (ctx.me, || groups.iter().copied().take(QUEUES_PER_SURVEY_MAX));
        let held =
            groups().flat_map(|group| self.in_group(group)).filter(|queue| queue.role != Role::Discarded);
        let held = held
            .map(|queue| ((queue.group, queue.position(), queue.id()), queue.status(), queue.key().topic));
        let finished = groups().flat_map(|group| self.surveys.finished_in(group));
        let finished = finished.map(|(key, (_, end))| {
            (*key, Status { head: *end, end_chunk: end.chunk, ..Status::default() }, None)
        });
        let holdings = held.chain(finished).take(HOLDINGS_MAX);
        let holdings = holdings.map(|((group, position, id), status, topic)| Holding {
            topic,
            group,
            tag: tag(id, me),
            position,
            status,
        });
        ctx.send(from, PeerMessage::Queue(QueueMessage::Holdings(number, holdings.collect())));
        for id in groups().flat_map(|group| self.in_group(group)).map(Queue::id).collect::<Vec<_>>() {
            self.by_id.get_mut(&id).into_iter().for_each(|queue| queue.surveyed_at = Some(ctx.now.mono));
        }
    }

    pub(super) fn on_holdings(&mut self, ctx: &Context, from: NodeId, number: u64, holdings: &[Holding]) {
        let is_awaited = |survey: &mut Survey| survey.number == number && survey.awaited.remove(&from);
        let Some(mut survey) = self.surveys.running.take_if(is_awaited) else { return };
        self.surveys.silent_since.remove(&from);
        let holdings = &holdings[..holdings.len().min(HOLDINGS_MAX)];
        // This node knows the progress of its own queues better than their copies do.
        let groups: BTreeSet<u64> = holdings.iter().map(|holding| holding.group).collect();
        let owned =
            groups.into_iter().flat_map(|group| self.in_group(group)).filter(|queue| queue.is_owner());
        let owned_end_by_tag: BTreeMap<u64, u64> = owned
            .filter(|queue| !queue.has_holes)
            .map(|queue| (tag(queue.id(), from), queue.end.chunk))
            .collect();
        for (id, findings) in &mut survey.findings {
            let Some((group, position, head, topic)) = self.get(*id).map(|queue| {
                (
                    queue.group,
                    if queue.awaits_position { (u64::MAX, 0) } else { queue.position() },
                    queue.head,
                    queue.key().topic,
                )
            }) else {
                continue;
            };
            let own_tag = tag(*id, from);
            for Holding { tag, position: theirs, status, topic: their_topic, .. } in
                holdings.iter().filter(|of| of.group == group)
            {
                let has_messages = status.head.chunk < status.end_chunk;
                if *tag != own_tag {
                    let is_earlier = has_messages
                        && (status.is_owner
                            || owned_end_by_tag.get(tag).is_none_or(|end| *end < status.end_chunk))
                        && place_of_head(*theirs, status.head) < place_of_head(position, head);
                    findings.held_topics.extend(their_topic.filter(|_| is_earlier && topic.is_none()));
                    let is_earlier = is_earlier && waits_for(topic, *their_topic);
                    findings.latest_start_ms = findings.latest_start_ms.max(theirs.0);
                    findings.has_earlier_message |= is_earlier;
                    findings.has_predecessor |= is_earlier && *theirs < position;
                    continue;
                }
                findings.has_owner |= self.on_status(ctx, from, *id, status);
                if let Some(queue) =
                    self.get(*id).filter(|queue| status.end_chunk > queue.head.chunk && has_messages)
                {
                    findings.has_better_holder |=
                        Queue::rank(status, from) > Queue::rank(&queue.status(), ctx.me);
                    findings.holders.insert(from);
                }
            }
        }
        self.surveys.running = Some(survey);
    }

    fn conclude(&mut self, ctx: &mut Context, survey: Survey) {
        let (now, silent_since) = (ctx.now.mono, &mut self.surveys.silent_since);
        silent_since.retain(|node, _| survey.awaited.contains(node));
        let silent = survey
            .awaited
            .iter()
            .filter(|node| *silent_since.entry(**node).or_insert(now) + SILENCE_MAX > now);
        let is_starting = self.zone.unlinked_count > 0 && now < ctx.started_at + STARTUP_WAIT;
        let is_complete = silent.count() == 0 && !is_starting;
        let may_miss_both_holders = self.zone.unlinked_count > 1 && now < ctx.started_at + POWER_CUT_WAIT;
        for (id, findings) in survey.findings {
            let Some(queue) = self.by_id.get_mut(&id).filter(|queue| queue.role != Role::Discarded) else {
                continue;
            };
            queue.next_survey_at = now + PAUSE;
            if std::mem::take(&mut queue.awaits_position) {
                let latest_ms = findings.latest_start_ms.min((ctx.wall_time() + CLOCK_LEAD_MAX).0);
                self.by_group.remove(&(queue.group, queue.position(), id));
                queue.descriptor.position.0 = queue.position().0.max(latest_ms + 1);
                self.by_group.insert((queue.group, queue.position(), id));
            }
            let is_certain = is_complete && !may_miss_both_holders;
            queue.is_first_in_zone = !findings.has_predecessor && (is_certain || queue.is_first_in_zone);
            queue.has_first_message =
                !findings.has_earlier_message && (is_certain || queue.has_first_message);
            if is_certain || queue.topics_held_elsewhere.len() > HOLDINGS_MAX {
                queue.topics_held_elsewhere.clear();
            }
            queue.topics_held_elsewhere.extend(findings.held_topics);
            if !queue.is_owner() && !findings.has_owner {
                let is_allowed = queue.is_origin || !DataDefect::QueueNotTakenOver.is_on();
                let takes_over = is_complete && !findings.has_better_holder && is_allowed;
                queue.role = if takes_over { Role::Owner } else { Role::Undecided };
            }
            if queue.is_owner() {
                queue.other_holders.extend(findings.holders);
            }
            self.dirty.insert(id);
            self.changed.insert(id);
        }
    }

    /// Applies another holder's status of a queue. Returns whether this node follows that holder.
    pub(super) fn on_status(&mut self, ctx: &Context, from: NodeId, id: QueueId, status: &Status) -> bool {
        let Some(queue) = self.by_id.get_mut(&id).filter(|queue| queue.role != Role::Discarded) else {
            return false;
        };
        if queue.is_local() || !status.head.is_valid() {
            return false;
        }
        self.dirty.insert(id);
        if queue.adopt_head(status.head) {
            self.changed.insert(id);
            self.on_head_moved_elsewhere(id);
        }
        let Some(queue) = self.by_id.get_mut(&id) else { return false };
        if !status.is_owner {
            return false;
        }
        let own = queue.status();
        let follows = match queue.role {
            Role::Owner => !queue.is_open && Queue::rank(status, from) > Queue::rank(&own, ctx.me),
            _ => {
                status.is_open
                    || queue.is_empty()
                    || (!status.has_holes, status.end_chunk) >= (!own.has_holes, own.end_chunk)
            }
        };
        if !follows {
            queue.other_holders.insert(from);
            queue.wants_survey |= !queue.is_owner();
            return false;
        }
        let has_all = status.end_chunk >= own.end_chunk && !queue.has_tail();
        // The status may be stale, and the other copy about to be discarded. So the owner must confirm it later.
        let is_superfluous = has_all && status.copy_at.is_some_and(|node| node != ctx.me);
        let earlier = queue.superfluous_since.filter(|(owner, _)| *owner == from);
        queue.superfluous_since = is_superfluous.then(|| earlier.unwrap_or((from, ctx.now.mono)));
        let is_confirmed = queue.superfluous_since.is_some_and(|(_, at)| at + DISCARD_DELAY <= ctx.now.mono);
        let is_discarded = is_confirmed || (has_all && own.has_holes && !status.has_holes);
        queue.role = if is_discarded { Role::Discarded } else { Role::Standby(from, ctx.now.mono) };
        queue.wants_survey |= is_superfluous || (!has_all && !status.is_open);
        queue.copy = None;
        queue.unload();
        if is_discarded {
            self.on_discarded(id);
        }
        self.changed.insert(id);
        self.seal(id);
        true
    }
}
