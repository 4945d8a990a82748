//! The progress of a copy from one voter: the page of keys being worked on, and the request in flight.

use super::is_sound;
use super::plan::{CopyPlan, Goal};
use crate::context::Context;
use crate::durability::extension::{CopyMessage, Page, Standing};
use crate::object;
use crate::register::{Ballot, KEY_BYTES_MAX, RegisterBody, RegisterEntry};
use crate::replica::post::Post;
use crate::replica::{Key, size};
use orbweave_model::{Backoff, Mono, NodeId, WorkloadName};
use rand::Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Between two requests for recent writes, and the same while writes are paused.
pub(crate) const POLL: Duration = Duration::from_millis(200);
pub(crate) const POLL_SOON: Duration = Duration::from_millis(10);
/// Limits of the timeout of a request. It follows the time that responses take.
const TIMEOUT: Backoff = Backoff { first: Duration::from_millis(500), longest: Duration::from_secs(8) };
/// The registers of one request, beyond the first.
const FETCH_BYTES_MAX: u64 = 256 * 1024;

#[derive(Debug)]
pub(crate) struct Source {
    /// Identifies it in the marks of registers.
    pub bit: u16,
    pub session: u64,
    /// The standing of a released node, which cannot report it.
    pub legacy: Option<Standing>,
    pub total_bytes: u64,
    pub copied_bytes: u64,
    nonce: u64,
    next_page: u64,
    /// The last key listed, where a released node continues.
    last: Option<Key>,
    /// The keys of the last page that are not here yet, with their ballots and sizes.
    needed: BTreeMap<Key, (Ballot, u64)>,
    requested: Vec<Key>,
    /// The end that the last page reported, and the last such end up to which all is here.
    listed_end: Option<Standing>,
    end: Option<Standing>,
    /// When the request in flight was sent.
    sent: Option<Mono>,
    /// When the last response arrived.
    received: Mono,
    timeout: Duration,
    due: Mono,
}

impl Source {
    pub fn new(ctx: &mut Context, bit: u16, legacy: Option<Standing>) -> Self {
        Self {
            bit,
            session: ctx.rng.next_u64(),
            legacy,
            total_bytes: 0,
            copied_bytes: 0,
            nonce: 0,
            next_page: 0,
            last: None,
            needed: BTreeMap::new(),
            requested: Vec::new(),
            listed_end: None,
            end: None,
            sent: None,
            received: Mono(0),
            timeout: TIMEOUT.first,
            due: ctx.now.mono,
        }
    }

    /// The source's standing when this node last had all of its registers.
    pub fn end(&self) -> Option<Standing> {
        self.end
    }

    pub fn due(&self) -> Mono {
        self.due
    }

    /// Writes are paused, so the next request does not wait.
    pub fn hurry(&mut self, now: Mono) {
        if self.sent.is_none() {
            self.due = now;
        }
    }

    /// The keys that it is expected to deliver soon.
    pub fn requested(&self, now: Mono) -> &[Key] {
        if self.sent.is_some() && now < self.due { &self.requested } else { &[] }
    }

    pub fn needs(&self, entry: &RegisterEntry) -> bool {
        is_sound(&entry.content) && self.needed.contains_key(&(entry.store.clone(), entry.key.clone()))
    }

    /// Returns whether it is the page that was requested.
    pub fn on_page(&mut self, now: Mono, page: Page) -> bool {
        if page.number != self.next_page || !self.needed.is_empty() {
            return false;
        }
        let keys = page
            .keys
            .into_iter()
            .filter(|(_, key, ballot, _)| key.len() <= KEY_BYTES_MAX && *ballot != Ballot::default());
        self.needed = keys.map(|(store, key, ballot, bytes)| ((store, key), (ballot, bytes))).collect();
        self.last = self.needed.last_key_value().map(|(key, _)| key.clone()).or(self.last.take());
        (self.nonce, self.next_page) = (page.nonce, page.number + 1);
        (self.listed_end, self.total_bytes) = (page.end, page.total_bytes);
        self.on_entries(now);
        true
    }

    /// The request in flight has its response.
    pub fn on_entries(&mut self, now: Mono) {
        if let Some(sent) = self.sent.take() {
            self.timeout = (4 * now.since(sent)).max(self.timeout / 2).clamp(TIMEOUT.first, TIMEOUT.longest);
        }
        (self.due, self.received) = (now, now);
    }

    /// The page that a released node's response amounts to. None for a duplicate.
    pub fn legacy_page(&self, entries: &[RegisterEntry], is_more: bool) -> Option<Page> {
        let key = |entry: &RegisterEntry| (entry.store.clone(), entry.key.clone());
        let is_duplicate = entries.first().is_some_and(|first| Some(key(first)) <= self.last);
        let standing = self.legacy.filter(|_| !is_duplicate && self.listed_end.is_none())?;
        let listed = |entry: &RegisterEntry| {
            (entry.store.clone(), entry.key.clone(), entry.ballot, size(&key(entry), &entry.content))
        };
        let (keys, end) = (entries.iter().map(listed).collect(), (!is_more).then_some(standing));
        Some(Page { number: self.next_page, keys, end, ..Page::default() })
    }

    /// Removes the listed keys that are here now.
    pub fn drop_copied(&mut self, mut is_here: impl FnMut(&Key, Ballot) -> bool) {
        let mut copied = 0_u64;
        self.needed.retain(|key, (ballot, bytes)| {
            let is_here = is_here(key, *ballot);
            if is_here && object::container_of(&key.0).is_none() {
                copied = copied.saturating_add(*bytes);
            }
            !is_here
        });
        self.copied_bytes = self.copied_bytes.saturating_add(copied);
        if self.needed.is_empty() {
            self.end = self.listed_end.or(self.end);
        }
    }

    /// Sends the next request if it is due. `requested` are the keys that any source is about to deliver.
    pub fn request(
        &mut self,
        now: Mono,
        (node, workload, plan): (NodeId, &WorkloadName, &CopyPlan),
        requested: &mut BTreeSet<Key>,
        post: &mut Post,
    ) {
        if self.sent.is_some() && now < self.due {
            return;
        }
        if self.sent.take().is_some() {
            self.timeout = TIMEOUT.next(self.timeout);
        }
        let pause = if matches!(plan.goal, Goal::Join(_)) { POLL_SOON } else { POLL };
        let is_idle = self.needed.is_empty() && self.listed_end.is_some();
        self.requested.clear();
        self.due = now + POLL;
        if self.legacy.is_some() {
            if self.listed_end.is_some() {
                return;
            }
            post.send(Some(node), self.session, RegisterBody::Copy(workload.clone(), self.last.clone()));
        } else if is_idle && now < self.received + pause {
            self.due = self.received + pause;
            return;
        } else if self.needed.is_empty() {
            let scan = CopyMessage::Scan { base: plan.base.0, nonce: self.nonce, page: self.next_page };
            post.send_copy((node, workload.clone(), self.session), scan, None);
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
            post.send_copy((node, workload.clone(), self.session), fetch, None);
        }
        (self.sent, self.due) = (Some(now), now + self.timeout);
    }
}
