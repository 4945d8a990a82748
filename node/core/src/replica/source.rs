//! The progress of a copy from one voter: the current page of keys, and the request in flight.

use super::is_valid_content;
use super::plan::{CopyGoal, CopyPlan};
use crate::context::Context;
use crate::durability::extension::{CopyMessage, Page, SourceState};
use crate::object;
use crate::register::{Ballot, KEY_BYTES_MAX, RegisterBody, RegisterEntry};
use crate::replica::outbox::RegisterOutbox;
use crate::replica::{Key, register_size};
use orbweave_model::{Backoff, Mono, NodeId, WorkloadName};
use rand::Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Interval between requests for recent writes. `FAST_POLL_INTERVAL` applies while writes are paused.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(200);
pub(crate) const FAST_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Minimum and maximum request timeout. The timeout adapts to the observed response time.
const TIMEOUT_RANGE: Backoff = Backoff { initial: Duration::from_millis(500), max: Duration::from_secs(8) };
/// Size limit for the registers in one fetch, which always includes at least one.
const FETCH_BYTES_MAX: u64 = 256 * 1024;

#[derive(Debug)]
pub(crate) struct CopySource {
    /// The bit that represents this source in the bitmasks of registers.
    pub bit: u16,
    pub session: u64,
    /// The voter status of a legacy node, which cannot report it.
    pub legacy_status: Option<SourceState>,
    pub total_bytes: u64,
    pub copied_bytes: u64,
    nonce: u64,
    next_page: u64,
    /// The last key listed, after which a legacy node continues.
    last_key: Option<Key>,
    /// The keys of the last page that have not been copied yet, with their ballots and sizes.
    needed: BTreeMap<Key, (Ballot, u64)>,
    requested: Vec<Key>,
    /// The voter status in the last page, if that page completed the listing. `synced_status` is the last
    /// such status whose keys have all been copied.
    listed_status: Option<SourceState>,
    synced_status: Option<SourceState>,
    /// Time at which the request in flight was sent.
    sent_at: Option<Mono>,
    /// Time at which the last response arrived.
    received_at: Mono,
    timeout: Duration,
    due: Mono,
}

impl CopySource {
    pub fn new(ctx: &mut Context, bit: u16, legacy: Option<SourceState>) -> Self {
        Self {
            bit,
            session: ctx.rng.next_u64(),
            legacy_status: legacy,
            total_bytes: 0,
            copied_bytes: 0,
            nonce: 0,
            next_page: 0,
            last_key: None,
            needed: BTreeMap::new(),
            requested: Vec::new(),
            listed_status: None,
            synced_status: None,
            sent_at: None,
            received_at: Mono(0),
            timeout: TIMEOUT_RANGE.initial,
            due: ctx.now.mono,
        }
    }

    /// Returns the source's voter status at the last point at which this node had all of its registers.
    pub fn synced_status(&self) -> Option<SourceState> {
        self.synced_status
    }

    pub fn next_due(&self) -> Mono {
        self.due
    }

    /// Makes the next request due immediately, unless one is in flight. Called when writes are paused.
    pub fn expedite(&mut self, now: Mono) {
        if self.sent_at.is_none() {
            self.due = now;
        }
    }

    /// Returns the keys that were requested from this source and have not timed out.
    pub fn requested(&self, now: Mono) -> &[Key] {
        if self.sent_at.is_some() && now < self.due { &self.requested } else { &[] }
    }

    pub fn needs(&self, entry: &RegisterEntry) -> bool {
        is_valid_content(&entry.content)
            && self.needed.contains_key(&(entry.store.clone(), entry.key.clone()))
    }

    /// Handles a page of keys. Returns whether it is the page that was requested.
    pub fn on_page(&mut self, now: Mono, page: Page) -> bool {
        if page.number != self.next_page || !self.needed.is_empty() {
            return false;
        }
        let keys = page
            .keys
            .into_iter()
            .filter(|(_, key, ballot, _)| key.len() <= KEY_BYTES_MAX && *ballot != Ballot::default());
        self.needed = keys.map(|(store, key, ballot, bytes)| ((store, key), (ballot, bytes))).collect();
        self.last_key = self.needed.last_key_value().map(|(key, _)| key.clone()).or(self.last_key.take());
        (self.nonce, self.next_page) = (page.nonce, page.number + 1);
        (self.listed_status, self.total_bytes) = (page.end, page.total_bytes);
        self.on_response(now);
        true
    }

    /// Records the response to the request in flight, and adapts the timeout.
    pub fn on_response(&mut self, now: Mono) {
        if let Some(sent) = self.sent_at.take() {
            self.timeout =
                (4 * now.since(sent)).max(self.timeout / 2).clamp(TIMEOUT_RANGE.initial, TIMEOUT_RANGE.max);
        }
        (self.due, self.received_at) = (now, now);
    }

    /// Converts a legacy node's response to a page. Returns `None` for a duplicate.
    pub fn legacy_page(&self, entries: &[RegisterEntry], has_more: bool) -> Option<Page> {
        let key = |entry: &RegisterEntry| (entry.store.clone(), entry.key.clone());
        let is_duplicate = entries.first().is_some_and(|first| Some(key(first)) <= self.last_key);
        let standing = self.legacy_status.filter(|_| !is_duplicate && self.listed_status.is_none())?;
        let listed = |entry: &RegisterEntry| {
            (entry.store.clone(), entry.key.clone(), entry.ballot, register_size(&key(entry), &entry.content))
        };
        let (keys, end) = (entries.iter().map(listed).collect(), (!has_more).then_some(standing));
        Some(Page { number: self.next_page, keys, end, ..Page::default() })
    }

    /// Removes the keys for which `is_copied` returns `true` from the needed keys.
    pub fn drop_copied(&mut self, mut is_copied: impl FnMut(&Key, Ballot) -> bool) {
        let mut copied = 0_u64;
        self.needed.retain(|key, (ballot, bytes)| {
            let is_copied = is_copied(key, *ballot);
            if is_copied && object::container_of(&key.0).is_none() {
                copied = copied.saturating_add(*bytes);
            }
            !is_copied
        });
        self.copied_bytes = self.copied_bytes.saturating_add(copied);
        if self.needed.is_empty() {
            self.synced_status = self.listed_status.or(self.synced_status);
        }
    }

    /// Sends the next request if it is due. `requested` holds the keys that are already being fetched from
    /// any source.
    pub fn send_next_request(
        &mut self,
        now: Mono,
        (node, workload, plan): (NodeId, &WorkloadName, &CopyPlan),
        requested: &mut BTreeSet<Key>,
        outbox: &mut RegisterOutbox,
    ) {
        if self.sent_at.is_some() && now < self.due {
            return;
        }
        if self.sent_at.take().is_some() {
            self.timeout = TIMEOUT_RANGE.next(self.timeout);
        }
        let pause = if matches!(plan.goal, CopyGoal::Join(_)) { FAST_POLL_INTERVAL } else { POLL_INTERVAL };
        let is_idle = self.needed.is_empty() && self.listed_status.is_some();
        self.requested.clear();
        self.due = now + POLL_INTERVAL;
        if self.legacy_status.is_some() {
            if self.listed_status.is_some() {
                return;
            }
            outbox.send(
                Some(node),
                self.session,
                RegisterBody::Copy(workload.clone(), self.last_key.clone()),
            );
        } else if is_idle && now < self.received_at + pause {
            self.due = self.received_at + pause;
            return;
        } else if self.needed.is_empty() {
            let scan = CopyMessage::Scan { base: plan.base.0, nonce: self.nonce, page: self.next_page };
            outbox.send_copy((node, workload.clone(), self.session), scan, None);
        } else {
            let mut bytes = 0_u64;
            for (key, (_, size)) in self.needed.iter().filter(|(key, _)| !requested.contains(*key)) {
                bytes = bytes.saturating_add(*size);
                if bytes > FETCH_BYTES_MAX && !self.requested.is_empty() {
                    break;
                }
                self.requested.push(key.clone());
            }
            if self.requested.is_empty() {
                return;
            }
            requested.extend(self.requested.iter().cloned());
            let fetch = CopyMessage::Fetch(self.requested.clone());
            outbox.send_copy((node, workload.clone(), self.session), fetch, None);
        }
        (self.sent_at, self.due) = (Some(now), now + self.timeout);
    }
}
